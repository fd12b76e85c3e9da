//! What is known of the centre's brokers and topics.
//!
//! Invariants        1. topics are asked for by name, only those that lanes want. 2. a topic is
//!                   created only when the centre has said that it does not exist and a lane has a
//!                   record for it. 3. with a [`Selection`] topics are looked for again and again,
//!                   and none is created.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kafka_lite::api::create_topics::{CreatableTopic, CreateTopicsRequest, CreateTopicsResponse};
use kafka_lite::api::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use kafka_lite::backoff::Backoff;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::order::CollectByInsert;
use kafka_lite::primitive::Uuid;
use kafka_lite::random::Random;
use mirror_policy::fault::{Fault, Right};
use mirror_policy::limits::{
    EXCHANGE_BYTES, FREE_LISTING_BYTES, LISTING_INTERVAL_MAX, METADATA_AGE_DEFAULT, METADATA_PAUSE,
};
use mirror_policy::refusal::{Streak, price};
use mirror_policy::time::Now;
use mirror_policy::topic_names::{TopicPatterns, near_miss};

use super::creation::Creation;
use crate::Address;

/// Time that the centre gets to create topics, ms.
const CREATE_TIMEOUT_MS: i32 = 30_000;

/// The shortest pause between two requests for a topic that the centre does not have yet.
const SEARCH_PAUSE_MIN: Duration = Duration::from_secs(2);

/// A topic of the centre.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicInfo {
    /// Its id; zero if the centre has none.
    pub topic_id: Uuid,
    /// Leader of each partition, in their order.
    pub leaders: Vec<Option<i32>>,
    /// The fewest replicas that a partition has.
    pub replica_count: usize,
}

/// Topics that are looked for, whether they exist or not.
#[derive(Clone, Debug)]
pub struct Selection {
    /// Their names.
    pub patterns: TopicPatterns,
    /// Time after which they are looked for again.
    pub age: Duration,
}

/// What is known, and what is to be asked.
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent facts about one table"
)]
#[derive(Debug)]
pub struct Metadata {
    creates_topics: bool,
    /// How missing topics are created.
    pub creation: Creation,
    selection: Option<Selection>,
    /// When the selection is looked for again.
    refresh_at: Option<Duration>,
    /// Pauses while a topic of a local one does not exist at the centre, up to the usual time.
    absence: Backoff,
    /// The same for a full name of the selection, within the budget of refusals.
    search: Streak,
    /// Topics that lanes want, and how many partitions one that is missing gets.
    wanted: BTreeMap<String, i32>,
    missing: BTreeSet<String>,
    /// Full names of the selection that were missing before they were first found.
    awaited: BTreeSet<String>,
    /// Missing topics for which there are records.
    needed: BTreeSet<String>,
    topics: BTreeMap<String, TopicInfo>,
    brokers: BTreeMap<i32, Address>,
    cluster_id: String,
    faults: BTreeMap<String, Fault>,
    /// Something is to be asked.
    is_stale: bool,
    /// The last answer came after the last reason to doubt it.
    is_current: bool,
    /// When the last response came.
    pub answered_at: Duration,
    is_asked: bool,
    /// A topic has become wanted since the last request was sent.
    has_unrequested: bool,
    not_before: Duration,
    backoff: Backoff,
    /// When it is asked again though the last answer was whole: somebody needs more than there is.
    doubt_at: Option<Duration>,
    /// Pauses between such questions, until a topic has another number of partitions.
    doubt: Backoff,
    /// Responses in a row that lacked something, and the end of the pause that they cost. It delays
    /// only the repetition of the same request.
    refused: Streak,
    rest_until: Duration,
    /// Estimated cost of the last request and its response.
    pub exchange_bytes: u64,
    /// The last request was for all topics.
    is_listing: bool,
    /// Until then, only the known topics of a selection are requested.
    list_at: Duration,
    /// The last list lacked a full name of the selection. Only a request by name tells whether
    /// that topic is missing or denied.
    is_follow_up: bool,
}

