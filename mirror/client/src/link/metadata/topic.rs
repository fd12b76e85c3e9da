//! What is known of one topic of the centre, and how far that can be trusted.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_lite::api::metadata::MetadataResponseTopic;
use kafka_lite::backoff::Backoff;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;
use kafka_lite::random::Random;
use mirror_policy::brokers::Address;
use mirror_policy::fault::{Fault, Right};
use mirror_policy::limits::METADATA_PAUSE;
use mirror_policy::refusal::Streak;

use super::cross_check::{CrossCheck, Respondent};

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
    /// In-sync replicas of each partition.
    pub in_sync_counts: Vec<usize>,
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
    /// The next broker of a cross-check is asked at once.
    CrossChecking,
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
    /// The id that the topic had before it was last deleted.
    former_id: Option<Uuid>,
    pub(super) cross_check: Option<CrossCheck>,
    /// When the last complete cross-check began.
    pub(super) cross_checked_at: Option<Duration>,
    pub(super) backoff: Backoff,
    pub(super) streak: Streak,
}

impl TopicInfo {
    fn of(topic: &MetadataResponseTopic<'_>) -> Self {
        let count = topic.partitions.len();
        let (mut leaders, mut epochs) = (vec![None; count], vec![None; count]);
        let mut in_sync_counts = vec![0; count];
        for partition in &topic.partitions {
            let index = usize::try_from(partition.partition_index).unwrap_or(usize::MAX);
            if let Some((leader, epoch)) = leaders.get_mut(index).zip(epochs.get_mut(index)) {
                *leader = partition.leader_id.filter(|leader| *leader >= 0);
                *epoch = partition.leader_epoch.filter(|epoch| *epoch >= 0);
            }
            if let Some(in_sync_count) = in_sync_counts.get_mut(index) {
                *in_sync_count = partition.isr_nodes.len();
            }
        }
        let partitions = topic.partitions.iter();
        let replica_counts = partitions.map(|partition| partition.replica_nodes.len());
        Self {
            topic_id: topic.topic_id,
            leaders,
            epochs,
            in_sync_counts,
            replica_count: replica_counts.min().unwrap_or(0),
        }
    }

    /// Whether it lacks a partition of `known`, or has an older leader epoch for one (KIP-320).
    fn is_older_than(&self, known: &Self) -> bool {
        let mut pairs = self.epochs.iter().zip(&known.epochs);
        self.epochs.len() < known.epochs.len() || pairs.any(|(new, old)| new.is_some() && new < old)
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

    /// Takes what a response says of the topic. `listed` are the brokers in that response.
    pub(super) fn handle_response(
        &mut self,
        now: Duration,
        name: &str,
        response: &MetadataResponseTopic<'_>,
        (respondent, listed): (Respondent<'_>, &BTreeMap<i32, Address>),
    ) -> Outcome {
        let code = response.error_code;
        if code == ErrorCode::UnknownTopicOrPartition {
            return self.handle_missing(now);
        }
        if !code.is_none() {
            return self.handle_error(now, name, code);
        }
        let info = TopicInfo::of(response);
        let is_older = self.is_older(&info);
        let Some(mut cross_check) = self.take_cross_check(now, is_older) else {
            return self.accept(now, info);
        };
        let is_new_broker = cross_check.responded.insert(respondent.address.clone());
        cross_check.has_current_response |= !is_older;
        if cross_check.is_complete(listed, respondent.dials) {
            self.cross_checked_at = Some(cross_check.started_at);
            // If every broker knows less than the link, the centre was restored.
            let known = self.info.clone();
            let newest = known.filter(|_| is_older && cross_check.has_current_response);
            return self.accept(now, newest.unwrap_or(info));
        }
        self.cross_check = Some(cross_check);
        if !is_older {
            self.accept(now, info);
        }
        match is_new_broker {
            true => Outcome::CrossChecking,
            false => Outcome::Incomplete,
        }
    }

    /// Whether a response describes an earlier state than the known one.
    fn is_older(&self, info: &TopicInfo) -> bool {
        self.info
            .as_ref()
            .is_some_and(|known| match known.topic_id == info.topic_id {
                true => info.is_older_than(known),
                false => self.former_id == Some(info.topic_id),
            })
    }

    /// The cross-check that a response belongs to. An older response begins one.
    fn take_cross_check(&mut self, now: Duration, is_older: bool) -> Option<CrossCheck> {
        let cross_check = self.cross_check.take();
        match is_older {
            true => Some(cross_check.unwrap_or_else(|| CrossCheck::new(now, false))),
            false => cross_check.filter(|cross_check| cross_check.is_requested),
        }
    }

    fn accept(&mut self, now: Duration, info: TopicInfo) -> Outcome {
        self.handle_answered(now);
        (self.is_missing, self.is_needed) = (false, false);
        let is_complete = !info.leaders.is_empty() && info.leaders.iter().all(Option::is_some);
        if self.info.as_ref() != Some(&info) {
            (self.was_contradicted, self.is_insufficient) = (false, false);
        }
        if let Some(known) = &self.info
            && known.topic_id != info.topic_id
        {
            self.former_id = Some(known.topic_id);
        }
        (self.info, self.fault) = (Some(info), None);
        match is_complete {
            true => Outcome::Complete,
            false => Outcome::Incomplete,
        }
    }

    fn handle_error(&mut self, now: Duration, name: &str, code: ErrorCode) -> Outcome {
        self.handle_answered(now);
        (self.is_missing, self.is_needed) = (false, false);
        let text = format!("topic {name}: {}", code.name());
        self.fault = Some(Fault::of_response(text, code, Right::Describe));
        match code == ErrorCode::TopicAuthorizationFailed {
            true => Outcome::Denied,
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
        let known = self.info.take();
        let was_known = known.is_some();
        self.former_id = known.map(|known| known.topic_id).or(self.former_id);
        self.cross_check = None;
        self.was_awaited |= !self.is_missing && !was_known;
        // This broker may only have missed the topic's creation.
        self.is_disputed = was_known;
        self.is_missing = true;
        Outcome::Missing
    }

    fn handle_answered(&mut self, now: Duration) {
        (self.is_current, self.answered_at) = (true, now);
        (self.is_urgent, self.is_disputed) = (false, false);
    }
}
