//! Where a lane writes to and who it is; and the questions of its tail check.

use std::time::Duration;

use kafka_lite::api::describe_producers::{DescribeProducersRequest, TopicRequest};
use kafka_lite::api::fetch::{FetchPartition, FetchRequest, FetchTopic};
use kafka_lite::api::init_producer_id::InitProducerIdRequest;
use kafka_lite::api::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use mirror_client::metadata::TopicInfo;
use mirror_client::{ConnectionId, SendFault};
use mirror_policy::fault::Fault;
use mirror_policy::time::Now;
use mirror_policy::warnings::Kind;
use mirror_state::SourceKey;
use mirror_state::progress::Target;

use super::{Mirror, lanes_of};
use crate::lane::{Lane, Phase};
use crate::options::{PartitionMapping, sticky_partition};
use crate::purpose::Purpose;
use crate::tail::{Landed, Question};

/// ListOffsets' timestamps for the end and the start of the log.
pub(super) const LATEST: i64 = -1;
pub(super) const EARLIEST: i64 = -2;

/// Time that the centre gets for small questions, ms.
const QUESTION_TIMEOUT_MS: i32 = 30_000;

impl Mirror {
    /// Finds the target, the producer id, and what comes next.
    pub(super) fn place(&mut self, now: &Now, lane: &mut Lane) {
        let has_work = lane.is_lagging() || lane.needs_check();
        if !has_work || !lane.has_paused(now) || !self.link.metadata.is_current(&lane.target_topic)
        {
            return;
        }
        let Some(info) = self.link.metadata.topic(&lane.target_topic) else {
            let fault = self.link.metadata.fault(&lane.target_topic);
            lane.last_fault = fault.cloned();
            return self.survey(now, lane);
        };
        if let Err(fault) = self.settle_target(now, lane, info) {
            lane.last_fault = Some(fault.into());
            // Partitions may be added; the next answer wakes the lane.
            return self.link.metadata.mark_stale_later(now, &lane.target_topic);
        }
        if lane.progress.producer.is_none() {
            return match lane.begin_search() {
                true => self.ask_tail(now, lane),
                false => self.ask_producer_id(now, lane),
            };
        }
        if lane.progress.acknowledged_offset.is_none() && lane.progress.in_flight.is_empty() {
            self.ask_end(now, lane);
            return;
        }
        if lane.needs_check() || lane.inheritance.is_unverified {
            if lane.outstanding() > 0 {
                return;
            }
            self.statistics.count_tail_check();
            lane.begin_check(now);
            self.ask_tail(now, lane);
        } else {
            lane.phase = Phase::Flowing;
        }
    }

    /// Compares the target with what the centre has.
    pub(super) fn settle_target(
        &self,
        now: &Now,
        lane: &mut Lane,
        info: &TopicInfo,
    ) -> Result<(), String> {
        let cluster_id = self.link.metadata.cluster_id().to_owned();
        let count = i32::try_from(info.leaders.len()).unwrap_or(i32::MAX);
        let topic = lane.target_topic.clone();
        let fresh = |partition| Target {
            cluster_id: cluster_id.clone(),
            topic: topic.clone(),
            topic_id: info.topic_id,
            partition,
        };
        let present = lane.progress.target.clone();
        match present {
            Some(target)
                if target.cluster_id == cluster_id && target.topic == lane.target_topic =>
            {
                let has_place = target.partition < count;
                if target.topic_id == info.topic_id {
                    let missing =
                        || format!("partition {} of {} is gone", target.partition, target.topic);
                    return has_place.then_some(()).ok_or_else(missing);
                }
                // The topic was deleted and created again: nothing we knew of it is there.
                let partition = match has_place {
                    true => target.partition,
                    false => self.choose_partition(lane, count)?,
                };
                if !has_place {
                    lane.recut(now);
                }
                lane.progress.target = Some(fresh(partition));
                lane.progress.acknowledged_offset = Some(-1);
            }
            Some(_) => {
                let partition = self.choose_partition(lane, count)?;
                lane.recut(now);
                lane.progress.acknowledged_offset = None;
                // Producer ids belong to a cluster, and sequences to a partition.
                lane.progress.producer = None;
                lane.progress.target = Some(fresh(partition));
            }
            None => {
                let partition = self.choose_partition(lane, count)?;
                lane.progress.target = Some(fresh(partition));
            }
        }
        lane.move_receipts(lane.progress.target.as_ref().map_or(0, Target::fingerprint));
        lane.touch();
        Ok(())
    }

    /// Takes the partition count of a source's topic, which may have grown since its start.
    pub fn set_partition_count(&mut self, source: SourceKey, partitions: i32) {
        for (_, lane) in self.lanes.range_mut(lanes_of(source)) {
            lane.source_partitions = partitions;
            self.link.metadata.want(&lane.target_topic, partitions);
        }
    }

