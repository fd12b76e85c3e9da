//! No metric that counts a refusal or a loss may rise while the verdict says that all is well.

use std::time::Duration;

use health::incidents::{Incidents, Reading, Reported};

use crate::{files, metrics, read};

/// A metric is examined if its name or its help has a word that starts like one of these.
const STEMS: &str = "abort conflict corrupt dead delet denied discard drop evict expir fail forgot \
                     full gap halt invalid leaderless los missing omit paus refus reject revok \
                     silent skip stall stop suspect throttl tight unavailable";

const LISTED: &str = "the check `losses` warns from the stored list";

/// The metrics with such a word that are no reason for a warning, and why.
const HARMLESS: &[(&str, &str)] = &[
    (
        "certificate_expiry_time_seconds",
        "a time, which the check `certificates` judges",
    ),
    (
        "orders_rejected_total",
        "the check `orders` warns until a valid order follows",
    ),
    (
        "mqtt_payload_field_missing_total",
        "a total over all rules; the flow of each rule warns of a run of them",
    ),
    ("shard_messages_waiting", "the messages are only delayed"),
    ("cluster_repairs_total", "the repair has restored the data"),
    ("storage_repairs_total", "the repair has restored the data"),
    (
        "storage_lost_offsets",
        "a total over years; each loss warns through the loss list",
    ),
    ("storage_logs_with_losses", "as storage_lost_offsets"),
    (
        "cluster_time_agreed",
        "0 is the fault; the check of the cluster reports it",
    ),
    (
        "cluster_rebuilds",
        "the check `repair` warns if records were kept aside",
    ),
    ("transform_dead_letters_total", "as mirror_dead_letters_"),
    (
        "mirror_downlink_dead_letters_total",
        "as mirror_dead_letters_",
    ),
    ("group_lags_omitted", "only metrics are left out"),
    ("topics_omitted", "only metrics are left out"),
    ("user_quotas_omitted", "only metrics are left out"),
    ("user_throttled_", "a quota only delays records"),
    (
        "mirror_dead_letters_",
        "the check counts the letters in their topics",
    ),
    (
        "mirror_downlink_aborted_records_total",
        "these records were never committed",
    ),
    (
        "mirror_downlink_loops_total",
        "this gateway has these records",
    ),
    (
        "mirror_downlink_retries_total",
        "nothing is lost; a lasting fault is reported",
    ),
    ("mirror_loops_total", "the centre has these records"),
    (
        "mqtt_bridge_dead_letters_total",
        "the check counts those that were not retried",
    ),
    (
        "mqtt_bridge_denied_topics",
        "the bridge reports them as its fault",
    ),
    ("mqtt_bridge_sent_bytes_total", "traffic"),
    ("mqtt_bridge_received_bytes_total", "traffic"),
    ("mqtt_bridge_dropped_total", "qos=0 asks for it"),
    (
        "mqtt_deliveries_expired_total",
        "the limit mqtt_command_expired has those of commands",
    ),
    ("mqtt_bridge_expired_total", "the publisher asked for it"),
    ("mqtt_retained_index_limit_bytes", "a size"),
    (
        "storage_producers_forgotten_total",
        "short-lived producers cause it; no record is lost",
    ),
    (
        "storage_space_refused_total",
        "retention frees space; `disk_space` counts refusals",
    ),
    (
        "transactions_total",
        "an abort is the producer's choice; `transaction_timeout` counts timeouts",
    ),
    (
        "transform_failures_total",
        "the record is tried again, or counts as rejected",
    ),
    (
        "transform_log_dropped_bytes_total",
        "only a module's log is cut",
    ),
    (
        "tier_request_failures_total",
        "they are retried; a lasting fault is reported",
    ),
    ("mirror_missing_records_total", LISTED),
    ("mirror_downlink_missing_records_total", LISTED),
    ("mqtt_bridge_missing_records_total", LISTED),
    ("transform_skipped_records_total", LISTED),
    ("tier_lost_records_total", LISTED),
    ("mirror_gaps_total", LISTED),
    ("lost_records", LISTED),
    ("recent_losses", LISTED),
    ("fleet_", "these are metrics of the centre"),
];

