//! The inputs of the coordinator: each checks, routes to a group, and answers what cannot go there.
//!
//! Invariants        1. every request is answered or held before its `handle_*` returns.

use std::sync::Arc;

use kafka_lite::wall_clock::ExpiryClock;

use super::commit::{commit_error, fail_successes};
use super::effects::{Change, Forgotten, PendingAppend};
use super::error::{AppendError, GroupError};
use super::limits::GroupLimit;
use super::rebalance::{join_error, sync_error};
use super::request::{
    AppendId, HeartbeatRequest, JoinGroupRequest, LeaveGroupReply, LeaveGroupRequest,
    OffsetCommitRequest, OffsetDeleteRequest, OffsetsReply, Reply, ReplyToken, SyncGroupRequest,
    TransactionalProducer,
};
use super::state::Group;
use super::{Coordinator, DeleteRequest, Now, limits};

impl Coordinator {
    /// Handles JoinGroup. `uuid` is 128 random bits, used if the member needs an id.
    ///
    /// The reply comes when the rebalance completes, or at once if there is nothing to wait for.
    pub fn handle_join_group(
        &mut self,
        now: Now,
        token: ReplyToken,
        request: &JoinGroupRequest,
        uuid: u128,
    ) {
        self.evict_for(now, &request.group_id);
        let checked = self.check_join(request);
        let partition = match checked {
            Ok(partition) => partition,
            Err(error) => {
                let reply = join_error(&request.member_id, error);
                return self.effects.reply(token, Reply::JoinGroup(reply));
            }
        };
        let group_id = request.group_id.as_str();
        if !self.groups.contains_key(group_id) {
            self.insert_group(group_id, partition);
        }
        self.with_group(now, group_id, |group, context| {
            group.handle_join(context, token, request, uuid);
        });
    }

    pub(super) fn check_join(&self, request: &JoinGroupRequest) -> Result<i32, GroupError> {
        let partition = self.check_group(&request.group_id)?;
        let timeouts = self.options.session_timeout_min_ms..=self.options.session_timeout_max_ms;
        if !timeouts.contains(&request.session_timeout_ms) {
            self.effects
                .note_limit(GroupLimit::SessionTimeout, &request.group_id);
            return Err(GroupError::InvalidSessionTimeout);
        }
        if request.protocols.len() > limits::PROTOCOLS_PER_MEMBER_MAX {
            self.effects
                .note_limit(GroupLimit::RequestSize, &request.group_id);
            return Err(GroupError::InconsistentGroupProtocol);
        }
        let group = self.groups.get(request.group_id.as_str());
        if group.is_none() && !request.member_id.is_empty() {
            return Err(GroupError::UnknownMemberId);
        }
        let before = group.and_then(|group| {
            let instance_id = request.group_instance_id.as_ref();
            let replaced = || group.static_members.get(instance_id?);
            let member = group.members.get(&request.member_id);
            let member = member.or_else(|| group.members.get(replaced()?));
            let protocols = member.map(|member| member.protocols.as_slice());
            protocols.or_else(|| group.consumer()?.classic_protocols(&request.member_id))
        });
        let pending =
            group.is_some_and(|group| group.pending_members.contains_key(&request.member_id));
        let takes_place = before.is_none() && !pending;
        if self.fits_join(request, before, takes_place) {
            self.check_appends().map(|()| partition)
        } else {
            Err(GroupError::GroupMaxSizeReached)
        }
    }

    /// Checks the group id of a request that needs a member.
    fn check_group(&self, group_id: &str) -> Result<i32, GroupError> {
        if group_id.is_empty() {
            return Err(GroupError::InvalidGroupId);
        }
        self.check_group_or_empty(group_id)
    }

    /// Checks the group id of a request on offsets; old consumers use the empty group.
    fn check_group_or_empty(&self, group_id: &str) -> Result<i32, GroupError> {
        if group_id.len() > limits::NAME_BYTES_MAX {
            self.effects.note_limit(GroupLimit::RequestSize, group_id);
            return Err(GroupError::InvalidGroupId);
        }
        self.check_partition(group_id)
    }

