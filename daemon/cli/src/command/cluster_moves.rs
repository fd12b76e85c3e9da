//! `sluice cluster drain`, `remove`, `transfer`, `rebalance` and `moves`.
//!
//! The cluster carries an operation out by itself; these commands start it and show its progress.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use admin_api::moves::Progress;
use clap::{Args, Subcommand};
use daemon_client::ClientError;
use kafka_lite::catalog::check_topic_name;
use serde_json::{Value, json};

use super::admin_client::{AdminOptions, cells, read_field, read_list};
use super::client::CommandError;
use super::output::{Format, Output, Report, Table};
use super::progress::{size, write_to_terminal};

const EXAMPLES: &str = "\
Examples:
  sluice cluster drain 3
  sluice cluster drain 3 --undo
  sluice cluster remove 3 --admin gateway-1:9644
  sluice cluster transfer readings --partition 0 --to 2
  sluice cluster rebalance --no-wait
  sluice cluster moves";

/// Interval at which the progress is fetched, and at which it is printed without a terminal.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const LINE_INTERVAL: Duration = Duration::from_secs(2);

/// A transfer takes one round trip once the new leader is in sync.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(60);

/// Characters of the progress bar.
const BAR_WIDTH: usize = 25;

/// The commands that move replicas and leaderships.
#[derive(Debug, Subcommand)]
pub enum MoveCommand {
    /// Move a node's leaderships away, and its replicas where other nodes can take them
    Drain(DrainArguments),
    /// Move everything off a node and bar it from the cluster for good
    Remove(NodeArguments),
    /// Make a node the leader, and the preferred leader, of a topic's partitions
    Transfer(TransferArguments),
    /// Spread replicas and leaders evenly over nodes and racks
    Rebalance(StartOptions),
    /// List the partitions that are moving
    Moves(Options),
}

/// Where to ask, and how to print.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Options {
    #[command(flatten)]
    admin: AdminOptions,
    /// Output format
    #[arg(long, alias = "format", value_enum, default_value_t = Format::Text)]
    output: Format,
}

/// Options of every command that starts an operation.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct StartOptions {
    /// Return once the operation has started; it continues in the background
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    options: Options,
}

/// Arguments of `sluice cluster remove`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct NodeArguments {
    /// ID of the node, as `sluice cluster members` shows it
    node: u32,
    #[command(flatten)]
    start: StartOptions,
}

/// Arguments of `sluice cluster drain`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct DrainArguments {
    /// Put the node back into service and give it its share again
    #[arg(long)]
    undo: bool,
    #[command(flatten)]
    target: NodeArguments,
}

/// Arguments of `sluice cluster transfer`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct TransferArguments {
    /// Name of the topic
    topic: String,
    /// One partition instead of all
    #[arg(short, long, value_name = "NUMBER")]
    partition: Option<u32>,
    /// ID of the new leader; it must have a replica
    #[arg(long, value_name = "NODE")]
    to: u32,
    #[command(flatten)]
    start: StartOptions,
}

impl MoveCommand {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let path = |node: u32, action: &str| format!("/cluster/nodes/{node}/{action}");
        match self {
            Self::Drain(DrainArguments { undo, target }) => {
                let action = if *undo { "undrain" } else { "drain" };
                target.start.run(&path(target.node, action), None)
            }
            Self::Remove(target) => target.start.run(&path(target.node, "remove"), None),
            Self::Transfer(transfer) => {
                check_topic_name(&transfer.topic).map_err(CommandError::Usage)?;
                let partition = transfer.partition.map(|index| format!("/{index}"));
                let action = format!("lead/{}{}", transfer.topic, partition.unwrap_or_default());
                let path = path(transfer.to, &action);
                transfer.start.run(&path, Some(TRANSFER_TIMEOUT))
            }
            Self::Rebalance(start) => start.run("/cluster/rebalance", None),
            Self::Moves(options) => options.list(),
        }
    }
}

impl Options {
    fn list(&self) -> Result<(), CommandError> {
        let found = self.admin.ask_json("/cluster/moves")?;
        let mut moves = Table::new(&["TOPIC", "PARTITION", "FROM", "TO"]);
        for partition in read_list(&found, "/moves")? {
            moves.push(cells(partition, &["topic", "partition", "from", "to"]));
        }
        let mut report = Report::default()
            .field("MOVING", read_field::<u64>(&found, "/moving")?)
            .field("COPIED-BYTES", read_field::<u64>(&found, "/copied_bytes")?)
            .field("TOTAL-BYTES", read_field::<u64>(&found, "/total_bytes")?);
        if self.output == Format::Json || !moves.is_empty() {
            report = report.table("MOVES", moves);
        }
        Ok(Output::new(self.output).report(&report)?)
    }
}

