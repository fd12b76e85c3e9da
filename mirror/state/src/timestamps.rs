//! The period of a slow clock in an intent of release 0.3.0, whose batch is rebuilt as it was.

/// A period counts in units of 1024 ms, so that it fits one field of an intent.
const UNIT_BITS: u32 = 10;

/// The times that a slow clock has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowPeriod {
    start: i64,
    length: i64,
}

impl SlowPeriod {
    /// Every encoded period is below this.
    pub(crate) const ENCODED_END: i64 = i64::MIN >> 1;

    pub(crate) const fn encode(self) -> i64 {
        i64::MIN | (self.length << 32) | self.start
    }

    pub(crate) const fn decode(encoded: i64) -> Self {
        Self {
            start: encoded & 0xffff_ffff,
            length: (encoded & i64::MAX) >> 32,
        }
    }

    pub(crate) const fn end_ms(self) -> i64 {
        (self.start + self.length) << UNIT_BITS
    }

    pub(crate) fn contains(self, timestamp: i64) -> bool {
        ((self.start << UNIT_BITS)..self.end_ms()).contains(&timestamp)
    }
}
