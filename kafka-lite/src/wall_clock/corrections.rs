//! The true time of a stored record. Whatever passes records on or shows them asks here.
//!
//! Invariants        1. only a batch with a [`ClockTag`] is corrected, so a producer's own
//!                      timestamp never is.
//!                   2. a timestamp that fits periods with different errors is not changed.
//!                   3. a tagged timestamp counts as right only if its period is known.

use std::ops::RangeInclusive;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::{Deserialize, Serialize};

use super::CLOCK_TOLERANCE_MS;
use crate::order::StableSort;
use crate::serialize::to_postcard;

/// The read-only config under which DescribeConfigs returns [`Corrections::to_text`], if it is
/// requested alone and by name for one topic.
pub const CORRECTIONS_CONFIG: &str = "sluice.clock.corrections";

/// The mark in the header of a batch whose timestamps the broker has set. It names the period of
/// the clock, because a clock that was set back shows the same times twice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockTag(pub u8);

impl ClockTag {
    /// The timestamps are the producer's, or an older release has set them.
    pub const NONE: Self = Self(0);
    /// The broker has set them, in any of its periods.
    pub const UNKNOWN_PERIOD: Self = Self(u8::MAX);
}

/// What is known about the error of a timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Correction {
    /// It is right, or it is a producer's own.
    None,
    /// The true time is this many milliseconds later; negative if the clock was ahead.
    Shift(i64),
    /// The clock may have been wrong, and its error is unknown.
    Unverified,
    /// Like `Unverified`, but weak or conflicting evidence suggests this shift.
    Estimate(i64),
    /// Like `Estimate`, and a confirmation may still arrive. The shift may be 0.
    Pending(i64),
}

impl Correction {
    /// The best known time for a stored timestamp.
    #[must_use]
    pub const fn apply(self, timestamp_ms: i64) -> i64 {
        match self {
            Self::Shift(shift_ms) | Self::Estimate(shift_ms) | Self::Pending(shift_ms) => {
                timestamp_ms.saturating_add(shift_ms)
            }
            Self::None | Self::Unverified => timestamp_ms,
        }
    }

    /// Whether the record is forwarded with the mark that its time is unverified.
    #[must_use]
    pub const fn is_marked(self) -> bool {
        !matches!(self, Self::None | Self::Shift(_))
    }

    /// The correction for a timestamp that fits two periods. Nodes measure a shift separately.
    const fn combine(self, other: Self) -> Self {
        if self.apply(0).abs_diff(other.apply(0)) > CLOCK_TOLERANCE_MS {
            Self::Unverified
        } else if other.is_marked() || matches!(other, Self::None) && !self.is_marked() {
            other
        } else {
            self
        }
    }

    /// The form for readers on the gateway, which has only the variants that 0.4.0 knows.
    const fn for_display(self) -> Self {
        match self {
            Self::Pending(0) => Self::None,
            Self::Estimate(0) => Self::Unverified,
            Self::Estimate(shift_ms) | Self::Pending(shift_ms) => Self::Shift(shift_ms),
            Self::None | Self::Shift(_) | Self::Unverified => self,
        }
    }
}

/// The correction for the timestamps of one period of the clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeriodCorrection {
    /// The tag of the period's batches.
    pub tag: ClockTag,
    /// The times that the clock showed, ms since 1970.
    pub stored_ms: RangeInclusive<i64>,
    /// Their error.
    pub correction: Correction,
}

/// What a node knows about the errors of its clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Corrections {
    /// All periods, also those in which the clock was right, sorted by tag.
    pub periods: Vec<PeriodCorrection>,
    /// The error of the clock before it was set in this boot, or 0. A producer that takes its time
    /// from the gateway has the same error in its timestamps from before 2001.
    pub unset_shift_ms: i64,
}

impl Corrections {
    /// No period is known.
    pub const NONE: Self = Self {
        periods: Vec::new(),
        unset_shift_ms: 0,
    };

    /// The value of [`CORRECTIONS_CONFIG`]: postcard in base64.
    #[must_use]
    pub fn to_text(&self) -> String {
        let mut displayed = self.clone();
        for period in &mut displayed.periods {
            period.correction = period.correction.for_display();
        }
        BASE64.encode(to_postcard(&displayed))
    }

    /// The reverse of [`Self::to_text`].
    #[must_use]
    pub fn from_text(text: &str) -> Option<Self> {
        let mut corrections: Self = postcard::from_bytes(&BASE64.decode(text).ok()?).ok()?;
        corrections
            .periods
            .stable_sort_by_key(|period| period.tag.0);
        Some(corrections)
    }

    /// Whether any timestamp is moved.
    #[must_use]
    pub fn has_shift(&self) -> bool {
        self.periods
            .iter()
            .any(|period| period.correction.apply(0) != 0)
    }

    /// The correction for a timestamp in a batch with this tag.
    #[must_use]
    pub fn find(&self, tag: ClockTag, timestamp_ms: i64) -> Correction {
        if tag == ClockTag::NONE {
            return Correction::None;
        }
        let tags = match tag {
            ClockTag::UNKNOWN_PERIOD => 0..=u8::MAX,
            ClockTag(tag) => tag..=tag,
        };
        let first = self
            .periods
            .partition_point(|period| period.tag.0 < *tags.start());
        let found = (self.periods.iter().skip(first))
            .take_while(|period| tags.contains(&period.tag.0))
            .filter(|period| period.stored_ms.contains(&timestamp_ms))
            .map(|period| period.correction)
            .reduce(Correction::combine);
        // The period is forgotten, or the node that began it has not reported it yet.
        found.unwrap_or(Correction::Pending(0))
    }

    /// The best known time of a record in a batch with this tag, ms since 1970.
    #[must_use]
    pub fn true_time_ms(&self, tag: ClockTag, timestamp_ms: i64) -> i64 {
        self.find(tag, timestamp_ms).apply(timestamp_ms)
    }

    /// The lowest stored timestamp that a record can have whose true time is at least `true_ms`.
    #[must_use]
    pub fn lowest_stored_ms(&self, true_ms: i64) -> i64 {
        let lowest = self.periods.iter().filter_map(|period| {
            let stored_ms = true_ms.saturating_sub(period.correction.apply(0));
            (stored_ms <= *period.stored_ms.end()).then(|| stored_ms.max(*period.stored_ms.start()))
        });
        lowest.fold(true_ms, i64::min).max(0)
    }

    /// One sentence for whoever reads a record with this true time, if the centre may have another
    /// time for it.
    #[must_use]
    pub fn caveat(&self, true_ms: i64) -> Option<&'static str> {
        if (0..super::CLOCK_SET_MS).contains(&true_ms) {
            return Some(
                "times before 2001 come from a clock that was not set; a mirror sends another time \
                 for these records",
            );
        }
        self.periods.iter().find_map(|period| {
            let stored_ms = true_ms.saturating_sub(period.correction.apply(0));
            match period.correction.for_display() {
                _ if !period.stored_ms.contains(&stored_ms) => None,
                Correction::None => None,
                Correction::Shift(_) => Some(
                    "the gateway's clock was wrong, and the times that it stamped are corrected \
                     here; records that were forwarded before the error was known have the \
                     uncorrected time at the centre",
                ),
                Correction::Unverified | Correction::Estimate(_) | Correction::Pending(_) => Some(
                    "the gateway's clock may have been wrong when it stamped some of these \
                     records, and their true time is unknown",
                ),
            }
        })
    }
}
