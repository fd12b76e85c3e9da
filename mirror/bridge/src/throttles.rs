//! Paces the topics for which the broker reports an exceeded quota.
//!
//! The messages of such a topic are [deferred](super::deferred), so that they neither fill the
//! queue nor stand before other topics. Copies of the first ones wait here, and re-enter the queue
//! one by one. When the copies run out, the cursor goes back for more.
//!
//! Invariants        1. the copies from a partition are the first deferred messages of their topic
//!                      there, without a gap, and are accepted in that order.
//!                   2. a topic has a throttle or a denial, never both.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use mirror_policy::time::Now;
use mirror_state::SourceKey;

use super::deferred::TopicKey;
use super::refusal::Refusal;
use super::{Entry, Forwarder, State};
use crate::limits::{
    BRIDGE_QUEUE_BYTES, BRIDGE_THROTTLE_FIRST_INTERVAL, BRIDGE_THROTTLE_INTERVAL_MAX,
    BRIDGE_THROTTLE_INTERVAL_MIN, BRIDGE_THROTTLE_KEPT_INTERVAL_MAX, BRIDGE_THROTTLE_WARNING_TIME,
    BRIDGE_THROTTLED_TOPICS_MAX,
};

#[derive(Debug, Default)]
struct Throttle {
    /// The topic at the broker.
    name: Arc<str>,
    /// When it was last seen without waiting messages.
    drained_at: Duration,
    /// For how long it has had some since.
    waiting_time: Duration,
    /// The time between two messages. It grows with each refusal, and shrinks otherwise.
    interval: Duration,
    next_at: Duration,
    /// Messages that were accepted in a row.
    accepted_count: u32,
    copies: VecDeque<Entry>,
    copied_bytes: usize,
    /// The copies that are in the queue or in flight.
    queued_count: usize,
    /// While every deferred message is copied: their partition, and whether they are read for the
    /// first time.
    run: Option<(SourceKey, bool)>,
}

impl Throttle {
    /// The copy that may follow at `next_at`. Several are in flight only while all are accepted.
    fn next_copy(&self) -> Option<&Entry> {
        let window = 1 + self.accepted_count.div_euclid(8) as usize;
        (self.copies.get(self.queued_count)).filter(|_| self.queued_count < window)
    }

    fn speed_up(&mut self, now: &Now) {
        self.accepted_count = self.accepted_count.saturating_add(1);
        let interval = self.interval.min(BRIDGE_THROTTLE_KEPT_INTERVAL_MAX);
        self.interval = interval * 32_u32.saturating_sub(self.accepted_count) / 32;
        self.next_at = now.monotonic + self.interval;
    }

    fn slow_down(&mut self, now: &Now) {
        let is_repeated = std::mem::take(&mut self.accepted_count) == 0;
        let step = self.interval / if is_repeated { 2 } else { 4 };
        let step = step.max(BRIDGE_THROTTLE_INTERVAL_MIN);
        self.interval += step;
        self.next_at = now.monotonic + step;
    }

    /// Keeps the first `count` copies; returns the bytes of the others.
    fn truncate(&mut self, count: usize) -> usize {
        let dropped = self.copies.drain(count.min(self.copies.len())..);
        let bytes = dropped.map(|copy| copy.message.size_bytes()).sum();
        self.copied_bytes -= bytes;
        self.run = None;
        bytes
    }
}

#[derive(Debug, Default)]
pub(super) struct Throttles {
    topics: BTreeMap<TopicKey, Throttle>,
    copied_bytes: usize,
}

impl Throttles {
    pub(super) fn contains(&self, topic: TopicKey) -> bool {
        self.topics.contains_key(&topic)
    }

    pub(super) fn count(&self) -> usize {
        self.topics.len()
    }

