//! What a shard does for its transaction coordinators and its verifier.

use std::rc::Rc;

use bytes::Bytes;
use cluster::{HostTask, TransactionHost, VerifierHost};
use daemon_node::controller::CONTROLLER_SHARD;
use daemon_node::leader_call::{LeaderError, call_leader};
use daemon_node::shard::Shard;
use daemon_node::{controller, route};
use daemon_runtime::task;
use kafka_coordinator::group::Now;
use kafka_coordinator::transaction::limits::PARTITION_COUNT;
use kafka_coordinator::transaction::{
    Event, MarkerOrder, Producer, TopicPartition, TransactionError, Verification, Verified,
};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::producer::OpenTransaction;
use kafka_lite::wall_clock::ExpiryClock;
use storage_segments::disk::Clock;
use storage_segments::log_key::LogKey;

use super::calls::{Claim, Verify, WriteMarker};
use super::{TransactionService, metrics};
use crate::limits::TRANSACTION_CALL_TIMEOUT;

pub(super) struct Host(pub(super) Rc<Shard>);

impl TransactionHost for Host {
    fn now(&self) -> Now {
        Now {
            monotonic_ms: u64::try_from(self.0.clock().now().as_millis()).unwrap_or(u64::MAX),
            timestamp_ms: self.0.wall_clock_ms(),
        }
    }

    fn expiry_clock(&self) -> Option<Box<dyn ExpiryClock + '_>> {
        match self.0.is_time_agreed() {
            true => Some(Box::new(self.0.expiry_clock())),
            false => None,
        }
    }

    /// Only the recovery of a single node aborts transactions in a partition.
    fn has_recent_losses(&self) -> HostTask<bool> {
        let shard = Rc::clone(&self.0);
        Box::pin(async move {
            !shard.is_clustered() && daemon_node::health::has_recent_losses(&shard).await
        })
    }

    fn allocate_producer_id(&self) -> HostTask<Option<i64>> {
        let shard = Rc::clone(&self.0);
        Box::pin(async move { controller::next_producer_id(&shard).await.ok() })
    }

    /// Without a leader it is 0, in which nobody leads.
    fn leader_term(&self, partition: LogKey) -> Option<u32> {
        self.0.is_clustered().then(|| {
            let catalog = self.0.catalog();
            let topic = catalog.topic_by_id(&partition.topic_id);
            let leader = topic
                .and_then(|topic| route::leader_and_epoch(&self.0, topic, partition.partition));
            leader.map_or(0, |(_, epoch)| epoch.unsigned_abs())
        })
    }

    fn write_marker(
        &self,
        partition: LogKey,
        order: MarkerOrder,
        term: Option<u32>,
    ) -> HostTask<Result<(), ErrorCode>> {
        let shard = Rc::clone(&self.0);
        let call = WriteMarker {
            partition,
            order,
            term,
        };
        Box::pin(async move {
            match call_leader(&shard, call, Bytes::new()).await {
                Ok((0, _)) => Ok(()),
                Ok((code, _)) => Err(ErrorCode::from_code(code)),
                Err(LeaderError::Absent) => check_deleted(&shard, partition).await,
                Err(LeaderError::NotSent) => Err(ErrorCode::LeaderNotAvailable),
                Err(LeaderError::Unknown(_)) => Err(ErrorCode::RequestTimedOut),
            }
        })
    }

    fn handle_event(&self, id: &str, event: Event) {
        (self.0.service::<TransactionService>().counters).count(id, event);
    }

    fn handle_overdue_marker(&self, id: &str, partition: LogKey, error: ErrorCode) {
        let catalog = self.0.catalog();
        let topic = catalog.topic_by_id(&partition.topic_id);
        let (topic, index) = (topic.map_or("", |one| &one.name), partition.partition);
        metrics::OVERDUE_MARKER.reached(format_args!(
            "topic {topic:?}, partition {index}: {error}; transactional id {id:?}"
        ));
    }
}

/// A partition that this shard does not know may be newer than its catalog.
async fn check_deleted(shard: &Rc<Shard>, partition: LogKey) -> Result<(), ErrorCode> {
    controller::catch_up(shard).await?;
    let catalog = shard.call(CONTROLLER_SHARD, |first| first.catalog()).await;
    let topic = catalog.topic_by_id(&partition.topic_id);
    match topic.and_then(|topic| topic.partition(partition.partition)) {
        Some(_) => Err(ErrorCode::LeaderNotAvailable),
        None => Ok(()),
    }
}

impl VerifierHost for Host {
    fn timestamp_ms(&self) -> i64 {
        self.0.wall_clock_ms()
    }

    fn verify(
        &self,
        id: &str,
        verification: Verification,
    ) -> HostTask<Result<Verified, TransactionError>> {
        let (shard, id) = (Rc::clone(&self.0), id.to_owned());
        Box::pin(async move {
            let called = call_leader(&shard, Verify { id, verification }, Bytes::new());
            match task::timeout(TRANSACTION_CALL_TIMEOUT, called).await {
                Ok(Ok((response, _))) => response,
                // No producer has had a transactional id yet.
                Ok(Err(LeaderError::Absent)) if !shard.is_clustered() => {
                    Err(TransactionError::UnknownProducer)
                }
                Ok(Err(_)) | Err(_) => Err(TransactionError::Unavailable),
            }
        })
    }

    fn claim(&self, transactions: Vec<(Producer, TopicPartition)>) -> HostTask<Option<Vec<bool>>> {
        let shard = Rc::clone(&self.0);
        Box::pin(async move {
            let mut claims = vec![false; transactions.len()];
            for state_partition in 0..PARTITION_COUNT {
                let call = Claim {
                    state_partition,
                    transactions: transactions.clone(),
                };
                let (response, _) = call_leader(&shard, call, Bytes::new()).await.ok()?;
                let response = response.ok().filter(|one| one.len() == claims.len())?;
                (claims.iter_mut().zip(response)).for_each(|(claim, its)| *claim |= its);
            }
            Some(claims)
        })
    }

    fn handle_orphan(&self, partition: &TopicPartition, open: &OpenTransaction) {
        let (topic, index) = (&partition.topic, partition.index);
        metrics::ORPHAN.reached(format_args!(
            "topic {topic:?}, partition {index}, from offset {}; producer id {}",
            open.first_offset, open.producer_id
        ));
    }
}
