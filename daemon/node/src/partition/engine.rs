//! What other crates may ask of a partition's log and replica, besides appends and reads.
//!
//! Both are generic, so a crate that called them directly would compile its own copy of the engine.

use std::rc::Rc;

use cluster::StateReplica;
use daemon_runtime::task;
use kafka_lite::producer::{
    AbortedTransaction, OpenTransaction, ProducerCheck, ProducerDescription, Watermark,
};
use kafka_lite::record_batch::BatchHeader;
use replication::{NodeId, TransferError};
use storage::ReadError;

use super::{Partition, Replica};

impl Partition {
    /// First offset on the local disk. Readers begin at [`Self::first_offset`].
    pub fn local_start_offset(&self) -> i64 {
        self.log().log_start_offset()
    }

    /// The offset that the next record gets.
    pub fn log_end_offset(&self) -> i64 {
        self.log().log_end_offset()
    }

    /// Size of the local log.
    pub fn stored_bytes(&self) -> u64 {
        self.log().stored_bytes()
    }

    /// Size of the local log from `offset` on.
    pub fn local_bytes_from(&self, offset: i64) -> u64 {
        self.log().bytes_from(offset)
    }

    /// The first end of a closed segment above `offset`.
    pub fn segment_end_after(&self, offset: i64) -> Option<i64> {
        let closed = self.log().segments().closed;
        closed
            .iter()
            .map(|segment| segment.next_offset)
            .find(|end| *end > offset)
    }

    /// The term of Raft's hard state.
    pub fn stored_term(&self) -> u32 {
        self.log().hard_state().0
    }

    /// The newest term in the log.
    pub fn last_term(&self) -> Option<u32> {
        self.log().with_side_table(|table| table.last_term())
    }

    /// The newest term of the log that is at most `term`, and the offset at which it ends.
    pub fn end_offset_of_term(&self, term: u32) -> Option<(u32, i64)> {
        self.log().end_offset_of_term(term)
    }

    /// How a batch relates to its producer's earlier ones.
    pub fn check_producer(&self, header: &BatchHeader) -> ProducerCheck {
        self.log().check_producer(header)
    }

    /// The producers, with times on the wall clock that shows `wall_now_ms`.
    pub fn describe_producers(&self, wall_now_ms: i64) -> Vec<ProducerDescription> {
        self.log().describe_producers(wall_now_ms)
    }

    /// The watermark in a producer's last batch.
    pub fn producer_watermark(&self, producer_id: i64) -> Option<Watermark> {
        self.log()
            .with_producers(|table| table.watermark(producer_id))
    }

    /// First offset of a producer's last batch.
    pub fn last_base_offset(&self, producer_id: i64) -> Option<i64> {
        self.log()
            .with_producers(|table| table.last_base_offset(producer_id))
    }

    /// A producer's open transaction.
    pub fn open_transaction(&self, producer_id: i64) -> Option<OpenTransaction> {
        self.log().open_transaction(producer_id)
    }

    /// The aborted transactions that span `offset`.
    ///
    /// # Errors
    /// The log cannot be read.
    #[inline(never)]
    pub fn aborted_at(
        &self,
        offset: i64,
    ) -> impl Future<Output = Result<Vec<AbortedTransaction>, ReadError>> {
        task::outlined(async move {
            Ok(self
                .log()
                .aborted_transactions(offset..offset + 1, usize::MAX)
                .await?
                .0)
        })
    }

    /// See [`storage::PartitionLog::check_extent`].
    ///
    /// # Errors
    /// As there.
    #[inline(never)]
    pub fn check_extent(&self, offset: i64) -> impl Future<Output = Result<(), ReadError>> {
        task::boxed(async move { self.log().check_extent(offset).await })
    }

    /// Makes the next reads go to the disk.
    pub fn forget_cached(&self) {
        self.log().forget_cached();
    }

    /// Whether the shard's engine lacks disk space.
    pub fn is_disk_full(&self) -> bool {
        self.replica.engine().full_since().is_some()
    }

    /// Lets the shard's engine try a full disk again.
    pub fn handle_space_freed(&self) {
        self.replica.engine().handle_space_freed();
    }

    /// Whether other nodes have replicas.
    pub fn has_peers(&self) -> bool {
        self.replica.has_peers()
    }

    /// Whether the replica is stopped until it is repaired.
    pub fn awaits_repair(&self) -> bool {
        self.replica.awaits_repair()
    }

    /// See [`cluster::Replica::floor_offset`].
    pub fn floor_offset(&self) -> i64 {
        self.replica.floor_offset()
    }

    /// See [`cluster::Replica::durable_end`].
    pub fn durable_end(&self) -> i64 {
        self.replica.durable_end()
    }

    /// The leader, as far as this replica knows.
    pub fn leader(&self) -> Option<NodeId> {
        self.replica.leader()
    }

    /// The voters, and the outgoing ones during a change.
    pub fn voters(&self) -> [Vec<i32>; 2] {
        self.replica.with_raft(|raft| {
            let set = &raft.voters().set;
            let sides = [set.voters(), set.outgoing()];
            sides.map(|side| side.iter().map(|node| node.0.cast_signed()).collect())
        })
    }

    /// Asks another replica to lead; false if none can.
    pub fn hand_over(&self) -> bool {
        self.replica.hand_over()
    }

    /// Starts to transfer the leadership.
    ///
    /// # Errors
    /// Why Raft refuses.
    pub fn transfer_leadership(&self, to: NodeId) -> Result<(), TransferError> {
        self.replica.transfer_leadership(to)
    }

    /// The replica, for [`cluster::Verifier`].
    #[inline(never)]
    pub fn state_replica(&self) -> Rc<dyn StateReplica> {
        Rc::<Replica>::clone(&self.replica)
    }
}
