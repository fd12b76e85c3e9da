//! `sluice fleet get`: asks sites what a command would print there.

use std::collections::BTreeSet;
use std::io::Write;

use admin_api::log::Log;
use admin_api::readers::Readers;
use admin_api::site::Export;
use clap::{Args, ValueEnum};
use daemon_config::fleet::site_name;
use fleet::rollout::Site;
use fleet::{Order, advice};
use health::Report;
use serde_json::{Value, json};

use super::centre::{OrderOptions, response_of};
use daemon_cli::command::admin_client::parse;
use daemon_cli::command::client::{CommandError, finish, topic_name};
use daemon_cli::command::time::rfc3339;
use daemon_cli::command::{cluster, losses, mirror_status, mqtt, site, tier, tools, transform};
use daemon_client::ClientError;
use daemon_console::output::{Format, Table};
use daemon_console::terminal::{complain, one_line, stdout};

const EXAMPLES: &str = "\
A site keeps only its newest request. If it is offline, it runs that one when it returns. Of several
sites, the command waits only for those that are online, and JSON is one line for each site.

Examples:
  sluice fleet get site plant-7 --key fleet.key > sites/plant-7.toml
  sluice fleet get status plant-7 plant-8 --key fleet.key
  sluice fleet get routes plant-7 --name plant/boiler/temperature --key fleet.key";

/// What `get` asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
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
    /// The lines of `sluice site routes`
    Routes,
    /// The tables of `sluice mqtt status`
    Mqtt,
    /// The report of `sluice cluster health`
    Cluster,
    /// The table of `sluice transform list`
    Transforms,
    /// The report of `sluice tier status`
    Tier,
    /// The last 200 warnings and errors of the log
    Log,
}

/// Arguments of `sluice fleet get`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct GetArguments {
    /// What to ask for
    #[arg(value_enum)]
    subject: Subject,
    /// Names of the sites
    #[arg(required = true, value_name = "SITE", value_parser = site_name)]
    sites: Vec<String>,
    /// For routes, an MQTT topic or a topic
    #[arg(long)]
    name: Option<String>,
    /// The topic of the status records, which say who is online
    #[arg(long, default_value = mirror::STATUS_TOPIC, value_parser = topic_name)]
    topic: String,
    #[command(flatten)]
    options: OrderOptions,
}

impl GetArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let path = self.path().map_err(CommandError::Usage)?;
        let order_for = |site: &str| Order::request(site, "GET", &path);
        if let [site] = self.sites.as_slice() {
            return self.show(site, &self.options.ask(order_for(site))?);
        }
        let mut seen = BTreeSet::new();
        let mut names = Vec::from_iter(self.sites.iter().map(String::as_str));
        names.retain(|name| seen.insert(*name));
        let mut centre = self.options.open(&names)?;
        centre.read_status(&self.topic)?;
        centre.request(
            names.into_iter().map(order_for).collect(),
            self.options.timeout,
        )?;
        let mut errors = Vec::new();
        for site in &centre.sites {
            match self.show_among_others(site) {
                Err(error @ CommandError::Output(_)) => return Err(error),
                Err(error) => errors.push(ClientError::Other(error.to_string())),
                Ok(()) => {}
            }
        }
        finish(errors)
    }

    fn path(&self) -> Result<String, String> {
        let path = match (self.subject, self.name.as_deref()) {
            (Subject::Routes, name) => return Ok(site::routes_path(name)),
            (_, Some(_)) => return Err("--name is only for routes".to_owned()),
            (Subject::Site, None) => "/site",
            (Subject::Status, None) => "/status",
            (Subject::Losses, None) => "/losses",
            (Subject::Mirrors, None) => "/mirrors",
            (Subject::Readers, None) => "/readers",
            (Subject::Mqtt, None) => "/mqtt",
            (Subject::Cluster, None) => "/cluster",
            (Subject::Transforms, None) => "/transforms",
            (Subject::Tier, None) => "/tier",
            (Subject::Log, None) => "/log",
        };
        Ok(path.to_owned())
    }

    fn show_among_others(&self, site: &Site) -> Result<(), CommandError> {
        let name = site.name.as_str();
        let body = response_of(site)?;
        if !self.options.is_json() {
            writeln!(stdout(), "# {name}")?;
            self.show(name, body)?;
            return Ok(writeln!(stdout())?);
        }
        let response = if self.subject == Subject::Status {
            json!(verdict(name, body)?)
        } else {
            parse(name, body)?
        };
        Ok(writeln!(
            stdout(),
            "{}",
            json!({ "site": name, "response": response })
        )?)
    }

    fn show(&self, site: &str, body: &str) -> Result<(), CommandError> {
        let output = self.options.table.output;
        match self.subject {
            Subject::Site => {
                let export: Export = parse(site, body)?;
                match output {
                    Format::Text => Ok(stdout().write_all(export.text.as_bytes())?),
                    Format::Json => Ok(writeln!(stdout(), "{}", json!(export))?),
                }
            }
            Subject::Status => tools::show_verdict(&verdict(site, body)?, output),
            Subject::Losses => losses::show(site, body, output),
            Subject::Mirrors => mirror_status::show(&parse(site, body)?, output),
            Subject::Readers => self.show_readers(&parse(site, body)?),
            Subject::Routes => site::show_routes(&parse(site, body)?, output),
            Subject::Mqtt => mqtt::StatusArguments::show(&parse(site, body)?, output),
            Subject::Cluster => cluster::AdminArguments::show_health(&parse(site, body)?, output),
            Subject::Transforms => {
                transform::ListArguments::show(&parse(site, body)?, output, false)
            }
            Subject::Tier => tier::BrokerArguments::show_status(&parse(site, body)?, output),
            Subject::Log => self.show_log(&parse(site, body)?),
        }
    }

    fn show_log(&self, log: &Log) -> Result<(), CommandError> {
        if self.options.is_json() {
            return Ok(writeln!(stdout(), "{}", json!(log))?);
        }
        for line in &log.lines {
            let time = rfc3339(line.time_ms);
            writeln!(
                stdout(),
                "{time} node {} {}",
                line.node,
                one_line(&line.text)
            )?;
        }
        for node in &log.silent_nodes {
            complain(format_args!("node {node} did not return its log"));
        }
        Ok(())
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

/// The site's verdict, with advice that can be followed from here.
fn verdict(site: &str, body: &str) -> Result<Report, CommandError> {
    let mut report: Report = parse(site, body)?;
    for finding in &mut report.checks {
        for text in finding.advice.iter_mut().chain([&mut finding.detail]) {
            *text = advice::for_centre(text, site);
        }
    }
    Ok(report)
}
