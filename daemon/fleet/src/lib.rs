//! `sluice fleet`: the gateways that report to a central cluster, and orders to them.

mod apply;
mod centre;
mod get;
mod join;
mod key;
mod metrics;
mod modules;
mod order_follower;
mod order_topics;
mod page;
mod reader;
mod renewals;
mod requests;
mod rollout;
mod serve;
mod site_bundles;
mod site_status;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use daemon_config::HostPort;
use daemon_config::value::{Protocol, listen_address};
use daemon_console::terminal::{complain, show};
use fleet_status::findings::shorten;
use fleet_status::limits::PROBLEM_BYTES_MAX;
use fleet_status::{Gateway, Invocation, Observation, OrderState, State};
use health::text::duration;
use kafka_lite::order::StableSort;
use serde_json::{Value, json};

use self::order_topics::OrderTopics;
use self::reader::Fleet;
use daemon_cli::command::client::{CommandError, TableOptions, path_parser, topic_name};
use daemon_cli::command::time::{now_ms, rfc3339};
use daemon_client::login::Login;
use daemon_client::{ClientError, Cluster};
use daemon_console::output::{Format, Table};

/// What `--serve` takes.
const EXPORTER: Protocol = Protocol {
    schemes: &["http"],
    port: 9645,
};

const HELP: &str = "\
A gateway appears here once its [[mirror]] has status.interval.

Examples:
  sluice fleet status --brokers kafka.example.com:9092
  sluice fleet status plant-7
  sluice fleet status --output json | jq -r '.[] | select(.state == \"silent\") | .site'
  sluice fleet status --serve 127.0.0.1:9645 --profile centre.toml --key fleet.key";

const TEXT_COLUMNS: &[&str] = &[
    "SITE",
    "NODE",
    "HOST",
    "STATE",
    "SEEN",
    "VERSION",
    "LAG",
    "LAG-AGE",
    "DISK",
    "WRITTEN/DAY",
    "FLASH-LIFE",
    "SETTINGS",
    "ORDER",
    "RENEWAL",
    "EXPIRY",
    "PROBLEM",
];

/// The text leaves these out while no gateway has a value.
const OPTIONAL_COLUMNS: &[&str] = &[
    "WRITTEN/DAY",
    "FLASH-LIFE",
    "SETTINGS",
    "ORDER",
    "RENEWAL",
    "EXPIRY",
    "PROBLEM",
];

const JSON_COLUMNS: &[&str] = &[
    "site",
    "node",
    "state",
    "problem",
    "last_seen",
    "age_seconds",
    "version",
    "uptime_seconds",
    "lag_records",
    "lag_seconds",
    "missing_records",
    "month_bytes",
    "disk_bytes",
    "disk_free_bytes",
    "written_bytes_per_day",
    "clock_offset_seconds",
    "clock_synchronized",
    "flash",
    "host",
    "settings_revision",
    "order_serial",
    "changed_locally",
    "renewal",
    "bundle_serial",
    "expiry",
    "findings",
    "omitted_findings",
    "newest_order_state",
    "newest_order_serial",
    "newest_order_reason",
];

/// The commands on a fleet.
#[derive(Debug, Subcommand)]
pub enum FleetCommand {
    /// List all gateways or show one site, or serve them as web pages and Prometheus metrics
    Status(StatusArguments),
    /// Make a key that signs orders, and print its public key
    Key(key::KeyArguments),
    /// Ask sites for their settings, health, log or another report
    Get(get::GetArguments),
    /// Change the settings of sites, optionally at a few of them first
    Apply(apply::ApplyArguments),
    /// Send gateways their bundles, to renew logins, certificates, keys and users
    Join(join::JoinArguments),
    /// Accept that a change keeps readings of a site from a destination
    Accept(requests::AcceptArguments),
    /// Show, deliver or discard the commands that a restored site keeps back
    Commands(requests::CommandsArguments),
    /// Pause a mirror of a site
    Pause(requests::TargetArguments),
    /// Resume a paused mirror or transform of a site
    Resume(requests::ResumeArguments),
    /// Let a mirror or bridge of a site send its dead letters again
    Retry(requests::RetryArguments),
    /// Let a mirror or bridge of a site send records again from a time or offset
    Replay(requests::ReplayArguments),
    /// Let a mirror of a site send a past interval of a topic that it does not forward
    Request(requests::RequestArguments),
    /// Let a site stop keeping records for a mirror, bridge or transform that was removed
    Forget(requests::ForgetArguments),
}

