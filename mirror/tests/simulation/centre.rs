//! A centre in memory: logs with a high watermark, producer states, rights, and their faults.
//!
//! The cluster simulator (`tests/rust/harness/tests/simulators/cluster`) includes this file too.

use std::collections::{BTreeMap, BTreeSet};

use kafka_lite::api::api_versions::{ApiVersion, ApiVersionsResponse};
use kafka_lite::api::create_topics::{CreatableTopic, CreatableTopicResult, CreateTopicsResponse};
use kafka_lite::api::describe_producers::{
    DescribeProducersResponse, PartitionResponse, ProducerState, TopicResponse,
};
use kafka_lite::api::fetch::{FetchResponse, FetchableTopicResponse, PartitionData};
use kafka_lite::api::init_producer_id::InitProducerIdResponse;
use kafka_lite::api::metadata::{
    MetadataResponse, MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_lite::api::produce::{
    PartitionProduceResponse, ProduceRequest, ProduceResponse, TopicProduceResponse,
};
use kafka_lite::api::{ApiKey, Request, encode_response};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::header::RequestHeader;
use kafka_lite::primitive::{RecordData, Uuid};
use kafka_lite::producer::{ProducerCheck, ProducerTable, ProducerTableOptions};
use kafka_lite::record_batch::{
    BatchView, Compression, DecompressLimits, patch_base_offset_and_leader_epoch,
};
use mirror_state::origin::Origin;

use super::random::Random;

pub(crate) mod brokers;
mod clock;
mod configs;
mod fetching;
mod loss;
mod reading;
mod refusal;

pub(crate) use refusal::link_errors;

/// A record as the judge sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Seen {
    pub(crate) site: String,
    pub(crate) partition: i32,
    pub(crate) offset: i64,
    pub(crate) key: Vec<u8>,
    pub(crate) value: u64,
    pub(crate) gap: Option<(i64, i64)>,
    pub(crate) timestamp: i64,
}

#[derive(Default)]
struct Partition {
    batches: Vec<Vec<u8>>,
    start_offset: i64,
    end_offset: i64,
    high_watermark: i64,
    /// The followers fetch nothing before this wall-clock time, ms.
    stalled_until_ms: i64,
    producers: Option<ProducerTable>,
}

struct Topic {
    id: Uuid,
    partitions: Vec<Partition>,
}

/// How often the centre misbehaves, in per mille of produce requests.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Faults {
    pub(crate) refuse_before: u64,
    pub(crate) refuse_after: u64,
    /// At any time, even between two batches in flight.
    pub(crate) forget_producers: u64,
    /// While the link is cut.
    pub(crate) forget_at_cut: u64,
    pub(crate) move_leader: u64,
    /// The followers stall for up to three seconds.
    pub(crate) lag: u64,
    /// Of all requests while they do: one of them becomes the leader.
    pub(crate) elect: u64,
    /// Any error code that is not about a record.
    pub(crate) any_error: u64,
}

