//! The site settings of a running node: mirrors, bridges, MQTT rules and declared transforms.
//!
//! The control thread makes every change, one at a time, whether a reload or the catalog asks for
//! it: [`prepare`] on all shards, then [`switch`] on each. `daemon-site` changes the catalog.

pub mod edits;
pub mod exit;
pub mod order_gate;
mod recorded_keys;
pub mod routes;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use daemon_config::Config;
use daemon_config::site::edits::SPACE as BASES_SPACE;
use daemon_config::site::history::History;
use daemon_config::site::recorded_keys::version as recorded_keys_version;
use daemon_runtime::lock::lock;
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use health::settings::SettingsProblem;
use kafka_lite::catalog::{CatalogSnapshot, SITE_SPACE};
use kafka_lite::order::StableSort;
use storage_segments::disk::Clock;
use tracing::error;

use crate::controller::CONTROLLER_SHARD;
use crate::shard::{Process, Shard};
use crate::{peers, readers, shared_settings};

/// The time after the start within which a node expects links to the others.
const LINK_GRACE: Duration = Duration::from_millis(750);

/// The longest wait for the catalog while a majority is reachable.
const CATCH_UP_MAX: Duration = Duration::from_secs(5);

/// How often a task that waits for the control thread or for another node checks again.
pub const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Which settings a node has in force.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Source {
    /// The version of the catalog at the last change of the settings; 0 if there was none.
    pub catalog_version: u64,
    /// The number of applies and rollbacks.
    pub revision: u64,
    /// The revision that stored the settings; `None` for the node's files.
    pub applied: Option<u64>,
    /// The version of the catalog at the last change of the bases of [`edits`].
    pub bases_version: u64,
    /// The [`recorded_keys_version`] of that catalog.
    pub recorded_keys_version: u64,
    /// The edits of the node's files that have no effect, because applied settings override them.
    pub ignored_edits: Vec<String>,
    /// Why the node cannot use the applied settings.
    pub error: Option<String>,
}

impl Source {
    /// Whether the catalog has other bases or recorded keys, with which the same text may give
    /// other settings.
    pub fn has_other_inputs(&self, catalog: &CatalogSnapshot) -> bool {
        catalog.entries_changed_at(BASES_SPACE) > self.bases_version
            || recorded_keys_version(catalog) != self.recorded_keys_version
    }
}

/// Why nothing was changed, or why that is not known.
#[derive(Debug)]
pub enum Refusal {
    /// The settings cannot be used.
    Invalid(String),
    /// It may succeed later.
    Unavailable(String),
    /// It may succeed once the site has a module that the settings name.
    ModuleMissing(String),
}

/// What the threads of a process share.
#[derive(Debug, Default)]
pub struct SiteState {
    source: Mutex<Source>,
    /// Wakes the control thread when the catalog has other settings.
    pub catalog_changed: tokio::sync::Notify,
    /// Notified when the catalog or the settings change, which the copy at the centre may lack.
    pub copy_outdated: tokio::sync::Notify,
    /// Notified when a mirror or bridge has a new connection.
    pub connected: tokio::sync::Notify,
    /// Why the last reload has not put the settings of the files in force.
    pub reload_problem: Mutex<Option<SettingsProblem>>,
    /// How far the node is with its newest bundle, for its status records.
    pub renewal: Mutex<fleet::renewal::Status>,
    /// Stands in for the stored baseline of the routes while there is none.
    assumed_routes: OnceLock<::routes::Baseline>,
    /// The last run may be of a release before 0.4.0, the first to store a baseline of the routes.
    may_predate_baselines: bool,
    /// The topic id and index of each open partition that has never had a record.
    empty_partitions: Mutex<BTreeSet<([u8; 16], i32)>>,
    /// The data directory.
    pub root: PathBuf,
    /// The node cannot take the settings that were in force, and needs a new order.
    pub lacks_settings: AtomicBool,
    /// Since the start, the centre has answered the gateway's request for its copy.
    pub has_asked_for_copy: AtomicBool,
    order_gate: order_gate::OrderGate,
}

