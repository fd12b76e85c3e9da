//! The pause of one kind of work after its failure, during which all other work goes on.

use std::time::Duration;

use kafka_lite::backoff::Backoff;

use crate::limits::RETRY_PAUSE_MIN;
use crate::store::TierError;

/// Why some work has failed, and when it is tried again.
#[derive(Debug, Default)]
pub(crate) struct Retry {
    pub(crate) error: Option<TierError>,
    backoff: Backoff,
    at: Duration,
}

impl Retry {
    pub(crate) fn is_due(&self, now: Duration) -> bool {
        now >= self.at
    }

    /// Doubles the pause, up to `longest`.
    pub(crate) fn handle_failure(&mut self, now: Duration, error: TierError, longest: Duration) {
        let pause = self
            .backoff
            .fail_without_jitter(RETRY_PAUSE_MIN, longest.max(RETRY_PAUSE_MIN));
        (self.at, self.error) = (now.saturating_add(pause), Some(error));
    }

    pub(crate) fn handle(&mut self, now: Duration, done: Result<(), TierError>, longest: Duration) {
        match done {
            Ok(()) => *self = Self::default(),
            Err(error) => self.handle_failure(now, error, longest),
        }
    }
}