/// The limits that are no reason for a warning; `health::incidents` says why.
const HARMLESS_LIMITS: &[&str] = &[
    "access_denied",
    "admin_connections",
    "admin_timeout",
    "connections_max_idle_ms",
    "fetch_sessions",
    "mqtt_bridge_skipped",
    "mqtt_command_restored",
    "mqtt_events",
    "mqtt_shard_filters",
    "mqtt_subscription_start",
    "not_caught_up",
    "quota",
    "storage_bytes_max",
    "transform_rejected",
    "transform_skipped",
];

/// The gauges of a state that the checks get as a typed fact. `health` tests those.
const FACTS: &str = "cluster_disk_failing cluster_replicas_corrupt cluster_replicas_suspect \
                     disk_full disk_read_only journal_failed journal_incomplete memory_tight \
                     partitions_leaderless partitions_stopped shards_silent state_batches_skipped \
                     state_partitions_unavailable storage_discard \
                     tls_reload_failed transform_paused transform_stalled";

/// Whether a counter that grows by `step` each minute is a warning after ten.
fn warns(metric: &str, limit: &str, step: u64) -> bool {
    let metric: &'static str = metric.to_owned().leak();
    let (labels, mut incidents) = ([("limit", limit.to_owned())], Incidents::default());
    for minute in 0..=10 {
        let reading = Reading {
            metric,
            labels: &labels,
            value: minute * step,
        };
        incidents.handle_sample(Duration::from_secs(60 * minute), [reading].into_iter());
    }
    !incidents
        .findings(Duration::from_secs(600), |_| None, Reported::default())
        .is_empty()
}

#[test]
fn every_metric_that_the_checks_follow_exists() {
    let declared = Vec::from_iter(metrics::declared().into_iter().map(|one| one.0));
    for file in files("operations/health/src", ".rs") {
        for name in read(&file)
            .split('"')
            .filter(|one| one.starts_with("sluice_"))
        {
            assert!(declared.iter().any(|one| one == name), "{file}: {name}");
        }
    }
}

#[test]
fn the_verdict_reacts_to_every_metric_of_a_refusal_or_a_loss() {
    let (mut examined, mut ignored) = (0, Vec::new());
    for (name, metric) in metrics::declared() {
        let text = format!("{name} {}", metric.help).to_lowercase();
        let mut words = text.split(|sign: char| !sign.is_alphanumeric());
        let is_fault = words.any(|word| STEMS.split(' ').any(|stem| word.starts_with(stem)));
        let short = name.trim_start_matches("sluice_");
        if is_fault && !HARMLESS.iter().any(|(one, _)| short.starts_with(one)) {
            examined += 1;
            assert!(!warns(&name, "partitions", 0), "{name}");
            let is_fact = metric.kind == "Gauge" && FACTS.split(' ').any(|one| one == short);
            if !is_fact && !warns(&name, "partitions", 10) {
                ignored.push(name);
            }
        }
    }
    assert!(examined >= 25, "only {examined} metrics were examined");
    assert!(
        ignored.is_empty(),
        "add these to operations/health/src/incidents.rs or to a check: {ignored:#?}"
    );
}

/// The label of every limit that the source declares.
pub(crate) fn limit_labels() -> Vec<String> {
    let mut limits = Vec::new();
    for text in files("daemon", ".rs")
        .iter()
        .filter(|one| !one.contains("/tests/"))
        .map(|one| read(one))
    {
        // The limits of MQTT are rows of a macro.
        let rows = text.split_once("\nlimits! {").map_or("", |(_, rows)| rows);
        for rest in text
            .split("Limit::new(")
            .skip(1)
            .chain(rows.split(" = ").skip(1))
        {
            let name = rest
                .trim_start()
                .strip_prefix('"')
                .and_then(|one| one.split('"').next());
            limits.extend(name.map(str::to_owned));
        }
    }
    assert!(
        limits.len() >= 70,
        "only {} limits were found",
        limits.len()
    );
    limits
}

#[test]
fn the_verdict_reacts_to_every_limit() {
    let mut limits = limit_labels();
    limits.retain(|limit| !warns("sluice_limit_reached_total", limit, 10));
    limits.retain(|limit| !HARMLESS_LIMITS.contains(&limit.as_str()));
    assert!(limits.is_empty(), "the verdict ignores {limits:#?}");
}
