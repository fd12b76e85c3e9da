//! What the admin listener reports about the process itself: version, start time and settings.
//!
//! These facts exist before any shard does, and also in a degraded broker.

use std::path::Path;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use admin_api::process as api;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use daemon_config::load::Setting;
use daemon_config::site::is_site_key;
use daemon_runtime::lock::lock;
use daemon_runtime::metrics::{Collector, Family, Kind};
use daemon_runtime::numa::Place;
use health::bottleneck::Bottleneck;
use serde_json::json;

static SETTINGS: Mutex<Vec<Setting>> = Mutex::new(Vec::new());
/// The revision of the applied site settings, if there are any.
static SITE_REVISION: Mutex<Option<u64>> = Mutex::new(None);
/// The edits of the files that the applied site settings override.
static IGNORED_EDITS: Mutex<Vec<String>> = Mutex::new(Vec::new());
/// `--config`, as an absolute path.
static FILE: OnceLock<Option<String>> = OnceLock::new();
static CLUSTER_ID: OnceLock<String> = OnceLock::new();
static STARTED: OnceLock<Instant> = OnceLock::new();
static DRIVER: OnceLock<&str> = OnceLock::new();
static LAYOUT: Mutex<Option<Layout>> = Mutex::new(None);

/// The response to `GET /config`.
pub type Description = api::Process<Bottleneck>;

/// Where the shards run and where their memory is.
#[derive(Debug, Default)]
pub struct Layout {
    /// By shard.
    pub places: Vec<Place>,
    /// Whether each shard allocates from a heap of its own.
    pub has_own_heaps: bool,
    /// Why those heaps are not bound to the NUMA nodes of their shards.
    pub unbound_reason: Option<String>,
    /// Whether all memory is locked, also what is allocated later.
    pub is_memory_locked: bool,
    /// What the system refused.
    pub problems: Vec<String>,
}

/// Records the layout that the start has chosen.
pub fn set_layout(layout: Layout) {
    *lock(&LAYOUT) = Some(layout);
}

/// Records the cluster of this node.
pub(crate) fn set_cluster_id(cluster_id: &str) {
    CLUSTER_ID.get_or_init(|| cluster_id.to_owned());
}

/// Records the I/O driver of the shards.
pub fn set_driver(name: &'static str) {
    DRIVER.get_or_init(|| name);
}

/// Records that a shard could not be pinned to its CPU.
pub fn set_unpinned(shard: usize, error: &std::io::Error) {
    if let Some(layout) = &mut *lock(&LAYOUT)
        && let Some(place) = layout.places.get_mut(shard)
    {
        *place = Place::default();
        let problem = format!("failed to pin a shard: {error}");
        if !layout.problems.contains(&problem) {
            layout.problems.push(problem);
        }
    }
}

fn describe_layout(layout: &Layout) -> api::Layout {
    let placement = |place: &Place| api::ShardPlacement {
        cpu: place.processor,
        node: place.node,
        remote_memory: place.has_remote_memory,
    };
    api::Layout {
        shards: layout.places.iter().map(placement).collect(),
        own_heaps: layout.has_own_heaps,
        unbound_reason: layout.unbound_reason.clone(),
        memory_locked: layout.is_memory_locked,
        problems: layout.problems.clone(),
    }
}

/// Records the start of the process and the settings that it loaded, with `file` as `--config`.
pub fn begin(loaded: Vec<Setting>, file: Option<&Path>) {
    let file = file.map(|file| std::path::absolute(file).unwrap_or_else(|_| file.to_owned()));
    FILE.get_or_init(|| file.map(|file| file.display().to_string()));
    STARTED.get_or_init(Instant::now);
    *settings() = loaded;
}

/// Records the value that the broker derived from a setting.
pub fn set_effective(key: &str, value: impl ToString) {
    if let Some(setting) = settings().iter_mut().find(|setting| setting.key == key) {
        setting.effective = Some(value.to_string()).filter(|value| *value != setting.value);
    }
}

