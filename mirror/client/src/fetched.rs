//! The records in the centre's response to a fetch of one partition.

use std::time::Duration;

use kafka_lite::api::fetch::FetchResponse;
use kafka_lite::api::list_offsets::{ListOffsetsPartitionResponse, ListOffsetsResponse};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::fetch_outcome::FetchOutcome;
use kafka_lite::record_batch::{BatchHeader, BatchView, DecompressLimits, Record};
use mirror_policy::limits::{RETRY_PAUSE, THROTTLE_MAX};

/// What a lane or a query reports while [`is_withheld`] holds.
pub const WITHHELD: &str =
    "the centre returns no records for a fetch; it may be throttling, or reading tiered storage";

/// Whether a response says nothing about the records at `offset`.
pub fn is_withheld(response: &FetchResponse<'_>, offset: i64) -> bool {
    FetchOutcome::of_single(response, offset) == FetchOutcome::Withheld
}

/// The pause that a response asks for (KIP-219).
pub fn throttle_time(throttle_time_ms: i32) -> Duration {
    Duration::from_millis(u64::try_from(throttle_time_ms).unwrap_or(0)).min(THROTTLE_MAX)
}

/// The pause before a fetch is repeated whose records were withheld `count` times in a row.
pub fn withheld_pause(response: &FetchResponse<'_>, count: u32) -> Duration {
    let (first, longest) = RETRY_PAUSE;
    let pause = first.saturating_mul(2_u32.saturating_pow(count.saturating_sub(1)));
    (pause.min(longest)).max(throttle_time(response.throttle_time_ms))
}

/// Calls `visit` with each record from `offset` on, markers included, until it returns false.
/// Returns where the next fetch starts.
///
/// # Errors
/// The centre's, `OffsetNotAvailable` if there are no records, or `CorruptMessage` for a
/// batch that cannot be read.
pub fn visit_records(
    response: &FetchResponse<'_>,
    offset: i64,
    mut visit: impl FnMut(&BatchHeader, &Record<'_>) -> bool,
) -> Result<i64, ErrorCode> {
    let bytes = match FetchOutcome::of_single(response, offset) {
        FetchOutcome::Records(bytes) => bytes,
        FetchOutcome::End | FetchOutcome::Withheld => return Err(ErrorCode::OffsetNotAvailable),
        FetchOutcome::Refused(code) => return Err(code),
    };
    let mut rest: &[u8] = &bytes;
    let (mut next, mut scratch) = (offset, Vec::new());
    // The last batch may be incomplete.
    while let Ok(Some((view, after))) = BatchView::split_first(rest) {
        let records = view.records(&DecompressLimits::default(), &mut scratch);
        for record in records.map_err(|_| ErrorCode::CorruptMessage)? {
            let record = record.map_err(|_| ErrorCode::CorruptMessage)?;
            if record.offset >= offset && !visit(view.header(), &record) {
                return Ok(record.offset.saturating_add(1));
            }
        }
        (next, rest) = (view.header().next_offset(), after);
    }
    (next > offset)
        .then_some(next)
        .ok_or(ErrorCode::CorruptMessage)
}

/// The base offset of the first batch.
pub fn first_offset(response: &FetchResponse<'_>) -> Option<i64> {
    first_header(response).map(|header| header.base_offset)
}

/// Whether a Sluice centre says that it has lost the fetched offset.
pub fn is_lost(response: &FetchResponse<'_>, offset: i64) -> bool {
    first_header(response).is_some_and(|one| one.is_placeholder() && one.base_offset <= offset)
}

/// The header of the first batch.
pub fn first_header(response: &FetchResponse<'_>) -> Option<BatchHeader> {
    let bytes = response.first_partition()?.records.as_ref()?.contiguous();
    let (view, _) = BatchView::split_first(bytes.as_ref()).ok()??;
    Some(*view.header())
}

/// The offset in a response about one partition.
///
/// # Errors
/// The centre's.
pub fn listed_offset(response: &ListOffsetsResponse<'_>) -> Result<i64, ErrorCode> {
    let mut partitions = response.topics.iter().flat_map(|one| &one.partitions);
    offset_of(partitions.next())
}

/// The offset of a partition, which a response may have omitted.
///
/// # Errors
/// The centre's.
pub fn offset_of(partition: Option<&ListOffsetsPartitionResponse>) -> Result<i64, ErrorCode> {
    let partition = partition.ok_or(ErrorCode::UnknownServerError)?;
    succeeded(partition.error_code)?;
    partition.offset.ok_or(ErrorCode::OffsetNotAvailable)
}

fn succeeded(code: ErrorCode) -> Result<(), ErrorCode> {
    code.is_none().then_some(()).ok_or(code)
}
