//! Whether a client waits for its acknowledgements, found by experiment.
//!
//! A write that follows an acknowledgement proves nothing: the same flush has delivered records, to
//! which the client may be responding. But only a client that waits writes *more* when it is served
//! sooner. A *run* is what it writes between two acknowledgements, and its *window* is a large run
//! while it is held. The budget carries one window in each [`STEADY_INTERVAL`], so a
//! client is served only while it clearly exceeds that.
//!
//! A held client cannot show its speed, so a *trial* serves it. A served client cannot show its
//! window, so a *check* holds it. Both start at fixed times, so that the trials of all clients
//! share their flushes, and all served clients are held together.

use std::time::Duration;

use super::runs::Runs;
use super::{STEADY_INTERVAL, Urgency};

/// How much faster than the budget a waiting client is, at least.
const GAIN_MIN: f64 = 1.5;

/// A client that responds more slowly cannot gain that much.
pub(super) const RESPONSE_TIME_MAX: Duration = Duration::from_millis(45);

/// A longer time between two writes is a pause of the client's own, as between two bursts.
const SPACING_MAX: Duration = Duration::from_millis(125);

/// A run counts for at most so many holds, each of which takes up to this time with its flush.
const HOLD_MS_MAX: u128 = 100;
const HOLDS_OF_RUN_MAX: u128 = 4;

/// A client's *lead* is what it has written beyond that gain, in windows. A trial starts with the
/// first of these and succeeds at the second. Service ends when no lead is left.
const LEAD_OF_TRIAL: f64 = 0.1;
const LEAD_OF_SUCCESS: f64 = 3.0;
const LEAD_MAX: f64 = 4.0;

/// Writes still share flushes during a trial, so that it costs few.
const TRIAL_URGENCY: Urgency = Urgency::Paced(5);

/// The time between the trials of a connection doubles with each, within these bounds. No interval
/// divides a second, so that the experiments meet periodic sensors at different phases.
const RETRY_INTERVAL_MIN: Duration = Duration::from_millis(118);
pub(super) const RETRY_INTERVAL_MAX: Duration = RETRY_INTERVAL_MIN.saturating_mul(32);
pub(super) const RECONNECT_RETRY_INTERVAL: Duration = RETRY_INTERVAL_MIN.saturating_mul(4);
const CHECK_INTERVAL: Duration = Duration::from_millis(4130);

/// A trial that has lasted this long has failed narrowly, and does not double that time.
const CLOSE_TRIAL_TIME: Duration = STEADY_INTERVAL.saturating_mul(3);

/// An address also gets a trial after so many responses in a row that came so many times sooner
/// than an independent write would.
const QUICK_RESPONSES: u8 = 2;
const QUICK_FACTOR: f64 = 8.0;

/// The activity that ends a trial, and that a client must have had since its last check.
const ACTIVE_TIME: Duration = Duration::from_secs(1);

/// A client has *stopped* if it kept to its window for the time in which it usually writes so many,
/// but for longer than a busy machine's jitter.
const STOP_WINDOWS: f64 = 2.0;
const STOP_TIME_MIN: Duration = Duration::from_millis(10);
const STOP_TIME_MAX: Duration = Duration::from_millis(60);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Held,
    OnTrial,
    /// Held with this urgency until it has stopped, and for one more run: a flow responds to one
    /// hold only during the next.
    Checked {
        urgency: Urgency,
        has_stopped: bool,
    },
    Served,
}

/// The writes of one client.
#[derive(Clone, Debug, Default)]
pub(super) struct Trial {
    state: State,
    run: Run,
    held_runs: Runs,
    /// In records, so that it counts for less when the window grows.
    lead: f64,
    /// Since the trial began or the last check ended, without the client's own pauses.
    active_records: f64,
    active_time: Duration,
    /// Zero if the client may have a trial at once.
    retry_interval: Duration,
    is_address: bool,
    quick_responses: u8,
}

