//! Whether a client that pauses between its writes follows the acknowledgement or its own clock.
//!
//! When an acknowledgement is later than usual, a client that waits keeps its pause, and one on a
//! timer keeps its period. Each write is evidence for the assumption that predicts it better, in
//! proportion to the client's own jitter. Serving a client at once yields no evidence and uses some
//! up, so a write is held again now and then, and a wrong verdict ends by itself.

use std::time::Duration;

use super::Urgency;

/// Evidence is the logarithm of a likelihood ratio. From this much, the client counts as waiting.
const EVIDENCE_NEEDED: f64 = 2.5;

/// Most evidence either way: in all, and from one write.
const EVIDENCE_MAX: f64 = 6.0;
const STEP_MAX: f64 = 3.0;

/// Seconds of service that use up one unit of evidence.
const SERVICE_SECONDS: f64 = 3.0;

/// Rounds in the moving averages.
const ROUNDS_MAX: u8 = 8;

/// Smaller differences, in seconds, are noise.
const TOLERANCE: f64 = 0.005;

/// A write that took this many seconds was held.
const HELD_LATENCY: f64 = 0.02;

/// A waiting client is held for at most this share of its pause. Many such clients then stay in the
/// groups in which they were acknowledged, and keep sharing flushes.
const DELAY_SHARE: f64 = 0.02;

/// A time in seconds that may be constant.
#[derive(Clone, Debug, Default)]
struct Estimate {
    last: f64,
    mean: f64,
    variance: f64,
}

impl Estimate {
    /// Adds a sample to so many `earlier` ones, and returns its squared error.
    fn add(&mut self, sample: f64, earlier: u8) -> f64 {
        let error = sample - self.mean;
        let squared = if earlier == 0 { 0.0 } else { error * error };
        self.variance += (squared - self.variance) / f64::from(earlier.max(1));
        self.mean += error / f64::from(earlier + 1);
        self.last = sample;
        squared
    }
}

/// The writes of one client.
#[derive(Clone, Debug, Default)]
pub(super) struct Rhythm {
    pause: Estimate,
    period: Estimate,
    rounds: u8,
    evidence: f64,
    /// The period has stayed the same since before the pause last changed.
    keeps_period: bool,
}

impl Rhythm {
    /// A write was answered after `latency`, and the next has come `pause` after that. Returns the
    /// urgency of the latter if the client waits.
    pub(super) fn handle_round(&mut self, latency: Duration, pause: Duration) -> Option<Urgency> {
        let (pause, period) = (pause.as_secs_f64(), (latency + pause).as_secs_f64());
        let is_locked = self.check_lock(pause, period);
        let pause_error = self.pause.add(pause, self.rounds);
        let period_error = self.period.add(period, self.rounds);
        self.rounds = (self.rounds + 1).min(ROUNDS_MAX);
        // Student's t with three degrees of freedom, since a busy machine causes outliers.
        let noise = 3.0 * self.pause.variance.min(self.period.variance) + TOLERANCE * TOLERANCE;
        let step = 2.0 * ((noise + period_error) / (noise + pause_error)).ln();
        let step = match self.is_waiting() {
            true => step - period / SERVICE_SECONDS,
            false if is_locked => STEP_MAX,
            false => step,
        };
        self.evidence += step.clamp(-STEP_MAX, STEP_MAX);
        self.evidence = self.evidence.clamp(-EVIDENCE_MAX, EVIDENCE_MAX);
        self.is_waiting().then(|| {
            let delay = Duration::try_from_secs_f64(self.pause.mean.min(pause) * DELAY_SHARE);
            let delay_ms = u8::try_from(delay.unwrap_or_default().as_millis()).unwrap_or(u8::MAX);
            // A timer fires up to a millisecond late.
            Urgency::Paced(delay_ms.saturating_sub(1))
        })
    }

    /// The client has written without waiting for an acknowledgement.
    pub(super) fn handle_overlap(&mut self) {
        self.evidence = -EVIDENCE_MAX;
    }

    /// The client has written without its pause, as a flow does when a flush delivers a record.
    pub(super) fn handle_response(&mut self) {
        self.evidence = self.evidence.min(-STEP_MAX);
    }

    /// A client that waits soon meets the steady commits at the same phase each time, which yields
    /// no evidence. It gets the benefit of the doubt, unless it has just behaved like a timer.
    fn check_lock(&mut self, pause: f64, period: f64) -> bool {
        let pause_change = (pause - self.pause.last).abs();
        let period_change = (period - self.period.last).abs();
        self.keeps_period |= pause_change > period_change + TOLERANCE;
        self.keeps_period &= period_change < TOLERANCE * 2.0;
        let is_constant = pause_change.max(period_change) < TOLERANCE;
        is_constant && period - pause > HELD_LATENCY && !self.keeps_period
    }

    /// Whether more than one write has shown that the client follows its own clock.
    pub(super) fn is_timer(&self) -> bool {
        self.evidence < -STEP_MAX
    }

    fn is_waiting(&self) -> bool {
        self.evidence >= EVIDENCE_NEEDED
    }
}
