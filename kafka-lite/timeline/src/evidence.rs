//! The confirmations of one boot, and what they say about a timestamp. All rules are here.
//!
//! 1. A time is judged by the confirmations that cover it, or else by the nearest on each side.
//! 2. If these agree and one is recent enough, it gives the true time.
//! 3. Otherwise the time is marked, and is not moved if any of them says that it is right.
//! 4. Without a confirmation, a step of the clock gives an estimate, which is marked too.

use std::ops::RangeInclusive;

use kafka_lite::order::StableSort;
use kafka_lite::wall_clock::{
    CLOCK_TOLERANCE_MS, Correction, STEP_MIN_MS, WALL_CLOCK_PLAUSIBLE_MS,
};
use serde::{Deserialize, Serialize};

use crate::Sample;
use crate::limits::{
    CENTRE_JITTER_MS, CONFIRMATIONS_MAX, DRIFT_DIVISOR, EXTRAPOLATION_MAX_MS, STEP_AHEAD_MAX_MS,
};

/// Who has told the true time, the most accurate first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Source {
    TimeService,
    Centre(u32),
}

/// A source has shown the same true origin from one reading of the boot clock to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Confirmation {
    pub(crate) source: Source,
    pub(crate) first_ms: i64,
    pub(crate) last_ms: i64,
    pub(crate) origin_ms: i64,
}

impl Confirmation {
    pub(crate) const fn at(source: Source, boot_ms: i64, origin_ms: i64) -> Self {
        Self {
            source,
            first_ms: boot_ms,
            last_ms: boot_ms,
            origin_ms,
        }
    }

    fn distance_ms(&self, boot_ms: i64) -> u64 {
        boot_ms.abs_diff(boot_ms.max(self.first_ms).min(self.last_ms))
    }

    fn gap_ms(&self, other: &Self) -> u64 {
        self.distance_ms(other.first_ms)
            .min(other.distance_ms(self.first_ms))
    }

    pub(crate) fn is_fresh_at(&self, boot_ms: i64) -> bool {
        self.distance_ms(boot_ms) <= EXTRAPOLATION_MAX_MS
    }

    /// Whether drift cannot explain the difference: one is wrong, or the machine was paused.
    fn contradicts(&self, other: &Self) -> bool {
        let drift_ms = self.gap_ms(other).div_euclid(DRIFT_DIVISOR);
        self.origin_ms.abs_diff(other.origin_ms) > CLOCK_TOLERANCE_MS + drift_ms
    }

    /// What must be added to a clock with this origin; 0 if the source cannot tell it from its own.
    fn shift_ms(&self, origin_ms: i64) -> i64 {
        let accuracy_ms = match self.source {
            // Each of the two origins ignores small steps.
            Source::TimeService => 2 * STEP_MIN_MS,
            Source::Centre(_) => CLOCK_TOLERANCE_MS,
        };
        if self.origin_ms.abs_diff(origin_ms) < accuracy_ms {
            return 0;
        }
        self.origin_ms.saturating_sub(origin_ms)
    }
}

/// A run of the wall clock without a step.
#[derive(Clone, Debug)]
pub(crate) struct Stretch {
    pub(crate) origin_ms: i64,
    pub(crate) boot_ms: RangeInclusive<i64>,
}

impl Stretch {
    /// Assumes that whoever set the clock last knew the time.
    fn shift_by_step_ms(&self, now: Sample) -> i64 {
        let shift_ms = now.origin_ms().saturating_sub(self.origin_ms);
        let was_set =
            self.origin_ms.saturating_add(*self.boot_ms.start()) >= WALL_CLOCK_PLAUSIBLE_MS;
        let is_plausible =
            now.wall_ms >= WALL_CLOCK_PLAUSIBLE_MS && (!was_set || shift_ms <= STEP_AHEAD_MAX_MS);
        if is_plausible && shift_ms.unsigned_abs() >= STEP_MIN_MS {
            shift_ms
        } else {
            0
        }
    }
}

/// The confirmations of this boot. Those of one source are in order and do not overlap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Evidence {
    confirmations: Vec<Confirmation>,
    /// Confirmations before this reading of the boot clock have been dropped.
    complete_from_ms: Option<i64>,
}

impl Evidence {
    pub(crate) const fn is_empty(&self) -> bool {
        self.confirmations.is_empty()
    }

    /// Adds a single reading, unless a later one of its source is known. Returns whether it shows a
    /// new origin.
    pub(crate) fn add(&mut self, reading: Confirmation) -> bool {
        let jitter_ms = match reading.source {
            Source::TimeService => STEP_MIN_MS,
            Source::Centre(_) => CENTRE_JITTER_MS,
        };
        if let Some(latest) = self
            .confirmations
            .iter_mut()
            .rfind(|known| known.source == reading.source)
        {
            if reading.last_ms < latest.last_ms {
                return false;
            }
            if latest.origin_ms.abs_diff(reading.origin_ms) < jitter_ms {
                latest.last_ms = reading.last_ms;
                return false;
            }
        }
        self.confirmations.push(reading);
        if self.confirmations.len() > CONFIRMATIONS_MAX {
            self.confirmations.stable_sort_by_key(|known| known.last_ms);
            self.confirmations.remove(0);
            self.complete_from_ms = self.confirmations.iter().map(|known| known.first_ms).min();
        }
        true
    }

