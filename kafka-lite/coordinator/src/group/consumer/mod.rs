//! Groups of the consumer protocol (KIP-848), whose assignment the coordinator computes.
//!
//! What it is        the members of such a group. Offsets, timers and the memory budget are shared
//!                   with classic groups: a `Group` without classic members holds it.
//!                   Clients of the classic protocol take part through `classic`.
//! Invariants        1. a partition is held by at most one member, and `held` lists those that are.
//!                   2. a member has a revocation deadline exactly while it has to revoke.
//!                   3. a retired group has no members.
//! Source            KIP-848; `ConsumerGroup` of Apache Kafka 4.x.
//! Reading order     `request`, here, `heartbeat`, `member`, `assignor`, `store`.

mod assignor;
mod classic;
mod describe;
mod embedded;
mod heartbeat;
mod member;
mod migration;
mod records;
mod regex;
mod request;
mod store;

use std::collections::{BTreeMap, BTreeSet};

pub use self::assignor::Assignor;
pub use self::describe::{ConsumerGroupDescription, ConsumerMemberDescription};
use self::member::Member;
use self::records::Key;
pub use self::request::{
    ConsumerHeartbeatReply, ConsumerHeartbeatRequest, Partitions, TopicMetadata, TopicView,
};
use self::store::Writes;
use super::effects::Context;
use super::error::GroupError;
use super::limits;
use super::request::{LeavingMember, OffsetCommitRequest};

/// The members of a group, with their target and current assignments.
#[derive(Debug, Default)]
pub(super) struct ConsumerGroup {
    /// Rises with every change of members, subscriptions or topics.
    pub(super) epoch: i32,
    /// The group epoch for which the members' targets were computed.
    assignment_epoch: i32,
    /// Of the ids and partition counts of the subscribed topics.
    metadata_hash: i64,
    /// The topics that members subscribe to, as of `catalog_version`.
    topics: BTreeMap<String, TopicMetadata>,
    /// `None` if `topics` must be computed again.
    catalog_version: Option<u64>,
    /// Bytes that are reserved for the assignments of `topics`.
    topics_bytes: usize,
    members: BTreeMap<String, Member>,
    /// Partitions that are assigned to a member, or that it has yet to revoke.
    held: Partitions,
    /// The group is classic again, and only the tombstones of its records are left to write.
    is_retired: bool,
    writes: Writes,
}

impl ConsumerGroup {
    pub(super) fn member_count(&self) -> usize {
        self.members.len()
    }

    pub(super) const fn is_retired(&self) -> bool {
        self.is_retired
    }

    pub(super) fn is_subscribed_to(&self, topic: &str) -> bool {
        let mut members = self.members.values();
        members.any(|one| one.subscription.names.contains(topic) || one.topics.contains(topic))
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let members = self.members.iter();
        let members = members.map(|(id, member)| id.len() + member.metadata_bytes);
        let held_bytes = self.held.len() * limits::CONSUMER_PARTITION_BYTES;
        limits::GROUP_OVERHEAD_BYTES
            + members.sum::<usize>()
            + self.topics_bytes.max(held_bytes)
            + self.writes.memory_bytes()
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        let members = self.members.values().map(Member::deadline_ms);
        members.chain(self.writes.retry_ms).min()
    }

    /// Removes the members that missed their session or rebalance timeout.
    pub(super) fn handle_timers(&mut self, context: &Context<'_>) {
        let now_ms = context.now.monotonic_ms;
        self.writes.retry_ms.take_if(|at_ms| *at_ms <= now_ms);
        let expired = self.members.iter();
        let expired = expired.filter(|(_, member)| member.deadline_ms() <= now_ms);
        let expired: Vec<String> = expired.map(|(id, _)| id.clone()).collect();
        for member_id in expired {
            self.remove_member(&member_id);
        }
    }

