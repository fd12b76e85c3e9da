//! How a consumer group reaches the log, and comes back from it.
//!
//! Memory changes first, and the keys of the changed records are noted. One append at a time writes
//! their current values; if it fails, they are noted again. So every batch takes the log from one
//! state that the group has had to a later one, even if a failed append was in fact committed.
//!
//! Invariants        1. a successful reply leaves only when the state that it shows is durable.
//!                   2. a group that becomes a consumer group deletes its classic record in the
//!                      same batch, so where both kinds are found, the classic one is newer.

use std::collections::BTreeSet;

use kafka_lite::primitive::Uuid;

use super::ConsumerGroup;
use super::heartbeat::session_deadline_ms;
use super::records::Key;
use crate::group::effects::{Change, Context, Effects};
use crate::group::error::GroupError;
use crate::group::rebalance::join_error;
use crate::group::records::{RecordError, group_tombstone};
use crate::group::request::{Record, Reply, ReplyToken};
use crate::group::state::Group;
use crate::group::subscription::CONSUMER_PROTOCOL_TYPE;
use crate::group::{Coordinator, limits};

type Replies = Vec<(ReplyToken, Reply)>;

/// Changed records, and the replies that wait for them.
#[derive(Debug, Default)]
struct Batch {
    keys: BTreeSet<Key>,
    replies: Replies,
    bytes: usize,
}

/// What of a group is not durable yet.
#[derive(Debug, Default)]
pub(super) struct Writes {
    in_flight: Option<Batch>,
    next: Batch,
    /// When a failed append is repeated, unless a heartbeat comes first; monotonic milliseconds.
    pub(super) retry_ms: Option<u64>,
}

impl Writes {
    pub(super) fn mark(&mut self, key: Key) {
        let bytes = limits::PENDING_WRITE_BYTES + key.member_id().map_or(0, String::len);
        if self.next.keys.insert(key) {
            self.next.bytes += bytes;
        }
    }

    pub(super) fn mark_member(&mut self, member_id: &str) {
        for key in [Key::Member, Key::Target, Key::Current] {
            self.mark(key(member_id.to_owned()));
        }
    }

    pub(super) fn hold(&mut self, token: ReplyToken, reply: Reply) {
        let partitions = if let Reply::ConsumerHeartbeat(reply) = &reply {
            reply.assignment.as_ref().map_or(0, BTreeSet::len)
        } else {
            0
        };
        self.next.bytes += limits::PENDING_WRITE_BYTES + partitions * size_of::<(Uuid, i32)>();
        self.next.replies.push((token, reply));
        self.retry_ms = None;
    }

    /// Whether more replies wait than the members would cause with one heartbeat each.
    pub(super) fn is_backlogged(&self, member_count: usize) -> bool {
        self.next.replies.len() > 2 * member_count + self.next.keys.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.next.bytes + self.in_flight.as_ref().map_or(0, |batch| batch.bytes)
    }
}

fn send(effects: &mut Effects, replies: Replies, error: Option<GroupError>) {
    for (token, reply) in replies {
        let reply = match (error, reply) {
            (None, reply) => reply,
            (Some(error), Reply::JoinGroup(join)) => {
                Reply::JoinGroup(join_error(&join.member_id, error))
            }
            (Some(error), _) => Reply::ConsumerHeartbeat(error.into()),
        };
        effects.reply(token, reply);
    }
}

impl ConsumerGroup {
    /// Whether the log has the whole state.
    pub(in crate::group) fn is_durable(&self) -> bool {
        self.writes.in_flight.is_none() && self.writes.next.keys.is_empty()
    }

    /// Responds to the heartbeats that wait, when the partition is no longer served.
    pub(in crate::group) fn fail_replies(self, effects: &mut Effects, error: GroupError) {
        for batch in self.writes.in_flight.into_iter().chain([self.writes.next]) {
            send(effects, batch.replies, Some(error));
        }
    }

    /// The tombstones of an empty group.
    pub(in crate::group) fn tombstones(group_id: &str) -> [Record; 2] {
        [Key::AssignmentEpoch, Key::Group].map(|key| Record {
            key: key.encode(group_id),
            value: None,
            topic_id: Uuid::ZERO,
        })
    }

    /// A load has met lost records, which may have changed any member.
    pub(in crate::group) fn load_lost_records(&mut self) {
        for member in self.members.values_mut() {
            member.is_subscription_loaded = false;
        }
    }

    pub(super) fn retire(&mut self) {
        let member_ids: Vec<String> = self.members.keys().cloned().collect();
        member_ids.iter().for_each(|id| self.remove_member(id));

        self.is_retired = true;
        self.writes.mark(Key::Group);
        self.writes.mark(Key::AssignmentEpoch);
    }
}