#[derive(Clone, Debug, Default)]
struct Run {
    started_at: Duration,
    /// Between the write before it and its first.
    spacing: Duration,
    records: u32,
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
        if matches!(self.state, State::OnTrial | State::Served) {
            self.spend_lead(spacing);
        }
        if let Some(pause) = pause {
            self.finish_run(now, pause);
            self.run = Run {
                started_at: now,
                spacing,
                records: 0,
            };
        }
        self.run.records = self.run.records.saturating_add(records);
        if matches!(self.state, State::OnTrial | State::Served) {
            self.active_records += f64::from(records);
            self.lead = (self.lead + f64::from(records)).min(LEAD_MAX * self.window());
        }
        match self.state {
            State::Held => Urgency::Steady,
            State::OnTrial => TRIAL_URGENCY,
            State::Checked { urgency, .. } => urgency,
            State::Served => Urgency::Awaited,
        }
    }

    pub(super) fn is_held(&self) -> bool {
        self.state == State::Held
    }

    /// In records.
    pub(super) fn window(&self) -> f64 {
        self.held_runs.window()
    }

    pub(super) fn run_started_at(&self) -> Duration {
        self.run.started_at
    }

    /// The client is an address, whose failed trials may have been those of other programs.
    pub(super) fn set_address(&mut self, retry_interval: Duration) {
        self.is_address = true;
        self.retry_interval = retry_interval;
    }

    /// Another rule gives the client the flushes that it needs, which explains its rate.
    pub(super) fn suspend(&mut self) {
        self.state = State::Held;
        self.retry_interval = RETRY_INTERVAL_MAX;
    }

    fn spend_lead(&mut self, spacing: Duration) {
        let time = spacing.min(SPACING_MAX);
        self.active_time += time;
        self.lead -= GAIN_MIN * self.window() * time.div_duration_f64(STEADY_INTERVAL);
        if self.lead < 0.0 {
            self.state = State::Held;
        }
    }

    /// The run was acknowledged `pause` ago, and the next begins.
    fn finish_run(&mut self, now: Duration, pause: Duration) {
        let latency = now.saturating_sub(self.run.started_at + pause);
        let has_grown = self.measure_window(latency);
        let has_responded = pause < RESPONSE_TIME_MAX;
        let has_lead = self.lead >= LEAD_OF_SUCCESS * self.window();
        let was_active = self.active_time >= ACTIVE_TIME;
        let is_quick = self.is_address && latency.div_f64(QUICK_FACTOR * self.window()) > pause;
        self.quick_responses = u8::from(is_quick) * self.quick_responses.saturating_add(1);
        let is_trial_due =
            self.quick_responses >= QUICK_RESPONSES || self.is_due(now, self.retry_interval);
        match self.state {
            State::Held if has_responded && is_trial_due => self.start_trial(),
            State::OnTrial if has_lead || was_active => self.start_check(Urgency::Steady),
            State::Served if was_active && self.is_due(now, CHECK_INTERVAL) => {
                self.start_check(Urgency::within(self.stop_time() * 3 / 2));
            }
            State::Checked { has_stopped, .. } if has_stopped && !has_grown => self.pass_check(),
            State::Checked { .. } if has_grown || !has_responded => {
                self.start_check(Urgency::Steady);
            }
            // If the flushes of others keep cutting the hold short, they also serve this client.
            State::Checked { urgency, .. } => {
                self.state = State::Checked {
                    urgency,
                    has_stopped: latency >= self.stop_time(),
                };
            }
            State::Held | State::OnTrial | State::Served => {}
        }
    }

    /// Counts a run that was acknowledged after `latency`. Returns whether it is the largest.
    fn measure_window(&mut self, latency: Duration) -> bool {
        let has_grown = self.run.records > self.held_runs.largest();
        let shows_window = match self.state {
            State::Held => has_grown || latency >= RESPONSE_TIME_MAX,
            State::Checked { .. } => has_grown,
            // A flow's runs grow with the time before them. A waiting client's may just be uneven.
            State::OnTrial | State::Served => {
                has_grown && self.run.spacing + latency >= RESPONSE_TIME_MAX
            }
        };
        if shows_window {
            // A write with several commits, such as a visit with a session, spans several holds.
            let intervals = latency.as_millis().div_ceil(HOLD_MS_MAX);
            for _ in 0..intervals.clamp(1, HOLDS_OF_RUN_MAX) {
                self.held_runs.add(self.run.records);
            }
        }
        has_grown
    }

    /// Whether a multiple of the interval has passed since the run began.
    fn is_due(&self, now: Duration, interval: Duration) -> bool {
        let index = |at: Duration| at.as_nanos().div_euclid(interval.as_nanos());
        interval.is_zero() || index(now) > index(self.run.started_at)
    }

    fn stop_time(&self) -> Duration {
        let windows = self.active_records.max(1.0) / self.window();
        let seconds = self.active_time.as_secs_f64() * STOP_WINDOWS / windows;
        Duration::from_secs_f64(seconds.min(STOP_TIME_MAX.as_secs_f64())).max(STOP_TIME_MIN)
    }

    fn start_trial(&mut self) {
        let factor = if self.active_time > CLOSE_TRIAL_TIME {
            1
        } else {
            2
        };
        let interval = self.retry_interval * factor;
        self.retry_interval = interval.clamp(RETRY_INTERVAL_MIN, RETRY_INTERVAL_MAX);
        self.quick_responses = 0;
        self.lead = LEAD_OF_TRIAL * self.window();
        self.serve(State::OnTrial);
    }

    fn start_check(&mut self, urgency: Urgency) {
        self.state = State::Checked {
            urgency,
            has_stopped: false,
        };
    }

    fn pass_check(&mut self) {
        // A client whose window has outgrown its lead has proved nothing.
        if self.lead >= self.window() {
            self.retry_interval = Duration::ZERO;
        }
        self.serve(State::Served);
    }

    fn serve(&mut self, state: State) {
        self.state = state;
        self.active_records = 0.0;
        self.active_time = Duration::ZERO;
    }
}
