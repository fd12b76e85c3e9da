//! A centre with one topic: plain batches, transactions that end either way, records
//! that have been at the gateway. Its brokers share the logs, and each has its own sessions.

mod fetching;

use std::collections::BTreeMap;

use kafka_lite::api::api_versions::{ApiVersion, ApiVersionsResponse};
use kafka_lite::api::describe_configs::{
    DescribeConfigsResourceResult, DescribeConfigsResponse, DescribeConfigsResult,
};
use kafka_lite::api::fetch::{AbortedTransaction, PartitionData};
use kafka_lite::api::list_offsets::{
    ListOffsetsPartitionResponse, ListOffsetsResponse, ListOffsetsTopicResponse,
};
use kafka_lite::api::metadata::{
    MetadataResponse, MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_lite::api::{ApiKey, Request, encode_response};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::fetch_session::{FetchPartition, FetchSessions};
use kafka_lite::header::RequestHeader;
use kafka_lite::primitive::{RecordData, Uuid};
use kafka_lite::record_batch::{
    BatchBuilder, BatchOptions, BatchProducer, Compression, RecordHeader,
};

use crate::{PARTITIONS, Random, SITE, TOPIC};

/// A broker listens at this port minus its id.
pub(crate) const PORT_BASE: i32 = 9093;

/// Base offset, exclusive end and bytes of a batch.
type Batch = (i64, i64, Vec<u8>);

#[derive(Clone, Default)]
pub(crate) struct Partition {
    /// Rises with each batch, also over a restore.
    clock_ms: i64,
    batches: Vec<Batch>,
    pub(crate) start: i64,
    end: i64,
    /// The open transaction: its first offset and values.
    open: Option<(i64, Vec<u64>)>,
    aborted: Vec<(AbortedTransaction, i64)>,
    /// Offset and value of every record that must arrive.
    pub(crate) wanted: Vec<(i64, u64)>,
    /// No fetch returns the batches at these offsets.
    pub(crate) hidden: std::ops::Range<i64>,
}

/// A broker that is cut off from its controller, with what it knew then.
pub(crate) struct Isolated {
    broker: i32,
    topic_id: Uuid,
    partitions: Vec<Partition>,
    leaders: BTreeMap<i32, Option<i32>>,
    leader_epoch: i32,
}

pub(crate) struct Centre {
    pub(crate) topic_id: Uuid,
    pub(crate) partitions: Vec<Partition>,
    /// There is no topic.
    pub(crate) is_deleted: bool,
    /// Leaders of partitions that broker 1 does not lead; `None` where there is none.
    pub(crate) leaders: BTreeMap<i32, Option<i32>>,
    pub(crate) isolated: Option<Isolated>,
    /// The leader epoch of every partition.
    pub(crate) leader_epoch: i32,
    /// By the id of their broker.
    pub(crate) sessions: BTreeMap<i32, FetchSessions>,
    /// The sessions that a broker keeps.
    pub(crate) sessions_max: usize,
    /// The time for which a broker would hold the last response, because it has no news.
    pub(crate) idle_wait_ms: u64,
    /// Batches in an answer, beside the one that is cut.
    batches_max: usize,
    /// Times that it was asked for its topics.
    pub(crate) listed: u64,
    /// Topics that no pattern matches.
    pub(crate) other_topics: usize,
    /// What each response to a fetch states.
    pub(crate) throttle_time_ms: i32,
    next_value: u64,
}

impl Centre {
    pub(crate) fn new() -> Self {
        Self {
            topic_id: Uuid([1; 16]),
            partitions: (0..PARTITIONS).map(|_| Partition::default()).collect(),
            is_deleted: false,
            leaders: BTreeMap::new(),
            isolated: None,
            leader_epoch: 1,
            sessions: BTreeMap::new(),
            sessions_max: 1000,
            idle_wait_ms: 0,
            batches_max: 3,
            listed: 0,
            other_topics: 0,
            throttle_time_ms: 0,
            next_value: 0,
        }
    }

    /// Another topic of the same name; what the old one had is not wanted any more.
    pub(crate) fn recreate(&mut self) {
        self.topic_id.0[0] += 1;
        self.partitions.fill(Partition::default());
    }

    /// Something happens in a partition.
    pub(crate) fn write(&mut self, random: &mut Random) {
        let place = usize::try_from(random.below(self.partitions.len() as u64)).expect("few");
        let partition = &mut self.partitions[place];
        self.next_value += 1;
        let value = self.next_value;
        match random.below(10) {
            0..3 => {
                let offset = partition.put(value, None, random);
                partition.wanted.push((offset, value));
            }
            3 => {
                let offset = partition.put_returned(value);
                let is_reply = value.is_multiple_of(3);
                partition.wanted.extend(is_reply.then_some((offset, value)));
            }
            4..8 => {
                let offset = partition.put(value, Some(7), random);
                let (_, values) = partition.open.get_or_insert((offset, Vec::new()));
                values.push(value);
            }
            8 => partition.finish(true),
            _ => partition.finish(false),
        }
    }

    /// Each partition gets a record that must arrive.
    pub(crate) fn write_everywhere(&mut self, random: &mut Random) {
        for partition in &mut self.partitions {
            self.next_value += 1;
            let offset = partition.put(self.next_value, None, random);
            partition.wanted.push((offset, self.next_value));
        }
    }

    /// The partitions go back to a backup, under the same topic id and leader epoch.
    pub(crate) fn restore(&mut self, backup: Vec<Partition>) {
        for (partition, old) in self.partitions.iter_mut().zip(backup) {
            let clock_ms = partition.clock_ms;
            *partition = Partition { clock_ms, ..old };
        }
    }

    /// Cuts a broker off. The next of three brokers takes its partitions.
    pub(crate) fn isolate(&mut self, broker: i32) {
        self.isolated = Some(Isolated {
            broker,
            topic_id: self.topic_id,
            partitions: self.partitions.clone(),
            leaders: self.leaders.clone(),
            leader_epoch: self.leader_epoch,
        });
        let leaders = self.leaders.values_mut().flatten();
        for leader in leaders.filter(|leader| **leader == broker) {
            *leader = broker % 3 + 1;
        }
        self.leader_epoch += 1;
    }

    /// Adds a partition.
    pub(crate) fn grow(&mut self) {
        self.partitions.push(Partition::default());
    }

    /// Large records in one partition; answers are as large as is asked for.
    pub(crate) fn fill(&mut self, random: &mut Random, index: usize, count: u64, bytes: usize) {
        self.batches_max = usize::MAX;
        for value in 1..=count {
            let mut padded = vec![0; bytes];
            padded[..8].copy_from_slice(&value.to_be_bytes());
            // Nothing that compression could take away.
            padded[8..].fill_with(|| u8::try_from(random.below(256)).expect("a byte"));
            let partition = &mut self.partitions[index];
            let offset = partition.add(options(None), None, &padded, &[]);
            partition.wanted.push((offset, value));
        }
    }

    /// Adds a record to the open transaction of a partition, or begins one.
    pub(crate) fn write_in_transaction(&mut self, index: usize) {
        self.next_value += 1;
        let partition = &mut self.partitions[index];
        let offset = partition.put(self.next_value, Some(7), &mut Random(1));
        let (_, values) = partition.open.get_or_insert((offset, Vec::new()));
        values.push(self.next_value);
    }

    /// Ends what is open.
    pub(crate) fn finish(&mut self) {
        for partition in &mut self.partitions {
            partition.finish(true);
        }
    }

    /// Removes what stands in partitions without an open transaction.
    pub(crate) fn trim(&mut self) {
        for partition in &mut self.partitions {
            if partition.open.is_none() {
                partition.start = partition.end;
            }
        }
    }

    /// Answers one frame, given and returned without length prefix.
    #[expect(clippy::wildcard_enum_match_arm, reason = "nothing else is asked")]
    pub(crate) fn answer(&mut self, broker: i32, frame: &[u8]) -> Vec<u8> {
        self.idle_wait_ms = 0;
        let (header, body) = RequestHeader::decode(frame).expect("a request header");
        let key = ApiKey::from_code(header.key).expect("a known API");
        let request = Request::decode(key, header.version, body).expect("a request");
        let (id, version) = (header.correlation_id, header.version);
        let frame = match request {
            Request::ApiVersions(_) => encode_response(id, version, &versions()),
            Request::Metadata(request) => {
                self.listed += 1;
                let mut response = self.metadata(broker);
                if self.is_deleted {
                    response.topics[0].error_code = ErrorCode::UnknownTopicOrPartition;
                    response.topics.retain(|_| request.topics.is_some());
                }
                match request.topics {
                    Some(names) => response
                        .topics
                        .retain(|one| names.iter().any(|name| name.name == one.name)),
                    None => response.topics.extend((0..self.other_topics).map(|number| {
                        MetadataResponseTopic {
                            name: Some(format!("{number:040}").into()),
                            ..MetadataResponseTopic::default()
                        }
                    })),
                }
                encode_response(id, version, &response)
            }
            Request::DescribeConfigs(_) => encode_response(id, version, &configs()),
            Request::ListOffsets(request) => {
                let wanted = &request.topics[0].partitions[0];
                let partition = &self.logs(broker)[index(wanted.partition_index)];
                let offset = match wanted.timestamp {
                    -1 => partition.end,
                    _ => partition.start,
                };
                encode_response(id, version, &offsets(wanted.partition_index, offset))
            }
            Request::Fetch(request) => encode_response(id, version, &self.fetch(broker, &request)),
            other => panic!("the downlink sent {:?}", other.key()),
        };
        frame.expect("an answer").to_vec().split_off(4)
    }

    fn isolation(&self, broker: i32) -> Option<&Isolated> {
        (self.isolated.as_ref()).filter(|isolated| isolated.broker == broker)
    }

    fn leaders(&self, broker: i32) -> &BTreeMap<i32, Option<i32>> {
        self.isolation(broker)
            .map_or(&self.leaders, |isolated| &isolated.leaders)
    }

    /// The leader of a partition in the view of a broker.
    fn leader(&self, broker: i32, partition: i32) -> Option<i32> {
        let leader = self.leaders(broker).get(&partition);
        leader.map_or(Some(1), |leader| *leader)
    }

    fn epoch(&self, broker: i32) -> i32 {
        self.isolation(broker)
            .map_or(self.leader_epoch, |isolated| isolated.leader_epoch)
    }

    fn id(&self, broker: i32) -> Uuid {
        self.isolation(broker)
            .map_or(self.topic_id, |isolated| isolated.topic_id)
    }

    fn logs(&self, broker: i32) -> &[Partition] {
        self.isolation(broker)
            .map_or(&self.partitions, |isolated| &isolated.partitions)
    }

    fn metadata(&self, asked: i32) -> MetadataResponse<'static> {
        let indexes = (0..).take(self.logs(asked).len());
        let partitions = indexes.map(|partition_index| MetadataResponsePartition {
            partition_index,
            leader_id: self.leader(asked, partition_index),
            leader_epoch: Some(self.epoch(asked)),
            ..MetadataResponsePartition::default()
        });
        let topic = MetadataResponseTopic {
            name: Some(TOPIC.into()),
            topic_id: self.id(asked),
            partitions: partitions.collect(),
            ..MetadataResponseTopic::default()
        };
        let members = [1].iter().chain(self.leaders(asked).values().flatten());
        let listed = members.filter(|id| **id == asked || self.isolation(**id).is_none());
        MetadataResponse {
            brokers: listed.map(|id| broker(*id)).collect(),
            cluster_id: Some("cluster".into()),
            topics: vec![topic],
            ..MetadataResponse::default()
        }
    }
}

