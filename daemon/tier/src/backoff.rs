//! Pauses after failures.

use std::time::Duration;

use daemon_node::shard::Shard;
use mirror_policy::refusal::Turns;
use storage_segments::disk::Clock;
use tier::TierError;

use crate::TierService;
use crate::limits::{BACKOFF_MAX, BACKOFF_MIN, REFUSED_ATTEMPT_BYTES};

/// A random number.
pub(crate) fn random() -> u64 {
    let (high, low) = uuid::Uuid::new_v4().as_u64_pair();
    high ^ low
}

/// When something that has failed may be tried again.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Backoff {
    pauses: kafka_lite::backoff::Backoff,
    refusals: Refusals,
    until: Duration,
}

/// Spaces the attempts that the store keeps refusing.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Refusals {
    turns: Turns,
    /// The shard's count of requests at the last failure.
    requests: u64,
}

impl Refusals {
    /// The time of the next attempt. `None` for another error, or if no request was sent.
    pub(crate) fn take_turn(&mut self, shard: &Shard, error: &TierError) -> Option<Duration> {
        let requests = shard.service::<TierService>().counters.requests();
        let has_sent = std::mem::replace(&mut self.requests, requests) != requests;
        (has_sent && error.is_refusal())
            .then(|| self.turns.take(shard.clock().now(), REFUSED_ATTEMPT_BYTES))
    }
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
            .fail(&mut daemon_outbound::jitter(), BACKOFF_MIN, longest);
        self.until = shard.clock().now() + pause;
    }

    /// The same, with longer pauses during a standing refusal.
    pub(crate) fn handle_error(&mut self, shard: &Shard, error: &TierError) {
        self.handle_failure(shard);
        let turn = self.refusals.take_turn(shard, error);
        self.until = self.until.max(turn.unwrap_or_default());
    }

    /// What is left of the pause; `None` if it is over.
    pub(crate) fn left(&self, shard: &Shard) -> Option<Duration> {
        self.until.checked_sub(shard.clock().now())
    }
}
