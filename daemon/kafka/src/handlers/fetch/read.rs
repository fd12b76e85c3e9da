//! Reading partitions of one shard.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use daemon_node::partition::{Isolation, Partition, RemoteRead};
use daemon_node::shard::Shard;
use daemon_node_base::ShardId;
use daemon_runtime::remote_waits::ReadSignal;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;
use kafka_lite::producer::AbortedTransaction;
use storage::ReadError;
use storage_segments::disk::Clock;

use super::empty_batches::{EmptyBatches, read_records};
use super::forecast::Progress;
use super::read_ahead::{self, ReadBounds};
use crate::limits::FETCH_READ_TIME_MAX;

/// What to read from one partition.
#[derive(Clone, Debug)]
pub(super) struct ReadOrder {
    pub(super) shard: ShardId,
    pub(super) topic_id: Uuid,
    pub(super) index: i32,
    pub(super) offset: i64,
    pub(super) isolation: Isolation,
    pub(super) empty_batches: EmptyBatches,
    pub(super) current_leader_epoch: Option<i32>,
    pub(super) last_fetched_epoch: Option<i32>,
    pub(super) max_bytes: usize,
}

impl ReadOrder {
    /// Topic and index of the partition.
    pub(super) fn partition(&self) -> (Uuid, i32) {
        (self.topic_id, self.index)
    }
}

/// What one partition gave. Offsets are -1 with an error.
#[derive(Clone, Debug)]
pub(super) struct PartitionRead {
    pub(super) error_code: ErrorCode,
    pub(super) high_watermark: i64,
    pub(super) last_stable_offset: i64,
    pub(super) log_start_offset: i64,
    /// Epoch and end offset where the reader's log and this one part (Fetch 12).
    pub(super) diverging: Option<(i32, i64)>,
    pub(super) pieces: Vec<Bytes>,
    /// For `read_committed`, those with a batch in `pieces`. Each adds 17 bytes to at least 61.
    pub(super) aborted: Vec<AbortedTransaction>,
    pub(super) progress: Progress,
    /// `pieces` has at most an empty batch, which does not end the wait.
    pub(super) is_idle: bool,
}

impl PartitionRead {
    /// Nothing but an error, or nothing at all.
    pub(super) fn error(error_code: ErrorCode) -> Self {
        Self {
            error_code,
            high_watermark: -1,
            last_stable_offset: -1,
            aborted: Vec::new(),
            log_start_offset: -1,
            diverging: None,
            pieces: Vec::new(),
            progress: Progress::CaughtUp,
            is_idle: false,
        }
    }

    /// Bytes of records.
    pub(super) fn byte_count(&self) -> usize {
        self.pieces.iter().map(Bytes::len).sum()
    }
}

/// Partitions whose next batch exceeds their own limit, beyond which a fetch counts as full.
const MISSED_READS_MAX: usize = 4;

/// What one shard reads for a fetch.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadLimits {
    pub(super) max_bytes: usize,
    /// What is enough once [`FETCH_READ_TIME_MAX`] is over.
    pub(super) min_bytes: usize,
    /// The first batch comes whatever its size.
    pub(super) at_least_one: bool,
}

impl ReadLimits {
    /// Bytes that may still be read when so many were found in this time.
    fn left_bytes(self, found_bytes: usize, elapsed: Duration) -> usize {
        match found_bytes >= self.min_bytes.max(1) && elapsed >= FETCH_READ_TIME_MAX {
            true => 0,
            false => self.max_bytes.saturating_sub(found_bytes),
        }
    }

    /// Whether a batch that does not fit ends the reads from the disk, after so many bytes.
    fn may_stop(self, found_bytes: usize) -> bool {
        // Half of a response is enough, whatever the client has asked for.
        let enough_bytes = self.min_bytes.min(self.max_bytes >> 1).max(1);
        // A fetch whose first batch does not fit begins again with more memory.
        found_bytes >= enough_bytes || found_bytes == 0 && !self.at_least_one
    }
}

