//! `sluice doctor`: checks the machine, the configuration and the remote clusters.
//!
//! It works whether the broker runs or not, and changes nothing. Each module gathers its facts and
//! passes them to functions that only judge.

mod bridges;
mod disk;
pub(super) mod examined;
mod flushes;
mod joins;
mod layout;
mod listeners;
mod machine;
mod path_mtu;
mod ports;
mod remote;
mod rights;
mod shared_keys;
mod tier;

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use daemon_config::security::Security;
use daemon_config::uplink::Uplink;
use daemon_config::value::{ADMIN, duration, remote_address};
use daemon_config::{Config, HostPort, passwords};
use health::text::count;
use health::{Finding, Status};
use kafka_lite::duration::TimeUnit;
use serde_json::Value;

use self::examined::Examined;
use super::access::{Account, named_files};
use super::broker::{Process, Snapshot};
use super::check;
use super::{Target, dialable, failed};
use crate::command::client::CommandError;
use crate::command::output::Format;

/// Pause between two attempts of `--ready --wait`.
const READY_RETRY_INTERVAL: Duration = Duration::from_millis(250);

const AS_ROOT: &str = "run `sudo sluice doctor`";

const EXAMPLES: &str = "\
It examines the configuration of the broker that runs on this machine. With --config, or if
none runs, it examines what `sluice start` would read.

Exits with 0 if no check failed (warnings do not count), with 1 if one did, and with 2 if the
configuration is invalid.

Examples:
  sudo sluice doctor
  sluice doctor --config gateway.toml --output json
  sluice doctor --ready --wait 2m";

/// Arguments of `sluice doctor`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct DoctorArguments {
    #[command(flatten)]
    target: Target,
    /// The data directory, if the broker is started with this flag
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// Check only that the broker runs and accepts records: the health check after an update
    #[arg(long)]
    ready: bool,
    /// With --ready, keep trying for this long, such as 30s or 2m
    #[arg(long, value_name = "DURATION", requires = "ready", value_parser = wait_duration)]
    wait: Option<Duration>,
    /// How to print
    #[arg(long, value_enum, default_value_t = Format::Text)]
    output: Format,
}

fn wait_duration(text: &str) -> Result<Duration, String> {
    duration(text, TimeUnit::Seconds, 0, 86_400).map(Duration::from_secs)
}

/// A path that keeps its meaning in the broker's working directory. An invalid one stays as it is.
fn absolute(text: &str) -> String {
    let path = daemon_config::value::path(text).ok();
    let path = path.and_then(|path| std::path::absolute(path).ok());
    path.map_or_else(|| text.to_owned(), |path| path.display().to_string())
}

impl DoctorArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let flags = self
            .data_dir
            .iter()
            .map(|path| ("data.dir", absolute(path)));
        let broker = (!self.ready).then(|| Snapshot::take(&self.target));
        let running = broker.as_ref().and_then(|broker| broker.as_ref().ok());
        let examined = Examined::load(&self.target, running, flags.collect());
        let loaded = examined.config;
        let mut checks = match &broker {
            None => self.wait_until_ready(loaded.as_ref().ok()),
            Some(broker) => examine(&examined.target, &loaded, broker),
        };
        checks.extend(examined.mismatch);
        let width = check::name_width(&checks);
        let line =
            |check: &Finding| format!("{}{}\n", check::label(check, width), check::text(check));
        let output = match self.output {
            Format::Text => checks.iter().map(line).collect(),
            Format::Json => format!("{}\n", check::to_json(&checks)),
        };
        let failures = checks.iter().filter(|one| one.status == Status::Failed);
        let result = match failures.map(|_| 1).sum() {
            0 => Ok(()),
            _ if loaded.is_err() && !self.ready => Err(CommandError::Usage(
                "the configuration is invalid".to_owned(),
            )),
            failures => Err(failed(format!("{} failed", count(failures, "check")))),
        };
        check::print_then(output, result)
    }

    fn wait_until_ready(&self, config: Option<&Config>) -> Vec<Finding> {
        let deadline = Instant::now() + self.wait.unwrap_or_default();
        loop {
            let checks = readiness(&self.target, config);
            if Status::of_all(&checks) != Status::Failed || Instant::now() >= deadline {
                return checks;
            }
            std::thread::sleep(READY_RETRY_INTERVAL);
        }
    }
}

