//! Reads the settings of the target topics, and compares them with their sources.
//!
//! A target is read when it first acknowledges a batch, when the policy of its source changes, and
//! when a check needs current values. All other reads are paid from a budget of bytes.
//!
//! Invariants        1. a read opens no connection and has no timer: it follows another response.
//!                   2. it obeys the pause, the windows, the rate and the monthly cap.
//!                   3. a policy that the centre does not describe causes no warning.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kafka_lite::api::describe_configs::DescribeConfigsResponse;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;
use mirror_client::creation::TopicSettings;
use mirror_client::{ConnectionId, SendFault, configs_request, is_elsewhere};
use mirror_policy::cleanup::{CLEANUP_POLICY, CleanupPolicy, Difference, compare};
use mirror_policy::expiry::{RETENTION_CONFIGS, Retention};
use mirror_policy::limits::{EXCHANGE_BYTES, HANDSHAKE_BYTES, TARGET_CHECK_SHARE};
use mirror_policy::time::Now;
use mirror_state::SourceKey;
use mirror_state::progress::LaneKey;

use crate::lane::Lane;
use crate::mirror::{Mirror, lanes_of};
use crate::options::Options;
use crate::purpose::{Answer, Purpose};
use crate::schedule::Gate;

const CONFIGS: [&str; 3] = [CLEANUP_POLICY, RETENTION_CONFIGS[0], RETENTION_CONFIGS[1]];

/// Topics in one request. A request from the budget can overdraw it by so many.
const REQUEST_TOPICS_MAX: usize = 8;

/// The shortest time between two reads of a target that gets records. It is a day for an idle one,
/// and for one that the centre refuses to describe, because it may log each refusal.
const INTERVAL: Duration = Duration::from_secs(3600);

/// The same after a failure, and while a warning waits for the operator's repair.
const SHORT_INTERVAL: Duration = Duration::from_secs(10);

const DAY: Duration = Duration::from_secs(86_400);
const MONTH: Duration = Duration::from_secs(31 * 86_400);

/// Why a target may lose records that its source keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TargetProblem {
    /// Their cleanup policies differ.
    Policy(Difference),
    /// It has one replica, although the centre has several brokers.
    SingleReplica,
}

/// What the centre has described of a target.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::mirror) struct TargetSettings {
    pub(in crate::mirror) cleanup: CleanupPolicy,
    pub(super) retention: Retention,
    /// The site lacks the right to describe it.
    is_denied: bool,
}

#[derive(Debug, Default)]
struct Entry {
    settings: TargetSettings,
    read_at: Option<Duration>,
    /// The id that the topic had when it was last requested.
    requested_id: Option<Uuid>,
    /// Its place in [`Targets::due`].
    due_at: Duration,
}

/// The targets in use, by name.
#[derive(Debug)]
pub(super) struct Targets {
    entries: BTreeMap<String, Entry>,
    /// By source topic. All others have the policy `delete`.
    compacted_sources: BTreeMap<String, CleanupPolicy>,
    /// Reads that do not wait for the budget.
    urgent: BTreeSet<String>,
    due: BTreeSet<(Duration, String)>,
    waiting_lanes: BTreeSet<LaneKey>,
    /// The topics of the one request in flight.
    requested: Vec<String>,
    is_request_charged: bool,
    /// A connection that has just responded, or on which a check waits.
    pub(super) connection: Option<ConnectionId>,
    time_per_byte: Duration,
    /// When the bytes so far are paid for. Those of one day may be spent in advance.
    paid_at: Duration,
}

impl Targets {
    pub(super) fn new(now: &Now, options: &Options) -> Self {
        let cap = options.month_bytes_max.unwrap_or(u64::MAX);
        let month_bytes =
            (options.target_check_bytes).min(cap.div_euclid(TARGET_CHECK_SHARE.into()));
        Self {
            entries: BTreeMap::new(),
            compacted_sources: BTreeMap::new(),
            urgent: BTreeSet::new(),
            due: BTreeSet::new(),
            waiting_lanes: BTreeSet::new(),
            requested: Vec::new(),
            is_request_charged: false,
            connection: None,
            time_per_byte: MONTH / u32::try_from(month_bytes.max(1)).unwrap_or(u32::MAX),
            paid_at: now.monotonic,
        }
    }

    /// The settings of a target, if they were read at `since` or later.
    pub(super) fn settings(&self, target: &str, since: Duration) -> Option<TargetSettings> {
        let entry = self.entries.get(target)?;
        (entry.read_at? >= since).then_some(entry.settings)
    }

    /// The centre has records of an earlier run in this target.
    pub(super) fn add(&mut self, target: &str) {
        if !self.entries.contains_key(target) {
            self.schedule(target, Duration::ZERO);
        }
    }

    /// A lane has ended. The other lanes of its target add it again.
    pub(super) fn remove(&mut self, target: &str) {
        if let Some(entry) = self.entries.remove(target) {
            self.due.remove(&(entry.due_at, target.to_owned()));
        }
    }

