//! A gateway's blocking client for its topic of orders at the centre, which has one partition.
//!
//! While nothing happens, each read costs one small Fetch request on a kept connection, also if
//! the topic does not exist yet.

use std::time::{SystemTime, UNIX_EPOCH};

use config::HostPort;
use config::mirror::MirrorConfig;
use config::security::Security;
use fleet::limits::ORDER_BYTES_MAX;
use fleet::{Inbox, Rejection};
use kafka_lite::api::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use kafka_lite::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use kafka_lite::api::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use kafka_lite::api::produce::{
    PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData,
};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;
use kafka_lite::record_batch::{
    BatchBuilder, BatchOptions, BatchReadError, BatchView, Compression, DecompressError,
    DecompressLimits,
};

use crate::Meter;
use crate::kafka::{Connection, Problem};

const CLIENT_ID: &str = "sluice-orders";

/// The last versions that name a topic, and the first of Fetch that has its id instead.
const NAMED_VERSION: i16 = 12;
const FETCH_BY_ID_VERSION: i16 = 13;

/// ListOffsets' timestamp for the start of a log.
const EARLIEST: i64 = -2;

/// The size that a fetch asks for. A larger first batch is returned whole.
const FETCH_BYTES: i32 = 256 << 10;

/// The size from which a result is compressed, because the link may be metered.
const COMPRESS_BYTES_MIN: usize = 4 << 10;

/// It is below the timeout of the socket.
const PRODUCE_TIMEOUT_MS: i32 = 8000;

/// A position in the topic, and the connection to its leader.
pub struct OrderTopic {
    name: String,
    mirror: MirrorConfig,
    meter: Meter,
    connection: Option<Connection>,
    /// `None` while the topic does not exist. It is zero if the centre has no topic ids.
    topic_id: Option<Uuid>,
    next_offset: i64,
}

impl OrderTopic {
    /// A client that connects with the address, proxy, TLS and login of `mirror`.
    pub const fn new(name: String, mirror: MirrorConfig, meter: Meter) -> Self {
        Self {
            name,
            mirror,
            meter,
            connection: None,
            topic_id: None,
            next_offset: 0,
        }
    }

    /// Uses other settings for the connection from now on.
    pub fn set_mirror(&mut self, mirror: &MirrorConfig) {
        if self.mirror != *mirror {
            (self.mirror, self.connection) = (mirror.clone(), None);
        }
    }

    /// Gives the inbox all records up to the present end of the topic.
    ///
    /// # Errors
    /// The centre cannot be reached, or refuses.
    pub fn read(&mut self, inbox: &mut Inbox) -> Result<(), Problem> {
        // A kept connection may have been closed, or its broker may no longer lead the topic.
        if let Some(connection) = self.connection.take()
            && self.read_to_end(connection, inbox).is_ok()
        {
            return Ok(());
        }
        let connection = self.connect(inbox)?;
        self.read_to_end(connection, inbox)
    }

    /// Writes a record, after a successful [`Self::read`].
    ///
    /// # Errors
    /// As [`Self::read`]. The record may have been stored.
    pub fn write(&mut self, key: &str, value: &[u8]) -> Result<(), Problem> {
        let mut connection = self.connection.take().ok_or_else(|| self.incomplete())?;
        let mut is_stored = false;
        if value.len() >= COMPRESS_BYTES_MIN && self.mirror.compression != Compression::None {
            let code = self.produce(&mut connection, (key, value), Compression::Gzip)?;
            is_stored = code.is_none();
        }
        // Some hosted services refuse every codec.
        if !is_stored {
            self.check(self.produce(&mut connection, (key, value), Compression::None)?)?;
        }
        self.connection = Some(connection);
        Ok(())
    }

