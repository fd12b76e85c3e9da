//! Offsets in transactions: they are held per producer until its marker, live and during a load.
//!
//! What it is not    the check that the producer has an open transaction: the owner obtains a grant
//!                   first, and the partition verifies it at the append.
//! Source            KIP-98, KIP-447; `OffsetMetadataManager.commitTransactionalOffset` and
//!                   `replayEndTransactionMarker` of Apache Kafka 4.x.

use std::sync::Arc;

use kafka_lite::primitive::Uuid;

use super::records::{self, CommittedOffset, RecordError, RecordKey};
use super::request::{OffsetCommitRequest, ReplyToken, TransactionalProducer};
use super::{Coordinator, Now, PartitionState};

impl Coordinator {
    /// Handles TxnOffsetCommit. The reply comes when the offsets are durable; they take effect with
    /// [`Coordinator::handle_marker`].
    pub fn handle_transactional_commit(
        &mut self,
        now: Now,
        token: ReplyToken,
        request: &OffsetCommitRequest,
        producer: TransactionalProducer,
    ) {
        self.commit(now, token, request, Some(producer));
    }

    /// As [`Coordinator::load_record`], for a record of a transactional batch.
    ///
    /// # Errors
    /// [`RecordError`] if the record is corrupt, or is not a committed offset.
    pub fn load_transactional_record(
        &mut self,
        partition: i32,
        producer_id: i64,
        key: &[u8],
        value: Option<&[u8]>,
        topic_id: Uuid,
    ) -> Result<(), RecordError> {
        if self.partitions.get(&partition) != Some(&PartitionState::Loading) {
            return Ok(());
        }
        let RecordKey::Offset {
            group_id,
            topic,
            partition: index,
        } = records::decode_key(key)?
        else {
            return Err(RecordError {
                field: "key version",
            });
        };
        let offset = CommittedOffset {
            topic_id,
            ..records::decode_offset_value(value.unwrap_or_default())?
        };
        let offsets = &mut self.loading_group(&group_id, partition).offsets;
        offsets.set_undecided(producer_id, &topic, index, offset);
        self.settle_counts(&group_id);
        self.await_marker(producer_id, &group_id);
        Ok(())
    }

    /// Handles a committed marker of a partition of `__consumer_offsets`. It must come in log order
    /// with the records of a load and the completions of appends.
    pub fn handle_marker(&mut self, partition: i32, producer_id: i64, is_commit: bool) {
        let group_ids = self.transactions.remove(&(partition, producer_id));
        for group_id in group_ids.unwrap_or_default() {
            if let Some(group) = self.groups.get_mut(&group_id) {
                group.offsets.end_transaction(producer_id, is_commit);
            }
            // Members get their timers when the load ends.
            match self.partitions.get(&partition) {
                Some(PartitionState::Active) => self.settle(&group_id),
                Some(PartitionState::Loading) | None => self.settle_counts(&group_id),
            }
        }
    }

    /// A load has met lost records. They may hold any marker, so the undecided offsets are dropped:
    /// they would stay unstable for ever, or be committed with the producer's next transaction.
    pub fn load_lost_records(&mut self, partition: i32) {
        let groups = self
            .groups
            .values_mut()
            .filter(|one| one.partition == partition);
        for consumer in groups.filter_map(|group| group.consumer.as_mut()) {
            consumer.load_lost_records();
        }
        let open = self.transactions.keys().filter(|key| key.0 == partition);
        let producer_ids: Vec<i64> = open.map(|key| key.1).collect();
        for producer_id in producer_ids {
            self.handle_marker(partition, producer_id, false);
        }
    }

    /// Notes that the group has offsets in the producer's transaction.
    pub(super) fn await_marker(&mut self, producer_id: i64, group_id: &str) {
        if let Some(group) = self.groups.get(group_id) {
            let groups = self.transactions.entry((group.partition, producer_id));
            groups.or_default().insert(Arc::clone(&group.id));
        }
    }
}