impl Metadata {
    pub(super) fn new(creates_topics: bool, selection: Option<Selection>) -> Self {
        Self {
            creates_topics,
            creation: Creation::default(),
            selection,
            refresh_at: None,
            absence: Backoff::default(),
            search: Streak::default(),
            wanted: BTreeMap::new(),
            missing: BTreeSet::new(),
            awaited: BTreeSet::new(),
            needed: BTreeSet::new(),
            topics: BTreeMap::new(),
            brokers: BTreeMap::new(),
            cluster_id: String::new(),
            faults: BTreeMap::new(),
            is_stale: true,
            is_current: false,
            answered_at: Duration::ZERO,
            is_asked: false,
            has_unrequested: false,
            not_before: Duration::ZERO,
            backoff: Backoff::default(),
            doubt_at: None,
            doubt: Backoff::default(),
            refused: Streak::default(),
            rest_until: Duration::ZERO,
            exchange_bytes: 0,
            is_listing: false,
            list_at: Duration::ZERO,
            is_follow_up: false,
        }
    }

    /// Wants a topic; `partitions` counts if it must be created.
    pub fn want(&mut self, topic: &str, partitions: i32) {
        let known = self.wanted.get(topic).copied();
        if known.is_some_and(|count| count >= partitions) {
            return;
        }
        self.wanted.insert(topic.to_owned(), partitions);
        self.is_stale |= known.is_none();
        self.has_unrequested |= known.is_none();
    }

    /// Whether the centre has said that a topic does not exist, and nobody needs it yet.
    pub fn is_unneeded(&self, topic: &str) -> bool {
        self.missing.contains(topic) && !self.needed.contains(topic)
    }

    /// Whether the centre has said that a topic does not exist.
    pub fn is_missing(&self, topic: &str) -> bool {
        self.missing.contains(topic)
    }

    /// Whether a selected topic did not exist when it was first requested by name.
    pub fn was_awaited(&self, topic: &str) -> bool {
        self.awaited.contains(topic)
    }

    /// Requests the metadata again at this time at the latest.
    pub fn refresh_by(&mut self, at: Duration) {
        self.doubt_at = Some(self.doubt_at.map_or(at, |earlier| earlier.min(at)));
        self.rest_until = self.rest_until.min(at);
    }

    /// Whether a topic exists, and has no such partition.
    pub fn lacks_partition(&self, topic: &str, partition: i32) -> bool {
        let index = usize::try_from(partition).unwrap_or(usize::MAX);
        (self.topics.get(topic)).is_some_and(|info| info.leaders.len() <= index)
    }

    /// There is a record for a missing topic.
    pub fn need(&mut self, topic: &str) {
        if self.is_unneeded(topic) {
            self.needed.insert(topic.to_owned());
            self.end_rest();
            self.is_stale = true;
        }
    }

    /// What is known does not fit what a broker says.
    pub fn mark_stale(&mut self) {
        self.is_stale = true;
        self.is_current = false;
    }

    /// What is known holds, and somebody needs more: it is asked again behind a pause that all
    /// share, since the last answer said the same.
    pub fn mark_stale_later(&mut self, now: &Now, random: &mut Random) {
        if !self.is_stale && self.doubt_at.is_none() {
            let (first, longest) = METADATA_PAUSE;
            self.doubt_at = Some(now.monotonic + self.doubt.fail(random, first, longest));
            self.rest(now);
        }
    }

    fn rest(&mut self, now: &Now) {
        // An attempt to create a topic is a second exchange.
        let bytes = self.exchange_bytes + EXCHANGE_BYTES * self.needed.len() as u64;
        self.rest_until = now.monotonic + self.refused.fail(now.monotonic, bytes);
    }

