//! `sluice tier`: `status`, `flush` and `claim` ask a broker; `check` and `restore` use the bucket.

mod check;
mod downlink;
mod restore;
mod rules;

use std::future::Future;
use std::path::PathBuf;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use clap::{Args, Subcommand};
use daemon_client::ClientError;
use daemon_config::load::{self, Flags};
use daemon_config::{Config, environment};
use daemon_console::terminal::show;
use daemon_outbound::bucket::Client;
use serde_json::Value;
use tier::TierError;
use tier::backup::SiteState;
use tier::key::Site;

use self::check::CheckArguments;
pub use self::restore::{RestoreArguments, WriteDirectory};
use super::admin_client::{AdminOptions, cells, read_field, read_list};
use super::client::CommandError;
use super::output::{Format, Output, Report, Table};
use super::time::rfc3339;

const STATUS_HELP: &str = "\
In a cluster it shows the partitions that the node leads.

Examples:
  sluice tier status
  sluice tier status --admin gateway-2:9644 --output json";

const CLAIM_HELP: &str = "\
A broker that finds another one's claim stops uploading, evicting and deleting. This command fences
the other one instead, unless the site has records that this broker lacks. With --site, or after a
change of tier.site, the broker copies its objects to the new name and leaves the old site alone.
To bring a site back on an empty data directory, use `sluice tier restore`.

Examples:
  sluice tier claim
  sluice tier claim --site plant-2";

const FLUSH_HELP: &str = "\
Before a change of hardware, stop the producers and run it on any node. It waits as long as uploads
make progress, and exits with 1 if a record that was committed at its start is not in the bucket.

Examples:
  sluice tier flush && sudo systemctl stop sluice";

/// Other sites that are named when the wanted one has no state.
const SITES_SHOWN: usize = 10;

/// The commands of `sluice tier`.
#[derive(Debug, Subcommand)]
pub enum TierCommand {
    /// Show how far each tiered partition is uploaded
    #[command(after_help = STATUS_HELP)]
    Status(BrokerArguments),
    /// Look for missing, corrupt and orphaned objects in the bucket
    Check(CheckArguments),
    /// Make this broker the owner of its site in the bucket
    #[command(after_help = CLAIM_HELP)]
    Claim(ClaimArguments),
    /// Upload all committed records of tiered topics, and the site's state
    #[command(after_help = FLUSH_HELP)]
    Flush(BrokerArguments),
    /// Fill an empty data directory from the bucket
    Restore(RestoreArguments),
}

/// Arguments of the commands that ask a broker.
#[derive(Debug, Args)]
pub struct BrokerArguments {
    #[command(flatten)]
    admin: AdminOptions,
    /// Output format
    #[arg(long, alias = "format", value_enum, default_value_t = Format::Text)]
    output: Format,
}

/// Arguments of `claim`.
#[derive(Debug, Args)]
pub struct ClaimArguments {
    #[command(flatten)]
    broker: BrokerArguments,
    /// Continue under this name, which is unused or the broker's present one
    #[arg(long, value_name = "NAME", value_parser = site_name)]
    site: Option<String>,
}

fn site_name(text: &str) -> Result<String, String> {
    match text.contains('/') {
        true => Err("expected a name without `/`".to_owned()),
        false => tier::key::check_path(text).map(|()| text.to_owned()),
    }
}

/// Which bucket and which site.
#[derive(Debug, Args)]
struct BucketOptions {
    /// Configuration file with [tier] [default: /etc/sluice/sluice.toml and conf.d beside it]
    #[arg(short, long, value_name = "FILE", value_parser = super::path_parser())]
    config: Option<PathBuf>,
    /// The site's name in the bucket [default: tier.site]
    #[arg(long, value_name = "NAME")]
    site: Option<String>,
}

/// A site in a bucket.
struct Bucket {
    config: Config,
    client: Client,
    site: Site,
}

impl TierCommand {
    pub(super) fn run(&self, write: WriteDirectory) -> Result<(), CommandError> {
        match self {
            Self::Status(arguments) => arguments.status(),
            Self::Check(arguments) => arguments.run(),
            Self::Claim(arguments) => arguments.broker.claim(arguments.site.as_deref()),
            Self::Flush(arguments) => arguments.flush(),
            Self::Restore(arguments) => arguments.run(write),
        }
    }
}

