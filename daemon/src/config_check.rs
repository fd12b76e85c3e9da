//! `sluice config check`: whether a configuration can be used, and what in it has no effect.

use std::path::Path;
use std::process::ExitCode;

use daemon_cli::command::EXIT_USAGE;
use daemon_cli::command::tools::access::Account;
use daemon_config::check::check_memory;
use daemon_config::load::{self, DEFAULT_FILE, Flags, check_file};
use daemon_config::site::mirror_keys::warnings_of_files;
use daemon_config::uplink::Uplink;
use daemon_config::warnings::{ignored_files, warnings};
use daemon_config::{Config, ConfigError, Position, environment, passwords};
use daemon_console::terminal::{complain, show};

use crate::start::choose_memory_and_shards;

/// Checks one file, or everything that `start` reads. An error is one line and exit code 2.
pub fn run(file: Option<&Path>) -> ExitCode {
    match file.map_or_else(check_as_start, check_alone) {
        Ok(config) => {
            warnings(&config).into_iter().for_each(complain);
            warnings_of_files(&config).into_iter().for_each(complain);
            for file in &config.files {
                show(format_args!("{}: ok\n", file.display()));
            }
            if config.files.is_empty() {
                show("no configuration file; defaults and variables: ok\n");
            }
            ExitCode::SUCCESS
        }
        Err(error) => {
            complain(error);
            ExitCode::from(EXIT_USAGE)
        }
    }
}

fn check_as_start() -> Result<Config, String> {
    let variables = environment::as_text(std::env::vars_os()).map_err(|error| error.to_string())?;
    let names = variables.iter().map(|(name, _)| name.clone());
    let unknown = environment::unknown_variables(names);
    let loaded = load::load(&Flags::default(), variables.iter().cloned());
    let config = loaded.map_err(|error| error.to_string())?;
    let (memory_bytes, shards) = choose_memory_and_shards(&config);
    check_memory(&config, memory_bytes, shards)
        .map_err(|fault| format!("{}: {}", fault.key, fault.reason))?;
    check_named_files(&config)?;
    Uplink::check_all(&config)?;
    check_access(&config, true)?;
    ignored_files(&config).into_iter().for_each(complain);
    let overridden = load::overridden_values(&config.files, variables.into_iter());
    for line in overridden.map_err(|error| error.to_string())? {
        complain(line);
    }
    if let Some(names) = unknown {
        complain(format!("ignoring unknown environment variables: {names}"));
    }
    Ok(config)
}

/// The file may be meant for another machine, so what is true only of this one is a warning.
fn check_alone(file: &Path) -> Result<Config, String> {
    let config = check_file(file).map_err(|error| error.to_string())?;
    check_named_files(&config)?;
    Uplink::check_all(&config)?;
    let is_default = file
        .canonicalize()
        .is_ok_and(|file| file == Path::new(DEFAULT_FILE));
    if let Err(line) = check_access(&config, is_default) {
        complain(line);
    }
    if is_default {
        complain("conf.d and variables are not checked; for that, leave out the file name");
    }
    Ok(config)
}

/// That this process can read the files says nothing about the service if it runs as root.
fn check_access(config: &Config, is_default_configuration: bool) -> Result<(), String> {
    let account = Account::of_broker(config, is_default_configuration);
    let others = account.filter(|account| !account.is_current());
    match others.and_then(|account| account.find_unreadable_file(config)) {
        Some(denial) => Err(format!("{}; run {}", denial.problem, denial.remedy)),
        None => Ok(()),
    }
}

/// Checks the files without which a new broker does not start: all but those of uplinks.
pub(super) fn check_named_files(config: &Config) -> Result<(), ConfigError> {
    if let Some(file) = &config.mqtt_password_file {
        drop(
            passwords::read(file)
                .map_err(|reason| Position::key("mqtt.password.file").error(reason))?,
        );
    }
    if let Some(cluster) = &config.cluster {
        drop(cluster.read_secret()?);
    }
    for listener in &config.listeners {
        drop(listener.load_tls()?);
    }
    if config.tier.is_configured() {
        let refused = |message: String| Position::key("tier.endpoint").error_with_message(message);
        drop(config.tier.locate().map_err(refused)?);
    }
    daemon_config::transform::check_modules(config, choose_memory_and_shards(config).0)
}