    /// The connection of the request is gone. The request may have been the cause.
    pub(super) fn handle_lost(&mut self, now: &Now) {
        self.charge(now, HANDSHAKE_BYTES);
        for target in std::mem::take(&mut self.requested) {
            self.schedule(&target, now.monotonic + SHORT_INTERVAL);
        }
    }

    fn schedule(&mut self, target: &str, at: Duration) -> &mut Entry {
        let entry = self.entries.entry(target.to_owned()).or_default();
        self.due.remove(&(entry.due_at, target.to_owned()));
        self.due.insert((at, target.to_owned()));
        entry.due_at = at;
        entry
    }

    fn price(&self, bytes: u64) -> Duration {
        (self.time_per_byte).saturating_mul(u32::try_from(bytes).unwrap_or(u32::MAX))
    }

    fn charge(&mut self, now: &Now, bytes: u64) {
        let paid_at = self.paid_at.max(now.monotonic);
        self.paid_at = paid_at.saturating_add(self.price(bytes));
    }

    /// The topics of the next request.
    fn next_topics(&self, now: &Now) -> Vec<String> {
        if !self.urgent.is_empty() || self.paid_at > now.monotonic + DAY {
            let urgent = self.urgent.iter().take(REQUEST_TOPICS_MAX);
            return urgent.cloned().collect();
        }
        let due = self.due.iter().take(REQUEST_TOPICS_MAX);
        let due = due.take_while(|(at, _)| *at <= now.monotonic);
        due.map(|(_, target)| target.clone()).collect()
    }
}

impl Mirror {
    /// The settings of a source topic, before its first partition and whenever they may have
    /// changed. Its target is created with them, and compared with them.
    pub fn set_topic_settings(&mut self, topic: &str, settings: TopicSettings) {
        let target = self.options.target_of(topic);
        let is_merged = !self.options.target.is_reversible();
        self.link
            .metadata
            .creation
            .set(&target, settings, is_merged);
        let policy = Some(settings.cleanup_policy()).filter(|policy| policy.is_compact());
        let sources = &mut self.checks.targets.compacted_sources;
        let before = match policy {
            Some(policy) => sources.insert(topic.to_owned(), policy),
            None => sources.remove(topic),
        };
        if before != policy && self.checks.targets.entries.contains_key(&target) {
            self.checks.targets.urgent.insert(target);
        }
    }

    /// Each source topic whose target has a problem.
    #[must_use]
    pub fn target_problems(&self) -> BTreeSet<(String, TargetProblem)> {
        let mut problems = BTreeSet::new();
        for lane in self.lanes.values() {
            let entry = self.checks.targets.entries.get(&lane.target_topic);
            let Some(entry) = entry.filter(|_| !lane.key.source.is_retry()) else {
                continue;
            };
            let source = self.wanted_policy(&lane.target_topic);
            if let Some(difference) = compare(source, entry.settings.cleanup) {
                problems.insert((lane.topic.clone(), TargetProblem::Policy(difference)));
            }
            let info = self.link.metadata.topic(&lane.target_topic);
            let has_one_replica = info.is_some_and(|info| info.replica_count == 1);
            if has_one_replica && self.link.metadata.broker_count() > 1 {
                problems.insert((lane.topic.clone(), TargetProblem::SingleReplica));
            }
        }
        problems
    }

    /// The policy of a target's source. A target that merges topics must not be compacted.
    fn wanted_policy(&self, target: &str) -> CleanupPolicy {
        let source = self.source_of(target);
        let policy = source.and_then(|source| self.checks.targets.compacted_sources.get(source));
        policy.copied().unwrap_or(CleanupPolicy::Delete)
    }

    /// Whether the source or the target of a lane is compacted, or the centre has refused to say.
    pub(in crate::mirror) fn may_be_compacted(&self, lane: &Lane) -> bool {
        let target = self
            .checks
            .targets
            .settings(&lane.target_topic, Duration::ZERO);
        self.checks
            .targets
            .compacted_sources
            .contains_key(&lane.topic)
            || target.is_some_and(|settings| settings.cleanup.may_compact())
    }

    /// The target of a source whose lost records can be replayed alone only if that target is not
    /// compacted. `None` if the centre's settings do not matter.
    #[must_use]
    pub fn target_of_lost_records(&self, key: SourceKey) -> Option<String> {
        let mut lanes = self.lanes.range(lanes_of(key));
        let (_, lane) = lanes.find(|(_, lane)| lane.centre_lost().is_some())?;
        let is_compacted = self
            .checks
            .targets
            .compacted_sources
            .contains_key(&lane.topic);
        (!is_compacted).then(|| lane.target_topic.clone())
    }

    /// Whether the centre has refused to describe a target; `None` unless it has responded at
    /// `since` or later.
    #[must_use]
    pub fn is_description_denied(&self, target: &str, since: Duration) -> Option<bool> {
        Some(self.checks.targets.settings(target, since)?.is_denied)
    }

    /// Asks for the settings of a target, unless they were read at `since` or later. Returns false
    /// if the link may not be used now. To be repeated until there is a connection.
    pub fn describe_target(&mut self, now: &Now, target: &str, since: Duration) -> bool {
        let is_open = self.gate(now) == Gate::Open;
        if is_open && let Some(connection) = self.link.any_connection(now) {
            self.current_settings(now, (connection, target), since);
        }
        self.drive(now);
        is_open
    }