    pub(super) fn choose_partition(&self, lane: &Lane, count: i32) -> Result<i32, String> {
        let source = lane.key.source.partition;
        match self.options.mapping {
            // It has begun by key, whatever is configured now. In a topic that was made anew with
            // fewer partitions several lanes share one: a key still has one.
            _ if lane.progress.lanes > 1 || lane.key.source.is_retry() => {
                let place = lane.key.lane.checked_rem(count);
                place.ok_or_else(|| format!("topic {} has no partitions", lane.target_topic))
            }
            // One lane has all keys of its partition.
            PartitionMapping::Sticky | PartitionMapping::Key => {
                let site = self.options.site.name();
                Ok(sticky_partition(
                    site,
                    source,
                    lane.source_partitions,
                    count,
                ))
            }
            PartitionMapping::Preserve if source < count => Ok(source),
            PartitionMapping::Preserve => Err(format!(
                "topic {} has {count} partitions at the centre, too few",
                lane.target_topic
            )),
        }
    }

    fn ask_producer_id(&mut self, now: &Now, lane: &mut Lane) {
        if lane.is_asking {
            return;
        }
        let Some(id) = self.link.any_connection(now) else {
            self.queues.block(None, lane.key);
            return;
        };
        let request = InitProducerIdRequest {
            transactional_id: None,
            transaction_timeout_ms: i32::MAX,
            producer_id: None,
            producer_epoch: None,
        };
        let purpose = Purpose::ProducerId(lane.key);
        match self.link.send(now, id, &request, purpose) {
            Ok(()) => lane.is_asking = true,
            Err(SendFault::Busy) => {
                self.queues.block(Some(id), lane.key);
            }
            Err(SendFault::Unsupported) => {
                lane.last_fault = Some("the centre does not support InitProducerId".into());
            }
        }
    }

    /// Asks for the end of the target: a later scan begins there.
    fn ask_end(&mut self, now: &Now, lane: &mut Lane) {
        if lane.is_asking {
            return;
        }
        let Some(id) = self.leader(now, lane) else {
            return;
        };
        let Some(target) = &lane.progress.target else {
            return;
        };
        match self.ask_offset(now, (id, target), LATEST, Purpose::ListOffsets(lane.key)) {
            Ok(()) => lane.is_asking = true,
            Err(SendFault::Busy) => {
                self.queues.block(Some(id), lane.key);
            }
            Err(SendFault::Unsupported) => {
                lane.progress.acknowledged_offset = Some(-1);
                self.queues.wake(lane.key);
            }
        }
    }

    pub(super) fn ask_offset(
        &mut self,
        now: &Now,
        (id, target): (ConnectionId, &Target),
        timestamp: i64,
        purpose: Purpose,
    ) -> Result<(), SendFault> {
        self.ask_offsets(now, id, &[target], timestamp, purpose)
    }

    /// The partitions of a topic must follow each other.
    pub(super) fn ask_offsets(
        &mut self,
        now: &Now,
        id: ConnectionId,
        targets: &[&Target],
        timestamp: i64,
        purpose: Purpose,
    ) -> Result<(), SendFault> {
        let mut topics: Vec<ListOffsetsTopic<'_>> = Vec::new();
        for target in targets {
            let partition = ListOffsetsPartition {
                partition_index: target.partition,
                current_leader_epoch: self.leader_epoch(target),
                timestamp,
            };
            match topics.last_mut() {
                Some(topic) if *topic.name == *target.topic => topic.partitions.push(partition),
                Some(_) | None => topics.push(ListOffsetsTopic {
                    name: target.topic.as_str().into(),
                    partitions: vec![partition],
                }),
            }
        }
        let request = ListOffsetsRequest {
            replica_id: -1,
            isolation_level: 0,
            topics,
            timeout_ms: QUESTION_TIMEOUT_MS,
        };
        self.link.send(now, id, &request, purpose)
    }

    fn leader_epoch(&self, target: &Target) -> Option<i32> {
        self.link
            .metadata
            .leader_epoch(&target.topic, target.partition)
    }

    /// The connection to the leader of the target, once it is there; dials if not.
    pub(super) fn leader(&mut self, now: &Now, lane: &mut Lane) -> Option<ConnectionId> {
        let target = lane.progress.target.as_ref()?;
        let leader = self.link.metadata.leader(&target.topic, target.partition);
        let Some(leader) = leader else {
            let (partition, topic) = (target.partition, &target.topic);
            let fault = format!("partition {partition} of {topic} has no leader at the centre");
            lane.last_fault = Some(Fault::of_leader(fault));
            // What is known stays good for the other lanes.
            self.link.metadata.mark_stale_later(now, &target.topic);
            return None;
        };
        let connection = self.link.connection_to(now, &leader);
        if connection.is_none()
            && let Some(fault) = self.link.fault_of(&leader)
        {
            lane.last_fault = Some(Fault {
                // Without any connection, the cause is the link.
                concerns_leader: self.link.is_up(),
                ..Fault::from(fault)
            });
        }
        connection
    }