/// Only what a rollback could repair: neither the uplink nor the clock counts.
fn readiness(target: &Target, config: Option<&Config>) -> Vec<Finding> {
    if let Some(config) = config.filter(|one| one.admin_listen.is_none() && target.admin.is_none())
    {
        let skipped = Finding::skipped("broker", "admin.listen is off");
        let mut checks = vec![skipped, kafka_without_admin(config)];
        checks.extend(disk::volatile_directory(config));
        return checks;
    }
    let broker = match Snapshot::take(target) {
        Ok(broker) => broker,
        Err(error) => return vec![health::missing_report::no_broker(&error)],
    };
    let mut checks = vec![broker.readiness()];
    if broker.refusal.is_none() {
        checks.extend(broker.failure(health::disk::FILE_SYSTEM));
    }
    if broker.is_local() && !broker.is_read_only() {
        checks.extend(
            listener_of(&broker, "kafka.listen")
                .map(dialable)
                .map(kafka),
        );
    }
    checks
}

/// Where a running broker listens, unless that listener is off.
fn listener_of(broker: &Snapshot, key: &str) -> Option<HostPort> {
    let address = broker.setting(key).filter(|address| *address != "off")?;
    remote_address(address, ADMIN).ok()
}

/// Without `kafka.listen`, only the local socket shows that the broker serves.
fn kafka_without_admin(config: &Config) -> Finding {
    match &config.kafka_listen {
        Some(address) => kafka(dialable(address.clone())),
        None if !daemon_config::local_socket::is_bound(&config.data_dir) => {
            Finding::failed("kafka", "there is no local socket; is the broker running?")
        }
        None => Finding::ok("kafka", "the local socket exists"),
    }
}

fn kafka(address: HostPort) -> Finding {
    match daemon_outbound::kafka::Connection::open(
        &address,
        &Security::default(),
        &daemon_outbound::Meter::default(),
    ) {
        Ok(_) => Finding::ok("kafka", format!("{address} responds")),
        Err(problem) => Finding::failed("kafka", problem.detail),
    }
}

/// The checks for a broker that runs them on itself, given its `/config`, its `/mirrors` and its
/// verdict. It blocks on the disk and on the remote clusters.
pub fn doctor_in_process(
    config: Config,
    process: Process,
    mirrors: Value,
    verdict: Vec<Finding>,
) -> Vec<Finding> {
    let target = Target {
        config: process.config_file.as_ref().map(Into::into),
        admin: None,
    };
    let broker = Snapshot {
        process: Some(process),
        verdict: verdict.into(),
        mirrors: Some(mirrors),
        ..Snapshot::default()
    };
    examine(&target, &Ok(config), &Ok(broker))
}

/// All checks, in the order in which they are printed.
pub(super) fn examine(
    target: &Target,
    loaded: &Result<Config, String>,
    broker: &Result<Snapshot, String>,
) -> Vec<Finding> {
    let config = loaded.as_ref().ok();
    let mut checks = vec![configuration(target, loaded), running(broker, config)];
    if let Ok(broker) = broker {
        checks.extend(health::doctor::summarize(broker.verdict()));
        checks.extend(layout::bottleneck(broker));
    }
    let broker = broker.as_ref().ok().filter(|broker| broker.is_local());
    checks.extend(machine::examine(config, broker));
    checks.extend(layout::examine(broker));
    if let Some(config) = config {
        checks.extend(disk::examine(config));
        checks.push(permissions(config, target.config.is_none()));
        checks.extend(ports::examine(config, broker));
        checks.extend(ports::without_login(config, broker));
        checks.extend(listeners::examine(config));
        // First, so that the checks of the uplinks use packets that pass.
        checks.extend(path_mtu::examine(config));
        checks.extend(remote::examine(config, broker));
        checks.extend(bridges::examine(config));
        checks.extend(tier::examine(config));
    }
    checks
}

