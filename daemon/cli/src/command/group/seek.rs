//! `sluice group seek`: committed offsets are moved.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use clap::Args;
use daemon_client::committed::{Committer, commit_offsets, committed_offsets};
use daemon_client::offsets::{TopicPartition, Wanted, list_same};
use daemon_client::{ClientError, Cluster};
use daemon_config::value::{LogEnd, clean, log_end};
use daemon_console::terminal::complain;
use kafka_lite::order::CollectByInsert;
use serde_json::json;

use super::lookup::Group;
use super::offsets_file;
use crate::command::client::{CommandError, TableOptions, topic_name};
use crate::command::output::Table;
use crate::command::path_parser;
use crate::command::time::{now_ms, parse_time};

/// State in which offsets may be moved from outside.
const STATE_EMPTY: &str = "Empty";

const EXAMPLES: &str = "\
A group that does not exist is created by its first offsets; it needs --topics or --to-file.
The file of --to-file has one line per partition: TOPIC PARTITION OFFSET, with spaces or commas.

Examples:
  sluice group seek billing --to start
  sluice group seek billing --to @2026-11-23T10:00:00Z --topics orders,audit
  sluice group seek billing --to @-1h
  sluice group seek billing --to-file offsets.txt";

/// Arguments of `sluice group seek`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
#[group(id = "where", required = true, multiple = false, args = ["to", "to_file"])]
pub struct SeekArguments {
    /// Name of the group; it must have no members
    #[arg(value_name = "GROUP")]
    name: String,
    /// start (earliest), end (latest), or @TIME: seconds or ms since 1970, 2026-11-23T10:00:00Z,
    /// or before now, as in @-1h
    #[arg(long, value_name = "WHERE", value_parser = parse_target)]
    to: Option<Target>,
    /// Read the offsets from a file
    #[arg(long, alias = "from-file", value_name = "FILE", value_parser = path_parser())]
    to_file: Option<PathBuf>,
    /// Only these topics, all their partitions [default: what the group has committed]
    #[arg(
        long,
        alias = "topic",
        value_name = "TOPIC",
        value_delimiter = ',',
        value_parser = topic_name
    )]
    topics: Vec<String>,
    #[command(flatten)]
    options: TableOptions,
}

/// Where to go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Target(Wanted);

