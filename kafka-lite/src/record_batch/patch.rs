//! The header fields that belong to the broker, rewritten in place.
//!
//! What it is        base offset and leader epoch (outside the CRC), and the timestamp fields
//!                   (inside it, so that the CRC is computed anew).
//! What it is not    a check: callers have checked the batch before.
//! Source            Kafka 4.3 `DefaultRecordBatch.setLastOffset`, `setMaxTimestamp`,
//!                   `setPartitionLeaderEpoch`.

use super::compression::Compression;
use super::field;
use super::header::BatchProducer;
use super::view::{BatchError, BatchView};

/// Writes base offset and leader epoch into the batch at the start of `bytes`; the CRC stays valid.
///
/// # Errors
/// [`BatchError::Truncated`] when there is no whole header.
pub fn patch_base_offset_and_leader_epoch(
    bytes: &mut [u8],
    base_offset: i64,
    leader_epoch: i32,
) -> Result<(), BatchError> {
    put(bytes, field::BASE_OFFSET.start, base_offset.to_be_bytes())?;
    put(
        bytes,
        field::PARTITION_LEADER_EPOCH.start,
        leader_epoch.to_be_bytes(),
    )
}

/// Makes the batch one of LogAppendTime: attribute bit 3, max timestamp, and the CRC anew.
///
/// `bytes` are exactly one batch; `timestamp` is in ms since 1970.
///
/// # Errors
/// [`BatchError::Truncated`] when there is no whole header.
pub fn set_log_append_time(bytes: &mut [u8], timestamp: i64) -> Result<(), BatchError> {
    let attributes = attributes(bytes)? | field::ATTRIBUTE_LOG_APPEND_TIME;
    put(bytes, field::ATTRIBUTES.start, attributes.to_be_bytes())?;
    set_max_timestamp(bytes, timestamp)
}

/// Writes the clock tag and leaves the CRC, which must be computed anew afterwards.
///
/// # Errors
/// [`BatchError::Truncated`] when there is no whole header.
pub fn set_clock_tag(bytes: &mut [u8], tag: crate::wall_clock::ClockTag) -> Result<(), BatchError> {
    put(bytes, field::ATTRIBUTES.start, [tag.0])
}

/// Writes the max timestamp and computes the CRC anew.
///
/// `bytes` are exactly one batch; `timestamp` is in ms since 1970.
///
/// # Errors
/// [`BatchError::Truncated`] when there is no whole header.
pub fn set_max_timestamp(bytes: &mut [u8], timestamp: i64) -> Result<(), BatchError> {
    put(bytes, field::MAX_TIMESTAMP.start, timestamp.to_be_bytes())?;
    recompute_crc(bytes)
}

/// Makes the batch one of an idempotent producer, and computes the CRC anew.
///
/// `bytes` are exactly one batch.
///
/// # Errors
/// [`BatchError::Truncated`] when there is no whole header.
pub fn set_producer(bytes: &mut [u8], producer: BatchProducer) -> Result<(), BatchError> {
    put(bytes, field::PRODUCER_ID.start, producer.id.to_be_bytes())?;
    put(
        bytes,
        field::PRODUCER_EPOCH.start,
        producer.epoch.to_be_bytes(),
    )?;
    put(
        bytes,
        field::BASE_SEQUENCE.start,
        producer.base_sequence.to_be_bytes(),
    )?;
    recompute_crc(bytes)
}

/// Returns the batch without its records. It keeps its offsets, flags and producer.
#[must_use]
pub fn emptied(batch: &BatchView<'_>) -> [u8; field::HEADER_BYTES] {
    let mut bytes = *(batch.bytes().first_chunk()).unwrap_or(&[0; field::HEADER_BYTES]);
    // Neither can fail on a whole header.
    let _ = put(&mut bytes, field::RECORDS_COUNT.start, [0; 4]);
    let _ = set_codec_and_length(&mut bytes, Compression::None);
    bytes
}

/// Updates the header of `bytes`, exactly one batch, after its records were compressed anew.
pub(super) fn set_codec_and_length(bytes: &mut [u8], codec: Compression) -> Result<(), BatchError> {
    let attributes = attributes(bytes)? & !field::ATTRIBUTE_CODEC_MASK | codec.id();
    put(bytes, field::ATTRIBUTES.start, attributes.to_be_bytes())?;
    let length = i32::try_from(bytes.len().saturating_sub(field::LOG_OVERHEAD_BYTES))
        .map_err(|_| BatchError::BatchLength { got: -1 })?;
    put(bytes, field::BATCH_LENGTH.start, length.to_be_bytes())?;
    recompute_crc(bytes)
}

/// Computes the CRC of `bytes`, exactly one batch, and writes it into the header.
pub(super) fn recompute_crc(bytes: &mut [u8]) -> Result<(), BatchError> {
    let crc = crc32c::crc32c(
        bytes
            .get(field::CRC_START..)
            .ok_or_else(|| truncated(bytes))?,
    );
    put(bytes, field::CRC.start, crc.to_be_bytes())
}

fn attributes(bytes: &[u8]) -> Result<i16, BatchError> {
    let field = bytes
        .get(field::ATTRIBUTES)
        .and_then(|field| field.first_chunk());
    field
        .map(|field| i16::from_be_bytes(*field))
        .ok_or_else(|| truncated(bytes))
}

fn put<const N: usize>(bytes: &mut [u8], start: usize, value: [u8; N]) -> Result<(), BatchError> {
    let error = truncated(bytes);
    if bytes.len() < field::HEADER_BYTES {
        return Err(error);
    }
    let target = bytes
        .get_mut(start..)
        .and_then(<[u8]>::first_chunk_mut::<N>)
        .ok_or(error)?;
    *target = value;
    Ok(())
}

fn truncated(bytes: &[u8]) -> BatchError {
    BatchError::Truncated {
        needed_bytes: field::HEADER_BYTES,
        got_bytes: bytes.len(),
    }
}
