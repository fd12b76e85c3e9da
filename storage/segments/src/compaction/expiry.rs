//! When the tombstones and transaction markers in the clean part of a log need another round.

use super::plan::CompactionRules;
use crate::retention::WallClock;

/// The time of that round for a log that has none of them.
const NO_EXPIRY_MS: i64 = i64::MAX;

/// The first and the last delete horizon that a round has left in the future.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Horizons(Option<(i64, i64)>);

impl Horizons {
    pub(super) fn add(&mut self, horizon_ms: Option<i64>, clock: WallClock) {
        if let Some(ms) = horizon_ms.filter(|ms| *ms > clock.now_ms) {
            let (first, last) = self.0.unwrap_or((ms, ms));
            self.0 = Some((first.min(ms), last.max(ms)));
        }
    }

    /// Each round rewrites the log, so horizons within a quarter of `delete.retention.ms` share
    /// one. `None` without a clock, since the round has then set no horizons.
    pub(super) fn next_round_ms(self, rules: &CompactionRules, clock: WallClock) -> Option<i64> {
        let earliest_ms = clock
            .now_ms
            .saturating_add_unsigned(rules.delete_retention_ms >> 2);
        let due_ms = self.0.map(|(first, last)| earliest_ms.clamp(first, last));
        clock
            .is_synchronised
            .then(|| due_ms.unwrap_or(NO_EXPIRY_MS))
    }
}
