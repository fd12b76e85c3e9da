//! `sluice consume --output csv`: both passes of [`web::csv`], one partition after the other.

use std::io::{self, BufWriter, Write};

use daemon_client::ClientError;
use daemon_config::corrected_time::CORRECTED_TIME_CONFIG;
use daemon_console::terminal;
use kafka_lite::api::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResponse,
};
use kafka_lite::record_batch::Record;
use kafka_lite::wall_clock::{CORRECTIONS_CONFIG, ClockTag, Corrections};
use web::csv::{Entry, Selection, Sheet, Span};

use super::key::NO_MATCH;
use super::range::{OffsetRange, StartAt, StopAt};
use super::{Cluster, Fetcher, Position, TopicPartition, Verdict};
use super::{CommandError, ConsumeArguments, Decoder, complain, has_raw_records, with_decoded};

const TOPIC_RESOURCE: i8 = 2;

const UNCORRECTED: &str = "times are as stored, and the centre may have corrected ones: the broker \
                           has not described its clock, which needs DescribeConfigs on the topic";

struct Reader<'a> {
    arguments: &'a ConsumeArguments,
    cluster: Cluster,
    decoder: Option<Decoder<'a>>,
    /// `None` if the broker does not return them.
    corrections: Option<Corrections>,
    /// Why the times of the records that were read may differ from the centre's.
    caveat: Option<&'static str>,
}

/// A signal ends the process at once, so that a partial file does not pass for a success.
pub(super) fn export(arguments: &ConsumeArguments) -> Result<(), CommandError> {
    let mut cluster = arguments.brokers.connect()?;
    let partitions = arguments.wanted_partitions(&mut cluster)?;
    let range = corrected_range(&mut cluster, arguments)?;
    let stop = match range.stop {
        StopAt::Offset(_) => range.stop,
        StopAt::Never | StopAt::End | StopAt::Time(_) => StopAt::End,
    };
    let corrections = describe_clock(&mut cluster, &arguments.topics, CORRECTIONS_CONFIG)
        .and_then(|text| Corrections::from_text(&text));
    let start = match (range.start_time(), &corrections) {
        (Some(time_ms), Some(known)) => StartAt::Time(known.lowest_stored_ms(time_ms)),
        _ => range.start,
    };
    let stored = OffsetRange { start, stop };
    let positions = stored.positions(&mut cluster, &partitions, arguments.isolation)?;
    let decoder = arguments.decode.then(|| Decoder::new(&arguments.registry));
    let mut reader = Reader {
        arguments,
        cluster,
        decoder,
        corrections,
        caveat: None,
    };
    let mut sheet = Sheet::new(Selection {
        key: arguments.key.clone(),
        mqtt_topic: None,
        from_ms: range.start_time(),
        to_ms: range.stop_time(),
    })
    .with_key_matcher(mqtt_wire::filter::selects_key);
    let (rows_max, mut spans) = (arguments.num.unwrap_or(u64::MAX), Vec::new());
    for (partition, position) in positions {
        let mut span = Span::default();
        if sheet.rows() < rows_max {
            reader.read(&partition, position, &mut |entry| {
                sheet.survey(&mut span, entry);
                Ok(sheet.rows() < rows_max && !span.is_complete())
            })?;
        }
        spans.extend(span.offsets.map(|offsets| (partition, offsets)));
    }
    let is_raw = has_raw_records(arguments.raw);
    let mut out = BufWriter::new(terminal::stdout().unless(is_raw));
    let mut print = |line: &str| match line.strip_suffix("\r\n").filter(|_| !is_raw) {
        Some(line) => writeln!(out, "{line}"),
        None => out.write_all(line.as_bytes()),
    };
    let mut line = String::new();
    sheet.write_header(&mut line);
    print(&line)?;
    for (partition, offsets) in spans {
        let (next, end) = (offsets.start, Some(offsets.end));
        let position = Position {
            next,
            first_wanted: next,
            end,
            end_time: None,
        };
        reader.read(&partition, position, &mut |entry| {
            line.clear();
            sheet.write(entry, &mut line);
            print(&line).map(|()| true)
        })?;
    }
    out.flush()?;
    reader.caveat.into_iter().for_each(complain);
    if sheet.rows() == 0 {
        complain(format_args!("{NO_MATCH}, and a date alone is in UTC"));
    }
    Ok(sheet.finish().map_err(ClientError::Other)?)
}

/// The rows have corrected times, so a relative time counts from the broker's corrected time.
fn corrected_range(
    cluster: &mut Cluster,
    arguments: &ConsumeArguments,
) -> Result<OffsetRange, CommandError> {
    let time = describe_clock(cluster, &arguments.topics, CORRECTED_TIME_CONFIG);
    match time.and_then(|text| text.parse().ok()) {
        Some(now_ms) => arguments.offset.at(now_ms),
        None => Ok(arguments.offset.range),
    }
}

/// A fact about the broker's clock. It is the same for all topics.
fn describe_clock(cluster: &mut Cluster, topics: &[String], name: &str) -> Option<String> {
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: TOPIC_RESOURCE,
            resource_name: topics.first()?.as_str().into(),
            configuration_keys: Some(vec![name.into()]),
        }],
        ..DescribeConfigsRequest::default()
    };
    let answer = cluster.any().ok()?.call(&request).ok()?;
    let response: DescribeConfigsResponse<'_> = answer.read().ok()?;
    let mut configs = response.results.iter().flat_map(|result| &result.configs);
    let config = configs.find(|config| config.name == name)?;
    config.value.as_deref().map(str::to_owned)
}

impl Reader<'_> {
    /// Visits records until `visit` returns false.
    fn read(
        &mut self,
        source: &TopicPartition,
        position: Position,
        visit: &mut dyn FnMut(&Entry<'_>) -> io::Result<bool>,
    ) -> Result<(), CommandError> {
        let mut fetcher = Fetcher::new(true).with_isolation(self.arguments.isolation);
        fetcher.assign([(source.clone(), position)].into());
        let mut visit = |record: &Record<'_>| {
            let goes_on = visit(&Entry::of_record(&source.topic, source.partition, record))?;
            Ok(if goes_on {
                Verdict::More
            } else {
                Verdict::Enough
            })
        };
        let mut verdict = Verdict::More;
        while verdict == Verdict::More && !fetcher.is_done() {
            verdict = fetcher.poll(&mut self.cluster, &mut |_, delivery| {
                let (mut record, tag) = (*delivery.record, delivery.clock_tag);
                let caveat = match &self.corrections {
                    Some(known) => {
                        record.timestamp = known.true_time_ms(tag, record.timestamp);
                        known.caveat(record.timestamp)
                    }
                    None => Some(UNCORRECTED),
                };
                self.caveat = self
                    .caveat
                    .or_else(|| caveat.filter(|_| tag != ClockTag::NONE));
                with_decoded(self.decoder.as_mut(), &record, &mut visit)
            })?;
            fetcher.take_notices().iter().for_each(complain);
        }
        Ok(())
    }
}