impl BrokerArguments {
    fn status(&self) -> Result<(), CommandError> {
        Self::show_status(&self.admin.ask_json("/tier")?, self.output)
    }

    /// Prints the body of `GET /tier`.
    ///
    /// # Errors
    /// The response lacks a field, or standard output cannot be written.
    pub fn show_status(status: &Value, output: Format) -> Result<(), CommandError> {
        let mut table = Table::new(&PARTITION_TITLES).fitted(2);
        for partition in read_list(status, "/partitions")? {
            table.push(cells(partition, &PARTITION_NAMES));
        }
        if !read_field::<bool>(status, "/is_configured")? && table.is_empty() {
            return Err(failed("this broker has no [tier] configuration"));
        }
        let field = |name: &str| status.get(name).cloned();
        let saved_at = field("state_saved_at_ms").and_then(|ms| ms.as_i64());
        let report = Report::default()
            .field("SITE", field("site"))
            .field("GENERATION", field("generation"))
            .field("FENCED", field("fenced"))
            .field("ERROR", field("error"))
            .field("STATE-SAVED", saved_at.map(rfc3339))
            .field("STATE-ERROR", field("state_error"))
            .field("LATE-SECONDS", status.pointer("/late/seconds").cloned())
            .table("PARTITIONS", table);
        Ok(Output::new(output).report(&report)?)
    }

    /// Starts a command of the broker, and waits for its result.
    fn run_job(&self, path: &str) -> Result<Value, CommandError> {
        let started = self.admin.ask("POST", path)?;
        let mut result: Value = serde_json::from_str(&started)
            .map_err(|error| failed(format!("invalid response, is this Sluice? {error}")))?;
        if result.get("is_running").is_some() {
            self.note("Waiting for the broker; `sluice tier status` shows how far it is.\n\n");
        }
        while result.get("is_running").is_some() {
            result = self.admin.ask_json(path)?;
        }
        Ok(result)
    }

    fn note(&self, text: &str) {
        if matches!(self.output, Format::Text) {
            show(text);
        }
    }

    fn claim(&self, site: Option<&str>) -> Result<(), CommandError> {
        // An older broker would ignore the name, and take the old site over.
        if site.is_some()
            && self
                .admin
                .ask_json("/tier")?
                .get("configured_site")
                .is_none()
        {
            return Err(failed("--site needs a broker of release 0.3.0 or later"));
        }
        let query = site.map(|name| format!("?site={name}")).unwrap_or_default();
        self.run_job(&format!("/tier/claim{query}"))?;
        let status = self.admin.ask_json("/tier")?;
        let report = Report::default()
            .field("SITE", status.get("site").cloned())
            .field("GENERATION", status.get("generation").cloned());
        Output::new(self.output).report(&report)?;
        let configured = status.get("configured_site").and_then(Value::as_str);
        if let Some(name) = site.filter(|_| site != configured) {
            self.note(&format!(
                "\nSet tier.site = \"{name}\", so that a restore finds this history.\n"
            ));
        }
        Ok(())
    }

    fn flush(&self) -> Result<(), CommandError> {
        let flushed = self.run_job("/tier/flush")?;
        let titles = &[
            "TOPIC",
            "PARTITION",
            "UPLOADED-END",
            "HIGH-WATERMARK",
            "ERROR",
        ];
        let (mut table, mut errors, mut later) = (Table::new(titles).fitted(2), Vec::new(), 0);
        for one in read_list(&flushed, "/partitions")? {
            table.push(cells(
                one,
                &[
                    "topic",
                    "partition",
                    "uploaded_end",
                    "high_watermark",
                    "error",
                ],
            ));
            errors.extend(one.get("error").and_then(Value::as_str));
            let high_watermark: i64 = read_field(one, "/high_watermark")?;
            let uploaded_end: i64 = read_field(one, "/uploaded_end")?;
            later += high_watermark.saturating_sub(uploaded_end.max(0)).max(0);
        }
        let state_error = flushed.get("state_error").and_then(Value::as_str);
        let report = Report::default()
            .field("STATE-SAVED", state_error.is_none())
            .field("STATE-ERROR", state_error)
            .field("RECORDS-NOT-UPLOADED", later)
            .field("TOPICS-NOT-TIERED", flushed.get("not_tiered").cloned())
            .table("PARTITIONS", table);
        Output::new(self.output).report(&report)?;
        if let Some(error) = errors.first().copied().or(state_error) {
            return Err(failed(format!("the flush is incomplete: {error}")));
        }
        if later > 0 {
            self.note(
                "\nMore records have arrived meanwhile. Stop the producers and flush again.\n",
            );
        }
        Ok(())
    }
}

