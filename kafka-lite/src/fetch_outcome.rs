//! What the response to a fetch says about one partition. Every client of ours reads it here.

use std::borrow::Cow;

use crate::api::fetch::{FetchResponse, PartitionData};
use crate::error_code::ErrorCode;

/// The result of a fetch for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FetchOutcome<'a> {
    /// Batches, of which the last may be cut off. They are never empty.
    Records(Cow<'a, [u8]>),
    /// There is nothing to read at the fetched offset yet.
    End,
    /// No error, no records, and no proof that there are none: the fetch must be repeated.
    ///
    /// A throttled fetch is empty (KIP-219), and so is one that an object store has not served in
    /// time (KIP-405), or whose bytes other partitions have used. Compaction is no explanation,
    /// because it keeps the last batch that it has cleaned.
    Withheld,
    /// The error of the response, or else that of the partition.
    Refused(ErrorCode),
}

impl<'a> FetchOutcome<'a> {
    /// Reads a `partition` of `response`, which was fetched from `offset`. It is `None` if the
    /// response omits it. With `is_read_committed`, an open transaction is an end too.
    #[must_use]
    pub fn of(
        response: &FetchResponse<'_>,
        partition: Option<&'a PartitionData<'_>>,
        offset: i64,
        is_read_committed: bool,
    ) -> Self {
        if !response.error_code.is_none() {
            return Self::Refused(response.error_code);
        }
        let Some(partition) = partition else {
            return Self::Withheld;
        };
        if !partition.error_code.is_none() {
            return Self::Refused(partition.error_code);
        }
        if let Some(records) = &partition.records
            && records.byte_count() > 0
        {
            return Self::Records(records.contiguous());
        }
        let ends = partition.readable_end(is_read_committed)..=partition.high_watermark;
        if ends.contains(&offset) && response.throttle_time_ms <= 0 {
            return Self::End;
        }
        Self::Withheld
    }

    /// As [`Self::of`], for a fetch of a single partition up to its high watermark.
    #[must_use]
    pub fn of_single(response: &'a FetchResponse<'_>, offset: i64) -> Self {
        Self::of(response, response.first_partition(), offset, false)
    }
}

impl<'a> FetchResponse<'a> {
    /// The partition of a fetch that has named only one.
    #[must_use]
    pub fn first_partition(&self) -> Option<&PartitionData<'a>> {
        let mut topics = self.responses.iter();
        topics.find_map(|topic| topic.partitions.first())
    }
}

impl PartitionData<'_> {
    /// The first offset that the reader does not get. It is negative if the broker has not said.
    #[must_use]
    pub const fn readable_end(&self, is_read_committed: bool) -> i64 {
        if is_read_committed && self.last_stable_offset >= 0 {
            return self.last_stable_offset;
        }
        self.high_watermark
    }
}

#[cfg(test)]
mod tests {
    use super::{FetchOutcome, FetchResponse, PartitionData};

    #[test]
    fn an_empty_response_is_the_end_only_if_it_proves_that() {
        for (high_watermark, last_stable_offset, throttle_time_ms, is_committed, expected) in [
            (5, 5, 0, false, FetchOutcome::End),
            (9, 5, 0, true, FetchOutcome::End),
            (9, 5, 0, false, FetchOutcome::Withheld),
            (9, -1, 0, true, FetchOutcome::Withheld),
            (5, 5, 10, false, FetchOutcome::Withheld),
            (4, 4, 0, false, FetchOutcome::Withheld),
            (-1, -1, 0, false, FetchOutcome::Withheld),
        ] {
            let response = FetchResponse {
                throttle_time_ms,
                ..FetchResponse::default()
            };
            let partition = PartitionData {
                high_watermark,
                last_stable_offset,
                ..PartitionData::default()
            };
            let outcome = FetchOutcome::of(&response, Some(&partition), 5, is_committed);
            assert_eq!(outcome, expected, "{partition:?}");
            let omitted = FetchOutcome::of_single(&response, 5);
            assert_eq!(omitted, FetchOutcome::Withheld);
        }
    }
}
