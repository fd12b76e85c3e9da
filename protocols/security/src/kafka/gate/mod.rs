//! The one check that a Kafka request passes before its handler.
//!
//! What it is        a request that is denied as a whole is answered here. From another, the denied
//!                   topics or groups are removed, and their errors are added to the handler's
//!                   response, from which anything that the client may not see is removed too.
//! What it is not    for the partitions of Produce and Fetch: their handlers ask for each topic,
//!                   because record data is not copied and a fetch session remembers topics.
//! Invariants        1. [`Gate::check`] names every API, so a new one does not compile without a
//!                      decision.
//!                   2. a topic that the client may not describe gets the same error whether or not
//!                      it exists.
//! Source            Kafka 4.x `KafkaApis`, `ControllerApis` and `AuthHelper`.

/// A [`Verdict::Amend`] for the response of one API.
macro_rules! amend {
    ($key:ident, |$response:ident| $body:expr) => {
        $crate::kafka::gate::Verdict::Amend(Box::new(
            move |any: &mut kafka_lite::api::Response<'_>| {
                if let kafka_lite::api::Response::$key($response) = any {
                    $body;
                }
            },
        ))
    };
}

/// A [`Verdict::Amend`] that appends results to a list of the response, if there are any.
macro_rules! append {
    ($key:ident.$list:ident, $results:ident) => {
        match $results.is_empty() {
            true => $crate::kafka::gate::Verdict::Pass,
            false => amend!($key, |response| response.$list.extend($results)),
        }
    };
}

/// A structure of the codec with these fields, and defaults in the others.
macro_rules! with {
    ($($path:ident)::+ { $($field:ident $(: $value:expr)?),* $(,)? }) => {
        kafka_lite::api::$($path)::+ { $($field $(: $value)?,)* ..Default::default() }
    };
}

mod cluster;
mod consumer_groups;
mod groups;
mod metadata;
mod topics;
mod transactions;

use std::sync::Arc;

use kafka_lite::api::{Request, Response};
use kafka_lite::catalog::CatalogSnapshot;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Text;

use crate::access::{Access, Resource};
use crate::acl::Operation;
use crate::audit::shorten;
use crate::limits::DENIALS_PER_REQUEST_MAX;

const TOPIC_DENIED: ErrorCode = ErrorCode::TopicAuthorizationFailed;
const GROUP_DENIED: ErrorCode = ErrorCode::GroupAuthorizationFailed;
const TRANSACTION_DENIED: ErrorCode = ErrorCode::TransactionalIdAuthorizationFailed;
const CLUSTER_DENIED: ErrorCode = ErrorCode::ClusterAuthorizationFailed;

