//! Rewrites a produced batch with the codec that the topic's `compression.type` names.
//!
//! The record bytes are decompressed, validated and compressed again unchanged. Of the header only
//! the codec, the length and the CRC change, so producer id, epoch, sequence and timestamps stay.
//!
//! Invariants        1. a batch that already has the target codec is stored as it came, whatever
//!                      its level.
//!                   2. `max.message.bytes` applies to the rewritten batch too.
//!                   3. memory is bounded by the decompression limit, plus `max.message.bytes`,
//!                      plus the encoder's state (at most 5 MiB).
//! Source            Kafka 4.3 `LogValidator`, `UnifiedLog.append`, `BrokerCompressionType`.

use std::io::{self, Write};

use super::check::{AppendRules, BatchSummary, ProduceFault, check_records};
use super::compression::{Compression, compress_with_level, decompress};
use super::field;
use super::header::BatchHeader;
use super::patch::set_codec_and_length;
use super::record::Records;
use super::view::BatchView;
use crate::limits::DECOMPRESSED_BATCH_BYTES_MAX;

/// The codec and level with which a topic stores its batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TargetCompression {
    /// The codec; [`Compression::None`] stands for `uncompressed`.
    pub codec: Compression,
    /// The value of `compression.<codec>.level`; ignored by codecs without levels.
    pub level: i32,
}

impl TargetCompression {
    /// Returns whether the batch must be rewritten before it is stored.
    ///
    /// A batch above the readers' decompression limit is not: once compressed, neither compaction
    /// nor a mirror could read it.
    #[must_use]
    pub fn applies_to(&self, summary: &BatchSummary) -> bool {
        summary.compression != self.codec
            && summary.header.size_bytes <= DECOMPRESSED_BATCH_BYTES_MAX
    }
}

/// Rewrites `bytes`, which `check_produced` accepted with `summary`, with the target codec. Returns
/// the new batch and its summary; timestamps are still to be patched as that summary says.
///
/// # Errors
/// The records are invalid, exceed the decompression limit, or exceed `max.message.bytes` with the
/// target codec.
pub fn recompress(
    bytes: &[u8],
    summary: &BatchSummary,
    target: TargetCompression,
    rules: &AppendRules,
) -> Result<(Vec<u8>, BatchSummary), ProduceFault> {
    let batch = BatchView::new(bytes)?;
    let mut scratch = Vec::new();
    let records = match summary.compression {
        Compression::None => batch.payload(),
        codec
        @ (Compression::Gzip | Compression::Snappy | Compression::Lz4 | Compression::Zstd) => {
            decompress(
                codec,
                batch.payload(),
                &rules.decompress_limits,
                &mut scratch,
            )
            .map_err(|error| ProduceFault::Records(error.into()))?;
            &scratch
        }
    };
    let max_timestamp = check_records(Records::new(batch.header(), records), rules)?;

    let mut output = BoundedOutput {
        bytes: bytes.get(..field::HEADER_BYTES).unwrap_or_default().into(),
        bytes_max: rules.max_message_bytes,
        has_overflowed: false,
    };
    let written = compress_with_level(target.codec, target.level, records, &mut output);
    if output.has_overflowed {
        return Err(ProduceFault::TooLargeRecompressed {
            codec: target.codec.name(),
            max_bytes: rules.max_message_bytes,
        });
    }
    written.map_err(|error| ProduceFault::Compress(error.to_string()))?;
    let mut bytes = output.bytes;
    // The log accounts for a batch by its length, not by its capacity.
    bytes.shrink_to_fit();
    set_codec_and_length(&mut bytes, target.codec)?;
    let header = BatchHeader::decode(&bytes)?;
    Ok((
        bytes,
        BatchSummary::new(header, target.codec, max_timestamp, rules),
    ))
}

/// A buffer that fails the write which would take it above `bytes_max`.
struct BoundedOutput {
    bytes: Vec<u8>,
    bytes_max: usize,
    has_overflowed: bool,
}

impl Write for BoundedOutput {
    fn write(&mut self, more: &[u8]) -> io::Result<usize> {
        if self.bytes.len().saturating_add(more.len()) > self.bytes_max {
            self.has_overflowed = true;
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.bytes.extend_from_slice(more);
        Ok(more.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
