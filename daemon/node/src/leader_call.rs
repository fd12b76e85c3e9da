//! Calls to the leader of a partition, on whichever node and shard it is.
//!
//! What it is not    the way of clients' batches, which must keep their order: see
//!                   [`crate::peers::append_to_leader`].
//! Invariants        1. a handler runs only on a ready leader, and by default only after a majority
//!                      has confirmed it. A node that is neither leaves the call unserved.
//!                   2. [`LeaderError::NotSent`] means that no handler has had an effect.
//! Source            `leader_router` of Redpanda.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use daemon_node_base::ShardId;
use daemon_runtime::task;
use kafka_lite::catalog::CatalogSnapshot;
use kafka_lite::primitive::Uuid;
use storage_segments::disk::Clock;
use storage_segments::log_key::LogKey;

use crate::controller;
use crate::partition::Partition;
use crate::peers::{self, Call, CallError};
use crate::route;
use crate::shard::Shard;

/// Time between attempts to reach a leader; short beside a failover.
const RETRY_PAUSE: Duration = Duration::from_millis(25);

/// A response and the pieces of its payload. Those of another node come as one.
pub type Answered<C> = (<C as Call>::Response, Vec<Bytes>);

/// A call that the leader of a partition handles.
pub trait LeaderCall: Call + Clone {
    /// Time for which the call waits for a leader.
    const LEADER_TIMEOUT: Duration;
    /// Time for another node to respond.
    const RESPONSE_TIMEOUT: Duration;
    /// It is sent again if its outcome is unknown.
    const IS_IDEMPOTENT: bool;

    /// The partition, if it exists.
    fn partition(&self, catalog: &CatalogSnapshot, payload: &[u8]) -> Option<LogKey>;

    /// Runs on the partition's shard.
    fn handle(
        self,
        shard: &Rc<Shard>,
        partition: &Rc<Partition>,
        payload: Bytes,
    ) -> impl Future<Output = Answered<Self>>;

    /// False if the handler confirms or commits by itself, or if an old response does no harm.
    fn needs_confirmation(&self) -> bool {
        true
    }

    /// Takes the leader epoch at which an attempt is aimed; -1 on a single node.
    fn set_epoch(&mut self, _epoch: i32) {}

    /// Whether a response says that the handler had no effect because its node does not lead.
    fn is_not_leader(_response: &Self::Response) -> bool {
        false
    }
}

/// Why a call to a leader has no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaderError {
    /// The catalog has no such partition.
    #[error("it does not exist")]
    Absent,
    /// No leader took the call in time; it has had no effect.
    #[error("it has no leader")]
    NotSent,
    /// The call may have had its effect on this node, or may still have it.
    #[error("its leader, node {0}, did not respond")]
    Unknown(i32),
}

/// Serves the calls of other nodes; to be called on every shard.
pub fn serve_leader<C: LeaderCall>(shard: &Shard) {
    peers::serve_if(shard, |shard, _from, call: C, payload| async move {
        let (response, pieces) = handle_here(&shard, call, payload).await?;
        Some((response, join(pieces)))
    });
}

/// Has the leader of its partition handle a call.
///
/// # Errors
/// [`LeaderError`].
pub async fn call_leader<C: LeaderCall>(
    shard: &Rc<Shard>,
    call: C,
    payload: Bytes,
) -> Result<Answered<C>, LeaderError> {
    let deadline = shard.clock().now() + C::LEADER_TIMEOUT;
    let mut error = LeaderError::NotSent;
    loop {
        match Box::pin(attempt(shard, call.clone(), payload.clone())).await {
            Ok(answered) if !C::is_not_leader(&answered.0) => return Ok(answered),
            Ok(_) | Err(LeaderError::NotSent) => {}
            Err(unknown @ LeaderError::Unknown(_)) if C::IS_IDEMPOTENT => error = unknown,
            Err(error) => return Err(error),
        }
        if shard.clock().now() >= deadline || shard.is_stopping() {
            return Err(error);
        }
        task::sleep(RETRY_PAUSE).await;
    }
}

async fn attempt<C: LeaderCall>(
    shard: &Rc<Shard>,
    mut call: C,
    payload: Bytes,
) -> Result<Answered<C>, LeaderError> {
    let key = call
        .partition(&shard.catalog(), &payload)
        .ok_or(LeaderError::Absent)?;
    let (node, epoch) = leader_of(shard, key)?;
    call.set_epoch(epoch);
    if node == shard.node_id() {
        return (handle_here(shard, call, payload).await).ok_or(LeaderError::NotSent);
    }
    match peers::call(shard, node, call, payload, C::RESPONSE_TIMEOUT).await {
        Ok((response, payload)) if payload.is_empty() => Ok((response, Vec::new())),
        Ok((response, payload)) => Ok((response, vec![payload])),
        Err(CallError::NotSent) => Err(LeaderError::NotSent),
        Err(CallError::Unknown) => Err(LeaderError::Unknown(node)),
    }
}

/// `None` if this node does not lead the partition.
async fn handle_here<C: LeaderCall>(
    shard: &Rc<Shard>,
    call: C,
    payload: Bytes,
) -> Option<Answered<C>> {
    let key = call.partition(&shard.catalog(), &payload)?;
    let handled = shard.call_async(owner_of(shard, key)?, move |there| async move {
        let partition = led_partition(&there, key, call.needs_confirmation()).await?;
        Some(call.handle(&there, &partition, payload).await)
    });
    handled.await
}

// What follows is the same for all calls, and compiled once.

/// The leader's node and epoch.
fn leader_of(shard: &Shard, key: LogKey) -> Result<(i32, i32), LeaderError> {
    let catalog = shard.catalog();
    let topic = catalog.topic_by_id(&key.topic_id);
    let topic = topic.filter(|topic| topic.partition(key.partition).is_some());
    let leader = route::leader_and_epoch(shard, topic.ok_or(LeaderError::Absent)?, key.partition);
    leader.ok_or(LeaderError::NotSent)
}

fn owner_of(shard: &Shard, key: LogKey) -> Option<ShardId> {
    controller::place(
        shard,
        shard.catalog().topic_by_id(&key.topic_id)?,
        key.partition,
    )
}

#[inline(never)]
fn led_partition(
    shard: &Shard,
    key: LogKey,
    needs_confirmation: bool,
) -> impl Future<Output = Option<Rc<Partition>>> {
    task::outlined(async move {
        let partition = (shard.state().partitions()).get(Uuid(key.topic_id), key.partition);
        let partition = partition.filter(|one| one.is_ready())?;
        if needs_confirmation {
            partition.confirm_leadership().await.ok()?;
        }
        Some(partition)
    })
}

fn join(pieces: Vec<Bytes>) -> Bytes {
    match &pieces[..] {
        [only] => only.clone(),
        _ => pieces.concat().into(),
    }
}
