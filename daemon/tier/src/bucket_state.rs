//! What the process knows of its bucket. All shards share it, because a shard may learn nothing by
//! itself: its uploads wait for the claim, which shard 0 makes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{LazyLock, Mutex, MutexGuard};
use std::time::Duration;

use daemon_runtime::lock::lock;
use tier::TierError;
use tier::silence::Silence;

use crate::limits::LINK_PATIENCE;

static STATE: LazyLock<Mutex<BucketState>> = LazyLock::new(Mutex::default);

/// Replicas ask for this with their holds, so it needs no mutex.
static IS_FENCED: AtomicBool = AtomicBool::new(false);

/// Times are those of the shards' common clock.
#[derive(Default)]
pub(crate) struct BucketState {
    /// Why the site is not this broker's, as of the last verification.
    fenced: Option<TierError>,
    /// Why the last request failed.
    pub(crate) error: Option<TierError>,
    /// Since when background requests have been waiting for the link.
    pub(crate) waiting_since: Option<Duration>,
    pub(crate) silence: Silence,
}

pub(crate) fn get() -> MutexGuard<'static, BucketState> {
    lock(&STATE)
}

pub(crate) fn is_fenced() -> bool {
    IS_FENCED.load(Ordering::Relaxed)
}

impl BucketState {
    pub(crate) fn fenced(&self) -> Option<&TierError> {
        self.fenced.as_ref()
    }

    pub(crate) fn set_fenced(&mut self, error: Option<TierError>) {
        IS_FENCED.store(error.is_some(), Ordering::Relaxed);
        self.fenced = error;
    }

    /// Why no upload can succeed.
    pub(crate) fn failure(&self) -> Option<&TierError> {
        self.fenced().or(self.error.as_ref())
    }

    /// Whether the limits of the link have held uploads back for long.
    pub(crate) fn is_held_back(&self, now: Duration) -> bool {
        self.waiting_since
            .is_some_and(|since| now >= since + LINK_PATIENCE)
    }
}
