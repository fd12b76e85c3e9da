//! The APIs that name topics.

use kafka_lite::api::create_partitions::CreatePartitionsRequest;
use kafka_lite::api::create_topics::CreateTopicsRequest;
use kafka_lite::api::delete_records::{
    DeleteRecordsPartitionResult, DeleteRecordsRequest, DeleteRecordsTopicResult,
};
use kafka_lite::api::delete_topics::{DeletableTopicResult, DeleteTopicsRequest};
use kafka_lite::api::describe_producers::{DescribeProducersRequest, TopicResponse};
use kafka_lite::api::list_offsets::{ListOffsetsRequest, ListOffsetsTopicResponse};
use kafka_lite::api::offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderTopicResult,
};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;

use super::{Gate, TOPIC_DENIED, Verdict, owned};
use crate::access::Resource;
use crate::acl::Operation::{
    Alter, ClusterAction, Create, Delete, Describe, DescribeConfigs, Read,
};

impl Gate<'_> {
    pub(super) fn list_offsets(&mut self, body: &mut ListOffsetsRequest<'_>) -> Verdict {
        let denied = self.remove(&mut body.topics, |gate, topic| {
            let partitions = topic.partitions.iter().map(|one| {
                with!(list_offsets::ListOffsetsPartitionResponse {
                    partition_index: one.partition_index,
                    error_code: TOPIC_DENIED,
                })
            });
            gate.denies(Describe, Resource::topic(&topic.name))
                .then(|| ListOffsetsTopicResponse {
                    name: owned(&topic.name),
                    partitions: partitions.collect(),
                })
        });
        append!(ListOffsets.topics, denied)
    }

    pub(super) fn offset_for_leader_epoch(
        &mut self,
        body: &mut OffsetForLeaderEpochRequest<'_>,
    ) -> Verdict {
        if self.access.allows(ClusterAction, Resource::CLUSTER) {
            return Verdict::Pass;
        }
        let denied = self.remove(&mut body.topics, |gate, topic| {
            let partitions = topic.partitions.iter().map(|one| {
                with!(offset_for_leader_epoch::EpochEndOffset {
                    partition: one.partition,
                    error_code: TOPIC_DENIED,
                })
            });
            gate.denies(Describe, Resource::topic(&topic.topic))
                .then(|| OffsetForLeaderTopicResult {
                    topic: owned(&topic.topic),
                    partitions: partitions.collect(),
                })
        });
        append!(OffsetForLeaderEpoch.topics, denied)
    }

    pub(super) fn describe_producers(
        &mut self,
        body: &mut DescribeProducersRequest<'_>,
    ) -> Verdict {
        let denied = self.remove(&mut body.topics, |gate, topic| {
            let partitions = topic.partition_indexes.iter().map(|index| {
                with!(describe_producers::PartitionResponse {
                    partition_index: *index,
                    error_code: TOPIC_DENIED,
                })
            });
            gate.denies(Read, Resource::topic(&topic.name))
                .then(|| TopicResponse {
                    name: owned(&topic.name),
                    partitions: partitions.collect(),
                })
        });
        append!(DescribeProducers.topics, denied)
    }

    pub(super) fn create_topics(&mut self, body: &mut CreateTopicsRequest<'_>) -> Verdict {
        let may_create_any = self.access.allows(Create, Resource::CLUSTER);
        let denied = self.remove(&mut body.topics, |gate, topic| {
            (!may_create_any && gate.denies(Create, Resource::topic(&topic.name))).then(|| {
                with!(create_topics::CreatableTopicResult {
                    name: owned(&topic.name),
                    error_code: TOPIC_DENIED,
                    error_message: Some("Authorization failed.".into()),
                })
            })
        });
        let access = self.access.clone();
        amend!(CreateTopics, |response| {
            for topic in response
                .topics
                .iter_mut()
                .filter(|one| one.error_code.is_none())
            {
                if !access.allows(DescribeConfigs, Resource::topic(&topic.name)) {
                    topic.topic_config_error_code = TOPIC_DENIED;
                    topic.configs = Some(Vec::new());
                    (topic.num_partitions, topic.replication_factor) = (None, None);
                }
            }
            response.topics.extend(denied);
        })
    }

    pub(super) fn create_partitions(&mut self, body: &mut CreatePartitionsRequest<'_>) -> Verdict {
        let denied = self.remove(&mut body.topics, |gate, topic| {
            gate.denies(Alter, Resource::topic(&topic.name)).then(|| {
                with!(create_partitions::CreatePartitionsTopicResult {
                    name: owned(&topic.name),
                    error_code: TOPIC_DENIED,
                })
            })
        });
        append!(CreatePartitions.results, denied)
    }

    pub(super) fn delete_topics(&mut self, body: &mut DeleteTopicsRequest<'_>) -> Verdict {
        if self.access.allows(Delete, Resource::CLUSTER) {
            return Verdict::Pass;
        }
        let mut denied = self.remove(&mut body.topic_names, |gate, name| gate.refuse_name(name));
        denied.extend(self.remove(&mut body.topics, |gate, topic| {
            let by_name = topic
                .name
                .as_deref()
                .and_then(|name| gate.refuse_name(name));
            by_name.or_else(|| gate.refuse_id(topic.topic_id))
        }));
        append!(DeleteTopics.responses, denied)
    }

    fn refuse_name(&mut self, name: &str) -> Option<DeletableTopicResult<'static>> {
        let topic = Resource::topic(name);
        let is_absent = self.catalog.topic(name).is_none() && self.access.allows(Describe, topic);
        self.denies(Delete, topic).then(|| {
            with!(delete_topics::DeletableTopicResult {
                name: Some(owned(name)),
                error_code: if is_absent {
                    ErrorCode::UnknownTopicOrPartition
                } else {
                    TOPIC_DENIED
                },
            })
        })
    }

    /// An id that this node does not know yet is refused too: the controller might know it.
    fn refuse_id(&mut self, topic_id: Uuid) -> Option<DeletableTopicResult<'static>> {
        if topic_id.is_zero() {
            return None;
        }
        let catalog = self.catalog;
        let name = catalog.topic_by_id(&topic_id.0).map(|topic| &*topic.name);
        let is_visible = |name: &&str| self.access.allows(Describe, Resource::topic(name));
        let result = with!(delete_topics::DeletableTopicResult {
            name: name.filter(is_visible).map(owned),
            topic_id,
            error_code: name.map_or(ErrorCode::UnknownTopicId, |_| TOPIC_DENIED),
        });
        // No rule has an empty name, so only a permission for all topics covers an unknown one.
        self.denies(Delete, Resource::topic(name.unwrap_or_default()))
            .then_some(result)
    }

    pub(super) fn delete_records(&mut self, body: &mut DeleteRecordsRequest<'_>) -> Verdict {
        let denied = self.remove(&mut body.topics, |gate, topic| {
            let partitions = topic
                .partitions
                .iter()
                .map(|one| DeleteRecordsPartitionResult {
                    partition_index: one.partition_index,
                    low_watermark: -1,
                    error_code: TOPIC_DENIED,
                });
            gate.denies(Delete, Resource::topic(&topic.name))
                .then(|| DeleteRecordsTopicResult {
                    name: owned(&topic.name),
                    partitions: partitions.collect(),
                })
        });
        append!(DeleteRecords.topics, denied)
    }
}