fn configuration(target: &Target, loaded: &Result<Config, String>) -> Finding {
    const NAME: &str = "configuration";
    let config = match loaded {
        Ok(config) => config,
        Err(error) => {
            return Finding::failed(NAME, error).advise("correct it; some checks need it");
        }
    };
    let mut warnings = daemon_config::warnings::warnings(config);
    if target.config.is_none() {
        warnings.extend(daemon_config::warnings::ignored_files(config));
    }
    if let Some(warning) = warnings.first() {
        return Finding::warning(NAME, warning).advise("`sluice config check` lists all warnings");
    }
    let files = config.files.iter().map(|file| file.display().to_string());
    match files.collect::<Vec<_>>().as_slice() {
        [] => Finding::ok(NAME, "no file; defaults and variables apply"),
        files => Finding::ok(NAME, files.join(", ")),
    }
}

fn running(broker: &Result<Snapshot, String>, config: Option<&Config>) -> Finding {
    const NAME: &str = "broker";
    let broker = match broker {
        Ok(broker) => broker,
        Err(error) if config.is_none_or(|config| config.admin_listen.is_none()) => {
            return Finding::skipped(NAME, error);
        }
        Err(error) => {
            let advice = "`systemctl start sluice`; `journalctl -u sluice` says why it stopped";
            return Finding::warning(NAME, error).advise(advice);
        }
    };
    let readiness = broker.readiness();
    if readiness.status != Status::Ok {
        return readiness;
    }
    if let Some(storage) = broker.failure("storage") {
        let name = NAME.to_owned();
        return Finding { name, ..storage };
    }
    if broker.version() != Some(env!("CARGO_PKG_VERSION")) {
        return Finding::warning(NAME, "it runs another version than this command")
            .advise("restart it to complete the upgrade");
    }
    if !broker.is_local() {
        return Finding::warning(NAME, format!("{} is on another machine", broker.address))
            .advise("run doctor there; the other checks are about this machine");
    }
    let resolve = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let checked = config.map(|config| resolve(&config.data_dir));
    match (broker.setting("data.dir").map(PathBuf::from), checked) {
        (Some(used), Some(checked)) if resolve(&used) != checked => {
            let (used, checked) = (used.display(), checked.display());
            Finding::warning(NAME, format!("it uses {used}, but {checked} is checked"))
                .advise("give doctor the broker's --config or --data-dir")
        }
        _ => readiness,
    }
}

fn permissions(config: &Config, is_default_configuration: bool) -> Finding {
    const NAME: &str = "permissions";
    let account = Account::of_broker(config, is_default_configuration);
    let denial = account.as_ref().and_then(|account| {
        let file = account.find_unreadable_file(config);
        file.or_else(|| account.find_unwritable_data(&config.data_dir))
    });
    if let Some(denial) = denial {
        return Finding::failed(NAME, denial.problem).advise(denial.remedy);
    }
    if let Some(file) = named_files(config).find(|file| is_denied(file))
        && account.as_ref().is_some_and(|one| !one.is_current())
    {
        return Finding::skipped(NAME, format!("cannot read {}", file.display())).advise(AS_ROOT);
    }
    if let Err(error) = read_named_files(config) {
        return Finding::failed(NAME, error).advise("correct the file; the broker cannot start");
    }
    // The check `tier` reports the files of the bucket, and that of a mirror its token.
    let mut uplinks = Uplink::all(config);
    uplinks.retain(|one| !matches!(one, Uplink::Bucket(_) | Uplink::Token(_)));
    if let Err(error) = uplinks.iter().try_for_each(Uplink::check) {
        return Finding::failed(NAME, error.to_string())
            .advise("correct the file; its uplink waits until then");
    }
    let user = account.map_or_else(
        || "this user".to_owned(),
        |one| format!("user {}", one.name),
    );
    Finding::ok(NAME, format!("{user} can use all files"))
}

fn is_denied(path: &Path) -> bool {
    File::open(path).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
}

fn read_named_files(config: &Config) -> Result<(), String> {
    if let Some(file) = &config.mqtt_password_file {
        drop(passwords::read(file)?);
    }
    if let Some(cluster) = &config.cluster {
        drop(cluster.read_secret()?);
    }
    for listener in &config.listeners {
        drop(listener.load_tls()?);
    }
    Ok(())
}
