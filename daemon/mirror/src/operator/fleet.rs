//! The status record that this node sends over a mirror with `status.interval`.
//!
//! Each node of a cluster sends its own: version, disk, wear and clock belong to a machine, and a
//! node that is down shows as silent.
//!
//! Layout            `docs/formats/fleet-status.md`.

use std::hash::{BuildHasher, RandomState};
use std::rc::Rc;
use std::sync::LazyLock;
use std::sync::atomic::Ordering;
use std::time::Duration;

use daemon_config::mirror::MirrorConfig;
use daemon_node::readers;
use daemon_node::shard::Shard;
use daemon_node::verdict::{self, Scope};
use daemon_runtime::lock::lock;
use daemon_runtime::metrics::{Sample, Value as Measured};
use daemon_runtime::task;
use fleet::refusal::RefusedOrder;
use fleet_status::findings;
use fleet_status::limits::PROBLEM_BYTES_MAX;
use health::wear::Life;
use health::{Finding, Status};
use mirror::StatusRecord;
use mirror_client::LinkState;
use serde_json::{Map, Value, json};
use storage_policy::readers::{Lag, ReaderKind};
use storage_segments::disk::Clock;

use super::OperatorState;
use crate::base::BaseState;
use crate::base::limits::MIRROR_LAST_EVENTS_PAUSE;
use crate::forward::Forwarders;
use crate::forward::runner::Runner;
use crate::link::connection::Host;
use crate::operator::report;

/// Longest time until a new problem or order is noticed and sent, whatever the interval.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The same just after the link has returned, while backlogs and problems end. It then doubles.
const RECOVERY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Time that the mirror gets to load its progress before the first record.
const START_DELAY: Duration = Duration::from_secs(1);

/// Intervals without a record after which a gateway counts as silent.
const SILENT_INTERVALS: u64 = 3;

const DAY_SECONDS: u64 = 86_400;

const WRITTEN_METRIC: &str = "sluice_disk_written_bytes_total";
const EXPIRY_METRIC: &str = "sluice_certificate_expiry_time_seconds";

/// Time for the checks of `sluice status`, which may wait for other nodes.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(30);

/// Writes until then, such as the allocation of the journal, do not count as wear. It includes the
/// second check.
const STARTUP_TIME: Duration = Duration::from_secs(90);

/// How long a record may wait for a mirror, beyond its linger, before it is overdue.
const MIRROR_DELAY_SECONDS: u64 = 5;

/// The same for a bridge, whose position is known only as it is stored.
const BRIDGE_DELAY_SECONDS: u64 = 90;

/// A random number that tells this process from another with the same site, node and image.
static RUN: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(0_u8) >> 40);

/// Sends the records of one mirror, for ever; only on shard 0.
pub(crate) async fn run(shard: Rc<Shard>, runner: Rc<Runner>, interval: Duration) {
    let startup_bytes = &OperatorState::of(&shard).startup_bytes;
    let (config, started_at) = (
        runner.config(),
        BaseState::of(&shard).started_at.get().unwrap_or_default(),
    );
    let (mut due_at, mut sent_state) = (started_at, None);
    let (mut check_interval, mut has_sent_backlog) = (CHECK_INTERVAL, false);
    task::sleep(START_DELAY).await;
    loop {
        let (mut facts, now) = (Facts::collect(&shard, config).await, shard.clock().now());
        if now <= started_at + STARTUP_TIME {
            startup_bytes.set(facts.total(WRITTEN_METRIC));
        }
        facts.startup_bytes = startup_bytes.get();
        let state = Some((
            facts.health(),
            Vec::from_iter(facts.findings.iter().map(|finding| finding.name.clone())),
            facts.lacks_settings,
            facts.order,
            facts.refusal.clone(),
            facts.renewal.clone(),
            facts.events_run,
        ));
        let has_caught_up = has_sent_backlog && facts.overdue.is_none();
        if now >= due_at || sent_state != state || has_caught_up {
            (due_at, sent_state) = (now + interval, state);
            has_sent_backlog = facts.overdue.is_some();
            facts.send(&runner, interval, now.saturating_sub(started_at));
        }
        task::select! {
            () = task::sleep(due_at.saturating_sub(now).min(check_interval)) => {
                check_interval = (check_interval * 2).min(CHECK_INTERVAL);
            }
            () = runner.status_outdated.wait() => {
                (due_at, check_interval) = (now, RECOVERY_CHECK_INTERVAL);
            }
            () = shard.events_run.wait_for_change(facts.events_run) => {}
            () = runner.clock.status_requests.wait() => {
                if shard.is_centre_time_overdue() {
                    due_at = now;
                }
            }
        }
    }
}

