//! How much of the memory for answers a fetch gets.
//!
//! What it is        answers get smaller as their budget fills, since each keeps its memory until
//!                   its client, which may be slow, has taken it. Where nothing is left a fetch
//!                   gets a little of another budget.
//! Invariants        1. the first batch that a fetch could get is never passed over for want of
//!                      memory: the fetch waits for it then (KIP-74).
//!                   2. who waits for the memory of an answer holds none.

use backpressure::memory_budget::Reservation;
use daemon_node_base::limits::FIRST_BATCH_BYTES;
use daemon_runtime::task;

use super::Fetch;
use super::read::PartitionRead;
use crate::KafkaService;
use crate::connection::Connection;
use crate::limits::SMALL_FETCH_BYTES;

/// What the partitions gave, and its memory.
type Found = (Vec<PartitionRead>, Reservation);

/// The budget that had room first.
enum Room {
    Share(Reservation),
    Little(Reservation),
}

impl Fetch {
    /// Reads when there is memory for it; `None` when the connection is closed before.
    pub(super) async fn read(&self, connection: &Connection) -> Option<Found> {
        let memory = match connection.unless_closed(self.wait_for_room()).await? {
            Room::Share(memory) => memory,
            Room::Little(memory) => {
                if let Some(found) = self.read_little(memory).await {
                    return Some(found);
                }
                let bytes = self.counted_bytes(FIRST_BATCH_BYTES);
                let reserve = self.shard.budgets().responses.reserve(bytes);
                connection.unless_closed(reserve).await?
            }
        };
        self.read_whole(connection, memory).await
    }

    async fn wait_for_room(&self) -> Room {
        let budgets = self.shard.budgets();
        // What is read ahead is given back on demand.
        let spare_bytes = self.shard.service::<KafkaService>().read_ahead.bytes();
        let held_bytes = budgets.responses.used_bytes() - spare_bytes;
        let free_bytes = budgets.responses.mark_bytes().saturating_sub(held_bytes);
        let share = free_bytes.div_euclid(3).max(SMALL_FETCH_BYTES);
        let bytes = self.counted_bytes(self.asked_bytes().min(share));
        let little = bytes.min(SMALL_FETCH_BYTES);
        task::select! {
            biased;
            memory = budgets.responses.reserve(bytes) => Room::Share(memory),
            memory = budgets.small_fetches.reserve(little) => Room::Little(memory),
        }
    }

    /// Reads what fits the memory; `None` when the first batch does not.
    async fn read_little(&self, memory: Reservation) -> Option<Found> {
        let reads = self.read_all(memory.bytes(), false).await;
        let mut before_records = reads
            .iter()
            .take_while(|read| read.is_idle || read.pieces.is_empty());
        before_records
            .all(|read| read.progress.next_offset().is_none())
            .then_some((reads, memory))
    }

    /// Reads the first batch whatever its size, and again if there is no memory to keep it.
    async fn read_whole(&self, connection: &Connection, mut memory: Reservation) -> Option<Found> {
        let budgets = self.shard.budgets();
        loop {
            let first_batches = budgets.reserve_first_batch(memory.bytes(), self.shards_max());
            let first_batches = connection.unless_closed(first_batches).await?;
            let reads = self.read_all(memory.bytes(), true).await;
            let found_bytes: usize = reads.iter().map(PartitionRead::byte_count).sum();
            let bytes = self.counted_bytes(u64::try_from(found_bytes).unwrap_or(u64::MAX));
            if memory.try_grow_to(bytes) {
                return Some((reads, memory));
            }
            drop((reads, first_batches, memory));
            memory = connection
                .unless_closed(budgets.responses.reserve(bytes))
                .await?;
        }
    }

    /// Bytes of records that the client takes in one answer.
    pub(super) fn asked_bytes(&self) -> u64 {
        let orders = self.orders.iter().flatten();
        let partitions_bytes: usize = orders.map(|order| order.max_bytes).sum();
        u64::try_from(self.max_bytes.min(partitions_bytes.max(1))).unwrap_or(u64::MAX)
    }

    /// One answer takes a quarter of the budget at most: its client may be slow.
    fn counted_bytes(&self, bytes: u64) -> u64 {
        bytes.min(self.shard.budgets().responses.limit_bytes() >> 2)
    }

    /// Shards that are read, at most.
    pub(super) fn shards_max(&self) -> u64 {
        let partitions = u64::try_from(self.orders.len()).unwrap_or(u64::MAX);
        partitions.min(u64::from(self.shard.shard_count()))
    }
}
