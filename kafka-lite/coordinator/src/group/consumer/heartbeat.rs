//! ConsumerGroupHeartbeat: joins, leaves, subscriptions and the next step of a reconciliation.
//!
//! Invariants        1. a heartbeat that is refused changes nothing.
//! Source            `GroupMetadataManager.consumerGroupHeartbeat` and `consumerGroupLeave` of
//!                   Apache Kafka 4.x.

use std::collections::{BTreeMap, BTreeSet};

use kafka_lite::order::{CollectByInsert, StableSort};

use super::ConsumerGroup;
use super::assignor::{Assignor, Subscriber};
use super::classic::Classic;
use super::member::{Member, Subscription};
use super::records::Key;
use super::regex;
use super::request::{
    ConsumerHeartbeatReply, ConsumerHeartbeatRequest, JOIN_EPOCH, LEAVE_EPOCH, Partitions, Refusal,
    STATIC_LEAVE_EPOCH, TopicMetadata, TopicView,
};
use crate::group::effects::Context;
use crate::group::error::GroupError;
use crate::group::limits::{self, GroupLimit};
use crate::group::request::{Reply, ReplyToken};
use crate::group::state::{Group, GroupState};
use crate::group::subscription::CONSUMER_PROTOCOL_TYPE;
use crate::group::{Coordinator, Now};

/// What a heartbeat that passed its checks will change.
#[derive(Default)]
pub(super) struct Update {
    /// The group, if it is a classic one with members now.
    converted: Option<ConsumerGroup>,
    /// Set if the request is a JoinGroup.
    pub(super) classic: Option<Classic>,
    /// The member that it continues or, if static, replaces.
    existing_id: Option<String>,
    /// The subscription and its topics, if they were resolved again.
    pub(super) subscription: Option<(Subscription, BTreeSet<String>)>,
    /// The topics of the whole group, if they were computed again.
    topics: Option<BTreeMap<String, TopicMetadata>>,
}

impl Coordinator {
    /// Handles ConsumerGroupHeartbeat. The reply comes when the state that it shows is durable.
    pub fn handle_consumer_heartbeat(
        &mut self,
        now: Now,
        token: ReplyToken,
        request: &ConsumerHeartbeatRequest,
        view: &dyn TopicView,
    ) {
        self.evict_for(now, &request.group_id);
        let (partition, mut update) = match self.check_consumer_heartbeat(request, view) {
            Ok(checked) => checked,
            Err(Refusal(error, message)) => {
                let reply = ConsumerHeartbeatReply {
                    message,
                    ..error.into()
                };
                return self.effects.reply(token, Reply::ConsumerHeartbeat(reply));
            }
        };
        if !self.groups.contains_key(request.group_id.as_str()) {
            self.insert_group(&request.group_id, partition);
        }
        self.with_group(now, &request.group_id, |group, context| {
            if let Some(converted) = update.converted.take() {
                group.upgrade(converted);
            }
            let consumer = group.use_consumer_protocol();
            let reply = match request.member_epoch {
                LEAVE_EPOCH | STATIC_LEAVE_EPOCH => consumer.leave(context, request),
                _ => consumer.heartbeat(context, request, update, view.version()),
            };
            consumer.writes.hold(token, Reply::ConsumerHeartbeat(reply));
            group.store_consumer_group(context);
        });
    }

    fn check_consumer_heartbeat(
        &self,
        request: &ConsumerHeartbeatRequest,
        view: &dyn TopicView,
    ) -> Result<(i32, Update), Refusal> {
        request.validate()?;
        self.check_names(request)?;
        let partition = self.check_partition(&request.group_id)?;
        let (group, new) = (
            self.groups.get(request.group_id.as_str()),
            ConsumerGroup::default(),
        );
        let classic =
            group.filter(|one| !one.members.is_empty() && request.member_epoch == JOIN_EPOCH);
        let converted = classic.map(|one| one.to_consumer_group(view)).transpose()?;
        let consumer = match &converted {
            Some(converted) => converted,
            None => self.consumer_group_for(request)?.unwrap_or(&new),
        };
        let update = self.plan_heartbeat(consumer, request, consumer.identify(request)?, view)?;
        Ok((
            partition,
            Update {
                converted,
                ..update
            },
        ))
    }

