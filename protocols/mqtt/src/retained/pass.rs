//! Chooses the reads of a pass over the log, which collects the records at given offsets.
//!
//! A read at a new place costs at least one batch. So a pass reads straight through where the
//! records are close together, and reads single batches where they are not.

use std::ops::Range;

/// The average bytes between two records that cost no more than a read of a single batch.
const GAP_BYTES_MAX: u64 = 12 * 1024;

/// The records over which that average is taken: a long read pays off only if it finds many.
const AVERAGED_RECORDS: usize = 16;

/// The next read of a pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PassRead {
    /// The batch of the record at this offset.
    Single(i64),
    /// Many batches, from the offset at which the last read has ended.
    Continued(i64),
}

impl PassRead {
    /// The read for the rising offsets that are still `wanted`, after one that has covered
    /// `offsets` with `log_bytes`. `None` if none is wanted.
    ///
    /// Compaction removes offsets, so only the last read can tell what a gap between them costs.
    #[must_use]
    pub fn after(offsets: Range<i64>, log_bytes: usize, wanted: &[i64]) -> Option<Self> {
        let next = wanted.get(..AVERAGED_RECORDS).unwrap_or(wanted);
        let (first, last) = (next.first()?, next.last()?);
        let span_bytes = (log_bytes as u64)
            .saturating_mul(last.abs_diff(offsets.end))
            .div_euclid(offsets.end.abs_diff(offsets.start).max(1));
        let is_dense =
            next.len() == AVERAGED_RECORDS && span_bytes <= GAP_BYTES_MAX * AVERAGED_RECORDS as u64;
        Some(match is_dense && !offsets.is_empty() {
            true => Self::Continued(offsets.end),
            false => Self::Single(*first),
        })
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

    fn offsets(first: i64, step: i64, count: i64) -> Vec<i64> {
        (0..count).map(|number| first + number * step).collect()
    }

    #[test]
    fn a_pass_reads_through_many_close_records_and_seeks_to_others() {
        let after = |wanted: Vec<i64>| PassRead::after(0..80, 8000, &wanted);
        assert_eq!(after(offsets(80, 1, 16)), Some(Continued(80)));
        assert_eq!(after(offsets(200, 100, 1000)), Some(Continued(80)));
        assert_eq!(after(offsets(5000, 1, 16)), Some(Single(5000)));
        assert_eq!(after(offsets(81, 500, 16)), Some(Single(81)));
        assert_eq!(after(offsets(81, 1, 2)), Some(Single(81)));
        assert_eq!(after(Vec::new()), None);
    }

    #[test]
    fn offsets_that_compaction_has_removed_are_no_distance() {
        let read = PassRead::after(0..8000, 8000, &offsets(20_000, 5000, 16));
        assert_eq!(read, Some(Continued(8000)));
    }

    #[test]
    fn an_empty_read_is_not_repeated() {
        let read = PassRead::after(80..80, 0, &offsets(90, 1, 16));
        assert_eq!(read, Some(Single(90)));
    }
}