    /// There is a new reason to ask.
    pub fn end_rest(&mut self) {
        (self.refused, self.rest_until) = (Streak::default(), Duration::ZERO);
    }

    /// Notes the size of a response. A large list of all topics delays the next one, unless the
    /// operator has asked for a shorter interval than the default.
    pub(super) fn count_response(&mut self, now: &Now, bytes: usize) {
        let bytes = bytes as u64;
        self.exchange_bytes = EXCHANGE_BYTES + bytes + (bytes >> 1);
        let is_thrifty = self
            .selection
            .as_ref()
            .is_some_and(|one| one.age >= METADATA_AGE_DEFAULT);
        if self.is_listing && is_thrifty && bytes > FREE_LISTING_BYTES {
            self.list_at = now.monotonic + price(bytes).min(LISTING_INTERVAL_MAX);
            self.exchange_bytes = 2 * EXCHANGE_BYTES;
        }
    }

    pub(super) fn handle_asked(&mut self) {
        self.is_asked = true;
        self.has_unrequested = false;
    }

    pub(super) fn handle_lost_connection(&mut self, now: &Now) {
        self.is_asked = false;
        self.is_stale = true;
        self.is_current = false;
        self.is_follow_up = false;
        self.not_before = self.not_before.max(now.monotonic);
    }

    pub(super) fn handle_failed(&mut self, now: &Now, random: &mut Random) {
        self.is_asked = false;
        self.is_stale = true;
        let (first, longest) = METADATA_PAUSE;
        self.not_before = now.monotonic + self.backoff.fail(random, first, longest);
        self.rest(now);
    }

    pub(super) fn handle_metadata(
        &mut self,
        now: &Now,
        random: &mut Random,
        response: &MetadataResponse<'_>,
    ) {
        self.is_asked = false;
        self.is_current = true;
        self.answered_at = now.monotonic;
        let had_doubt = self.doubt_at.take().is_some();
        self.rest_until = Duration::ZERO;
        self.brokers = response
            .brokers
            .iter()
            .filter_map(|broker| {
                let port = u16::try_from(broker.port).ok()?;
                let host = broker.host.to_string();
                Some((broker.node_id, Address { host, port }))
            })
            .collect_by_insert();
        self.cluster_id = response
            .cluster_id
            .as_deref()
            .unwrap_or_default()
            .to_owned();
        self.forget_unlisted(response);
        let mut is_complete = true;
        for topic in &response.topics {
            let Some(name) = topic.name.as_deref() else {
                continue;
            };
            if self.is_wanted(name, topic.is_internal) {
                is_complete &= self.take_topic(name, topic);
            }
        }
        if self.is_follow_up {
            // The search for absent names has its own pauses.
            is_complete = true;
        } else {
            self.settle_refresh(now, random);
        }
        self.is_follow_up = self.is_listing && is_complete && self.absent_names().next().is_some();
        if is_complete {
            if !had_doubt {
                self.end_rest();
            }
            self.is_stale = self.has_unrequested || self.is_follow_up;
            self.backoff.reset();
            self.not_before = now.monotonic;
        } else {
            self.handle_failed(now, random);
            if self.next_creation().is_some() {
                (self.not_before, self.rest_until) = (now.monotonic, Duration::ZERO);
            }
        }
    }

    /// Warnings about patterns of the selection that find nothing in this response.
    pub(super) fn unmatched(&self, response: &MetadataResponse<'_>) -> Vec<String> {
        let topics = response.topics.iter();
        let topics = topics.filter(|one| one.error_code != ErrorCode::UnknownTopicOrPartition);
        let names = topics.filter_map(|topic| topic.name.as_deref());
        let selected = self.selection.iter();
        let patterns = selected.flat_map(|selection| selection.patterns.iter());
        let warning = |pattern: &str| {
            let is_missing = !pattern.contains('*') && !self.topics.contains_key(pattern);
            let fault = || {
                self.fault(pattern)
                    .map_or_else(|| missing_fault(pattern).text, Fault::to_string)
            };
            near_miss(pattern, names.clone()).or_else(|| is_missing.then(fault))
        };
        patterns.filter_map(warning).collect()
    }