#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub(crate) struct Centre {
    pub(crate) cluster_id: String,
    pub(crate) advertised_host: String,
    /// Among several brokers, that of the one which gets the request.
    pub(crate) view: Option<brokers::View>,
    topics: BTreeMap<String, Topic>,
    /// The last producer id that was handed out. It goes back in a restore.
    pub(crate) next_producer: i64,
    /// A batch is refused unless it has the epoch that InitProducerId gave.
    pub(crate) requires_given_epoch: bool,
    next_topic: u8,
    pub(crate) random: Random,
    pub(crate) faults: Faults,
    pub(crate) now_ms: i64,
    /// Batches that hold one of these values are refused for good.
    pub(crate) poison: BTreeSet<u64>,
    pub(crate) partitions: i32,
    /// Whether somebody may read: tail checks need it.
    pub(crate) may_read: bool,
    /// APIs that ApiVersions does not list.
    pub(crate) missing_apis: Vec<ApiKey>,
    /// The error for every batch.
    pub(crate) refusal: Option<ErrorCode>,
    /// Codecs that are refused, and with which error.
    pub(crate) refused_codecs: BTreeMap<Compression, ErrorCode>,
    /// `max.message.bytes`.
    pub(crate) batch_bytes_max: usize,
    /// A larger request closes the connection.
    pub(crate) request_bytes_max: usize,
    /// Every Produce request closes the connection.
    pub(crate) drops_produce: bool,
    pub(crate) throttle_ms: i32,
    pub(crate) fetching: fetching::Fetching,
    /// A config with which no topic is created.
    pub(crate) refused_config: Option<&'static str>,
    pub(crate) configs: configs::Configs,
    /// Of the topic that was created last.
    pub(crate) created_configs: Vec<String>,
    /// Partitions without a leader.
    pub(crate) leaderless: BTreeSet<i32>,
    /// The metadata of a topic lists no more partitions than this.
    pub(crate) listed_partitions_max: usize,
    /// No replica follows: what is appended is not acknowledged.
    pub(crate) is_alone: bool,
    /// If given: the value that was sent under each producer id, epoch and sequence.
    pub(crate) sequences: Option<BTreeMap<(i64, i16, i32), u64>>,
    /// DescribeQuorum and the responses to status records show the centre's clock.
    pub(crate) reveals_clock: bool,
    /// Responses are those of topics with `LogAppendTime`.
    pub(crate) has_append_time: bool,
    pub(crate) duplicate_batches: u64,
    pub(crate) produced_requests: u64,
    pub(crate) metadata_requests: u64,
    pub(crate) fetch_requests: u64,
}

impl Centre {
    pub(crate) fn new(random: Random, partitions: i32) -> Self {
        Self {
            cluster_id: "centre".to_owned(),
            advertised_host: "centre".to_owned(),
            view: None,
            topics: BTreeMap::new(),
            next_producer: 1000,
            requires_given_epoch: false,
            next_topic: 1,
            random,
            faults: Faults::default(),
            now_ms: 0,
            poison: BTreeSet::new(),
            partitions,
            may_read: true,
            missing_apis: Vec::new(),
            refusal: None,
            refused_codecs: BTreeMap::new(),
            batch_bytes_max: usize::MAX,
            request_bytes_max: usize::MAX,
            drops_produce: false,
            throttle_ms: 0,
            fetching: fetching::Fetching::default(),
            refused_config: None,
            configs: configs::Configs::default(),
            created_configs: Vec::new(),
            leaderless: BTreeSet::new(),
            listed_partitions_max: usize::MAX,
            is_alone: false,
            sequences: None,
            reveals_clock: true,
            has_append_time: false,
            duplicate_batches: 0,
            produced_requests: 0,
            metadata_requests: 0,
            fetch_requests: 0,
        }
    }

