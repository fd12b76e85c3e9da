//! The commands of `sluice fleet` that send one site one order to do something.

use admin_api::mirrors::Paused;
use clap::Args;
use daemon_config::fleet::site_name;
use fleet::Order;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::centre::OrderOptions;
use daemon_cli::command::admin_client::parse;
use daemon_cli::command::client::CommandError;
use daemon_cli::command::forget::reader_name;
use daemon_cli::command::mirror_commands::CommandsRequest;
use daemon_cli::command::mirror_request::RequestedRecords;
use daemon_cli::command::names::topic_name;
use daemon_cli::command::time::now_ms;
use daemon_cli::command::{forget, mirror, mirror_replay, mqtt_resend, site};
use daemon_console::output::Format;

const EXAMPLES: &str = "\
A site keeps only its newest request. If it is offline, it runs that one when it returns.

Examples:
  sluice fleet accept plant-7 debug --key fleet.key
  sluice fleet pause plant-7 headquarters --key fleet.key
  sluice fleet replay plant-7 headquarters --topic mqtt --from lost --key fleet.key
  sluice fleet request plant-7 headquarters --topic raw --from -10m --to -9m --key fleet.key
  sluice fleet forget plant-7 cloud --kind bridge --key fleet.key";

/// Arguments of a command for one mirror, bridge or transform of a site.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct TargetArguments {
    /// Name of the site
    #[arg(value_parser = site_name)]
    site: String,
    /// Name of the mirror, or of what --kind says
    #[arg(value_parser = reader_name)]
    name: String,
    #[command(flatten)]
    options: OrderOptions,
}

/// Arguments of `sluice fleet resume`.
#[derive(Debug, Args)]
pub struct ResumeArguments {
    #[command(flatten)]
    target: TargetArguments,
    /// What has the name
    #[arg(long, default_value = "mirror", value_parser = ["mirror", "transform"])]
    kind: String,
}

/// Arguments of `sluice fleet accept`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct AcceptArguments {
    /// Name of the site
    #[arg(value_parser = site_name)]
    site: String,
    /// The topic that its status names [default: all such topics]
    topic: Option<String>,
    #[command(flatten)]
    options: OrderOptions,
}

/// Arguments of `sluice fleet commands`.
#[derive(Debug, Args)]
pub struct CommandsArguments {
    /// Name of the site
    #[arg(value_parser = site_name)]
    site: String,
    #[command(flatten)]
    request: CommandsRequest,
    #[command(flatten)]
    options: OrderOptions,
}

/// Arguments of `sluice fleet retry`.
#[derive(Debug, Args)]
pub struct RetryArguments {
    #[command(flatten)]
    target: TargetArguments,
    /// What has the name
    #[arg(long, default_value = "mirror", value_parser = ["mirror", "bridge"])]
    kind: String,
    /// Only the dead letters of this topic
    #[arg(long, value_parser = topic_name)]
    topic: Option<String>,
    /// Let a mirror also send those of compacted topics, which overwrite newer values
    #[arg(long)]
    force: bool,
}

/// Arguments of `sluice fleet replay`.
#[derive(Debug, Args)]
pub struct ReplayArguments {
    #[command(flatten)]
    target: TargetArguments,
    /// What has the name
    #[arg(long, default_value = "mirror", value_parser = ["mirror", "bridge"])]
    kind: String,
    /// The topic at the site; a mirror needs it
    #[arg(long, value_parser = topic_name)]
    topic: Option<String>,
    /// Where to start: an offset, `start`, a time such as -2h or 2026-11-23T10:00:00Z, or for a
    /// mirror `lost`
    #[arg(
        long,
        value_name = "TIME|OFFSET",
        allow_hyphen_values = true,
        value_parser = mirror_replay::start
    )]
    from: mirror_replay::Start,
    /// Only this partition
    #[arg(long, value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,
    /// Only say how much would be sent
    #[arg(long)]
    dry_run: bool,
}