/// Records a setting that a reload has changed.
pub fn replace_setting(reloaded: Setting) {
    if let Some(setting) = settings().iter_mut().find(|one| one.key == reloaded.key) {
        *setting = reloaded;
    }
}

/// Records the site settings that have come into force.
pub fn replace_site_settings(config: &daemon_config::Config, source: &daemon_node::site::Source) {
    let mut all = settings();
    all.retain(|one| !is_site_key(&one.key) || daemon_config::keys::find(&one.key).is_some());
    for setting in config.site_text.settings() {
        match all.iter_mut().find(|one| one.key == setting.key) {
            Some(known) => *known = setting,
            None => all.push(setting),
        }
    }
    *lock(&SITE_REVISION) = source.applied;
    lock(&IGNORED_EDITS).clone_from(&source.ignored_edits);
}

/// The keys whose values in `loaded` differ from those in force, and that no reload applies.
pub fn keys_needing_restart(loaded: &[Setting]) -> Vec<String> {
    let (current, mut keys) = (settings(), Vec::new());
    for one in loaded.iter().chain(current.iter()) {
        let is_same = |other: &Setting| other.key == one.key && other.value == one.value;
        let is_unchanged = loaded.iter().any(is_same) && current.iter().any(is_same);
        let reloads =
            || daemon_config::keys::change_of(&one.key).is_none_or(|change| change.reloads());
        if !is_unchanged && !reloads() && !keys.contains(&one.key) {
            keys.push(one.key.clone());
        }
    }
    keys
}

pub(crate) fn settings() -> MutexGuard<'static, Vec<Setting>> {
    SETTINGS.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn uptime() -> std::time::Duration {
    STARTED.get().map(Instant::elapsed).unwrap_or_default()
}

/// The body of `/config`.
pub(crate) fn description() -> Description {
    let directory = std::env::current_dir().unwrap_or_default();
    api::Process {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        host: daemon_config::machine_name(),
        cluster_id: CLUSTER_ID.get().cloned(),
        uptime_seconds: uptime().as_secs(),
        config_file: FILE.get().cloned().flatten(),
        working_directory: Some(directory.display().to_string()),
        io_driver: DRIVER.get().map(|name| (*name).to_owned()),
        layout: lock(&LAYOUT).as_ref().map(describe_layout),
        bottleneck: daemon_node::bottleneck::recent(),
        settings: settings().iter().map(api::Setting::from).collect(),
        site_revision: *lock(&SITE_REVISION),
        ignored_site_edits: lock(&IGNORED_EDITS).clone(),
        disk_read_only: None,
    }
}

/// `/config`
pub(crate) async fn configuration() -> Response {
    let body = json!(description());
    (
        [(header::CONTENT_TYPE, "application/json")],
        format!("{body}\n"),
    )
        .into_response()
}

pub(crate) fn collect(collector: &mut Collector, is_read_only: bool) {
    let labels = [
        ("version", env!("CARGO_PKG_VERSION")),
        ("architecture", std::env::consts::ARCH),
    ];
    collector.number(&BUILD, &labels, 1);
    // Derived at every scrape, because a gateway without a battery sets its clock after the start.
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let started = now.unwrap_or_default().saturating_sub(uptime());
    collector.number(&START_TIME, &[], started.as_secs());
    collector.number(&READ_ONLY, &[], u64::from(is_read_only));
}

static BUILD: Family = Family {
    name: "sluice_build_info",
    help: "Always 1; the labels give the version and the architecture.",
    kind: Kind::Gauge,
};
static START_TIME: Family = Family {
    name: "sluice_start_time_seconds",
    help: "When the process started, in seconds since 1970.",
    kind: Kind::Gauge,
};
static READ_ONLY: Family = Family {
    name: "sluice_disk_read_only",
    help: "1 while the broker waits for its data directory to become writable.",
    kind: Kind::Gauge,
};