    /// LeaveGroup, from a classic member or an administrator.
    pub(super) fn handle_leave(&mut self, leaving: &LeavingMember) -> Result<(), GroupError> {
        let member_id = match leaving.group_instance_id.as_deref() {
            Some(instance_id) if leaving.member_id.is_empty() => {
                let found = self.static_member(instance_id);
                found.ok_or(GroupError::UnknownMemberId)?.0.clone()
            }
            instance_id => {
                self.member(&leaving.member_id, instance_id)?;
                leaving.member_id.clone()
            }
        };
        self.remove_member(&member_id);
        Ok(())
    }

    /// Checks the member of a commit. Any epoch since a partition was assigned is valid for it,
    /// because a heartbeat may raise the epoch while the commit is on its way.
    pub(super) fn check_commit(
        &self,
        request: &OffsetCommitRequest,
        is_transactional: bool,
    ) -> Result<(), GroupError> {
        /// First version of OffsetCommit whose clients understand STALE_MEMBER_EPOCH.
        const MEMBER_EPOCH_VERSION: i16 = 9;
        let member = self.member(&request.member_id, None)?;
        let knows_epochs = !is_transactional && member.classic.is_none();
        if knows_epochs && request.api_version < MEMBER_EPOCH_VERSION {
            return Err(GroupError::UnsupportedVersion);
        }
        let epoch = request.generation_id;
        let mut partitions = request
            .topics
            .iter()
            .flat_map(|topic| (topic.partitions.iter()).map(|one| (topic.topic_id, one.partition)));
        let is_current = epoch == member.epoch
            || (epoch < member.epoch && partitions.all(|one| member.has_held_since(&one, epoch)));
        match (is_current && epoch > 0, knows_epochs) {
            (true, _) => Ok(()),
            (false, false) => Err(GroupError::IllegalGeneration),
            (false, true) => Err(GroupError::StaleMemberEpoch),
        }
    }

    /// Checks the member of an OffsetFetch.
    pub(super) fn check_fetch(&self, member_id: &str, epoch: i32) -> Result<(), GroupError> {
        let is_current = self.member(member_id, None)?.epoch == epoch;
        is_current.then_some(()).ok_or(GroupError::StaleMemberEpoch)
    }

    fn member(&self, member_id: &str, instance_id: Option<&str>) -> Result<&Member, GroupError> {
        let Some(instance_id) = instance_id else {
            return (self.members.get(member_id)).ok_or(GroupError::UnknownMemberId);
        };
        match self.static_member(instance_id) {
            Some((id, member)) if id == member_id => Ok(member),
            Some(_) => Err(GroupError::FencedInstanceId),
            None => Err(GroupError::UnknownMemberId),
        }
    }

    fn static_member(&self, instance_id: &str) -> Option<(&String, &Member)> {
        let mut members = self.members.iter();
        members.find(|(_, member)| member.instance_id.as_deref() == Some(instance_id))
    }

    fn remove_member(&mut self, member_id: &str) {
        let Some(member) = self.members.remove(member_id) else {
            return;
        };
        for partition in member.partitions() {
            self.held.remove(partition);
        }
        self.writes.mark_member(member_id);
        self.catalog_version = None;
        if self.members.is_empty() {
            (self.topics, self.topics_bytes) = (BTreeMap::new(), 0);
        }
        self.bump_epoch();
    }

    fn bump_epoch(&mut self) {
        self.epoch = self.epoch.checked_add(1).unwrap_or(1).max(1);
        self.writes.mark(Key::Group);
    }

    /// Asserts what the module promises; the numbers are those of its documentation.
    pub(super) fn check_invariants(&self) {
        let mut held = BTreeSet::new();
        for (id, member) in &self.members {
            assert!(member.partitions().all(|one| held.insert(*one)), "1: {id}");
            let has_deadline = member.revocation_deadline_ms.is_some();
            assert_eq!(has_deadline, !member.revoking.is_empty(), "2: {id}");
        }
        assert_eq!(held, self.held, "1");
        assert!(!self.is_retired || self.members.is_empty(), "3");
    }
}