/// Reads in the order of the request until a limit is reached.
///
/// The size of a batch on the disk is known only after a read. So once one has not fitted, further
/// partitions get only what is in memory. Sessions and clients put them first in a later fetch.
pub(super) async fn read_orders(
    shard: &Rc<Shard>,
    orders: &[(usize, ReadOrder)],
    limits: ReadLimits,
) -> Vec<(usize, PartitionRead)> {
    let began = shard.clock().now();
    let mut found_bytes = 0;
    let mut is_full = false;
    let mut missed_count = 0;
    let mut reads = Vec::with_capacity(orders.len());
    for (place, order) in orders {
        let left = limits.left_bytes(found_bytes, shard.clock().now().saturating_sub(began));
        let is_first = limits.at_least_one && found_bytes == 0;
        let read = match shard.state().partitions().get(order.topic_id, order.index) {
            None => PartitionRead::error(ErrorCode::NotLeaderOrFollower),
            Some(partition) => {
                let is_passed_over = is_full && !partition.is_buffered(order.offset);
                let left = if is_passed_over { 0 } else { left };
                read_records(shard, &partition, order, (left, is_first)).await
            }
        };
        if !read.is_idle {
            found_bytes += read.byte_count();
        }
        let has_more = read.progress.next_offset().is_some();
        missed_count += usize::from(has_more && read.pieces.is_empty());
        let is_cut_short = has_more && left < order.max_bytes || missed_count > MISSED_READS_MAX;
        is_full |= is_cut_short && limits.may_stop(found_bytes);
        reads.push((*place, read));
    }
    reads
}

pub(super) async fn read_partition(
    shard: &Rc<Shard>,
    partition: &Rc<Partition>,
    order: &ReadOrder,
    (left, at_least_one): (usize, bool),
) -> PartitionRead {
    if partition.is_deleted() {
        return PartitionRead::error(ErrorCode::UnknownTopicOrPartition);
    }
    if !partition.is_ready() {
        return PartitionRead::error(ErrorCode::NotLeaderOrFollower);
    }
    if let Err(code) = partition.check_leader_epoch(order.current_leader_epoch) {
        return PartitionRead::error(code);
    }
    let end_offset = partition.readable_end(order.isolation);
    let mut read = PartitionRead {
        error_code: ErrorCode::None,
        high_watermark: partition.high_watermark(),
        last_stable_offset: partition.last_stable_offset(),
        aborted: Vec::new(),
        log_start_offset: partition.first_offset(),
        diverging: diverging(partition, order),
        pieces: Vec::new(),
        progress: Progress::CaughtUp,
        is_idle: false,
    };
    let stored = read.log_start_offset..=partition.log_end_offset();
    if read.diverging.is_some() || !stored.contains(&order.offset) {
        // The consumer moves its position on either, so a deposed leader must report neither.
        return match Box::pin(partition.confirm_leadership()).await {
            Ok(()) if read.diverging.is_some() => read,
            Ok(()) => PartitionRead::error(ErrorCode::OffsetOutOfRange),
            Err(code) => PartitionRead::error(code),
        };
    }
    if order.offset >= end_offset {
        return read;
    }
    if left == 0 && !at_least_one {
        read.progress = Progress::PassedOver(order.offset);
        return read;
    }
    let bounds = ReadBounds {
        end_offset,
        max_bytes: left.min(order.max_bytes),
        at_least_one,
    };
    let mut order = order.clone();
    while partition.is_remote(order.offset) {
        match read_remote(partition, &order, bounds, &mut read) {
            Some(offset) if offset < end_offset => order.offset = offset,
            Some(_) | None => return read,
        }
    }
    let local = async {
        let (found, progress) = read_ahead::read(shard, partition, &order, bounds).await?;
        if order.isolation == Isolation::ReadCommitted {
            read.aborted = partition.aborted_in(&found.pieces).await?;
        }
        (read.pieces, read.progress) = (found.pieces, progress);
        Ok(())
    };
    match local.await {
        // If it was evicted during the read, the next fetch gets it from the bucket.
        Err(error) if !partition.is_remote(order.offset) => failed(partition, &error),
        Ok(()) | Err(_) => read,
    }
}

