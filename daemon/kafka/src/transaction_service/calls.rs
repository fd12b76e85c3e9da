//! The calls between partition leaders and transaction coordinators.
//!
//! Layout            docs/formats/cluster-links.md

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use daemon_node::leader_call::{Answered, LeaderCall, serve_leader};
use daemon_node::partition::Partition;
use daemon_node::peers::Call;
use daemon_node::shard::Shard;
use daemon_runtime::promise::promise;
use kafka_coordinator::transaction::{
    MarkerOrder, Producer, Reply, Request, TopicPartition, TransactionError, Verification, Verified,
};
use kafka_lite::catalog::CatalogSnapshot;
use serde::{Deserialize, Serialize};
use storage_segments::log_key::LogKey;

use super::{coordinator, partition_of, state_key};
use crate::limits::{TRANSACTION_CALL_TIMEOUT, TRANSACTION_LEADER_TIMEOUT};

/// Serves the calls of other nodes on this shard.
pub(super) fn serve(shard: &Shard) {
    serve_leader::<Verify>(shard);
    serve_leader::<WriteMarker>(shard);
    serve_leader::<Claim>(shard);
}

/// A leader asks whether it may store a transaction's first batch.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Verify {
    pub(super) id: String,
    pub(super) verification: Verification,
}

impl Call for Verify {
    const ID: u16 = 160;
    type Response = Result<Verified, TransactionError>;
}

impl LeaderCall for Verify {
    const LEADER_TIMEOUT: Duration = TRANSACTION_LEADER_TIMEOUT;
    const RESPONSE_TIMEOUT: Duration = TRANSACTION_CALL_TIMEOUT;
    const IS_IDEMPOTENT: bool = true;

    fn partition(&self, catalog: &CatalogSnapshot, _: &[u8]) -> Option<LogKey> {
        state_key(catalog, partition_of(&self.id))
    }

    async fn handle(self, shard: &Rc<Shard>, state: &Rc<Partition>, _: Bytes) -> Answered<Self> {
        let verify = async {
            let request = Request::Verify(self.verification);
            match (coordinator(shard, state.index())?.submit(&self.id, request)).await? {
                Reply::Verified(verified) => Ok(verified),
                Reply::Producer(_) => Err(TransactionError::Unavailable),
            }
        };
        (verify.await, Vec::new())
    }

    fn needs_confirmation(&self) -> bool {
        false
    }

    fn is_not_leader(response: &Self::Response) -> bool {
        matches!(
            response,
            Err(TransactionError::NotCoordinator | TransactionError::Loading)
        )
    }
}

/// A coordinator has a partition's leader commit a marker. The response is an error code.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct WriteMarker {
    pub(super) partition: LogKey,
    pub(super) order: MarkerOrder,
    pub(super) term: Option<u32>,
}

impl Call for WriteMarker {
    const ID: u16 = 161;
    type Response = i16;
}

impl LeaderCall for WriteMarker {
    /// One attempt: the coordinator looks up the term before each.
    const LEADER_TIMEOUT: Duration = Duration::ZERO;
    const RESPONSE_TIMEOUT: Duration = TRANSACTION_CALL_TIMEOUT;
    const IS_IDEMPOTENT: bool = false;

    fn partition(&self, _: &CatalogSnapshot, _: &[u8]) -> Option<LogKey> {
        Some(self.partition)
    }

    async fn handle(self, _: &Rc<Shard>, partition: &Rc<Partition>, _: Bytes) -> Answered<Self> {
        let (fulfil, committed) = promise();
        partition.append_marker(cluster::marker_of(self.order, self.term), |result| {
            fulfil.fulfil(result.err().unwrap_or_default().code());
        });
        (committed.await, Vec::new())
    }

    /// Success means that nothing is open in this log, which a deposed leader cannot know.
    fn needs_confirmation(&self) -> bool {
        true
    }
}

/// A leader asks one coordinator which of these open transactions it will end.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Claim {
    pub(super) state_partition: i32,
    pub(super) transactions: Vec<(Producer, TopicPartition)>,
}

impl Call for Claim {
    const ID: u16 = 162;
    type Response = Result<Vec<bool>, TransactionError>;
}

impl LeaderCall for Claim {
    const LEADER_TIMEOUT: Duration = TRANSACTION_LEADER_TIMEOUT;
    const RESPONSE_TIMEOUT: Duration = TRANSACTION_CALL_TIMEOUT;
    const IS_IDEMPOTENT: bool = true;

    fn partition(&self, catalog: &CatalogSnapshot, _: &[u8]) -> Option<LogKey> {
        state_key(catalog, self.state_partition)
    }

    async fn handle(self, shard: &Rc<Shard>, state: &Rc<Partition>, _: Bytes) -> Answered<Self> {
        let claim = async { (coordinator(shard, state.index())?.claim(&self.transactions)).await };
        (claim.await, Vec::new())
    }

    fn needs_confirmation(&self) -> bool {
        false
    }
}
