//! Recent refusals and losses, from the increase of the metrics that count them.
//!
//! A counter is listed in [`COUNTERS`]. Every limit counts unless [`LIMITS`] says otherwise, so a
//! new one needs no entry. `daemon/tests/reference/verdict.rs` fails for a metric that is missing.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::limits::{
    LASTING_LOGINS_MIN, LASTING_TIME, LOGIN_FLOOD_MIN, LOSS_WARNING_TIME, REFUSAL_END_TIME,
    REFUSAL_PERIOD_MAX, REFUSAL_WARNING_TIME, REPEATED_REFUSALS_MIN,
};
use crate::{Finding, text};

const LIMIT_METRIC: &str = "sluice_limit_reached_total";
const SESSIONS_LOST_METRIC: &str = "sluice_mqtt_bridge_sessions_lost_total";
const MIRROR_LIMIT_METRIC: &str = "sluice_mirror_limit_reached_total";
const LOGINS_METRIC: &str = "sluice_mqtt_logins_refused_total";
const TRANSFORM_REJECTED_METRIC: &str = "sluice_transform_rejected_records_total";

/// The limit that counts MQTT messages which can never be stored, whatever the cause.
const MQTT_REJECTED: &str = "mqtt_rejected";

/// The limit that counts the requests of Kafka and MQTT clients that an ACL denies.
const CLIENT_DENIED: &str = "client_denied";

/// The limit that counts long waits for a handshake or a login, which may still succeed.
const LOGIN_WAIT: &str = "login_wait";

/// The limits that count the cause of such a message as well.
const REJECTION_CAUSES: &[&str] = &[
    CLIENT_DENIED,
    "max_message_bytes",
    "mqtt_packet_fields",
    "mqtt_packet_size",
    "mqtt_protocol",
    "mqtt_reserved_topic",
    "mqtt_retained",
    "mqtt_topic_name",
    "schema_validation",
];

/// The limits whose events are in the list of refused logins.
const LISTED_LOGINS: [&str; 3] = ["login_failed", "mqtt_login", "tls_handshake"];

/// The limits and counters at which something is lost, because nobody sends it again.
const LOSSY: &[&str] = &[
    "group_evicted",
    "mirror_append_time",
    "mirror_schema_lost",
    "mqtt_backpressure",
    "mqtt_command_expired",
    MQTT_REJECTED,
    "mqtt_retained_unserved",
    "mqtt_undeliverable",
    "mqtt_will_lost",
    "schema_record_skipped",
    "sluice_mqtt_publishes_dropped_total",
    "sluice_mqtt_publishes_not_stored_total",
    MIRROR_LIMIT_METRIC,
    TRANSFORM_REJECTED_METRIC,
];

/// What a limit says about itself.
#[derive(Clone, Debug)]
pub struct LimitFacts {
    /// What happens at the limit.
    pub effect: &'static str,
    /// What the operator can do.
    pub remedy: &'static str,
    /// The client, user or topic of a recent event; empty if that is unknown.
    pub example: String,
    /// The time since its last event, which a sample shows up to a minute late.
    pub age: Duration,
}

/// The causes that another finding already reports with the client's name.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reported<'a> {
    /// Refused logins and failed TLS handshakes.
    pub logins: bool,
    /// Dropped MQTT messages.
    pub drops: bool,
    /// The transforms whose rejections are reported as dead letters.
    pub transforms: &'a [String],
}

/// What an increase of a counter means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Nothing was refused or lost, or another counter has the details.
    Harmless,
    /// A refusal that a typing error or a port scan also causes, so only repeated ones count.
    Repeated,
    /// A failed login. A person makes a few; a device with wrong credentials does not stop.
    Login,
    /// A refusal that counts only if it goes on.
    Lasting,
    /// A client's request was refused.
    Refusal,
    /// Accepted records did not reach their destination.
    Loss,
}