    /// When the selection is looked for again. A broker that has just started may not know a topic
    /// yet, and one that was deleted costs no more than others do.
    fn settle_refresh(&mut self, now: &Now, random: &mut Random) {
        let Some(selection) = &self.selection else {
            return;
        };
        let has_all = self
            .wanted
            .keys()
            .all(|name| self.topics.contains_key(name));
        let mut pause = match has_all {
            true => selection.age,
            false => self.absence.fail(random, METADATA_PAUSE.0, selection.age),
        };
        if has_all {
            self.absence.reset();
        }
        if self.absent_names().next().is_some() {
            // Each request also ends a fetch early.
            let cost = self
                .search
                .fail(now.monotonic, self.exchange_bytes + EXCHANGE_BYTES);
            pause = pause.min(cost.max(SEARCH_PAUSE_MIN));
        } else {
            self.search = Streak::default();
        }
        self.refresh_at = Some(now.monotonic + pause);
    }

    /// The full names of the selection that have not been found yet.
    pub fn absent_names(&self) -> impl Iterator<Item = &str> {
        let patterns = self
            .selection
            .iter()
            .flat_map(|selection| selection.patterns.iter());
        patterns.filter(|name| {
            !name.contains('*')
                && !self.topics.contains_key(*name)
                && !self.wanted.contains_key(*name)
        })
    }

    /// A list of all topics says by its silence which are gone.
    fn forget_unlisted(&mut self, response: &MetadataResponse<'_>) {
        if !self.is_listing {
            return;
        }
        let listed = response.topics.iter();
        let listed: BTreeSet<&str> = listed
            .filter_map(|one| one.name.as_deref())
            .collect_by_insert();
        self.topics.retain(|name, _| listed.contains(name.as_str()));
        for name in self.wanted.keys() {
            if !listed.contains(name.as_str()) {
                self.faults.insert(name.clone(), missing_fault(name));
            }
        }
    }

    fn is_wanted(&self, name: &str, is_internal: bool) -> bool {
        match &self.selection {
            None => true,
            Some(selection) => !is_internal && selection.patterns.matches(name),
        }
    }

    /// Whether only a list of all topics tells which are selected.
    fn asks_for_all(&self) -> bool {
        let selection = self.selection.as_ref();
        selection.is_some_and(|selection| selection.patterns.has_wildcard())
    }

    /// Takes one topic; returns whether all of it is known.
    fn take_topic(
        &mut self,
        name: &str,
        topic: &kafka_lite::api::metadata::MetadataResponseTopic<'_>,
    ) -> bool {
        // Why a topic could not be created stays visible between the attempts.
        let fault = self.faults.remove(name);
        if topic.error_code == ErrorCode::UnknownTopicOrPartition {
            let was_known = self.topics.remove(name).is_some();
            let is_first = self.missing.insert(name.to_owned()) && !was_known;
            if self.selection.is_some() {
                self.awaited.extend(is_first.then(|| name.to_owned()));
                self.faults.insert(name.to_owned(), missing_fault(name));
                return true;
            }
            let is_needed = self.needed.contains(name);
            let fault = fault.or_else(|| (!self.creates_topics).then(|| missing_fault(name)));
            if let Some(fault) = fault.filter(|_| is_needed) {
                self.faults.insert(name.to_owned(), fault);
            }
            return !is_needed;
        }
        self.missing.remove(name);
        self.needed.remove(name);
        if !topic.error_code.is_none() {
            let text = format!("topic {name}: {}", topic.error_code.name());
            let fault = Fault::of_response(text, topic.error_code, Right::Describe);
            self.faults.insert(name.to_owned(), fault);
            return false;
        }
        let mut leaders = vec![None; topic.partitions.len()];
        for partition in &topic.partitions {
            let place = usize::try_from(partition.partition_index).unwrap_or(usize::MAX);
            if let Some(slot) = leaders.get_mut(place) {
                *slot = partition.leader_id.filter(|leader| *leader >= 0);
            }
        }
        let is_complete = !leaders.is_empty() && leaders.iter().all(Option::is_some);
        let partitions = topic.partitions.iter();
        let replica_counts = partitions.map(|partition| partition.replica_nodes.len());
        let info = TopicInfo {
            topic_id: topic.topic_id,
            leaders,
            replica_count: replica_counts.min().unwrap_or(0),
        };
        let count = info.leaders.len();
        let before = self.topics.insert(name.to_owned(), info);
        if before.is_none_or(|before| before.leaders.len() != count) {
            self.doubt.reset();
        }
        is_complete
    }

