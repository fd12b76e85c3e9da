//! How a lane has changed its batches after the centre refused some. None of this is stored: after
//! a restart, one more refusal brings it back.

use std::time::Duration;

use kafka_lite::record_batch::Compression;
use mirror_policy::limits::{BATCH_EXPANSION_MAX, CODEC_FALLBACK_TIME};
use mirror_policy::refused_times::RefusedTimes;
use mirror_policy::target_codec::TargetCodec;
use mirror_policy::time::Now;

/// A limit on the records of a batch, which isolates a refused record.
#[derive(Clone, Copy, Debug)]
struct BatchLimit {
    records_max: usize,
    /// The limit ends when the cursor reaches this source offset.
    end_offset: i64,
}

/// A lane's adaptations to its centre.
#[derive(Debug, Default)]
pub(crate) struct Adaptations {
    batch_limit: Option<BatchLimit>,
    pub(crate) target_codec: TargetCodec,
    pub(crate) refused_times: RefusedTimes,
    /// The codec that replaces the configured one, and until when.
    codec_fallback: Option<(Compression, Duration)>,
    /// The centre has expired a producer id early, so it may not recognise a resend.
    forgets_producers: bool,
}

impl Adaptations {
    /// Limits batches to `records_max` records until the cursor reaches `end_offset`.
    pub(crate) fn limit_batches(&mut self, records_max: usize, end_offset: i64) {
        self.batch_limit = Some(BatchLimit {
            records_max,
            end_offset,
        });
    }

    /// The same, but a limit that is in force does not end earlier.
    pub(crate) fn tighten_batches(&mut self, records_max: usize, end_offset: i64) {
        let known_end = self
            .batch_limit
            .map_or(end_offset, |limit| limit.end_offset);
        self.limit_batches(records_max, end_offset.max(known_end));
    }

    pub(super) fn clear_batch_limit(&mut self) {
        self.batch_limit = None;
    }

    /// The lane's cursor has advanced, which may end the limit on batches.
    pub(super) fn handle_cursor(&mut self, cursor: i64) {
        self.batch_limit.take_if(|limit| cursor >= limit.end_offset);
        self.refused_times.handle_acknowledged();
    }

    /// By which factor a batch's records may exceed its compressed size limit.
    pub(crate) fn expansion_max(&self) -> usize {
        match self.target_codec.allows_large_batches() {
            true => BATCH_EXPANSION_MAX,
            false => 1,
        }
    }

    /// The most records that a new batch may have, if there is a limit.
    pub(crate) fn records_max(&self) -> Option<usize> {
        self.batch_limit.map(|limit| limit.records_max)
    }

    /// The centre has refused a codec. Returns the one to use instead, if one is left.
    pub(super) fn replace_codec(&mut self, now: &Now, refused: Compression) -> Option<Compression> {
        let next = match refused {
            Compression::Zstd | Compression::Lz4 | Compression::Snappy => Some(Compression::Gzip),
            Compression::Gzip => Some(Compression::None),
            Compression::None => None,
        };
        self.codec_fallback = next.map(|codec| (codec, now.monotonic + CODEC_FALLBACK_TIME));
        next
    }

    /// The codec of a new batch.
    pub(super) fn compression(&self, now: &Now, configured: Compression) -> Compression {
        let fallback = (self.codec_fallback).filter(|(_, until)| *until > now.monotonic);
        fallback.map_or(configured, |(codec, _)| codec)
    }

    /// A tail check has found that the centre no longer knows the lane's producer id.
    pub(crate) fn handle_forgotten_producer(&mut self) {
        self.forgets_producers = true;
    }

    pub(super) fn forgets_producers(&self) -> bool {
        self.forgets_producers
    }
}