impl Partition {
    fn put(&mut self, value: u64, producer: Option<i64>, random: &mut Random) -> i64 {
        let compression = match random.below(2) {
            0 => Compression::None,
            _ => Compression::Zstd,
        };
        let options = BatchOptions {
            compression,
            ..options(producer)
        };
        self.add(options, None, &value.to_be_bytes(), &[])
    }

    /// A record with the origin header of this gateway.
    fn put_returned(&mut self, value: u64) -> i64 {
        let mut origin = vec![1, u8::try_from(SITE.len()).expect("short")];
        origin.extend_from_slice(SITE.as_bytes());
        origin.extend_from_slice(&[0; 8 + 16 + 4 + 8]);
        let header = RecordHeader {
            key: b"_o",
            value: Some(&origin),
        };
        self.add(options(None), None, &value.to_be_bytes(), &[header])
    }

    /// Ends the open transaction.
    fn finish(&mut self, is_commit: bool) {
        let Some((first_offset, values)) = self.open.take() else {
            return;
        };
        let options = BatchOptions {
            is_control: true,
            ..options(Some(7))
        };
        let marker = self.add(options, Some(&[0, 0, 0, u8::from(is_commit)]), &[0; 6], &[]);
        if is_commit {
            // Between them stand others.
            let offsets = self.batches.iter().filter_map(|(base, _, bytes)| {
                let view = kafka_lite::record_batch::BatchView::new(bytes).expect("a batch");
                let header = view.header();
                let is_own = header.is_transactional() && !header.is_control();
                (is_own && *base >= first_offset).then_some(*base)
            });
            let offsets: Vec<i64> = offsets.collect();
            assert_eq!(offsets.len(), values.len());
            self.wanted.extend(offsets.into_iter().zip(values));
            self.wanted.sort_unstable();
        } else {
            let one = AbortedTransaction {
                producer_id: 7,
                first_offset,
            };
            self.aborted.push((one, marker));
        }
    }

