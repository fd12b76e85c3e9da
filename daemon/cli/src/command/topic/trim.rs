//! `sluice topic trim`: records before an offset or a time are deleted.

use std::collections::BTreeMap;

use clap::Args;
use daemon_client::error::{check, internal_topic_words};
use daemon_client::limits::REQUEST_TIMEOUT;
use daemon_client::offsets::{TopicPartition, Wanted, by_leader, list_same};
use daemon_client::{ClientError, Cluster};
use daemon_config::value::{LogEnd, clean, expected, log_end, number};
use kafka_lite::api::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopic,
};
use kafka_lite::order::CollectByInsert;
use serde_json::json;

use crate::command::client::{
    CommandError, TableOptions, finish, no_partition, partition_number, topic_name,
};
use crate::command::output::Table;
use crate::command::time::{now_ms, parse_time};

/// Kafka's offset for "everything".
const OFFSET_END: i64 = -1;

/// Partitions in one request. They share flushes, and even a slow disk trims them in time.
const PARTITIONS_PER_REQUEST: usize = 64;

/// The first offset to keep of each partition.
type Offsets = BTreeMap<TopicPartition, i64>;

/// A partition and its new first offset.
type Trimmed = (i32, Result<i64, ClientError>);

const EXAMPLES: &str = "\
Examples:
  sluice topic trim orders --offset 1000 --partition 0
  sluice topic trim orders --offset end
  sluice topic trim orders --before @2026-11-23T10:00:00Z
  sluice topic trim orders --before @-24h";

/// Arguments of `sluice topic trim`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
#[group(id = "where", required = true, multiple = false, args = ["offset", "before"])]
pub struct TrimArguments {
    /// Name of the topic
    #[arg(value_name = "TOPIC", value_parser = topic_name)]
    name: String,
    /// Delete the records below this offset; `end` deletes all
    #[arg(short, long, value_name = "N|end", value_parser = parse_offset)]
    offset: Option<i64>,
    /// Delete the records before the first one at or after this time
    #[arg(long, value_name = "@TIME", allow_hyphen_values = true, value_parser = parse_before)]
    before: Option<i64>,
    /// Only these partitions, comma separated
    #[arg(
        short,
        long = "partition",
        alias = "partitions",
        value_name = "PARTITION",
        value_delimiter = ',',
        allow_negative_numbers = true,
        value_parser = partition_number
    )]
    partitions: Vec<i32>,
    #[command(flatten)]
    options: TableOptions,
}

impl TrimArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let mut cluster = self.options.connect()?;
        let topic = cluster.topic(&self.name, false)?;
        if let Some(missing) = no_partition(&topic, &self.partitions) {
            return Err(missing);
        }
        let ids = topic.partitions.iter().map(|one| one.id);
        let ids = ids.filter(|id| self.partitions.is_empty() || self.partitions.contains(id));
        let wanted: Vec<_> = ids.map(|id| TopicPartition::new(&self.name, id)).collect();
        let offsets = self.offsets(&mut cluster, &wanted)?;
        let mut table = Table::new(&["PARTITION", "STATUS", "START"]);
        let mut errors = Vec::new();
        let mut starts = trim_together(&mut cluster, &offsets, &mut errors);
        for one in offsets.keys() {
            let start = starts.remove(&one.partition).unwrap_or_else(|| {
                let trimmed = cluster.search(|cluster| trim_alone(cluster, one, &offsets));
                trimmed.map_err(|error| errors.push(error)).ok()
            });
            let status = if start.is_some() { "trimmed" } else { "failed" };
            table.push(vec![json!(one.partition), json!(status), json!(start)]);
        }
        self.options.output().table(&table)?;
        finish(errors)
    }

    /// First offset to keep of each partition.
    fn offsets(
        &self,
        cluster: &mut Cluster,
        partitions: &[TopicPartition],
    ) -> Result<Offsets, ClientError> {
        match self.before {
            Some(time) => list_same(cluster, partitions, Wanted::Time(time)),
            None => {
                let offset = self.offset.unwrap_or(0);
                Ok(partitions
                    .iter()
                    .map(|one| (one.clone(), offset))
                    .collect_by_insert())
            }
        }
    }
}