/// Changes the response of a handler.
pub type Amendment = Box<dyn FnOnce(&mut Response<'_>)>;

/// What becomes of a request.
pub enum Verdict {
    /// Its handler answers.
    Pass,
    /// Its handler answers what is left of it, and the response is amended.
    Amend(Amendment),
    /// This is the response.
    Refuse(Response<'static>),
}

/// The check of one request.
#[derive(Debug)]
pub struct Gate<'a> {
    access: &'a Access,
    catalog: &'a Arc<CatalogSnapshot>,
    version: i16,
    /// `auto.create.topics.enable`
    creates_topics: bool,
    /// The first operations that were denied, with their resources.
    pub denials: Vec<(Operation, String)>,
    /// How many were denied. Unless it is 0, the request has been changed.
    pub denials_count: usize,
}

impl<'a> Gate<'a> {
    /// A check of a request of this version.
    #[must_use]
    pub const fn new(
        access: &'a Access,
        catalog: &'a Arc<CatalogSnapshot>,
        version: i16,
        creates_topics: bool,
    ) -> Self {
        Self {
            access,
            catalog,
            version,
            creates_topics,
            denials: Vec::new(),
            denials_count: 0,
        }
    }

    /// Decides, and removes from the request what is denied.
    pub fn check(&mut self, request: &mut Request<'_>) -> Verdict {
        match request {
            // These reveal and change nothing.
            Request::ApiVersions(_) | Request::SaslHandshake(_) | Request::SaslAuthenticate(_) => {
                Verdict::Pass
            }
            // Checked for each topic by their handlers.
            Request::Produce(_) | Request::Fetch(_) => Verdict::Pass,

            Request::Metadata(body) => self.metadata(body),
            Request::DescribeTopicPartitions(body) => self.describe_topic_partitions(body),
            Request::DescribeCluster(_) => self.describe_cluster(),

            Request::ListOffsets(body) => self.list_offsets(body),
            Request::OffsetForLeaderEpoch(body) => self.offset_for_leader_epoch(body),
            Request::DescribeProducers(body) => self.describe_producers(body),
            Request::CreateTopics(body) => self.create_topics(body),
            Request::CreatePartitions(body) => self.create_partitions(body),
            Request::DeleteTopics(body) => self.delete_topics(body),
            Request::DeleteRecords(body) => self.delete_records(body),

            Request::FindCoordinator(body) => self.find_coordinator(body),
            Request::JoinGroup(body) => self.join_group(&body.group_id),
            Request::SyncGroup(body) => self.sync_group(&body.group_id),
            Request::Heartbeat(body) => self.heartbeat(&body.group_id),
            Request::LeaveGroup(body) => self.leave_group(&body.group_id),
            Request::ConsumerGroupHeartbeat(body) => self.consumer_group_heartbeat(body),
            Request::ConsumerGroupDescribe(body) => self.consumer_group_describe(body),
            Request::OffsetCommit(body) => self.offset_commit(body),
            Request::TxnOffsetCommit(body) => self.txn_offset_commit(body),
            Request::OffsetFetch(body) => self.offset_fetch(body),
            Request::OffsetDelete(body) => self.offset_delete(body),
            Request::DescribeGroups(body) => self.describe_groups(body),
            Request::ListGroups(_) => self.list_groups(),
            Request::DeleteGroups(body) => self.delete_groups(body),

            Request::InitProducerId(body) => self.init_producer_id(body),
            Request::AddPartitionsToTxn(body) => self.add_partitions_to_txn(body),
            Request::AddOffsetsToTxn(body) => self.add_offsets_to_txn(body),
            Request::EndTxn(body) => self.end_txn(&body.transactional_id),
            Request::WriteTxnMarkers(body) => self.write_txn_markers(body),
            Request::DescribeTransactions(body) => self.describe_transactions(body),
            Request::ListTransactions(_) => self.list_transactions(),

            Request::DescribeConfigs(body) => self.describe_configs(body),
            Request::AlterConfigs(body) => self.alter_configs(body),
            Request::IncrementalAlterConfigs(body) => self.incremental_alter_configs(body),
            Request::ListConfigResources(_) => self.list_config_resources(),
            Request::DescribeLogDirs(_) => self.describe_log_dirs(),
            Request::ElectLeaders(body) => self.elect_leaders(body),
            Request::AlterPartitionReassignments(_) => self.alter_partition_reassignments(),
            Request::AlterReplicaLogDirs(body) => self.alter_replica_log_dirs(body),
            Request::DescribeQuorum(_) => self.describe_quorum(),
            Request::ListPartitionReassignments(_) => self.list_partition_reassignments(),

            Request::DescribeAcls(_) | Request::DescribeUserScramCredentials(_) => {
                self.management(Operation::Describe, request)
            }
            Request::CreateAcls(_)
            | Request::DeleteAcls(_)
            | Request::AlterUserScramCredentials(_) => self.management(Operation::Alter, request),
            Request::DescribeClientQuotas(_) => {
                self.management(Operation::DescribeConfigs, request)
            }
            Request::AlterClientQuotas(_) => self.management(Operation::AlterConfigs, request),
        }
    }

    /// Whether the operation is denied, which is noted for the audit trail.
    fn denies(&mut self, operation: Operation, resource: Resource<'_>) -> bool {
        let is_denied = !self.access.allows(operation, resource);
        if is_denied {
            self.denials_count += 1;
            if self.denials.len() < DENIALS_PER_REQUEST_MAX {
                self.denials
                    .push((operation, shorten(&resource.to_string())));
            }
        }
        is_denied
    }

    /// Refuses the whole request if the operation is denied.
    fn require(
        &mut self,
        operation: Operation,
        resource: Resource<'_>,
        refusal: impl FnOnce() -> Response<'static>,
    ) -> Verdict {
        match self.denies(operation, resource) {
            true => Verdict::Refuse(refusal()),
            false => Verdict::Pass,
        }
    }

    /// Removes the items for which `refuse` has a result, and returns those results.
    fn remove<T, R>(
        &mut self,
        items: &mut Vec<T>,
        mut refuse: impl FnMut(&mut Self, &T) -> Option<R>,
    ) -> Vec<R> {
        let mut results = Vec::new();
        items.retain(|item| {
            refuse(self, item)
                .map(|result| results.push(result))
                .is_none()
        });
        results
    }
}

/// A text that outlives its request.
fn owned(text: &str) -> Text<'static> {
    text.to_owned().into()
}
