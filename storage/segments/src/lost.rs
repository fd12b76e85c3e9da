//! What remains of damaged records: a placeholder in the log, and a copy of their bytes.
//!
//! Layout            docs/formats/lost-offsets.md

use std::ops::Range;

use bytes::{BufMut, Bytes};
use kafka_lite::record_batch::field;

use crate::aligned_buffer::AlignedBuffer;
use crate::disk::{Disk, DiskError, OpenMode};
use crate::limits::{BATCH_BYTES_MIN, KEPT_BYTES_MAX, KEPT_FILE_BYTES_MAX, KEPT_FILES_MAX};

/// Where damaged bytes are kept, relative to the data directory.
pub const DAMAGED_DIRECTORY: &str = "damaged";

/// A valid batch without records that spans `offsets`, or their first 2^31.
///
/// # Panics
/// If `offsets` is empty.
pub fn placeholder(offsets: Range<i64>, term: u32) -> Bytes {
    assert!(!offsets.is_empty(), "a batch spans at least one offset");
    let mut checked = Vec::new();
    checked.put_i16(0);
    checked.put_i32(i32::try_from(offsets.end - offsets.start - 1).unwrap_or(i32::MAX));
    // Both timestamps and the producer id are -1.
    checked.put_bytes(0xff, field::PRODUCER_ID.end - field::BASE_TIMESTAMP.start);
    checked.put_i16(field::PLACEHOLDER_EPOCH);
    checked.put_i32(-1);
    checked.put_i32(0);
    let mut bytes = Vec::with_capacity(field::HEADER_BYTES);
    bytes.put_i64(offsets.start);
    // The length counts neither itself nor the base offset.
    bytes.put_u32(BATCH_BYTES_MIN - 12);
    bytes.put_u32(term);
    bytes.put_i8(field::MAGIC_V2);
    bytes.put_u32(crc32c::crc32c(&checked));
    bytes.extend(checked);
    bytes.into()
}

/// Copies the damaged `bytes` from `position` of the file `source_path` to [`DAMAGED_DIRECTORY`].
/// A failure is only logged.
pub async fn keep_aside<D: Disk>(disk: &D, source_path: &str, position: u64, bytes: &[u8]) {
    if bytes.is_empty() {
        return;
    }
    let bytes = bytes.get(..KEPT_FILE_BYTES_MAX as usize).unwrap_or(bytes);
    // A file name has at most 255 bytes, and the end of the path identifies the log.
    let source = source_path.get(source_path.len().saturating_sub(200)..);
    let source = source.unwrap_or(source_path).replace('/', "_");
    let crc = crc32c::crc32c(bytes);
    let file = format!("{DAMAGED_DIRECTORY}/{source}@{position}-{crc:08x}");
    match write_within_limits(disk, &file, bytes).await {
        Ok(true) => tracing::info!(file, "kept a copy of the damaged bytes"),
        Ok(false) => tracing::warn!(
            file,
            "damaged bytes not kept: the directory is at its limit"
        ),
        Err(error) => tracing::warn!(%error, "failed to keep a copy of the damaged bytes"),
    }
}

async fn write_within_limits<D: Disk>(
    disk: &D,
    path: &str,
    bytes: &[u8],
) -> Result<bool, DiskError> {
    let kept = disk.list(DAMAGED_DIRECTORY).await?;
    let kept_bytes: u64 = kept.iter().map(|entry| entry.length_bytes).sum();
    if kept.len() >= KEPT_FILES_MAX || kept_bytes + bytes.len() as u64 > KEPT_BYTES_MAX {
        return Ok(false);
    }
    let mode = OpenMode {
        create: true,
        write: true,
        durable: false,
        direct: false,
    };
    let file = disk.open(path, mode).await?;
    let mut buffer = AlignedBuffer::with_capacity(bytes.len());
    buffer.extend_from_slice(bytes);
    disk.write(&file, 0, buffer).await.0?;
    disk.sync(&file).await.map(|()| true)
}
