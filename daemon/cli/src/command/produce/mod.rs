//! `sluice produce`: standard input to a topic.
//!
//! What it is        arguments; a thread that reads records, and a loop that collects what has
//!                   been read into rounds: a line at a terminal is sent at once, a pipe in
//!                   batches.

pub(super) mod encoding;
pub(super) mod input;
mod json;

use std::io::{self, BufWriter, ErrorKind, IsTerminal, Write};
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use daemon_client::input_queue::{FlushingInput, Packed, Receiver, Sender, queue};
use daemon_client::limits::{LINGER, REQUEST_TIMEOUT, ROUND_CACHE_BYTES_MAX};
use daemon_client::produce::{ProduceOptions, Produced, Producer, Room, batch_bytes_max};
use daemon_client::{ClientError, Cluster};
use daemon_console::terminal;
use daemon_console::terminal::complain;
use daemon_runtime::sys::cached_system::review_cached_blocks;
use kafka_lite::partitioner::{Sticky, partition_of};
use kafka_lite::record_batch::{Compression, RecordHeader};
use serde_json::json;

use self::input::{Header, InputFormat, InputReader, InputRecord};
use super::client::{
    BrokerOptions, CommandError, key_value, no_partition, partition_number, topic_name,
};
use super::output::Format;
use super::progress::Progress;
use super::time::now_ms;

/// Bytes of standard input that are read at once.
const INPUT_BUFFER_BYTES: usize = 256 * 1024;

const HELP: &str = "\
Formats (-f): fields with text between them; the text after the last field ends a record.
  %v               value (also %s)
  %k               key
  %h               headers as name=value,name=value
  %p               partition
  \\n \\t \\r \\0 \\\\ \\xNN %%
  json             what `sluice consume` prints: key, value, headers, timestamp and partition

Lines of text may have a byte order mark, CRLF line ends, or be UTF-16; they are sent as UTF-8.

Records with a key go to the partition that Kafka's own clients choose for it (murmur2); others to
one partition after another, a batch at a time.

Examples:
  echo hello | sluice produce orders
  echo 'customer-1 paid' | sluice produce orders -f '%k %v\\n'
  sluice produce orders -k customer-1 -H source=till-3 -z zstd < lines.txt
  echo 'customer-1,' | sluice produce state -f '%k,%v\\n' --tombstone
  sluice consume orders -e | sluice produce orders-copy -f json";

/// Codecs as Kafka names them.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Codec {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

/// Arguments of `sluice produce`.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct ProduceArguments {
    /// Topic to write to
    #[arg(value_name = "TOPIC", value_parser = topic_name)]
    topic: String,
    /// Input format, see below
    #[arg(short, long, default_value = "%v\\n", value_parser = InputFormat::parse)]
    format: InputFormat,
    /// Key for records that have none
    #[arg(short, long)]
    key: Option<String>,
    /// A header for every record; can be repeated
    #[arg(short = 'H', long = "header", value_name = "NAME=VALUE", value_parser = key_value)]
    headers: Vec<(String, String)>,
    /// Partition for records that have none; with -f json, for all records
    #[arg(
        short,
        long,
        allow_negative_numbers = true,
        value_parser = partition_number
    )]
    partition: Option<i32>,
    /// Compression codec
    #[arg(short = 'z', long, alias = "compression-codec", value_enum, default_value_t = Codec::None)]
    compression: Codec,
    /// Acknowledgements to wait for: all in-sync replicas (all, -1), the leader (1), none (0)
    #[arg(
        long,
        default_value = "all",
        allow_hyphen_values = true,
        value_parser = parse_acks
    )]
    acks: i16,
    /// An empty value is null: on a compacted topic it deletes the key
    #[arg(short = 'Z', long)]
    tombstone: bool,
    /// Send the bytes unchanged: keep a byte order mark, UTF-16 and carriage returns
    #[arg(long)]
    raw: bool,
    /// Print nothing for records that are stored
    #[arg(short, long)]
    quiet: bool,
    /// Output format of the partition and offset of each record
    #[arg(long, value_enum, default_value_t = Format::Text)]
    output: Format,
    #[command(flatten)]
    brokers: BrokerOptions,
}

