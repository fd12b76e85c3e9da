//! Whether a client waits for its acknowledgements, found by experiment.
//!
//! A write that follows an acknowledgement proves nothing: the same flush has delivered records, to
//! which the client may be responding. But only a client that waits writes *more* when it is served
//! sooner. Its *window* is what it writes between two acknowledgements when it is held, so the
//! budget carries one window in each [`STEADY_INTERVAL`]. It is served only while it clearly
//! exceeds that.
//!
//! A held client cannot show this, so a *trial* serves it briefly. A served client cannot show its
//! window, so a *check* holds it briefly.

use std::time::Duration;

use super::{STEADY_INTERVAL, Urgency};

/// How much faster than the budget a waiting client is, at least.
const GAIN_MIN: f64 = 1.5;

/// A client that responds more slowly cannot gain that much.
pub(super) const RESPONSE_TIME_MAX: Duration = Duration::from_millis(45);

/// A client's *lead* is what it has written beyond that gain, in windows. A trial starts with
/// enough to survive one pause of the client's own. Service ends when none is left.
const LEAD_OF_TRIAL: f64 = 0.6;
const LEAD_OF_PROOF: f64 = 3.0;
const LEAD_MAX: f64 = 4.0;

/// Writes still share flushes during a trial, so that it costs few.
pub(super) const TRIAL_URGENCY: Urgency = Urgency::Paced(8);
const TRIAL_TIME_MAX: Duration = Duration::from_secs(1);

/// Bits of surprise at a client's quick responses from which it gets another trial, and the most
/// that are kept. Independent writes get there about once in a thousand flushes.
const SURPRISE_BITS_NEEDED: f64 = 25.0;
const SURPRISE_BITS_MAX: f64 = 36.0;

/// The time before another trial, by the number that have failed in a row.
const BACKOFF_MS: [u64; 6] = [0, 60, 300, 1500, 6000, 15_000];

/// A failure this long after that time begins a new row.
const FAILURE_MEMORY: Duration = Duration::from_secs(20);
const ADDRESS_FAILURE_MEMORY: Duration = Duration::from_millis(500);

/// Writes within this time of the first are one burst. A later one has not waited for them.
const BURST_TIME: Duration = Duration::from_millis(10);

/// Bursts may be uneven. A smaller one has this weight in a geometric mean with the window.
const BURST_WEIGHT: f64 = 0.25;

/// A served client that exceeds its window by this factor after a burst has not waited.
const WINDOW_TOLERANCE: f64 = 1.25;

/// Windows before the first check, and at least between two.
const FIRST_CHECK_WINDOWS: f64 = 6.0;
const CHECK_WINDOWS: f64 = 48.0;

/// Later checks start at multiples of this time, so that all clients are held together.
const CHECK_SECONDS: u64 = 4;

/// A flow responds to one hold only during the next. For the first check, holds do not count if the
/// flushes of others cut them short: fast sensors would keep each other served.
const CHECK_HOLDS: u8 = 2;

/// A check holds a write for the time of so many windows, but longer than a busy machine's jitter.
const HOLD_WINDOWS: f64 = 3.0;
const HOLD_MIN: Duration = Duration::from_millis(15);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Held,
    OnTrial,
    Waiting,
    Checked {
        hold: Duration,
        until: Duration,
    },
}

/// The writes of one client.
#[derive(Clone, Debug, Default)]
pub(super) struct Trial {
    state: State,
    /// In records.
    window: f64,
    /// The first write after the last acknowledgement.
    run_at: Duration,
    /// Records since the last acknowledgement, and in the last write.
    run_records: f64,
    last_records: f64,
    lead: f64,
    /// Since the state began, without the client's own pauses.
    served_windows: f64,
    served_time: Duration,
    /// Holds through which it has kept to its window, since it is served.
    stops: u8,
    surprise_bits: f64,
    failures: usize,
    retry_at: Duration,
}

