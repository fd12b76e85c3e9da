//! Whether a service that copies records has a backlog.
//!
//! A bridge, a downlink or a transform stores one batch at a time, so it always waits for its
//! acknowledgement. But if its source is steady, a longer wait only makes its batches larger. Once
//! a second, a *trial* commits its batches at once, and continues while that doubles its rate.

use std::time::Duration;

use super::{STEADY_INTERVAL, Urgency};

/// Length of the first trial and of the longest. After it the gathered rate is measured again,
/// since the source itself may have become faster.
const TRIAL_TIME: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(8));

/// The batches of one such service.
#[derive(Clone, Debug, Default)]
pub struct Pump {
    /// When the trial or the gathering began, and the bytes of the batches after that moment.
    since: Duration,
    bytes: usize,
    /// When the trial ends, or the next one begins.
    until: Duration,
    /// During a trial: bytes per second before it.
    gathered_rate: Option<f64>,
    trial_time: Duration,
}

impl Pump {
    /// The urgency of the next batch.
    pub fn handle_batch(&mut self, now: Duration, bytes: usize) -> Urgency {
        self.bytes = self.bytes.saturating_add(bytes);
        let seconds = now.saturating_sub(self.since).as_secs_f64();
        let rate = self.bytes as f64 / seconds.max(f64::EPSILON);
        match self.gathered_rate {
            Some(gathered) if rate < gathered * 2.0 => {
                self.trial_time = Duration::ZERO;
                // At a whole second, so that all pumps of a shard share the flush.
                self.begin(now, Duration::from_secs(now.as_secs() + 1), None);
            }
            Some(_) if now >= self.until => self.begin(now, now + STEADY_INTERVAL * 2 / 3, None),
            None if now >= self.until => {
                self.trial_time = (self.trial_time * 2).clamp(TRIAL_TIME.0, TRIAL_TIME.1);
                self.begin(now, now + self.trial_time, Some(rate));
            }
            Some(_) | None => {}
        }
        match self.gathered_rate {
            Some(_) => Urgency::Prompt,
            None => Urgency::Steady,
        }
    }

    fn begin(&mut self, now: Duration, until: Duration, gathered_rate: Option<f64>) {
        (self.since, self.bytes) = (now, 0);
        (self.until, self.gathered_rate) = (until, gathered_rate);
    }
}
