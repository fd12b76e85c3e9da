//! What is known of the centre's brokers and topics. Each topic goes stale, and is requested again,
//! on its own.
//!
//! Invariants        1. topics are asked for by name, only those that lanes want. 2. a topic is
//!                   created only when the centre has said that it does not exist and a lane has a
//!                   record for it. 3. with a [`Selection`] topics are looked for again and again,
//!                   and none is created.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_lite::order::CollectByInsert;
use mirror_policy::brokers::Address;
use mirror_policy::fault::Fault;
use mirror_policy::limits::EXCHANGE_BYTES;
use mirror_policy::time::Now;

use super::creation::Creation;
use crate::ConnectionId;

mod cross_check;
mod requests;
mod schedule;
mod selection;
mod topic;

pub(super) use cross_check::{CrossCheck, Respondent};
use requests::Request;
use schedule::Schedule;
use selection::Refresh;
pub use selection::Selection;
use topic::Topic;
pub use topic::TopicInfo;

/// Estimated bytes of a broker in a Metadata response.
const BROKER_BYTES: u64 = 60;

/// What is known, and what is to be asked.
#[derive(Debug)]
pub struct Metadata {
    creates_topics: bool,
    /// How missing topics are created.
    pub creation: Creation,
    refresh: Option<Refresh>,
    topics: BTreeMap<String, Topic>,
    brokers: BTreeMap<i32, Address>,
    cluster_id: String,
    /// A response has come since all topics were last marked stale.
    is_identified: bool,
    schedule: Schedule,
    request: Option<Request>,
    all_requested_at: Duration,
    /// The cost and the jitter of the retries after the last response.
    retry_bytes: u64,
    jitter_seed: u64,
}

impl Metadata {
    pub(super) fn new(creates_topics: bool, selection: Option<Selection>) -> Self {
        let names = selection.iter().flat_map(Selection::full_names);
        let topics = names.map(|name| (name.to_owned(), Topic::default()));
        Self {
            creates_topics,
            creation: Creation::default(),
            topics: topics.collect_by_insert(),
            refresh: selection.map(Refresh::new),
            brokers: BTreeMap::new(),
            cluster_id: String::new(),
            is_identified: false,
            schedule: Schedule::default(),
            request: None,
            all_requested_at: Duration::ZERO,
            retry_bytes: EXCHANGE_BYTES,
            jitter_seed: 0,
        }
    }

    /// Wants a topic; `partitions` counts if it must be created.
    pub fn want(&mut self, name: &str, partitions: i32) {
        let topic = self.topics.entry(name.to_owned()).or_default();
        if topic.wanted_partitions.is_none() && (topic.info.is_none() || !topic.is_current) {
            topic.invalidate();
            self.schedule.request_by(name, Duration::ZERO);
        }
        topic.wanted_partitions = topic.wanted_partitions.max(Some(partitions));
    }

    /// No lane wants the topic any more.
    pub fn unwant(&mut self, name: &str) {
        if let Some(topic) = self.topics.get_mut(name) {
            topic.wanted_partitions = None;
        }
    }

    /// As [`Metadata::unwant`], and all that is known of the topic is dropped.
    pub fn forget(&mut self, name: &str) {
        self.topics.remove(name);
        self.schedule.remove(name);
    }

    /// There is a record for a missing topic.
    pub fn need(&mut self, name: &str) {
        let topic = self.topics.get_mut(name);
        if let Some(topic) = topic.filter(|topic| topic.is_missing && !topic.is_needed) {
            (topic.is_needed, topic.is_urgent) = (true, true);
            topic.reset_pauses();
            self.schedule.request_by(name, Duration::ZERO);
        }
    }

    /// What is known of a topic does not fit what a broker says.
    pub fn mark_stale(&mut self, name: &str) {
        if let Some(topic) = self.topics.get_mut(name) {
            topic.handle_contradiction();
            self.schedule.request_by(name, Duration::ZERO);
        }
    }

    /// Anything may have changed at the centre.
    pub fn mark_all_stale(&mut self) {
        self.is_identified = false;
        for (name, topic) in &mut self.topics {
            topic.invalidate();
            self.schedule.request_by(name, Duration::ZERO);
        }
        if let Some(refresh) = &mut self.refresh {
            refresh.due_at = Duration::ZERO;
        }
    }

    /// What is known of a topic holds, and somebody needs more: it is requested after a pause.
    pub fn mark_stale_later(&mut self, now: &Now, name: &str) {
        if let Some(topic) = self.topics.get_mut(name) {
            topic.is_insufficient = true;
            if !self.schedule.contains(name) {
                self.retry(now, name);
            }
        }
    }

    /// Whether all brokers have been asked about a topic after `since`. If so, its known leaders
    /// have every record that was committed before that time. If not, they are asked now.
    pub fn confirm_leaders(&mut self, now: &Now, name: &str, since: Duration) -> bool {
        let Some(topic) = self.topics.get_mut(name) else {
            return false;
        };
        if self.brokers.len() == 1 || topic.cross_checked_at >= Some(since) {
            return true;
        }
        let is_running = (topic.cross_check.as_ref())
            .is_some_and(|cross_check| cross_check.is_requested && cross_check.started_at >= since);
        if !is_running && topic.info.is_some() {
            topic.cross_check = Some(CrossCheck::new(now.monotonic, true));
            self.schedule.request_by(name, Duration::ZERO);
        }
        false
    }

    /// Requests a topic again at this time at the latest.
    pub fn refresh_by(&mut self, name: &str, at: Duration) {
        if self.topics.contains_key(name) {
            self.schedule.request_by(name, at);
        }
    }

