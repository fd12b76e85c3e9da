//! Offsets by timestamp: what ListOffsets asks a log.
//!
//! What it is not    a bound by the high watermark: the caller brings it.
//! Source            Kafka 4.3 `UnifiedLog.fetchOffsetByTimestamp`.

use kafka_lite::record_batch::{
    BatchView, DecompressLimits, TimestampedOffset, first_record_at_or_after,
};
use storage_segments::disk::{Clock, Disk};

use crate::errors::ReadError;
use crate::partition::PartitionLog;

impl<D: Disk, C: Clock> PartitionLog<D, C> {
    /// First record with at least `timestamp` (ms since 1970) below `end_offset` (exclusive): the
    /// answer of ListOffsets.
    ///
    /// # Errors
    /// [`ReadError::Disk`]; [`ReadError::Corrupt`] halts the log.
    pub async fn offset_for_timestamp(
        &self,
        timestamp: i64,
        end_offset: i64,
    ) -> Result<Option<TimestampedOffset>, ReadError> {
        let _turn = self.shared.search_turns.acquire().await;
        let search = async || self.search_timestamp(timestamp, end_offset).await;
        self.stepping_over(ReadError::damage, search).await
    }

    async fn search_timestamp(
        &self,
        timestamp: i64,
        end_offset: i64,
    ) -> Result<Option<TimestampedOffset>, ReadError> {
        let start = self.log_start_offset();
        let mut next = start;
        loop {
            let found = self.log.state.borrow().segments.find(next);
            let Some(segment) = found else { break };
            let too_old = segment.max_timestamp().is_some_and(|max| max < timestamp);
            if too_old {
                next = segment.next_offset();
                continue;
            }
            // As it is now: what is written meanwhile stands behind, and is looked at next.
            let (end, seen) = (segment.next_offset(), self.log.rewrites());
            let Some(reader) = self.reader(&segment, true).await? else {
                continue;
            };
            let found = self.checked(seen, reader.lookup_timestamp(timestamp, next).await)?;
            if let Some(found) = found {
                return Ok((found.offset < end_offset).then_some(found));
            }
            next = end;
        }
        let found = self.buffered_at_or_after(timestamp, start);
        Ok(found.filter(|found| found.offset < end_offset))
    }

    /// The record with the largest timestamp below `end_offset` (exclusive).
    ///
    /// Of a segment only the largest timestamp is known. When that record lies below the log start
    /// or at or above `end_offset`, the next one that is known counts, at last that of the last
    /// batch.
    ///
    /// # Errors
    /// Those of [`PartitionLog::offset_for_timestamp`].
    pub async fn offset_of_max_timestamp(
        &self,
        end_offset: i64,
    ) -> Result<Option<TimestampedOffset>, ReadError> {
        for timestamp in self.known_timestamps(end_offset) {
            let found = self.offset_for_timestamp(timestamp, end_offset).await?;
            if found.is_some() {
                return Ok(found);
            }
        }
        let last = async || self.last_timestamp(end_offset).await;
        match self.stepping_over(ReadError::damage, last).await? {
            Some(timestamp) => self.offset_for_timestamp(timestamp, end_offset).await,
            None => Ok(None),
        }
    }

    /// Largest timestamps of the segments, and of the buffered batches below `end_offset`, the
    /// largest first.
    fn known_timestamps(&self, end_offset: i64) -> Vec<i64> {
        let state = self.log.state.borrow();
        let (closed, active) = (&state.segments.closed, &state.segments.active);
        let segments = closed.iter().filter_map(|segment| segment.max_timestamp);
        let active = active.as_ref().and_then(|active| active.max_timestamp());
        let offsets = state.log_start_offset..end_offset;
        let buffered = state.buffer.iter();
        let buffered = buffered
            .filter(|batch| offsets.contains(&batch.last_offset) && batch.max_timestamp >= 0)
            .map(|batch| batch.max_timestamp);
        let mut all: Vec<i64> = segments.chain(active).chain(buffered.max()).collect();
        all.sort_unstable_by(|one, other| other.cmp(one));
        all.dedup();
        all
    }

    /// Largest timestamp of the last batch below `end_offset`, if it is in a segment.
    async fn last_timestamp(&self, end_offset: i64) -> Result<Option<i64>, ReadError> {
        let (last, seen) = (end_offset - 1, self.log.rewrites());
        let segment = self.log.state.borrow().segments.find(last);
        let Some(segment) = segment else {
            return Ok(None);
        };
        let Some(reader) = self.reader(&segment, true).await? else {
            return Ok(None);
        };
        let batch = self.checked(seen, reader.lookup(last).await)?;
        Ok(batch.map(|(_, header)| header.max_timestamp))
    }

    fn buffered_at_or_after(&self, timestamp: i64, start: i64) -> Option<TimestampedOffset> {
        let state = self.log.state.borrow();
        let mut scratch = Vec::new();
        for batch in state.buffer.iter() {
            if batch.max_timestamp < timestamp || batch.last_offset < start {
                continue;
            }
            let whole = batch.contiguous();
            let Ok(view) = BatchView::new(&whole) else {
                continue;
            };
            let limits = DecompressLimits::default();
            match first_record_at_or_after(&view, timestamp, start, &limits, &mut scratch) {
                Ok(Some(found)) => return Some(found),
                Ok(None) => {}
                // Records that cannot be read answer for the whole batch.
                Err(_) => {
                    return Some(TimestampedOffset {
                        offset: batch.base_offset.max(start),
                        timestamp: batch.max_timestamp,
                    });
                }
            }
        }
        None
    }
}
