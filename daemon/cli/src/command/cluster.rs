//! `sluice cluster`

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use daemon_client::ClientError;
use daemon_config::value::duration;
use kafka_lite::duration::TimeUnit;
use serde_json::{Value, json};

use super::abandon::AbandonArguments;
use super::admin_client::{AdminOptions, cells, read_list};
use super::client::{CommandError, TableOptions};
use super::cluster_moves::MoveCommand;
use super::output::{Format, Output, Report, Table};
use super::recover::RecoverArguments;

const EXAMPLES: &str = "\
Examples:
  sluice cluster info
  sluice cluster info -b gateway-1:9092,gateway-2:9092 --output json";

const ADMIN_EXAMPLES: &str = "\
Examples:
  sluice cluster members
  sluice cluster health --admin gateway-2:9644 --output json
  sudo systemctl restart sluice && sluice cluster health --wait";

/// Time between two polls of `health --wait`.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

const MEMBER_TITLES: [&str; 12] = [
    "ID", "KAFKA", "RPC", "RACK", "UP", "DRAINING", "VOTER", "REPLICAS", "LEADERS", "STATE",
    "ROLE", "PROTOCOL",
];
const MEMBER_NAMES: [&str; 12] = [
    "node_id",
    "kafka",
    "rpc",
    "rack",
    "up",
    "draining",
    "voter",
    "replicas",
    "leaders",
    "state",
    "role",
    "protocol_version",
];

/// The fields of `health`, and where they stand in the response of `/cluster`.
const HEALTH_FIELDS: [(&str, &str); 17] = [
    ("HEALTHY", "/health/healthy"),
    ("CLUSTER-ID", "/cluster_id"),
    ("SEEN-FROM", "/node_id"),
    ("CONTROLLER", "/controller"),
    ("HAS-QUORUM", "/health/has_quorum"),
    ("PROTOCOL-VERSION", "/protocol_version"),
    ("SURVIVES", "/health/survives"),
    ("FAILURES-TOLERATED", "/health/failures_tolerated"),
    ("CRITICAL-NODES", "/health/critical_nodes"),
    ("NODES-DOWN", "/health/nodes_down"),
    ("TIME-AGREED", "/health/time_agreed"),
    ("CLOCKS-SKEWED", "/health/clocks_skewed"),
    ("PARTITIONS", "/health/partitions"),
    ("LEADERLESS", "/health/leaderless"),
    ("UNDER-REPLICATED", "/health/under_replicated"),
    ("LEADERLESS-PARTITIONS", "/health/leaderless_partitions"),
    (
        "UNDER-REPLICATED-PARTITIONS",
        "/health/under_replicated_partitions",
    ),
];

/// The commands of `sluice cluster`.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Show the cluster ID, the brokers, and the number of topics and partitions
    #[command(aliases = ["metadata", "status"])]
    Info(InfoArguments),
    /// List the nodes, also those that are down, with their replicas and leaderships
    Members(AdminArguments),
    /// Show nodes that are down and partitions that lack a leader or replicas; exit code 1 if any
    Health(HealthArguments),
    /// The commands that move replicas and leaderships.
    #[command(flatten)]
    Move(MoveCommand),
    /// Stop waiting for dead nodes that may have records which this one has lost
    Abandon(AbandonArguments),
    /// After the loss of a majority, make one node a cluster again; records may be lost
    Recover(RecoverArguments),
    /// Make the standby of two nodes the only member; the newest records may be lost
    Promote(RecoverArguments),
}

/// Arguments of the commands that ask one node's admin listener.
#[derive(Debug, Args)]
#[command(after_help = ADMIN_EXAMPLES)]
pub struct AdminArguments {
    #[command(flatten)]
    admin: AdminOptions,
    /// Output format
    #[arg(long, alias = "format", value_enum, default_value_t = Format::Text)]
    output: Format,
}

/// Arguments of `sluice cluster health`.
#[derive(Debug, Args)]
pub struct HealthArguments {
    #[command(flatten)]
    common: AdminArguments,
    /// Wait until the next node of a rolling restart may stop; settings may differ [default: 10m]
    #[arg(long, value_name = "DURATION", num_args = 0..=1, default_missing_value = "10m")]
    #[arg(value_parser = |text: &str| duration(text, TimeUnit::Seconds, 1, 86_400))]
    wait: Option<u64>,
}

/// Arguments of `sluice cluster info`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct InfoArguments {
    #[command(flatten)]
    options: TableOptions,
}