    pub(super) fn check_names(&self, request: &ConsumerHeartbeatRequest) -> Result<(), Refusal> {
        if request.longest_name_bytes() > limits::NAME_BYTES_MAX {
            self.effects
                .note_limit(GroupLimit::RequestSize, &request.group_id);
            let message = format!("A name is longer than {} bytes.", limits::NAME_BYTES_MAX);
            return Err(Refusal::new(GroupError::InvalidRequest, message));
        }
        Ok(())
    }

    /// What a heartbeat will change, if that is within the limits.
    pub(super) fn plan_heartbeat(
        &self,
        consumer: &ConsumerGroup,
        request: &ConsumerHeartbeatRequest,
        existing_id: Option<String>,
        view: &dyn TopicView,
    ) -> Result<Update, Refusal> {
        if consumer.writes.is_backlogged(consumer.members.len()) {
            self.effects
                .note_limit(GroupLimit::AppendsInFlight, &request.group_id);
            return Err(GroupError::CoordinatorNotAvailable.into());
        }
        if request.member_epoch < JOIN_EPOCH {
            return Ok(Update::default());
        }
        let update = consumer.plan(request, existing_id, view)?;
        let (is_new, (member_bytes, growth_bytes)) = (
            update.existing_id.is_none(),
            consumer.growth(request, &update),
        );
        let group_size = consumer.members.len() + 1;
        let new_member = is_new.then_some(group_size);
        if !self.fits_consumer(&request.group_id, new_member, member_bytes, growth_bytes) {
            let message = "The group exceeds a limit of the broker; see the broker's log.";
            return Err(Refusal::new(GroupError::GroupMaxSizeReached, message));
        }
        Ok(update)
    }

    /// The group of a heartbeat; `None` if a join creates it or converts an empty classic group.
    fn consumer_group_for(
        &self,
        request: &ConsumerHeartbeatRequest,
    ) -> Result<Option<&ConsumerGroup>, Refusal> {
        let group = self.groups.get(request.group_id.as_str());
        let not_found = |message| Err(Refusal::new(GroupError::GroupIdNotFound, message));
        match (
            group.map(|group| group.state),
            group.and_then(Group::consumer),
        ) {
            (Some(GroupState::Dead), _) => Err(GroupError::CoordinatorNotAvailable.into()),
            (_, Some(consumer)) => Ok(Some(consumer)),
            (None | Some(GroupState::Empty), None) if request.member_epoch == JOIN_EPOCH => {
                Ok(None)
            }
            (None | Some(GroupState::Empty), None) => {
                not_found("The consumer group does not exist.")
            }
            (Some(_), None) if request.member_epoch == JOIN_EPOCH => {
                Err(GroupError::CoordinatorLoadInProgress.into())
            }
            // It has expired, and the group has become classic. It may join again.
            (Some(_), None) => Err(GroupError::UnknownMemberId.into()),
        }
    }
}

impl Group {
    /// The consumer group, into which an empty classic group is converted first.
    pub(super) fn use_consumer_protocol(&mut self) -> &mut ConsumerGroup {
        if self.consumer().is_none() {
            self.pending_members.clear();
            self.protocol_type = Some(CONSUMER_PROTOCOL_TYPE.to_owned());
        }
        let consumer = self.consumer.get_or_insert_default();
        consumer.is_retired = false;
        consumer
    }
}