    /// The centre does not offer CreateTopics: somebody else must create what is needed.
    pub(super) fn handle_creation_unsupported(&mut self) {
        for name in &self.needed {
            self.missing.remove(name);
            let fault = format!(
                "{}, which does not support CreateTopics",
                missing_fault(name)
            );
            self.faults.insert(name.clone(), fault.into());
        }
    }

    /// Returns warnings about settings that were left out.
    pub(super) fn handle_created(
        &mut self,
        now: &Now,
        random: &mut Random,
        response: &CreateTopicsResponse<'_>,
    ) -> Vec<String> {
        let mut warnings = Vec::new();
        self.is_asked = false;
        self.is_stale = true;
        let mut has_failed = false;
        for topic in &response.topics {
            let code = topic.error_code;
            let exists = code.is_none() || code == ErrorCode::TopicAlreadyExists;
            if !exists && self.creation.leave_out(topic) {
                continue;
            }
            self.missing.remove(topic.name.as_ref());
            if exists {
                warnings.extend(self.creation.handle_created(&topic.name));
                self.faults.remove(topic.name.as_ref());
                continue;
            }
            has_failed = true;
            let code = code.name();
            let sentence = topic.error_message.as_deref().unwrap_or_default();
            let text = format!("failed to create topic {}: {code} {sentence}", topic.name);
            let fault = Fault::of_response(text, topic.error_code, Right::Create);
            self.faults.insert(topic.name.to_string(), fault);
        }
        if has_failed {
            self.handle_failed(now, random);
        } else {
            // It takes a moment until every broker of the centre knows it.
            self.not_before = now.monotonic + METADATA_PAUSE.0;
        }
        warnings
    }

    /// Whether something is to be asked now.
    pub(super) fn is_due(&self, now: &Now) -> bool {
        self.poll_timeout().is_some_and(|at| at <= now.monotonic)
    }