/// Trims many partitions with each request. Returns the new first offset of each, or `None` after
/// an error. Partitions that need a search for their leader are left out.
fn trim_together(
    cluster: &mut Cluster,
    offsets: &Offsets,
    errors: &mut Vec<ClientError>,
) -> BTreeMap<i32, Option<i64>> {
    let mut starts = BTreeMap::new();
    for (leader, led) in by_leader(cluster, offsets.keys()).unwrap_or_default() {
        for partitions in led.chunks(PARTITIONS_PER_REQUEST) {
            match trim(cluster, leader, partitions, offsets) {
                Ok(results) => {
                    for (index, result) in results {
                        if !result.as_ref().is_err_and(ClientError::is_retriable) {
                            starts.insert(index, result.map_err(|error| errors.push(error)).ok());
                        }
                    }
                }
                Err(error) if error.is_unreachable() => break,
                Err(error) if error.is_retriable() => break,
                // The request may have arrived, and a second one could delete newer records.
                Err(error) => {
                    starts.extend(partitions.iter().map(|one| (one.partition, None)));
                    errors.push(error);
                }
            }
        }
    }
    starts
}

/// Finds the leader of one partition, trims it, and returns its new first offset.
fn trim_alone(
    cluster: &mut Cluster,
    one: &TopicPartition,
    offsets: &Offsets,
) -> Result<i64, ClientError> {
    let mut start = offsets.get(one).copied().unwrap_or(0);
    for (leader, partitions) in by_leader(cluster, std::iter::once(one))? {
        for (_, result) in trim(cluster, leader, &partitions, offsets)? {
            start = result?;
        }
    }
    Ok(start)
}

/// Sends one request for partitions of one topic.
fn trim(
    cluster: &mut Cluster,
    leader: i32,
    partitions: &[TopicPartition],
    offsets: &Offsets,
) -> Result<Vec<Trimmed>, ClientError> {
    let name = partitions.first().map_or("", |one| one.topic.as_str());
    let offset_of = |one: &TopicPartition| offsets.get(one).copied().unwrap_or(0);
    let wanted = partitions.iter().map(|one| DeleteRecordsPartition {
        partition_index: one.partition,
        offset: offset_of(one),
    });
    let request = DeleteRecordsRequest {
        topics: vec![DeleteRecordsTopic {
            name: name.into(),
            partitions: wanted.collect(),
        }],
        timeout_ms: i32::try_from(REQUEST_TIMEOUT.as_millis()).unwrap_or(i32::MAX),
    };
    let answer = cluster.node(leader)?.call(&request)?;
    let response: DeleteRecordsResponse<'_> = answer.read()?;
    let results = response.topics.iter().flat_map(|topic| &topic.partitions);
    let results = results.map(|result| {
        let one = TopicPartition::new(name, result.partition_index);
        let words = internal_topic_words(name, result.error_code);
        let checked = check(result.error_code, words, || {
            format!("{one}, offset {}", offset_of(&one))
        })
        .map_err(|error| error.at(one.clone()));
        (one.partition, checked.map(|()| result.low_watermark))
    });
    Ok(results.collect())
}

fn parse_offset(text: &str) -> Result<i64, String> {
    if log_end(text) == Some(LogEnd::Latest) {
        return Ok(OFFSET_END);
    }
    let offset = number(text, 0, i64::MAX);
    offset.map_err(|_| expected("an offset or `end` (a time goes with --before)", text))
}

fn parse_before(text: &str) -> Result<i64, String> {
    let text = clean(text);
    parse_time(text.strip_prefix('@').unwrap_or(text), now_ms())
}
