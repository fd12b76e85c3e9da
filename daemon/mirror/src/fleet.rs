//! The status record that this node sends over a mirror with `status.interval`.
//!
//! Each node of a cluster sends its own: version, disk, wear and clock belong to a machine, and a
//! node that is down shows as silent.
//!
//! Layout            `docs/formats/fleet-status.md`.

use std::rc::Rc;
use std::time::Duration;

use config::mirror::MirrorConfig;
use kafka_lite::wall_clock::WALL_CLOCK_PLAUSIBLE_MS;
use mirror::StatusRecord;
use node::shard::Shard;
use node::{health, peers};
use runtime::metrics::{Sample, Value as Measured};
use serde_json::{Value, json};
use storage::disk::Clock;

use super::report;
use super::runner::Runner;

/// Longest time until a change of the health is noticed and sent, whatever the interval.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Time that the mirror gets to load its progress before the first record.
const START_DELAY: Duration = Duration::from_secs(1);

/// Intervals without a record after which a gateway counts as silent.
const SILENT_INTERVALS: u64 = 3;

const DAY_SECONDS: u64 = 86_400;

const WRITTEN_METRIC: &str = "sluice_disk_written_bytes_total";

/// Age of the oldest unmirrored record that is worth a warning, unless windows hold it back.
const LAG_WARNING_SECONDS: u64 = 3600;

/// Writes until then, such as the allocation of the journal, do not count as wear. It includes the
/// second check.
const STARTUP_TIME: Duration = Duration::from_secs(90);

/// Characters of the problem in a record. The rest is in `sluice status` on the gateway.
const PROBLEM_CHARS_MAX: usize = 100;

/// Sends the records of one mirror, for ever; only on shard 0.
pub(super) async fn run(shard: Rc<Shard>, runner: Rc<Runner>, interval: Duration) {
    let (config, started_at) = (runner.config(), shard.clock().now());
    let (mut due_at, mut sent_health) = (started_at, None);
    let (mut startup_bytes, mut undelivered_max, mut warn_until) = (0, 0, started_at);
    monoio::time::sleep(START_DELAY).await;
    loop {
        let (mut facts, now) = (Facts::collect(&shard, config).await, shard.clock().now());
        if now <= started_at + STARTUP_TIME {
            startup_bytes = facts.total(WRITTEN_METRIC);
        }
        let undelivered = facts.of_mirror("missing_records") + facts.of_mirror("dead_letters");
        if undelivered > undelivered_max {
            (undelivered_max, warn_until) = (undelivered, now + Duration::from_secs(DAY_SECONDS));
        }
        (facts.startup_bytes, facts.has_recent_loss) = (startup_bytes, now < warn_until);
        let (health, _) = facts.health(config);
        if now >= due_at || sent_health != Some(health) {
            (due_at, sent_health) = (now + interval, Some(health));
            let value = facts.describe(config, interval, now.saturating_sub(started_at));
            let record = StatusRecord {
                topic: config.status_topic.clone(),
                key: format!("{}/{}", config.site_name(), shard.node_id()).into_bytes(),
                value: value.to_string().into_bytes(),
            };
            runner.input(|mirror, now| mirror.send_status(now, record));
        }
        monoio::time::sleep(due_at.saturating_sub(now).min(CHECK_INTERVAL)).await;
    }
}

/// The state of this node.
struct Facts {
    /// Its part of the mirror, as in `GET /mirrors`.
    mirror: Value,
    samples: Vec<Sample>,
    /// Why it takes no records.
    trouble: Option<String>,
    cluster_problem: Option<String>,
    /// Free and all bytes of the data directory's file system.
    space: Option<(u64, u64)>,
    is_clock_set: bool,
    /// Bytes written within [`STARTUP_TIME`].
    startup_bytes: u64,
    /// Records were lost or became dead letters within a day.
    has_recent_loss: bool,
}

impl Facts {
    async fn collect(shard: &Rc<Shard>, config: &MirrorConfig) -> Self {
        let (mut samples, mut trouble) = (Vec::new(), None);
        for target in 0..shard.shard_count() {
            let asked = shard.call(target, |there| (there.samples(), health::trouble(there)));
            let (of_shard, its_trouble) = asked.await;
            samples.extend(of_shard);
            trouble = trouble.or(its_trouble);
        }
        let is_own = |one: &Value| one.get("name") == Some(&json!(config.name));
        let mirror = report::of_node(shard).await.into_iter().find(is_own);
        let cluster = shard.is_clustered().then(|| peers::status::report(shard));
        Self {
            mirror: mirror.unwrap_or_default(),
            samples,
            trouble,
            cluster_problem: cluster.and_then(|one| one.health.problems.into_iter().next()),
            space: shard.disk().space().await.ok(),
            is_clock_set: shard.wall_clock_ms() >= WALL_CLOCK_PLAUSIBLE_MS,
            startup_bytes: 0,
            has_recent_loss: false,
        }
    }

