//! A gateway's blocking client for its topic of orders at the centre.
//!
//! While nothing happens, each read costs one small Fetch request on a kept connection, also if
//! the topic does not exist yet.

mod pieces;
mod view;

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use daemon_config::HostPort;
use daemon_config::mirror::MirrorConfig;
use daemon_config::security::Security;
use fleet::limits::ORDER_BYTES_MAX;
use fleet::{Inbox, Rejection, Slot};
use kafka_lite::api::create_topics::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest, CreateTopicsResponse,
};
use kafka_lite::api::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use kafka_lite::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use kafka_lite::api::metadata::MetadataResponse;
use kafka_lite::api::produce::{
    PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData,
};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::fetch_outcome::FetchOutcome;
use kafka_lite::primitive::Uuid;
use kafka_lite::record_batch::{
    BatchBuilder, BatchOptions, BatchReadError, BatchView, Compression, DecompressError,
    DecompressLimits,
};
use mirror_policy::brokers::{Address, KnownBrokers};

pub use self::pieces::PieceReader;
use self::view::{Silence, View};
use crate::kafka::{Connection, Frame, Problem, ProblemKind};
use crate::metadata::{self, topic_of};
use crate::{Meter, known_brokers};

const CLIENT_ID: &str = "sluice-orders";

const DENIAL_ADVICE: &str = "let the site's user read and write that topic at the centre";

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

/// Fetches in a row whose records may be withheld before a read fails.
const WITHHELD_FETCHES_MAX: u32 = 3;

/// How long such a fetch may wait, or be delayed. It is below the timeout of the socket.
const WITHHELD_WAIT_MS: i32 = 8000;

/// Attempts to read a topic that was just created, and the pause before each.
const CREATION_READS_MAX: u32 = 5;
const CREATION_PAUSE: Duration = Duration::from_millis(500);

/// Short segments let compaction shorten what a gateway reads after a restart. The centre's time
/// lets a gateway with a wrong clock write its results. The most important is first.
const TOPIC_CONFIGS: [(&str, &str); 3] = [
    ("cleanup.policy", "compact"),
    ("message.timestamp.type", "LogAppendTime"),
    ("segment.ms", "86400000"),
];

/// Creates a topic of orders. `send` sends a request, and returns the topic's error code.
///
/// Hosted services refuse some configs, so each further attempt leaves one out. Compaction always
/// stays, because retention would delete the order in force.
///
/// # Errors
/// Those of `send`.
pub fn create<E>(
    name: &str,
    timeout_ms: i32,
    mut send: impl FnMut(&CreateTopicsRequest<'_>) -> Result<ErrorCode, E>,
) -> Result<ErrorCode, E> {
    let refusals = [
        ErrorCode::InvalidConfig,
        ErrorCode::PolicyViolation,
        ErrorCode::InvalidRequest,
    ];
    let mut config_count = TOPIC_CONFIGS.len();
    loop {
        let code = send(&creation_request(name, timeout_ms, config_count))?;
        if code == ErrorCode::TopicAlreadyExists {
            return Ok(ErrorCode::None);
        }
        if config_count == 1 || !refusals.contains(&code) {
            return Ok(code);
        }
        config_count -= 1;
    }
}

fn creation_request(name: &str, timeout_ms: i32, config_count: usize) -> CreateTopicsRequest<'_> {
    let config = |(name, value): (&'static str, &'static str)| CreatableTopicConfig {
        name: name.into(),
        value: Some(value.into()),
    };
    CreateTopicsRequest {
        topics: vec![CreatableTopic {
            name: name.into(),
            num_partitions: Some(1),
            replication_factor: None,
            configs: TOPIC_CONFIGS
                .into_iter()
                .take(config_count)
                .map(config)
                .collect(),
            ..CreatableTopic::default()
        }],
        timeout_ms,
        validate_only: false,
    }
}

fn host_port(address: &Address) -> HostPort {
    let (host, port) = (address.host.clone(), address.port);
    HostPort { host, port }
}