impl ProduceArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let mut cluster = self.brokers.connect()?;
        let topic = cluster.topic(&self.topic, true)?;
        let options = ProduceOptions {
            acks: self.acks,
            compression: self.compression.into(),
            batch_bytes_max: batch_bytes_max(&mut cluster, &self.topic)?,
            timeout: REQUEST_TIMEOUT,
        };
        let mut rounds = Rounds {
            arguments: self,
            producer: Producer::new(&mut cluster, topic, options)?,
            sticky: Sticky::new(u32::try_from(now_ms() & 0xffff).unwrap_or(0)),
            // The text format has only numbers, so there is nothing to escape.
            out: BufWriter::new(terminal::stdout().unless(matches!(self.output, Format::Text))),
            is_quiet: self.quiet,
            // What is typed has its echo.
            progress: Progress::new(!self.quiet && !io::stdin().is_terminal()),
            number: 0,
            has_reassigned: false,
        };
        let (sender, mut receiver) = queue();
        let (format, is_raw) = (self.format.clone(), self.raw);
        std::thread::Builder::new()
            .name("input".to_owned())
            .spawn(move || {
                read_input(&format, is_raw, &sender);
                sender.flush();
            })?;
        // Each round needs the same large buffers as the one before it.
        review_cached_blocks(Duration::ZERO, ROUND_CACHE_BYTES_MAX);
        let outcome = rounds.run(&mut receiver, &mut cluster);
        review_cached_blocks(Duration::ZERO, 0);
        outcome
    }
}

/// A record, or why the input ends.
type Input = Result<QueuedRecord, String>;

/// An [`InputRecord`] in the queue.
struct QueuedRecord {
    /// In the input, from 1.
    number: u64,
    key: Option<Packed>,
    value: Option<Packed>,
    headers: Vec<Header>,
    partition: Option<i32>,
    timestamp: Option<i64>,
}