    /// The request that creates what is missing.
    pub(super) fn next_creation(&self) -> Option<CreateTopicsRequest<'static>> {
        let mut needed = self.missing.intersection(&self.needed).peekable();
        if needed.peek().is_none() || !self.creates_topics {
            return None;
        }
        let topics = needed.map(|name| CreatableTopic {
            name: name.clone().into(),
            num_partitions: Some(self.wanted.get(name).copied().unwrap_or(1).max(1)),
            replication_factor: None,
            assignments: Vec::new(),
            configs: self.creation.configs(name),
        });
        Some(CreateTopicsRequest {
            topics: topics.collect(),
            timeout_ms: CREATE_TIMEOUT_MS,
            validate_only: false,
        })
    }

    /// The question for all topics that are wanted or looked for.
    pub(super) fn next_question(&mut self, now: &Now) -> MetadataRequest<'static> {
        self.is_listing =
            self.asks_for_all() && self.list_at <= now.monotonic && !self.is_follow_up;
        let selected = self.selection.iter().flat_map(|selection| {
            let names = selection.patterns.iter().filter(|one| !one.contains('*'));
            names.chain(self.topics.keys().map(String::as_str))
        });
        let names: BTreeSet<&str> = self
            .wanted
            .keys()
            .map(String::as_str)
            .chain(selected)
            .collect_by_insert();
        let topics = names.into_iter().map(|name| MetadataRequestTopic {
            topic_id: Uuid::ZERO,
            name: Some(name.to_owned().into()),
        });
        MetadataRequest {
            topics: (!self.is_listing).then(|| topics.collect()),
            allow_auto_topic_creation: false,
            include_cluster_authorized_operations: false,
            include_topic_authorized_operations: false,
        }
    }

    /// Every topic that is known.
    pub fn topics(&self) -> impl Iterator<Item = (&str, &TopicInfo)> {
        let topics = self.topics.iter();
        topics.map(|(name, info)| (name.as_str(), info))
    }

    /// No lane wants the topic any more.
    pub fn unwant(&mut self, topic: &str) {
        self.wanted.remove(topic);
    }

    /// As [`Metadata::unwant`], and all that is known of the topic is dropped.
    pub fn forget(&mut self, topic: &str) {
        self.unwant(topic);
        self.missing.remove(topic);
        self.needed.remove(topic);
        self.topics.remove(topic);
        self.faults.remove(topic);
    }

    /// A topic, if it is known.
    pub fn topic(&self, name: &str) -> Option<&TopicInfo> {
        self.topics.get(name)
    }

    /// Where the leader of a partition listens.
    pub fn leader(&self, topic: &str, partition: i32) -> Option<Address> {
        let place = usize::try_from(partition).ok()?;
        let leader = (*self.topics.get(topic)?.leaders.get(place)?)?;
        self.brokers.get(&leader).cloned()
    }

    /// What is wrong with a topic, if something is.
    pub fn fault(&self, topic: &str) -> Option<&Fault> {
        self.faults.get(topic)
    }

    /// The number of the centre's brokers.
    pub fn broker_count(&self) -> usize {
        self.brokers.len()
    }

    /// The id of the centre's cluster.
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// Whether the last answer is good enough to place lanes by.
    pub fn is_current(&self) -> bool {
        self.is_current
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = Address> + use<> {
        self.brokers
            .values()
            .cloned()
            .collect::<Vec<_>>()
            .into_iter()
    }

    /// When something is to be asked.
    pub fn poll_timeout(&self) -> Option<Duration> {
        let has_reason = self.selection.is_some() || !self.wanted.is_empty();
        if self.is_asked || !has_reason {
            return None;
        }
        let is_repetition = self.is_current && !self.has_unrequested;
        let rest_until = if is_repetition {
            self.rest_until
        } else {
            Duration::ZERO
        };
        match self.is_stale {
            true => Some(
                self.not_before
                    .max(rest_until.min(self.refresh_at.unwrap_or(Duration::MAX))),
            ),
            false => self
                .refresh_at
                .into_iter()
                .chain(self.doubt_at.map(|at| at.max(rest_until)))
                .min(),
        }
    }
}

fn missing_fault(topic: &str) -> Fault {
    format!("topic {topic} does not exist at the centre").into()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Metadata, MetadataResponse, Now, Random};

    #[test]
    fn a_topic_that_becomes_wanted_during_a_request_is_requested_next() {
        let now = Now {
            monotonic: Duration::from_secs(1),
            wall_ms: 0,
            is_synchronised: false,
            is_disputed: false,
        };
        let (mut metadata, mut random) = (Metadata::new(true, None), Random::new(1));
        metadata.want("first", 1);
        metadata.handle_asked();
        metadata.want("second", 1);
        metadata.handle_metadata(&now, &mut random, &MetadataResponse::default());
        assert!(metadata.is_due(&now));
        metadata.handle_asked();
        metadata.handle_metadata(&now, &mut random, &MetadataResponse::default());
        assert!(!metadata.is_due(&now));
    }
}
