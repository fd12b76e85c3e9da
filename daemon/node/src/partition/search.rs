//! Searches in the whole log of a partition, by time and by leader epoch.

use std::rc::Rc;

use bytes::Bytes;
use daemon_node_base::limits::{TRUE_TIME_READ_BYTES, TRUE_TIME_SCAN_BYTES_MAX};
use daemon_runtime::task;
use kafka_lite::producer::batch_headers;
use kafka_lite::record_batch::{BatchView, DecompressLimits, TimestampedOffset};
use kafka_lite::wall_clock::Corrections;
use storage::ReadError;
use tier::TierError;

use super::{Isolation, Partition};
use crate::shard::service::TimeSearch;

/// Why a search by time has no result.
#[derive(Debug, thiserror::Error)]
pub enum SearchError {
    /// It needs the bucket.
    #[error(transparent)]
    Bucket(#[from] TierError),
    /// The local log cannot be read.
    #[error(transparent)]
    Log(#[from] ReadError),
}

/// A record, and its leader epoch if that is known.
type Found = Option<(TimestampedOffset, Option<i32>)>;

impl Partition {
    /// Searches both tiers below `end_offset`. Also returns the record's leader epoch.
    ///
    /// # Errors
    /// [`SearchError`]; a bucket that is slow fails the search after a few seconds.
    #[inline(never)]
    pub fn search_time(
        self: &Rc<Self>,
        search: TimeSearch,
        end_offset: i64,
    ) -> impl Future<Output = Result<Found, SearchError>> {
        task::boxed(async move {
            loop {
                let local_start = self.log().log_start_offset();
                let found = self.search_both_tiers(search, end_offset).await;
                // What is evicted between the two searches is seen by neither.
                let is_evicted =
                    self.tier_state().is_some() && self.log().log_start_offset() != local_start;
                let is_remote = |found: &Found| found.is_some_and(|one| one.0.offset < local_start);
                let is_final = match &found {
                    Ok(found) => search != TimeSearch::Max && is_remote(found),
                    Err(error) => matches!(error, SearchError::Bucket(_)),
                };
                if is_final || !is_evicted {
                    return found;
                }
            }
        })
    }

    /// The first offset with at least this timestamp, or else `end_offset`.
    ///
    /// # Errors
    /// Those of [`Self::search_time`].
    #[inline(never)]
    pub fn offset_at_time(
        self: &Rc<Self>,
        timestamp_ms: i64,
        end_offset: i64,
    ) -> impl Future<Output = Result<i64, SearchError>> {
        task::boxed(async move {
            let found = self.search_time(TimeSearch::At(timestamp_ms), end_offset);
            Ok(found.await?.map_or(end_offset, |(record, _)| record.offset))
        })
    }

    /// As [`Self::offset_at_time`], by the corrected times that a mirror sends.
    ///
    /// # Errors
    /// Those of [`Self::search_time`].
    #[inline(never)]
    pub fn offset_at_true_time(
        self: &Rc<Self>,
        time_ms: i64,
        end_offset: i64,
    ) -> impl Future<Output = Result<i64, SearchError>> {
        task::boxed(async move {
            let status = self.shard().map(|shard| shard.clock_status());
            let Some(status) = status.filter(|status| status.corrections.has_shift()) else {
                return self.offset_at_time(time_ms, end_offset).await;
            };
            let lowest_ms = status.corrections.lowest_stored_ms(time_ms);
            let mut offset = self.offset_at_time(lowest_ms, end_offset).await?;
            let mut scanned_bytes = 0;
            while offset < end_offset && scanned_bytes < TRUE_TIME_SCAN_BYTES_MAX {
                let (offsets, isolation) = (offset..end_offset, Isolation::ReadUncommitted);
                let pieces = self.read(offsets, isolation, TRUE_TIME_READ_BYTES).await?;
                let limits = &self.decompress_limits;
                if let Some(found) = first_at(&pieces, &status.corrections, time_ms, limits) {
                    return Ok(found.clamp(offset, end_offset));
                }
                scanned_bytes += pieces.iter().map(Bytes::len).sum::<usize>();
                let last = batch_headers(&pieces).last();
                offset = last.map_or(end_offset, |header| header.next_offset());
            }
            Ok(offset.min(end_offset))
        })
    }

    async fn search_both_tiers(
        self: &Rc<Self>,
        search: TimeSearch,
        end_offset: i64,
    ) -> Result<Found, SearchError> {
        let (remote, log) = (self.search_remote(search).await?, self.log());
        let local = match search {
            TimeSearch::At(_) if remote.is_some() => None,
            TimeSearch::At(timestamp) => log.offset_for_timestamp(timestamp, end_offset).await?,
            TimeSearch::Max => log.offset_of_max_timestamp(end_offset).await?,
        };
        let local = local
            .filter(|local| remote.is_none_or(|(remote, _)| local.timestamp > remote.timestamp))
            .map(|local| (local, self.epoch_at(local.offset)));
        let found = local.or_else(|| remote.map(|(remote, epoch)| (remote, Some(epoch))));
        Ok(found.map(|(record, epoch)| {
            // Retention may have passed it meanwhile.
            let offset = record.offset.max(self.first_offset());
            (TimestampedOffset { offset, ..record }, epoch)
        }))
    }

    /// The leader epoch of the record at `offset`, unless that is evicted.
    pub fn epoch_at(&self, offset: i64) -> Option<i32> {
        let term = self
            .log()
            .with_side_table(|table| table.term_at_offset(offset))?;
        i32::try_from(term).ok()
    }

    /// The offset at which the first leader epoch after `epoch` begins, at the latest. The log
    /// forgets the epochs of deleted and evicted records, which all end at or below its start.
    pub fn end_of_epoch(&self, epoch: u32) -> i64 {
        let found = self.log().end_offset_of_term(epoch);
        found.map_or_else(|| self.log().log_start_offset(), |(_, end)| end)
    }
}

/// The first record whose true time is at least `time_ms`. One that cannot be read may be that.
fn first_at(
    pieces: &[Bytes],
    corrections: &Corrections,
    time_ms: i64,
    limits: &DecompressLimits,
) -> Option<i64> {
    let mut scratch = Vec::new();
    for piece in pieces {
        let mut rest = piece.as_ref();
        while let Ok(Some((batch, after))) = BatchView::split_first(rest) {
            let (header, tag) = (batch.header(), batch.header().clock_tag());
            rest = after;
            let is_late = |stored_ms| corrections.true_time_ms(tag, stored_ms) >= time_ms;
            if header.is_control() || !is_late(header.max_timestamp) {
                continue;
            }
            let records = batch.records(limits, &mut scratch).into_iter().flatten();
            let first = (records.map_while(Result::ok)).find(|record| is_late(record.timestamp));
            return Some(first.map_or(header.base_offset, |record| record.offset));
        }
    }
    None
}
