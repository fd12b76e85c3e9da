//! Filters with `qos=0`: their messages are sent at most once, and only while they are fresh.
//!
//! Freshness is decided by offsets, so it depends on no wall clock.
//!
//! Invariants        1. a live-only message leaves only on the connection during which it was
//!                      stored. Desired values and resent retained messages are the exceptions.
//!                   2. it waits less than twice [`MARK_INTERVAL`], however long the backlog is.

use std::collections::BTreeMap;
use std::time::Duration;

use mirror_policy::time::Now;
use mirror_state::SourceKey;

use super::{Entry, Forwarder, State};

/// The time between two marks of the ends of the partitions.
const MARK_INTERVAL: Duration = Duration::from_secs(5);

/// The ends of one partition at the last two marks.
#[derive(Clone, Copy, Debug)]
struct Marks {
    /// Messages from here on are fresh.
    previous: i64,
    latest: i64,
}

#[derive(Debug, Default)]
pub(super) struct Live {
    is_connected: bool,
    marks: BTreeMap<SourceKey, Marks>,
    next_mark_at: Duration,
    /// A retained message was dropped, so the broker may retain an older value.
    has_dropped_retained: bool,
}

impl Live {
    /// The messages of a partition are fresh from `offset` on, unless it has marks already.
    pub(super) fn start_at(&mut self, key: SourceKey, offset: i64) {
        if self.is_connected {
            self.marks.entry(key).or_insert(Marks {
                previous: offset,
                latest: offset,
            });
        }
    }

    pub(super) fn handle_lost(&mut self) {
        self.is_connected = false;
        self.marks.clear();
    }
}

impl Forwarder {
    /// A partition has just been created, so all its messages are new.
    pub fn handle_source_created(&mut self, key: SourceKey) {
        self.live.start_at(key, 0);
    }

    /// Whether any filter has `qos=0`.
    #[must_use]
    pub fn has_live_filters(&self) -> bool {
        !self.selection.live_filters.is_empty()
    }

    pub(super) fn start_live(&mut self) {
        self.live.is_connected = self.has_live_filters();
        self.live.marks.clear();
        for (key, end) in self.cursors.ends() {
            self.live.start_at(key, end);
        }
    }

    pub(super) fn is_live_only(&self, entry: &Entry) -> bool {
        let local_topic = entry.message.topic.get(self.selection.prefix.len()..);
        local_topic.is_some_and(|topic| self.selection.is_live_only(topic))
    }

    /// Whether a message is live-only and no longer fresh.
    pub(super) fn is_stale(&self, entry: &Entry) -> bool {
        if !self.is_live_only(entry) || self.is_resend(entry.source) || entry.message.is_desired {
            return false;
        }
        let marks = self.live.marks.get(&entry.source);
        marks.is_none_or(|marks| entry.message.offset < marks.previous)
    }

    /// Returns whether a message that was read is queued, and counts it if it is dropped.
    pub(super) fn admit_live(&mut self, entry: &Entry) -> bool {
        let is_stale = self.is_stale(entry);
        // Offsets are read again for deferred topics.
        let is_new = self.cursors.is_new(entry.source, entry.message.offset);
        if is_stale && is_new {
            self.count_dropped(entry.message.is_retained);
        }
        !is_stale && (is_new || entry.message.is_desired || !self.is_live_only(entry))
    }

    pub(super) fn drop_live(&mut self, number: u64) {
        let is_retained = self
            .entry(number)
            .is_some_and(|entry| entry.message.is_retained);
        self.count_dropped(is_retained);
        self.finish(number, State::Skipped);
    }

    fn count_dropped(&mut self, is_retained: bool) {
        self.counts.dropped += 1;
        self.live.has_dropped_retained |= is_retained;
    }

    /// Ages the messages, and drops the stale ones so that they hold no cursor back.
    pub(super) fn review_live(&mut self, now: &Now) {
        if !self.has_live_filters() {
            return;
        }
        if now.monotonic >= self.live.next_mark_at {
            self.live.next_mark_at = now.monotonic + MARK_INTERVAL;
            for (key, end) in self.cursors.ends() {
                if let Some(marks) = self.live.marks.get_mut(&key) {
                    marks.previous = std::mem::replace(&mut marks.latest, end);
                }
            }
        }
        for number in self.first_number..self.first_number + self.queue.len() as u64 {
            let entry = self.entry(number);
            if entry.is_some_and(|entry| entry.state == State::Open && self.is_stale(entry)) {
                self.drop_live(number);
            }
        }
        if self.live.is_connected && std::mem::take(&mut self.live.has_dropped_retained) {
            self.request_resend();
        }
    }
}
