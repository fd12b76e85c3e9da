//! Writing records: one round of batches at a time.
//!
//! What it is        records collected into one batch per partition, sent to the leaders, their
//!                   offsets returned in the order in which the records came.
//! Invariants        1. with acks=all and several replicas the producer is idempotent, and a round
//!                   is sent again through a failover. Otherwise a lost connection is the error:
//!                   the outcome of the round is unknown.
//! Source            Produce 3 to 12 (names, not ids).

use std::collections::BTreeMap;
use std::time::Duration;

use daemon_outbound::metadata::Topic;
use kafka_lite::api::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResponse,
};
use kafka_lite::api::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use kafka_lite::api::produce::{
    PartitionProduceData, PartitionProduceResponse, ProduceRequest, ProduceResponse,
    TopicProduceData,
};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::{
    BatchBuilder, BatchOptions, BatchProducer, Compression, RecordHeader,
};

use super::cluster::{Cluster, RESOURCE_TOPIC};
use super::error::{ClientError, check, internal_topic_words};
use super::limits::{
    BATCH_BYTES_MAX, RECORD_OVERHEAD_BYTES_MAX, REQUEST_TIMEOUT, ROUND_BYTES_MAX, ROUND_RECORDS_MAX,
};
use super::offsets::TopicPartition;

/// Last version of Produce that names topics.
const PRODUCE_VERSION: i16 = 12;

/// Key and value of a record.
type Payload<'a> = (Option<&'a [u8]>, Option<&'a [u8]>);

/// How records are written.
#[derive(Clone, Copy, Debug)]
pub struct ProduceOptions {
    /// -1 for all replicas, 1 for the leader, 0 for no answer.
    pub acks: i16,
    /// Codec of the batches.
    pub compression: Compression,
    /// Bytes of records, before compression, in one batch; see [`batch_bytes_max`].
    pub batch_bytes_max: usize,
    /// Time that the broker may take.
    pub timeout: Duration,
}

/// Where a record went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Produced {
    /// Partition.
    pub partition: i32,
    /// Offset; `None` with acks 0.
    pub offset: Option<i64>,
    /// Timestamp in the log, ms since 1970.
    pub timestamp: i64,
}

/// Whether a record found room in the round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Room {
    /// It is in.
    Taken,
    /// It is in, and the round should be sent now.
    Full,
}

/// Base offset and append time of a stored batch; neither with acks 0, no append time where the
/// producer sets the time.
type Stored = (Option<i64>, Option<i64>);

/// Partitions with their batches, by leader.
type ByLeader<'a> = BTreeMap<i32, Vec<(i32, &'a [u8])>>;

/// Asks how large batches may be for `max.message.bytes` of the topic, with room for what does not
/// compress. A broker that does not tell leaves it at [`BATCH_BYTES_MAX`].
///
/// # Errors
/// Of the connection.
pub fn batch_bytes_max(cluster: &mut Cluster, topic: &str) -> Result<usize, ClientError> {
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: RESOURCE_TOPIC,
            resource_name: topic.into(),
            configuration_keys: Some(vec!["max.message.bytes".into()]),
        }],
        ..DescribeConfigsRequest::default()
    };
    let answer = match cluster.any()?.call(&request) {
        Err(error) if error.is_unsupported() => return Ok(BATCH_BYTES_MAX),
        answer => answer?,
    };
    let response: DescribeConfigsResponse<'_> = answer.read()?;
    let mut configs = response.results.iter().flat_map(|result| &result.configs);
    let told = configs.find_map(|config| config.value.as_deref()?.parse::<usize>().ok());
    let fitting = told.map_or(BATCH_BYTES_MAX, |bytes| bytes - (bytes >> 4));
    Ok(fitting.min(BATCH_BYTES_MAX))
}

/// Collects one round and sends it.
#[derive(Debug)]
pub struct Producer {
    topic: Topic,
    options: ProduceOptions,
    builders: BTreeMap<i32, BatchBuilder>,
    /// Partition, place in its batch, and timestamp of each record, in the order of the records.
    order: Vec<(i32, i32, i64)>,
    round_bytes: usize,
    /// Producer id and epoch; `None` without idempotence.
    identity: Option<(i64, i16)>,
    /// The next sequence number of each partition.
    sequences: BTreeMap<i32, i32>,
}

impl Producer {
    /// Writes to a topic.
    ///
    /// # Errors
    /// Of the request for a producer id.
    pub fn new(
        cluster: &mut Cluster,
        topic: Topic,
        options: ProduceOptions,
    ) -> Result<Self, ClientError> {
        let is_replicated = topic.partitions.iter().any(|one| one.replicas.len() > 1);
        let identity = match is_replicated && options.acks == -1 {
            true => cluster.search_idempotent(init_producer_id)?,
            false => None,
        };
        Ok(Self {
            topic,
            options,
            builders: BTreeMap::new(),
            order: Vec::new(),
            round_bytes: 0,
            identity,
            sequences: BTreeMap::new(),
        })
    }