/// Arguments of `sluice fleet status`.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct StatusArguments {
    /// Show every finding and figure of this site
    #[arg(conflicts_with = "serve")]
    site: Option<String>,
    /// The topic of the status records
    #[arg(long, default_value = mirror::STATUS_TOPIC, value_parser = topic_name)]
    topic: String,
    /// Keep running, and serve the page and /metrics at this address
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_parser = |text: &str| listen_address(text, EXPORTER)
    )]
    serve: Option<HostPort>,
    /// The key that advised commands name; this command does not read it
    #[arg(long, value_name = "FILE", value_parser = path_parser())]
    key: Option<PathBuf>,
    #[command(flatten)]
    options: TableOptions,
}

impl FleetCommand {
    /// Runs the command.
    ///
    /// # Errors
    /// The call is wrong, or the centre or a site refuses it or cannot be reached.
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            Self::Status(arguments) => match &arguments.serve {
                Some(address) => serve::run(arguments, address),
                None => arguments.list(),
            },
            Self::Key(arguments) => arguments.run(),
            Self::Get(arguments) => arguments.run(),
            Self::Apply(arguments) => arguments.run(),
            Self::Pause(arguments) => arguments.set_paused("pause"),
            Self::Resume(arguments) => arguments.run(),
            Self::Join(arguments) => arguments.run(),
            Self::Accept(arguments) => arguments.run(),
            Self::Commands(arguments) => arguments.run(),
            Self::Retry(arguments) => arguments.run(),
            Self::Replay(arguments) => arguments.run(),
            Self::Request(arguments) => arguments.run(),
            Self::Forget(arguments) => arguments.run(),
        }
    }
}

/// An error that ends the command with exit code 1.
fn failed(line: String) -> CommandError {
    ClientError::Other(line).into()
}

impl StatusArguments {
    fn invocation(&self) -> Invocation {
        Invocation {
            topic: self.topic.clone(),
            key: self.key.as_ref().map(|file| file.display().to_string()),
            connection: Login::current().arguments.clone(),
        }
    }

    fn list(&self) -> Result<(), CommandError> {
        let (mut fleet, topic) = (Fleet::default(), &self.topic);
        let mut cluster = self.options.connect()?;
        if !fleet.read(&mut cluster, topic)? {
            complain(format_args!(
                "topic {topic} does not exist here; on a gateway, name the centre with --brokers \
                 HOST:PORT; if this is the centre, set status.interval in the [[mirror]] of a \
                 gateway"
            ));
        }
        if fleet.skipped_records > 0 {
            let count = fleet.skipped_records;
            complain(format_args!(
                "skipped {count} records of topic {topic} that are not status records of format 1"
            ));
        }
        let (observation, invocation) = (Observation::at(now_ms()), self.invocation());
        let orders = self.read_orders(&mut cluster, &fleet);
        fleet.judge_orders(&orders);
        let is_text = self.options.output == Format::Text;
        let mut table = Table::new(if is_text { TEXT_COLUMNS } else { JSON_COLUMNS })
            .hiding_zeros(OPTIONAL_COLUMNS);
        let all = fleet.by_name();
        let mut gateways = Vec::from_iter(all.iter().map(|gateway| &**gateway));
        gateways.stable_sort_by_key(|gateway| gateway.urgency(&observation));
        if let Some(site) = &self.site {
            gateways.retain(|gateway| gateway.site == *site);
            if gateways.is_empty() {
                return Err(failed(format!(
                    "topic {topic} has no status record of site {site}; `sluice fleet status` \
                     lists the sites"
                )));
            }
            if is_text {
                return Ok(site_status::print(
                    site,
                    &gateways,
                    &observation,
                    &invocation,
                )?);
            }
        }
        for gateway in &gateways {
            table.push(match is_text {
                true => text_row(gateway, &orders, &observation),
                false => json_row(gateway, &orders, &observation, &invocation),
            });
        }
        self.options.output().table(&table)?;
        if is_text && !gateways.is_empty() {
            show_summary(&gateways, &observation);
        }
        Ok(())
    }