    /// Whether the settings of a lane's target have been read. If not, they are requested, and the
    /// lane is driven again after the response.
    pub(in crate::mirror) fn require_settings(&mut self, now: &Now, lane: &Lane) -> bool {
        let target = lane.target_topic.as_str();
        if self
            .checks
            .targets
            .settings(target, Duration::ZERO)
            .is_some()
        {
            return true;
        }
        self.checks.targets.waiting_lanes.insert(lane.key);
        if let Some(connection) = self.link.any_connection(now) {
            self.current_settings(now, (connection, target), Duration::ZERO);
        } else {
            self.checks.targets.urgent.insert(target.to_owned());
        }
        false
    }

    /// A target has acknowledged a batch of so many bytes.
    pub(in crate::mirror) fn handle_target_used(&mut self, target: String, bytes: u64) {
        let targets = &mut self.checks.targets;
        let earned = targets.price(bytes) / TARGET_CHECK_SHARE;
        targets.paid_at = targets.paid_at.saturating_sub(earned);
        let topic_id = self.link.metadata.topic(&target).map(|info| info.topic_id);
        let entry = targets.entries.get(&target);
        if entry.and_then(|entry| entry.requested_id) != topic_id {
            targets.urgent.insert(target);
        } else if let Some(entry) = entry
            && let Some(read_at) = entry.read_at
            && entry.settings.cleanup != CleanupPolicy::Unknown
            && entry.due_at > read_at + INTERVAL
        {
            targets.schedule(&target, read_at + INTERVAL);
        }
    }

    /// As [`Targets::settings`], but it requests settings that are too old.
    pub(in crate::mirror) fn current_settings(
        &mut self,
        now: &Now,
        (connection, target): (ConnectionId, &str),
        since: Duration,
    ) -> Option<TargetSettings> {
        let is_requested = self
            .checks
            .targets
            .requested
            .iter()
            .any(|name| name == target);
        if !is_requested && self.checks.targets.settings(target, since).is_none() {
            self.checks.targets.urgent.insert(target.to_owned());
            self.checks.targets.connection = Some(connection);
            self.pump_target_settings(now);
        }
        self.checks.targets.settings(target, since)
    }

    /// Sends the next request, if one is due.
    pub(in crate::mirror) fn pump_target_settings(&mut self, now: &Now) {
        if !self.checks.targets.requested.is_empty() || self.gate(now) != Gate::Open {
            return;
        }
        let Some(connection) = self.checks.targets.connection.take() else {
            return;
        };
        let topics = self.checks.targets.next_topics(now);
        if topics.is_empty() {
            return;
        }
        let request = configs_request(&topics, &CONFIGS);
        let before = self.link.sent_bytes;
        let sent = (self.link).send(now, connection, &request, Purpose::TargetSettings);
        if sent == Err(SendFault::Busy) {
            return;
        }
        self.checks.targets.is_request_charged = self.checks.targets.urgent.is_empty();
        self.count_settings_bytes(now, self.link.sent_bytes - before);
        for target in &topics {
            self.checks.targets.urgent.remove(target);
            let entry = self
                .checks
                .targets
                .schedule(target, now.monotonic + INTERVAL);
            entry.requested_id = self.link.metadata.topic(target).map(|info| info.topic_id);
        }
        self.checks.targets.requested = topics;
        if sent.is_err() {
            self.take_settings(now, &DescribeConfigsResponse::default());
        }
    }

    pub(in crate::mirror) fn handle_target_settings(&mut self, now: &Now, answer: &Answer) {
        self.count_settings_bytes(now, answer.frame.len() as u64 + EXCHANGE_BYTES);
        self.take_settings(now, &answer.read().unwrap_or_default());
    }

    fn count_settings_bytes(&mut self, now: &Now, bytes: u64) {
        if self.checks.targets.is_request_charged {
            self.checks.targets.charge(now, bytes);
        }
    }

    fn take_settings(&mut self, now: &Now, response: &DescribeConfigsResponse<'_>) {
        self.queues
            .wake_each(std::mem::take(&mut self.checks.targets.waiting_lanes));
        for target in std::mem::take(&mut self.checks.targets.requested) {
            let mut results = response.results.iter();
            let result = results.find(|result| result.resource_name == target);
            let settings = result.map_or_else(TargetSettings::default, |result| TargetSettings {
                cleanup: CleanupPolicy::of(result),
                retention: Retention::of(result),
                is_denied: result.error_code == ErrorCode::TopicAuthorizationFailed,
            });
            let has_failed = result.is_some_and(|result| is_elsewhere(result.error_code));
            let differs = compare(self.wanted_policy(&target), settings.cleanup).is_some();
            let interval = if has_failed || differs {
                SHORT_INTERVAL
            } else {
                DAY
            };
            let entry = self
                .checks
                .targets
                .schedule(&target, now.monotonic + interval);
            (entry.settings, entry.read_at) = (settings, Some(now.monotonic));
        }
    }
}