/// Fills `read` from the bucket without waiting, or returns the offset after a gap.
fn read_remote(
    partition: &Partition,
    order: &ReadOrder,
    bounds: ReadBounds,
    read: &mut PartitionRead,
) -> Option<i64> {
    let offsets = order.offset..bounds.end_offset;
    match partition.try_read_remote(offsets, bounds.max_bytes, bounds.at_least_one) {
        Ok(RemoteRead::Gap(offset)) => return Some(offset),
        Ok(RemoteRead::Found { batches, aborted }) => {
            read.pieces = vec![batches];
            if order.isolation == Isolation::ReadCommitted {
                read.aborted = aborted;
            }
        }
        Ok(RemoteRead::TooLarge) => read.progress = Progress::PassedOver(order.offset),
        Err(error) if error.is_data_loss() => {
            *read = PartitionRead::error(ErrorCode::KafkaStorageError);
        }
        // On any error code a consumer might reset its position and skip the history.
        Ok(RemoteRead::Pending) | Err(_) => {}
    }
    None
}

fn failed(partition: &Partition, error: &ReadError) -> PartitionRead {
    PartitionRead::error(match partition.awaits_repair() {
        true => ErrorCode::NotLeaderOrFollower,
        false => error_code(error),
    })
}

/// Where the reader's log ends in the epoch it last read, if that is before what it has (KIP-595).
fn diverging(partition: &Partition, order: &ReadOrder) -> Option<(i32, i64)> {
    let term = u32::try_from(order.last_fetched_epoch?).ok()?;
    let (epoch, end_offset) = partition.end_offset_of_term(term)?;
    let is_other = epoch < term || end_offset < order.offset;
    is_other.then(|| (i32::try_from(epoch).unwrap_or(i32::MAX), end_offset))
}

/// Only codes that every consumer knows may leave a fetch.
fn error_code(error: &ReadError) -> ErrorCode {
    match error {
        ReadError::OutOfRange { .. } => ErrorCode::OffsetOutOfRange,
        ReadError::Disk(_) => ErrorCode::KafkaStorageError,
        ReadError::Corrupt(_) => ErrorCode::CorruptMessage,
    }
}

/// Takes away what is over the limit of the whole answer, from the end; the first batch stays.
pub(super) fn cut_to(reads: &mut [PartitionRead], max_bytes: usize) {
    let mut total = 0;
    // An empty batch must not take the place of the first records.
    for read in reads.iter_mut().filter(|read| !read.is_idle) {
        let found = read.byte_count();
        if total > 0 && found > 0 && total + found > max_bytes {
            read.pieces.clear();
            read.aborted.clear();
            // Its consumer does not come to where the read has ended.
            read.progress = Progress::CaughtUp;
        } else {
            total += found;
        }
    }
}

/// Raises `signal` when any of the partitions has something new.
pub(super) fn watch(shard: &Rc<Shard>, orders: &[(usize, ReadOrder)], signal: &Rc<ReadSignal>) {
    for (_, order) in orders {
        if let Some(partition) = shard.state().partitions().get(order.topic_id, order.index) {
            partition.watch(signal);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, FETCH_READ_TIME_MAX, ReadLimits};

    #[test]
    fn time_ends_only_a_read_that_has_found_enough() {
        let limits = |min_bytes| ReadLimits {
            max_bytes: 100,
            min_bytes,
            at_least_one: true,
        };
        assert_eq!(limits(10).left_bytes(30, Duration::ZERO), 70);
        assert_eq!(limits(10).left_bytes(130, Duration::ZERO), 0);
        assert_eq!(limits(10).left_bytes(10, FETCH_READ_TIME_MAX), 0);
        assert_eq!(limits(10).left_bytes(9, FETCH_READ_TIME_MAX), 91);
        assert_eq!(limits(0).left_bytes(0, FETCH_READ_TIME_MAX), 100);
    }

    #[test]
    fn a_batch_that_does_not_fit_ends_only_a_response_that_is_sent_or_read_again() {
        let limits = |min_bytes, at_least_one| ReadLimits {
            max_bytes: 100,
            min_bytes,
            at_least_one,
        };
        assert!(limits(10, true).may_stop(10));
        assert!(!limits(10, true).may_stop(9));
        assert!(limits(1000, true).may_stop(50));
        assert!(!limits(1000, false).may_stop(49));
        assert!(!limits(0, true).may_stop(0));
        assert!(limits(10, false).may_stop(0));
    }
}
