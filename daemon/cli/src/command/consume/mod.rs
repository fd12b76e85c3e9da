//! `sluice consume`: records of topics on standard output.
//!
//! What it is        arguments, the loop over fetches, and the three ways to end: enough records,
//!                   the end of what was asked for, or a signal.

mod csv;
mod format;
mod group;
mod json;
mod key;
mod range;
mod writer;

use std::collections::BTreeMap;
use std::io;
use std::time::Instant;

use clap::{Args, ValueEnum};
use daemon_client::Cluster;
use daemon_client::fetch::{Delivery, Fetcher, Position, Verdict};
use daemon_client::isolation::Isolation;
use daemon_client::limits::METADATA_INTERVAL;
use daemon_client::offsets::TopicPartition;
use daemon_console::terminal::{complain, has_raw_records};
use kafka_lite::record_batch::Record;
use mqtt_wire::filter::selects_key;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use self::format::RecordFormat;
pub(super) use self::format::write_record_json;
use self::group::GroupReader;
pub(super) use self::key::warn_of_pattern;
use self::range::{GivenRange, OffsetRange, StartAt};
use self::writer::Writer;
use super::client::{BrokerOptions, CommandError, no_partition, partition_number, topic_name};
use super::interrupt::Interrupt;
use super::progress::Progress;
use super::schema::{Decoder, RegistryOptions};
use super::time::now_ms;

const HELP: &str = "\
Offsets (-o START[:STOP]):
  start, end       the oldest record (also earliest); only new records (also latest)
  N                the record with offset N
  +N, -N           N records after the oldest; the last N records of each partition.
                   N counts offsets: each commit or abort of a transaction takes one
  @TIME            the first record at or after a time: seconds, ms, µs or ns since 1970,
                   2026-11-23 (UTC), 2026-11-23T10:00:00Z, or before now: @-1h30m
  :end :N :@TIME   stop before the current end, an offset, a time. A partition that has
                   not reached N stops at its current end, unless START is `end`. Without
                   -g, a STOP time skips the MQTT messages outside the times, and reads on

Formats (-f):
  json             one object per line; bytes that are not UTF-8 are in key_base64, value_base64
  %t %p %o         topic, partition, offset
  %k %v %h         key, value (also %s), headers as name=value,name=value
  %K %V %H         length of key, length of value (also %S), number of headers
  %d               timestamp in ms (also %T), %d{rfc3339}
  %e %i %[ %]      leader epoch, number of the record, first offset, high watermark
  %k{hex} %v{base64} %v{json}
  \\n \\t \\r \\0 \\\\ \\xNN %%

Examples:
  sluice consume orders
  sluice consume orders -o start:end -f '%k\\t%v\\n'
  sluice consume orders -o -10 -e
  sluice consume orders -o @-1h -n 1 -p 0
  sluice consume orders -g billing
  sluice consume mqtt --key plant/boiler -o @-12h:@-4h --output csv > night.csv
  sluice consume orders --decode -f '%v\\n'

With -g, reading resumes at the group's committed offsets; -o applies to partitions without one.
Take a few records with -n: what a reader such as `head` leaves in the pipe is not committed.
Without -e or a STOP, reading continues until Ctrl-C.";

/// The values of `--output`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Output {
    /// One object per line
    Json,
    /// The stored records as a table, with a column for each member of their JSON values
    Csv,
}

/// Arguments of `sluice consume`.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
#[expect(clippy::struct_excessive_bools, reason = "they are flags")]
pub struct ConsumeArguments {
    /// Topics to read
    #[arg(required = true, value_name = "TOPIC", value_delimiter = ',', value_parser = topic_name)]
    topics: Vec<String>,
    /// Output format of a record, see below
    #[arg(short, long, default_value = "json", value_parser = RecordFormat::parse)]
    format: RecordFormat,
    /// Output format, instead of -f
    #[arg(long, value_enum, ignore_case = true, conflicts_with = "format")]
    output: Option<Output>,
    /// Only records with this key, which for MQTT messages is their topic by default; an MQTT
    /// filter such as plant/# selects several
    #[arg(short, long, conflicts_with = "group")]
    key: Option<String>,
    /// Do not escape control characters of records on a terminal
    #[arg(long)]
    raw: bool,
    /// Where to start and to stop, see below
    #[arg(
        short,
        long,
        value_name = "START[:STOP]",
        default_value = "start",
        allow_hyphen_values = true,
        value_parser = GivenRange::parse
    )]
    offset: GivenRange,
    /// Kafka's flag for what is the default here
    #[arg(long = "from-beginning", hide = true, conflicts_with = "offset")]
    _from_beginning: bool,
    /// Exit after this many records
    #[arg(
        short,
        long,
        alias = "max-messages",
        value_name = "COUNT",
        allow_negative_numbers = true,
        value_parser = |text: &str| daemon_config::value::number(text, 0, u64::MAX)
    )]
    num: Option<u64>,
    /// Only these partitions, comma separated
    #[arg(
        short,
        long,
        value_name = "PARTITION",
        value_delimiter = ',',
        allow_negative_numbers = true,
        alias = "partition",
        value_parser = partition_number
    )]
    partitions: Vec<i32>,
    /// Exit at the end of all partitions
    #[arg(short, long)]
    exit: bool,
    /// Which records of transactions to read
    #[arg(long, alias = "isolation-level", value_enum, default_value_t = Isolation::Committed)]
    isolation: Isolation,
    /// Share the partitions with other consumers of this group, and commit what was printed
    #[arg(short, long, conflicts_with = "partitions")]
    group: Option<String>,
    /// Show keys and values that begin with a schema id as JSON
    #[arg(long)]
    decode: bool,
    #[command(flatten)]
    registry: RegistryOptions,
    #[command(flatten)]
    brokers: BrokerOptions,
}

