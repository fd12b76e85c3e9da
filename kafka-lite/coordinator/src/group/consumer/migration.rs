//! Converts a group with members to the other protocol, so that they keep their partitions.
//!
//! The first member of the consumer protocol converts a classic group. The group becomes classic
//! again once only classic members are left.

use bytes::Bytes;
use kafka_lite::order::CollectByInsert;

use super::ConsumerGroup;
use super::classic::Classic;
use super::embedded::{read_assignment, read_subscription};
use super::member::{Member, Subscription};
use super::request::{Partitions, Refusal, TopicView};
use crate::group::effects::Context;
use crate::group::error::GroupError;
use crate::group::member::Member as ClassicMember;
use crate::group::records::MemberMetadata;
use crate::group::state::{Group, GroupState};

/// Their members need no data beside the partitions, although some clients send it.
const STANDARD_ASSIGNORS: [&str; 4] = ["range", "roundrobin", "sticky", "cooperative-sticky"];

impl Group {
    /// What this classic group would be as a consumer group.
    pub(super) fn to_consumer_group(&self, view: &dyn TopicView) -> Result<ConsumerGroup, Refusal> {
        let unsupported = || {
            let message = "The group has members with group.protocol=classic and a custom \
                           assignor. Stop all of them first.";
            Refusal::new(GroupError::GroupIdNotFound, message)
        };
        if !self.uses_consumer_protocol() {
            return Err(unsupported());
        }
        // During a rebalance, the coordinator does not know who consumes what. Clients retry.
        let is_settled = self.state == GroupState::Stable
            && self.consumer.is_none()
            && self.members.values().all(|one| one.awaiting_join.is_none());
        if !is_settled {
            return Err(GroupError::CoordinatorLoadInProgress.into());
        }
        let (epoch, name) = (
            self.generation_id,
            self.protocol_name.as_deref().unwrap_or_default(),
        );
        let mut group = ConsumerGroup {
            epoch,
            assignment_epoch: epoch,
            ..ConsumerGroup::default()
        };
        let mut converted = Vec::new();
        for (id, old) in &self.members {
            let (mut member, owned) = convert(old, name, view).ok_or_else(unsupported)?;
            member.target.retain(|one| group.held.insert(*one));
            converted.push((id, member, owned));
        }
        for (id, mut member, mut owned) in converted {
            // A cooperative member may still be revoking what the leader gave to nobody.
            owned.retain(|one| group.held.insert(*one));
            member.assigned = member
                .target
                .union(&owned)
                .map(|one| (*one, epoch))
                .collect_by_insert();
            member.epoch = epoch;
            group.writes.mark_member(id);
            group.members.insert(id.clone(), member);
        }
        group.bump_epoch();
        Ok(group)
    }

    /// Replaces the classic members by the result of [`Self::to_consumer_group`].
    pub(super) fn upgrade(&mut self, converted: ConsumerGroup) {
        self.members.clear();
        self.static_members.clear();
        self.pending_members.clear();
        self.pending_sync.clear();
        (self.leader, self.protocol_name) = (None, None);
        (self.subscribed_topics, self.sync_deadline_ms) = (None, None);
        self.state = GroupState::Empty;
        self.consumer = Some(Box::new(converted));
    }

    /// Makes the group classic and starts a rebalance, if all members are classic ones of one
    /// generation. After a failover before its end they join as new members.
    pub(in crate::group) fn downgrade_if_classic(&mut self, context: &mut Context<'_>) {
        let Some(consumer) = self.consumer_mut().filter(|one| one.is_durable()) else {
            return;
        };
        let Some(epoch) = consumer.members.values().next().map(|one| one.epoch) else {
            return;
        };
        if !(consumer.members.values()).all(|one| one.classic.is_some() && one.epoch == epoch) {
            return;
        }
        let members = consumer
            .members
            .iter()
            .filter_map(|(id, one)| revert(id, one));
        let members: Vec<ClassicMember> = members.collect();
        consumer.retire();
        for member in members {
            let id = member.member_id.clone();
            let instance_id = member.group_instance_id.clone();
            self.static_members
                .extend(instance_id.map(|one| (one, id.clone())));
            self.members.insert(id, member);
        }
        self.leader = self.members.keys().next().cloned();
        (self.generation_id, self.state) = (epoch, GroupState::Stable);
        self.prepare_rebalance(context);
        self.store_consumer_group(context);
    }
}

/// The member with its assignment as the target, and what it consumed when it last joined.
fn convert(
    old: &ClassicMember,
    assignor: &str,
    view: &dyn TopicView,
) -> Option<(Member, Partitions)> {
    let record = old.to_record(assignor, Bytes::new());
    let (names, owned) = read_subscription(&record.subscription, view).ok()?;
    let (target, has_data) = read_assignment(&old.assignment, view).ok()?;
    let mut member = Member {
        instance_id: record.group_instance_id,
        client_id: record.client_id,
        client_host: record.client_host,
        rebalance_timeout_ms: record.rebalance_timeout_ms,
        topics: names.clone(),
        subscription: Subscription {
            names,
            ..Subscription::default()
        },
        target,
        session_deadline_ms: old.session_deadline_ms,
        classic: Some(Classic {
            session_timeout_ms: record.session_timeout_ms,
            protocols: old.protocols.clone(),
            ..Classic::default()
        }),
        ..Member::default()
    };
    member.update_metadata_bytes();
    (!has_data || STANDARD_ASSIGNORS.contains(&assignor)).then_some((member, owned))
}

fn revert(id: &str, member: &Member) -> Option<ClassicMember> {
    let classic = member.classic.as_ref()?;
    let record = MemberMetadata {
        member_id: id.to_owned(),
        group_instance_id: member.instance_id.clone(),
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        rebalance_timeout_ms: member.rebalance_timeout_ms,
        session_timeout_ms: classic.session_timeout_ms,
        subscription: Bytes::new(),
        assignment: Bytes::new(),
    };
    Some(ClassicMember {
        protocols: classic.protocols.clone(),
        session_deadline_ms: member.session_deadline_ms,
        ..ClassicMember::from_record(record, None)
    })
}
