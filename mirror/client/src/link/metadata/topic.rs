//! What is known of one topic of the centre, and how far that can be trusted.

use std::time::Duration;

use kafka_lite::api::metadata::MetadataResponseTopic;
use kafka_lite::backoff::Backoff;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;
use kafka_lite::random::Random;
use mirror_policy::fault::{Fault, Right};
use mirror_policy::limits::{METADATA_PAUSE, OLDER_EPOCH_RESPONSES};
use mirror_policy::refusal::Streak;

/// Estimated bytes of a topic in a Metadata exchange beside its name, and of each partition.
const TOPIC_BYTES: usize = 50;
const PARTITION_BYTES: usize = 42;

/// A topic of the centre.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicInfo {
    /// Its id; zero if the centre has none.
    pub topic_id: Uuid,
    /// Leader of each partition, in their order.
    pub leaders: Vec<Option<i32>>,
    /// Leader epoch of each partition, if the centre has such.
    pub epochs: Vec<Option<i32>>,
    /// The fewest replicas of any partition.
    pub replica_count: usize,
}

/// What a response means for the next request about a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// None is needed.
    Complete,
    /// The response was outdated, or lacked a leader: the request is repeated after a pause.
    Incomplete,
    /// The topic does not exist.
    Missing,
    /// This login may not describe the topic.
    Denied,
    /// A list of all topics omits it. Only a request by name tells whether it is missing or denied.
    Unlisted,
}

/// The entry of a topic that is wanted or selected.
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent facts about one topic"
)]
#[derive(Debug, Default)]
pub(super) struct Topic {
    pub(super) info: Option<TopicInfo>,
    pub(super) fault: Option<Fault>,
    /// If the link's owner wants the topic: the partitions with which it would be created.
    pub(super) wanted_partitions: Option<i32>,
    pub(super) is_missing: bool,
    /// It is missing, and there are records for it.
    pub(super) is_needed: bool,
    /// It was missing before it was first found.
    pub(super) was_awaited: bool,
    /// The last response came after the last reason to doubt it.
    pub(super) is_current: bool,
    pub(super) answered_at: Duration,
    /// The owner needs more than the last response had.
    pub(super) is_insufficient: bool,
    /// Somebody is waiting for the next response.
    pub(super) is_urgent: bool,
    /// The last response has not helped, so the next request should go to another broker.
    pub(super) is_disputed: bool,
    /// A broker has contradicted `info` since it last changed.
    was_contradicted: bool,
    /// Responses in a row with an older leader epoch.
    older_responses: u32,
    pub(super) backoff: Backoff,
    pub(super) streak: Streak,
}

impl TopicInfo {
    fn of(topic: &MetadataResponseTopic<'_>) -> Self {
        let count = topic.partitions.len();
        let (mut leaders, mut epochs) = (vec![None; count], vec![None; count]);
        for partition in &topic.partitions {
            let index = usize::try_from(partition.partition_index).unwrap_or(usize::MAX);
            if let Some((leader, epoch)) = leaders.get_mut(index).zip(epochs.get_mut(index)) {
                *leader = partition.leader_id.filter(|leader| *leader >= 0);
                *epoch = partition.leader_epoch.filter(|epoch| *epoch >= 0);
            }
        }
        let partitions = topic.partitions.iter();
        let replica_counts = partitions.map(|partition| partition.replica_nodes.len());
        Self {
            topic_id: topic.topic_id,
            leaders,
            epochs,
            replica_count: replica_counts.min().unwrap_or(0),
        }
    }

    /// Whether some partition has an older leader epoch than in `known` (KIP-320).
    fn is_older_than(&self, known: &Self) -> bool {
        let mut pairs = self.epochs.iter().zip(&known.epochs);
        self.topic_id == known.topic_id && pairs.any(|(new, old)| new.is_some() && new < old)
    }
}

impl Topic {
    pub(super) fn invalidate(&mut self) {
        (self.is_current, self.is_urgent) = (false, true);
    }

    /// A broker has refused or failed a request that relied on `info`.
    pub(super) fn handle_contradiction(&mut self) {
        self.is_disputed |= self.was_contradicted && self.is_current;
        self.was_contradicted = true;
        self.invalidate();
    }

    pub(super) fn reset_pauses(&mut self) {
        (self.backoff, self.streak) = (Backoff::default(), Streak::default());
    }

    /// The pause before a request is repeated that costs `bytes`.
    pub(super) fn retry_pause(&mut self, now: Duration, jitter_seed: u64, bytes: u64) -> Duration {
        let (first, longest) = METADATA_PAUSE;
        let mut random = Random::new(jitter_seed);
        let pause = self.backoff.fail(&mut random, first, longest);
        self.is_disputed |= self.backoff.failures() > 1;
        pause.max(self.streak.fail(now, bytes))
    }

    /// Estimated bytes that it adds to a request and its response.
    pub(super) fn bytes(&self, name: &str) -> u64 {
        let partitions = self.info.as_ref().map_or(0, |info| info.leaders.len());
        (2 * name.len() + TOPIC_BYTES + partitions * PARTITION_BYTES) as u64
    }

    /// Takes what a response says of the topic.
    pub(super) fn handle_response(
        &mut self,
        now: Duration,
        name: &str,
        response: &MetadataResponseTopic<'_>,
    ) -> Outcome {
        let code = response.error_code;
        if code == ErrorCode::UnknownTopicOrPartition {
            return self.handle_missing(now);
        }
        let info = TopicInfo::of(response);
        if self.is_outdated(&info) {
            self.is_disputed = true;
            return Outcome::Incomplete;
        }
        self.handle_answered(now);
        (self.is_missing, self.is_needed) = (false, false);
        if !code.is_none() {
            let text = format!("topic {name}: {}", code.name());
            self.fault = Some(Fault::of_response(text, code, Right::Describe));
            return match code == ErrorCode::TopicAuthorizationFailed {
                true => Outcome::Denied,
                false => Outcome::Incomplete,
            };
        }
        let is_complete = !info.leaders.is_empty() && info.leaders.iter().all(Option::is_some);
        if self.info.as_ref() != Some(&info) {
            (self.was_contradicted, self.is_insufficient) = (false, false);
        }
        (self.info, self.fault) = (Some(info), None);
        match is_complete {
            true => Outcome::Complete,
            false => Outcome::Incomplete,
        }
    }

    /// A list of all topics omits it.
    pub(super) fn handle_unlisted(&mut self, now: Duration) -> Outcome {
        match self.is_missing {
            true => self.handle_missing(now),
            false => Outcome::Unlisted,
        }
    }

    fn handle_missing(&mut self, now: Duration) -> Outcome {
        self.handle_answered(now);
        let was_known = self.info.take().is_some();
        self.was_awaited |= !self.is_missing && !was_known;
        // This broker may only have missed the topic's creation.
        self.is_disputed = was_known;
        self.is_missing = true;
        Outcome::Missing
    }

    fn handle_answered(&mut self, now: Duration) {
        (self.is_current, self.answered_at) = (true, now);
        (self.is_urgent, self.is_disputed) = (false, false);
        self.older_responses = 0;
    }

    /// Older epochs come from a broker that lags, unless they are repeated: then the centre was
    /// restored from a backup.
    fn is_outdated(&mut self, info: &TopicInfo) -> bool {
        let known = self.info.as_ref();
        let is_older = known.is_some_and(|known| info.is_older_than(known));
        self.older_responses += u32::from(is_older);
        is_older && self.older_responses < OLDER_EPOCH_RESPONSES
    }
}