impl Trial {
    /// A write has arrived, `spacing` after the last. If an acknowledgement came between them, that
    /// was `pause` ago.
    pub(super) fn handle_write(
        &mut self,
        now: Duration,
        spacing: Duration,
        pause: Option<Duration>,
        records: u32,
    ) -> Urgency {
        self.count_last_write(spacing);
        if let Some(pause) = pause {
            self.finish_run(now, spacing, pause);
            self.run_at = now;
            self.run_records = 0.0;
        }
        self.last_records = records.max(1).into();
        self.run_records += self.last_records;
        self.advance(now, spacing);
        match self.state {
            State::Held => Urgency::Steady,
            State::OnTrial => TRIAL_URGENCY,
            State::Waiting => Urgency::Awaited,
            State::Checked { hold, .. } => Urgency::within(hold),
        }
    }

    /// Whether the client's writes tend to follow its own acknowledgements.
    pub(super) fn is_responsive(&self) -> bool {
        self.is_served() || 2.0 * self.surprise_bits >= SURPRISE_BITS_NEEDED
    }

    /// Whether it has written, and only one record at a time.
    pub(super) fn writes_singly(&self) -> bool {
        (1.0..2.0).contains(&self.window)
    }

    pub(super) fn is_in_burst(&self, now: Duration) -> bool {
        now <= self.run_at + BURST_TIME
    }

    /// One quick response will not earn it a trial.
    pub(super) fn require_surprise(&mut self) {
        self.failures = self.failures.max(1);
    }

    /// The failed trials may have been those of other clients at the same address.
    pub(super) fn shorten_backoff(&mut self, now: Duration) {
        self.failures = self.failures.min(1);
        if now >= self.retry_at + ADDRESS_FAILURE_MEMORY {
            self.failures = 0;
        }
    }

    pub(super) fn is_served(&self) -> bool {
        self.state != State::Held
    }

    /// Another rule gives the client the flushes that it needs, which explains its rate.
    pub(super) fn suspend(&mut self, now: Duration) {
        self.stop_serving();
        self.retry_at = self.retry_at.max(now + TRIAL_TIME_MAX);
    }

    fn stop_serving(&mut self) {
        self.state = State::Held;
        self.lead = 0.0;
        self.stops = 0;
    }

    fn count_last_write(&mut self, spacing: Duration) {
        let windows = self.last_records / self.window.max(1.0);
        // A longer time is a pause of the client's own, as between two bursts.
        let time = spacing.min(STEADY_INTERVAL);
        let due_windows = GAIN_MIN * time.div_duration_f64(STEADY_INTERVAL);
        self.lead = (self.lead + windows - due_windows).clamp(0.0, LEAD_MAX);
        if matches!(self.state, State::OnTrial | State::Waiting) {
            self.served_windows += windows;
            self.served_time += time;
        }
    }

    fn finish_run(&mut self, now: Duration, spacing: Duration, pause: Duration) {
        let growth = self.run_records.max(1.0) / self.window.max(1.0);
        let adapted = self
            .run_records
            .max(self.window * growth.powf(BURST_WEIGHT));
        match self.state {
            State::Held => {
                let has_stopped = self.is_responsive() && spacing >= pause + RESPONSE_TIME_MAX;
                if has_stopped {
                    self.window = adapted;
                }
                self.consider_trial(now, spacing, pause);
            }
            // Its bursts may grow with the hold, so only the longest shows its window.
            State::Checked { until, .. } if growth > WINDOW_TOLERANCE => {
                self.window = adapted;
                let hold = STEADY_INTERVAL;
                self.state = State::Checked { hold, until };
            }
            State::Checked { hold, .. }
                if pause < RESPONSE_TIME_MAX && spacing >= pause + hold / 2 =>
            {
                if hold == STEADY_INTERVAL {
                    self.window = adapted;
                }
                self.stops = self.stops.saturating_add(1);
            }
            State::OnTrial | State::Waiting | State::Checked { .. } => {}
        }
    }