impl SiteState {
    /// The state of a process whose data directory is at `root`.
    pub fn new(root: &Path) -> Self {
        Self {
            root: root.to_owned(),
            // That release was also the first to write this file.
            may_predate_baselines: daemon_runtime::data_directory::read_settings(root).is_none(),
            ..Self::default()
        }
    }
}

/// What each shard keeps.
#[derive(Default)]
pub(crate) struct ShardSite {
    catalog_version: Cell<u64>,
    pub(crate) changed: Notify,
    loaded_at: Cell<Duration>,
    /// The end of [`wait_until_current`], on the shard's clock.
    wait_ends_at: Cell<Option<Duration>>,
    routes: routes::ShardRoutes,
}

impl Process {
    /// Where [`Self::settings`] are from.
    pub fn site_source(&self) -> Source {
        lock(&self.site.source).clone()
    }

    /// Why the settings in force are not the intended ones.
    pub fn settings_problem(&self) -> Option<SettingsProblem> {
        let unusable = self.site_source().error.map(|_| SettingsProblem::Unusable);
        unusable.or_else(|| *lock(&self.site.reload_problem))
    }

    /// Publishes the settings to the threads that are not shards.
    pub fn set_settings(&self, settings: Arc<Config>, source: Source) {
        *lock(&self.settings) = settings;
        *lock(&self.site.source) = source;
        self.site.copy_outdated.notify_one();
    }

    /// The configuration of this node with the site settings of `source`. It reads modules.
    ///
    /// # Errors
    /// As [`Config::resolve_site`].
    pub fn resolve_site(&self, source: &Config) -> Result<Config, String> {
        (self.config).resolve_site(source, self.identity.site.as_deref())
    }

    /// The settings that a catalog gives this node, whose own are `files`. It reads modules.
    ///
    /// If the node cannot read them, it goes on taking records but forwards none: outdated
    /// settings could send them to the wrong place, or without a redaction.
    pub fn settings_of(&self, catalog: &CatalogSnapshot, files: &Config) -> (Arc<Config>, Source) {
        let mut source = Source {
            bases_version: catalog.entries_changed_at(BASES_SPACE),
            catalog_version: catalog.entries_changed_at(SITE_SPACE),
            recorded_keys_version: recorded_keys_version(catalog),
            ..Source::default()
        };
        let resolved = History::of(catalog).and_then(|history| {
            (source.revision, source.applied) = (history.revision, history.applied());
            let written = match history.text(catalog)? {
                Some(stored) => {
                    let (edited, ignored) = self.with_fitting_edits(catalog, stored, files)?;
                    source.ignored_edits = ignored;
                    edited
                }
                None => files.clone(),
            };
            self.resolve_site(&self.with_mirror_keys(written, catalog, files))
        });
        let settings = resolved.unwrap_or_else(|reason| {
            error!(
                reason,
                "cannot use the applied settings; mirrors and bridges are stopped"
            );
            source.error = Some(reason);
            let mut settings = Config::clone(&self.settings());
            settings.remove_uplinks();
            settings
        });
        (Arc::new(settings), source)
    }
}

/// Gives all shards the settings of the stored catalog, before they open any partition.
pub(crate) fn load(shard: &Rc<Shard>, catalog: &Arc<CatalogSnapshot>) {
    let (process, version) = (shard.process(), catalog.entries_changed_at(SITE_SPACE));
    shard.site.loaded_at.set(shard.clock().now());
    order_gate::load(process, catalog);
    if version == 0 && recorded_keys_version(catalog) == 0 {
        return routes::load(shard, catalog, &shard.settings());
    }
    let (settings, source) = process.settings_of(catalog, &process.config);
    routes::load(shard, catalog, &settings);
    process.set_settings(Arc::clone(&settings), source);
    for target in 0..shard.shard_count() {
        let (settings, catalog) = (Arc::clone(&settings), Arc::clone(catalog));
        shard.send(target, move |there| {
            // The hooks may read the catalog.
            there.state().receive_catalog(catalog);
            switch(there, settings, version);
        });
    }
}

