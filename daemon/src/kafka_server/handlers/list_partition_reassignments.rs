//! ListPartitionReassignments: clients cannot start a reassignment, so none is listed.
//!
//! Source            Kafka 4.3 `ReplicationControlManager.listPartitionReassignments`: only what
//!                   moves is answered, also where partitions are asked for by name.

use kafka_lite::api::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
};
use node::shard::Shard;

use super::{Reply, RequestContext};

/// Answers ListPartitionReassignments.
pub(super) fn handle(shard: &Shard, request: &RequestContext, reply: Reply) {
    match request.decode::<ListPartitionReassignmentsRequest<'_>>(shard) {
        Ok(_) => reply.send(&ListPartitionReassignmentsResponse::default()),
        Err(error) => reply.close_undecodable(&error),
    }
}
