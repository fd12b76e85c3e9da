//! The APIs of KIP-848 groups. What a regular expression matches is checked by the coordinator.

use kafka_lite::api::Response;
use kafka_lite::api::consumer_group_describe::{ConsumerGroupDescribeRequest, DescribedGroup};
use kafka_lite::api::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use kafka_lite::error_code::ErrorCode;

use super::{GROUP_DENIED, Gate, TOPIC_DENIED, Verdict, owned};
use crate::access::{Access, Resource};
use crate::acl::Operation::{Describe, Read};

impl Gate<'_> {
    pub(super) fn consumer_group_heartbeat(
        &mut self,
        body: &ConsumerGroupHeartbeatRequest<'_>,
    ) -> Verdict {
        let mut topics = body.subscribed_topic_names.iter().flatten();
        let error_code = if self.denies(Read, Resource::group(&body.group_id)) {
            GROUP_DENIED
        } else if topics.any(|name| self.denies(Describe, Resource::topic(name))) {
            TOPIC_DENIED
        } else {
            return Verdict::Pass;
        };
        Verdict::Refuse(Response::ConsumerGroupHeartbeat(with!(
            consumer_group_heartbeat::ConsumerGroupHeartbeatResponse { error_code }
        )))
    }

    pub(super) fn consumer_group_describe(
        &mut self,
        body: &mut ConsumerGroupDescribeRequest<'_>,
    ) -> Verdict {
        let denied = self.remove(&mut body.group_ids, |gate, name| {
            gate.denies(Describe, Resource::group(name))
                .then(|| refused(name, GROUP_DENIED))
        });
        let access = self.access.clone();
        amend!(ConsumerGroupDescribe, |response| {
            for group in &mut response.groups {
                let resource = Resource::group(&group.group_id);
                group.authorized_operations =
                    access.restrict(group.authorized_operations, resource);
                if !may_describe_topics(&access, group) {
                    *group = refused(&group.group_id, TOPIC_DENIED);
                }
            }
            response.groups.extend(denied);
        })
    }
}

fn refused(group_id: &str, error_code: ErrorCode) -> DescribedGroup<'static> {
    with!(consumer_group_describe::DescribedGroup {
        group_id: owned(group_id),
        error_code
    })
}

fn may_describe_topics(access: &Access, group: &DescribedGroup<'_>) -> bool {
    let assignments =
        (group.members.iter()).flat_map(|one| [&one.assignment, &one.target_assignment]);
    let mut topics = assignments.flat_map(|assignment| &assignment.topic_partitions);
    topics.all(|topic| access.allows(Describe, Resource::topic(&topic.topic_name)))
}