const PARTITION_TITLES: [&str; 10] = [
    "TOPIC",
    "PARTITION",
    "LOG-START",
    "LOCAL-START",
    "UPLOADED-END",
    "HIGH-WATERMARK",
    "REMOTE-BYTES",
    "PENDING-BYTES",
    "ERROR",
    "UNREADABLE",
];
const PARTITION_NAMES: [&str; 10] = [
    "topic",
    "partition",
    "log_start",
    "local_start",
    "uploaded_end",
    "high_watermark",
    "remote_bytes",
    "pending_bytes",
    "error",
    "unreadable",
];

impl BucketOptions {
    /// Reads the configuration as `sluice start` would with these flags.
    fn open(&self, mut values: Vec<(&'static str, String)>) -> Result<Bucket, CommandError> {
        let usage = |error: &dyn ToString| CommandError::Usage(error.to_string());
        values.extend(self.site.clone().map(|site| ("tier.site", site)));
        let file = self.config.clone();
        let variables = environment::as_text(std::env::vars_os()).map_err(|error| usage(&error))?;
        let loaded = load::load(&Flags { file, values }, variables.into_iter());
        let config = loaded.map_err(|error| usage(&error))?;
        if !config.tier.is_configured() {
            return Err(usage(
                &"the configuration has no [tier]; name its file with --config",
            ));
        }
        Ok(Bucket {
            client: Client::new(&config.tier).map_err(|error| usage(&error))?,
            site: Site::new(&config.tier.prefix, &config.tier.site_name()),
            config,
        })
    }
}

impl Bucket {
    /// The sites with the names that `sluice tier claim` suggests to copies of this one.
    fn branches(&self) -> Result<Vec<String>, CommandError> {
        let (prefix, name) = (
            format!("{}.", self.site.root().trim_end_matches('/')),
            self.config.tier.site_name(),
        );
        let numbers = complete(tier::restore::site_names(
            &self.client,
            &prefix,
            SITES_SHOWN,
        ))?;
        Ok(numbers
            .iter()
            .map(|number| format!("{name}.{number}"))
            .collect())
    }

    /// The manifests of the site's states, newest first; at least one.
    fn states(&self) -> Result<Vec<(String, u64)>, CommandError> {
        let states = complete(SiteState::list(&self.client, &self.site))?;
        if !states.is_empty() {
            return Ok(states);
        }
        let prefix = match self.config.tier.prefix.as_str() {
            "" => String::new(),
            prefix => format!("{prefix}/"),
        };
        let names = complete(tier::restore::site_names(
            &self.client,
            &prefix,
            SITES_SHOWN,
        ))?;
        let hint = match names.is_empty() {
            true => "nothing is stored there; check tier.bucket and tier.prefix".to_owned(),
            false => format!("choose with --site among {}", names.join(", ")),
        };
        Err(failed(format!(
            "the bucket has no state below {}; {hint}",
            self.site.root()
        )))
    }
}

/// Runs a future whose only waits are those of the blocking client.
pub(super) fn complete<T>(
    future: impl Future<Output = Result<T, TierError>>,
) -> Result<T, TierError> {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => Err(TierError::Local("a request did not complete".to_owned())),
    }
}

impl From<TierError> for CommandError {
    fn from(error: TierError) -> Self {
        failed(error.to_string())
    }
}

fn failed(line: impl Into<String>) -> CommandError {
    ClientError::Other(line.into()).into()
}