    /// Answers one frame, given and returned without length prefix; `None` closes the connection.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "one arm for each API that the mirror speaks"
    )]
    pub(crate) fn answer(&mut self, frame: &[u8]) -> Option<Vec<u8>> {
        let (header, body) = RequestHeader::decode(frame).expect("a request header");
        let key = ApiKey::from_code(header.key).expect("a known API");
        assert!(!self.missing_apis.contains(&key), "{key:?} is not offered");
        if frame.len() > self.request_bytes_max || (self.drops_produce && key == ApiKey::Produce) {
            return None;
        }
        self.replicate();
        let request = Request::decode(key, header.version, body).expect("a request");
        let (id, version) = (header.correlation_id, header.version);
        let frame = match request {
            Request::ApiVersions(_) => encode_response(id, version, &versions(&self.missing_apis)),
            Request::Metadata(request) => {
                self.metadata_requests += 1;
                let names = request.topics.unwrap_or_default();
                let names = names
                    .iter()
                    .map(|topic| topic.name.clone().expect("by name"));
                let names: Vec<String> = names.map(|name| name.to_string()).collect();
                let mut response = self.metadata(&names);
                if let Some(view) = &self.view {
                    view.describe(&mut response);
                }
                encode_response(id, version, &response)
            }
            Request::CreateTopics(request) => {
                let topics = request.topics.iter();
                let topics = topics.map(|topic| self.create(topic)).collect();
                let response = CreateTopicsResponse {
                    topics,
                    ..CreateTopicsResponse::default()
                };
                encode_response(id, version, &response)
            }
            Request::InitProducerId(_) => {
                self.next_producer += 1;
                let response = InitProducerIdResponse {
                    producer_id: Some(self.next_producer),
                    ..InitProducerIdResponse::default()
                };
                encode_response(id, version, &response)
            }
            Request::Produce(request) => encode_response(id, version, &self.produce(&request)),
            Request::ListOffsets(request) => {
                encode_response(id, version, &self.list_offsets(&request))
            }
            Request::DescribeProducers(request) => {
                let topic = &request.topics[0];
                let index = topic.partition_indexes[0];
                let response = self.describe(&topic.name, index);
                encode_response(id, version, &response)
            }
            Request::Fetch(request) => encode_response(id, version, &self.fetch_all(&request)),
            Request::DescribeQuorum(_) => encode_response(id, version, &self.describe_quorum()),
            Request::DescribeConfigs(request) => {
                encode_response(id, version, &self.configs.describe(&request))
            }
            other => panic!("the mirror sent {:?}", other.key()),
        };
        Some(frame.expect("an answer").to_vec().split_off(4))
    }

    fn refuse_read(&self, index: i32, epoch: Option<i32>) -> Option<ErrorCode> {
        self.view.as_ref()?.refuse_read(index, epoch)
    }

    fn name_of(&self, name: &str, id: Uuid) -> String {
        if !name.is_empty() {
            return name.to_owned();
        }
        let found = self.topics.iter().find(|(_, topic)| topic.id == id);
        found.map(|(name, _)| name.clone()).unwrap_or_default()
    }

    fn has_partition(&self, topic: &str, index: i32) -> bool {
        let topic = self.topics.get(topic);
        let count = topic.map_or(0, |topic| topic.partitions.len());
        usize::try_from(index).is_ok_and(|index| index < count)
    }

    fn partition(&mut self, topic: &str, index: i32) -> &mut Partition {
        let topic = self.topics.get_mut(topic).expect("a topic");
        &mut topic.partitions[usize::try_from(index).expect("an index")]
    }

    fn metadata(&self, names: &[String]) -> MetadataResponse<'static> {
        let topics = names.iter().map(|name| {
            let mut answer = MetadataResponseTopic {
                name: Some(name.clone().into()),
                ..MetadataResponseTopic::default()
            };
            let Some(topic) = self.topics.get(name) else {
                answer.error_code = ErrorCode::UnknownTopicOrPartition;
                return answer;
            };
            answer.topic_id = topic.id;
            let isr_nodes = match self.refusal {
                Some(ErrorCode::LeaderNotAvailable) => vec![],
                Some(ErrorCode::NotEnoughReplicas) => vec![1],
                _ => vec![1, 2, 3],
            };
            let partitions = (0..).take(topic.partitions.len().min(self.listed_partitions_max));
            answer.partitions = partitions
                .map(|partition_index| MetadataResponsePartition {
                    partition_index,
                    leader_id: (!self.leaderless.contains(&partition_index)).then_some(1),
                    isr_nodes: isr_nodes.clone(),
                    ..MetadataResponsePartition::default()
                })
                .collect();
            answer
        });
        MetadataResponse {
            brokers: vec![MetadataResponseBroker {
                node_id: 1,
                host: self.advertised_host.clone().into(),
                port: 9092,
                rack: None,
            }],
            cluster_id: Some(self.cluster_id.clone().into()),
            topics: topics.collect(),
            ..MetadataResponse::default()
        }
    }

    fn create(&mut self, topic: &CreatableTopic<'_>) -> CreatableTopicResult<'static> {
        let name: &str = &topic.name;
        let configs = topic.configs.iter();
        let configs: Vec<String> = configs
            .map(|one| format!("{}={}", one.name, one.value.as_deref().expect("a value")))
            .collect();
        let refused = self
            .refused_config
            .filter(|key| configs.iter().any(|one| one.starts_with(key)));
        let mut result = CreatableTopicResult {
            name: name.to_owned().into(),
            ..CreatableTopicResult::default()
        };
        if self.topics.contains_key(name) {
            result.error_code = ErrorCode::TopicAlreadyExists;
        } else if let Some(key) = refused {
            result.error_code = ErrorCode::PolicyViolation;
            result.error_message = Some(format!("{key} cannot be set").into());
        } else {
            self.created_configs = configs;
            self.create_topic(name);
        }
        result
    }

    pub(crate) fn create_topic(&mut self, name: &str) {
        let partitions = (0..self.partitions).map(|_| Partition::default());
        let topic = Topic {
            id: Uuid([self.next_topic; 16]),
            partitions: partitions.collect(),
        };
        self.next_topic += 1;
        self.topics.insert(name.to_owned(), topic);
    }

    pub(crate) fn has_topic(&self, name: &str) -> bool {
        self.topics.contains_key(name)
    }

    /// What stood in the topic is gone, as if it never had been.
    pub(crate) fn recreate_topic(&mut self, name: &str) -> Vec<Seen> {
        let seen = self.delete_topic(name);
        self.create_topic(name);
        seen
    }

    pub(crate) fn delete_topic(&mut self, name: &str) -> Vec<Seen> {
        let seen = self.seen(name);
        self.topics.remove(name);
        seen
    }

    pub(crate) fn forget_producers(&mut self) {
        for topic in self.topics.values_mut() {
            for partition in &mut topic.partitions {
                partition.producers = None;
            }
        }
    }

    fn produce(&mut self, request: &ProduceRequest<'_>) -> ProduceResponse<'static> {
        self.produced_requests += 1;
        if self.random.below(1000) < self.faults.forget_producers {
            self.forget_producers();
        }
        let mut responses = Vec::new();
        for topic in &request.topic_data {
            let mut answers = Vec::new();
            for data in &topic.partition_data {
                let id = topic.topic_id;
                answers.push(self.produce_one(&topic.name, id, data.index, data.records));
            }
            responses.push(TopicProduceResponse {
                name: topic.name.to_string().into(),
                topic_id: topic.topic_id,
                partition_responses: answers,
            });
        }
        ProduceResponse {
            responses,
            throttle_time_ms: self.throttle_ms,
            ..ProduceResponse::default()
        }
    }

    fn produce_one(
        &mut self,
        name: &str,
        id: Uuid,
        index: i32,
        records: Option<&[u8]>,
    ) -> PartitionProduceResponse<'static> {
        let mut answer = PartitionProduceResponse {
            index,
            base_offset: -1,
            ..PartitionProduceResponse::default()
        };
        let name = self.name_of(name, id);
        if !self.has_partition(&name, index) {
            answer.error_code = ErrorCode::UnknownTopicId;
            return answer;
        }
        let records = records.expect("records");
        if records.is_empty() {
            answer.error_code = self.refuse_probe();
            return answer;
        }
        if self.random.below(1000) < self.faults.refuse_before {
            answer.error_code = ErrorCode::NotEnoughReplicas;
            return answer;
        }
        if self.random.below(1000) < self.faults.move_leader {
            answer.error_code = ErrorCode::NotLeaderOrFollower;
            return answer;
        }
        if records.len() > self.batch_bytes_max {
            answer.error_code = ErrorCode::MessageTooLarge;
            return answer;
        }
        if let Some(code) = self.refuse(&name, index, records) {
            answer.error_code = code;
            return answer;
        }
        let end_offset = self.partition(&name, index).end_offset;
        match self.append(&name, index, records) {
            Ok(offset) => {
                answer.base_offset = offset;
                answer.log_append_time_ms = match offset < end_offset {
                    true => self.duplicate_append_time(&name, index, offset),
                    false => self.append_time(&name),
                };
            }
            Err(code) => answer.error_code = code,
        }
        let is_replicated = answer.base_offset < self.partition(&name, index).high_watermark;
        let is_refused = self.random.below(1000) < self.faults.refuse_after || !is_replicated;
        if is_refused && answer.error_code.is_none() {
            answer.error_code = ErrorCode::NotEnoughReplicasAfterAppend;
        }
        answer
    }

    fn append(&mut self, name: &str, index: i32, bytes: &[u8]) -> Result<i64, ErrorCode> {
        let view = BatchView::new(bytes).expect("a batch");
        view.check_crc().expect("a sound batch");
        let values = values(&view);
        if let Some((sequences, one)) = self.sequences.as_mut().zip(view.header().producer()) {
            for (sequence, value) in (one.base_sequence..).zip(&values) {
                let first = *sequences
                    .entry((one.id, one.epoch, sequence))
                    .or_insert(*value);
                assert_eq!(first, *value, "[sequence] {sequence} of {one:?}");
            }
        }
        if self.requires_given_epoch && view.header().producer().is_some_and(|one| one.epoch > 0) {
            return Err(ErrorCode::InvalidProducerEpoch);
        }
        if values.iter().any(|value| self.poison.contains(value)) {
            return Err(ErrorCode::InvalidRecord);
        }
        let (now_ms, is_alone) = (self.now_ms, self.is_alone);
        let stalls = self.random.below(1000) < self.faults.lag;
        let stall_ms = i64::try_from(self.random.below(3000)).expect("small");
        let partition = self.partition(name, index);
        if stalls {
            partition.stalled_until_ms = now_ms + stall_ms;
        }
        let producers = partition
            .producers
            .get_or_insert_with(|| ProducerTable::new(ProducerTableOptions::default()));
        match producers.check(now_ms, view.header()) {
            ProducerCheck::Append => {}
            ProducerCheck::Duplicate { base_offset, .. } => return Ok(base_offset),
            ProducerCheck::Refuse(fault) => return Err(fault.error_code()),
        }
        let base = partition.end_offset;
        producers.record(view.header(), base, None, now_ms);
        let mut stored = bytes.to_vec();
        patch_base_offset_and_leader_epoch(&mut stored, base, 1).expect("a header");
        partition.end_offset = base + i64::from(view.header().last_offset_delta) + 1;
        partition.batches.push(stored);
        partition.follow(now_ms, is_alone);
        Ok(base)
    }

    fn describe(&mut self, name: &str, index: i32) -> DescribeProducersResponse<'static> {
        let may_read = self.may_read;
        let mut answer = PartitionResponse {
            partition_index: index,
            ..PartitionResponse::default()
        };
        if !self.has_partition(name, index) {
            answer.error_code = ErrorCode::UnknownTopicOrPartition;
        } else if may_read {
            let producers = self.partition(name, index).producers.as_ref();
            answer.active_producers = producers
                .into_iter()
                .flat_map(ProducerTable::describe)
                .map(|one| ProducerState {
                    producer_id: one.producer_id,
                    producer_epoch: i32::from(one.producer_epoch),
                    last_sequence: Some(one.last_sequence),
                    ..ProducerState::default()
                })
                .collect();
        } else {
            answer.error_code = ErrorCode::TopicAuthorizationFailed;
        }
        DescribeProducersResponse {
            topics: vec![TopicResponse {
                name: name.to_owned().into(),
                partitions: vec![answer],
            }],
            ..DescribeProducersResponse::default()
        }
    }

    fn fetch(&mut self, name: &str, id: Uuid, index: i32, offset: i64) -> FetchResponse<'static> {
        let may_read = self.may_read;
        if !self.has_partition(name, index) {
            return FetchResponse {
                responses: vec![FetchableTopicResponse {
                    topic: name.to_owned().into(),
                    topic_id: id,
                    partitions: vec![PartitionData {
                        error_code: ErrorCode::UnknownTopicId,
                        ..PartitionData::default()
                    }],
                }],
                ..FetchResponse::default()
            };
        }
        let partition = self.partition(name, index);
        let mut answer = PartitionData {
            partition_index: index,
            high_watermark: partition.high_watermark,
            ..PartitionData::default()
        };
        if !may_read {
            answer.error_code = ErrorCode::TopicAuthorizationFailed;
        } else if !(partition.start_offset..=partition.end_offset).contains(&offset) {
            answer.error_code = ErrorCode::OffsetOutOfRange;
        } else {
            // One batch at a time: the scan must go on by itself.
            let batch = partition.batches.iter().find(|batch| {
                let header = *BatchView::new(batch).expect("a batch").header();
                header.next_offset() > offset && header.base_offset < partition.high_watermark
            });
            let pieces = batch
                .into_iter()
                .map(|batch| batch.clone().into())
                .collect();
            answer.records = Some(RecordData::Pieces(pieces));
        }
        FetchResponse {
            responses: vec![FetchableTopicResponse {
                topic: name.to_owned().into(),
                topic_id: id,
                partitions: vec![answer],
            }],
            ..FetchResponse::default()
        }
    }

    /// Everything in a topic, partition by partition.
    pub(crate) fn seen(&self, name: &str) -> Vec<Seen> {
        let mut all = Vec::new();
        let partitions = self.topics.get(name).map(|topic| topic.partitions.iter());
        for batch in partitions
            .into_iter()
            .flatten()
            .flat_map(|one| &one.batches)
        {
            let view = BatchView::new(batch).expect("a batch");
            let mut scratch = Vec::new();
            let records = view.records(&DecompressLimits::default(), &mut scratch);
            for record in records.expect("records") {
                let record = record.expect("a record");
                let origin = record.headers.filter(|header| header.key == b"_o").last();
                let Some(origin) = origin.and_then(|header| Origin::decode(header.value?)) else {
                    // Others wrote it.
                    continue;
                };
                let mut headers = record.headers;
                let gap = headers.find(|header| header.key == b"_gap").map(|header| {
                    let value = header.value.expect("a value");
                    let number = |bytes: &[u8]| i64::from_be_bytes(bytes.try_into().expect("8"));
                    (number(&value[..8]), number(&value[8..]))
                });
                all.push(Seen {
                    site: origin.site.to_owned(),
                    partition: origin.source.partition,
                    offset: origin.offset,
                    key: record.key.unwrap_or_default().to_vec(),
                    value: value_of(record.value),
                    gap,
                    timestamp: record.timestamp,
                });
            }
        }
        all
    }
}

/// The first eight bytes of a value; 0 for a tombstone.
pub(crate) fn value_of(value: Option<&[u8]>) -> u64 {
    let bytes = value.map(|value| value.first_chunk::<8>().expect("8 bytes"));
    bytes.map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

fn values(view: &BatchView<'_>) -> Vec<u64> {
    let mut scratch = Vec::new();
    let records = view.records(&DecompressLimits::default(), &mut scratch);
    let records = records.expect("records");
    records
        .map(|record| value_of(record.expect("a record").value))
        .collect()
}

fn versions(missing: &[ApiKey]) -> ApiVersionsResponse<'static> {
    let offered = ApiKey::ALL.iter().filter(|key| !missing.contains(key));
    let keys = offered.map(|key| {
        let table = key.table();
        ApiVersion {
            api_key: key.code(),
            min_version: table.first_accepted,
            max_version: table.last,
        }
    });
    ApiVersionsResponse {
        api_keys: keys.collect(),
        ..ApiVersionsResponse::default()
    }
}
