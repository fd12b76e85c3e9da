//! The answer of one Produce request, filled as the outcomes of its batches come.
//!
//! Invariants        1. it is sent once: with the last outcome, or when the time is over.
//!                   2. nothing of an earlier request is in it but the memory.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::{Rc, Weak};

use daemon_node::shard::Shard;
use daemon_node_base::append::{AppendObserver, AppendResult};
use kafka_lite::api::produce::{
    BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceData,
    PartitionProduceResponse, ProduceRequest, ProduceResponse, TopicProduceResponse,
};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::wall_clock::MIRROR_CLIENT_ID;

use super::pending::Expire;
use crate::connection::Connection;
use crate::handlers::Reply;
use crate::handlers::cluster_view::{broker, leader_hint};
use crate::limits::PRODUCE_ANSWER_KEPT_PARTITIONS;
use crate::refusals;

/// Serves one request after the other.
#[derive(Debug, Default)]
pub(crate) struct Outcomes {
    response: RefCell<ProduceResponse<'static>>,
    /// Places in the request at which its topics begin, without the first.
    topic_places: RefCell<Vec<usize>>,
    remaining: Cell<usize>,
    reply: RefCell<Option<Reply>>,
    wants_answer: Cell<bool>,
    is_from_mirror: Cell<bool>,
    shard: RefCell<Weak<Shard>>,
}

impl Outcomes {
    /// Expects an outcome of each batch of `body`, and one [`Outcomes::count_down`] more.
    pub(super) fn begin(&self, shard: &Rc<Shard>, body: &ProduceRequest<'_>, reply: Reply) {
        self.shard.replace(Rc::downgrade(shard));
        let topics = &mut self.response.borrow_mut().responses;
        topics.resize_with(body.topic_data.len(), TopicProduceResponse::default);
        let (mut topic_places, mut count) = (Vec::new(), 0);
        for (number, (asked, told)) in body.topic_data.iter().zip(topics).enumerate() {
            if number > 0 {
                topic_places.push(count);
            }
            count += asked.partition_data.len();
            asked.name.as_ref().clone_into(told.name.to_mut());
            told.topic_id = asked.topic_id;
            let partitions = &mut told.partition_responses;
            partitions.clear();
            partitions.reserve_exact(asked.partition_data.len());
            partitions.extend(asked.partition_data.iter().map(untold));
        }
        self.topic_places.replace(topic_places);
        self.remaining.set(count + 1);
        self.reply.replace(Some(reply));
        self.wants_answer.set(body.acks != 0);
    }

    /// Names the client of the request.
    pub(super) fn set_client_id(&self, client_id: Option<&str>) {
        self.is_from_mirror.set(client_id == Some(MIRROR_CLIENT_ID));
    }

    /// The part of the answer that belongs to the batch at `place` of the request.
    fn partition_at<'a>(
        &self,
        response: &'a mut ProduceResponse<'static>,
        place: usize,
    ) -> Option<&'a mut PartitionProduceResponse<'static>> {
        let topic_places = self.topic_places.borrow();
        let topic = topic_places.partition_point(|first| *first <= place);
        let first_places = topic_places.get(..topic)?;
        let first = first_places.last().copied().unwrap_or(0);
        let topic = response.responses.get_mut(topic)?;
        topic.partition_responses.get_mut(place - first)
    }

    /// One less is waited for; the last one answers.
    pub(super) fn count_down(&self) {
        let remaining = self.remaining.get() - 1;
        self.remaining.set(remaining);
        if remaining == 0 {
            self.answer();
        }
    }

    fn answer(&self) {
        let Some(reply) = self.reply.take() else {
            return;
        };
        let mut response = self.response.take();
        response.throttle_time_ms = reply.connection().throttle_time_ms();
        let shard = self.shard.take().upgrade();
        if let Some(shard) = &shard {
            report_refusal(shard, &response, self.wants_answer.get());
            reply.connection().cadence.end(shard, 1);
            if self.is_from_mirror.get() {
                correct_append_times(shard, &mut response);
            }
        }
        if self.wants_answer.get() {
            if let Some(shard) = shard.filter(|shard| shard.is_clustered()) {
                add_leader_hints(&shard, reply.connection(), &mut response);
            }
            reply.send(&response);
        } else if is_any_refused(&response) {
            reply.close("produce with acks=0 failed");
        } else {
            reply.send_nothing();
        }
        self.topic_places.take();
        if is_small(&response) {
            self.response.replace(response);
        }
    }
}