    /// Sends the next question of the tail check.
    pub(super) fn ask_tail(&mut self, now: &Now, lane: &mut Lane) {
        if !lane.has_paused(now) {
            return;
        }
        let Some(id) = self.leader(now, lane) else {
            return;
        };
        let (Phase::Checking(tail), Some(target)) = (&lane.phase, &lane.progress.target) else {
            return;
        };
        if tail.is_asked {
            return;
        }
        let has_batches = !lane.has_landed();
        let checks = &self.checks;
        if matches!(tail.question, Question::Fetch(_))
            && !checks.allows_scan(target.fingerprint(), tail.others_bytes, has_batches)
        {
            return self.abandon_scan(now, lane);
        }
        let (to, key) = ((id, target), lane.key);
        let sent = match tail.question {
            Question::Describe => self.ask_describe(now, to, Purpose::Describe(key)),
            Question::Earliest => self.ask_offset(now, to, EARLIEST, Purpose::ListOffsets(key)),
            Question::Fetch(offset) => self.ask_fetch(
                now,
                to,
                (offset, tail.fetch_bytes(has_batches)),
                tail.fetch_wait(),
                Purpose::TailFetch(key),
            ),
        };
        let progress = &lane.progress;
        let Phase::Checking(tail) = &mut lane.phase else {
            return;
        };
        match sent {
            Ok(()) => tail.is_asked = true,
            Err(SendFault::Busy) => {
                self.queues.block(Some(id), lane.key);
            }
            Err(SendFault::Unsupported) => {
                match tail.question {
                    Question::Describe => tail.begin_scan(progress),
                    Question::Earliest | Question::Fetch(_) => {
                        self.handle_found(now, lane, Ok(Some(Landed::Unknown)));
                    }
                }
                self.queues.wake(lane.key);
            }
        }
    }

    /// Ends a tail check without a result, because the rest of its scan would cost too much.
    fn abandon_scan(&mut self, now: &Now, lane: &mut Lane) {
        if lane.is_in_doubt() {
            let text = format!(
                "others have written too much to {} to search it for a batch whose \
                 acknowledgement was lost; the batch is sent again and counted as a possible \
                 duplicate",
                lane.target_topic
            );
            self.link.warnings.warn(now, Kind::Partition, &text);
        }
        self.handle_found(now, lane, Ok(Some(Landed::Unknown)));
        self.queues.wake(lane.key);
    }

    pub(super) fn ask_describe(
        &mut self,
        now: &Now,
        (id, target): (ConnectionId, &Target),
        purpose: Purpose,
    ) -> Result<(), SendFault> {
        let request = DescribeProducersRequest {
            topics: vec![TopicRequest {
                name: target.topic.clone().into(),
                partition_indexes: vec![target.partition],
            }],
        };
        self.link.send(now, id, &request, purpose)
    }

    pub(super) fn ask_fetch(
        &mut self,
        now: &Now,
        (id, target): (ConnectionId, &Target),
        (offset, bytes): (i64, i32),
        wait: Duration,
        purpose: Purpose,
    ) -> Result<(), SendFault> {
        self.ask_fetches(now, id, &[(target, offset, bytes)], wait, purpose)
    }

    /// Each target has its offset and its bytes. The partitions of a topic must follow each other.
    pub(super) fn ask_fetches(
        &mut self,
        now: &Now,
        id: ConnectionId,
        targets: &[(&Target, i64, i32)],
        wait: Duration,
        purpose: Purpose,
    ) -> Result<(), SendFault> {
        let mut topics: Vec<FetchTopic<'_>> = Vec::new();
        let mut max_bytes = 0;
        for &(target, offset, bytes) in targets {
            let partition = FetchPartition {
                partition: target.partition,
                current_leader_epoch: self.leader_epoch(target),
                fetch_offset: offset,
                partition_max_bytes: self.link.fetch_bytes(id, bytes).max(1),
                ..FetchPartition::default()
            };
            max_bytes += partition.partition_max_bytes;
            match topics.last_mut() {
                Some(topic) if *topic.topic == *target.topic => topic.partitions.push(partition),
                Some(_) | None => topics.push(FetchTopic {
                    topic: target.topic.as_str().into(),
                    topic_id: target.topic_id,
                    partitions: vec![partition],
                }),
            }
        }
        let wait = self.link.wait_within_session(now, id, wait);
        let request = FetchRequest {
            replica_id: -1,
            max_wait_ms: i32::try_from(wait.as_millis()).unwrap_or(i32::MAX),
            min_bytes: i32::from(!wait.is_zero()),
            max_bytes,
            session_epoch: -1,
            topics,
            ..FetchRequest::default()
        };
        self.link.send(now, id, &request, purpose)
    }
}
