//! The part of an append that reads a batch's records: their checks, and the topic's codec.
//!
//! A large batch that needs a codec for this waits in the partition's queue, which keeps the order,
//! and is prepared on the compute thread.

use std::ops::RangeInclusive;

use bytes::Bytes;
use daemon_node_base::append::{AppendRequest, Author};
use daemon_runtime::limits::INLINE_WORK_BYTES_MAX;
use kafka_lite::record_batch::{
    AppendRules, BatchHeader, BatchSummary, BatchView, Compression, ProduceFault, RecordWalk,
    TargetCompression, check_produced, recompress,
};

use super::Partition;

/// A valid batch.
pub(super) struct Prepared {
    /// Of the batch as it came.
    pub(super) summary: BatchSummary,
    /// The batch with the topic's codec. An error does not refuse a duplicate.
    pub(super) stored: Result<(Bytes, BatchSummary), ProduceFault>,
    /// Its producer has taken all timestamps from this machine's clock, which may be wrong.
    pub(super) has_own_clock: bool,
}

/// All that is needed to prepare a batch, on any thread.
pub(super) struct Preparation {
    batch: Bytes,
    author: Author,
    rules: AppendRules,
    target: Option<TargetCompression>,
    own_clock_times: Option<RangeInclusive<i64>>,
}

impl Preparation {
    pub(super) fn run(self) -> Result<Prepared, ProduceFault> {
        let summary = check_produced(&self.batch, &self.rules)?;
        let has_own_clock = self.own_clock_times.is_some_and(|times| {
            matches!(BatchView::split_first(&self.batch), Ok(Some((batch, _)))
                if batch.has_only_timestamps(&times, &self.rules.decompress_limits))
        });
        let target = self.target.filter(|target| target.applies_to(&summary));
        // A batch that a transform has emptied has nothing to compress.
        let target = target.filter(|_| summary.header.records_count > 0);
        let rewritten = target.map(|target| recompress(&self.batch, &summary, target, &self.rules));
        let stored = match rewritten {
            Some(Ok((bytes, summary))) => Ok((bytes.into(), summary)),
            Some(Err(fault)) if self.author == Author::Producer => Err(fault),
            // Only Kafka producers split a batch that became too large. The other writers would
            // lose it, so theirs keeps its codec.
            Some(Err(_)) | None => Ok((self.batch, summary)),
        };
        Ok(Prepared {
            summary,
            stored,
            has_own_clock,
        })
    }
}

impl Partition {
    pub(super) fn preparation(&self, request: &AppendRequest) -> Preparation {
        Preparation {
            batch: request.batch.clone(),
            author: request.author,
            rules: self.rules(request),
            target: self.config.borrow().compression,
            own_clock_times: self.own_clock_times(request),
        }
    }

    fn own_clock_times(&self, request: &AppendRequest) -> Option<RangeInclusive<i64>> {
        let shard = self
            .shard()
            .filter(|_| request.author == Author::Producer)?;
        shard.own_clock_times(request.now_ms)
    }

    /// Whether preparing the batch would hold the shard.
    pub(super) fn needs_compute_thread(&self, request: &AppendRequest) -> bool {
        let Ok(header) = BatchHeader::decode(&request.batch) else {
            return false;
        };
        if header.estimated_record_bytes() <= INLINE_WORK_BYTES_MAX {
            return false;
        }
        let codec = header.compression().unwrap_or_default();
        let rules = self.rules(request);
        let is_read = rules.is_compacted
            || rules.record_walk == RecordWalk::Always
            || self.own_clock_times(request).is_some();
        let target = self.config.borrow().compression;
        target.is_some_and(|target| target.codec != codec) || is_read && codec != Compression::None
    }
}
