//! A limit on bytes or messages per second.
//!
//! Invariants        1. over any second, at most the rate and one more spending pass.

use std::time::Duration;

/// The limit, and how much of it is spent.
#[derive(Debug)]
pub struct Rate {
    /// `None` is unlimited.
    pub per_second: Option<u64>,
    /// The rate is kept when nothing is sent before this time.
    pub clear_at: Duration,
}

impl Rate {
    /// A limit of which nothing is spent. `None` and 0 are unlimited.
    pub fn new(per_second: Option<u64>) -> Self {
        Self {
            per_second: per_second.filter(|rate| *rate > 0),
            clear_at: Duration::ZERO,
        }
    }

    /// Counts what leaves at `now`.
    pub fn spend(&mut self, now: Duration, amount: u64) {
        if let Some(rate) = self.per_second {
            let micros = amount.saturating_mul(1_000_000).div_ceil(rate);
            self.clear_at = self.clear_at.max(now) + Duration::from_micros(micros);
        }
    }
}
