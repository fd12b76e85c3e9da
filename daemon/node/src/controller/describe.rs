//! The controller's Raft group as its leader sees it, for any node that asks.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use daemon_runtime::task;
use replication::NodeId;
use serde::{Deserialize, Serialize};

use super::CONTROLLER_SHARD;
use crate::peers::{self, Call};
use crate::route::{self, CONTROLLER_KEY};
use crate::shard::Shard;

/// Time for the leader to respond. The links declare a silent node down within it.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The controller's group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Quorum {
    /// The node that leads it.
    pub leader: i32,
    /// Its term.
    pub term: u32,
    /// End of the committed log.
    pub high_watermark: i64,
    /// The voters, during a change those of both sets.
    pub voters: Vec<QuorumMember>,
    /// The other members.
    pub learners: Vec<QuorumMember>,
}

/// A member of the controller's group.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct QuorumMember {
    /// Its node.
    pub node_id: i32,
    /// End of what it has acknowledged; `None` before its first response to this leader.
    pub end_offset: Option<i64>,
    /// The leader reaches it.
    pub is_up: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Describe;

impl Call for Describe {
    const ID: u16 = 101;
    type Response = Option<Quorum>;
}

/// Asks the controller's leader; `None` if there is none that responds.
#[inline(never)]
pub fn describe_quorum(shard: &Rc<Shard>) -> impl Future<Output = Option<Quorum>> {
    task::boxed(async move {
        let leader = route::controller(shard)?;
        let called = peers::call(shard, leader, Describe, Bytes::new(), DESCRIBE_TIMEOUT);
        called.await.ok()?.0
    })
}

/// Serves [`describe_quorum`] on this shard.
pub(super) fn serve(shard: &Shard) {
    let handler = |shard: Rc<Shard>, _from: i32, _request: Describe, _payload: Bytes| async move {
        let quorum = shard.call(CONTROLLER_SHARD, |zero| describe(zero)).await;
        (quorum, Bytes::new())
    };
    peers::serve::<Describe, _, _>(shard, handler);
}

fn describe(shard: &Shard) -> Option<Quorum> {
    let replica = shard.state().groups().get(CONTROLLER_KEY)?;
    let (term, log) = (replica.leadership()?.term, replica.log());
    replica.with_raft(|raft| {
        let member = |node: NodeId| {
            let peer = raft.peers().find(|peer| peer.node == node);
            let end_offset = match peer.map(|peer| peer.match_index.0) {
                None => Some(log.log_end_offset()),
                Some(0) => None,
                Some(index) => Some(log.with_side_table(|table| table.offset_of_index(index + 1))),
            };
            let node_id = node.0.cast_signed();
            QuorumMember {
                node_id,
                end_offset,
                is_up: peers::is_up(shard, node_id),
            }
        };
        let set = &raft.voters().set;
        let members = set.members().into_iter();
        let (voters, learners): (Vec<_>, Vec<_>) = members.partition(|node| set.is_voter(*node));
        Some(Quorum {
            leader: shard.node_id(),
            term,
            high_watermark: replica.high_watermark(),
            voters: voters.into_iter().map(member).collect(),
            learners: learners.into_iter().map(member).collect(),
        })
    })
}