/// A position in the topic, and the connection to its leader.
pub struct OrderTopic {
    name: String,
    partition: i32,
    mirror: MirrorConfig,
    meter: Meter,
    connection: Option<Connection>,
    /// The address of that connection, and what the mirror knew at the last read.
    address: Option<HostPort>,
    known: Option<KnownBrokers>,
    /// The metadata that has led to that connection.
    view: Option<View>,
    /// A broker that has contradicted it. The next connection starts there.
    disputing_broker: Option<HostPort>,
    /// A second broker has responded at some time, so no firewall admits only one.
    has_reached_several_brokers: bool,
    /// `None` while the topic does not exist. It is zero if the centre has no topic ids.
    topic_id: Option<Uuid>,
    /// The cluster that the position belongs to.
    cluster_id: Option<String>,
    next_offset: i64,
    /// The offset of the last result for settings, which says what is in force.
    result_offset: Option<i64>,
    /// The offset of the last copy of the gateway's settings.
    copy_offset: Option<i64>,
}

impl OrderTopic {
    /// A client that connects with the address, proxy, TLS and login of `mirror`.
    pub const fn new(name: String, mirror: MirrorConfig, meter: Meter) -> Self {
        Self {
            name,
            partition: 0,
            mirror,
            meter,
            connection: None,
            address: None,
            known: None,
            view: None,
            disputing_broker: None,
            has_reached_several_brokers: false,
            topic_id: None,
            cluster_id: None,
            next_offset: 0,
            result_offset: None,
            copy_offset: None,
        }
    }

    /// The settings of its connection.
    pub const fn mirror(&self) -> &MirrorConfig {
        &self.mirror
    }

    /// The id of the cluster that it has reached last.
    pub fn cluster_id(&self) -> Option<&str> {
        self.cluster_id.as_deref()
    }

    /// Uses other settings for the connection from now on.
    pub fn set_mirror(&mut self, mirror: &MirrorConfig) {
        if self.mirror.bootstrap != mirror.bootstrap {
            // It may be another centre, even if neither has ids.
            (self.topic_id, self.disputing_broker, self.address) = (None, None, None);
            self.has_reached_several_brokers = false;
        }
        if self.mirror != *mirror {
            (self.mirror, self.connection) = (mirror.clone(), None);
        }
    }