impl ClusterCommand {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        match self {
            Self::Info(arguments) => arguments.run(),
            Self::Members(arguments) => arguments.members(),
            Self::Health(arguments) => arguments.run(),
            Self::Move(command) => command.run(),
            Self::Abandon(arguments) => arguments.run(),
            Self::Recover(arguments) | Self::Promote(arguments) => arguments.run(),
        }
    }
}

impl AdminArguments {
    fn members(&self) -> Result<(), CommandError> {
        let cluster = self.admin.ask_json("/cluster")?;
        let mut table = Table::new(&MEMBER_TITLES);
        for member in read_list(&cluster, "/members")? {
            table.push(cells(member, &MEMBER_NAMES));
        }
        Ok(Output::new(self.output).table(&table)?)
    }

    /// Prints the body of `GET /cluster`.
    ///
    /// # Errors
    /// The cluster is not healthy, or its health cannot be printed.
    pub fn show_health(cluster: &Value, output: Format) -> Result<(), CommandError> {
        let mut report = Report::default();
        for (title, pointer) in HEALTH_FIELDS {
            report = report.field(title, cluster.pointer(pointer).cloned());
        }
        let mut problems = Table::new(&["PROBLEM"]);
        for problem in read_list(cluster, "/health/problems")? {
            problems.push(vec![problem.clone()]);
        }
        if output == Format::Json || !problems.is_empty() {
            report = report.table("PROBLEMS", problems);
        }
        Ok(Output::new(output).report(&report)?)
    }
}

impl HealthArguments {
    fn run(&self) -> Result<(), CommandError> {
        if let Some(seconds) = self.wait {
            return self.wait_for_restart(seconds);
        }
        let cluster = self.common.admin.ask_json("/cluster")?;
        AdminArguments::show_health(&cluster, self.common.output)?;
        match cluster.pointer("/health/healthy").and_then(Value::as_bool) {
            Some(true) => Ok(()),
            _ => Err(ClientError::Other("the cluster is not healthy".to_owned()).into()),
        }
    }

    /// Needs two good polls in a row: a node that has just started may report an old state.
    fn wait_for_restart(&self, seconds: u64) -> Result<(), CommandError> {
        let deadline = Instant::now() + Duration::from_secs(seconds);
        let (mut was_ready, mut shown) = (false, String::new());
        loop {
            let (cluster, reason) = match self.common.admin.ask_json("/cluster") {
                Ok(cluster) => {
                    let reason = restart_blockers(&cluster);
                    (Some(cluster), reason)
                }
                Err(CommandError::Client(error)) => (None, error.to_string()),
                Err(error) => return Err(error),
            };
            let is_ready = reason.is_empty();
            if is_ready && was_ready || !is_ready && Instant::now() >= deadline {
                cluster.map_or(Ok(()), |one| {
                    AdminArguments::show_health(&one, self.common.output)
                })?;
                let line = format!("do not stop another node; after {seconds} s: {reason}");
                return is_ready
                    .then_some(())
                    .ok_or_else(|| ClientError::Other(line).into());
            }
            if !is_ready && reason != shown {
                daemon_console::terminal::complain(format!("waiting: {reason}"));
                shown = reason;
            }
            was_ready = is_ready;
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Empty if there are none. Release 0.2.0 reports only all its problems.
fn restart_blockers(cluster: &Value) -> String {
    let mut names = ["/health/restart_blockers", "/health/problems"].into_iter();
    match names.find_map(|name| cluster.pointer(name)?.as_array()) {
        Some(all) => Vec::from_iter(all.iter().filter_map(Value::as_str)).join("; "),
        None => "the node does not report its health".to_owned(),
    }
}

impl InfoArguments {
    fn run(&self) -> Result<(), CommandError> {
        let mut cluster = self.options.connect()?;
        let topics = cluster.topics(None, false)?;
        let partitions: usize = topics.iter().map(|topic| topic.partitions.len()).sum();
        let mut brokers = Table::new(&["ID", "HOST", "PORT", "RACK"]);
        for broker in cluster.brokers() {
            brokers.push(vec![
                json!(broker.id),
                json!(broker.address.host),
                json!(broker.address.port),
                json!(broker.rack),
            ]);
        }
        let report = Report::default()
            .field("CLUSTER-ID", json!(cluster.cluster_id()))
            .field("CONTROLLER", json!(cluster.controller()))
            .field("TOPICS", json!(topics.len()))
            .field("PARTITIONS", json!(partitions))
            .table("BROKERS", brokers);
        Ok(self.options.output().report(&report)?)
    }
}