impl ConsumerGroup {
    /// The id of the member that a heartbeat continues or replaces; `None` for a new member.
    fn identify(&self, request: &ConsumerHeartbeatRequest) -> Result<Option<String>, Refusal> {
        let (member_id, instance_id) = (&request.member_id, request.instance_id.as_deref());
        if request.member_epoch != JOIN_EPOCH {
            let member = self.member(member_id, instance_id)?;
            if request.member_epoch > JOIN_EPOCH {
                member.check_epoch(request)?;
            }
            return Ok(Some(member_id.clone()));
        }
        if let Some(member) = self.members.get(member_id) {
            if member.instance_id.as_deref() != instance_id {
                let message = "The member has joined with another InstanceId.";
                return Err(Refusal::new(GroupError::InvalidRequest, message));
            }
            return Ok(Some(member_id.clone()));
        }
        match instance_id.and_then(|id| self.static_member(id)) {
            None => Ok(None),
            // A classic static member closes without leaving.
            Some((id, member))
                if member.epoch == STATIC_LEAVE_EPOCH || member.classic.is_some() =>
            {
                Ok(Some(id.clone()))
            }
            Some((id, _)) => {
                let message = format!("Member {id} still uses the instance id.");
                Err(Refusal::new(GroupError::UnreleasedInstanceId, message))
            }
        }
    }

    /// Resolves the subscription and the group's topics, if the request or the catalog may have
    /// changed them.
    fn plan(
        &self,
        request: &ConsumerHeartbeatRequest,
        existing_id: Option<String>,
        view: &dyn TopicView,
    ) -> Result<Update, Refusal> {
        let new = Member::default();
        let member = existing_id.as_ref().and_then(|id| self.members.get(id));
        let member = member.unwrap_or(&new);
        let mut subscription = None;
        let is_outdated = member.resolved_at != Some(view.version());
        if is_outdated || request.has_subscription() || request.assignor.is_some() {
            // A join states the whole subscription.
            let before = if request.member_epoch == JOIN_EPOCH {
                &new
            } else {
                member
            };
            let updated = before.subscription.updated(request);
            let topics = updated.resolve(view)?;
            subscription = Some((updated, topics));
        }
        let own = subscription.as_ref().map_or(&member.topics, |(_, own)| own);
        let is_outdated = self.catalog_version != Some(view.version())
            || (subscription.is_some() && *own != member.topics);
        let topics = is_outdated.then(|| {
            let others = (self.members.iter()).filter(|(id, _)| Some(*id) != existing_id.as_ref());
            let names = others.flat_map(|(_, other)| &other.topics).chain(own);
            let names = BTreeSet::from_iter(names).into_iter();
            let topics = names.filter_map(|name| Some((name.clone(), view.topic(name)?)));
            topics.collect_by_insert()
        });
        Ok(Update {
            existing_id,
            subscription,
            topics,
            ..Update::default()
        })
    }

    /// The bytes of the member's new subscription, and by how many the group would grow.
    fn growth(&self, request: &ConsumerHeartbeatRequest, update: &Update) -> (usize, usize) {
        let member = update
            .existing_id
            .as_ref()
            .and_then(|id| self.members.get(id));
        let (mut member_bytes, mut growth_bytes) = (0, 0);
        if let Some((subscription, topics)) = &update.subscription {
            member_bytes = subscription.memory_bytes(topics);
            let before = member.map_or(0, |one| one.subscription.memory_bytes(&one.topics));
            growth_bytes += member_bytes.saturating_sub(before);
        }
        let length = |text: &Option<String>| text.as_ref().map_or(0, String::len);
        let client_bytes = request.client_id.len() + length(&request.rack_id);
        growth_bytes += match member {
            Some(one) => client_bytes.saturating_sub(one.client_id.len() + length(&one.rack_id)),
            None => {
                let ids_bytes = request.member_id.len() + length(&request.instance_id);
                limits::CONSUMER_MEMBER_OVERHEAD_BYTES + ids_bytes + client_bytes
            }
        };
        // After a load nothing is reserved yet, but what members hold is counted.
        let counted = (self.topics_bytes).max(self.held.len() * limits::CONSUMER_PARTITION_BYTES);
        let topics_bytes = update.topics.as_ref().map_or(0, topics_bytes);
        (
            member_bytes,
            growth_bytes + topics_bytes.saturating_sub(counted),
        )
    }

