//! The APIs for configs, producers and the cluster as a whole.

use kafka_lite::api::alter_configs::AlterConfigsRequest;
use kafka_lite::api::alter_replica_log_dirs::AlterReplicaLogDirsRequest;
use kafka_lite::api::describe_configs::DescribeConfigsRequest;
use kafka_lite::api::elect_leaders::{ElectLeadersRequest, ReplicaElectionResult};
use kafka_lite::api::incremental_alter_configs::IncrementalAlterConfigsRequest;
use kafka_lite::api::init_producer_id::InitProducerIdRequest;
use kafka_lite::api::{Request, Response};
use kafka_lite::error_code::ErrorCode;

use super::{CLUSTER_DENIED, GROUP_DENIED, Gate, TOPIC_DENIED, TRANSACTION_DENIED, Verdict, owned};
use crate::access::Resource;
use crate::acl::Operation::{
    self, Alter, AlterConfigs, Describe, DescribeConfigs, IdempotentWrite, Write,
};
use crate::kafka::management;

/// The resource that guards a set of configs, and the error of a denial.
const fn config_resource(code: i8, name: &str) -> (Resource<'_>, ErrorCode) {
    match code {
        2 => (Resource::topic(name), TOPIC_DENIED),
        32 => (Resource::group(name), GROUP_DENIED),
        _ => (Resource::CLUSTER, CLUSTER_DENIED),
    }
}

/// The method for an API that lists config resources.
macro_rules! config_apis {
    ($($module:ident $key:ident.$list:ident $request:ident $result:ident $operation:ident;)*) => {$(
        pub(super) fn $module(&mut self, body: &mut $request<'_>) -> Verdict {
            let denied = self.remove(&mut body.resources, |gate, one| {
                let (resource, error_code) = config_resource(one.resource_type, &one.resource_name);
                gate.denies($operation, resource).then(|| {
                    with!($module::$result {
                        error_code,
                        resource_type: one.resource_type,
                        resource_name: owned(&one.resource_name),
                    })
                })
            });
            append!($key.$list, denied)
        }
    )*};
}

impl Gate<'_> {
    config_apis! {
        describe_configs DescribeConfigs.results DescribeConfigsRequest
            DescribeConfigsResult DescribeConfigs;
        alter_configs AlterConfigs.responses AlterConfigsRequest
            AlterConfigsResourceResponse AlterConfigs;
        incremental_alter_configs IncrementalAlterConfigs.responses IncrementalAlterConfigsRequest
            AlterConfigsResourceResponse AlterConfigs;
    }

    pub(super) fn init_producer_id(&mut self, body: &InitProducerIdRequest<'_>) -> Verdict {
        let (operation, resource, error_code) = match &body.transactional_id {
            Some(id) => (Write, Resource::transactional_id(id), TRANSACTION_DENIED),
            None if self.access.may_write_some_topic() => return Verdict::Pass,
            None => (IdempotentWrite, Resource::CLUSTER, CLUSTER_DENIED),
        };
        self.require(operation, resource, || {
            Response::InitProducerId(with!(init_producer_id::InitProducerIdResponse {
                error_code,
                producer_epoch: -1,
            }))
        })
    }

    pub(super) fn list_config_resources(&mut self) -> Verdict {
        self.require(DescribeConfigs, Resource::CLUSTER, || {
            Response::ListConfigResources(with!(
                list_config_resources::ListConfigResourcesResponse {
                    error_code: CLUSTER_DENIED
                }
            ))
        })
    }

    pub(super) fn describe_log_dirs(&mut self) -> Verdict {
        self.require(Describe, Resource::CLUSTER, || {
            Response::DescribeLogDirs(with!(describe_log_dirs::DescribeLogDirsResponse {
                error_code: CLUSTER_DENIED
            }))
        })
    }

    pub(super) fn list_partition_reassignments(&mut self) -> Verdict {
        self.require(Describe, Resource::CLUSTER, || {
            Response::ListPartitionReassignments(with!(
                list_partition_reassignments::ListPartitionReassignmentsResponse {
                    error_code: CLUSTER_DENIED
                }
            ))
        })
    }

    pub(super) fn alter_partition_reassignments(&mut self) -> Verdict {
        self.require(Alter, Resource::CLUSTER, || {
            Response::AlterPartitionReassignments(with!(
                alter_partition_reassignments::AlterPartitionReassignmentsResponse {
                    error_code: CLUSTER_DENIED
                }
            ))
        })
    }

    pub(super) fn alter_replica_log_dirs(
        &mut self,
        body: &AlterReplicaLogDirsRequest<'_>,
    ) -> Verdict {
        self.require(Alter, Resource::CLUSTER, || {
            Response::AlterReplicaLogDirs(body.respond(|_, _, _| CLUSTER_DENIED))
        })
    }

    pub(super) fn describe_quorum(&mut self) -> Verdict {
        self.require(Describe, Resource::CLUSTER, || {
            Response::DescribeQuorum(with!(describe_quorum::DescribeQuorumResponse {
                error_code: CLUSTER_DENIED
            }))
        })
    }

    pub(super) fn elect_leaders(&mut self, body: &ElectLeadersRequest<'_>) -> Verdict {
        let partition = |index: &i32| {
            with!(elect_leaders::PartitionResult {
                partition_id: *index,
                error_code: CLUSTER_DENIED,
            })
        };
        let results = body
            .topic_partitions
            .iter()
            .flatten()
            .map(|topic| ReplicaElectionResult {
                topic: owned(&topic.topic),
                partition_result: topic.partitions.iter().map(partition).collect(),
            });
        self.require(Alter, Resource::CLUSTER, || {
            Response::ElectLeaders(with!(elect_leaders::ElectLeadersResponse {
                error_code: CLUSTER_DENIED,
                replica_election_results: results.collect(),
            }))
        })
    }

    /// The APIs for ACLs, users and quotas.
    pub(super) fn management(&mut self, operation: Operation, request: &Request<'_>) -> Verdict {
        self.require(operation, Resource::CLUSTER, || {
            management::refuse(request, CLUSTER_DENIED)
        })
    }
}
