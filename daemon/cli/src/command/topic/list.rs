//! `sluice topic list`

use std::cmp::Reverse;
use std::collections::BTreeMap;

use clap::Args;
use daemon_console::terminal::complain;
use kafka_lite::order::StableSort;
use serde_json::json;

use super::sizes;
use crate::command::client::{CommandError, TableOptions};
use crate::command::output::Table;

const EXAMPLES: &str = "\
Examples:
  sluice topic list
  sluice topic list --size
  sluice topic list --output json | jq -r '.[].name'";

/// Arguments of `sluice topic list`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct ListArguments {
    /// Include internal topics
    #[arg(short, long)]
    internal: bool,
    /// Add the bytes of all replicas, largest topic first; needs describe on the cluster
    #[arg(long)]
    size: bool,
    #[command(flatten)]
    options: TableOptions,
}

impl ListArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let mut cluster = self.options.connect()?;
        let mut topics = cluster.topics(None, false)?;
        topics.retain(|topic| !topic.is_internal || self.internal);
        let (columns, sizes): (&'static [&str], _) = match self.size {
            true => (
                &["NAME", "PARTITIONS", "REPLICAS", "BYTES"],
                sizes::of_topics(&mut cluster, &topics)?,
            ),
            false => (&["NAME", "PARTITIONS", "REPLICAS"], BTreeMap::new()),
        };
        if self.size && sizes.is_empty() && !topics.is_empty() {
            complain("no broker reported a size; this needs describe on the cluster");
        }
        let bytes = |name: &str| Some(sizes.get(name)?.values().sum::<i64>());
        topics.stable_sort_by_key(|topic| Reverse(bytes(&topic.name)));
        let mut table = Table::new(columns);
        for topic in &topics {
            let replicas = topic.partitions.iter().map(|one| one.replicas.len()).max();
            let mut row = vec![
                json!(topic.name),
                json!(topic.partition_count()),
                json!(replicas.unwrap_or(0)),
            ];
            row.extend(self.size.then(|| json!(bytes(&topic.name))));
            table.push(row);
        }
        Ok(self.options.output().table(&table)?)
    }
}