    pub(super) fn heartbeat(
        &mut self,
        context: &Context<'_>,
        request: &ConsumerHeartbeatRequest,
        update: Update,
        catalog_version: u64,
    ) -> ConsumerHeartbeatReply {
        let mut is_changed = update.existing_id.is_none();
        let mut member = self.take_member(request, update.existing_id);
        let mut is_updated = member.update_client(request) || request.member_epoch == JOIN_EPOCH;
        is_updated |= std::mem::replace(&mut member.classic, update.classic).is_some();
        if let Some((subscription, topics)) = update.subscription {
            if subscription == member.subscription {
                self.share_new_topics(&(&topics - &member.topics), catalog_version);
            }
            is_changed |= subscription != member.subscription || topics != member.topics;
            (member.subscription, member.topics) = (subscription, topics);
            member.resolved_at = Some(catalog_version);
            is_updated |= is_changed;
        }
        if is_updated {
            member.update_metadata_bytes();
            self.writes.mark(Key::Member(request.member_id.clone()));
        }
        member.session_deadline_ms = session_deadline_ms(&member, context);
        self.members.insert(request.member_id.clone(), member);
        if let Some(topics) = update.topics {
            let hash = metadata_hash(&topics);
            is_changed |= hash != self.metadata_hash;
            (self.metadata_hash, self.topics_bytes) = (hash, topics_bytes(&topics));
            (self.topics, self.catalog_version) = (topics, Some(catalog_version));
        }
        if is_changed {
            self.bump_epoch();
        }
        if self.assignment_epoch != self.epoch {
            self.compute_targets();
        }
        self.reconcile(context, request)
    }

    /// Presumes that the other members may describe new topics too, so that one assignment covers
    /// them all. Each gets partitions only after its own heartbeat has checked that.
    fn share_new_topics(&mut self, topics: &BTreeSet<String>, catalog_version: u64) {
        let mut matches: BTreeMap<String, Vec<&String>> = BTreeMap::new();
        for (id, member) in self.members.iter_mut().take_while(|_| !topics.is_empty()) {
            if member.resolved_at == Some(catalog_version) || member.classic.is_some() {
                continue;
            }
            let mut added = Vec::from_iter(topics.intersection(&member.subscription.names));
            if let Some(pattern) = &member.subscription.regex {
                added.extend(
                    matches
                        .entry(pattern.clone())
                        .or_insert_with(|| {
                            let regex = regex::compile(pattern);
                            let is_match =
                                |name: &&String| regex.as_ref().is_ok_and(|one| one.is_match(name));
                            topics.iter().filter(is_match).collect()
                        })
                        .iter(),
                );
            }
            if !added.is_empty() {
                member.topics.extend(added.into_iter().cloned());
                member.resolved_at = None;
                member.update_metadata_bytes();
                self.writes.mark(Key::Member(id.clone()));
            }
        }
    }

    /// Takes the member out of the group. A static member's successor inherits its partitions.
    fn take_member(
        &mut self,
        request: &ConsumerHeartbeatRequest,
        existing_id: Option<String>,
    ) -> Member {
        let Some((id, mut member)) = existing_id.and_then(|id| self.members.remove_entry(&id))
        else {
            self.writes.mark_member(&request.member_id);
            return Member {
                instance_id: request.instance_id.clone(),
                ..Member::default()
            };
        };
        if member.epoch == STATIC_LEAVE_EPOCH || id != request.member_id {
            self.writes.mark_member(&id);
            self.writes.mark_member(&request.member_id);
            (member.epoch, member.previous_epoch) = (JOIN_EPOCH, JOIN_EPOCH);
        }
        member
    }