    fn of_mirror(&self, field: &str) -> u64 {
        self.mirror.get(field).and_then(Value::as_u64).unwrap_or(0)
    }

    fn total(&self, metric: &str) -> u64 {
        let samples = self.samples.iter().filter(|one| one.family.name == metric);
        let numbers = samples.map(|sample| match &sample.value {
            Measured::Number(number) => *number,
            Measured::Histogram(_) => 0,
        });
        numbers.sum()
    }

    /// `ok`, or `warning` or `error` with the worst problem.
    fn health(&self, config: &MirrorConfig) -> (&'static str, Option<String>) {
        let say = |is_so: bool, text: &str| is_so.then(|| text.to_owned());
        let is_stopped = self.total("sluice_partitions_stopped") > 0;
        let stopped = say(is_stopped, "partitions are stopped");
        let is_unloaded = self.total("sluice_state_partitions_unavailable") > 0;
        let unloaded = say(is_unloaded, "an internal topic failed to load");
        if let Some(problem) = self.trouble.clone().or(stopped).or(unloaded) {
            return ("error", Some(problem));
        }
        let fault = self.mirror.get("link_fault").and_then(Value::as_str);
        let age_max = LAG_WARNING_SECONDS + closed_seconds(config);
        let is_late = self.of_mirror("oldest_unmirrored_age_seconds") > age_max;
        // The second covers all nodes of a cluster.
        let month_bytes = self
            .of_mirror("month_bytes")
            .max(self.of_mirror("stored_month_bytes"));
        let is_near = |cap: u64| month_bytes > cap - cap.div_euclid(10);
        let is_stalled = self.total("sluice_transform_stalled") > 0;
        let loss = self.has_recent_loss.then(|| {
            let (lost, dead) = (
                self.of_mirror("missing_records"),
                self.of_mirror("dead_letters"),
            );
            format!("{lost} records were lost and {dead} became dead letters")
        });
        let warnings = [
            self.cluster_problem.clone(),
            fault
                .filter(|_| self.of_mirror("lag_records") > 0)
                .map(str::to_owned),
            loss,
            say(is_stalled, "a transform is stalled"),
            say(is_late, "the mirror is more than an hour behind"),
            say(
                config.month_bytes_max.is_some_and(is_near),
                "90 % of the monthly cap are used",
            ),
            say(!self.is_clock_set, "the clock is not set"),
        ];
        match warnings.into_iter().flatten().next() {
            Some(problem) => ("warning", Some(problem)),
            None => ("ok", None),
        }
    }

    /// The value of the record. Fields that are unknown are left out.
    fn describe(&self, config: &MirrorConfig, interval: Duration, uptime: Duration) -> Value {
        let (health, problem) = self.health(config);
        let shorten = |text: String| text.chars().take(PROBLEM_CHARS_MAX).collect::<String>();
        let mut value = json!({
            "v": 1,
            "version": env!("CARGO_PKG_VERSION"),
            "health": health,
            "problem": problem.map(shorten),
            "ttl": SILENT_INTERVALS * interval.as_secs() + closed_seconds(config),
            "uptime": uptime.as_secs(),
            "lag": self.of_mirror("lag_records"),
            "lag_age": self.of_mirror("oldest_unmirrored_age_seconds"),
            "lost": self.of_mirror("missing_records"),
            "month": self.of_mirror("month_bytes"),
            "disk": self.space.map(|(_, all)| all),
            "free": self.space.map(|(free, _)| free),
            "written": self.total(WRITTEN_METRIC).saturating_sub(self.startup_bytes),
            "ntp": runtime::sys::clock::is_synchronized(),
        });
        if let Some(fields) = value.as_object_mut() {
            fields.retain(|_, field| !field.is_null());
        }
        value
    }
}

/// How long the windows may keep a healthy mirror from sending.
fn closed_seconds(config: &MirrorConfig) -> u64 {
    match config.windows.is_empty() {
        true => 0,
        false => DAY_SECONDS,
    }
}
