//! Chooses the reads of a pass over the log, which collects the records at given offsets.
//!
//! A read at a new place costs a lookup and at least one batch. So a pass reads straight through
//! where the records are close together, and reads single batches where they are not.

use std::ops::Range;

/// The bytes between two records that cost no more than a lookup.
const GAP_BYTES_MAX: u64 = 16 * 1024;

/// The next read of a pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PassRead {
    /// The batch of the record at this offset.
    Single(i64),
    /// Many batches, from the offset at which the last read has ended.
    Continued(i64),
}

impl PassRead {
    /// The read for the offset `wanted`, after one that has covered `offsets` with `log_bytes`.
    ///
    /// Compaction removes offsets, so only the last read can tell what a gap between them costs.
    #[must_use]
    pub fn after(offsets: Range<i64>, log_bytes: usize, wanted: i64) -> Self {
        let gap_bytes = (log_bytes as u64)
            .saturating_mul(wanted.abs_diff(offsets.end))
            .div_euclid(offsets.end.abs_diff(offsets.start).max(1));
        match !offsets.is_empty() && gap_bytes <= GAP_BYTES_MAX {
            true => Self::Continued(offsets.end),
            false => Self::Single(wanted),
        }
    }

    /// Where it begins.
    #[must_use]
    pub const fn offset(self) -> i64 {
        let (Self::Single(offset) | Self::Continued(offset)) = self;
        offset
    }
}

#[cfg(test)]
mod tests {
    use super::PassRead::{self, Continued, Single};

    #[test]
    fn a_pass_reads_through_short_gaps_and_seeks_over_long_ones() {
        assert_eq!(PassRead::after(0..80, 8000, 80), Continued(80));
        assert_eq!(PassRead::after(0..80, 8000, 200), Continued(80));
        assert_eq!(PassRead::after(0..80, 8000, 5000), Single(5000));
    }

    #[test]
    fn offsets_that_compaction_has_removed_are_no_distance() {
        assert_eq!(PassRead::after(0..8000, 8000, 20_000), Continued(8000));
    }

    #[test]
    fn an_empty_read_is_not_repeated() {
        assert_eq!(PassRead::after(80..80, 0, 90), Single(90));
    }
}