impl ConsumeArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        if self.output == Some(Output::Csv) {
            let conflict = "--output csv cannot be used with --group; choose the records with -o";
            return match self.group {
                Some(_) => Err(CommandError::Usage(conflict.to_owned())),
                None => csv::export(self),
            };
        }
        if let Some(wanted) = &self.key {
            warn_of_pattern(wanted);
        }
        let interrupt = Interrupt::watch()?;
        let mut cluster = self.brokers.connect()?;
        let mut printer = Printer::new(self, &interrupt);
        if self.num == Some(0) {
            return Ok(());
        }
        let mut fetcher = Fetcher::new(self.exit).with_isolation(self.isolation);
        let mut partitions = self.wanted_partitions(&mut cluster)?;
        if let Some(group) = &self.group {
            let mut member = GroupReader::new(group, self, &interrupt);
            return member.run(&mut cluster, &mut fetcher, &mut printer);
        }
        let positions = self
            .offset
            .range
            .positions(&mut cluster, &partitions, self.isolation)?;
        report_if_above_the_end(&positions);
        fetcher.assign(positions);
        let mut counted_at = Instant::now();
        while !fetcher.is_done() && !interrupt.is_raised() {
            let verdict = printer.print(&mut fetcher, &mut cluster, None)?;
            if verdict == Verdict::Enough {
                break;
            }
            if counted_at.elapsed() >= METADATA_INTERVAL {
                counted_at = Instant::now();
                self.read_added(&mut cluster, &mut fetcher, &mut partitions)?;
            }
        }
        if self.key.is_some() && printer.printed == 0 {
            complain(key::NO_MATCH);
        }
        Ok(())
    }

    /// Begins to read partitions that a topic has got since, from their start.
    fn read_added(
        &self,
        cluster: &mut Cluster,
        fetcher: &mut Fetcher,
        known: &mut Vec<TopicPartition>,
    ) -> Result<(), CommandError> {
        // What is wrong with a topic, the next fetch tells when it lasts.
        let mut added = self.wanted_partitions(cluster).unwrap_or_default();
        added.retain(|one| !known.contains(one));
        if !added.is_empty() && !self.exit {
            let start = StartAt::Start;
            let range = OffsetRange {
                start,
                ..self.offset.range
            };
            fetcher.add(range.positions(cluster, &added, self.isolation)?);
            known.extend(added);
        }
        Ok(())
    }

    /// All partitions of the topics, or those that were named.
    fn wanted_partitions(
        &self,
        cluster: &mut Cluster,
    ) -> Result<Vec<TopicPartition>, CommandError> {
        let mut wanted = Vec::new();
        for name in &self.topics {
            let topic = cluster.topic(name, false)?;
            if let Some(missing) = no_partition(&topic, &self.partitions) {
                return Err(missing);
            }
            let ids = topic.partitions.iter().map(|partition| partition.id);
            let ids = ids.filter(|id| self.partitions.is_empty() || self.partitions.contains(id));
            wanted.extend(ids.map(|id| TopicPartition::new(name, id)));
        }
        Ok(wanted)
    }
}

/// Says why nothing comes, when every partition ends before the first offset that is wanted.
fn report_if_above_the_end(positions: &BTreeMap<TopicPartition, Position>) {
    let is_above = |position: &Position| position.first_wanted > position.next;
    let Some((partition, position)) = positions.first_key_value() else {
        return;
    };
    if positions.values().all(is_above) {
        complain(format_args!(
            "{partition}: ends at offset {}, there is nothing from offset {} on yet",
            position.next, position.first_wanted
        ));
    }
}

/// Prints records and counts them.
struct Printer<'a> {
    format: &'a RecordFormat,
    key: Option<&'a str>,
    is_raw: bool,
    decoder: Option<Decoder<'a>>,
    interrupt: &'a Interrupt,
    writer: Writer,
    printed: u64,
    wanted: Option<u64>,
    /// When this is over, nothing is waited for, ms since 1970.
    stop_time: Option<i64>,
    progress: Progress,
}

impl<'a> Printer<'a> {
    fn new(arguments: &'a ConsumeArguments, interrupt: &'a Interrupt) -> Self {
        Self {
            format: &arguments.format,
            key: arguments.key.as_deref(),
            is_raw: has_raw_records(arguments.raw),
            decoder: arguments.decode.then(|| Decoder::new(&arguments.registry)),
            interrupt,
            writer: Writer::default(),
            printed: 0,
            wanted: arguments.num,
            stop_time: arguments.offset.range.stop_time(),
            progress: Progress::new(true),
        }
    }