    /// Sends one record, and returns the partition's error code.
    fn produce(
        &self,
        connection: &mut Connection,
        (key, value): (&str, &[u8]),
        compression: Compression,
    ) -> Result<ErrorCode, Problem> {
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH);
        let now_ms = i64::try_from(since_1970.unwrap_or_default().as_millis()).unwrap_or(0);
        let mut builder = BatchBuilder::new(BatchOptions {
            compression,
            ..BatchOptions::default()
        });
        let added = builder.append(now_ms, Some(key.as_bytes()), Some(value), &[]);
        let batch = added.and_then(|()| builder.finish());
        let batch = batch.map_err(|error| self.problem(&error.to_string()))?;
        let mut topic = TopicProduceData {
            name: self.name.as_str().into(),
            ..TopicProduceData::default()
        };
        let records = Some(batch.as_slice());
        (topic.partition_data).push(PartitionProduceData { index: 0, records });
        let request = ProduceRequest {
            acks: -1,
            timeout_ms: PRODUCE_TIMEOUT_MS,
            topic_data: vec![topic].into(),
            ..ProduceRequest::default()
        };
        let frame = connection.call_up_to(NAMED_VERSION, &request)?;
        let response: ProduceResponse<'_> = frame.decode()?;
        let partition =
            (response.responses.first()).and_then(|topic| topic.partition_responses.first());
        Ok(partition.ok_or_else(|| self.incomplete())?.error_code)
    }

    /// Connects to the leader, or to any broker while the topic does not exist.
    fn connect(&mut self, inbox: &mut Inbox) -> Result<Connection, Problem> {
        let security = Security::load(&self.mirror);
        let security = security.map_err(|line| Problem::new(line, "correct the file"))?;
        let meter = self.meter.clone();
        let open = |address: &HostPort| Connection::open_as(CLIENT_ID, address, &security, &meter);
        let mut opened = Err(self.incomplete());
        for seed in &self.mirror.bootstrap {
            let (host, port) = (seed.host.clone(), seed.port);
            let address = HostPort { host, port };
            opened = open(&address).map(|connection| (address, connection));
            if opened.is_ok() {
                break;
            }
        }
        let (address, mut connection) = opened?;
        let found = self.find_leader(&mut connection)?;
        let topic_id = found.as_ref().map(|(topic_id, _)| *topic_id);
        if topic_id != self.topic_id {
            (self.topic_id, self.next_offset) = (topic_id, 0);
            inbox.handle_topic_reset();
        }
        match found {
            Some((_, leader)) if leader != address => open(&leader),
            Some(_) | None => Ok(connection),
        }
    }

    fn find_leader(
        &self,
        connection: &mut Connection,
    ) -> Result<Option<(Uuid, HostPort)>, Problem> {
        let frame = connection.call(&MetadataRequest {
            topics: Some(vec![MetadataRequestTopic {
                name: Some(self.name.as_str().into()),
                ..MetadataRequestTopic::default()
            }]),
            allow_auto_topic_creation: false,
            ..MetadataRequest::default()
        })?;
        let metadata: MetadataResponse<'_> = frame.decode()?;
        let topic = metadata.topics.first().ok_or_else(|| self.incomplete())?;
        if topic.error_code == ErrorCode::UnknownTopicOrPartition {
            return Ok(None);
        }
        self.check(topic.error_code)?;
        let partition = (topic.partitions.iter()).find(|partition| partition.partition_index == 0);
        let leader_id = partition.and_then(|partition| partition.leader_id);
        let leader = (metadata.brokers.iter()).find(|broker| Some(broker.node_id) == leader_id);
        let leader = leader.ok_or_else(|| self.problem("it has no leader"))?;
        let address = HostPort {
            host: leader.host.to_string(),
            port: u16::try_from(leader.port).unwrap_or(0),
        };
        Ok(Some((topic.topic_id, address)))
    }

    /// Reads to the end, and keeps the connection if that succeeds.
    fn read_to_end(
        &mut self,
        mut connection: Connection,
        inbox: &mut Inbox,
    ) -> Result<(), Problem> {
        let (mut end, mut has_restarted) = (i64::MAX, false);
        while self.next_offset < end {
            let offset = self.next_offset;
            let version = match self.topic_id.is_some_and(|id| !id.is_zero()) {
                true => FETCH_BY_ID_VERSION,
                false => NAMED_VERSION,
            };
            let Some(frame) = connection.call_unless_too_large(version, &self.fetch_request())?
            else {
                self.next_offset += 1;
                inbox.handle_rejected(Rejection::Oversized);
                return Err(self.problem("skipped a record that is too large to fetch"));
            };
            let response: FetchResponse<'_> = frame.decode()?;
            self.check(response.error_code)?;
            let partition = (response.responses.first()).and_then(|topic| topic.partitions.first());
            let partition = partition.ok_or_else(|| self.incomplete())?;
            let code = partition.error_code;
            if self.topic_id.is_none() {
                if code == ErrorCode::UnknownTopicOrPartition {
                    break;
                }
                self.check(code)?;
                return Err(self.problem("it has just been created"));
            }
            if code == ErrorCode::OffsetOutOfRange && !has_restarted {
                (self.next_offset, has_restarted) = (self.log_start(&mut connection)?, true);
                inbox.handle_topic_reset();
                continue;
            }
            self.check(code)?;
            // A writer that never stops does not keep the inbox from its orders.
            end = end.min(partition.high_watermark);
            let records = partition.records.as_ref().map(|data| data.contiguous());
            self.take_batches(records.as_deref().unwrap_or_default(), inbox);
            if self.next_offset == offset {
                break;
            }
        }
        self.connection = Some(connection);
        Ok(())
    }

    fn fetch_request(&self) -> FetchRequest<'_> {
        FetchRequest {
            max_bytes: FETCH_BYTES,
            topics: vec![FetchTopic {
                topic: self.name.as_str().into(),
                topic_id: self.topic_id.unwrap_or_default(),
                partitions: vec![FetchPartition {
                    fetch_offset: self.next_offset,
                    partition_max_bytes: FETCH_BYTES,
                    ..FetchPartition::default()
                }],
            }],
            ..FetchRequest::default()
        }
    }

    /// The last batch of a response may be cut off, and is fetched again.
    fn take_batches(&mut self, mut bytes: &[u8], inbox: &mut Inbox) {
        while let Ok(Some((batch, rest))) = BatchView::split_first(bytes) {
            match self.take_records(&batch, inbox) {
                Ok(()) => {}
                Err(BatchReadError::Decompress(DecompressError::TooLarge { .. })) => {
                    inbox.handle_rejected(Rejection::Oversized);
                }
                Err(_) => inbox.handle_rejected(Rejection::Malformed),
            }
            self.next_offset = self.next_offset.max(batch.header().next_offset());
            bytes = rest;
        }
    }

    fn take_records(&self, batch: &BatchView<'_>, inbox: &mut Inbox) -> Result<(), BatchReadError> {
        if batch.header().is_control() {
            return Ok(());
        }
        batch.check_crc()?;
        let limits = DecompressLimits {
            output_bytes_max: 4 * ORDER_BYTES_MAX,
        };
        let mut scratch = Vec::new();
        for record in batch.records(&limits, &mut scratch)? {
            let record = record?;
            if record.offset >= self.next_offset {
                inbox.handle_record(record.key.unwrap_or_default(), record.value);
            }
        }
        Ok(())
    }

    fn log_start(&self, connection: &mut Connection) -> Result<i64, Problem> {
        let frame = connection.call(&ListOffsetsRequest {
            replica_id: -1,
            topics: vec![ListOffsetsTopic {
                name: self.name.as_str().into(),
                partitions: vec![ListOffsetsPartition {
                    timestamp: EARLIEST,
                    ..ListOffsetsPartition::default()
                }],
            }],
            ..ListOffsetsRequest::default()
        })?;
        let response: ListOffsetsResponse<'_> = frame.decode()?;
        let partition = (response.topics.first()).and_then(|topic| topic.partitions.first());
        let partition = partition.ok_or_else(|| self.incomplete())?;
        self.check(partition.error_code)?;
        Ok(partition.offset.unwrap_or(0))
    }

    fn check(&self, code: ErrorCode) -> Result<(), Problem> {
        match code.is_none() {
            true => Ok(()),
            false => Err(Problem {
                is_denied: code == ErrorCode::TopicAuthorizationFailed,
                ..self.problem(code.name())
            }),
        }
    }

    fn incomplete(&self) -> Problem {
        self.problem("the centre's response omits it")
    }

    fn problem(&self, reason: &str) -> Problem {
        Problem::new(
            format!("topic {}: {reason}", self.name),
            "check that topic at the centre; the site's user must be allowed to read and write it",
        )
    }
}