    /// The operations that this login may perform on other topics, as the bits of KIP-430, after a
    /// successful [`Self::read`]. A topic is left out if the centre does not say.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn authorized_operations(
        &mut self,
        names: &[String],
    ) -> Result<BTreeMap<String, i32>, Problem> {
        let mut connection = self.connection.take().ok_or_else(|| self.incomplete())?;
        let mut request = metadata::request(Some(names), false);
        request.include_topic_authorized_operations = true;
        let frame = connection.call(&request)?;
        let mut operations = BTreeMap::new();
        for topic in frame.decode::<MetadataResponse<'_>>()?.topics {
            let name = topic.name.as_deref().unwrap_or_default().to_owned();
            if topic.error_code == ErrorCode::TopicAuthorizationFailed {
                operations.insert(name, 0);
            } else if topic.error_code.is_none() && topic.topic_authorized_operations > 0 {
                operations.insert(name, topic.topic_authorized_operations);
            }
        }
        self.connection = Some(connection);
        Ok(operations)
    }

    /// A client for another topic of the same centre, after a successful [`Self::read`]. `None` if
    /// that topic does not exist, or this login may not see it.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn find_other(&mut self, name: String) -> Result<Option<Self>, Problem> {
        let mut connection = self.connection.take().ok_or_else(|| self.incomplete())?;
        let names = std::slice::from_ref(&name);
        let frame = connection.call(&metadata::request(Some(names), false))?;
        let response: MetadataResponse<'_> = frame.decode()?;
        let topic = response.topics.first().ok_or_else(|| self.incomplete())?;
        let absent = [
            ErrorCode::UnknownTopicOrPartition,
            ErrorCode::TopicAuthorizationFailed,
        ];
        let exists = !absent.contains(&topic.error_code);
        self.connection = Some(connection);
        Ok(exists.then(|| Self::new(name, self.mirror.clone(), self.meter.clone())))
    }

    /// Makes the next read log in again.
    pub fn disconnect(&mut self) {
        self.connection = None;
    }

    /// Makes the next read begin at the start of the topic.
    pub fn rewind(&mut self) {
        self.topic_id = None;
        self.disconnect();
    }

    /// Gives the inbox all records up to the present end of the topic.
    ///
    /// # Errors
    /// The centre cannot be reached, or refuses.
    pub fn read(&mut self, inbox: &mut Inbox) -> Result<(), Problem> {
        self.follow_known_brokers();
        // A kept connection may have been closed, or its broker may no longer lead the topic.
        if let Some(connection) = self.connection.take()
            && self.read_to_end(connection, inbox).is_ok()
        {
            return Ok(());
        }
        match self.connect_and_read(inbox) {
            Err(_) if self.disputing_broker.is_some() => self.connect_and_read(inbox),
            result => result,
        }
    }

    /// Creates and reads the topic, if the last [`Self::read`] has not found it.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn create_if_missing(&mut self, inbox: &mut Inbox) -> Result<(), Problem> {
        if self.topic_id.is_some() {
            return Ok(());
        }
        let mut connection = self.connection.take().ok_or_else(|| self.incomplete())?;
        let code = create::<Problem>(&self.name, PRODUCE_TIMEOUT_MS, |request| {
            let frame = connection.call(request)?;
            let response: CreateTopicsResponse<'_> = frame.decode()?;
            let topic = response.topics.first().ok_or_else(|| self.incomplete())?;
            Ok(topic.error_code)
        })?;
        self.check(code)?;
        for _ in 0..CREATION_READS_MAX {
            std::thread::sleep(CREATION_PAUSE);
            if self.read(inbox).is_ok() && self.topic_id.is_some() {
                return Ok(());
            }
        }
        Err(self.problem("it was created, but cannot be read yet"))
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

    /// Connects and reads to the end, from the start if the topic is another one.
    fn connect_and_read(&mut self, inbox: &mut Inbox) -> Result<(), Problem> {
        let (connection, view) = self.connect_to_leader()?;
        let is_same_cluster = view.cluster_id == self.cluster_id;
        let has_changed = !is_same_cluster || view.topic_id != self.topic_id;
        if has_changed && is_same_cluster && self.topic_id.is_some() {
            self.confirm_loss()?;
        } else if has_changed {
            // A new gateway must not miss the orders that an isolated broker lacks.
            self.confirm_view(Silence::Confirms)?;
        }
        if has_changed || view.topic_id.is_none() {
            (self.topic_id, self.cluster_id) = (view.topic_id, view.cluster_id);
            self.restart_at(0, inbox);
        }
        self.read_to_end(connection, inbox)
    }

    fn security(&self) -> Result<Security, Problem> {
        Security::load(&self.mirror)
            .map_err(|error| Problem::new(error.to_string(), "correct the file"))
    }

    fn open(&self, address: &HostPort, security: &Security) -> Result<Connection, Problem> {
        Connection::open_as(CLIENT_ID, address, security, &self.meter)
    }

    /// Connects to the leader, or to the controller while the topic does not exist.
    fn connect_to_leader(&mut self) -> Result<(Connection, View), Problem> {
        let security = self.security()?;
        let disputing_broker = self.disputing_broker.take();
        let (address, connection, frame) = match disputing_broker {
            Some(address) => self.ask_broker(address, &security)?,
            None => self.ask_any_broker(&security)?,
        };
        let response: MetadataResponse<'_> = frame.decode()?;
        let (topic_id, node) = self.find_leader(&response)?;
        let view = View::of(&address, &response, self.partition);
        let view = view.ok_or_else(|| self.incomplete())?;
        let broker = (response.brokers.iter()).find(|broker| Some(broker.node_id) == node);
        let wanted = broker.map(|broker| HostPort {
            host: broker.host.to_string(),
            port: u16::try_from(broker.port).unwrap_or(0),
        });
        let (address, connection) = match wanted {
            Some(wanted) if wanted != address => match self.open(&wanted, &security) {
                Ok(opened) => (wanted, opened),
                // Any broker can say that the topic is still missing.
                Err(_) if topic_id.is_none() => (address, connection),
                Err(problem) => return Err(problem),
            },
            Some(_) | None => (address, connection),
        };
        self.has_reached_several_brokers |=
            self.address.as_ref().is_some_and(|last| *last != address);
        (self.address, self.view) = (Some(address), Some(view.clone()));
        Ok((connection, view))
    }

    /// A broker that is cut off from its cluster returns no records and no error. The others stop
    /// listing it, which the mirror sees at no cost to this client.
    fn follow_known_brokers(&mut self) {
        let known = known_brokers::get(&self.mirror);
        if known != self.known {
            self.known = known;
            if self.has_unlisted_broker() {
                self.disconnect();
            }
        }
    }

    fn has_unlisted_broker(&self) -> bool {
        let pair = self.known.as_ref().zip(self.address.as_ref());
        pair.is_some_and(|(known, address)| {
            !(known.addresses.iter()).any(|listed| host_port(listed) == *address)
        })
    }

    /// The addresses to ask: `bootstrap` before the known brokers, unless it may lead to the broker
    /// that is no longer listed.
    fn seeds(&self) -> Vec<&Address> {
        let known = self.known.iter().flat_map(|known| &known.addresses);
        let first = known.clone().filter(|_| self.has_unlisted_broker());
        let mut seeds = Vec::new();
        for address in first.chain(&self.mirror.bootstrap).chain(known) {
            if !seeds.contains(&address) {
                seeds.push(address);
            }
        }
        seeds
    }

    /// Requests the topic's metadata.
    fn ask_broker(
        &self,
        address: HostPort,
        security: &Security,
    ) -> Result<(HostPort, Connection, Frame), Problem> {
        let mut connection = self.open(&address, security)?;
        let names = std::slice::from_ref(&self.name);
        let frame = connection.call(&metadata::request(Some(names), false))?;
        Ok((address, connection, frame))
    }

    /// Requests the topic's metadata from the first broker of the centre that knows its leader.
    /// One that is cut off from its cluster may respond without it.
    fn ask_any_broker(
        &self,
        security: &Security,
    ) -> Result<(HostPort, Connection, Frame), Problem> {
        let ask = |seed: &Address| {
            let (address, connection, frame) = self.ask_broker(host_port(seed), security)?;
            let response: MetadataResponse<'_> = frame.decode()?;
            let cluster_id = response.cluster_id.as_deref().unwrap_or_default();
            let is_centre = self.mirror.bootstrap.contains(seed)
                || (self.known.as_ref()).is_some_and(|known| known.cluster_id == cluster_id);
            if !is_centre || response.brokers.is_empty() {
                return Err(self.problem(&format!("{seed} lists no brokers of the centre")));
            }
            if let Ok((Some(_), leader)) = self.find_leader(&response)
                && !(response.brokers.iter()).any(|broker| Some(broker.node_id) == leader)
            {
                return Err(self.problem("it has no leader"));
            }
            drop(response);
            Ok((address, connection, frame))
        };
        let mut reported = None;
        for seed in self.seeds() {
            match ask(seed) {
                Ok(answered) => return Ok(answered),
                // A refused login says more than another address that is down.
                Err(problem) if problem.kind == ProblemKind::LoginRefused => {
                    reported = Some(problem)
                }
                Err(problem) => reported = reported.or(Some(problem)),
            }
            // The other brokers would refuse it too, and each attempt costs a handshake.
            let is_refused = (reported.as_ref())
                .is_some_and(|problem| problem.kind == ProblemKind::LoginRefused);
            if is_refused && self.mirror.bootstrap.last() == Some(seed) {
                break;
            }
        }
        Err(reported.unwrap_or_else(|| self.incomplete()))
    }

    /// The id of the topic and its leader, or else the node that can create it.
    fn find_leader(
        &self,
        response: &MetadataResponse<'_>,
    ) -> Result<(Option<Uuid>, Option<i32>), Problem> {
        let listed = response.topics.first().ok_or_else(|| self.incomplete())?;
        let topic = topic_of(listed);
        if topic.error == ErrorCode::UnknownTopicOrPartition {
            return Ok((None, response.controller_id));
        }
        self.check(topic.error)?;
        let leader = topic
            .partition(self.partition)
            .and_then(|partition| partition.leader);
        Ok((Some(listed.topic_id), leader))
    }

    fn restart_at(&mut self, offset: i64, inbox: &mut Inbox) {
        self.next_offset = offset;
        (self.result_offset, self.copy_offset) = (None, None);
        inbox.handle_topic_reset();
        inbox.handle_log_start(offset);
    }

    /// Reads to the end, and keeps the connection if that succeeds.
    fn read_to_end(
        &mut self,
        mut connection: Connection,
        inbox: &mut Inbox,
    ) -> Result<(), Problem> {
        let mut end = i64::MAX;
        let mut has_restarted = false;
        while self.next_offset < end {
            let offset = self.next_offset;
            let frame = self.fetch(&mut connection, inbox)?;
            let response: FetchResponse<'_> = frame.decode()?;
            let partition = response.first_partition();
            // A topic that is not compacted loses the order in force and the copy, which are then
            // written again.
            let oldest_needed = self.result_offset.into_iter().chain(self.copy_offset).min();
            let has_expired = partition
                .zip(oldest_needed)
                .is_some_and(|(partition, needed)| partition.log_start_offset > needed);
            let outcome = FetchOutcome::of_single(&response, offset);
            let is_out_of_range = outcome == FetchOutcome::Refused(ErrorCode::OffsetOutOfRange);
            if (has_expired || is_out_of_range) && !has_restarted && self.topic_id.is_some() {
                has_restarted = true;
                let start = self.log_start(&mut connection)?;
                if is_out_of_range && start <= offset {
                    // The log ends before the position.
                    self.confirm_loss()?;
                }
                self.restart_at(start, inbox);
                continue;
            }
            if let Some(partition) = partition {
                inbox.handle_log_start(partition.log_start_offset);
            }
            match outcome {
                FetchOutcome::Refused(ErrorCode::UnknownTopicOrPartition)
                    if self.topic_id.is_none() =>
                {
                    break;
                }
                FetchOutcome::Refused(code) => return self.check(code),
                FetchOutcome::Withheld => {
                    return Err(self.problem("the centre returns no records; it may be throttling"));
                }
                _ if self.topic_id.is_none() => {
                    return Err(self.problem("it has just been created"));
                }
                FetchOutcome::End => break,
                FetchOutcome::Records(batches) => self.take_batches(&batches, inbox),
            }
            if self.next_offset == offset {
                return Err(self.problem("the centre returns no whole batch"));
            }
            // A writer that never stops does not keep the inbox from its orders.
            if let Some(partition) = partition.filter(|partition| partition.high_watermark > offset)
            {
                end = end.min(partition.high_watermark);
            }
        }
        self.connection = Some(connection);
        Ok(())
    }

    /// Fetches at the position, and a few more times while the records are withheld.
    fn fetch(&mut self, connection: &mut Connection, inbox: &mut Inbox) -> Result<Frame, Problem> {
        let version = match self.topic_id.is_some_and(|id| !id.is_zero()) {
            true => FETCH_BY_ID_VERSION,
            false => NAMED_VERSION,
        };
        let mut max_wait_ms = 0;
        let mut withheld_count = 0;
        loop {
            let request = self.fetch_request(max_wait_ms, FETCH_BYTES);
            let Some(frame) = connection.call_unless_too_large(version, &request)? else {
                self.next_offset += 1;
                inbox.handle_rejected(Rejection::Oversized);
                return Err(self.problem("skipped a record that is too large to fetch"));
            };
            let response: FetchResponse<'_> = frame.decode()?;
            let is_withheld =
                FetchOutcome::of_single(&response, self.next_offset) == FetchOutcome::Withheld;
            let throttle_ms = response.throttle_time_ms.clamp(0, WITHHELD_WAIT_MS);
            drop(response);
            if !is_withheld || withheld_count == WITHHELD_FETCHES_MAX {
                return Ok(frame);
            }
            withheld_count += 1;
            std::thread::sleep(Duration::from_millis(throttle_ms.unsigned_abs().into()));
            if throttle_ms == 0 {
                // The records may be in an object store.
                max_wait_ms = WITHHELD_WAIT_MS;
            }
        }
    }

    fn fetch_request(&self, max_wait_ms: i32, max_bytes: i32) -> FetchRequest<'_> {
        FetchRequest {
            max_wait_ms,
            min_bytes: i32::from(max_wait_ms > 0),
            max_bytes,
            topics: vec![FetchTopic {
                topic: self.name.as_str().into(),
                topic_id: self.topic_id.unwrap_or_default(),
                partitions: vec![FetchPartition {
                    partition: self.partition,
                    fetch_offset: self.next_offset,
                    partition_max_bytes: max_bytes,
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

    fn take_records(
        &mut self,
        batch: &BatchView<'_>,
        inbox: &mut Inbox,
    ) -> Result<(), BatchReadError> {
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
            if record.key == Some(Slot::Settings.result_key().as_bytes()) {
                self.result_offset = Some(record.offset);
            }
            if record.key == Some(fleet::copy::RECORD_KEY.as_bytes()) {
                self.copy_offset = Some(record.offset);
            }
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
        if code.is_none() {
            return Ok(());
        }
        let mut problem = self.problem(code.name());
        if code == ErrorCode::TopicAuthorizationFailed {
            problem.is_denied = true;
            problem.advice = DENIAL_ADVICE.to_owned();
        }
        Err(problem)
    }

    fn incomplete(&self) -> Problem {
        self.problem("the centre's response omits it")
    }

    fn problem(&self, reason: &str) -> Problem {
        Problem::new(
            format!("topic {}: {reason}", self.name),
            "check that topic and its leader at the centre",
        )
    }
}
