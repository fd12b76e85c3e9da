//! ConsumerGroupDescribe. A classic group is not found, so that clients ask DescribeGroups next.
//!
//! Source            ConsumerGroupDescribe 0–1 (KIP-848).

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use daemon_node::shard::Shard;
use kafka_coordinator::group::{
    ConsumerGroupDescription, ConsumerMemberDescription, Coordinator, GroupError, Partitions,
};
use kafka_lite::api::consumer_group_describe::{
    Assignment, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, DescribedGroup,
    Member, TopicPartitions,
};
use kafka_lite::catalog::CatalogSnapshot;
use kafka_lite::order::CollectByInsert;

use super::look::GROUP_OPERATIONS;
use super::{Owner, Reply, RequestContext, by_topic, gather, owner_of, without_owner};
use crate::handlers::measured::{self, Built};

/// The type of a member that uses the consumer protocol.
const CONSUMER_MEMBER: i8 = 1;
const CLASSIC_MEMBER: i8 = 0;

type Found = Result<ConsumerGroupDescription, GroupError>;

/// Responds to ConsumerGroupDescribe.
pub(crate) fn consumer_group_describe(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    measured::answer(shard, request, reply, build);
}

async fn build(shard: &Rc<Shard>, request: &RequestContext) -> Built {
    let body: ConsumerGroupDescribeRequest<'_> = request.decode(shard)?;
    // A group that is asked for twice is described once.
    let mut seen = BTreeSet::new();
    let names = body.group_ids.iter().map(AsRef::as_ref);
    let names: Vec<&str> = names.filter(|name| seen.insert(*name)).collect();
    let mut by_owner: BTreeMap<Owner, Vec<String>> = BTreeMap::new();
    for name in &names {
        if let Ok(owner) = owner_of(shard, name) {
            by_owner.entry(owner).or_default().push((*name).to_owned());
        }
    }
    let found = gather(shard, by_owner, describe_all).await;
    let found: BTreeMap<String, Found> = found.into_iter().flatten().collect_by_insert();
    let (catalog, unowned) = (shard.catalog(), Err(without_owner(shard)));
    let groups = names.into_iter().map(|name| {
        let mut group = described(&catalog, name, found.get(name).unwrap_or(&unowned));
        if body.include_authorized_operations && group.error_code.is_none() {
            group.authorized_operations = GROUP_OPERATIONS;
        }
        group
    });
    Ok(request.encode(&ConsumerGroupDescribeResponse {
        groups: groups.collect(),
        ..ConsumerGroupDescribeResponse::default()
    }))
}

fn describe_all(coordinator: &Coordinator, names: Vec<String>) -> Vec<(String, Found)> {
    let describe = |name: String| {
        let found = coordinator.describe_consumer_group(&name);
        (name, found)
    };
    names.into_iter().map(describe).collect()
}

fn described<'a>(
    catalog: &'a CatalogSnapshot,
    name: &'a str,
    found: &'a Found,
) -> DescribedGroup<'a> {
    let base = DescribedGroup {
        group_id: name.into(),
        ..DescribedGroup::default()
    };
    match found {
        Ok(group) => DescribedGroup {
            group_state: group.state.into(),
            group_epoch: group.group_epoch,
            assignment_epoch: group.assignment_epoch,
            assignor_name: group.assignor.name().into(),
            members: group
                .members
                .iter()
                .map(|one| member(catalog, one))
                .collect(),
            ..base
        },
        Err(error) => DescribedGroup {
            error_code: error.error_code(),
            error_message: (*error == GroupError::GroupIdNotFound)
                .then(|| format!("Consumer group {name} not found.").into()),
            ..base
        },
    }
}

fn member<'a>(catalog: &'a CatalogSnapshot, member: &'a ConsumerMemberDescription) -> Member<'a> {
    Member {
        member_id: member.member_id.as_str().into(),
        instance_id: member.instance_id.as_deref().map(Into::into),
        rack_id: member.rack_id.as_deref().map(Into::into),
        member_epoch: member.member_epoch,
        client_id: member.client_id.as_str().into(),
        client_host: member.client_host.as_str().into(),
        subscribed_topic_names: member
            .topic_names
            .iter()
            .map(|one| one.as_str().into())
            .collect(),
        subscribed_topic_regex: member.topic_regex.as_deref().map(Into::into),
        assignment: assignment(catalog, &member.assignment),
        target_assignment: assignment(catalog, &member.target),
        member_type: if member.is_classic {
            CLASSIC_MEMBER
        } else {
            CONSUMER_MEMBER
        },
    }
}

/// Leaves out topics that have been deleted.
fn assignment<'a>(catalog: &'a CatalogSnapshot, partitions: &Partitions) -> Assignment<'a> {
    let topics = by_topic(partitions).into_iter();
    let topics = topics.filter_map(|(topic_id, partitions)| {
        let topic_name = (&*catalog.topic_by_id(&topic_id.0)?.name).into();
        Some(TopicPartitions {
            topic_id,
            topic_name,
            partitions,
        })
    });
    Assignment {
        topic_partitions: topics.collect(),
    }
}
