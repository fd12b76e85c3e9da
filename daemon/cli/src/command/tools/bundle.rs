//! `sluice support-bundle`: an archive of everything a bug report needs.
//!
//! It never copies a file of the data directory or a configuration file.
//! The text that it does not control, such as the log, passes through [`Redactor`].

use std::fmt::Write as _;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use clap::Args;
use daemon_config::redactor::Redactor;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};

use super::broker::Snapshot;
use super::doctor::examined::Examined;
use super::{Target, check, doctor, failed, print, settings, status};
use crate::command::client::CommandError;
use crate::command::time::now_ms;

/// Most recent lines of the service's log that are included.
const LOG_LINES: &str = "5000";

/// Entries of the data directory that are listed.
const LISTED_FILES_MAX: usize = 10_000;

const SYSTEM_FILES: [&str; 7] = [
    "/etc/os-release",
    "/proc/version",
    "/proc/device-tree/model",
    "/proc/uptime",
    "/proc/loadavg",
    "/proc/meminfo",
    "/proc/diskstats",
];

/// An error in a configuration file may quote the line, and the line may hold a misplaced secret.
const CONFIGURATION_ERROR: &str = "the configuration is invalid; `sluice config check` says why";

/// Text from a remote broker may quote a password, and only known passwords can be removed.
const PASSWORDS_UNKNOWN: &str = "left out, because the passwords to remove from it cannot be read; \
                                 run `sluice config check` as root, then create the bundle again";

const EXAMPLES: &str = "\
Examples:
  sudo sluice support-bundle
  sudo sluice support-bundle /tmp/gateway-7.tar.gz";

/// Arguments of `sluice support-bundle`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct BundleArguments {
    /// The archive to create [default: sluice-support-TIME.tar.gz]
    #[arg(value_parser = crate::command::path_parser())]
    file: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
}

impl BundleArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let seconds = now_ms().unsigned_abs().div_euclid(1000);
        let default = || format!("sluice-support-{seconds}.tar.gz").into();
        let path = self.file.clone().unwrap_or_else(default);
        let cannot = |error: io::Error| failed(format!("{}: {error}", path.display()));
        // Collecting may change the working directory.
        let absolute = std::path::absolute(&path).map_err(cannot)?;
        let entries = collect(&self.target);
        let mut options = OpenOptions::new();
        let file = options
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&absolute);
        let file = file.map_err(cannot)?;
        give_to_sudo_user(&file);
        if let Err(error) = write_archive(file, &entries, seconds) {
            let _best_effort: io::Result<()> = fs::remove_file(&absolute);
            return Err(cannot(error));
        }
        print(format!("{}\n", path.display()))
    }
}

/// Lets the user who ran `sudo` copy the archive. A file system without owners, such as that of a
/// USB stick, refuses the change and does not need it.
fn give_to_sudo_user(file: &fs::File) {
    let id = |name: &str| std::env::var(name).ok()?.parse::<u32>().ok();
    if rustix::process::geteuid().is_root() {
        let _best_effort: io::Result<()> = fchown(file, id("SUDO_UID"), id("SUDO_GID"));
    }
}

fn collect(target: &Target) -> Vec<(&'static str, String)> {
    let examined = Examined::load(target, Snapshot::take(target).ok().as_ref(), Vec::new());
    let (target, loaded) = (&examined.target, examined.config);
    let config_error = loaded.as_ref().err().cloned();
    let hide = |error: String| match Some(&error) == config_error.as_ref() {
        true => CONFIGURATION_ERROR.to_owned(),
        false => error,
    };
    let loaded = loaded.map_err(hide);
    let redactor = loaded.as_ref().ok().and_then(Redactor::of);
    let (broker, log) = match &redactor {
        Some(redactor) => (Snapshot::take(target).map_err(hide), redactor.log(&log())),
        None => (
            Err(PASSWORDS_UNKNOWN.to_owned()),
            format!("{PASSWORDS_UNKNOWN}\n"),
        ),
    };
    let redactor = redactor.unwrap_or_default();
    let settings = settings::collect(target, broker.as_ref().ok()).map_err(hide);
    let settings = settings.map(|(source, all)| json!({ "source": source, "settings": all }));
    let status = status::to_json(broker.as_ref().ok(), &status::verdict(broker.as_ref()));
    let doctor = check::to_json(&doctor::examine(target, &loaded, &broker));
    let mut documents = vec![
        ("doctor.json", Ok(doctor)),
        ("status.json", Ok(status)),
        ("config.json", settings),
    ];
    let mut entries = vec![("system.txt", system()), ("log.txt", log)];
    if let Ok(broker) = &broker {
        documents.push(("mirrors.json", broker.get_json("/mirrors")));
        documents.push(("mqtt.json", broker.get_json("/mqtt").map(without_clients)));
        entries.push(("metrics.txt", broker.metrics.clone()));
    }
    if let Ok(config) = &loaded {
        entries.push(("files.txt", list_files(&config.data_dir)));
    }
    for (name, document) in documents {
        let mut document = document.unwrap_or_else(|error| json!({ "error": error }));
        redact(&redactor, &mut document);
        entries.push((name, format!("{document:#}\n")));
    }
    entries
}

