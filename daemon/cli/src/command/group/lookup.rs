//! What the coordinator knows of a group.

use daemon_client::consumer_protocol::{PROTOCOL_TYPE, assigned_partitions};
use daemon_client::error::check;
use daemon_client::offsets::TopicPartition;
use daemon_client::{ClientError, Cluster};
use kafka_lite::api::consumer_group_describe::{
    self, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, Member,
};
use kafka_lite::api::describe_groups::{DescribeGroupsRequest, DescribeGroupsResponse};
use kafka_lite::error_code::ErrorCode;

/// State of a group that does not exist, in versions that have no error for it.
const STATE_DEAD: &str = "Dead";

/// A group.
pub(super) struct Group {
    pub(super) state: String,
    /// Name of the assignor.
    pub(super) balancer: String,
    pub(super) members: Vec<GroupMember>,
}

/// A member of it.
pub(super) struct GroupMember {
    pub(super) id: String,
    pub(super) client_id: String,
    pub(super) host: String,
    pub(super) partitions: Vec<TopicPartition>,
}

impl Group {
    /// Asks the coordinator, for a group of either protocol.
    pub(super) fn find(cluster: &mut Cluster, name: &str) -> Result<Self, ClientError> {
        match Self::find_classic(cluster, name) {
            Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => {
                Self::find_consumer(cluster, name)?.ok_or(error)
            }
            found => found,
        }
    }

    /// A group that uses the consumer protocol (KIP-848), if the broker has such groups.
    fn find_consumer(cluster: &mut Cluster, name: &str) -> Result<Option<Self>, ClientError> {
        let request = ConsumerGroupDescribeRequest {
            group_ids: vec![name.into()],
            ..ConsumerGroupDescribeRequest::default()
        };
        cluster.at_coordinator(name, |coordinator| {
            if coordinator
                .version_of(&consumer_group_describe::API, i16::MAX)
                .is_err()
            {
                return Ok(None);
            }
            let answer = coordinator.call(&request)?;
            let response: ConsumerGroupDescribeResponse<'_> = answer.read()?;
            let absent = [ErrorCode::GroupIdNotFound, ErrorCode::UnsupportedVersion];
            let group = response.groups.first();
            let Some(group) = group.filter(|one| !absent.contains(&one.error_code)) else {
                return Ok(None);
            };
            check(group.error_code, group.error_message.as_deref(), || {
                format!("group {name}")
            })?;
            Ok(Some(Self {
                state: group.group_state.to_string(),
                balancer: group.assignor_name.to_string(),
                members: group.members.iter().map(consumer_member).collect(),
            }))
        })
    }

    fn find_classic(cluster: &mut Cluster, name: &str) -> Result<Self, ClientError> {
        let request = DescribeGroupsRequest {
            groups: vec![name.into()],
            ..DescribeGroupsRequest::default()
        };
        let subject = || format!("group {name}");
        let missing = || ClientError::refused(subject(), ErrorCode::GroupIdNotFound, None);
        cluster.at_coordinator(name, |coordinator| {
            let answer = coordinator.call(&request)?;
            let response: DescribeGroupsResponse<'_> = answer.read()?;
            let group = response.groups.first().ok_or_else(missing)?;
            check(group.error_code, group.error_message.as_deref(), subject)?;
            if group.group_state == STATE_DEAD {
                return Err(missing());
            }
            let is_consumer = group.protocol_type == PROTOCOL_TYPE;
            let members = group.members.iter().map(|member| GroupMember {
                id: member.member_id.to_string(),
                client_id: member.client_id.to_string(),
                host: member.client_host.trim_start_matches('/').to_owned(),
                partitions: if is_consumer {
                    assigned_partitions(&member.member_assignment)
                } else {
                    Vec::new()
                },
            });
            Ok(Self {
                state: group.group_state.to_string(),
                balancer: group.protocol_data.to_string(),
                members: members.collect(),
            })
        })
    }
}

fn consumer_member(member: &Member<'_>) -> GroupMember {
    let partitions = member.assignment.topic_partitions.iter().flat_map(|topic| {
        topic.partitions.iter().map(|index| TopicPartition {
            topic: topic.topic_name.to_string(),
            partition: *index,
        })
    });
    GroupMember {
        id: member.member_id.to_string(),
        client_id: member.client_id.to_string(),
        host: member.client_host.trim_start_matches('/').to_owned(),
        partitions: partitions.collect(),
    }
}
