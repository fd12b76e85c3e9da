//! The rule for timestamps that an intent stores, so that its batch is rebuilt as it was.

use mirror_policy::time::Now;

/// Stands for the wall clock in the intent of a batch without timestamps.
const OMITTED_MS: i64 = -2;

/// What becomes of the timestamps of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timestamps {
    /// They stay: the wall clock is not set, nothing is known.
    Keep,
    /// Only from releases up to 0.8.0: those of a clock that was never set are corrected, those
    /// ahead of this wall clock, ms, are set to it.
    Clamp(i64),
    /// Like `Clamp`, but this wall clock may be slow: those ahead of it stay if they are plausible.
    KeepAhead(i64),
    /// Only from release 0.3.0: those in this period are shifted. For the others it is `KeepAhead`
    /// at the shifted end.
    Shift(SlowPeriod),
    /// Only from releases up to 0.4.0: they are all left out, Kafka's -1.
    Omit,
}

impl Timestamps {
    /// As an intent says it; see `docs/formats/mirror-state.md`.
    #[must_use]
    pub const fn from_built_ms(built_ms: i64) -> Self {
        match built_ms {
            0.. => Self::Clamp(built_ms),
            OMITTED_MS => Self::Omit,
            -1 => Self::Keep,
            _ if built_ms < SlowPeriod::ENCODED_END => Self::Shift(SlowPeriod::decode(built_ms)),
            _ => Self::KeepAhead(built_ms.saturating_neg()),
        }
    }

    /// For an intent: the wall clock of the building, or what stands for it.
    #[must_use]
    pub const fn built_ms(self) -> i64 {
        match self {
            Self::Keep => -1,
            Self::Clamp(built_ms) => built_ms,
            Self::KeepAhead(built_ms) => built_ms.saturating_neg(),
            Self::Shift(period) => period.encode(),
            Self::Omit => OMITTED_MS,
        }
    }

    /// The rule for a batch that is built at this corrected time.
    pub const fn at(now: &Now) -> Self {
        if now.is_synchronised {
            Self::KeepAhead(now.wall_ms)
        } else {
            Self::Keep
        }
    }

    /// The time of the building, if the rule has one.
    pub const fn present_ms(self) -> Option<i64> {
        match self {
            Self::Clamp(built_ms) | Self::KeepAhead(built_ms) => Some(built_ms),
            Self::Keep | Self::Shift(_) | Self::Omit => None,
        }
    }
}

/// A period counts in units of 1024 ms, so that it fits one field of an intent.
const UNIT_BITS: u32 = 10;

/// The times that a slow clock has shown, in an intent of release 0.3.0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowPeriod {
    start: i64,
    length: i64,
}

impl SlowPeriod {
    /// Every encoded period is below this.
    const ENCODED_END: i64 = i64::MIN >> 1;

    const fn encode(self) -> i64 {
        i64::MIN | (self.length << 32) | self.start
    }

    const fn decode(encoded: i64) -> Self {
        Self {
            start: encoded & 0xffff_ffff,
            length: (encoded & i64::MAX) >> 32,
        }
    }

    /// Its exclusive end, in ms since 1970.
    pub const fn end_ms(self) -> i64 {
        (self.start + self.length) << UNIT_BITS
    }

    /// Whether a timestamp is in it.
    pub fn contains(self, timestamp: i64) -> bool {
        ((self.start << UNIT_BITS)..self.end_ms()).contains(&timestamp)
    }
}
