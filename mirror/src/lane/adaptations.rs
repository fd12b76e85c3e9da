//! How a lane has changed its batches after the centre refused some. None of this is stored: after
//! a restart, one more refusal brings it back.

use std::time::Duration;

use kafka_lite::record_batch::Compression;

use crate::batching::Timestamps;
use crate::limits::{CODEC_FALLBACK_TIME, TIMESTAMPS_OMITTED_TIME};
use crate::time::Now;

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
    /// Until this time, future timestamps are set to the present.
    timestamps_clamped_until: Option<Duration>,
    /// Until this time, batches carry no timestamps.
    timestamps_omitted_until: Option<Duration>,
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

    pub(super) fn clear_batch_limit(&mut self) {
        self.batch_limit = None;
    }

    /// The lane's cursor has advanced, which may end the limit on batches.
    pub(super) fn handle_cursor(&mut self, cursor: i64) {
        self.batch_limit.take_if(|limit| cursor >= limit.end_offset);
    }

    /// The most records that a new batch may have, if there is a limit.
    pub(crate) fn records_max(&self) -> Option<usize> {
        self.batch_limit.map(|limit| limit.records_max)
    }

    /// The centre has refused timestamps. For a while, future ones are set to the present. If the
    /// batch had none, or the clock is not trusted, all are omitted instead.
    pub(super) fn handle_invalid_timestamp(&mut self, now: &Now, refused: Option<Timestamps>) {
        let until = Some(now.monotonic + TIMESTAMPS_OMITTED_TIME);
        if matches!(refused, Some(Timestamps::KeepAhead(_))) && !now.is_disputed {
            self.timestamps_clamped_until = until;
        } else {
            self.timestamps_omitted_until = until;
        }
    }

    /// The clock was corrected, so the centre may accept timestamps again.
    pub(crate) const fn restore_timestamps(&mut self) {
        (self.timestamps_clamped_until, self.timestamps_omitted_until) = (None, None);
    }

    /// What becomes of the timestamps of a new batch.
    pub(super) fn timestamps(&self, now: &Now) -> Timestamps {
        let applies = |until: Option<Duration>| until.is_some_and(|until| until > now.monotonic);
        match now.is_synchronised {
            _ if applies(self.timestamps_omitted_until) => Timestamps::Omit,
            true if applies(self.timestamps_clamped_until) => Timestamps::Clamp(now.wall_ms),
            true => Timestamps::KeepAhead(now.wall_ms),
            false => Timestamps::Keep,
        }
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