    /// Handles SyncGroup. The reply comes with the assignment, once it is durable.
    pub fn handle_sync_group(&mut self, now: Now, token: ReplyToken, request: &SyncGroupRequest) {
        let checked = self
            .check_group(&request.group_id)
            .and_then(|_| self.check_appends());
        let result = checked.and_then(|()| {
            if !self.fits_assignment(request) {
                return Err(GroupError::CoordinatorNotAvailable);
            }
            self.with_group(now, &request.group_id, |group, context| {
                group.handle_sync(context, token, request);
            })
            .ok_or(GroupError::UnknownMemberId)
        });
        if let Err(error) = result {
            self.effects
                .reply(token, Reply::SyncGroup(sync_error(error)));
        }
    }

    /// Handles Heartbeat; the reply comes at once.
    ///
    /// While the group is loaded nobody can say that the member is wrong, and some clients take
    /// every error for the end of their membership: it is well, as with Kafka.
    pub fn handle_heartbeat(&mut self, now: Now, token: ReplyToken, request: &HeartbeatRequest) {
        let result = self.check_group(&request.group_id).and_then(|_| {
            self.with_group(now, &request.group_id, |group, context| {
                group.handle_heartbeat(context, request)
            })
            .unwrap_or(Err(GroupError::UnknownMemberId))
        });
        let error = result.err();
        let error = error.filter(|error| *error != GroupError::CoordinatorLoadInProgress);
        self.effects.reply(token, Reply::Heartbeat(error));
    }

    /// Handles LeaveGroup; the reply comes at once.
    pub fn handle_leave_group(&mut self, now: Now, token: ReplyToken, request: &LeaveGroupRequest) {
        let result = self.check_group(&request.group_id).and_then(|_| {
            self.with_group(now, &request.group_id, |group, context| {
                group.handle_leave(context, request)
            })
            .unwrap_or_else(|| {
                // A group that does not exist knows none of them.
                let unknown = Some(GroupError::UnknownMemberId);
                let members = request.members.iter().cloned();
                Ok(members.map(|member| (member, unknown)).collect())
            })
        });
        let reply = match result {
            Ok(members) => LeaveGroupReply {
                error: None,
                members,
            },
            Err(error) => LeaveGroupReply {
                error: Some(error),
                members: Vec::new(),
            },
        };
        self.effects.reply(token, Reply::LeaveGroup(reply));
    }

    /// Handles OffsetCommit. The reply comes when the offsets are durable, unless it may be early.
    pub fn handle_offset_commit(
        &mut self,
        now: Now,
        token: ReplyToken,
        request: &OffsetCommitRequest,
    ) {
        self.commit(now, token, request, None);
    }

    pub(super) fn commit(
        &mut self,
        now: Now,
        token: ReplyToken,
        request: &OffsetCommitRequest,
        producer: Option<TransactionalProducer>,
    ) {
        self.evict_for(now, &request.group_id);
        let checked = self.check_commit(request).and_then(|partition| {
            let fits = producer.is_none() || self.fits_transaction(request);
            fits.then_some(partition)
                .ok_or(GroupError::CoordinatorNotAvailable)
        });
        let partition = match checked {
            Ok(partition) => partition,
            Err(error) => {
                let reply = commit_error(request, error);
                return self.effects.reply(token, Reply::OffsetCommit(reply));
            }
        };
        let group_id = request.group_id.as_str();
        if !self.groups.contains_key(group_id) {
            self.insert_group(group_id, partition);
        }
        self.with_group(now, group_id, |group, context| {
            group.handle_commit(context, token, request, producer);
        });
    }