    /// Names the topic whose messages have waited the longest, if that is worth a warning.
    pub(super) fn fault(&self) -> Option<String> {
        let throttles = self.topics.values();
        let slow = throttles.filter(|topic| topic.waiting_time >= BRIDGE_THROTTLE_WARNING_TIME);
        let name = &slow.clone().max_by_key(|topic| topic.waiting_time)?.name;
        let others = match slow.count() - 1 {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        Some(format!(
            "the broker's quota slows topic {name:?}{others}, so those messages wait; if the lag \
             keeps growing, publish there less often or raise the quota"
        ))
    }

    /// When the next copy is due, if that is after `now`.
    pub(super) fn poll_timeout(&self, now: &Now) -> Option<Duration> {
        let throttles = self.topics.values();
        let waiting = throttles.filter(|throttle| throttle.next_copy().is_some());
        let times = waiting.map(|throttle| throttle.next_at);
        times.filter(|at| *at > now.monotonic).min()
    }

    /// The bytes that each topic may have beside its first copy.
    fn share_bytes(&self) -> usize {
        BRIDGE_QUEUE_BYTES.div_euclid(self.topics.len().max(8))
    }
}

impl Forwarder {
    /// Starts to pace the topic of a message that was refused for a quota. Returns false if it
    /// has to be treated as denied.
    pub(super) fn throttle(&mut self, now: &Now, number: u64) -> bool {
        let entry = self.entry(number);
        let entry = entry.filter(|entry| entry.late_attempts.is_none());
        let Some(entry) = entry else {
            return false;
        };
        let (topic, name) = (entry.topic_key, Arc::clone(&entry.message.topic));
        let is_full = self.throttles.count() >= BRIDGE_THROTTLED_TOPICS_MAX;
        if is_full || self.denials.refusal(topic).is_some() {
            return false;
        }
        let throttle = Throttle {
            name,
            drained_at: now.monotonic,
            interval: BRIDGE_THROTTLE_FIRST_INTERVAL,
            next_at: now.monotonic + BRIDGE_THROTTLE_FIRST_INTERVAL,
            ..Throttle::default()
        };
        self.throttles.topics.insert(topic, throttle);
        // Messages that have overtaken it follow again, so that the topic ends with its newest.
        let numbered = (self.first_number..).zip(&mut self.queue);
        for (_, entry) in numbered.filter(|(other, _)| *other > number) {
            if entry.topic_key == topic && entry.state == State::Done {
                entry.state = State::Deferred(topic);
            }
        }
        self.finish(number, State::Deferred(topic));
        true
    }

    /// Copies a deferred message that its cursor is about to pass, if it is next and fits.
    pub(super) fn copy_deferred(&mut self, entry: &Entry) {
        let (source, offset) = (entry.source, entry.message.offset);
        let share_bytes = self.throttles.share_bytes();
        let Some(throttle) = self.throttles.topics.get_mut(&entry.topic_key) else {
            return;
        };
        let is_later = |copy: &Entry| copy.source == source && copy.message.offset >= offset;
        if throttle.copies.iter().any(is_later) {
            self.throttles.copied_bytes -= throttle.truncate(0);
        }
        let run = Some((source, self.cursors.is_new(source, offset)));
        let is_next = (self.cursors).is_next_deferred(source, entry.topic_key, throttle.run == run);
        let bytes = entry.message.size_bytes();
        let fits = self.throttles.copied_bytes < 2 * BRIDGE_QUEUE_BYTES
            && (throttle.copies.is_empty() || throttle.copied_bytes + bytes <= share_bytes);
        throttle.run = run.filter(|_| is_next && fits);
        if throttle.run.is_some() {
            throttle.copied_bytes += bytes;
            self.throttles.copied_bytes += bytes;
            throttle.copies.push_back(Entry {
                state: State::Open,
                late_attempts: None,
                is_copy: true,
                ..entry.clone()
            });
        }
    }

    /// Puts the copies that are due into the queue.
    pub(super) fn queue_due_copies(&mut self, now: &Now) {
        // A release needs an empty queue.
        let may_queue = self.release_at.is_none();
        for throttle in self.throttles.topics.values_mut().take_while(|_| may_queue) {
            if throttle.next_at <= now.monotonic
                && let Some(copy) = throttle.next_copy().cloned()
            {
                throttle.queued_count += 1;
                throttle.next_at = now.monotonic + throttle.interval;
                self.queue_bytes += copy.message.size_bytes();
                self.queue.push_back(copy);
            }
        }
    }

