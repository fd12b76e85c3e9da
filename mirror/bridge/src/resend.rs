//! Sends the site's retained messages again to a broker that may not have them.
//!
//! The topic of retained messages is read like dead letters in a retry: with a stored cursor, up to
//! the end that it had at the request. The daemon leaves out the records that were replaced.
//!
//! Invariants        1. it starts after the backlog is read, and skips the topics for which the log
//!                      has supplied a retained message. So no older value follows a newer one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mirror_policy::time::Now;
use mirror_state::SourceKey;

use super::deferred::TopicKey;
use super::{Entry, Forwarder, LogBounds, State, StoredCursor};
use crate::limits::{BRIDGE_RESEND_BYTE_TIME, BRIDGE_RESEND_PAUSE_MAX, BRIDGE_RESEND_TOPICS_MAX};

#[derive(Debug, Default)]
pub(super) struct Resend {
    /// A resend was requested, and its cursor is not set yet.
    pub(super) is_requested: bool,
    source: Option<SourceKey>,
    /// During a resend: the topics that need none.
    supplied: Option<BTreeSet<TopicKey>>,
    /// Until when the resent bytes delay another resend.
    spent_until: Duration,
    pub(super) start_at: Duration,
    /// When the broker ends the session of the lost connection, if it has announced that.
    session_expires_at: Option<Duration>,
}

impl Resend {
    /// Takes a message that was read. Returns whether it has to be sent.
    pub(super) fn admit(&mut self, entry: &Entry) -> bool {
        let Some(supplied) = &mut self.supplied else {
            return true;
        };
        if self.source == Some(entry.source) {
            return !supplied.contains(&entry.topic_key);
        }
        if entry.message.is_retained && supplied.len() < BRIDGE_RESEND_TOPICS_MAX {
            supplied.insert(entry.topic_key);
        }
        true
    }

    /// A retained message or a desired value was sent again.
    pub(super) fn handle_sent(&mut self, now: &Now, bytes: usize) {
        let pause = BRIDGE_RESEND_BYTE_TIME * u32::try_from(bytes).unwrap_or(u32::MAX);
        let latest = now.monotonic + BRIDGE_RESEND_PAUSE_MAX;
        self.spent_until = (self.spent_until.max(now.monotonic) + pause).min(latest);
    }
}

impl Forwarder {
    /// The broker may lack the retained messages and the desired values.
    pub fn request_resend(&mut self) {
        self.resend.is_requested = !self.selection.clears_retain;
        self.resend.start_at = self.resend.spent_until;
        self.watch_supplied_topics();
        if self.resend.is_requested {
            self.request_desired();
        }
    }

    /// The broker has kept the session, so a missing one will show that it has lost its state.
    pub fn handle_session_present(&mut self) {
        self.resend.session_expires_at = None;
        (self.resend.spent_until, self.resend.start_at) = (Duration::ZERO, Duration::ZERO);
    }

    /// A connection was lost, whose CONNACK had this Session Expiry Interval. With 0, the broker
    /// counts as one that keeps no sessions.
    pub fn start_session_expiry(&mut self, now: &Now, interval: Option<Duration>) {
        let interval = interval.filter(|interval| !interval.is_zero());
        self.resend.session_expires_at = interval.map(|interval| now.monotonic + interval);
    }

    /// The broker has no session. That shows a loss of its state, unless the session has expired.
    pub fn handle_session_missing(&mut self, now: &Now) {
        let expires_at = self.resend.session_expires_at.take();
        if expires_at.is_none_or(|at| now.monotonic < at) {
            self.request_resend();
        }
    }

    fn watch_supplied_topics(&mut self) {
        self.cursors.mark_backlog();
        self.resend.supplied = Some(BTreeSet::new());
        let is_unsent = |entry: &&Entry| matches!(entry.state, State::Open | State::Denied);
        for entry in self.queue.iter().filter(is_unsent) {
            self.resend.admit(entry);
        }
    }

    /// Whether [`Forwarder::start_resend`] is to be called.
    #[must_use]
    pub fn wants_resend(&self) -> bool {
        let is_resent = |entry: &Entry| Some(entry.source) == self.resend.source;
        self.resend.is_requested && !self.queue.iter().any(is_resent)
    }

    /// Takes the topic of retained messages, or `None` if the site has none.
    pub fn start_resend(&mut self, now: &Now, topic: Option<((SourceKey, Arc<str>), LogBounds)>) {
        if !self.wants_resend() {
            return;
        }
        self.resend.is_requested = false;
        if let Some((source, bounds)) = topic {
            let (key, mut cursor) = (source.0, StoredCursor::default());
            cursor.extend_retry(bounds);
            self.resend.source = Some(key);
            self.handle_source(now, source, Some((cursor, i64::MAX)), bounds);
            self.cursors.mark_unsaved(key);
        }
    }

    /// Continues the resend of an earlier start. The arguments are those of
    /// [`Forwarder::handle_source`].
    pub fn continue_resend(
        &mut self,
        now: &Now,
        source: (SourceKey, Arc<str>),
        stored: (StoredCursor, i64),
        bounds: LogBounds,
    ) {
        self.resend.source = Some(source.0);
        self.handle_source(now, source, Some(stored), bounds);
        if self.resend.supplied.is_none() {
            self.watch_supplied_topics();
        }
    }

    /// Whether this is the key under which the retained messages are read.
    #[must_use]
    pub fn is_resend(&self, key: SourceKey) -> bool {
        self.resend.source == Some(key)
    }

    /// Whether the retained messages may be read now, given that all partitions are open.
    #[must_use]
    pub fn may_resend(&self, now: &Now) -> bool {
        let resend = &self.resend;
        !resend.is_requested
            && resend.start_at <= now.monotonic
            && !self.cursors.has_backlog(resend.source)
    }

    /// Frees the memory of a resend that has ended.
    pub(super) fn finish_resend(&mut self) {
        let is_pending = (self.resend.source).is_some_and(|key| self.cursors.is_pending(key));
        if !self.resend.is_requested && !is_pending {
            self.resend.supplied = None;
        }
    }
}