    fn check_commit(&self, request: &OffsetCommitRequest) -> Result<i32, GroupError> {
        /// First version that knows a missing group as such.
        const GROUP_ID_NOT_FOUND_VERSION: i16 = 9;
        let partition = self.check_group_or_empty(&request.group_id)?;
        self.check_appends()?;
        let exists = self.groups.contains_key(request.group_id.as_str());
        if !exists && request.generation_id >= 0 {
            return Err(if request.api_version >= GROUP_ID_NOT_FOUND_VERSION {
                GroupError::GroupIdNotFound
            } else {
                GroupError::IllegalGeneration
            });
        }
        if self.fits_commit(request) {
            Ok(partition)
        } else {
            Err(GroupError::InvalidCommitOffsetSize)
        }
    }

    /// Handles OffsetDelete. The reply comes when the offsets are durably gone.
    pub fn handle_offset_delete(
        &mut self,
        now: Now,
        token: ReplyToken,
        request: &OffsetDeleteRequest,
    ) {
        let checked = self
            .check_group(&request.group_id)
            .and_then(|_| self.check_appends());
        let result = checked.and_then(|()| {
            self.with_group(now, &request.group_id, |group, context| {
                group.handle_offset_delete(context, token, request);
            })
            .ok_or(GroupError::GroupIdNotFound)
        });
        if let Err(error) = result {
            let reply = OffsetsReply {
                error: Some(error),
                topics: Vec::new(),
            };
            self.effects.reply(token, Reply::OffsetDelete(reply));
        }
    }

    /// Handles DeleteGroups. The reply comes when every group that can be deleted durably is.
    pub fn handle_delete_groups(&mut self, now: Now, token: ReplyToken, group_ids: &[String]) {
        let mut results = Vec::with_capacity(group_ids.len());
        let mut remaining = 0;
        for group_id in group_ids {
            let checked = self
                .check_group_or_empty(group_id)
                .and_then(|_| self.check_appends());
            let result = checked.and_then(|()| {
                self.with_group(now, group_id, |group, context| {
                    group.begin_delete(context, Some(token))
                })
                .unwrap_or(Err(GroupError::GroupIdNotFound))
            });
            remaining += usize::from(result.is_ok());
            // Until its tombstones are durable, a group counts as not available.
            let result = result.err().or(Some(GroupError::CoordinatorNotAvailable));
            results.push((group_id.clone(), result));
        }
        if remaining == 0 {
            self.effects.reply(token, Reply::DeleteGroups(results));
        } else {
            self.deletes
                .insert(token, DeleteRequest { results, remaining });
        }
    }

    /// Handles the loss of the connection that brought a request: its answer reaches nobody.
    ///
    /// A member whose join was held is waited for a few seconds more; it may come back until the
    /// others have joined, and within its session timeout. One whose id nobody knows is removed at
    /// once. For any other token nothing happens; a reply may still come and is to be ignored.
    pub fn handle_disconnect(&mut self, now: Now, token: ReplyToken) {
        let Some(waiting) = self.effects.waiting.remove(&token) else {
            return;
        };
        self.with_group(now, &waiting.group_id, |group, context| {
            group.handle_disconnect(context, token, &waiting.member_id);
        });
    }

    /// Runs every timer that is due: sessions, joins, syncs, retention.
    pub fn handle_timeout(&mut self, now: Now) {
        self.handle_timeout_with_clock(now, &now.timestamp_ms);
    }

    /// As [`Self::handle_timeout`], with a clock that knows the ages of offsets across its jumps.
    pub fn handle_timeout_with_clock(&mut self, now: Now, clock: &dyn ExpiryClock) {
        if self.run_timers(now) {
            self.expire_all(now, clock);
        }
    }

    /// As [`Self::handle_timeout`], while the wall clock cannot be trusted: no offset expires.
    pub fn handle_timeout_without_expiry(&mut self, now: Now) {
        self.run_timers(now);
    }