    /// Whether the time to stop has come: what is not there yet is not waited for.
    fn is_time_over(&self) -> bool {
        self.stop_time.is_some_and(|time| time <= now_ms())
    }

    /// Whether there are as many records as were asked for.
    fn is_enough(&self) -> bool {
        self.wanted.is_some_and(|wanted| self.printed >= wanted)
    }

    /// Fetches once and prints what came. A member of a group may stop before the end.
    fn print(
        &mut self,
        fetcher: &mut Fetcher,
        cluster: &mut Cluster,
        mut member: Option<&mut GroupReader<'_>>,
    ) -> Result<Verdict, CommandError> {
        check_reader()?;
        if self.is_time_over() {
            fetcher.end_at_high_watermark();
        }
        let verdict = fetcher.poll::<CommandError>(cluster, &mut |cluster, delivery| {
            self.add(delivery)?;
            if let Some(member) = &mut member {
                member.handle_added(delivery, self.writer.text().len());
            }
            if self.is_enough() {
                return Ok(Verdict::Enough);
            }
            if !self.writer.is_full() {
                return Ok(Verdict::More);
            }
            self.write(cluster, member.as_deref_mut())?;
            // A signal or a change of the group does not wait until a slow reader has had all.
            Ok(match self.is_called_away(member.as_deref()) {
                true => Verdict::Enough,
                false => Verdict::More,
            })
        });
        // What came before an error too.
        self.write(cluster, member)?;
        let notices = fetcher.take_notices();
        if !notices.is_empty() {
            self.progress.clear();
        }
        notices.iter().for_each(complain);
        verdict
    }

    fn add(&mut self, delivery: &Delivery<'_>) -> Result<(), CommandError> {
        with_decoded(self.decoder.as_mut(), delivery.record, |record| {
            if let Some(wanted) = self.key
                && !record.key.is_some_and(|found| selects_key(wanted, found))
            {
                return Ok(());
            }
            self.printed += 1;
            self.progress.advance(1, size_bytes(delivery.record));
            let shown = Delivery {
                record,
                ..*delivery
            };
            self.format
                .write(&shown, self.printed, self.is_raw, self.writer.text())
        })
    }

    /// Whether a signal has come, or the group waits for its member to join again: whoever has as
    /// many records as were asked for will not.
    fn is_called_away(&self, member: Option<&GroupReader<'_>>) -> bool {
        let is_member = member.is_none_or(GroupReader::is_member);
        self.interrupt.is_raised() || !is_member && !self.is_enough()
    }

    /// Writes what was added, as far as a reader that stands still lets us before we are called
    /// away. The group hears from its member however slow the reader is.
    fn write(
        &mut self,
        cluster: &mut Cluster,
        mut member: Option<&mut GroupReader<'_>>,
    ) -> Result<(), CommandError> {
        while !(self.writer.is_stuck() && self.is_called_away(member.as_deref())) {
            if let Some(member) = &mut member {
                member.handle_written(self.writer.written_bytes());
                member.report(cluster)?;
            }
            if self.writer.write_piece()? {
                break;
            }
        }
        Ok(())
    }

    /// Takes back so many records, those that stand after this position in the text.
    fn take_back(&mut self, count: usize, text_bytes: usize) {
        self.writer.text().truncate(text_bytes);
        self.printed -= u64::try_from(count).unwrap_or(0);
    }
}

/// Passes a record on, with JSON in the place of a key or value that has a schema.
fn with_decoded<T>(
    decoder: Option<&mut Decoder<'_>>,
    stored: &Record<'_>,
    take: impl FnOnce(&Record<'_>) -> io::Result<T>,
) -> Result<T, CommandError> {
    let (key, value) = match decoder {
        Some(decoder) => (
            decoder.decode(stored.key, stored.offset)?,
            decoder.decode(stored.value, stored.offset)?,
        ),
        None => (None, None),
    };
    Ok(take(&Record {
        key: key.as_ref().map(String::as_bytes).or(stored.key),
        value: value.as_ref().map(String::as_bytes).or(stored.value),
        ..*stored
    })?)
}

/// Ends when nobody reads the output any more, as `tail -f` does: the next record may be far.
fn check_reader() -> io::Result<()> {
    let output = io::stdout();
    let mut watched = [PollFd::new(&output, PollFlags::empty())];
    poll(&mut watched, Some(&Timespec::default()))?;
    match watched[0].revents().contains(PollFlags::ERR) {
        true => Err(io::ErrorKind::BrokenPipe.into()),
        false => Ok(()),
    }
}

/// Key and value.
fn size_bytes(record: &Record<'_>) -> u64 {
    let bytes = record.key.map_or(0, <[u8]>::len) + record.value.map_or(0, <[u8]>::len);
    u64::try_from(bytes).unwrap_or(0)
}
