//! OffsetCommit and OffsetDelete: who may change offsets, and what is kept.
//!
//! Source            `OffsetMetadataManager.commitOffset`, `deleteOffsets`,
//!                   `ClassicGroup.validateOffsetCommit`, `validateOffsetDelete` of Apache Kafka
//!                   4.x.

use std::collections::{BTreeMap, BTreeSet};

use kafka_lite::primitive::Uuid;

use super::effects::{Change, Context, Forgotten};
use super::error::GroupError;
use super::limits;
use super::limits::GroupLimit;
use super::records::{CommittedOffset, offset_record, offset_tombstone};
use super::request::{
    CommitPartition, OffsetCommitRequest, OffsetDeleteRequest, OffsetsReply, Reply, ReplyToken,
    TransactionalProducer,
};
use super::state::{Group, GroupState};

/// The same answer for every partition of a commit.
pub(super) fn commit_error(request: &OffsetCommitRequest, error: GroupError) -> OffsetsReply {
    let topics = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter();
        (
            topic.name.clone(),
            partitions.map(|one| (one.partition, Some(error))).collect(),
        )
    });
    OffsetsReply {
        error: None,
        topics: topics.collect(),
    }
}

/// Puts an error where a reply says success.
pub(super) fn fail_successes(reply: &mut OffsetsReply, error: GroupError) {
    let partitions = reply
        .topics
        .iter_mut()
        .flat_map(|(_, partitions)| partitions);
    for (_, result) in partitions.filter(|(_, result)| result.is_none()) {
        *result = Some(error);
    }
}

impl Group {
    /// Sends what may be committed to the log, or answers at once if nothing may.
    pub(super) fn handle_commit(
        &mut self,
        context: &mut Context<'_>,
        token: ReplyToken,
        request: &OffsetCommitRequest,
        producer: Option<TransactionalProducer>,
    ) {
        if let Err(error) = self.check_commit(request, producer.is_some()) {
            let reply = Reply::OffsetCommit(commit_error(request, error));
            return context.effects.reply(token, reply);
        }
        if let (Some(member), None) = (self.members.get_mut(&request.member_id), producer) {
            // A consumer's own commit is a sign of life.
            Self::reset_session(member, context);
        }
        let is_early = producer.is_none() && self.may_commit_early(context, request);
        let mut reply = OffsetsReply::default();
        // Of several offsets for one partition the last counts.
        let mut offsets = BTreeMap::new();
        for topic in &request.topics {
            let mut results = Vec::with_capacity(topic.partitions.len());
            for one in &topic.partitions {
                let result = self.check_offset(context, &topic.name, one);
                if result.is_ok() {
                    let committed = committed_offset(context, request, topic.topic_id, one);
                    let key = (topic.name.as_str(), one.partition);
                    if offsets.insert(key, committed).is_none() {
                        self.offsets.begin(&topic.name, one.partition);
                    }
                }
                results.push((one.partition, result.err()));
            }
            reply.topics.push((topic.name.clone(), results));
        }
        if offsets.is_empty() {
            return context.effects.reply(token, Reply::OffsetCommit(reply));
        }
        let records = offsets
            .iter()
            .map(|((topic, partition), one)| offset_record(&self.id, topic, *partition, one));
        let records = records.collect();
        let offsets = offsets
            .into_iter()
            .map(|((topic, partition), committed)| (topic.to_owned(), partition, committed));
        if is_early {
            let answered_ms = context.now.monotonic_ms;
            self.finish_commit(offsets.collect(), None, true);
            self.append(context, Change::EarlyCommit { answered_ms }, records);
            return context.effects.reply(token, Reply::OffsetCommit(reply));
        }
        self.append(
            context,
            Change::Commit {
                token,
                reply,
                offsets: offsets.collect(),
                producer,
            },
            records,
        );
    }

    fn check_commit(
        &self,
        request: &OffsetCommitRequest,
        is_transactional: bool,
    ) -> Result<(), GroupError> {
        if self.state == GroupState::Dead {
            return Err(GroupError::CoordinatorNotAvailable);
        }
        let is_empty = self.state == GroupState::Empty && !self.has_consumer_members();
        if request.generation_id < 0 && is_empty {
            // A consumer that assigns partitions itself, or an administrator.
            return Ok(());
        }
        let instance_id = request.group_instance_id.as_deref();
        if request.generation_id < 0 && request.member_id.is_empty() && instance_id.is_none() {
            // Before KIP-447 a producer names no member, and only its own epoch fences it.
            return is_transactional
                .then_some(())
                .ok_or(GroupError::UnknownMemberId);
        }
        if let Some(consumer) = self.consumer() {
            return consumer.check_commit(request, is_transactional);
        }
        self.check_member(&request.member_id, instance_id)?;
        if request.generation_id != self.generation_id {
            return Err(GroupError::IllegalGeneration);
        }
        if self.state == GroupState::CompletingRebalance && !is_transactional {
            return Err(GroupError::RebalanceInProgress);
        }
        Ok(())
    }