/// Client identifiers and user names often serve as credentials of devices.
fn without_clients(mut status: Value) -> Value {
    if let Some(fields) = status.as_object_mut() {
        fields.remove("clients");
    }
    if let Some(offline) = status.get_mut("offline").and_then(Value::as_object_mut) {
        offline.remove("clients");
    }
    status
}

fn system() -> String {
    let (version, architecture) = (env!("CARGO_PKG_VERSION"), std::env::consts::ARCH);
    let mut text = format!("sluice {version} {architecture}\n");
    for file in SYSTEM_FILES {
        if let Ok(contents) = fs::read_to_string(file) {
            text.push_str(&format!(
                "\n# {file}\n{}\n",
                contents.trim_end_matches(['\n', '\0'])
            ));
        }
    }
    text
}

fn log() -> String {
    let output = Command::new("journalctl")
        .args(["--unit", "sluice", "--lines", LOG_LINES, "--no-pager"])
        .args(["--output", "short-iso"])
        .stdin(Stdio::null())
        .output();
    match output {
        Ok(output) => String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into(),
        Err(error) => format!("journalctl: {error}\n"),
    }
}

/// Mode, owner, size and name of each entry.
fn list_files(directory: &Path) -> String {
    let mut text = String::new();
    let mut waiting = vec![
        directory
            .canonicalize()
            .unwrap_or_else(|_| directory.to_owned()),
    ];
    for _ in 0..LISTED_FILES_MAX {
        let Some(path) = waiting.pop() else {
            return text;
        };
        let details = fs::symlink_metadata(&path).map(|metadata| {
            if metadata.is_dir() {
                let entries = fs::read_dir(&path).into_iter().flatten().flatten();
                waiting.extend(entries.map(|entry| entry.path()));
            }
            let (mode, user, group) = (metadata.mode(), metadata.uid(), metadata.gid());
            format!("{mode:06o} {user}:{group} {:>12}", metadata.len())
        });
        let details = details.unwrap_or_else(|error| error.to_string());
        let _infallible: std::fmt::Result = writeln!(text, "{details} {}", path.display());
    }
    text + "(more files are not listed)\n"
}

fn write_archive(file: fs::File, entries: &[(&str, String)], seconds: u64) -> io::Result<()> {
    let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
    for (name, text) in entries {
        let mut header = tar::Header::new_gnu();
        header.set_size(u64::try_from(text.len()).unwrap_or(u64::MAX));
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(seconds);
        archive.append_data(
            &mut header,
            format!("sluice-support/{name}"),
            text.as_bytes(),
        )?;
    }
    archive.into_inner()?.finish()?.sync_all()
}

fn redact(redactor: &Redactor, value: &mut Value) {
    match value {
        Value::String(text) => *text = redactor.text(text),
        Value::Array(items) => items.iter_mut().for_each(|item| redact(redactor, item)),
        Value::Object(fields) => fields
            .values_mut()
            .for_each(|field| redact(redactor, field)),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::Redactor;

    #[test]
    fn the_log_loses_passwords_and_values_quoted_from_the_configuration() {
        let redactor = Redactor {
            passwords: vec!["hunter2".to_owned()],
        };
        let log = "SASL: bad password hunter2\naddress in file a.toml line 12: got `u:p@h`\n\
                   the command line is fine\n";
        assert_eq!(
            redactor.log(log),
            "SASL: bad password [redacted]\naddress in file a.toml line 12 [redacted]\n\
             the command line is fine\n"
        );
    }
}