    /// The topic as it was last seen.
    #[must_use]
    pub const fn topic(&self) -> &Topic {
        &self.topic
    }

    /// Puts a record into the round. A record larger than a batch goes in alone.
    ///
    /// # Errors
    /// A record that no batch can hold.
    pub fn append(
        &mut self,
        partition: i32,
        timestamp: i64,
        (key, value): Payload<'_>,
        headers: &[RecordHeader<'_>],
    ) -> Result<Room, ClientError> {
        let options = BatchOptions {
            compression: self.options.compression,
            producer: self.identity.map(|(id, epoch)| BatchProducer {
                id,
                epoch,
                base_sequence: self.sequences.get(&partition).copied().unwrap_or(0),
            }),
            ..BatchOptions::default()
        };
        let builder = self.builders.entry(partition);
        let builder = builder.or_insert_with(|| BatchBuilder::new(options));
        let before = builder.uncompressed_bytes();
        let place = builder.records_count();
        let appended = builder.append(timestamp, key, value, headers);
        appended.map_err(|error| ClientError::Other(error.to_string()))?;
        let after = builder.uncompressed_bytes();
        self.order.push((partition, place, timestamp));
        self.round_bytes = self
            .round_bytes
            .saturating_add(after.saturating_sub(before));
        if after >= self.options.batch_bytes_max
            || self.round_bytes >= ROUND_BYTES_MAX
            || self.order.len() >= ROUND_RECORDS_MAX
        {
            return Ok(Room::Full);
        }
        Ok(Room::Taken)
    }

    /// Whether a record would make a batch too large that holds others.
    #[must_use]
    pub fn would_overflow(
        &self,
        partition: i32,
        (key, value): Payload<'_>,
        headers: &[RecordHeader<'_>],
    ) -> bool {
        let own = [key, value].into_iter().flatten();
        let of_headers = headers.iter();
        let of_headers = of_headers.flat_map(|header| [Some(header.key), header.value]);
        let parts = own.chain(of_headers.flatten());
        // Each header has two lengths of at most five bytes.
        let record_bytes = parts.map(<[u8]>::len).sum::<usize>()
            + RECORD_OVERHEAD_BYTES_MAX
            + headers.len().saturating_mul(10);
        let builder = self.builders.get(&partition);
        builder.is_some_and(|builder| {
            let bytes = builder.uncompressed_bytes().saturating_add(record_bytes);
            bytes > self.options.batch_bytes_max
        })
    }

    /// Sends the round and empties it; the results are in the order of the records.
    ///
    /// # Errors
    /// The first partition that refused; what went to other partitions may be stored.
    pub fn send(&mut self, cluster: &mut Cluster) -> Result<Vec<Produced>, ClientError> {
        let order = std::mem::take(&mut self.order);
        self.round_bytes = 0;
        let mut batches = BTreeMap::new();
        for (partition, builder) in std::mem::take(&mut self.builders) {
            let sequence = self.sequences.entry(partition).or_default();
            // Sequence numbers wrap from the largest to zero.
            *sequence = sequence.wrapping_add(builder.records_count()) & i32::MAX;
            let bytes = builder.finish();
            let bytes = bytes.map_err(|error| ClientError::Other(error.to_string()))?;
            batches.insert(partition, bytes);
        }
        let name = self.topic.name.clone();
        let mut stored: BTreeMap<i32, Stored> = BTreeMap::new();
        let mut is_first = true;
        let is_idempotent = self.identity.is_some();
        let attempt = |cluster: &mut Cluster| {
            if !is_first {
                self.topic = cluster.topic(&name, false)?;
            }
            is_first = false;
            self.send_rest(cluster, &batches, &mut stored)
        };
        match is_idempotent {
            true => cluster.search_idempotent(attempt)?,
            false => cluster.search(attempt)?,
        }
        let produced = order.into_iter().map(|(partition, place, timestamp)| {
            let (base, log_append_time) = stored.get(&partition).copied().unwrap_or_default();
            Produced {
                partition,
                offset: base.map(|base| base + i64::from(place)),
                timestamp: log_append_time.unwrap_or(timestamp),
            }
        });
        Ok(produced.collect())
    }

    /// Sends what is not stored yet, leader by leader.
    fn send_rest(
        &self,
        cluster: &mut Cluster,
        batches: &BTreeMap<i32, Vec<u8>>,
        stored: &mut BTreeMap<i32, Stored>,
    ) -> Result<(), ClientError> {
        for (leader, batches) in self.by_leader(batches, stored)? {
            let request = self.request(&batches);
            let node = cluster.node(leader)?;
            let explain = |error| with_size(error, &batches);
            if self.options.acks == 0 {
                node.tell(PRODUCE_VERSION, &request).map_err(explain)?;
                stored.extend(
                    batches
                        .iter()
                        .map(|(partition, _)| (*partition, (None, None))),
                );
                continue;
            }
            let answer = node.call_up_to(PRODUCE_VERSION, self.options.timeout, &request);
            let answer = answer.map_err(explain)?;
            let response: ProduceResponse<'_> = answer.read()?;
            let partitions = response.responses.iter();
            let mut failure = None;
            for result in partitions.flat_map(|topic| &topic.partition_responses) {
                match self.outcome(result) {
                    Ok(outcome) => drop(stored.insert(result.index, outcome)),
                    // A final error comes first, because its batch may have been stored.
                    Err(error) if failure.as_ref().is_none_or(ClientError::is_retriable) => {
                        failure = Some(error);
                    }
                    Err(_) => {}
                }
            }
            if let Some(error) = failure {
                return Err(error.with_throttle_time(response.throttle_time_ms));
            }
        }
        Ok(())
    }

    /// Batches that are not stored yet, by the leader of their partition.
    fn by_leader<'b>(
        &self,
        batches: &'b BTreeMap<i32, Vec<u8>>,
        stored: &BTreeMap<i32, Stored>,
    ) -> Result<ByLeader<'b>, ClientError> {
        let mut by_leader = ByLeader::new();
        for (partition, bytes) in batches {
            if stored.contains_key(partition) {
                continue;
            }
            let leader = self.topic.partition(*partition).and_then(|one| one.leader);
            let leader = leader.ok_or_else(|| {
                ClientError::refused(
                    self.name_of(*partition),
                    ErrorCode::LeaderNotAvailable,
                    None,
                )
            })?;
            by_leader
                .entry(leader)
                .or_default()
                .push((*partition, bytes));
        }
        Ok(by_leader)
    }