    fn check_offset(
        &self,
        context: &Context<'_>,
        topic: &str,
        one: &CommitPartition,
    ) -> Result<(), GroupError> {
        // Java's length of a string, which is what Kafka compares.
        let metadata_length = one.metadata.encode_utf16().count();
        if metadata_length > context.options.offset_metadata_length_max {
            context
                .effects
                .note_limit(GroupLimit::OffsetMetadata, &self.id);
            return Err(GroupError::OffsetMetadataTooLarge);
        }
        let full = self.offsets.count() >= context.options.offsets_per_group_max
            && self.offsets.get(topic, one.partition).is_none();
        if full || topic.len() > limits::NAME_BYTES_MAX {
            let limit = if full {
                GroupLimit::Count
            } else {
                GroupLimit::RequestSize
            };
            context.effects.note_limit(limit, &self.id);
            return Err(GroupError::InvalidCommitOffsetSize);
        }
        Ok(())
    }

    /// The commit is durable, or is not.
    pub(super) fn finish_commit(
        &mut self,
        offsets: Vec<(String, i32, CommittedOffset)>,
        producer_id: Option<i64>,
        durable: bool,
    ) {
        for (topic, partition, committed) in offsets {
            match producer_id {
                _ if !durable => {}
                Some(id) => self.offsets.set_undecided(id, &topic, partition, committed),
                None => self.offsets.set(&topic, partition, committed),
            }
            self.offsets.end(&topic, partition);
        }
    }

    /// Sends tombstones for what may be forgotten, or answers at once if nothing may.
    pub(super) fn handle_offset_delete(
        &mut self,
        context: &mut Context<'_>,
        token: ReplyToken,
        request: &OffsetDeleteRequest,
    ) {
        if let Err(error) = self.check_offset_delete() {
            let reply = OffsetsReply {
                error: Some(error),
                topics: Vec::new(),
            };
            return context.effects.reply(token, Reply::OffsetDelete(reply));
        }
        let mut reply = OffsetsReply::default();
        let mut offsets = BTreeSet::new();
        for (topic, partitions) in &request.topics {
            let error = self
                .is_subscribed_to(topic)
                .then_some(GroupError::GroupSubscribedToTopic);
            if error.is_none() {
                let known = partitions
                    .iter()
                    .filter(|one| self.offsets.get(topic, **one).is_some());
                offsets.extend(known.map(|one| (topic.clone(), *one)));
            }
            let results = partitions.iter().map(|one| (*one, error)).collect();
            reply.topics.push((topic.clone(), results));
        }
        if offsets.is_empty() {
            return context.effects.reply(token, Reply::OffsetDelete(reply));
        }
        let offsets = offsets.into_iter().collect();
        self.append_tombstones(context, offsets, Forgotten::Reply { token, reply });
    }

    fn check_offset_delete(&self) -> Result<(), GroupError> {
        match self.state {
            GroupState::Dead => Err(GroupError::GroupIdNotFound),
            GroupState::Empty => Ok(()),
            GroupState::PreparingRebalance
            | GroupState::CompletingRebalance
            | GroupState::Stable => {
                // Members of another protocol type: what they read cannot be known.
                let known = self.uses_consumer_protocol();
                if known {
                    Ok(())
                } else {
                    Err(GroupError::NonEmptyGroup)
                }
            }
        }
    }

    /// Sends one append of tombstones to the log.
    pub(super) fn append_tombstones(
        &mut self,
        context: &mut Context<'_>,
        offsets: Vec<(String, i32)>,
        then: Forgotten,
    ) {
        let mut records = Vec::with_capacity(offsets.len());
        for (topic, partition) in &offsets {
            self.offsets.begin(topic, *partition);
            records.push(offset_tombstone(&self.id, topic, *partition));
        }
        self.append(context, Change::Forget { offsets, then }, records);
    }

    /// The tombstones are durable, or are not.
    pub(super) fn finish_forget(&mut self, offsets: &[(String, i32)], durable: bool) {
        for (topic, partition) in offsets {
            if durable {
                self.offsets.clear(topic, *partition);
            }
            self.offsets.end(topic, *partition);
        }
    }
}

fn committed_offset(
    context: &Context<'_>,
    request: &OffsetCommitRequest,
    topic_id: Uuid,
    one: &CommitPartition,
) -> CommittedOffset {
    let commit_timestamp_ms = context.now.timestamp_ms;
    let expire_timestamp_ms = request
        .retention_time_ms
        .filter(|retention_ms| *retention_ms >= 0)
        .map(|retention_ms| commit_timestamp_ms.saturating_add(retention_ms));
    // The record with an expiry has no place for an epoch, and no request version has both.
    let has_epoch = expire_timestamp_ms.is_none();
    CommittedOffset {
        offset: one.offset,
        leader_epoch: one.leader_epoch.filter(|epoch| has_epoch && *epoch >= 0),
        metadata: one.metadata.clone(),
        commit_timestamp_ms,
        expire_timestamp_ms,
        topic_id,
    }
}
