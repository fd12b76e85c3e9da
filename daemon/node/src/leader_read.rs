//! Reads at the leader of a partition, which may first wait for new records.
//!
//! A front end supplies only its [`ReadQuery`]: the bytes on the wire, and how it presents records.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kafka_lite::catalog::CatalogSnapshot;
use serde::{Deserialize, Serialize};
use storage_segments::log_key::LogKey;

use crate::leader_call::{Answered, LeaderCall, LeaderError, call_leader, serve_leader};
use crate::partition::Partition;
use crate::peers::Call;
use crate::shard::Shard;

/// What a leader is asked for. On the wire it follows the partition's key. It may be sent twice.
pub trait ReadQuery: Call + Clone {
    /// See [`LeaderCall::LEADER_TIMEOUT`].
    const LEADER_TIMEOUT: Duration;
    /// See [`LeaderCall::RESPONSE_TIMEOUT`]; longer than any wait.
    const RESPONSE_TIMEOUT: Duration;

    /// How long to wait for a change, if the partition has nothing new for the reader.
    fn wait(&self, _partition: &Partition) -> Option<Duration> {
        None
    }

    /// Runs on the partition's shard. The leadership may have ended during the wait.
    fn respond(
        self,
        shard: &Rc<Shard>,
        partition: &Rc<Partition>,
    ) -> impl Future<Output = Answered<Self>>;

    /// Whether the old log end of a deposed leader would do harm. Its committed records are right.
    fn needs_confirmation(&self) -> bool {
        false
    }

    /// See [`LeaderCall::is_not_leader`].
    fn is_not_leader(_response: &Self::Response) -> bool {
        false
    }
}

#[derive(Clone, Serialize, Deserialize)]
struct LeaderRead<Q> {
    key: LogKey,
    query: Q,
}

impl<Q: ReadQuery> Call for LeaderRead<Q> {
    const ID: u16 = Q::ID;
    type Response = Q::Response;
}

impl<Q: ReadQuery> LeaderCall for LeaderRead<Q> {
    const LEADER_TIMEOUT: Duration = Q::LEADER_TIMEOUT;
    const RESPONSE_TIMEOUT: Duration = Q::RESPONSE_TIMEOUT;
    const IS_IDEMPOTENT: bool = true;

    fn partition(&self, _catalog: &CatalogSnapshot, _payload: &[u8]) -> Option<LogKey> {
        Some(self.key)
    }

    async fn handle(self, shard: &Rc<Shard>, led: &Rc<Partition>, _: Bytes) -> Answered<Self> {
        if let Some(timeout) = self.query.wait(led) {
            led.wait_for_change(timeout).await;
        }
        self.query.respond(shard, led).await
    }

    fn needs_confirmation(&self) -> bool {
        self.query.needs_confirmation()
    }

    fn is_not_leader(response: &Self::Response) -> bool {
        Q::is_not_leader(response)
    }
}

/// Serves the reads of other nodes; to be called on every shard.
pub fn serve_reads<Q: ReadQuery>(shard: &Shard) {
    serve_leader::<LeaderRead<Q>>(shard);
}

/// Asks the leader of a partition, on this node or another.
///
/// # Errors
/// [`LeaderError`].
pub fn read_at_leader<Q: ReadQuery>(
    shard: &Rc<Shard>,
    key: LogKey,
    query: Q,
) -> impl Future<Output = Result<Answered<Q>, LeaderError>> {
    call_leader(shard, LeaderRead { key, query }, Bytes::new())
}