    fn request<'b>(&'b self, batches: &[(i32, &'b [u8])]) -> ProduceRequest<'b> {
        let data = |(index, records): &(i32, &'b [u8])| PartitionProduceData {
            index: *index,
            records: Some(*records),
        };
        ProduceRequest {
            acks: self.options.acks,
            timeout_ms: i32::try_from(self.options.timeout.min(REQUEST_TIMEOUT).as_millis())
                .unwrap_or(i32::MAX),
            topic_data: [TopicProduceData {
                name: self.topic.name.as_str().into(),
                partition_data: batches.iter().map(data).collect(),
                ..TopicProduceData::default()
            }]
            .into(),
            ..ProduceRequest::default()
        }
    }

    fn outcome(&self, result: &PartitionProduceResponse<'_>) -> Result<Stored, ClientError> {
        let words = result.record_errors.first();
        let words = words.and_then(|error| error.batch_index_error_message.as_deref());
        let words = result.error_message.as_deref().or(words);
        let words = words.or_else(|| internal_topic_words(&self.topic.name, result.error_code));
        check(result.error_code, words, || self.name_of(result.index))
            .map_err(|error| error.at(TopicPartition::new(&self.topic.name, result.index)))?;
        Ok((Some(result.base_offset), result.log_append_time_ms))
    }

    fn name_of(&self, partition: i32) -> String {
        TopicPartition::new(&self.topic.name, partition).to_string()
    }
}

/// A new producer id and its epoch; `None` from a broker that is too old or does not allow it.
fn init_producer_id(cluster: &mut Cluster) -> Result<Option<(i64, i16)>, ClientError> {
    let answer = match cluster.any()?.call(&InitProducerIdRequest::default()) {
        Err(error) if error.is_unsupported() => return Ok(None),
        answer => answer?,
    };
    let response: InitProducerIdResponse = answer.read()?;
    if response.error_code != ErrorCode::ClusterAuthorizationFailed {
        check(response.error_code, None, || "producer id".to_owned())?;
    }
    Ok(response.producer_id.map(|id| (id, response.producer_epoch)))
}

/// A broker closes the connection at a request above its limit and cannot say why. That is a likely
/// reason where more was sent than one ordinary batch.
fn with_size(mut error: ClientError, batches: &[(i32, &[u8])]) -> ClientError {
    let bytes: usize = batches.iter().map(|(_, batch)| batch.len()).sum();
    if error.is_lost()
        && bytes > BATCH_BYTES_MAX
        && let ClientError::Call(problem) = &mut error
    {
        problem.add_advice(&format!(
            "the request had {bytes} bytes of records, which may be more than \
             socket.request.max.bytes of the broker"
        ));
    }
    error
}
