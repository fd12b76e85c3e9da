//! Keeps the window of a steady MQTT publisher from filling while its writes are held.
//!
//! MQTT 3 does not state a client's window, so it is measured. A client has reached its window if
//! it stops at its highest number of unanswered writes, and continues with the acknowledgement.
//! Paho Java refuses its program's messages meanwhile. From then on, a commit starts when half of
//! that window is held. A client that is never stopped gets no commit of its own.

use std::ops::RangeInclusive;
use std::time::Duration;

/// A smaller window shows no rate, and a larger one is the broker's own limit.
const SIZES: RangeInclusive<u32> = 4..=32;

/// Writes that follow each other faster are a backlog, which [`super::Cadence`] recognises.
const SPACING_MIN: Duration = Duration::from_micros(500);

/// Writes in a row that show their spacing.
const RUN_COUNT_MIN: u32 = 3;

/// After a shorter hold, a client with a backlog may still have the spacing of earlier flushes.
const HOLD_TIME_MIN: Duration = Duration::from_millis(40);

/// A stopped client continues within this time after the acknowledgement, and its own spacing.
const RESPONSE_TIME_MAX: Duration = Duration::from_millis(10);

/// Writes that a client must miss at its window, less one for each round without a stop.
const MISSED_WRITES_MIN: f64 = 3.0;

/// Writes without such a pause which confirm that the pause was not the client's own. A flow has
/// the irregular pauses of its sensors, which recur within that many.
const CONFIRMING_WRITES: u32 = 150;

/// The unanswered writes of one connection.
#[derive(Clone, Debug, Default)]
pub(super) struct Window {
    unanswered: u32,
    /// Those of them for which no commit was requested.
    held: u32,
    /// The most unanswered writes so far.
    size: u32,
    /// The last write has reached that number.
    was_full: bool,
    written_at: Duration,
    /// The last acknowledgement since that write.
    answered_at: Option<Duration>,
    /// The first write after an acknowledgement, and the number of writes that have followed it.
    run_at: Duration,
    run_count: u32,
    /// Of the last run that was long enough. With QoS 2, a window fills over several runs.
    spacing: Duration,
    missed_writes: f64,
    /// Pauses that turned out to be the client's own. Each quadruples the evidence that is needed.
    refuted_count: u8,
    limit: Option<Limit>,
}

/// The client was stopped at its window.
#[derive(Clone, Copy, Debug)]
struct Limit {
    pause: Duration,
    unconfirmed_writes: u32,
}

impl Window {
    /// Whether the write needs a commit at once.
    pub(super) fn handle_write(&mut self, now: Duration) -> bool {
        self.confirm(now);
        self.run_count = self.run_count.saturating_add(1);
        if let Some(answered_at) = self.answered_at.take() {
            self.measure(now, answered_at);
            self.run_at = now;
            self.run_count = 0;
        }
        self.written_at = now;
        self.unanswered += 1;
        if self.unanswered > self.size {
            self.size = self.unanswered;
            self.missed_writes = 0.0;
            self.limit = None;
        }
        self.was_full = self.unanswered == self.size;
        self.held += 1;
        let needs_commit = self.is_known() && 2 * self.held >= self.size;
        if needs_commit {
            self.held = 0;
        }
        needs_commit
    }

    pub(super) fn is_known(&self) -> bool {
        self.limit.is_some()
    }

    /// Whether the window is known, and at least half of it is in use.
    pub(super) fn is_half_full(&self) -> bool {
        self.is_known() && 2 * self.unanswered >= self.size
    }

    /// So many writes have been acknowledged or refused.
    pub(super) fn handle_answered(&mut self, now: Duration, count: usize) {
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        self.unanswered = self.unanswered.saturating_sub(count);
        self.held = self.held.min(self.unanswered);
        self.answered_at = Some(now);
    }

    /// Judges the pause that ends with the first write after an acknowledgement.
    fn measure(&mut self, now: Duration, answered_at: Duration) {
        let run_time = self.written_at.saturating_sub(self.run_at);
        if self.run_count >= RUN_COUNT_MIN {
            self.spacing = run_time / (self.run_count - 1);
        }
        let spacing = self.spacing;
        let has_responded = SIZES.contains(&self.size)
            && spacing >= SPACING_MIN
            && now >= self.run_at + HOLD_TIME_MIN
            && now <= answered_at + spacing + RESPONSE_TIME_MAX;
        if !has_responded {
            self.missed_writes = (self.missed_writes - 1.0).max(0.0);
            return;
        }
        if !self.was_full {
            return;
        }
        let pause = now.saturating_sub(self.written_at);
        self.missed_writes += (pause.div_duration_f64(spacing) - 1.0).max(0.0);
        let needed = MISSED_WRITES_MIN * 4_f64.powi(self.refuted_count.into());
        if self.limit.is_none() && self.missed_writes >= needed {
            self.missed_writes = 0.0;
            self.limit = Some(Limit {
                pause,
                unconfirmed_writes: CONFIRMING_WRITES,
            });
        }
    }

    /// A poller or a flow pauses after each burst, also when its window is open.
    fn confirm(&mut self, now: Duration) {
        let Some(limit) = &mut self.limit else {
            return;
        };
        if limit.unconfirmed_writes == 0 || self.was_full {
            return;
        }
        limit.unconfirmed_writes -= 1;
        if now >= self.written_at + limit.pause * 3 / 4 {
            self.limit = None;
            self.refuted_count = self.refuted_count.saturating_add(1);
        }
    }
}