/// On shard 0 of a node that is about to stop for good: sends a last status record with this
/// failure over each mirror. Returns when those that reach their centre have sent it.
pub async fn send_last_status(shard: Rc<Shard>, failure: Finding) {
    let started_at = BaseState::of(&shard).started_at.get().unwrap_or_default();
    let runners = Forwarders::of(&shard).runners.borrow().clone();
    for runner in &runners {
        if let Some(interval) = runner.config().status_interval {
            // The other checks may wait for the disk that has failed.
            let checks = std::slice::from_ref(&failure);
            let mut facts = Facts::with_checks(&shard, runner.config(), checks).await;
            facts.startup_bytes = OperatorState::of(&shard).startup_bytes.get();
            facts.send(
                runner,
                interval,
                shard.clock().now().saturating_sub(started_at),
            );
        }
    }
    let is_sending = |runner: &Rc<Runner>| {
        let progress = runner.inspect(|mirror, _| mirror.status_progress());
        let unusable = [LinkState::Down, LinkState::Paused, LinkState::Waiting];
        progress.is_pending && progress.refusal.is_none() && !unusable.contains(&progress.link)
    };
    while runners.iter().any(is_sending) {
        task::sleep(MIRROR_LAST_EVENTS_PAUSE).await;
    }
}

/// The state of this node.
struct Facts {
    /// Its part of the mirror, as in `GET /mirrors`.
    mirror: Value,
    samples: Vec<Sample>,
    /// Those that need attention and fit into the record, the worst first.
    findings: Vec<Finding>,
    /// The number of findings that need attention.
    problems: usize,
    /// The serial of the order in force, and whether the settings have been changed since.
    order: Option<(u64, bool)>,
    refusal: Option<RefusedOrder>,
    /// `fleet.site`, if the node takes orders under another name than the mirror's.
    fleet_site: Option<String>,
    /// It cannot take the settings that were in force.
    lacks_settings: bool,
    overdue: Option<Lag>,
    /// How far it is with its bundle.
    renewal: Value,
    flash: Option<Life>,
    /// Free and all bytes of the data directory's file system.
    space: Option<(u64, u64)>,
    /// Bytes written within [`STARTUP_TIME`].
    startup_bytes: u64,
    /// The revision of the applied site settings; 0 for those of the files.
    revision: u64,
    /// The start of each module's hash, by the name of its transform.
    modules: Map<String, Value>,
    events_run: Option<u32>,
}

impl Facts {
    async fn collect(shard: &Rc<Shard>, config: &MirrorConfig) -> Self {
        let mut verdict = verdict::ask(Scope::Site, VERDICT_TIMEOUT).await;
        let flash = verdict.as_mut().and_then(|one| one.flash.take());
        let checks = match verdict {
            Some(report) => report.checks,
            None => vec![health::missing_report::timed_out()],
        };
        Self {
            flash,
            ..Self::with_checks(shard, config, &checks).await
        }
    }

    async fn with_checks(shard: &Rc<Shard>, config: &MirrorConfig, checks: &[Finding]) -> Self {
        let mut samples = Vec::new();
        for target in 0..shard.shard_count() {
            samples.extend(shard.call_async(target, Shard::samples).await);
        }
        let is_own = |one: &Value| one.get("name") == Some(&json!(config.name));
        let mirror = report::of_node_within(shard, 0)
            .await
            .into_iter()
            .find(is_own);
        let takes_orders = shard.config().takes_orders();
        let renewal = json!(*lock(&shard.process().site.renewal));
        Self {
            mirror: mirror.unwrap_or_default(),
            samples,
            findings: findings::select(checks),
            problems: checks
                .iter()
                .filter(|check| check.needs_attention())
                .count(),
            order: daemon_site::ledger::serial_in_force(shard),
            refusal: RefusedOrder::stored(&shard.catalog()).filter(|_| takes_orders),
            fleet_site: (takes_orders.then(|| shard.config().centre_site()))
                .filter(|name| *name != config.site_name()),
            lacks_settings: shard.process().site.lacks_settings.load(Ordering::Relaxed),
            overdue: overdue(shard).await,
            renewal,
            modules: modules(shard),
            flash: None,
            space: shard.disk().space().await.ok(),
            startup_bytes: 0,
            revision: shard.process().site_source().applied.unwrap_or(0),
            events_run: shard.events_run.get(),
        }
    }

    fn send(&self, runner: &Rc<Runner>, interval: Duration, uptime: Duration) {
        let config = runner.config();
        let value = self.describe(config, interval, uptime);
        let record = StatusRecord {
            topic: config.status_topic.clone(),
            key: format!("{}/{}", config.site_name(), runner.shard().node_id()).into_bytes(),
            value: value.to_string().into_bytes(),
        };
        runner.input(|mirror, now| mirror.send_status(now, record));
    }