impl StartOptions {
    fn run(&self, path: &str, timeout: Option<Duration>) -> Result<(), CommandError> {
        let started: Value = self.options.admin.call("POST", path, &[])?;
        let mut bar = Bar::new(read_field::<u64>(&started, "/remaining")?);
        let waited = match self.no_wait {
            true => Ok(()),
            false => self.wait(path, timeout, &mut bar),
        };
        bar.end();
        waited?;
        let state = if self.no_wait { "started" } else { "complete" };
        let mut report = Report::default()
            .field("STATE", json!(state))
            .field("PARTITIONS", bar.partitions);
        if path.ends_with("/drain") {
            report = report.field("REPLICAS-STAYING", read_field::<u64>(&started, "/staying")?);
        }
        Ok(Output::new(self.options.output).report(&report)?)
    }

    fn wait(
        &self,
        path: &str,
        timeout: Option<Duration>,
        bar: &mut Bar,
    ) -> Result<(), CommandError> {
        let started_at = Instant::now();
        loop {
            let progress: Progress = self.options.admin.call("GET", path, &[])?;
            bar.show(&progress);
            let remaining = progress.remaining;
            if remaining == 0 {
                return Ok(());
            }
            if timeout.is_some_and(|timeout| started_at.elapsed() > timeout) {
                return Err(ClientError::Other(format!(
                    "{remaining} partition(s) still have another leader; they follow once the new \
                     one is in sync"
                ))
                .into());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// A progress bar on standard error. Without a terminal it is a line now and then.
struct Bar {
    partitions: u64,
    /// Never falls.
    percent: u64,
    is_terminal: bool,
    shown_at: Option<Instant>,
}

impl Bar {
    fn new(partitions: u64) -> Self {
        Self {
            partitions,
            percent: 0,
            is_terminal: io::stderr().is_terminal(),
            shown_at: None,
        }
    }

    fn show(&mut self, progress: &Progress) {
        let line = self.advance(progress);
        let is_due = self.shown_at.is_none_or(|at| at.elapsed() >= LINE_INTERVAL);
        if self.is_terminal {
            write_to_terminal(&format!("\r\x1b[K{line}"));
        } else if is_due || self.percent == 100 {
            write_to_terminal(&format!("{line}\n"));
        } else {
            return;
        }
        self.shown_at = Some(Instant::now());
    }

    fn end(&self) {
        if self.is_terminal && self.shown_at.is_some() {
            write_to_terminal("\n");
        }
    }

    /// The partitions that remain count with the share of their bytes that is copied.
    fn advance(&mut self, progress: &Progress) -> String {
        let remaining = progress.remaining;
        let copied = progress.copied_bytes;
        let total = progress.total_bytes;
        self.partitions = self.partitions.max(remaining);
        let (all, done) = (self.partitions, self.partitions - remaining);
        let share = copied.saturating_mul(100).checked_div(total).unwrap_or(0);
        let percent = (done * 100 + remaining * share.min(99)).checked_div(all);
        self.percent = self.percent.max(percent.unwrap_or(100));
        let percent = self.percent;
        let filled = (usize::try_from(percent).unwrap_or(0) * BAR_WIDTH).div_euclid(100);
        let mut parts = vec![format!(
            "[{:-<BAR_WIDTH$}] {percent:>3}%  {done}/{all} partitions",
            "#".repeat(filled)
        )];
        if remaining > 0 && total > 0 {
            parts.push(format!("copying {} of {}", size(copied), size(total)));
        }
        if remaining > 0 && !progress.nodes_down.is_empty() {
            parts.push(format!("nodes down: {}", json!(progress.nodes_down)));
        }
        parts.join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::{Bar, Progress};

    #[test]
    fn the_bar_counts_bytes_of_unfinished_partitions_and_never_falls() {
        let mut bar = Bar::new(4);
        let half = Progress {
            remaining: 2,
            copied_bytes: 1024,
            total_bytes: 2048,
            nodes_down: Vec::new(),
        };
        assert_eq!(
            bar.advance(&half),
            "[##################-------]  75%  2/4 partitions, copying 1.0 KiB of 2.0 KiB"
        );
        let stuck = bar.advance(&Progress {
            remaining: 2,
            nodes_down: vec![4],
            ..Progress::default()
        });
        assert!(stuck.ends_with("75%  2/4 partitions, nodes down: [4]"));
        let done = bar.advance(&Progress::default());
        assert!(done.ends_with("#] 100%  4/4 partitions"));
    }
}