/// Starts the tasks that store what follows from the settings.
pub(crate) fn start(shard: &Rc<Shard>) {
    routes::start(shard);
    recorded_keys::start(shard);
}

pub(crate) fn handle_catalog_changed(shard: &Shard) {
    shard.site.routes.changed.notify();
    shard.process().site.copy_outdated.notify_one();
    let has_other_inputs = || lock(&shard.process().site.source).has_other_inputs(&shard.catalog());
    if shard.id() == CONTROLLER_SHARD && (pending_version(shard).is_some() || has_other_inputs()) {
        shard.process().site.catalog_changed.notify_one();
    }
}

/// Lets the services of a shard stop what `next` changes.
#[inline(never)]
pub fn prepare(shard: Rc<Shard>, next: Arc<Config>) -> impl Future<Output = ()> {
    task::boxed(async move {
        let services = shard.services();
        let stopping =
            Vec::from_iter(services.filter_map(|one| one.prepare_settings(&shard, &next)));
        for stopped in stopping {
            stopped.await;
        }
    })
}

/// Puts settings in force on a shard.
pub fn switch(shard: &Rc<Shard>, next: Arc<Config>, catalog_version: u64) {
    let previous = shard.settings.replace(next);
    shard.site.catalog_version.set(catalog_version);
    let has_mirrors = !shard.settings().mirrors.is_empty();
    shard.budgets().set_has_mirrors(has_mirrors);
    crate::memory::handle_settings_changed(shard);
    for service in shard.services() {
        service.handle_settings_changed(shard, &previous);
    }
    readers::reload(shard);
    shard.site.changed.notify();
    shard.site.routes.changed.notify();
}

/// The members that are up, and the others. Witnesses come last, and otherwise this node first.
pub fn members(shard: &Shard, catalog: &CatalogSnapshot) -> (Vec<i32>, Vec<i32>) {
    if !shard.is_clustered() {
        return (vec![shard.node_id()], Vec::new());
    }
    let mut nodes = Vec::from_iter(catalog.nodes().keys().copied());
    nodes.retain(|node| !catalog.is_removed(*node));
    nodes.stable_sort_by_key(|node| (catalog.is_witness(*node), *node != shard.node_id()));
    nodes
        .into_iter()
        .partition(|node| peers::is_up(shard, *node))
}

/// The [`Source::catalog_version`] of this shard's settings.
pub fn version_in_force(shard: &Shard) -> u64 {
    shard.site.catalog_version.get()
}

/// The version of settings that the shard's catalog has, and that are not in force yet.
pub fn pending_version(shard: &Shard) -> Option<u64> {
    let version = shard.catalog().entries_changed_at(SITE_SPACE);
    (version > version_in_force(shard)).then_some(version)
}

/// On shard 0: waits until a node that has started has the settings that were applied while it was
/// away, and until it has registered its own. A node that reaches no majority does not wait until
/// it does.
#[inline(never)]
pub fn wait_until_current(shard: &Shard) -> impl Future<Output = ()> {
    task::outlined(async move {
        let ends_at = &shard.site.wait_ends_at;
        while let Some(controller) = shard.controller().filter(|_| !shard.is_stopping()) {
            let now = shard.clock().now();
            let has_failed = || shard.process().failure.reason().is_some();
            if ends_at.get().is_some_and(|end| now >= end) || has_failed() {
                return;
            }
            let wanted = shard.catalog().entries_changed_at(SITE_SPACE);
            let is_registered = !shard.is_clustered()
                || shared_settings::is_registered(&shard.catalog(), shard.node_id());
            let source = shard.process().site_source();
            if controller.has_caught_up()
                && is_registered
                && source.catalog_version >= wanted
                && source.recorded_keys_version == recorded_keys_version(&shard.catalog())
            {
                return ends_at.set(Some(now));
            }
            if peers::status::missing_quorum(shard).is_none() {
                ends_at.set(ends_at.get().or(Some(now + CATCH_UP_MAX)));
            } else if now >= shard.site.loaded_at.get() + LINK_GRACE {
                return;
            }
            task::sleep(POLL_INTERVAL).await;
        }
    })
}