    fn compute_targets(&mut self) {
        // Ordered by instance id first, so that a restarted static member keeps its range.
        let mut members: Vec<_> = self.members.iter().collect();
        members.stable_sort_by_key(|&(id, member)| member.instance_id.as_ref().unwrap_or(id));
        let subscribers = members.iter().map(|(_, member)| Subscriber {
            topics: (member.topics.iter())
                .filter_map(|name| Some(self.topics.get(name)?.id))
                .collect(),
            previous: &member.target,
        });
        let subscribers: Vec<_> = subscribers.collect();
        let counts = (self.topics.values()).map(|topic| (topic.id, topic.partition_count));
        let targets = self
            .assignor()
            .assign(&counts.collect_by_insert(), &subscribers);
        let ids: Vec<String> = members.into_iter().map(|(id, _)| id.clone()).collect();
        for (id, target) in ids.into_iter().zip(targets) {
            if let Some(member) = self.members.get_mut(&id).filter(|one| one.target != target) {
                member.target = target;
                self.writes.mark(Key::Target(id));
            }
        }
        self.assignment_epoch = self.epoch;
        self.writes.mark(Key::AssignmentEpoch);
    }

    /// The assignor with the most votes; `uniform` among equals.
    pub(super) fn assignor(&self) -> Assignor {
        let votes = |assignor| {
            let members = self.members.values();
            members
                .filter(|one| one.subscription.assignor == Some(assignor))
                .count()
        };
        match votes(Assignor::Range) > votes(Assignor::Uniform) {
            true => Assignor::Range,
            false => Assignor::Uniform,
        }
    }

    fn reconcile(
        &mut self,
        context: &Context<'_>,
        request: &ConsumerHeartbeatRequest,
    ) -> ConsumerHeartbeatReply {
        let Some(member) = self.members.get_mut(&request.member_id) else {
            return GroupError::UnknownMemberId.into();
        };
        let now_ms = context.now.monotonic_ms;
        let is_changed = member.reconcile(request, self.assignment_epoch, &mut self.held, now_ms);
        if is_changed {
            self.writes.mark(Key::Current(request.member_id.clone()));
        }
        let is_different = |owned: &Partitions| owned.iter().ne(member.assigned.keys());
        let is_needed = is_changed
            || request.is_full()
            || request.member_epoch != member.epoch
            || request.owned.as_ref().is_some_and(is_different);
        ConsumerHeartbeatReply {
            member_epoch: member.epoch,
            heartbeat_interval_ms: context.options.consumer_heartbeat_interval_ms,
            assignment: is_needed.then(|| member.assigned.keys().copied().collect_by_insert()),
            ..ConsumerHeartbeatReply::default()
        }
    }

    /// A static member that leaves with -2 keeps its partitions for one more session.
    fn leave(
        &mut self,
        context: &Context<'_>,
        request: &ConsumerHeartbeatRequest,
    ) -> ConsumerHeartbeatReply {
        match self.members.get_mut(&request.member_id) {
            Some(member) if request.member_epoch == STATIC_LEAVE_EPOCH => {
                member.release(&mut self.held);
                member.epoch = STATIC_LEAVE_EPOCH;
                member.session_deadline_ms = session_deadline_ms(member, context);
                self.writes.mark(Key::Current(request.member_id.clone()));
            }
            _ => self.remove_member(&request.member_id),
        }
        ConsumerHeartbeatReply {
            member_epoch: request.member_epoch,
            ..ConsumerHeartbeatReply::default()
        }
    }
}

pub(super) fn session_deadline_ms(member: &Member, context: &Context<'_>) -> u64 {
    let own_ms = member
        .classic
        .as_ref()
        .map(|one| one.session_timeout_ms.unsigned_abs());
    let timeout_ms = own_ms.map_or(context.options.consumer_session_timeout_ms, u64::from);
    context.now.monotonic_ms.saturating_add(timeout_ms)
}

/// Bytes for the assignments of all partitions of these topics.
fn topics_bytes(topics: &BTreeMap<String, TopicMetadata>) -> usize {
    let counts = topics.values().map(|topic| topic.partition_count);
    let count: usize = counts
        .map(|count| usize::try_from(count).unwrap_or(0))
        .sum();
    count * limits::CONSUMER_PARTITION_BYTES
}

/// FNV-1a over the ids and partition counts.
fn metadata_hash(topics: &BTreeMap<String, TopicMetadata>) -> i64 {
    let bytes = topics.values().flat_map(|topic| {
        let id = topic.id.0.into_iter();
        id.chain(topic.partition_count.to_be_bytes())
    });
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    hash.cast_signed()
}
