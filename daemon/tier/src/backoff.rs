//! Pauses after failures.

use std::time::Duration;

use node::shard::Shard;
use storage::disk::Clock;

use crate::limits::{BACKOFF_MAX, BACKOFF_MIN};

/// A random number.
pub(crate) fn random() -> u64 {
    let (high, low) = uuid::Uuid::new_v4().as_u64_pair();
    high ^ low
}

/// When something that has failed may be tried again.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Backoff {
    pauses: kafka_lite::backoff::Backoff,
    until: Duration,
}

impl Backoff {
    /// Doubles the pause. With jitter, so that a fleet does not return to a store all at once.
    pub(crate) fn handle_failure(&mut self, shard: &Shard) {
        let longest = shard
            .config()
            .tier
            .upload_interval
            .clamp(BACKOFF_MAX.0, BACKOFF_MAX.1);
        let pause = self
            .pauses
            .fail(&mut outbound::jitter(), BACKOFF_MIN, longest);
        self.until = shard.clock().now() + pause;
    }

    /// What is left of the pause; `None` if it is over.
    pub(crate) fn left(&self, shard: &Shard) -> Option<Duration> {
        self.until.checked_sub(shard.clock().now())
    }
}