    /// Takes the outcome of a message if its topic is paced, and returns whether it is.
    pub(super) fn settle_paced(&mut self, now: &Now, number: u64, outcome: Paced) -> bool {
        let Some(entry) = self.entry(number) else {
            return false;
        };
        let (topic, is_paced) = (entry.topic_key, self.throttles.contains(entry.topic_key));
        if entry.is_copy {
            self.settle_copy(now, &entry.clone(), outcome);
            self.finish(number, State::Skipped);
            return true;
        }
        if is_paced {
            self.finish(number, State::Deferred(topic));
        }
        is_paced
    }

    fn settle_copy(&mut self, now: &Now, copy: &Entry, outcome: Paced) {
        let (topic, offset) = (copy.topic_key, copy.message.offset);
        let Some(throttle) = self.throttles.topics.get_mut(&topic) else {
            return;
        };
        throttle.queued_count = throttle.queued_count.saturating_sub(1);
        let is_first = (throttle.copies.front())
            .is_some_and(|first| (first.source, first.message.offset) == (copy.source, offset));
        match outcome {
            // It follows again after the one that it has overtaken.
            _ if !is_first => throttle.accepted_count = 0,
            Paced::Accepted | Paced::Expired => {
                throttle.copies.pop_front();
                throttle.copied_bytes -= copy.message.size_bytes();
                self.throttles.copied_bytes -= copy.message.size_bytes();
                self.cursors.pass_deferred(copy.source, topic, offset);
                if outcome == Paced::Expired {
                    self.counts.expired += 1;
                    throttle.next_at = now.monotonic;
                } else {
                    throttle.speed_up(now);
                }
            }
            Paced::OverQuota if throttle.interval < BRIDGE_THROTTLE_INTERVAL_MAX => {
                throttle.slow_down(now);
            }
            Paced::OverQuota if self.denials.has_space() => {
                self.throttles.copied_bytes -= throttle.truncate(0);
                self.throttles.topics.remove(&topic);
                (self.denials).handle_denied(now, topic, &copy.message, Refusal::QUOTA);
                self.denials.block(now, topic);
            }
            Paced::OverQuota => throttle.next_at = now.monotonic + throttle.interval,
            // The next release ends the throttle, and the usual rules then judge the message.
            Paced::Failed => {
                self.throttles.copied_bytes -= throttle.truncate(0);
                throttle.interval = Duration::ZERO;
            }
        }
    }

    /// Ends idle throttles, and takes back the copies above a topic's share. Returns whether a
    /// cursor has to go back for more copies.
    pub(super) fn review_throttles(&mut self, now: &Now) -> bool {
        if self.throttles.topics.is_empty() {
            return false;
        }
        let mut queued = BTreeSet::new();
        queued.extend(self.queue.iter().map(|entry| entry.topic_key));
        let (share_bytes, mut needs_copies) = (self.throttles.share_bytes(), false);
        self.throttles.topics.retain(|topic, throttle| {
            while throttle.copied_bytes > share_bytes && throttle.copies.len() > 1 {
                self.throttles.copied_bytes -= throttle.truncate(throttle.copies.len() - 1);
            }
            let is_waiting = self.cursors.has_deferred(*topic);
            if !is_waiting {
                throttle.drained_at = now.monotonic;
            }
            throttle.waiting_time = now.monotonic.saturating_sub(throttle.drained_at);
            needs_copies |= is_waiting && throttle.copies.is_empty();
            let is_busy = is_waiting || !throttle.copies.is_empty() || queued.contains(topic);
            is_busy || now.monotonic < throttle.next_at
        });
        needs_copies
    }

    /// The topics without copies, for which the cursors go back. The queue must be empty.
    pub(super) fn release_throttles(&mut self) -> Vec<TopicKey> {
        let mut released = Vec::new();
        self.throttles.topics.retain(|topic, throttle| {
            let is_released = throttle.copies.is_empty();
            released.extend(is_released.then_some(*topic));
            !is_released || throttle.interval >= BRIDGE_THROTTLE_INTERVAL_MIN
        });
        released
    }
}

/// What has become of a message of a paced topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Paced {
    Accepted,
    Expired,
    OverQuota,
    /// It cannot be sent, or the broker has refused it for another cause.
    Failed,
}
