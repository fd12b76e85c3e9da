//! One member, and how its current assignment converges on its target.
//!
//! A member first revokes what its target lacks, then takes the target's epoch, and receives each
//! new partition once the previous owner has released it.
//!
//! Source            `CurrentAssignmentBuilder` of Apache Kafka 4.x; KIP-1251 (assignment epochs).

use std::collections::{BTreeMap, BTreeSet};

use kafka_lite::order::CollectByInsert;
use kafka_lite::primitive::Uuid;

use super::assignor::Assignor;
use super::classic::Classic;
use super::regex;
use super::request::{ConsumerHeartbeatRequest, Partitions, Refusal, TopicView};
use crate::group::error::GroupError;
use crate::group::limits;
use crate::group::member::protocol_bytes;

/// Partitions, each with the member epoch in which it was assigned.
pub(super) type Held = BTreeMap<(Uuid, i32), i32>;

/// What a member asks for. A change of it causes a new assignment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Subscription {
    pub(super) names: BTreeSet<String>,
    pub(super) regex: Option<String>,
    pub(super) assignor: Option<Assignor>,
}

impl Subscription {
    /// This subscription with the changes of a heartbeat.
    pub(super) fn updated(&self, request: &ConsumerHeartbeatRequest) -> Self {
        let regex = request.topic_regex.as_ref().or(self.regex.as_ref());
        let assignor = request.assignor.as_deref().and_then(Assignor::named);
        Self {
            names: request.topic_names.as_ref().unwrap_or(&self.names).clone(),
            regex: regex.filter(|pattern| !pattern.is_empty()).cloned(),
            assignor: assignor.or(self.assignor),
        }
    }

    /// The existing topics that it names or matches, and that the client may describe.
    pub(super) fn resolve(&self, view: &dyn TopicView) -> Result<BTreeSet<String>, Refusal> {
        let named = self.names.iter().map(String::as_str);
        let mut topics: Vec<&str> = named.filter(|name| view.topic(name).is_some()).collect();
        if let Some(pattern) = &self.regex {
            let invalid = |reason: String| {
                let message = format!("SubscribedTopicRegex is not valid: {reason}");
                Refusal::new(GroupError::InvalidRegularExpression, message)
            };
            let regex = regex::compile(pattern).map_err(invalid)?;
            topics.extend(view.names().into_iter().filter(|name| regex.is_match(name)));
            if regex.is_exhausted() {
                return Err(invalid("it takes too long to match the topics".to_owned()));
            }
        }
        let allowed = topics.into_iter().filter(|name| view.may_describe(name));
        Ok(allowed.map(str::to_owned).collect_by_insert())
    }

    /// Bytes of this subscription and of the topics that it resolves to.
    pub(super) fn memory_bytes(&self, topics: &BTreeSet<String>) -> usize {
        let names = self.names.iter().chain(topics).chain(&self.regex);
        let bytes = names.map(|name| limits::TOPIC_NAME_OVERHEAD_BYTES + name.len());
        bytes.sum()
    }
}

#[derive(Debug, Default)]
pub(super) struct Member {
    pub(super) instance_id: Option<String>,
    pub(super) rack_id: Option<String>,
    pub(super) client_id: String,
    pub(super) client_host: String,
    pub(super) rebalance_timeout_ms: i32,
    pub(super) subscription: Subscription,
    /// What the subscription resolved to with the member's own rights.
    pub(super) topics: BTreeSet<String>,
    /// The version of the view that gave `topics`; `None` after a load.
    pub(super) resolved_at: Option<u64>,
    /// Set if the client uses the classic protocol.
    pub(super) classic: Option<Classic>,
    /// Bytes of all of the above.
    pub(super) metadata_bytes: usize,
    pub(super) epoch: i32,
    /// The last epoch that the client is known to have had, in case a reply was lost.
    pub(super) previous_epoch: i32,
    pub(super) target: Partitions,
    pub(super) assigned: Held,
    pub(super) revoking: Held,
    /// Monotonic milliseconds.
    pub(super) session_deadline_ms: u64,
    /// The load has found its subscription, and no lost record after that.
    pub(super) is_subscription_loaded: bool,
    pub(super) revocation_deadline_ms: Option<u64>,
}

impl Member {
    /// The partitions that no other member may get.
    pub(super) fn partitions(&self) -> impl Iterator<Item = &(Uuid, i32)> {
        self.assigned.keys().chain(self.revoking.keys())
    }

    pub(super) fn has_held_since(&self, partition: &(Uuid, i32), epoch: i32) -> bool {
        let since = (self.assigned.get(partition)).or_else(|| self.revoking.get(partition));
        since.is_some_and(|since| *since <= epoch)
    }

    pub(super) fn deadline_ms(&self) -> u64 {
        let rejoin_ms = self.classic.as_ref().and_then(|one| one.rejoin_deadline_ms);
        let others = rejoin_ms.into_iter().chain(self.revocation_deadline_ms);
        others.fold(self.session_deadline_ms, u64::min)
    }