    /// Runs the timers of sessions, joins and syncs. Returns whether a retention check is due.
    fn run_timers(&mut self, now: Now) -> bool {
        let now_ms = now.monotonic_ms;
        while let Some((wake_ms, group_id)) = self.timers.first().cloned() {
            if wake_ms > now_ms {
                break;
            }
            self.timers.remove(&(wake_ms, Arc::clone(&group_id)));
            if let Some(group) = self.groups.get_mut(&group_id) {
                group.wake_ms = None;
            }
            self.with_group(now, &group_id, Group::handle_timers);
        }
        let is_due = self.next_expiry_ms.is_some_and(|at_ms| at_ms <= now_ms);
        if is_due {
            let interval_ms = self.options.offsets_retention_check_interval_ms.max(1);
            self.next_expiry_ms = Some(now_ms.saturating_add(interval_ms));
        }
        is_due
    }

    fn expire_all(&mut self, now: Now, clock: &dyn ExpiryClock) {
        let group_ids: Vec<Arc<str>> = self.groups.keys().cloned().collect();
        for group_id in group_ids {
            let served = self.check_partition(&group_id).is_ok();
            if served && self.check_appends().is_ok() {
                self.with_group(now, &group_id, |group, context| {
                    group.expire(context, clock)
                });
            }
        }
    }

    /// Handles the end of an append: durable on a majority, or failed.
    ///
    /// Unknown ids are those of a partition that was unloaded; they are ignored.
    pub fn handle_persisted(&mut self, now: Now, id: AppendId, result: Result<(), AppendError>) {
        let Some(PendingAppend {
            group_id,
            partition,
            change,
            ..
        }) = self.effects.take(id)
        else {
            return;
        };
        let error = result.err();
        let group_error = error.map(AppendError::for_group);
        let durable = error.is_none();
        if durable {
            self.effects.failing_partitions.remove(&partition);
        } else {
            self.effects.failing_partitions.insert(partition);
        }
        match change {
            Change::Empty | Change::EarlyCommit { .. } => {}
            Change::ConsumerGroup { replaces_classic } => {
                self.with_group(now, &group_id, |group, context| {
                    group.finish_consumer_append(context, replaces_classic, group_error);
                });
            }
            Change::Assignment { assignments } => {
                self.with_group(now, &group_id, |group, context| {
                    // A rebalance that began meanwhile has taken the name of the append back.
                    if group.assignment_append == Some(id) {
                        group.finish_assignment(context, &assignments, group_error);
                    }
                });
            }
            Change::StaticMember(replacement) => {
                self.with_group(now, &group_id, |group, context| {
                    group.finish_static(context, *replacement, group_error);
                });
            }
            Change::Commit {
                token,
                mut reply,
                offsets,
                producer,
            } => {
                let producer_id = producer.map(|producer| producer.id);
                self.with_group(now, &group_id, |group, _| {
                    group.finish_commit(offsets, producer_id, durable)
                });
                if let Some(producer_id) = producer_id.filter(|_| durable) {
                    self.await_marker(producer_id, &group_id);
                }
                if let Some(error) = error.map(AppendError::for_commit) {
                    fail_successes(&mut reply, error);
                }
                self.effects.reply(token, Reply::OffsetCommit(reply));
            }
            Change::Forget { offsets, then } => {
                self.finish_forget(now, &group_id, &offsets, then, group_error);
            }
        }
    }

    fn finish_forget(
        &mut self,
        now: Now,
        group_id: &Arc<str>,
        offsets: &[(String, i32)],
        then: Forgotten,
        error: Option<GroupError>,
    ) {
        let ended = self.with_group(now, group_id, |group, _| {
            group.finish_forget(offsets, error.is_none());
            if matches!(then, Forgotten::Group) {
                group.finish_delete(error)
            } else {
                None
            }
        });
        if let Forgotten::Reply { token, mut reply } = then {
            if error.is_some() {
                reply = OffsetsReply {
                    error,
                    topics: Vec::new(),
                };
            }
            self.effects.reply(token, Reply::OffsetDelete(reply));
        }
        if let Some(ended) = ended.flatten()
            && let Some(token) = ended.token
        {
            self.finish_delete_result(token, group_id, ended.failed);
        }
    }
}