/// Arguments of `sluice fleet request`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct RequestArguments {
    #[command(flatten)]
    target: TargetArguments,
    #[command(flatten)]
    records: RequestedRecords,
}

/// Arguments of `sluice fleet forget`.
#[derive(Debug, Args)]
pub struct ForgetArguments {
    #[command(flatten)]
    target: TargetArguments,
    /// What has the name
    #[arg(long, default_value = "mirror", value_parser = ["mirror", "bridge", "transform"])]
    kind: String,
    /// Only this topic, instead of all that its settings no longer select
    #[arg(long, value_parser = topic_name)]
    topic: Option<String>,
}

impl ResumeArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        if !self.kind.eq_ignore_ascii_case("transform") {
            return self.target.set_paused("resume");
        }
        let path = format!("/transforms/{}/resume", self.target.name);
        self.target.post::<Value>(&path).map(drop)
    }
}

impl CommandsArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let (method, path) = self.request.route();
        let body = self
            .options
            .ask(Order::request(&self.site, method, &path))?;
        CommandsRequest::show(&parse(&self.site, &body)?, self.options.table.output)
    }
}

impl AcceptArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let mut order = Order::request(&self.site, "POST", "/site/accept");
        order.body = json!({ "topic": self.topic }).to_string();
        site::show_accepted(&parse(&self.site, &self.options.ask(order)?)?)
    }
}

impl TargetArguments {
    pub(super) fn set_paused(&self, verb: &str) -> Result<(), CommandError> {
        self.post::<Paused>(&format!("/mirrors/{}/{verb}", self.name))
            .map(drop)
    }

    fn post<T: DeserializeOwned>(&self, path: &str) -> Result<T, CommandError> {
        let order = Order::request(&self.site, "POST", path);
        parse(&self.site, &self.options.ask(order)?)
    }

    const fn output(&self) -> Format {
        self.options.table.output
    }
}

/// The last segment of a path that may name a topic.
fn segment(topic: Option<&str>) -> String {
    topic.map_or_else(String::new, |topic| format!("/{topic}"))
}

fn is_bridge(kind: &str) -> bool {
    kind.eq_ignore_ascii_case("bridge")
}

impl RetryArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let (target, topic) = (&self.target, segment(self.topic.as_deref()));
        let query = if self.force { "?force=true" } else { "" };
        let route = format!("{}/retry{topic}{query}", target.name);
        if is_bridge(&self.kind) {
            let resent = target.post(&format!("/mqtt/bridges/{route}"))?;
            return mqtt_resend::show(&resent, target.output()).map(drop);
        }
        mirror::show_retried(&target.post(&format!("/mirrors/{route}"))?, target.output())
    }
}

impl ReplayArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let (target, topic) = (&self.target, segment(self.topic.as_deref()));
        let query = mirror_replay::query(self.from, now_ms(), self.partition, self.dry_run);
        let route = format!("{}/replay{topic}{query}", target.name);
        if is_bridge(&self.kind) {
            let resent = target.post(&format!("/mqtt/bridges/{route}"))?;
            return mqtt_resend::show(&resent, target.output()).map(drop);
        }
        if topic.is_empty() {
            return Err(CommandError::Usage(
                "the replay of a mirror needs --topic".to_owned(),
            ));
        }
        mirror_replay::show(&target.post(&format!("/mirrors/{route}"))?, target.output())
    }
}

impl RequestArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let now_ms = now_ms();
        let path = self.records.path(&self.target.name, now_ms)?;
        let result = self.target.post(&path)?;
        self.records.show(&result, now_ms, self.target.output())
    }
}

impl ForgetArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let (target, kind) = (&self.target, self.kind.to_ascii_lowercase());
        let path = forget::path(&kind, &target.name, self.topic.as_deref());
        forget::show(&target.post(&path)?, target.output())
    }
}
