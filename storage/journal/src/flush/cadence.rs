//! The urgency of a client's writes. A client is a connection, or all that share an address.
//!
//! A [`Trial`] finds a client that waits for its acknowledgement and continues at once. All other
//! writes are steady or lone, also those of a client that waits and then sleeps.

use std::time::Duration;

use super::trial::{RECONNECT_RETRY_INTERVAL, RESPONSE_TIME_MAX, RETRY_INTERVAL_MAX, Trial};
use super::{LONE_SILENCE, Urgency};

/// A connection with a shorter pause follows its own acknowledgements, not those of a pool.
const PAUSE_MIN: Duration = Duration::from_millis(30);

/// Smaller differences between a client's intervals are noise.
const JITTER_MAX: Duration = Duration::from_millis(5);

/// Writes within this time of the first are one burst. A later one has not waited for them.
const BURST_TIME: Duration = Duration::from_millis(10);

/// A CONNECT is held for at most two commits.
const CONNECT_TIME_MAX: Duration = Duration::from_millis(225);

/// The writes of one client.
#[derive(Clone, Debug, Default)]
pub struct Cadence {
    written_at: Option<Duration>,
    /// The last acknowledgement since that write.
    answered_at: Option<Duration>,
    /// Of the first writes after an acknowledgement, by the pause before them.
    burst_urgency: Option<Urgency>,
    /// From when a write without an acknowledgement is lone.
    lone_at: Duration,
    pub(super) trial: Trial,
    last_pause: Duration,
    last_spacing: Duration,
    /// It keeps its period when an acknowledgement is late, so it is no member of a pool.
    is_timer: bool,
    urgency: Urgency,
}

impl Cadence {
    /// A write has arrived that stores so many records, or commits their offsets.
    pub(super) fn handle_write(&mut self, now: Duration, records: u32) -> Urgency {
        let pause = self.answered_at.take().map(|at| now.saturating_sub(at));
        let pause = pause.or_else(|| self.is_new().then_some(LONE_SILENCE));
        let written_at = self.written_at.replace(now);
        let spacing = written_at.map_or(LONE_SILENCE, |at| now.saturating_sub(at));
        if let Some(pause) = pause {
            self.burst_urgency = (pause >= LONE_SILENCE).then_some(Urgency::Lone);
            self.compare_intervals(spacing, pause);
        } else if now > self.trial.run_started_at() + BURST_TIME {
            self.burst_urgency = None;
        }
        let by_trial = self.trial.handle_write(now, spacing, pause, records.max(1));
        self.urgency = self
            .burst_urgency
            .map_or(by_trial, |by_pause| by_trial.max(by_pause));
        self.urgency
    }

    /// The same for the first writes of an address's connections.
    pub fn handle_shared_write(&mut self, now: Duration, records: u32) -> Urgency {
        self.prepare_address(now, RECONNECT_RETRY_INTERVAL);
        self.handle_write(now, records)
    }

    /// The same for a pool. Its trials are rare, because new sensors look like one.
    pub(super) fn handle_pooled_write(&mut self, now: Duration, records: u32) -> Urgency {
        self.prepare_address(now, RETRY_INTERVAL_MAX);
        self.handle_write(now, records)
    }

    /// After a silence, other clients may be using the address.
    fn prepare_address(&mut self, now: Duration, retry_interval: Duration) {
        if self.written_at.is_some_and(|at| now >= at + LONE_SILENCE) {
            *self = Self::default();
        }
        self.trial.set_address(retry_interval);
    }

    fn compare_intervals(&mut self, spacing: Duration, pause: Duration) {
        let pause_change = pause.abs_diff(self.last_pause);
        let spacing_change = spacing.abs_diff(self.last_spacing);
        self.is_timer = spacing_change < JITTER_MAX && (self.is_timer || pause_change > JITTER_MAX);
        self.last_pause = pause;
        self.last_spacing = spacing;
    }

    /// A write has arrived that gets no acknowledgement, such as one with QoS 0.
    pub fn handle_one_way(&mut self, now: Duration) -> Urgency {
        match now >= std::mem::replace(&mut self.lone_at, now + LONE_SILENCE) {
            true => Urgency::Lone,
            false => Urgency::Steady,
        }
    }

    /// Whether it has had no write that gets an acknowledgement.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.written_at.is_none()
    }

    /// Whether the connection may be one of a pool, which its client uses in turn. It is not if it
    /// follows its own clock or its own acknowledgements.
    pub(super) fn may_be_pooled(&self, now: Duration, is_served_in_pool: bool) -> bool {
        let pause = self.answered_at.map(|at| now.saturating_sub(at));
        let has_paused = pause.is_some_and(|pause| (PAUSE_MIN..LONE_SILENCE).contains(&pause));
        self.trial.window() <= 1.0 && (is_served_in_pool || has_paused && !self.is_timer)
    }

    /// The urgency of the last write, which also holds for its further steps, such as PUBREL.
    pub(super) fn urgency(&self) -> Urgency {
        self.urgency
    }

    /// The first write, `age` after a CONNECT that counted as a write. If it follows at once, the
    /// two are one visit: judged apart, the wait of each would look like a pause of the client.
    pub fn handle_first_publish(&mut self, now: Duration, age: Duration) -> Urgency {
        let has_paused = |at| now >= at + RESPONSE_TIME_MAX;
        if age > CONNECT_TIME_MAX || self.answered_at.is_some_and(has_paused) {
            return self.handle_shared_write(now, 1);
        }
        self.urgency
    }

    /// A write has been acknowledged or refused.
    pub fn handle_answered(&mut self, now: Duration) {
        self.answered_at = Some(now);
    }
}