    /// The time of a response only decides whether a trial is worth its cost.
    fn consider_trial(&mut self, now: Duration, spacing: Duration, pause: Duration) {
        if pause >= STEADY_INTERVAL {
            self.surprise_bits = (self.surprise_bits - 2.0).max(0.0);
            return;
        }
        if self.failures == 0 && pause < RESPONSE_TIME_MAX {
            self.surprise_bits = SURPRISE_BITS_MAX;
        } else if pause * 2 < spacing {
            // An acknowledgement falls anywhere between two independent writes.
            let bits = spacing.div_duration_f64(pause).log2();
            self.surprise_bits = (self.surprise_bits + bits).min(SURPRISE_BITS_MAX);
        } else {
            self.surprise_bits = 0.0;
        }
        let is_near_window = 3.0 * self.run_records >= self.window;
        if is_near_window && self.surprise_bits >= SURPRISE_BITS_NEEDED && now >= self.retry_at {
            self.state = State::OnTrial;
            self.served_time = Duration::ZERO;
            self.lead = self.lead.max(LEAD_OF_TRIAL);
        }
    }

    fn advance(&mut self, now: Duration, spacing: Duration) {
        let is_late = !self.is_in_burst(now);
        let exceeds_window = is_late && self.run_records > self.window * WINDOW_TOLERANCE;
        match self.state {
            State::Held if self.run_records > self.window => {
                self.window = self.run_records;
                self.lead = 0.0;
            }
            State::OnTrial | State::Checked { .. } if exceeds_window => {
                self.window = self.run_records;
                self.fail(now);
            }
            State::OnTrial if self.lead <= 0.0 || self.served_time > TRIAL_TIME_MAX => {
                self.fail(now)
            }
            State::Checked { .. } if self.lead <= 0.0 => self.fail(now),
            State::Waiting if self.lead <= 0.0 => self.stop_serving(),
            // A held client may prove it on the flushes of others.
            State::Held | State::OnTrial if self.lead >= LEAD_OF_PROOF && now >= self.retry_at => {
                self.served_windows = 0.0;
                self.served_time = Duration::ZERO;
                self.state = State::Waiting;
            }
            State::Waiting if self.is_check_due(now, spacing) => self.start_check(now),
            State::Checked { until, .. } if now >= until && self.stops >= CHECK_HOLDS => {
                self.state = State::Waiting;
                self.failures = 0;
            }
            State::Held | State::OnTrial | State::Waiting | State::Checked { .. } => {}
        }
    }

    fn is_check_due(&self, now: Duration, spacing: Duration) -> bool {
        let period = |at: Duration| at.as_secs().div_euclid(CHECK_SECONDS);
        let is_new_period = period(now) > period(now.saturating_sub(spacing));
        if self.stops < CHECK_HOLDS {
            return self.served_windows >= FIRST_CHECK_WINDOWS;
        }
        is_new_period && self.served_windows >= CHECK_WINDOWS
    }

    fn start_check(&mut self, now: Duration) {
        let time = std::mem::take(&mut self.served_time);
        let windows = std::mem::take(&mut self.served_windows);
        let hold = time
            .mul_f64(HOLD_WINDOWS / windows)
            .clamp(HOLD_MIN, STEADY_INTERVAL);
        let until = now + hold * u32::from(CHECK_HOLDS);
        self.state = State::Checked { hold, until };
    }

    fn fail(&mut self, now: Duration) {
        self.stop_serving();
        if now > self.retry_at + FAILURE_MEMORY {
            self.failures = 0;
        }
        self.failures = (self.failures + 1).min(BACKOFF_MS.len() - 1);
        let backoff_ms = BACKOFF_MS.get(self.failures).copied().unwrap_or_default();
        self.retry_at = now + Duration::from_millis(backoff_ms);
    }
}
