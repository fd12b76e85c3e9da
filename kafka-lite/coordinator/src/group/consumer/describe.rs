//! ConsumerGroupDescribe: the members of a consumer group and their assignments.

use kafka_lite::order::CollectByInsert;

use super::ConsumerGroup;
use super::assignor::Assignor;
use super::request::Partitions;
use crate::group::Coordinator;
use crate::group::error::GroupError;
use crate::group::state::{Group, GroupState};

/// A consumer group in detail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerGroupDescription {
    /// `Empty`, `Assigning`, `Reconciling`, `Stable` or `Dead`.
    pub state: &'static str,
    /// Rises with every change of members, subscriptions or topics.
    pub group_epoch: i32,
    /// The group epoch of the target assignment.
    pub assignment_epoch: i32,
    /// The assignor that most members ask for.
    pub assignor: Assignor,
    /// Its members.
    pub members: Vec<ConsumerMemberDescription>,
}

/// One member in detail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerMemberDescription {
    /// Its id.
    pub member_id: String,
    /// Its instance id, if static.
    pub instance_id: Option<String>,
    /// Its client uses the classic protocol.
    pub is_classic: bool,
    /// Its rack.
    pub rack_id: Option<String>,
    /// -2 for a static member that has left.
    pub member_epoch: i32,
    /// The client id of its requests.
    pub client_id: String,
    /// The address of its requests.
    pub client_host: String,
    /// The topics that it subscribes to by name.
    pub topic_names: Vec<String>,
    /// The regular expression that it subscribes to.
    pub topic_regex: Option<String>,
    /// What it may consume.
    pub assignment: Partitions,
    /// What it will consume when the group is stable.
    pub target: Partitions,
}

impl ConsumerGroup {
    fn state_name(&self) -> &'static str {
        let mut members = self.members.values();
        if self.members.is_empty() {
            "Empty"
        } else if self.epoch != self.assignment_epoch {
            "Assigning"
        } else if members.all(|member| member.is_reconciled(self.assignment_epoch)) {
            "Stable"
        } else {
            "Reconciling"
        }
    }
}

impl Group {
    /// The state by Kafka's name, for either protocol.
    pub(in crate::group) fn state_name(&self) -> &'static str {
        let consumer = self.consumer().filter(|_| self.state != GroupState::Dead);
        consumer.map_or_else(|| self.state.name(), ConsumerGroup::state_name)
    }
}

impl Coordinator {
    /// Describes a consumer group.
    ///
    /// # Errors
    /// GROUP_ID_NOT_FOUND, also for a classic group; NOT_COORDINATOR or
    /// COORDINATOR_LOAD_IN_PROGRESS.
    pub fn describe_consumer_group(
        &self,
        group_id: &str,
    ) -> Result<ConsumerGroupDescription, GroupError> {
        self.check_partition(group_id)?;
        let group = self
            .groups
            .get(group_id)
            .ok_or(GroupError::GroupIdNotFound)?;
        let consumer = group.consumer().ok_or(GroupError::GroupIdNotFound)?;
        let members = (consumer.members.iter()).map(|(id, member)| ConsumerMemberDescription {
            member_id: id.clone(),
            instance_id: member.instance_id.clone(),
            is_classic: member.classic.is_some(),
            rack_id: member.rack_id.clone(),
            member_epoch: member.epoch,
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            topic_names: member.subscription.names.iter().cloned().collect(),
            topic_regex: member.subscription.regex.clone(),
            assignment: member.assigned.keys().copied().collect_by_insert(),
            target: member.target.clone(),
        });
        Ok(ConsumerGroupDescription {
            state: group.state_name(),
            group_epoch: consumer.epoch,
            assignment_epoch: consumer.assignment_epoch,
            assignor: consumer.assignor(),
            members: members.collect(),
        })
    }
}