impl SeekArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let mut cluster = self.options.connect()?;
        self.check_empty(&mut cluster)?;
        let before = committed_offsets(&mut cluster, &self.name)?;
        let wanted = match (&self.to_file, self.to) {
            (Some(file), _) => {
                let mut offsets = self.read_file(file)?;
                check_exist(&mut cluster, &offsets)?;
                keep_inside(&mut cluster, &mut offsets)?;
                offsets
            }
            (None, Some(Target(wanted))) => {
                let partitions = self.partitions(&mut cluster, &before)?;
                list_same(&mut cluster, &partitions, wanted)?
            }
            (None, None) => BTreeMap::new(),
        };
        if wanted.is_empty() {
            let name = &self.name;
            let line = format!("group {name}: nothing is committed; name topics with --topics");
            return Err(ClientError::Other(line).into());
        }
        commit_offsets(&mut cluster, &self.name, Committer::TOOL, &wanted)?;
        let mut table = Table::new(&["TOPIC", "PARTITION", "BEFORE", "NOW"]);
        for (one, offset) in &wanted {
            table.push(vec![
                json!(one.topic),
                json!(one.partition),
                json!(before.get(one)),
                json!(offset),
            ]);
        }
        Ok(self.options.output().table(&table)?)
    }

    /// The coordinator would refuse a commit from outside with words that help nobody.
    fn check_empty(&self, cluster: &mut Cluster) -> Result<(), ClientError> {
        let name = &self.name;
        match Group::find(cluster, name) {
            Ok(group) if group.state == STATE_EMPTY => Ok(()),
            Ok(group) => Err(ClientError::Other(format!(
                "group {name} is {}: stop its members first ({})",
                group.state,
                group.members.len()
            ))),
            // Its first offsets make it.
            Err(error)
                if error.code() == Some(kafka_lite::error_code::ErrorCode::GroupIdNotFound) =>
            {
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    fn partitions(
        &self,
        cluster: &mut Cluster,
        committed: &BTreeMap<TopicPartition, i64>,
    ) -> Result<Vec<TopicPartition>, ClientError> {
        if self.topics.is_empty() {
            return Ok(committed.keys().cloned().collect());
        }
        let mut partitions = Vec::new();
        for name in &self.topics {
            let topic = cluster.topic(name, false)?;
            let all = topic.partitions.iter();
            partitions.extend(all.map(|one| TopicPartition::new(name, one.id)));
        }
        Ok(partitions)
    }

    fn read_file(&self, file: &Path) -> Result<BTreeMap<TopicPartition, i64>, CommandError> {
        let named = |reason: String| CommandError::Usage(format!("{}: {reason}", file.display()));
        let mut offsets = offsets_file::read(file).map_err(named)?;
        offsets.retain(|one, _| self.topics.is_empty() || self.topics.contains(&one.topic));
        if offsets.is_empty() {
            let which = if self.topics.is_empty() {
                ""
            } else {
                " for these topics"
            };
            let line = format!("{}: the file has no offsets{which}", file.display());
            return Err(ClientError::Other(line).into());
        }
        Ok(offsets)
    }
}

/// The coordinator takes what it knows and refuses the rest: either all is moved, or nothing.
fn check_exist(
    cluster: &mut Cluster,
    offsets: &BTreeMap<TopicPartition, i64>,
) -> Result<(), ClientError> {
    let names: BTreeSet<&str> = offsets
        .keys()
        .map(|one| one.topic.as_str())
        .collect_by_insert();
    for name in names {
        let topic = cluster.topic(name, false)?;
        let mut wanted = offsets.keys().filter(|one| one.topic == name);
        let is_there = |number| topic.partitions.iter().any(|one| one.id == number);
        if let Some(missing) = wanted.find(|one| !is_there(one.partition)) {
            return Err(ClientError::Other(format!("{missing} does not exist")));
        }
    }
    Ok(())
}

/// Moves offsets at which nothing is or will be next to the nearest one, as Kafka's tool does.
fn keep_inside(
    cluster: &mut Cluster,
    offsets: &mut BTreeMap<TopicPartition, i64>,
) -> Result<(), ClientError> {
    let partitions: Vec<TopicPartition> = offsets.keys().cloned().collect();
    let starts = list_same(cluster, &partitions, Wanted::Start)?;
    let ends = list_same(cluster, &partitions, Wanted::End)?;
    for (one, offset) in offsets {
        let (Some(start), Some(end)) = (starts.get(one), ends.get(one)) else {
            continue;
        };
        let kept = (*offset).min(*end).max(*start);
        if kept != *offset {
            complain(format_args!(
                "{one}: offset {offset} is out of range; using {kept}"
            ));
            *offset = kept;
        }
    }
    Ok(())
}

fn parse_target(text: &str) -> Result<Target, String> {
    let text = clean(text);
    // rpk takes a time without `@`; a short number is more likely meant as an offset.
    let is_time = text.len() >= 10 && text.starts_with(|sign: char| sign.is_ascii_digit());
    let is_time = is_time && (text.len() >= 13 || text.contains('-'));
    let wanted = match (log_end(text), text.strip_prefix('@')) {
        (Some(LogEnd::Earliest), _) => Wanted::Start,
        (Some(LogEnd::Latest), _) => Wanted::End,
        (None, Some(time)) => Wanted::Time(parse_time(time, now_ms())?),
        (None, None) if is_time => Wanted::Time(parse_time(text, now_ms())?),
        (None, None) => {
            return Err("expected start, end or @TIME; offsets go with --to-file".into());
        }
    };
    Ok(Target(wanted))
}

#[cfg(test)]
mod tests {
    use super::{Target, Wanted, parse_target};

    #[test]
    fn targets() {
        assert_eq!(parse_target("start"), Ok(Target(Wanted::Start)));
        assert_eq!(parse_target("end"), Ok(Target(Wanted::End)));
        assert_eq!(parse_target("@5"), Ok(Target(Wanted::Time(5))));
        assert_eq!(parse_target("Latest"), Ok(Target(Wanted::End)));
        assert_eq!(
            parse_target("1970-01-02"),
            Ok(Target(Wanted::Time(86_400_000)))
        );
        for text in ["", "5", "1795428000", "@", "begin"] {
            parse_target(text).unwrap_err();
        }
    }
}
