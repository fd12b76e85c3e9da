//! The consumer group APIs: each request goes to the shard of its group and comes back with the
//! reply.
//!
//! What it is        conversion between messages and the coordinator's requests, and the way there.
//! What it is not    a rule of groups.
//! Invariants        1. the call to the group's shard leaves before the handler returns, so
//!                   requests of one connection reach the coordinator in their order. What only
//!                   looks leaves later, when the earlier ones are answered.

mod consumer_describe;
mod consumer_heartbeat;
mod look;
mod membership;
mod offset_fetch;
mod offsets;
mod txn_offset_commit;

use std::collections::BTreeMap;
use std::rc::Rc;

use daemon_node_base::ShardId;
use daemon_runtime::task;
use kafka_coordinator::group::{
    Coordinator, GroupError, Now, Partitions, ReplyToken, partition_for,
};
use kafka_lite::catalog::OFFSETS_TOPIC;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;

use crate::group_service::coordinator;

pub(super) use self::consumer_describe::consumer_group_describe;
pub(super) use self::consumer_heartbeat::consumer_group_heartbeat;
pub(super) use self::look::{describe_groups, list_groups};
pub(super) use self::membership::{heartbeat, join_group, leave_group, sync_group};
pub(super) use self::offset_fetch::offset_fetch;
pub(super) use self::offsets::{delete_groups, offset_commit, offset_delete};
pub(super) use self::txn_offset_commit::txn_offset_commit;
use daemon_node::controller;
use daemon_node::shard::Shard;
use daemon_runtime::promise::Promise;

use super::{Reply, RequestContext};

/// A shard, and the partition of `__consumer_offsets` on it.
type Owner = (ShardId, i32);

/// Where a group is served; NOT_COORDINATOR if this node has no replica of its partition.
fn owner_of(shard: &Rc<Shard>, group_id: &str) -> Result<Owner, GroupError> {
    let catalog = shard.catalog();
    let topic = catalog
        .topic(OFFSETS_TOPIC)
        .ok_or(GroupError::NotCoordinator)?;
    let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
    let partition = partition_for(group_id, count);
    let owner = controller::place(shard, topic, partition);
    Ok((owner.ok_or(GroupError::NotCoordinator)?, partition))
}

/// The error for a group that has no [`owner_of`]. A single node without `__consumer_offsets` has
/// no groups at all; in a cluster the group may be on another node.
fn without_owner(shard: &Shard) -> GroupError {
    match shard.is_clustered() {
        true => GroupError::NotCoordinator,
        false => GroupError::GroupIdNotFound,
    }
}

/// Code of a reply: `None` is success.
fn code_of(error: Option<GroupError>) -> ErrorCode {
    error.map_or(ErrorCode::None, GroupError::error_code)
}

/// Gives the request to the coordinator of `group_id` and `answer`s with what it replies, or with
/// an error when there is no coordinator. A client that hangs up lets go of what is held for it.
fn submit<T: Send + 'static>(
    shard: &Rc<Shard>,
    group_id: &str,
    reply: Reply,
    input: impl FnOnce(&mut Coordinator, Now, ReplyToken) + Send + 'static,
    take: fn(kafka_coordinator::group::Reply) -> Option<T>,
    answer: impl FnOnce(Reply, Result<T, GroupError>) + 'static,
) {
    let input = |_: &Rc<Shard>, core: &mut Coordinator, now, token| input(core, now, token);
    submit_with_shard(shard, group_id, reply, input, take, answer);
}

/// As [`submit`]; `input` also gets the coordinator's shard.
fn submit_with_shard<T: Send + 'static>(
    shard: &Rc<Shard>,
    group_id: &str,
    reply: Reply,
    input: impl FnOnce(&Rc<Shard>, &mut Coordinator, Now, ReplyToken) + Send + 'static,
    take: fn(kafka_coordinator::group::Reply) -> Option<T>,
    answer: impl FnOnce(Reply, Result<T, GroupError>) + 'static,
) {
    let (owner, partition) = match owner_of(shard, group_id) {
        Ok(owner) => owner,
        Err(error) => return answer(reply, Err(error)),
    };
    let (told, token) = daemon_runtime::promise::promise();
    let mut told = Some(told);
    let caller = shard.id();
    let result = shard.call_with(owner, move |remote, answered| {
        let home = Rc::clone(remote);
        let input = |core: &mut Coordinator, now, token| input(remote, core, now, token);
        let token = coordinator(remote).submit(partition, input, move |reply| {
            answered.send(&home, reply.map(take))
        });
        if let Some(told) = told.take() {
            remote.send(caller, move |_| told.fulfil(token));
        }
    });
    let shard = Rc::clone(shard);
    task::spawn_unboxed(async move {
        let mut result = std::pin::pin!(result);
        let connection = Rc::clone(reply.connection());
        let reply_value = task::select! {
            value = &mut result => value,
            () = connection.closed() => {
                let token = token.await;
                shard.send(owner, move |remote| coordinator(remote).cancel(token));
                Ok(None)
            }
        };
        answer(
            reply,
            reply_value.and_then(|value| value.ok_or(GroupError::CoordinatorNotAvailable)),
        );
    });
}

/// Runs `read` on the coordinator of a shard, which then confirms its leadership of `partition`, or
/// of all that it serves.
fn read_at<T: Send + 'static>(
    shard: &Rc<Shard>,
    (owner, partition): (ShardId, Option<i32>),
    read: impl FnOnce(&Coordinator) -> T + Send + 'static,
) -> Promise<Result<T, GroupError>> {
    shard.call_async(owner, move |there| async move {
        coordinator(&there).read(partition, read).await
    })
}

/// Runs `read` at every owner of `wanted` and gathers the results. An owner whose leadership is not
/// confirmed has none, as if this node did not have its partition.
async fn gather<K, T>(
    shard: &Rc<Shard>,
    wanted: BTreeMap<Owner, K>,
    read: fn(&Coordinator, K) -> T,
) -> Vec<T>
where
    K: Send + 'static,
    T: Send + 'static,
{
    let call = |((owner, partition), key): (Owner, K)| {
        read_at(shard, (owner, Some(partition)), move |core| read(core, key))
    };
    let calls: Vec<_> = wanted.into_iter().map(call).collect();
    let mut found = Vec::with_capacity(calls.len());
    for call in calls {
        found.extend(call.await.ok());
    }
    found
}

/// Partition indexes by topic id.
fn by_topic(partitions: &Partitions) -> BTreeMap<Uuid, Vec<i32>> {
    let mut topics: BTreeMap<Uuid, Vec<i32>> = BTreeMap::new();
    for (topic_id, index) in partitions {
        topics.entry(*topic_id).or_default().push(*index);
    }
    topics
}

/// Host of a client as Kafka shows it: an address with a slash in front.
fn client_host(request: &RequestContext) -> String {
    format!("/{}", request.connection.peer().ip())
}