/// The limits that are no plain [`Kind::Refusal`].
const LIMITS: &[(&str, Kind)] = &[
    // These delay, or are the configured behaviour.
    ("admin_connections", Kind::Harmless),
    ("admin_timeout", Kind::Harmless),
    ("connections_max_idle_ms", Kind::Harmless),
    ("fetch_sessions", Kind::Harmless),
    ("mqtt_subscription_start", Kind::Harmless),
    // The finding about held commands lasts until the owner has decided.
    ("mqtt_command_restored", Kind::Harmless),
    // The flow of the events warns if it lasts.
    ("mqtt_events", Kind::Harmless),
    // Only slower.
    ("mqtt_shard_filters", Kind::Harmless),
    ("quota", Kind::Harmless),
    ("storage_bytes_max", Kind::Harmless),
    // `client_denied` has those of Kafka and MQTT clients. The page itself may cause the others.
    ("access_denied", Kind::Harmless),
    // The node is not ready while this lasts, and clients try again.
    ("not_caught_up", Kind::Harmless),
    // Their own metrics name the bridge or the transform.
    ("mqtt_bridge_skipped", Kind::Harmless),
    ("transform_rejected", Kind::Harmless),
    ("transform_skipped", Kind::Harmless),
    // A removal, a failover or a deployment causes these for a moment.
    ("change_without_quorum", Kind::Lasting),
    ("mqtt_no_home", Kind::Lasting),
    ("peer_node_id", Kind::Lasting),
    ("transform_stalled", Kind::Lasting),
    // A single one of these needs no action.
    ("audit_append", Kind::Repeated),
    (CLIENT_DENIED, Kind::Repeated),
    ("http_request", Kind::Repeated),
    ("invalid_request", Kind::Repeated),
    ("login_failed", Kind::Login),
    ("login_queue", Kind::Login),
    (LOGIN_WAIT, Kind::Login),
    ("mqtt_login", Kind::Login),
    ("mqtt_protocol", Kind::Repeated),
    ("mqtt_websocket", Kind::Repeated),
    ("peer_cluster", Kind::Repeated),
    ("peer_handshakes", Kind::Repeated),
    ("peer_protocol", Kind::Repeated),
    ("peer_secret", Kind::Repeated),
    ("tls_handshake", Kind::Login),
    ("topic_not_created", Kind::Repeated),
    ("unsupported_version", Kind::Repeated),
];

/// A counter of refusals or losses.
#[derive(Debug)]
struct Counter {
    metric: &'static str,
    kind: Kind,
    /// A sentence, with `{name}` for the mirror, bridge or transform and `{count}` for the number
    /// and `noun`.
    detail: &'static str,
    noun: &'static str,
    advice: &'static str,
}

macro_rules! counters {
    ($($metric:expr => $kind:ident, $detail:literal, $noun:literal, $advice:literal;)*) => {
        &[$(Counter {
            metric: $metric, kind: Kind::$kind, detail: $detail, noun: $noun, advice: $advice,
        }),*]
    };
}

const COUNTERS: &[Counter] = counters! {
    "sluice_mirror_conflicts_total" => Loss,
        "mirror {name} had {count} with another copy of this data directory", "conflict",
        "make sure that only one copy of this gateway runs";
    MIRROR_LIMIT_METRIC => Refusal,
        "mirror {name} left partitions out {count}", "time", "raise `memory`";
    SESSIONS_LOST_METRIC => Loss,
        "bridge {name} lost its session and the messages queued in it {count}", "time",
        "enable persistence at the bridged broker";
    "sluice_mqtt_bridge_skipped_total" => Loss,
        "bridge {name} skipped {count} of the other broker", "message",
        "see mqtt.dead-letter; raise the limit that it names, or free the disk";
    TRANSFORM_REJECTED_METRIC => Refusal,
        "transform {name} rejected {count}", "record", "see `sluice transform logs`";
    "sluice_disk_failures_total" => Repeated,
        "{count} failed", "disk operation", "check the free space, and `dmesg` for disk errors";
};

/// Totals over several causes. They are shown only if nothing more specific of their kind is.
const TOTALS: &[Counter] = counters! {
    "sluice_mirror_downlink_gaps_total" => Loss,
        "downlink {name} found {count} at the centre", "gap", "see `sluice mirror status`";
    "sluice_mqtt_publishes_refused_total" => Refusal,
        "MQTT messages were refused {count}", "time", "the broker's log has the reason";
    "sluice_mqtt_publishes_dropped_total" => Refusal,
        "the broker dropped {count}", "MQTT message", "publish with QoS 1, or raise `memory`";
    "sluice_mqtt_publishes_not_stored_total" => Refusal,
        "the broker did not store {count}", "QoS 0 message", "the broker's log has the reason";
    "sluice_connections_refused_total" => Refusal,
        "the broker refused {count}", "connection", "raise max.connections or `memory`";
    LOGINS_METRIC => Login,
        "{count} failed", "MQTT login", "check the credentials of the clients";
};

