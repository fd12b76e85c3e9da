//! The true time of a stored record. Whatever passes records on or shows them asks here.
//!
//! Invariants        1. only a batch with a [`ClockTag`] is corrected, so a producer's own
//!                      timestamp never is.
//!                   2. a timestamp that fits periods with different errors is not changed.
//!                   3. a provisional timestamp counts as right only if its period is known.

use std::ops::RangeInclusive;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::{Deserialize, Serialize};

use super::timeline::STEP_MIN_MS;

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

    /// The tags of periods on whose time the cluster has agreed, and of those of a single node.
    const AGREED: RangeInclusive<u8> = 1..=158;
    /// The tags of periods before that agreement.
    const PROVISIONAL: RangeInclusive<u8> = 159..=254;

    pub(super) fn of_period(id: u64, is_agreed: bool) -> Self {
        let tags = match is_agreed {
            true => Self::AGREED,
            false => Self::PROVISIONAL,
        };
        let index = id.rem_euclid(u64::from(tags.end() - tags.start()) + 1);
        Self(tags.start() + u8::try_from(index).unwrap_or(0))
    }

    pub(super) fn is_provisional(self) -> bool {
        Self::PROVISIONAL.contains(&self.0)
    }
}

/// What is known about the error of a timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Correction {
    /// Nothing shows that it is wrong.
    None,
    /// The true time is this many milliseconds later; negative if the clock was ahead.
    Shift(i64),
    /// The clock may have been wrong, and its error is unknown.
    Unverified,
}

impl Correction {
    /// The best known time for a stored timestamp.
    #[must_use]
    pub const fn apply(self, timestamp_ms: i64) -> i64 {
        match self {
            Self::Shift(shift_ms) => timestamp_ms.saturating_add(shift_ms),
            Self::None | Self::Unverified => timestamp_ms,
        }
    }

    /// The correction for a timestamp that fits two periods. Nodes measure a shift separately.
    fn combine(self, other: Self) -> Self {
        match (self, other) {
            (Self::None, Self::None) => Self::None,
            (Self::Shift(first_ms), Self::Shift(second_ms))
                if first_ms.abs_diff(second_ms) < STEP_MIN_MS =>
            {
                other
            }
            _ => Self::Unverified,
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

/// What a node knows about the errors of its clock. Empty while none is known and no period is
/// provisional.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Corrections {
    /// All periods, also those in which the clock was right.
    pub periods: Vec<PeriodCorrection>,
    /// The error of the clock before it was set in this boot, or 0. A producer that takes its time
    /// from the gateway has the same error in its timestamps from before 2001.
    pub unset_shift_ms: i64,
}

impl Corrections {
    /// No error is known.
    pub const NONE: Self = Self {
        periods: Vec::new(),
        unset_shift_ms: 0,
    };

    /// The value of [`CORRECTIONS_CONFIG`]: postcard in base64.
    #[must_use]
    pub fn to_text(&self) -> String {
        BASE64.encode(postcard::to_allocvec(self).unwrap_or_default())
    }

    /// The reverse of [`Self::to_text`].
    #[must_use]
    pub fn from_text(text: &str) -> Option<Self> {
        postcard::from_bytes(&BASE64.decode(text).ok()?).ok()
    }

    /// The correction for a timestamp in a batch with this tag.
    #[must_use]
    pub fn find(&self, tag: ClockTag, timestamp_ms: i64) -> Correction {
        if tag == ClockTag::NONE {
            return Correction::None;
        }
        let containing = || {
            let periods = self.periods.iter();
            periods.filter(move |period| period.stored_ms.contains(&timestamp_ms))
        };
        let tagged = containing().filter(|period| period.tag == tag);
        if let Some(correction) =
            (tagged.map(|period| period.correction)).reduce(Correction::combine)
        {
            return correction;
        }
        if tag.is_provisional() {
            return Correction::Unverified;
        }
        // A message may be stamped before a step and put into a batch after it.
        let is_any_period = tag == ClockTag::UNKNOWN_PERIOD;
        let is_known = is_any_period || self.periods.iter().any(|period| period.tag == tag);
        let candidates = containing().map(|period| match period.correction {
            // Another node may have used the agreed time during that period.
            Correction::Shift(_) if period.tag.is_provisional() && !is_any_period => {
                Correction::Unverified
            }
            Correction::None | Correction::Shift(_) | Correction::Unverified => period.correction,
        });
        let combined = candidates.reduce(Correction::combine);
        combined.filter(|_| is_known).unwrap_or(Correction::None)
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
            match period.correction {
                _ if !period.stored_ms.contains(&stored_ms) => None,
                Correction::None => None,
                Correction::Shift(_) => Some(
                    "the gateway's clock was wrong, and the times that it stamped are corrected \
                     here; records that were forwarded before the error was known have the \
                     uncorrected time at the centre",
                ),
                Correction::Unverified => Some(
                    "the gateway's clock may have been wrong when it stamped some of these \
                     records, and their true time is unknown",
                ),
            }
        })
    }
}