impl Group {
    /// Appends what has changed, unless an append is in flight. Sends replies that need none.
    pub(in crate::group) fn store_consumer_group(&mut self, context: &mut Context<'_>) {
        let Some(consumer) = &mut self.consumer else {
            return;
        };
        if !consumer.is_retired {
            let since_ms = self.state_timestamp_ms.unwrap_or(context.now.timestamp_ms);
            self.state_timestamp_ms = consumer.members.is_empty().then_some(since_ms);
        }
        if consumer.writes.in_flight.is_some() || consumer.writes.retry_ms.is_some() {
            return;
        }
        let batch = std::mem::take(&mut consumer.writes.next);
        if batch.keys.is_empty() {
            self.consumer.take_if(|consumer| consumer.is_retired);
            return send(context.effects, batch.replies, None);
        }
        let replaces_classic = self.recorded && !consumer.is_retired;
        let mut records = Vec::from_iter(replaces_classic.then(|| group_tombstone(&self.id)));
        records.extend(batch.keys.iter().map(|key| Record {
            key: key.encode(&self.id),
            value: consumer.encode_value(key, self.state_timestamp_ms),
            topic_id: Uuid::ZERO,
        }));
        consumer.writes.in_flight = Some(batch);
        self.append(context, Change::ConsumerGroup { replaces_classic }, records);
    }

    /// The append of [`Group::store_consumer_group`] is durable, or has failed.
    pub(in crate::group) fn finish_consumer_append(
        &mut self,
        context: &mut Context<'_>,
        replaces_classic: bool,
        error: Option<GroupError>,
    ) {
        let Some(writes) = self.consumer.as_mut().map(|consumer| &mut consumer.writes) else {
            return;
        };
        let batch = writes.in_flight.take().unwrap_or_default();
        send(context.effects, batch.replies, error);
        if error.is_some() {
            let next = std::mem::take(&mut writes.next);
            send(context.effects, next.replies, error);
            (batch.keys.into_iter().chain(next.keys)).for_each(|key| writes.mark(key));
            writes.retry_ms = Some(context.now.monotonic_ms + limits::APPEND_RETRY_MS);
        } else if replaces_classic {
            self.recorded = false;
        }
        self.store_consumer_group(context);
    }

    /// Makes the group classic, for a JoinGroup.
    ///
    /// # Errors
    /// INCONSISTENT_GROUP_PROTOCOL while it has members of the consumer protocol.
    pub(in crate::group) fn use_classic_protocol(
        &mut self,
        context: &mut Context<'_>,
    ) -> Result<(), GroupError> {
        match self.consumer_mut() {
            None => return Ok(()),
            Some(one) if !one.members.is_empty() => {
                return Err(GroupError::InconsistentGroupProtocol);
            }
            Some(one) if !one.is_durable() => return Err(GroupError::CoordinatorNotAvailable),
            Some(one) => one.retire(),
        }
        self.store_consumer_group(context);
        Ok(())
    }

    /// Derives what is not stored, and starts the members' timers.
    pub(in crate::group) fn finish_consumer_load(&mut self, context: &mut Context<'_>) {
        let Some(consumer) = &mut self.consumer else {
            return;
        };
        for member in consumer.members.values_mut() {
            // Only a record that was skipped as corrupt can leave a partition with two owners.
            member.assigned.retain(|one, _| consumer.held.insert(*one));
            member.revoking.retain(|one, _| consumer.held.insert(*one));
            member.session_deadline_ms = session_deadline_ms(member, context);
            member.start_revocation_timer(context.now.monotonic_ms);
            member.update_metadata_bytes();
        }
        match self.recorded {
            true => consumer.retire(),
            false => self.protocol_type = Some(CONSUMER_PROTOCOL_TYPE.to_owned()),
        }
        self.store_consumer_group(context);
    }
}

impl Coordinator {
    /// At the end of a load that has met lost records, makes the members join again whose
    /// subscription may be among those: a client sends it only once.
    pub fn remove_outdated_members(&mut self, partition: i32) {
        let groups = self
            .groups
            .values_mut()
            .filter(|one| one.partition == partition);
        for consumer in groups.filter_map(|group| group.consumer.as_mut()) {
            consumer.epoch = consumer.epoch.max(consumer.assignment_epoch);
            let outdated = consumer
                .members
                .iter()
                .filter(|(_, one)| !one.is_subscription_loaded);
            let member_ids: Vec<String> = outdated.map(|(id, _)| id.clone()).collect();
            member_ids.iter().for_each(|id| consumer.remove_member(id));
        }
    }

    /// Replays a record if it is of a consumer group.
    pub(in crate::group) fn load_consumer_record(
        &mut self,
        partition: i32,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), RecordError> {
        let Some((group_id, key)) = Key::decode(key)? else {
            return Ok(());
        };
        let group = self.loading_group(&group_id, partition);
        let mut result = Ok(());
        match (value, key.member_id(), &mut group.consumer) {
            (Some(value), _, consumer) => {
                let consumer = consumer.get_or_insert_default();
                let subscriber = key
                    .member_id()
                    .filter(|_| matches!(key, Key::Member(_)))
                    .cloned();
                result = consumer.apply_value(key, value, &mut group.state_timestamp_ms);
                if let Some(member) = subscriber.and_then(|id| consumer.members.get_mut(&id)) {
                    member.is_subscription_loaded = true;
                }
            }
            (None, Some(member_id), Some(consumer)) => drop(consumer.members.remove(member_id)),
            (None, None, consumer) if key == Key::Group => *consumer = None,
            (None, _, _) => {}
        }
        self.settle_counts(&group_id);
        result
    }
}