/// Names the leaders of the partitions that this node does not lead (KIP-951).
fn add_leader_hints(shard: &Shard, client: &Connection, response: &mut ProduceResponse<'static>) {
    let catalog = shard.catalog();
    let mut nodes = BTreeSet::new();
    for topic in &mut response.responses {
        let partitions = topic.partition_responses.iter_mut();
        for partition in partitions.filter(|one| !one.error_code.is_none()) {
            let found = catalog.topic_by_id(&topic.topic_id.0);
            let found = found.or_else(|| catalog.topic(&topic.name));
            if let Some(leader) = leader_hint(shard, found, partition.index, partition.error_code) {
                nodes.insert(leader.node);
                partition.current_leader = LeaderIdAndEpoch {
                    leader_id: Some(leader.node),
                    leader_epoch: Some(leader.epoch),
                };
            }
        }
    }
    let brokers = nodes
        .into_iter()
        .filter_map(|node| broker(shard, client, node));
    response
        .node_endpoints
        .extend(brokers.map(|broker| NodeEndpoint {
            node_id: broker.node_id,
            host: broker.host.into(),
            port: broker.port,
            rack: broker.rack.map(Into::into),
        }));
}

/// Counts a response with an error, unless producers meet that error in normal operation, such as
/// after a change of the leader, or a limit of its own counts it.
fn report_refusal(shard: &Shard, response: &ProduceResponse<'_>, wants_answer: bool) {
    for topic in &response.responses {
        let refused = topic.partition_responses.iter().find(|one| {
            let is_normal = matches!(
                one.error_code,
                ErrorCode::None
                    | ErrorCode::NotLeaderOrFollower
                    | ErrorCode::OutOfOrderSequenceNumber
                    | ErrorCode::UnknownProducerId
                    | ErrorCode::MessageTooLarge
            );
            let is_trial = one.index == daemon_config::limits::TRIAL_PARTITION;
            !is_normal
                && !is_trial
                && (wants_answer || one.error_code != ErrorCode::RequestTimedOut)
        });
        if let Some(one) = refused {
            let (catalog, index, error) = (shard.catalog(), one.index, one.error_code);
            // From version 13 on, a request has only the topic's id.
            let by_id = catalog.topic_by_id(&topic.topic_id.0);
            let name = by_id.map_or(&*topic.name, |found| &*found.name);
            let message = one.error_message.as_deref().unwrap_or_default();
            return refusals::PRODUCE.reached(format_args!(
                "topic {name:?}, partition {index}: {error:?} {message}"
            ));
        }
    }
}

/// What is still on its way to a slow disk was not refused.
fn is_any_refused(response: &ProduceResponse<'_>) -> bool {
    let topics = response.responses.iter();
    let mut partitions = topics.flat_map(|topic| &topic.partition_responses);
    partitions.any(|one| !matches!(one.error_code, ErrorCode::None | ErrorCode::RequestTimedOut))
}

/// Whether the memory of the answer is kept for the next: a few partitions of one topic, and no
/// error, with which a name or a text may be of any length.
fn is_small(response: &ProduceResponse<'_>) -> bool {
    let [topic] = response.responses.as_slice() else {
        return false;
    };
    let partitions = &topic.partition_responses;
    (1..=PRODUCE_ANSWER_KEPT_PARTITIONS).contains(&partitions.len())
        && partitions.iter().all(|one| one.error_code.is_none())
}

impl Expire for Outcomes {
    /// Partitions without an outcome say since the beginning that the time is over.
    fn expire(&self) {
        self.answer();
    }
}

impl AppendObserver for Outcomes {
    fn handle_append(&self, place: usize, result: AppendResult) {
        let mut response = self.response.borrow_mut();
        if let Some(partition) = self.partition_at(&mut response, place) {
            tell(partition, result);
        }
        drop(response);
        self.count_down();
    }
}

/// A gateway that mirrors through this broker would otherwise take over the error of its clock.
fn correct_append_times(shard: &Shard, response: &mut ProduceResponse<'_>) {
    let topics = response.responses.iter_mut();
    let partitions = topics.flat_map(|topic| &mut topic.partition_responses);
    for time_ms in partitions.filter_map(|partition| partition.log_append_time_ms.as_mut()) {
        let status = shard.clock_status();
        if status.is_confirmed {
            *time_ms = time_ms.saturating_add(status.shift_ms);
        }
    }
}

/// What is answered for a partition whose outcome does not come in time.
fn untold(partition: &PartitionProduceData<'_>) -> PartitionProduceResponse<'static> {
    PartitionProduceResponse {
        index: partition.index,
        error_code: ErrorCode::RequestTimedOut,
        base_offset: -1,
        ..PartitionProduceResponse::default()
    }
}

fn tell(partition: &mut PartitionProduceResponse<'static>, result: AppendResult) {
    match result {
        Ok(appended) => {
            partition.error_code = ErrorCode::None;
            partition.base_offset = appended.base_offset;
            partition.log_append_time_ms = appended.log_append_time_ms;
            partition.log_start_offset = Some(appended.log_start_offset);
        }
        Err(fault) => {
            let record_error = |(batch_index, message)| BatchIndexAndErrorMessage {
                batch_index,
                batch_index_error_message: Some(String::into(message)),
            };
            partition.error_code = fault.error;
            partition.record_errors = fault.record_errors.into_iter().map(record_error).collect();
            partition.error_message = fault.message.map(String::into);
        }
    }
}
