//! The segments of a partition on this node, for the tasks that delete, pack and compact them.
//!
//! Each method calls its namesake in [`storage::PartitionLog`] or [`cluster::Replica`], which
//! documents it. Those are generic, and only this crate may compile them.

use std::rc::Rc;

use daemon_runtime::io::clock::ShardClock;
use daemon_runtime::task;
use kafka_lite::producer::AbortedTransaction;
use kafka_lite::record_batch::BatchView;
use storage::{ChangeError, CompactionRequest, PackOutcome, ReadError, join_parts};
use storage_segments::cache::LogSlot;
use storage_segments::compaction::{CompactionFigures, CompactionPlan, Pace};
use storage_segments::log_key::LogKey;
use storage_segments::segment::{ClosedSegment, SegmentFacts};

use super::{Log, Partition, ShardHost};

/// The log of a partition on the local disk. Readers use [`Partition`], which covers both tiers.
#[derive(Clone, Copy)]
pub struct LocalLog<'a> {
    partition: &'a Partition,
}

/// The right to compact a log, until it is dropped.
pub struct CompactionPermit {
    permit: cluster::CompactionPermit<ShardHost>,
}

impl Partition {
    /// Its log on the local disk.
    pub const fn local_log(&self) -> LocalLog<'_> {
        LocalLog { partition: self }
    }
}

impl<'a> LocalLog<'a> {
    fn log(self) -> &'a Log {
        self.partition.log()
    }

    /// The topic id and the index of the partition.
    pub fn key(self) -> LogKey {
        self.log().key()
    }

    /// Its number among the shard's logs.
    pub fn slot(self) -> LogSlot {
        self.log().slot()
    }

    /// The directory of its segments.
    pub fn directory(self) -> Rc<str> {
        self.log().directory()
    }

    /// The first offset on the disk.
    pub fn log_start_offset(self) -> i64 {
        self.log().log_start_offset()
    }

    /// The offset that the next record gets.
    pub fn log_end_offset(self) -> i64 {
        self.log().log_end_offset()
    }

    /// The size of its records.
    pub fn size_bytes(self) -> u64 {
        self.log().size_bytes()
    }

    /// Its closed segments and the active one.
    pub fn segments(self) -> SegmentFacts {
        self.log().segments()
    }

    /// The number of its segments.
    pub fn segment_count(self) -> usize {
        self.log().segment_count()
    }

    /// Whether it continues without corrupt records.
    pub fn steps_over_damage(self) -> bool {
        self.log().steps_over_damage()
    }

    /// On a follower: asks the leader to move the log start.
    pub fn request_log_start(self, offset: i64) {
        self.partition.replica.request_log_start(offset);
    }

    /// Frees the preallocated space of an idle log.
    #[inline(never)]
    pub fn settle(self) -> impl Future<Output = Result<bool, ChangeError>> {
        task::boxed(self.log().settle())
    }

    /// Deletes the files of a copy that was not completed.
    #[inline(never)]
    pub fn remove_abandoned_install(self) -> impl Future<Output = ()> {
        task::boxed(self.log().remove_abandoned_install())
    }

    /// Writes the append buffer to the segments.
    #[inline(never)]
    pub fn write_back(self) -> impl Future<Output = Result<(), ChangeError>> {
        task::boxed(self.log().write_back())
    }

    /// Begins a new segment.
    #[inline(never)]
    pub fn roll(self) -> impl Future<Output = Result<(), ChangeError>> {
        task::boxed(self.log().roll())
    }

    /// Closes the active segment.
    #[inline(never)]
    pub fn close_segment(self) -> impl Future<Output = Result<(), ChangeError>> {
        task::boxed(self.log().close_segment())
    }

    /// The oldest segment below `end_offset` that is yet to be packed.
    pub fn next_to_pack(self, end_offset: i64) -> Option<ClosedSegment> {
        self.log().next_to_pack(end_offset)
    }

    /// The bytes of the active segment that could be packed once it is closed.
    pub fn packable_active_bytes(self) -> u64 {
        self.log().packable_active_bytes()
    }

    /// Compresses a closed segment.
    #[inline(never)]
    pub fn pack(
        self,
        segment: ClosedSegment,
    ) -> impl Future<Output = Result<PackOutcome, ChangeError>> {
        task::boxed(self.log().pack(segment))
    }

    /// The offset below which the replica may compact.
    pub fn compactable_end(self) -> i64 {
        self.partition.replica.compactable_end()
    }

    /// `None` while a copy reads or replaces the log.
    #[inline(never)]
    pub fn begin_compaction(self) -> impl Future<Output = Option<CompactionPermit>> {
        task::boxed(async move {
            let permit = self.partition.replica.begin_compaction().await?;
            Some(CompactionPermit { permit })
        })
    }

    /// The aborted transactions that a round needs. The plan ends earlier if there are many.
    #[inline(never)]
    pub fn aborted_for_compaction(
        self,
        plan: &'a mut CompactionPlan,
    ) -> impl Future<Output = Result<Vec<AbortedTransaction>, ReadError>> {
        task::boxed(self.log().aborted_for_compaction(plan))
    }

    /// Runs one round of compaction.
    #[inline(never)]
    pub fn compact(
        self,
        request: CompactionRequest<'a>,
        pace: &'a mut Pace<ShardClock>,
    ) -> impl Future<Output = Result<CompactionFigures, ChangeError>> {
        task::boxed(self.log().compact(request, pace))
    }

    /// Largest timestamp of the first batch of a segment, ms since 1970: Kafka counts `segment.ms`
    /// from there.
    #[inline(never)]
    pub fn first_timestamp(self, base_offset: i64) -> impl Future<Output = Option<i64>> {
        task::boxed(async move {
            let log = self.log();
            let start_offset = base_offset.max(log.log_start_offset());
            let read = log.read(start_offset, log.log_end_offset(), 1, true).await;
            let pieces = join_parts(read.ok()?);
            let (first, _) = BatchView::split_first(pieces.first()?).ok()??;
            Some(first.header().max_timestamp)
        })
    }
}

impl CompactionPermit {
    /// Records at this offset and above must stay.
    pub fn end_offset(&self) -> i64 {
        self.permit.end_offset()
    }

    /// Whether a copy waits for the permit to be dropped.
    pub fn is_contended(&self) -> bool {
        self.permit.is_contended()
    }
}
