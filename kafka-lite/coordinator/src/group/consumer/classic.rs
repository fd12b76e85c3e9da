//! Members of the classic protocol in a consumer group, while a program changes its protocol.
//!
//! JoinGroup is such a member's step of reconciliation, and its generation is the member epoch. No
//! member leads. SyncGroup returns the result, and Heartbeat asks for the next step.
//!
//! Source            KIP-848, "Supporting Online Consumer Group Upgrade".

use bytes::Bytes;

use super::ConsumerGroup;
use super::embedded;
use super::heartbeat::{Update, session_deadline_ms};
use super::member::Member;
use super::request::{ConsumerHeartbeatRequest, JOIN_EPOCH, TopicView};
use crate::group::effects::Context;
use crate::group::error::GroupError;
use crate::group::join::{KNOWN_MEMBER_ID_VERSION, new_member_id};
use crate::group::member::{copy_protocols, join_timeouts};
use crate::group::rebalance::join_error;
use crate::group::request::{
    HeartbeatRequest, JoinGroupReply, JoinGroupRequest, Protocol, Reply, ReplyToken,
    SyncGroupReply, SyncGroupRequest,
};
use crate::group::state::Group;
use crate::group::subscription::CONSUMER_PROTOCOL_TYPE;
use crate::group::{Coordinator, Now};

/// What only a classic member has.
#[derive(Debug, Default)]
pub(super) struct Classic {
    pub(super) session_timeout_ms: i32,
    pub(super) protocols: Vec<Protocol>,
    /// The result of its last JoinGroup. It is not stored.
    pub(super) assignment: Option<Bytes>,
    /// It is removed unless it has joined again by this monotonic time.
    pub(super) rejoin_deadline_ms: Option<u64>,
}

impl Classic {
    fn protocol_name(&self) -> Option<String> {
        self.protocols.first().map(|one| one.name.clone())
    }
}

impl Coordinator {
    /// As [`Self::handle_join_group`], also for a group with members of the consumer protocol.
    pub fn handle_join_any_group(
        &mut self,
        now: Now,
        token: ReplyToken,
        (request, uuid): (&JoinGroupRequest, u128),
        view: &dyn TopicView,
    ) {
        let group = self.groups.get(request.group_id.as_str());
        let consumer = group.and_then(Group::consumer);
        let Some(consumer) = consumer.filter(|one| !one.members.is_empty()) else {
            return self.handle_join_group(now, token, request, uuid);
        };
        let member_id = match request.member_id.is_empty() {
            true => new_member_id(request, uuid),
            false => request.member_id.clone(),
        };
        match self.check_classic_join(consumer, request, &member_id, view) {
            Ok((heartbeat, update)) => {
                self.with_group(now, &request.group_id, |group, context| {
                    let consumer = group.use_consumer_protocol();
                    consumer.heartbeat(context, &heartbeat, update, view.version());
                    let reply = consumer.finish_classic_join(member_id);
                    consumer.writes.hold(token, Reply::JoinGroup(reply));
                    group.store_consumer_group(context);
                });
            }
            Err(error) => {
                let reply = match error == GroupError::MemberIdRequired {
                    true => join_error(&member_id, error),
                    false => join_error(&request.member_id, error),
                };
                self.effects.reply(token, Reply::JoinGroup(reply));
            }
        }
    }

    /// The heartbeat that a join stands for, and what that will change.
    fn check_classic_join(
        &self,
        consumer: &ConsumerGroup,
        request: &JoinGroupRequest,
        member_id: &str,
        view: &dyn TopicView,
    ) -> Result<(ConsumerHeartbeatRequest, Update), GroupError> {
        self.check_join(request)?;
        let protocol = request.protocols.first();
        let protocol = protocol.filter(|_| consumer.accepts_protocols(request));
        let (names, owned) = protocol
            .and_then(|one| embedded::read_subscription(&one.metadata, view).ok())
            .ok_or(GroupError::InconsistentGroupProtocol)?;
        let (instance_id, is_new) = (
            request.group_instance_id.as_deref(),
            request.member_id.is_empty(),
        );
        let existing_id = match instance_id {
            Some(id) if is_new => consumer.static_member(id).map(|(id, _)| id.clone()),
            Some(_) => consumer
                .member(member_id, instance_id)
                .map(|_| Some(member_id.to_owned()))?,
            None if is_new && request.api_version >= KNOWN_MEMBER_ID_VERSION => {
                return Err(GroupError::MemberIdRequired);
            }
            None => consumer
                .members
                .contains_key(member_id)
                .then(|| member_id.to_owned()),
        };
        let heartbeat = ConsumerHeartbeatRequest {
            group_id: request.group_id.clone(),
            member_id: member_id.to_owned(),
            member_epoch: JOIN_EPOCH,
            instance_id: request.group_instance_id.clone(),
            rebalance_timeout_ms: i32::try_from(join_timeouts(request).1).ok(),
            topic_names: Some(names),
            owned: Some(owned),
            client_id: request.client_id.clone(),
            client_host: request.client_host.clone(),
            ..ConsumerHeartbeatRequest::default()
        };
        let planned = (self.check_names(&heartbeat))
            .and_then(|()| self.plan_heartbeat(consumer, &heartbeat, existing_id, view));
        let mut update = planned.map_err(|refusal| refusal.0)?;
        if let Some((subscription, topics)) = &mut update.subscription {
            // Its heartbeats resolve nothing, so topics that are yet to be created count too.
            let names = subscription.names.iter();
            topics.extend(names.filter(|name| view.may_describe(name)).cloned());
        }
        update.classic = Some(Classic {
            session_timeout_ms: request.session_timeout_ms,
            protocols: copy_protocols(&request.protocols),
            ..Classic::default()
        });
        Ok((heartbeat, update))
    }
}