/// Sends records until the input ends; the receiver may go away first.
fn read_input(format: &InputFormat, is_raw: bool, sender: &Sender<Input>) {
    let source = FlushingInput {
        source: io::stdin(),
        sender,
    };
    let source = io::BufReader::with_capacity(INPUT_BUFFER_BYTES, source);
    let source = match format.has_lines() && !is_raw {
        true => encoding::as_utf8(source),
        false => Ok((Box::new(source) as Box<dyn io::BufRead + '_>, None)),
    };
    let (source, notice) = match source {
        Ok(converted) => converted,
        Err(error) => {
            sender.send(Err(format!("failed to read standard input: {error}")), 0);
            return;
        }
    };
    notice.into_iter().for_each(complain);
    let mut reader = InputReader::new(format, source, is_raw);
    let mut shown = 0;
    while let Some(record) = reader.read().transpose() {
        let timestamp = record.as_ref().ok().and_then(|record| record.timestamp);
        if timestamp.is_some_and(|ms| (1_000_000_000..10_000_000_000).contains(&ms)) {
            reader.notify("`timestamp` is read as ms since 1970, but looks like seconds");
        }
        reader.notices.iter().skip(shown).for_each(complain);
        shown = reader.notices.len();
        let is_last = record.is_err();
        let bytes = record.as_ref().map_or(0, InputRecord::size_bytes);
        let queued = record.map(|record| QueuedRecord {
            number: reader.number(),
            key: record.key.map(|key| sender.pack(key)),
            value: record.value.map(|value| sender.pack(value)),
            headers: record.headers,
            partition: record.partition,
            timestamp: record.timestamp,
        });
        if !sender.send(queued, bytes) || is_last {
            return;
        }
    }
}

/// Collects records into rounds and says where they went.
struct Rounds<'a> {
    arguments: &'a ProduceArguments,
    producer: Producer,
    sticky: Sticky,
    out: BufWriter<terminal::Stdout>,
    /// Nobody wants to know, or nobody listens any more.
    is_quiet: bool,
    progress: Progress,
    /// Of the record that was read last, from 1.
    number: u64,
    /// A record of JSON input named a partition that the topic lacks, and that was reported.
    has_reassigned: bool,
}

impl Rounds<'_> {
    fn run(
        &mut self,
        records: &mut Receiver<Input>,
        cluster: &mut Cluster,
    ) -> Result<(), CommandError> {
        while let Some(first) = records.receive() {
            let deadline = Instant::now() + LINGER;
            let mut next = Some(first);
            let mut failure = None;
            while let Some(record) = next.take() {
                let record = record.map_err(|reason| ClientError::Other(reason).into());
                match record.and_then(|record| self.append(&record, records, cluster)) {
                    Ok(Room::Taken) => next = records.receive_before(deadline),
                    Ok(Room::Full) => {}
                    Err(error) => failure = Some(error),
                }
            }
            // The records before a bad one are good.
            self.send(cluster)?;
            if let Some(error) = failure {
                return Err(error);
            }
        }
        Ok(())
    }

    fn append(
        &mut self,
        record: &QueuedRecord,
        records: &Receiver<Input>,
        cluster: &mut Cluster,
    ) -> Result<Room, CommandError> {
        self.number = record.number;
        let arguments = self.arguments;
        let fallback = arguments.key.as_deref().map(str::as_bytes);
        let key = record
            .key
            .as_ref()
            .map(|key| records.unpack(key))
            .or(fallback);
        let value = record.value.as_ref().map(|value| records.unpack(value));
        let value = value.filter(|value| !(arguments.tombstone && value.is_empty()));
        let own_partition = self.own_partition(record);
        let partition = self.partition(own_partition, key)?;
        let own = record.headers.iter();
        let own = own.map(|(name, value)| (name.as_slice(), value.as_deref()));
        let all = arguments.headers.iter();
        let all = all.map(|(name, value)| (name.as_bytes(), Some(value.as_bytes())));
        let headers = all
            .chain(own)
            .map(|(key, value)| RecordHeader { key, value });
        let headers: Vec<RecordHeader<'_>> = headers.collect();
        let payload = (key, value);
        let bytes = key.map_or(0, <[u8]>::len) + value.map_or(0, <[u8]>::len);
        self.progress.advance(1, u64::try_from(bytes).unwrap_or(0));
        if self.producer.would_overflow(partition, payload, &headers) {
            self.send(cluster)?;
        }
        Ok(self.producer.append(
            partition,
            record.timestamp.unwrap_or_else(now_ms),
            payload,
            &headers,
        )?)
    }

    /// The partition that a record asks for. In JSON it is where the record came from, and the
    /// topic that it is copied to may have fewer.
    fn own_partition(&mut self, record: &QueuedRecord) -> Option<i32> {
        let partition = record.partition?;
        if !self.arguments.format.is_json() {
            return Some(partition);
        }
        if self.arguments.partition.is_some() {
            return None;
        }
        let missing = no_partition(self.producer.topic(), &[partition]);
        let Some(missing) = missing else {
            return Some(partition);
        };
        if !std::mem::replace(&mut self.has_reassigned, true) {
            complain(format_args!(
                "{missing}; such records are partitioned by key"
            ));
        }
        None
    }

    fn partition(&self, own: Option<i32>, key: Option<&[u8]>) -> Result<i32, CommandError> {
        let count = self.producer.topic().partition_count();
        let named = own.or(self.arguments.partition);
        if let Some(partition) = named {
            return match no_partition(self.producer.topic(), &[partition]) {
                Some(missing) if own.is_some() => {
                    let text = format!("input record {}: {missing}", self.number);
                    Err(ClientError::Other(text).into())
                }
                Some(missing) => Err(missing),
                None => Ok(partition),
            };
        }
        Ok(key.map_or_else(
            || self.sticky.partition(count),
            |key| partition_of(key, count),
        ))
    }

    fn send(&mut self, cluster: &mut Cluster) -> Result<(), CommandError> {
        self.sticky.advance();
        let produced = self.producer.send(cluster)?;
        if self.is_quiet {
            return Ok(());
        }
        let mut shown = produced.iter().try_for_each(|one| self.show(one));
        shown = shown.and_then(|()| self.out.flush());
        match shown {
            // The records are the work: it is finished whoever stops listening.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => self.is_quiet = true,
            other => other?,
        }
        Ok(())
    }

    fn show(&mut self, produced: &Produced) -> io::Result<()> {
        let Produced {
            partition,
            offset,
            timestamp,
        } = produced;
        match (self.arguments.output, offset) {
            (Format::Json, _) => {
                let line = json!({
                    "topic": self.arguments.topic,
                    "partition": partition,
                    "offset": offset,
                    "timestamp": timestamp,
                });
                writeln!(self.out, "{line}")
            }
            (Format::Text, Some(offset)) => writeln!(
                self.out,
                "Produced to partition {partition} at offset {offset} with timestamp {timestamp}."
            ),
            (Format::Text, None) => writeln!(
                self.out,
                "Sent to partition {partition} with timestamp {timestamp}, not acknowledged."
            ),
        }
    }
}

impl From<Codec> for Compression {
    fn from(codec: Codec) -> Self {
        match codec {
            Codec::None => Self::None,
            Codec::Gzip => Self::Gzip,
            Codec::Snappy => Self::Snappy,
            Codec::Lz4 => Self::Lz4,
            Codec::Zstd => Self::Zstd,
        }
    }
}

fn parse_acks(text: &str) -> Result<i16, String> {
    match daemon_config::value::clean(text)
        .to_ascii_lowercase()
        .as_str()
    {
        "all" | "-1" => Ok(-1),
        "1" => Ok(1),
        "0" => Ok(0),
        _ => Err("expected all, 1 or 0".to_owned()),
    }
}
