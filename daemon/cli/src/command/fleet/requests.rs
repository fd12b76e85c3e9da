//! `sluice fleet get`, `pause`, `resume`, `retry`, `replay` and `forget`: one order to one site.

use std::io::Write;

use admin_api::mirrors::Paused;
use admin_api::readers::Readers;
use admin_api::site::Export;
use clap::{Args, ValueEnum};
use config::fleet::site_name;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::centre::OrderOptions;
use crate::command::admin_client::parse;
use crate::command::client::CommandError;
use crate::command::forget::reader_name;
use crate::command::names::topic_name;
use crate::command::output::{Format, Table};
use crate::command::terminal::stdout;
use crate::command::{forget, losses, mirror, mirror_replay, mirror_status, mqtt_resend, tools};

const EXAMPLES: &str = "\
A site keeps only its newest request. If it is offline, it runs that one when it returns.

Examples:
  sluice fleet get site plant-7 --key fleet.key > sites/plant-7.toml
  sluice fleet get status plant-7 --key fleet.key
  sluice fleet pause plant-7 headquarters --key fleet.key
  sluice fleet replay plant-7 headquarters --topic mqtt --from lost --key fleet.key
  sluice fleet forget plant-7 cloud --kind bridge --key fleet.key";

/// What `get` asks for.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Subject {
    /// The settings, as `sluice site export` prints them
    Site,
    /// The health checks of `sluice status`
    Status,
    /// The list of `sluice losses`
    Losses,
    /// The tables of `sluice mirror status`
    Mirrors,
    /// The backlog of each mirror, bridge, upload and transform
    Readers,
}

/// Arguments of `sluice fleet get`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct GetArguments {
    /// What to ask for
    #[arg(value_enum)]
    subject: Subject,
    /// Name of the site
    #[arg(value_parser = site_name)]
    site: String,
    #[command(flatten)]
    options: OrderOptions,
}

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
    from: String,
    /// Only this partition
    #[arg(long, value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,
    /// Only say how much would be sent
    #[arg(long)]
    dry_run: bool,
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

impl GetArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let (site, output) = (self.site.as_str(), self.options.table.output);
        let get = |path: &str| self.options.ask(site, "GET", path);
        match self.subject {
            Subject::Site => {
                let export: Export = parse(site, &get("/site")?)?;
                match output {
                    Format::Text => Ok(stdout().write_all(export.text.as_bytes())?),
                    Format::Json => Ok(writeln!(stdout(), "{}", json!(export))?),
                }
            }
            Subject::Status => tools::show_verdict(&parse(site, &get("/status")?)?, output),
            Subject::Losses => losses::show(site, &get("/losses")?, output),
            Subject::Mirrors => mirror_status::show(&parse(site, &get("/mirrors")?)?, output),
            Subject::Readers => self.show_readers(&parse(site, &get("/readers")?)?),
        }
    }

    fn show_readers(&self, response: &Readers) -> Result<(), CommandError> {
        if self.options.is_json() {
            return Ok(writeln!(stdout(), "{}", json!(response))?);
        }
        let mut table = Table::new(&[
            "KIND",
            "NAME",
            "LAG-RECORDS",
            "LAG-SECONDS",
            "ORPHANED-TOPICS",
        ]);
        for reader in &response.readers {
            table.push(vec![
                json!(reader.kind),
                json!(reader.name),
                json!(reader.lag_records),
                json!(reader.oldest_age_seconds),
                Value::from(reader.orphaned_topics.clone()),
            ]);
        }
        Ok(self.options.table.output().table(&table)?)
    }
}

impl TargetArguments {
    pub(super) fn set_paused(&self, verb: &str) -> Result<(), CommandError> {
        self.post::<Paused>(&format!("/mirrors/{}/{verb}", self.name))
            .map(drop)
    }

    fn post<T: DeserializeOwned>(&self, path: &str) -> Result<T, CommandError> {
        parse(&self.site, &self.options.ask(&self.site, "POST", path)?)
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
        let query = mirror_replay::query(&self.from, self.partition, self.dry_run);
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

impl ForgetArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let (target, kind) = (&self.target, self.kind.to_ascii_lowercase());
        let path = forget::path(&kind, &target.name, self.topic.as_deref());
        forget::show(&target.post(&path)?, target.output())
    }
}