    fn add(
        &mut self,
        options: BatchOptions,
        key: Option<&[u8]>,
        value: &[u8],
        headers: &[RecordHeader<'_>],
    ) -> i64 {
        let base = self.end;
        let mut builder = BatchBuilder::new(BatchOptions {
            base_offset: base,
            partition_leader_epoch: 1,
            ..options
        });
        let added = builder.append(1_795_500_000_000 + self.clock_ms, key, Some(value), headers);
        added.expect("a record");
        self.end += 1;
        self.clock_ms += 1;
        let bytes = builder.finish().expect("a batch");
        self.batches.push((base, self.end, bytes));
        base
    }

    fn fetch(
        &self,
        wanted: &FetchPartition,
        batches_max: usize,
        answer: &mut PartitionData<'static>,
    ) {
        let offset = wanted.fetch_offset;
        let bytes_max = index(wanted.max_bytes);
        let stable = self.open.as_ref().map_or(self.end, |(first, _)| *first);
        answer.high_watermark = self.end;
        answer.last_stable_offset = stable;
        if offset > self.end || offset < self.start {
            answer.error_code = ErrorCode::OffsetOutOfRange;
            return;
        }
        let batches = self.batches.iter();
        let batches = batches.filter(|(base, ..)| !self.hidden.contains(base));
        let wanted = batches.filter(|(_, end, _)| *end > offset && *end <= stable);
        let mut bytes: Vec<u8> = Vec::new();
        // The first one comes whole; the end is cut, as Kafka does it.
        for (count, (_, _, batch)) in wanted.enumerate() {
            if count == batches_max || (count > 0 && bytes.len() + batch.len() > bytes_max) {
                bytes.extend_from_slice(&batch[..batch.len() >> 1]);
                break;
            }
            bytes.extend_from_slice(batch);
        }
        let aborted = self.aborted.iter().filter(|(_, marker)| *marker >= offset);
        answer.aborted_transactions = Some(aborted.map(|(one, _)| one.clone()).collect());
        answer.records = Some(RecordData::Pieces(vec![bytes.into()]));
    }
}

fn options(producer: Option<i64>) -> BatchOptions {
    BatchOptions {
        producer: producer.map(|id| BatchProducer {
            id,
            epoch: 0,
            base_sequence: -1,
        }),
        is_transactional: producer.is_some(),
        ..BatchOptions::default()
    }
}

fn broker(node_id: i32) -> MetadataResponseBroker<'static> {
    MetadataResponseBroker {
        node_id,
        host: "centre".into(),
        port: PORT_BASE - node_id,
        rack: None,
    }
}

fn offsets(partition_index: i32, offset: i64) -> ListOffsetsResponse<'static> {
    ListOffsetsResponse {
        topics: vec![ListOffsetsTopicResponse {
            name: TOPIC.into(),
            partitions: vec![ListOffsetsPartitionResponse {
                partition_index,
                offset: Some(offset),
                ..ListOffsetsPartitionResponse::default()
            }],
        }],
        ..ListOffsetsResponse::default()
    }
}

fn index(number: i32) -> usize {
    usize::try_from(number).expect("not negative")
}

fn configs() -> DescribeConfigsResponse<'static> {
    let policy = DescribeConfigsResourceResult {
        name: "cleanup.policy".into(),
        value: Some("compact".into()),
        ..DescribeConfigsResourceResult::default()
    };
    DescribeConfigsResponse {
        results: vec![DescribeConfigsResult {
            resource_name: TOPIC.into(),
            configs: vec![policy],
            ..DescribeConfigsResult::default()
        }],
        ..DescribeConfigsResponse::default()
    }
}

fn versions() -> ApiVersionsResponse<'static> {
    let keys = ApiKey::ALL.iter().map(|key| {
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
