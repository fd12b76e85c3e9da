//! `sluice config check FILE`: whether a file can be used, and what in it does nothing.

use std::path::Path;
use std::process::ExitCode;

use cli::command::{EXIT_USAGE, complain, show};
use config::load::check_file;
use config::security::Security;
use config::warnings::warnings;
use config::{Config, passwords};

use crate::mqtt_bridge;

/// Checks the file; exit code 2 and one line when it cannot be used.
pub fn run(file: &Path) -> ExitCode {
    let config = check_file(file).map_err(|error| error.to_string());
    match config.and_then(|config| check_named_files(&config).map(|()| config)) {
        Ok(config) => {
            for line in warnings(&config) {
                complain(line);
            }
            show(format_args!("{}: ok\n", file.display()));
            ExitCode::SUCCESS
        }
        Err(error) => {
            complain(error);
            ExitCode::from(EXIT_USAGE)
        }
    }
}

/// Passwords, certificates and keys that cannot be used are found now, not by the first connection.
pub(super) fn check_named_files(config: &Config) -> Result<(), String> {
    if let Some(file) = &config.mqtt_password_file {
        drop(passwords::read(file).map_err(|reason| format!("mqtt.password.file: {reason}"))?);
    }
    for mirror in &config.mirrors {
        let refused = |reason| format!("mirror.{reason} (mirror {})", mirror.name);
        drop(Security::load(mirror).map_err(refused)?);
    }
    mqtt_bridge::build(config, 1).map(drop)
}