impl ConsumerGroup {
    /// The protocols of a member, if it is a classic one.
    pub(in crate::group) fn classic_protocols(&self, member_id: &str) -> Option<&[Protocol]> {
        Some(&self.members.get(member_id)?.classic.as_ref()?.protocols)
    }

    /// The classic members need a common protocol, in case the group becomes classic again.
    fn accepts_protocols(&self, request: &JoinGroupRequest) -> bool {
        let is_common = |protocol: &Protocol| {
            let mut others = self.members.values().filter_map(|one| one.classic.as_ref());
            others.all(|other| other.protocols.iter().any(|one| one.name == protocol.name))
        };
        request.protocol_type == CONSUMER_PROTOCOL_TYPE && request.protocols.iter().any(is_common)
    }

    fn finish_classic_join(&mut self, member_id: String) -> JoinGroupReply {
        let Some(Member {
            classic: Some(classic),
            assigned,
            epoch,
            ..
        }) = self.members.get_mut(&member_id)
        else {
            return join_error("", GroupError::UnknownMemberId);
        };
        classic.assignment = Some(embedded::write_assignment(assigned, &self.topics));
        JoinGroupReply {
            generation_id: *epoch,
            protocol_type: Some(CONSUMER_PROTOCOL_TYPE.to_owned()),
            protocol_name: classic.protocol_name(),
            member_id,
            ..JoinGroupReply::default()
        }
    }

    /// Checks the sender of a classic request, and renews its session.
    fn renew_classic(
        &mut self,
        context: &Context<'_>,
        (member_id, instance_id): (&str, Option<&str>),
        generation_id: i32,
    ) -> Result<&mut Classic, GroupError> {
        if self.member(member_id, instance_id)?.epoch != generation_id {
            return Err(GroupError::IllegalGeneration);
        }
        let member = (self.members.get_mut(member_id)).ok_or(GroupError::UnknownMemberId)?;
        let deadline_ms = session_deadline_ms(member, context);
        let classic = member.classic.as_mut().ok_or(GroupError::UnknownMemberId)?;
        member.session_deadline_ms = deadline_ms;
        Ok(classic)
    }

    /// Responds to SyncGroup.
    pub(in crate::group) fn handle_classic_sync(
        &mut self,
        context: &Context<'_>,
        request: &SyncGroupRequest,
    ) -> Result<SyncGroupReply, GroupError> {
        let sender = (&*request.member_id, request.group_instance_id.as_deref());
        let classic = self.renew_classic(context, sender, request.generation_id)?;
        Ok(SyncGroupReply {
            error: None,
            protocol_type: Some(CONSUMER_PROTOCOL_TYPE.to_owned()),
            protocol_name: classic.protocol_name(),
            assignment: classic
                .assignment
                .clone()
                .ok_or(GroupError::RebalanceInProgress)?,
        })
    }

    /// Responds to Heartbeat: with REBALANCE_IN_PROGRESS if a join would change something.
    pub(in crate::group) fn handle_classic_heartbeat(
        &mut self,
        context: &Context<'_>,
        request: &HeartbeatRequest,
    ) -> Result<(), GroupError> {
        let sender = (&*request.member_id, request.group_instance_id.as_deref());
        let member = self.member(sender.0, sender.1)?;
        let is_current = member.epoch == self.epoch
            && member.revoking.is_empty()
            && member.target.is_subset(&self.held);
        let deadline_ms = member.rebalance_deadline_ms(context.now.monotonic_ms);
        let classic = self.renew_classic(context, sender, request.generation_id)?;
        if is_current {
            return Ok(());
        }
        classic.rejoin_deadline_ms.get_or_insert(deadline_ms);
        Err(GroupError::RebalanceInProgress)
    }
}
