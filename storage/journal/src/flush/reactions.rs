//! Finds a waiting client whose writes are mixed with others, or spread over many connections.
//!
//! If the writes of an address are independent, the first after an acknowledgement comes after
//! about their mean spacing. If it comes far sooner again and again, somebody has waited for that
//! acknowledgement. The evidence is a cumulative sum of the logarithms of that ratio. A client
//! that also pauses is found by the [`Rhythm`] of the address.

use std::time::Duration;

use super::rhythm::Rhythm;
use super::{LONE_SILENCE, STEADY_INTERVAL, Urgency};

/// A write counts for the client if it comes within this share of the spacing, else against it.
const NEUTRAL_SHARE: f64 = 0.2;

/// Most evidence from one write, so that chance has to strike twice.
const STEP_MAX: f64 = 2.5;

/// Evidence from which reactions are served at once, and the most that is kept.
const EVIDENCE: (f64, f64) = (4.5, 9.0);

/// Time after which one reaction is held again, to measure the spacing of the other writes.
const MEASUREMENT_INTERVAL: Duration = Duration::from_secs(8);

/// The writes from one address.
#[derive(Clone, Debug, Default)]
pub struct Reactions {
    answered_at: Duration,
    /// Writes since then.
    writes: u32,
    /// Decaying sums of the time and the writes while no reaction was served at once.
    seconds: f64,
    count: f64,
    evidence: f64,
    /// Set while reactions are served at once.
    measure_at: Option<Duration>,
    written_at: Option<Duration>,
    rhythm: Rhythm,
}

impl Reactions {
    /// The urgency of a write that has the urgency `own` by its connection alone. One that
    /// `is_pipelined` is no evidence: a steady producer with a small window also writes right after
    /// an acknowledgement.
    pub fn handle_write(&mut self, now: Duration, own: Urgency, is_pipelined: bool) -> Urgency {
        let written_at = self.written_at.replace(now);
        let (pause, mut urgency) = (now.saturating_sub(self.answered_at), own);
        if self.writes > 0 {
            self.rhythm.handle_overlap();
        } else if let Some(written_at) = written_at.filter(|_| pause < LONE_SILENCE) {
            let latency = self.answered_at.saturating_sub(written_at);
            let paced = self.rhythm.handle_round(latency, pause);
            // A probe has to run its course.
            let paced = paced.filter(|_| !matches!(own, Urgency::Within(_)));
            urgency = paced.map_or(own, |paced| paced.max(own));
        }
        match self.is_reaction(now, is_pipelined) {
            true => Urgency::Awaited,
            false => urgency,
        }
    }

    fn is_reaction(&mut self, now: Duration, is_pipelined: bool) -> bool {
        self.writes = self.writes.saturating_add(1);
        if self.seconds <= 0.0 {
            return false;
        }
        let share = now.saturating_sub(self.answered_at).as_secs_f64() * self.count / self.seconds;
        if self.writes == 1 {
            let step = match is_pipelined {
                true => -1.0,
                false => (NEUTRAL_SHARE / share).ln().clamp(-STEP_MAX, STEP_MAX),
            };
            self.evidence = (self.evidence + step).clamp(0.0, EVIDENCE.1);
            let measure_at = self.measure_at.unwrap_or(now + MEASUREMENT_INTERVAL);
            self.measure_at =
                (self.evidence >= EVIDENCE.0 && now < measure_at).then_some(measure_at);
            if now >= measure_at {
                (self.seconds, self.count) = (0.0, 0.0);
            }
        }
        self.measure_at.is_some() && share < 1.0 && !is_pipelined
    }

    /// A write has been answered.
    pub fn handle_answered(&mut self, now: Duration) {
        if self.writes > 0 && self.measure_at.is_none() {
            let time = now.saturating_sub(self.answered_at).min(STEADY_INTERVAL);
            self.seconds = self.seconds.midpoint(time.as_secs_f64());
            self.count = self.count.midpoint(self.writes.into());
        }
        (self.answered_at, self.writes) = (now, 0);
    }
}
