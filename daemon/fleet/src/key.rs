//! `sluice fleet key`, and the file of a key that signs orders.

use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::Args;
use daemon_config::security::{private_key, random_bytes};
use daemon_console::terminal::show;
use fleet::SigningKey;

use super::failed;
use daemon_cli::command::client::{CommandError, path_parser};
use daemon_cli::command::tls;

const HELP: &str = "\
The public key is the last word of the output. Give it to `sluice site init --fleet-key`, or put it
into fleet.keys. Whoever has the file can change the settings of every site that lists the key.

Examples:
  sluice fleet key fleet.key
  sluice fleet key spare.key";

/// Arguments of `sluice fleet key`.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct KeyArguments {
    /// The file of the private key; it is created if it does not exist, and never replaced
    #[arg(value_parser = path_parser())]
    file: PathBuf,
}

impl KeyArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        if self.file.symlink_metadata().is_err() {
            let encoded = BASE64.encode(SigningKey::pkcs8_of(&random_bytes().map_err(failed)?));
            let label = "PRIVATE KEY-----";
            let pem = format!("-----BEGIN {label}\n{encoded}\n-----END {label}\n");
            tls::write(&self.file, &pem, 0o600).map_err(failed)?;
        }
        let public_key = load("key", &self.file)?.public_key();
        show(format_args!("The public key is {public_key}\n"));
        Ok(())
    }
}

/// Reads a private key. `flag` names it in an error.
pub(super) fn load(flag: &str, file: &Path) -> Result<SigningKey, CommandError> {
    let key = private_key(flag, file).map_err(|error| CommandError::Usage(error.into()))?;
    SigningKey::from_pkcs8(key.secret_der()).ok_or_else(|| {
        CommandError::Usage(format!(
            "{flag} {}: not an Ed25519 key; make one with `sluice fleet key`",
            file.display()
        ))
    })
}