    /// Reads the orders of the sites to be shown. If that fails, their state is unknown.
    fn read_orders(&self, cluster: &mut Cluster, fleet: &Fleet) -> OrderTopics {
        let mut orders = OrderTopics::default();
        let read = match &self.site {
            Some(site) => orders.read(cluster, fleet.of_site(site).map(Gateway::fleet_site)),
            None => orders.read(cluster, fleet.fleet_sites()),
        };
        if let Err(error) = read {
            complain(format_args!("cannot read the sites' orders: {error}"));
        }
        orders
    }
}

fn show_summary(gateways: &[&Gateway], observation: &Observation) {
    let has_more = |gateway: &&Gateway| {
        let order = gateway.order_state(observation);
        gateway.state(observation) != State::Ok
            || order.is_some_and(|state| state != OrderState::InForce)
    };
    if gateways.iter().any(has_more) {
        show("\n`sluice fleet status SITE` shows all problems of a site, and what to do.\n");
    }
    // No state is unknown just after a read.
    let states = (State::ALL.into_iter()).filter(|state| *state != State::Unknown);
    let counts = Vec::from_iter(states.map(|state| {
        let in_state = (gateways.iter()).filter(|gateway| gateway.state(observation) == state);
        format!("{} {}", in_state.count(), state.name())
    }));
    show(format_args!("\n{}\n", counts.join(", ")));
}

fn text_row(gateway: &Gateway, orders: &OrderTopics, observation: &Observation) -> Vec<Value> {
    let now_ms = observation.now_ms();
    let rounded = |bytes: u64| format!("{} MB", bytes.div_ceil(1_000_000));
    vec![
        json!(gateway.site),
        json!(gateway.node),
        json!(gateway.host),
        json!(gateway.state(observation).name()),
        json!(format!("{} ago", duration(gateway.age_seconds(now_ms)))),
        json!(gateway.version),
        json!(gateway.lag_records),
        json!(gateway.lag_seconds.map(duration)),
        json!(gateway.disk_percent().map(|used| format!("{used}%"))),
        json!(gateway.written_bytes_per_day().map(rounded)),
        json!(gateway.flash_life_seconds().map(health::wear::life_text)),
        json!(gateway.settings().map(|settings| settings.to_string())),
        json!(gateway.order_state(observation).map(OrderState::name)),
        json!(renewals::describe_if_used(gateway, orders, observation)),
        json!(
            expiry(gateway)
                .as_deref()
                .and_then(|time| time.split('T').next())
        ),
        json!(
            gateway
                .problem()
                .map(|problem| shorten(problem, PROBLEM_BYTES_MAX))
        ),
    ]
}

fn json_row(
    gateway: &Gateway,
    orders: &OrderTopics,
    observation: &Observation,
    invocation: &Invocation,
) -> Vec<Value> {
    let (now_ms, order) = (observation.now_ms(), gateway.newest_order(observation));
    let reason = order.as_ref().map(|order| order.reason.as_str());
    vec![
        json!(gateway.site),
        json!(gateway.node),
        json!(gateway.state(observation).name()),
        json!(gateway.problem()),
        json!(rfc3339(gateway.seen_ms)),
        json!(gateway.age_seconds(now_ms)),
        json!(gateway.version),
        json!(gateway.uptime_seconds),
        json!(gateway.lag_records),
        json!(gateway.lag_seconds),
        json!(gateway.missing_records),
        json!(gateway.month_bytes),
        json!(gateway.disk_bytes),
        json!(gateway.disk_free_bytes),
        json!(gateway.written_bytes_per_day()),
        json!(gateway.clock_offset_seconds),
        json!(gateway.is_clock_synchronized),
        json!(gateway.flash),
        json!(gateway.host),
        json!(gateway.revision),
        json!(gateway.serial),
        json!(gateway.is_changed_locally),
        json!(renewals::describe(gateway, orders, observation)),
        json!(gateway.renewal.as_ref().and_then(|status| status.bundle)),
        json!(expiry(gateway)),
        json!(Vec::from_iter(
            gateway
                .silence(observation, invocation)
                .into_iter()
                .chain(gateway.advised_findings(invocation))
        )),
        json!(gateway.omitted_findings),
        json!(order.as_ref().map(|order| order.state.name())),
        json!(order.as_ref().and_then(|order| order.serial)),
        json!(reason.filter(|reason| !reason.is_empty())),
    ]
}

fn expiry(gateway: &Gateway) -> Option<String> {
    gateway.expiry_ms().map(rfc3339)
}