    fn health(&self) -> &'static str {
        match Status::of_all(&self.findings) {
            Status::Ok | Status::Skipped => "ok",
            Status::Warning => "warning",
            Status::Failed => "error",
        }
    }

    fn of_mirror(&self, field: &str) -> Option<u64> {
        self.mirror.get(field).and_then(Value::as_u64)
    }

    fn total(&self, metric: &str) -> u64 {
        self.numbers(metric).sum()
    }

    fn numbers(&self, metric: &str) -> impl Iterator<Item = u64> {
        let samples = self
            .samples
            .iter()
            .filter(move |one| one.family.name == metric);
        samples.map(|sample| match &sample.value {
            Measured::Number(number) => *number,
            Measured::Histogram(_) => 0,
        })
    }

    /// The value of the record. Fields that are unknown are left out.
    fn describe(&self, config: &MirrorConfig, interval: Duration, uptime: Duration) -> Value {
        let worst = self.findings.first();
        let mut value = json!({
            "v": 1,
            "version": env!("CARGO_PKG_VERSION"),
            "host": daemon_config::machine_name(),
            "revision": self.revision,
            "health": self.health(),
            "problem": worst.map(|finding| findings::shorten(&finding.detail, PROBLEM_BYTES_MAX)),
            "findings": worst.map(|_| &self.findings),
            "problems": (self.problems > 0).then_some(self.problems),
            "serial": self.order.map(|(serial, _)| serial),
            "changed": self.order.map(|(_, is_changed)| is_changed),
            "refusal": self.refusal,
            "fleet_site": self.fleet_site,
            "mirror": config.name,
            "lacks_settings": self.lacks_settings.then_some(true),
            "modules": (!self.modules.is_empty()).then_some(&self.modules),
            "run": *RUN,
            "events_run": self.events_run,
            "renewal": self.renewal,
            "expiry": self.numbers(EXPIRY_METRIC).min(),
            "overdue": self.overdue.as_ref().map(|lag| lag.records),
            "overdue_age": self.overdue.as_ref().map(|lag| lag.age_seconds),
            "ttl": SILENT_INTERVALS * interval.as_secs() + closed_seconds(config),
            "uptime": uptime.as_secs(),
            "lag": self.of_mirror("lag_records"),
            "lag_age": self.of_mirror("oldest_unmirrored_age_seconds"),
            "lost": self.of_mirror("missing_records"),
            "month": self.of_mirror("month_bytes"),
            "disk": self.space.map(|(_, all)| all),
            "free": self.space.map(|(free, _)| free),
            "written": self.total(WRITTEN_METRIC).saturating_sub(self.startup_bytes),
            "flash": self.flash,
            "ntp": daemon_runtime::sys::clock::is_synchronized(),
        });
        if let Some(fields) = value.as_object_mut() {
            fields.retain(|_, field| !field.is_null());
        }
        value
    }
}

fn modules(shard: &Shard) -> Map<String, Value> {
    let (settings, catalog) = (shard.settings(), shard.catalog());
    let list = (shard.transforms()).map(|all| all.transform_list(&settings, &catalog));
    let modules = list.unwrap_or_default().modules.into_iter();
    modules
        .map(|(name, hash)| (name, json!(hash.short())))
        .collect()
}

/// The lag of the mirrors and bridges whose records wait for longer than their settings explain.
async fn overdue(shard: &Rc<Shard>) -> Option<Lag> {
    let mut sum: Option<Lag> = None;
    for summary in readers::of_node(shard).await.readers {
        let allowed_seconds = match summary.reader.kind {
            ReaderKind::Mirror => {
                let runner = Forwarders::of(shard).runner(&summary.reader.name);
                let sending = runner.filter(|runner| runner.inspect(mirror::Mirror::may_connect));
                sending.map(|runner| runner.config().linger.as_secs() + MIRROR_DELAY_SECONDS)
            }
            ReaderKind::Bridge => Some(BRIDGE_DELAY_SECONDS),
            ReaderKind::Transform | ReaderKind::Upload => None,
        };
        // The wait starts anew as a reader advances, and the age is 0 for a sensor's fast clock.
        let age_seconds = summary.lag.age_seconds.max(summary.lag.waited_seconds);
        // Orphaned topics have their own warning, and would age for ever.
        let is_late = allowed_seconds.is_some_and(|allowed| age_seconds > allowed);
        if is_late && summary.orphaned_records == 0 {
            let sum = sum.get_or_insert_default();
            sum.records += summary.lag.records;
            sum.age_seconds = sum.age_seconds.max(age_seconds);
        }
    }
    sum
}

/// How long the windows may keep a healthy mirror from sending.
pub(crate) fn closed_seconds(config: &MirrorConfig) -> u64 {
    match config.windows.is_empty() {
        true => 0,
        false => DAY_SECONDS,
    }
}