/// The value of a counter on one shard.
#[derive(Clone, Copy, Debug)]
pub struct Reading<'a> {
    /// The name of the metric.
    pub metric: &'static str,
    /// Its labels, without the shard.
    pub labels: &'a [(&'static str, String)],
    /// The count.
    pub value: u64,
}

/// The counters at the last sample, by metric and by the name in its first label.
#[derive(Clone, Debug, Default)]
pub struct Incidents(BTreeMap<(&'static str, String), Series>);

#[derive(Clone, Copy, Debug, Default)]
struct Series {
    total: u64,
    /// The increase since the counter was last quiet for the time of its warning.
    count: u64,
    started_at: Duration,
    increased_at: Duration,
    /// The last pause that was longer than the time of its warning, or the longest while periodic.
    pause: Duration,
    /// It keeps returning within [`REFUSAL_PERIOD_MAX`]: clients fail on a schedule.
    is_periodic: bool,
    /// The last pause after which it was shown as past, and yet increased again.
    relapse: Duration,
}

impl Series {
    /// The pauses of a schedule are equal, unless several devices may have made the same mistake.
    fn handle_increase(&mut self, now: Duration, (kind, name): (Kind, &str), increase: u64) {
        let pause = now.saturating_sub(self.increased_at);
        if self.count > 0 && pause >= kind.warning_time() {
            let longest = pause.max(self.pause);
            let is_mistake = kind == Kind::Login || [CLIENT_DENIED, MQTT_REJECTED].contains(&name);
            let is_regular = is_mistake || pause.abs_diff(self.pause) <= LASTING_TIME;
            self.is_periodic = is_regular && !self.pause.is_zero() && longest <= REFUSAL_PERIOD_MAX;
            (self.pause, self.count) = match self.is_periodic {
                true => (longest, self.count),
                false => (pause, 0),
            };
        }
        if self.count == 0 {
            self.started_at = now;
            self.relapse = Duration::ZERO;
        } else if pause > LASTING_TIME {
            self.relapse = pause;
        }
        (self.count, self.increased_at) = (self.count + increase, now);
    }

    /// Whether its cause has ended, if the last event is this old.
    fn has_ended(&self, age: Duration) -> bool {
        age >= self.relapse + REFUSAL_END_TIME
    }

    fn is_warning(&self, now: Duration, kind: Kind) -> bool {
        let is_lasting = self.increased_at >= self.started_at + LASTING_TIME;
        let count_min = match kind {
            Kind::Lasting if is_lasting => REPEATED_REFUSALS_MIN,
            Kind::Harmless | Kind::Lasting => return false,
            Kind::Login if is_lasting => LASTING_LOGINS_MIN,
            Kind::Login => LOGIN_FLOOD_MIN,
            Kind::Repeated => REPEATED_REFUSALS_MIN,
            Kind::Refusal | Kind::Loss => 1,
        };
        let next_due = self.increased_at + self.pause * u32::from(self.is_periodic);
        self.count >= count_min && now < next_due + kind.warning_time()
    }
}

impl Kind {
    fn of(metric: &str, name: &str) -> Option<Self> {
        if metric == LIMIT_METRIC {
            let listed = LIMITS.iter().find(|(limit, _)| *limit == name);
            return Some(listed.map_or(Self::Refusal, |(_, kind)| *kind));
        }
        let counter = COUNTERS
            .iter()
            .chain(TOTALS)
            .find(|one| one.metric == metric);
        counter.map(|one| one.kind)
    }

    const fn warning_time(self) -> Duration {
        match self {
            Self::Loss => LOSS_WARNING_TIME,
            Self::Harmless | Self::Login | Self::Lasting | Self::Repeated | Self::Refusal => {
                REFUSAL_WARNING_TIME
            }
        }
    }

    const fn check_name(self) -> &'static str {
        match self {
            Self::Loss => "losses",
            Self::Harmless | Self::Login | Self::Lasting | Self::Repeated | Self::Refusal => {
                "refusals"
            }
        }
    }
}

impl Reading<'_> {
    pub(crate) fn name(&self) -> &str {
        self.labels.first().map_or("", |(_, value)| value)
    }

    /// The other limits of a mirror only delay records.
    fn is_delay(&self) -> bool {
        let is_partitions =
            |(label, value): &(&str, String)| *label == "limit" && value == "partitions";
        self.metric == MIRROR_LIMIT_METRIC && !self.labels.iter().any(is_partitions)
    }
}