    /// Requests all topics, unless that was done within `age`. They stay usable meanwhile.
    pub fn refresh_if_older(&mut self, now: &Now, age: Duration) {
        if self.all_requested_at + age <= now.monotonic {
            self.all_requested_at = now.monotonic;
            for name in self.topics.keys() {
                self.schedule.request_by(name, Duration::ZERO);
            }
        }
    }

    /// Ends the pauses before repeated requests.
    pub fn end_rest(&mut self) {
        for (name, topic) in &mut self.topics {
            if self.schedule.contains(name) {
                topic.reset_pauses();
                topic.is_urgent = true;
                self.schedule.request_by(name, Duration::ZERO);
            }
        }
    }

    /// A request on this connection will get no response. Its topics are still due.
    pub(super) fn handle_closed(&mut self, id: ConnectionId) {
        self.request.take_if(|request| request.connection == id);
    }

    /// A broker has failed, or has closed an idle connection: it may lead other partitions by now.
    pub(super) fn handle_lost_broker(&mut self, address: &Address, has_failed: bool) {
        let is_lost = |leader: &i32| self.brokers.get(leader) == Some(address);
        for (name, topic) in &mut self.topics {
            let leaders = topic.info.iter().flat_map(|info| &info.leaders);
            if !leaders.flatten().any(is_lost) {
                continue;
            }
            match has_failed {
                true => topic.handle_contradiction(),
                false => topic.invalidate(),
            }
            self.schedule.request_by(name, Duration::ZERO);
        }
    }

    pub(super) fn forget_brokers(&mut self) {
        self.brokers.clear();
        self.mark_all_stale();
    }

    fn has(&self, name: &str, property: impl FnOnce(&Topic) -> bool) -> bool {
        self.topics.get(name).is_some_and(property)
    }

    /// Whether the last response about a topic is good enough to place lanes by.
    pub fn is_current(&self, name: &str) -> bool {
        self.has(name, |topic| topic.is_current)
    }

    /// Whether the centre has said that a topic does not exist, and nobody needs it yet.
    pub fn is_unneeded(&self, name: &str) -> bool {
        self.has(name, |topic| topic.is_missing && !topic.is_needed)
    }

    /// Whether the centre has said that a topic does not exist.
    pub fn is_missing(&self, name: &str) -> bool {
        self.has(name, |topic| topic.is_missing)
    }

    /// Whether a selected topic did not exist when it was first requested by name.
    pub fn was_awaited(&self, name: &str) -> bool {
        self.has(name, |topic| topic.was_awaited)
    }

    /// When the last response about a topic came.
    pub fn answered_at(&self, name: &str) -> Duration {
        let topic = self.topics.get(name);
        topic.map_or(Duration::ZERO, |topic| topic.answered_at)
    }

    /// Estimated cost of a request for one topic, with its response.
    pub fn exchange_bytes(&self, name: &str) -> u64 {
        self.overhead_bytes() + self.topics.get(name).map_or(0, |topic| topic.bytes(name))
    }

    pub(super) fn overhead_bytes(&self) -> u64 {
        EXCHANGE_BYTES + BROKER_BYTES * self.brokers.len() as u64
    }

    /// Every topic that is known.
    pub fn topics(&self) -> impl Iterator<Item = (&str, &TopicInfo)> {
        let topics = self.topics.iter();
        topics.filter_map(|(name, topic)| Some((name.as_str(), topic.info.as_ref()?)))
    }

    /// A topic, if it is known.
    pub fn topic(&self, name: &str) -> Option<&TopicInfo> {
        self.topics.get(name)?.info.as_ref()
    }

    /// Whether a topic exists, and has no such partition.
    pub fn lacks_partition(&self, topic: &str, partition: i32) -> bool {
        let index = usize::try_from(partition).unwrap_or(usize::MAX);
        (self.topic(topic)).is_some_and(|info| info.leaders.len() <= index)
    }

    /// Where the leader of a partition listens.
    pub fn leader(&self, topic: &str, partition: i32) -> Option<Address> {
        let index = usize::try_from(partition).ok()?;
        let leader = (*self.topic(topic)?.leaders.get(index)?)?;
        self.brokers.get(&leader).cloned()
    }

    /// The leader epoch of a partition. Without it, a former leader serves reads as a follower.
    pub fn leader_epoch(&self, topic: &str, partition: i32) -> Option<i32> {
        let index = usize::try_from(partition).ok()?;
        *self.topic(topic)?.epochs.get(index)?
    }

    /// The in-sync replicas of a partition; 0 if it is unknown.
    pub fn in_sync_count(&self, topic: &str, partition: i32) -> usize {
        let index = usize::try_from(partition).unwrap_or(usize::MAX);
        let count = (self.topic(topic)).and_then(|info| info.in_sync_counts.get(index));
        count.copied().unwrap_or(0)
    }

    /// What is wrong with a topic, if something is.
    pub fn fault(&self, topic: &str) -> Option<&Fault> {
        self.topics.get(topic)?.fault.as_ref()
    }

    /// The id of the centre's cluster, as of the last response.
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// That id, unless the centre may have been replaced since.
    pub fn centre_id(&self) -> Option<&str> {
        self.is_identified.then_some(&self.cluster_id)
    }

    /// The number of brokers in the last response.
    pub fn broker_count(&self) -> usize {
        self.brokers.len()
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = &Address> {
        self.brokers.values()
    }

    /// When something is to be asked.
    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        let refresh_at = self.refresh.as_ref().map(|refresh| refresh.due_at);
        let times = refresh_at.into_iter().chain(self.schedule.next_time());
        times.min().filter(|_| self.request.is_none())
    }
}
