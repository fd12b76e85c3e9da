//! A heartbeat, its reply, and the topics as the member's user sees them.
//!
//! Source            ConsumerGroupHeartbeat v0–v1;
//!                   `GroupCoordinatorService.throwIfConsumerGroupHeartbeatRequestIsInvalid`.

use std::collections::BTreeSet;

use kafka_lite::primitive::Uuid;

use super::assignor::Assignor;
use crate::group::error::GroupError;

/// The member epoch with which a member joins.
pub(super) const JOIN_EPOCH: i32 = 0;
/// The member epoch with which a member leaves.
pub(super) const LEAVE_EPOCH: i32 = -1;
/// The member epoch with which a static member leaves and keeps its partitions.
pub(super) const STATIC_LEAVE_EPOCH: i32 = -2;

/// Partitions by topic id and index.
pub type Partitions = BTreeSet<(Uuid, i32)>;

/// What an assignment needs to know of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicMetadata {
    /// Its id.
    pub id: Uuid,
    /// The number of its partitions.
    pub partition_count: i32,
}

/// The catalog, and the rights of the client that sent a heartbeat.
pub trait TopicView {
    /// Rises whenever another method could give another result.
    fn version(&self) -> u64;

    /// The topic that has this name.
    fn topic(&self, name: &str) -> Option<TopicMetadata>;

    /// The names of the topics that a regular expression may match.
    fn names(&self) -> Vec<&str>;

    /// Whether the client may describe the topic.
    fn may_describe(&self, name: &str) -> bool;
}

/// A member joins, stays or leaves. What has not changed since its last heartbeat is `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerHeartbeatRequest {
    /// The group.
    pub group_id: String,
    /// The member. For a join of version 0 the owner makes one up.
    pub member_id: String,
    /// 0 joins, -1 leaves, -2 leaves as a static member.
    pub member_epoch: i32,
    /// The name of a static member.
    pub instance_id: Option<String>,
    /// Only stored and described.
    pub rack_id: Option<String>,
    /// Milliseconds in which the member revokes partitions.
    pub rebalance_timeout_ms: Option<i32>,
    /// Subscribed topics.
    pub topic_names: Option<BTreeSet<String>>,
    /// A subscription in RE2/J syntax; empty ends it.
    pub topic_regex: Option<String>,
    /// The assignor that the member votes for.
    pub assignor: Option<String>,
    /// The partitions that it consumes.
    pub owned: Option<Partitions>,
    /// The client id of the request header.
    pub client_id: String,
    /// The address of the client, as Kafka prints it (`/10.0.0.1`).
    pub client_host: String,
}

/// The reply to a heartbeat.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerHeartbeatReply {
    /// `None` is success.
    pub error: Option<GroupError>,
    /// What is wrong, if the error does not say.
    pub message: Option<String>,
    /// The member's epoch from now on.
    pub member_epoch: i32,
    /// Milliseconds until the next heartbeat.
    pub heartbeat_interval_ms: i32,
    /// The partitions that the member may consume; `None` if it knows them.
    pub assignment: Option<Partitions>,
}

/// An error with an optional explanation.
#[derive(Debug)]
pub(super) struct Refusal(pub(super) GroupError, pub(super) Option<String>);

impl Refusal {
    pub(super) fn new(error: GroupError, message: impl Into<String>) -> Self {
        Self(error, Some(message.into()))
    }
}

impl From<GroupError> for Refusal {
    fn from(error: GroupError) -> Self {
        Self(error, None)
    }
}

impl From<GroupError> for ConsumerHeartbeatReply {
    fn from(error: GroupError) -> Self {
        Self {
            error: Some(error),
            ..Self::default()
        }
    }
}

impl ConsumerHeartbeatRequest {
    /// Checks what does not depend on the group.
    pub(super) fn validate(&self) -> Result<(), Refusal> {
        let (epoch, is_join) = (self.member_epoch, self.member_epoch == JOIN_EPOCH);
        let is_empty = |text: &Option<String>| text.as_deref() == Some("");
        let faults = [
            (self.group_id.is_empty(), "GroupId can't be empty."),
            (self.member_id.is_empty(), "MemberId can't be empty."),
            (is_empty(&self.instance_id), "InstanceId can't be empty."),
            (is_empty(&self.rack_id), "RackId can't be empty."),
            (epoch < STATIC_LEAVE_EPOCH, "MemberEpoch is invalid."),
            (
                epoch == STATIC_LEAVE_EPOCH && self.instance_id.is_none(),
                "InstanceId can't be null.",
            ),
            (
                is_join && self.rebalance_timeout_ms.is_none(),
                "RebalanceTimeoutMs must be provided in first request.",
            ),
            (
                is_join && !self.owned.as_ref().is_some_and(Partitions::is_empty),
                "TopicPartitions must be empty when (re-)joining.",
            ),
            (
                is_join && !self.has_subscription(),
                "SubscribedTopicNames or SubscribedTopicRegex must be set when (re-)joining.",
            ),
        ];
        if let Some((_, message)) = faults.into_iter().find(|(is_wrong, _)| *is_wrong) {
            return Err(Refusal::new(GroupError::InvalidRequest, message));
        }
        if self
            .assignor
            .as_deref()
            .is_some_and(|name| Assignor::named(name).is_none())
        {
            let message = "The supported assignors are uniform and range.";
            return Err(Refusal::new(GroupError::UnsupportedAssignor, message));
        }
        Ok(())
    }

    pub(super) const fn has_subscription(&self) -> bool {
        self.topic_names.is_some() || self.topic_regex.is_some()
    }

    /// Clients repeat all fields after an error or a timeout, when they may have missed a reply.
    pub(super) const fn is_full(&self) -> bool {
        self.rebalance_timeout_ms.is_some() && self.has_subscription() && self.owned.is_some()
    }

    /// The length of the longest string.
    pub(super) fn longest_name_bytes(&self) -> usize {
        let names = [
            &self.group_id,
            &self.member_id,
            &self.client_id,
            &self.client_host,
        ];
        let optional = [&self.instance_id, &self.rack_id, &self.topic_regex];
        let all = names.into_iter().chain(optional.into_iter().flatten());
        let all = all.chain(self.topic_names.iter().flatten());
        all.map(String::len).max().unwrap_or(0)
    }
}