impl Incidents {
    /// Takes all metrics of the node. A counter that is new counts from 0, so the stored losses of
    /// a downlink are reported again after a start. `now` is a monotonic time.
    pub fn handle_sample<'a>(
        &mut self,
        now: Duration,
        readings: impl Iterator<Item = Reading<'a>>,
    ) {
        let mut totals: BTreeMap<(&'static str, String), (Kind, u64)> = BTreeMap::new();
        for reading in readings.filter(|one| one.value > 0 && !one.is_delay()) {
            if let Some(kind) = Kind::of(reading.metric, reading.name()) {
                let key = (reading.metric, reading.name().to_owned());
                totals.entry(key).or_insert((kind, 0)).1 += reading.value;
            }
        }
        let before = std::mem::take(&mut self.0);
        for (key, (kind, total)) in totals {
            // The first connection of a bridge finds no session.
            let total = total - u64::from(key.0 == SESSIONS_LOST_METRIC);
            let mut series = before.get(&key).copied().unwrap_or_default();
            if let increase @ 1.. = total.saturating_sub(series.total) {
                series.handle_increase(now, (kind, &key.1), increase);
            }
            self.0.insert(key, Series { total, ..series });
        }
    }

    /// One warning for each cause whose counter increased recently, losses first.
    pub fn findings(
        &self,
        now: Duration,
        describe: impl Fn(&str) -> Option<LimitFacts>,
        reported: Reported<'_>,
    ) -> Vec<Finding> {
        let mut findings = Vec::from_iter(
            COUNTERS
                .iter()
                .flat_map(|one| self.of_counter(now, one, reported)),
        );
        let mut has_hidden_refusal = false;
        for (name, count, age) in self.recent(now, LIMIT_METRIC) {
            if (reported.logins && LISTED_LOGINS.contains(&name))
                || (reported.drops && name == MQTT_REJECTED)
                || (REJECTION_CAUSES.contains(&name) && self.is_of_mqtt_rejections(now, count))
            {
                has_hidden_refusal = true;
                continue;
            }
            let limit = describe(name);
            let effect = limit.as_ref().map_or(name, |limit| limit.effect);
            let times = text::count(count, "time");
            let event = match name {
                LOGIN_WAIT => "logins had to queue",
                _ => "requests failed",
            };
            let mut detail = format!("{event} {times}, {age} ({effect})");
            if let Some(limit) = limit.as_ref().filter(|limit| !limit.example.is_empty()) {
                detail = format!("{detail}; for example, {}", limit.example);
            }
            if self.is_past(
                now,
                (LIMIT_METRIC, name),
                limit.as_ref().map(|limit| limit.age),
            ) {
                findings.push(past(&detail));
                continue;
            }
            let remedy = limit.map_or("see the broker's log", |limit| limit.remedy);
            findings.push(Finding::warning("refusals", detail).advise(remedy));
        }
        for total in TOTALS {
            let is_reported = (has_hidden_refusal && total.kind != Kind::Loss)
                || (reported.logins && total.metric == LOGINS_METRIC)
                || (findings.iter()).any(|finding| {
                    finding.name == total.kind.check_name()
                        && (finding.needs_attention() || !LOSSY.contains(&total.metric))
                });
            if !is_reported {
                findings.extend(self.of_counter(now, total, reported));
            }
        }
        findings
    }

    /// Whether a cause has ended without a loss. `age` is that of its last event, if it is known.
    fn is_past(
        &self,
        now: Duration,
        (metric, name): (&'static str, &str),
        age: Option<Duration>,
    ) -> bool {
        let cause = if metric == LIMIT_METRIC { name } else { metric };
        let is_loss = Kind::of(metric, name) == Some(Kind::Loss) || LOSSY.contains(&cause);
        !is_loss
            && self
                .0
                .get(&(metric, name.to_owned()))
                .is_some_and(|series| {
                    series.has_ended(age.unwrap_or_else(|| now.saturating_sub(series.increased_at)))
                })
    }

    /// Whether so many logins or TLS handshakes have failed that they are a warning.
    pub(crate) fn has_failing_logins(&self, now: Duration) -> bool {
        let mut limits = self.recent(now, LIMIT_METRIC);
        limits.any(|(name, ..)| LISTED_LOGINS.contains(&name))
            || self.recent(now, LOGINS_METRIC).next().is_some()
    }

    /// Whether the rejected MQTT messages account for `count` events of a cause. Each message
    /// counts once or twice: in its batch, and again when it is tried alone.
    fn is_of_mqtt_rejections(&self, now: Duration, count: u64) -> bool {
        self.recent(now, LIMIT_METRIC).any(|(name, messages, _)| {
            name == MQTT_REJECTED && (messages..=messages.saturating_mul(2)).contains(&count)
        })
    }

    fn of_counter(&self, now: Duration, counter: &Counter, reported: Reported<'_>) -> Vec<Finding> {
        let finding = |(name, count, age): (&str, u64, String)| {
            let count = text::count(count, counter.noun);
            let detail = counter
                .detail
                .replace("{count}", &count)
                .replace("{name}", name);
            if self.is_past(now, (counter.metric, name), None) {
                return past(&format!("{detail}, {age}"));
            }
            Finding::warning(counter.kind.check_name(), format!("{detail}, {age}"))
                .advise(counter.advice)
        };
        let is_own_cause = |(name, count, _): &(&str, u64, String)| {
            let has_dead_letters = reported
                .transforms
                .iter()
                .any(|transform| transform == name);
            counter.metric != TRANSFORM_REJECTED_METRIC
                || !(has_dead_letters || self.is_of_mqtt_rejections(now, *count))
        };
        let series = self.recent(now, counter.metric).filter(is_own_cause);
        series.map(finding).collect()
    }

    /// The name, the count and the age of each series of a metric that is worth a warning.
    fn recent(
        &self,
        now: Duration,
        metric: &'static str,
    ) -> impl Iterator<Item = (&str, u64, String)> {
        let all = self.0.iter().filter(move |(key, _)| key.0 == metric);
        all.filter_map(move |((_, name), series)| {
            let kind = Kind::of(metric, name)?;
            let age = now.saturating_sub(series.increased_at);
            let text = format!("most recently {} ago", text::duration(age.as_secs()));
            series
                .is_warning(now, kind)
                .then_some((name.as_str(), series.count, text))
        })
    }
}

fn past(detail: &str) -> Finding {
    Finding::ok("refusals", format!("past: {detail}"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Incidents, LIMIT_METRIC, Reading, Reported, SESSIONS_LOST_METRIC};

    fn sample(
        incidents: &mut Incidents,
        seconds: u64,
        values: &[(&'static str, &str, u64)],
    ) -> Vec<String> {
        let labels = Vec::from_iter(values.iter().map(|one| [("name", one.1.to_owned())]));
        let readings = values.iter().zip(&labels).map(|(one, labels)| Reading {
            metric: one.0,
            labels,
            value: one.2,
        });
        let now = Duration::from_secs(seconds);
        incidents.handle_sample(now, readings);
        let findings = incidents.findings(now, |_| None, Reported::default());
        findings.into_iter().map(|one| one.detail).collect()
    }

    #[test]
    fn a_refusal_is_reported_until_it_has_stopped_for_five_minutes() {
        let mut incidents = Incidents::default();
        let mut at =
            |seconds, total| sample(&mut incidents, seconds, &[(LIMIT_METRIC, "new", total)]);
        assert!(at(0, 0).is_empty());
        assert_eq!(
            at(10, 1),
            ["requests failed 1 time, most recently 0 s ago (new)"]
        );
        at(200, 3);
        assert_eq!(
            at(499, 3),
            ["past: requests failed 3 times, most recently 4 min ago (new)"]
        );
        assert!(at(500, 3).is_empty());
        assert!(at(510, 4)[0].contains("1 time,"));
    }

    #[test]
    fn a_cause_is_past_half_a_minute_after_its_end_unless_it_has_lost_a_message_or_recurs() {
        for (limit, expected) in [
            ("mqtt_append", [false, true, false, false, true]),
            ("mqtt_command_expired", [false; 5]),
        ] {
            let mut incidents = Incidents::default();
            let past = [(0, 1), (30, 1), (120, 2), (260, 2), (270, 2)].map(|(seconds, total)| {
                sample(&mut incidents, seconds, &[(LIMIT_METRIC, limit, total)])[0]
                    .starts_with("past")
            });
            assert_eq!(past, expected, "{limit}");
        }
    }

    /// The seconds with a warning within a day, if a limit is reached `times` with this period.
    fn warning_seconds(limit: &str, times: u64, period: u64) -> Vec<u64> {
        let mut incidents = Incidents::default();
        let warns = |now: &u64| {
            let total = times.min(now.div_euclid(period) + 1);
            !sample(&mut incidents, *now, &[(LIMIT_METRIC, limit, total)]).is_empty()
        };
        (0..86_400).step_by(10).filter(warns).collect()
    }

    #[test]
    fn mistyped_passwords_and_finished_operations_are_no_warning() {
        for (limit, times, period, expected) in [
            ("login_failed", 10, 2, false),
            ("login_failed", 5, 60, false),
            ("login_failed", 10, 60, true),
            ("login_failed", 12, 3600, true),
            ("login_failed", 20, 1, true),
            ("peer_node_id", 30, 1, false),
            ("peer_node_id", 30, 5, true),
            ("quota", 999, 1, false),
        ] {
            let warns = !warning_seconds(limit, times, period).is_empty();
            assert_eq!(warns, expected, "{limit} {times} {period}");
        }
    }

    #[test]
    fn a_client_that_fails_on_a_schedule_warns_until_it_has_stopped() {
        let expected = (0..300).chain(900..1200).chain(1800..9300).step_by(10);
        assert_eq!(warning_seconds("new", 10, 900), Vec::from_iter(expected));
    }

    #[test]
    fn two_clients_that_fail_on_their_own_schedules_do_not_hide_each_other() {
        let mut incidents = Incidents::default();
        for now in (0..86_400_u64).step_by(60) {
            let total = now.div_euclid(3600) + 1 + (now + 2400).div_euclid(3600);
            let findings = sample(
                &mut incidents,
                now,
                &[(LIMIT_METRIC, "mqtt_rejected", total)],
            );
            assert!(now < 3600 || !findings.is_empty(), "{now}");
        }
    }

    #[test]
    fn failovers_at_irregular_times_are_no_schedule() {
        let mut incidents = Incidents::default();
        let mut at = |now, total| sample(&mut incidents, now, &[(LIMIT_METRIC, "new", total)]);
        for (now, total) in [(0, 1), (1200, 2), (3600, 3)] {
            at(now, total);
        }
        assert!(at(4000, 3).is_empty());
    }

    #[test]
    fn a_cause_has_its_own_finding_only_if_mqtt_rejections_do_not_account_for_it() {
        for (too_large, expected) in [(2, 2), (3, 1), (6, 1), (7, 2)] {
            let values = [
                (LIMIT_METRIC, "mqtt_rejected", 3),
                (LIMIT_METRIC, "max_message_bytes", too_large),
            ];
            let findings = sample(&mut Incidents::default(), 0, &values);
            assert_eq!(findings.len(), expected, "{findings:?}");
        }
    }

    #[test]
    fn a_loss_is_reported_for_a_day() {
        let mut incidents = Incidents::default();
        let mut at = |seconds, total| {
            sample(
                &mut incidents,
                seconds,
                &[(SESSIONS_LOST_METRIC, "old", total)],
            )
            .len()
        };
        assert_eq!(
            [at(0, 1), at(1, 2), at(86_400, 2), at(86_401, 2)],
            [0, 1, 1, 0]
        );
    }
}