    /// Whether any source has shown this origin recently.
    pub(crate) fn shows(&self, origin_ms: i64, boot_ms: i64) -> bool {
        let mut fresh = self
            .confirmations
            .iter()
            .filter(|known| known.is_fresh_at(boot_ms));
        fresh.any(|known| known.origin_ms.abs_diff(origin_ms) < CENTRE_JITTER_MS)
    }

    /// The origin of the centre's clock that was read last.
    pub(crate) fn centre_origin_ms(&self) -> Option<i64> {
        let centres = self
            .confirmations
            .iter()
            .filter(|known| known.source != Source::TimeService);
        Some(centres.max_by_key(|known| known.last_ms)?.origin_ms)
    }

    /// The start of a stretch, and each later time in it at which [`Self::judge`] may change.
    pub(crate) fn boundaries(&self, stretch: &Stretch) -> Vec<i64> {
        let mut boundaries = Vec::from_iter(self.complete_from_ms);
        for known in &self.confirmations {
            for distance_ms in [0, EXTRAPOLATION_MAX_MS] {
                boundaries.push(known.first_ms.saturating_sub_unsigned(distance_ms));
                boundaries.push(known.last_ms.saturating_add_unsigned(distance_ms + 1));
            }
        }
        boundaries.retain(|boot_ms| stretch.boot_ms.contains(boot_ms));
        boundaries.push(*stretch.boot_ms.start());
        boundaries.stable_sort();
        boundaries
    }

    /// The error of the wall clock at one reading of the boot clock.
    pub(crate) fn judge(&self, stretch: &Stretch, boot_ms: i64, now: Sample) -> Correction {
        if self
            .complete_from_ms
            .is_some_and(|from_ms| boot_ms < from_ms)
        {
            return Correction::Unverified;
        }
        let relevant = self.relevant(stretch, boot_ms);
        let nearest = relevant
            .iter()
            .min_by_key(|known| (known.distance_ms(boot_ms), known.source));
        let Some(nearest) = nearest else {
            return Correction::Pending(stretch.shift_by_step_ms(now));
        };
        let shift_ms = nearest.shift_ms(stretch.origin_ms);
        let has_conflict = relevant.iter().any(|known| known.contradicts(nearest));
        let is_enclosed = relevant.iter().any(|known| {
            (known.last_ms < boot_ms) != (nearest.last_ms < boot_ms)
                && known.origin_ms.abs_diff(nearest.origin_ms) <= CLOCK_TOLERANCE_MS
        });
        // The boot clock stops in a paused machine, so a later step ahead may be the right one.
        let may_follow_pause = shift_ms < 0
            && relevant
                .iter()
                .all(|known| known.last_ms < *stretch.boot_ms.start());
        if !has_conflict && !may_follow_pause && (is_enclosed || nearest.is_fresh_at(boot_ms)) {
            return if shift_ms == 0 {
                Correction::None
            } else {
                Correction::Shift(shift_ms)
            };
        }
        let may_be_right = relevant
            .iter()
            .any(|known| known.shift_ms(stretch.origin_ms) == 0);
        let estimate_ms = if may_be_right { 0 } else { shift_ms };
        if relevant.iter().all(|known| known.last_ms < boot_ms) {
            Correction::Pending(estimate_ms)
        } else {
            Correction::Estimate(estimate_ms)
        }
    }

    /// The confirmations that bear on a time.
    fn relevant(&self, stretch: &Stretch, boot_ms: i64) -> Vec<Confirmation> {
        let mut relevant = self.nearest_of_each_source(boot_ms);
        // A centre whose clock has jumped cannot move a time against its own earlier readings.
        for known in relevant.clone() {
            if known.source != Source::TimeService && known.shift_ms(stretch.origin_ms) != 0 {
                let first = self
                    .confirmations
                    .iter()
                    .find(|first| first.source == known.source && first.is_fresh_at(boot_ms));
                relevant.extend(
                    first.filter(|first| {
                        first.last_ms < known.first_ms && first.contradicts(&known)
                    }),
                );
            }
        }
        // While a time service keeps the clock, only a reading during that time can dispute it.
        let service = relevant
            .iter()
            .copied()
            .find(|known| known.source == Source::TimeService && known.distance_ms(boot_ms) == 0);
        if let Some(service) = service {
            relevant.retain(|known| known.gap_ms(&service) == 0);
        }
        // A step that is confirmed supersedes what was known before it.
        let confirms_step = |known: &Confirmation| {
            stretch.boot_ms.contains(&known.first_ms) && known.shift_ms(stretch.origin_ms) == 0
        };
        if relevant.iter().any(confirms_step) {
            relevant.retain(|known| known.last_ms >= *stretch.boot_ms.start());
        }
        // A source that has fallen silent does not dispute its successor for ever.
        if relevant
            .iter()
            .any(|known| known.first_ms <= boot_ms && known.is_fresh_at(boot_ms))
        {
            relevant.retain(|known| known.first_ms > boot_ms || known.is_fresh_at(boot_ms));
        }
        relevant
    }

    /// Of each source, the confirmation that covers a time, or else the nearest on each side.
    fn nearest_of_each_source(&self, boot_ms: i64) -> Vec<Confirmation> {
        let mut nearest: Vec<Confirmation> = Vec::new();
        for next in &self.confirmations {
            if next.first_ms <= boot_ms {
                nearest.retain(|known| known.source != next.source);
            }
            if !nearest
                .iter()
                .any(|known| known.source == next.source && known.last_ms >= boot_ms)
            {
                nearest.push(*next);
            }
        }
        nearest
    }
}
