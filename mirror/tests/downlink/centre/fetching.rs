//! Fetch requests, with the sessions of the broker that gets them.

use kafka_lite::api::fetch::{FetchRequest, FetchResponse, FetchableTopicResponse, PartitionData};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::fetch_session::{
    FetchPartition, FetchSessionOptions, FetchSessions, ForgottenPartition, PartitionAnswer,
    SessionRequest, TopicKey,
};
use kafka_lite::primitive::{RecordData, Uuid};

use super::{Centre, index};

impl Centre {
    pub(super) fn fetch(
        &mut self,
        broker: i32,
        request: &FetchRequest<'_>,
    ) -> FetchResponse<'static> {
        let mut response = FetchResponse {
            throttle_time_ms: self.throttle_time_ms,
            ..FetchResponse::default()
        };
        let context = match self
            .sessions_of(broker)
            .handle_request(0, session_request(request))
        {
            Ok(context) => context,
            Err(fault) => {
                response.error_code = fault.error_code();
                return response;
            }
        };
        let mut topics = Vec::new();
        let mut answers: Vec<PartitionAnswer> = Vec::new();
        for wanted in &context.partitions {
            let mut topic = self.read(broker, wanted);
            let data = &mut topic.partitions[0];
            // Only the first partition with records may exceed the size of the response (KIP-74).
            let is_first = answers.iter().all(|answer| answer.records_bytes == 0);
            if !is_first && record_bytes(data) > 2 * index(request.max_bytes) {
                data.records = None;
            }
            answers.push(PartitionAnswer {
                error_code: data.error_code,
                records_bytes: record_bytes(data),
                high_watermark: data.high_watermark,
                last_stable_offset: data.last_stable_offset,
                log_start_offset: data.log_start_offset,
                has_redirection: false,
            });
            topics.push(topic);
        }
        let is_idle =
            |answer: &PartitionAnswer| answer.error_code.is_none() && answer.records_bytes == 0;
        if answers.iter().all(is_idle) {
            self.idle_wait_ms = request.max_wait_ms.unsigned_abs().into();
        }
        let chosen = self
            .sessions_of(broker)
            .handle_response(0, &context, &answers);
        let chosen = chosen.expect("the session of the request");
        let included = topics.into_iter().zip(chosen.is_included);
        response.responses = included
            .filter_map(|(topic, is_included)| is_included.then_some(topic))
            .collect();
        response.session_id = chosen.session_id;
        response
    }

    fn sessions_of(&mut self, broker: i32) -> &mut FetchSessions {
        let options = FetchSessionOptions {
            sessions_max: self.sessions_max,
            ..FetchSessionOptions::default()
        };
        let sessions = self.sessions.entry(broker);
        sessions.or_insert_with(|| FetchSessions::new(options))
    }

    fn read(&self, broker: i32, wanted: &FetchPartition) -> FetchableTopicResponse<'static> {
        let TopicKey::Id(topic_id) = wanted.topic else {
            panic!("the newest version has topic ids");
        };
        let mut data = PartitionData {
            partition_index: wanted.partition,
            ..PartitionData::default()
        };
        let epoch = wanted.current_leader_epoch;
        if topic_id != self.id(broker).0 || self.is_deleted {
            data.error_code = ErrorCode::UnknownTopicId;
        } else if epoch.is_some_and(|epoch| epoch < self.epoch(broker)) {
            data.error_code = ErrorCode::FencedLeaderEpoch;
        } else if epoch.is_some_and(|epoch| epoch > self.epoch(broker)) {
            data.error_code = ErrorCode::UnknownLeaderEpoch;
        } else if self.leader(broker, wanted.partition) != Some(broker) {
            data.error_code = ErrorCode::NotLeaderOrFollower;
        } else {
            self.logs(broker)[index(wanted.partition)].fetch(wanted, self.batches_max, &mut data);
        }
        FetchableTopicResponse {
            topic_id: Uuid(topic_id),
            partitions: vec![data],
            ..FetchableTopicResponse::default()
        }
    }
}

fn record_bytes(data: &PartitionData<'_>) -> usize {
    data.records.as_ref().map_or(0, RecordData::byte_count)
}

fn session_request(request: &FetchRequest<'_>) -> SessionRequest {
    let partitions = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|wanted| FetchPartition {
            topic: TopicKey::Id(topic.topic_id.0),
            partition: wanted.partition,
            current_leader_epoch: wanted.current_leader_epoch,
            fetch_offset: wanted.fetch_offset,
            last_fetched_epoch: wanted.last_fetched_epoch,
            max_bytes: wanted.partition_max_bytes,
        })
    });
    let forgotten = request.forgotten_topics_data.iter().flat_map(|topic| {
        topic.partitions.iter().map(|partition| ForgottenPartition {
            topic: TopicKey::Id(topic.topic_id.0),
            partition: *partition,
        })
    });
    SessionRequest {
        user: None,
        session_id: request.session_id,
        session_epoch: request.session_epoch,
        uses_topic_ids: true,
        partitions: partitions.collect(),
        forgotten: forgotten.collect(),
    }
}