    pub(super) fn is_reconciled(&self, assignment_epoch: i32) -> bool {
        self.epoch == assignment_epoch
            && self.revoking.is_empty()
            && self.assigned.len() == self.target.len()
    }

    pub(super) fn update_metadata_bytes(&mut self) {
        let optional = [&self.instance_id, &self.rack_id].into_iter().flatten();
        let names = optional.chain([&self.client_id, &self.client_host]);
        self.metadata_bytes = limits::CONSUMER_MEMBER_OVERHEAD_BYTES
            + names.map(String::len).sum::<usize>()
            + self
                .classic
                .as_ref()
                .map_or(0, |one| protocol_bytes(&one.protocols))
            + self.subscription.memory_bytes(&self.topics);
    }

    /// Takes over the fields that do not affect the assignment. Returns whether any changed.
    pub(super) fn update_client(&mut self, request: &ConsumerHeartbeatRequest) -> bool {
        let timeout_ms = request
            .rebalance_timeout_ms
            .unwrap_or(self.rebalance_timeout_ms);
        let rack_id = request.rack_id.as_ref().or(self.rack_id.as_ref());
        let is_changed = timeout_ms != self.rebalance_timeout_ms
            || rack_id != self.rack_id.as_ref()
            || request.client_id != self.client_id
            || request.client_host != self.client_host;
        if is_changed {
            self.rack_id = rack_id.cloned();
            self.rebalance_timeout_ms = timeout_ms;
            self.client_id.clone_from(&request.client_id);
            self.client_host.clone_from(&request.client_host);
        }
        is_changed
    }

    /// Checks the epoch of a heartbeat. The previous one is valid if the client consumes nothing
    /// that the member has lost since, because the reply with the new one may not have arrived.
    pub(super) fn check_epoch(&self, request: &ConsumerHeartbeatRequest) -> Result<(), Refusal> {
        let (epoch, owned) = (request.member_epoch, request.owned.as_ref());
        let is_held = |partition| self.has_held_since(partition, i32::MAX);
        let has_missed_reply = || {
            (epoch == self.previous_epoch && self.epoch > 0)
                && owned.is_some_and(|owned| owned.iter().all(is_held))
        };
        if epoch == self.epoch || has_missed_reply() {
            return Ok(());
        }
        let message = format!("The member epoch is {}, not {epoch}.", self.epoch);
        Err(Refusal::new(GroupError::FencedMemberEpoch, message))
    }

    pub(super) fn rebalance_deadline_ms(&self, now_ms: u64) -> u64 {
        let timeout_ms = u64::try_from(self.rebalance_timeout_ms).unwrap_or(0);
        now_ms.saturating_add(timeout_ms.max(limits::REBALANCE_TIMEOUT_MIN_MS))
    }

    /// Starts the rebalance timeout, if there is something to revoke.
    pub(super) fn start_revocation_timer(&mut self, now_ms: u64) {
        let deadline_ms = self.rebalance_deadline_ms(now_ms);
        self.revocation_deadline_ms = (!self.revoking.is_empty()).then_some(deadline_ms);
    }

    /// The partitions that the member had to revoke are free.
    pub(super) fn release(&mut self, held: &mut Partitions) {
        for partition in std::mem::take(&mut self.revoking).keys() {
            held.remove(partition);
        }
        self.revocation_deadline_ms = None;
    }

    /// Takes the next step towards the target. `held` is what all members hold. Returns whether
    /// the current assignment or the epoch changed.
    pub(super) fn reconcile(
        &mut self,
        request: &ConsumerHeartbeatRequest,
        assignment_epoch: i32,
        held: &mut Partitions,
        now_ms: u64,
    ) -> bool {
        let may_consume_any = |partitions: &Held| match &request.owned {
            Some(owned) => partitions.keys().any(|one| owned.contains(one)),
            None => !partitions.is_empty(),
        };
        if self.is_reconciled(assignment_epoch) || may_consume_any(&self.revoking) {
            return false;
        }
        let mut is_changed = !self.revoking.is_empty();
        self.release(held);
        let assigned = std::mem::take(&mut self.assigned).into_iter();
        (self.assigned, self.revoking) = assigned.partition(|(one, _)| self.target.contains(one));
        if may_consume_any(&self.revoking) {
            self.start_revocation_timer(now_ms);
            return true;
        }
        is_changed |= !self.revoking.is_empty();
        self.release(held);
        if self.epoch != assignment_epoch {
            (self.previous_epoch, self.epoch) = (request.member_epoch, assignment_epoch);
            is_changed = true;
        }
        for partition in self.target.iter().filter(|one| held.insert(**one)) {
            self.assigned.insert(*partition, assignment_epoch);
            is_changed = true;
        }
        is_changed
    }
}
