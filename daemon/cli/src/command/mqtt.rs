//! `sluice mqtt`

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use daemon_client::ClientError;
use daemon_config::limits::PASSWORD_FILE_BYTES_MAX;
use daemon_config::text_file;
use daemon_runtime::atomic_file;
use mqtt::limits::PASSWORD_ITERATIONS_DEFAULT;
use mqtt::password;
use serde_json::Value;
use web::mqtt_tree::OfflineClients;

use super::admin_client::{AdminOptions, cells, read_list};
use super::client::CommandError;
use super::forget::ForgetArguments;
use super::mqtt_actions::{DeleteRetainedArguments, DisconnectArguments};
use super::mqtt_resend::{ReplayArguments, RetryArguments};
use super::mqtt_topics::{TopicsArguments, with_offline};
use super::output::{Format, Output, Report, Table};
use super::secret;

const STATUS_EXAMPLES: &str = "\
Examples:
  sluice mqtt status
  sluice mqtt status --output json";

const PASSWORD_EXAMPLES: &str = "\
Examples:
  sluice mqtt password /etc/sluice/mqtt.passwords boiler
  sluice mqtt password /etc/sluice/mqtt.passwords boiler < secret
  sluice mqtt password /etc/sluice/mqtt.passwords boiler --delete";

/// Mode of a password file that root creates for the packaged service.
const SHARED_FILE_MODE: u32 = 0o640;

/// The commands of `sluice mqtt`.
#[derive(Debug, Subcommand)]
pub enum MqttCommand {
    /// Show MQTT clients, rule counters, bridges and shared subscriptions
    Status(StatusArguments),
    /// Show the last value, age and rate of each MQTT topic, and the clients that have left
    Topics(TopicsArguments),
    /// Close the connection of a client
    Disconnect(DisconnectArguments),
    /// Delete the retained message of a topic
    DeleteRetained(DeleteRetainedArguments),
    /// Set or delete the password of a user in a password file
    Password(PasswordArguments),
    /// Send a bridge's dead letters again, and try what its broker denies at once
    Retry(RetryArguments),
    /// Send stored messages again that a bridge has already forwarded
    Replay(ReplayArguments),
    /// Stop keeping records for a bridge that no longer forwards them
    Forget(ForgetArguments),
}

/// Arguments of `status`.
#[derive(Debug, Args)]
#[command(after_help = STATUS_EXAMPLES)]
pub struct StatusArguments {
    #[command(flatten)]
    admin: AdminOptions,
    /// Output format
    #[arg(long, alias = "format", value_enum, default_value_t = Format::Text)]
    output: Format,
}

/// Arguments of `password`.
#[derive(Debug, Args)]
#[command(after_help = PASSWORD_EXAMPLES)]
pub struct PasswordArguments {
    /// The file, as in mqtt.password.file; created if it does not exist
    #[arg(value_parser = super::path_parser())]
    file: PathBuf,
    /// The user name
    user: String,
    /// Delete the user instead; otherwise the password is read from the terminal, or is the first
    /// line of standard input
    #[arg(long)]
    delete: bool,
    /// PBKDF2 iterations: more slow down both guessing and connecting
    #[arg(long, value_name = "N", default_value_t = PASSWORD_ITERATIONS_DEFAULT,
          value_parser = |text: &str| daemon_config::value::number(text, 0, u32::MAX))]
    iterations: u32,
}

impl MqttCommand {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        match self {
            Self::Status(arguments) => arguments.run(),
            Self::Topics(arguments) => arguments.run(),
            Self::Disconnect(arguments) => arguments.run(),
            Self::DeleteRetained(arguments) => arguments.run(),
            Self::Retry(arguments) => arguments.run(),
            Self::Replay(arguments) => arguments.run(),
            Self::Forget(arguments) => arguments.run("bridge"),
            Self::Password(arguments) => arguments.run(),
        }
    }
}

impl StatusArguments {
    fn run(&self) -> Result<(), CommandError> {
        Self::show(&self.admin.ask_json("/mqtt")?, self.output)
    }

    /// Prints the body of `GET /mqtt`.
    ///
    /// # Errors
    /// The response lacks a field, or standard output cannot be written.
    pub fn show(status: &Value, output: Format) -> Result<(), CommandError> {
        // Every release reports these. An older one may lack the other lists.
        read_list(status, "/rules")?;
        read_list(status, "/clients")?;
        let mut report = Report::default();
        if let Some(node) = status.get("home_node") {
            report = report.field("HOME-NODE", node.clone());
        }
        for (title, name) in FIELDS {
            let value = status.get(name).cloned().unwrap_or(Value::Null);
            report = report.field(title, value);
        }
        let table = |list: &str, titles: &'static [&'static str], names: &[&str]| {
            let mut table = Table::new(titles);
            let rows = status.get(list).and_then(Value::as_array);
            for row in rows.into_iter().flatten() {
                table.push(cells(row, names));
            }
            table
        };
        report = report.table("RULES", table("rules", &RULE_TITLES, &RULE_NAMES));
        let bridges = table("bridges", &BRIDGE_TITLES, &BRIDGE_NAMES);
        if !bridges.is_empty() {
            report = report.table("BRIDGES", bridges);
        }
        let forwarding = forwarding(status);
        if !forwarding.is_empty() {
            report = report.table("FORWARDING", forwarding);
        }
        let shares = table("shared_subscriptions", &SHARE_TITLES, &SHARE_NAMES);
        let clients = table("clients", &CLIENT_TITLES, &CLIENT_NAMES);
        let report = report.table("SHARED-SUBSCRIPTIONS", shares);
        let offline = OfflineClients::of_status(status);
        let report = with_offline(report.table("CLIENTS", clients), &offline);
        offline
            .notices()
            .iter()
            .for_each(daemon_console::terminal::complain);
        Ok(Output::new(output).report(&report)?)
    }
}

/// One row for each bridge that forwards.
fn forwarding(status: &Value) -> Table {
    let mut table = Table::new(&FORWARD_TITLES);
    let bridges = status.get("bridges").and_then(Value::as_array);
    for bridge in bridges.into_iter().flatten() {
        if let Some(forward) = bridge.get("forward").filter(|one| one.is_object()) {
            table.push([cells(bridge, &["name"]), cells(forward, &FORWARD_NAMES)].concat());
        }
    }
    table
}

const FORWARD_TITLES: [&str; 7] = [
    "BRIDGE",
    "FORWARDED",
    "LAG-RECORDS",
    "LAG-SECONDS",
    "DEAD-LETTERS",
    "MISSING-RECORDS",
    "FAULT",
];
const FORWARD_NAMES: [&str; 6] = [
    "messages",
    "lag_records",
    "lag_seconds",
    "dead_letters",
    "missing_records",
    "fault",
];

/// Titles and names of what `status` shows of each rule.
const RULE_TITLES: [&str; 2] = ["RULE", "MESSAGES"];
const RULE_NAMES: [&str; 2] = ["rule", "messages"];

/// Titles and names of what `status` shows of each client.
const CLIENT_TITLES: [&str; 10] = [
    "CLIENT-ID",
    "USER",
    "ADDRESS",
    "VERSION",
    "SHARD",
    "CONNECTED-SECONDS",
    "SESSION-EXPIRY-SECONDS",
    "SUBSCRIPTIONS",
    "WAITING-PUBLISHES",
    "UNACKNOWLEDGED",
];
const CLIENT_NAMES: [&str; 10] = [
    "client_id",
    "user",
    "address",
    "version",
    "shard",
    "connected_seconds",
    "session_expiry_seconds",
    "subscriptions",
    "waiting_publishes",
    "unacknowledged",
];

/// Titles and names of what `status` shows of each bridge.
const BRIDGE_TITLES: [&str; 9] = [
    "BRIDGE",
    "ADDRESS",
    "CLIENT-ID",
    "STATE",
    "RECEIVED",
    "ACKNOWLEDGED",
    "UNACKNOWLEDGED",
    "RECONNECTS",
    "ERROR",
];
const BRIDGE_NAMES: [&str; 9] = [
    "name",
    "address",
    "client_id",
    "state",
    "received",
    "acknowledged",
    "unacknowledged",
    "reconnects",
    "error",
];

/// Titles and names of what `status` shows of each group that shares a subscription.
const SHARE_TITLES: [&str; 6] = [
    "GROUP",
    "FILTER",
    "CONNECTED",
    "AWAY",
    "UNACKNOWLEDGED",
    "RETURNED",
];
const SHARE_NAMES: [&str; 6] = [
    "group",
    "filter",
    "connected",
    "away",
    "unacknowledged",
    "returned",
];

/// Titles and names of what `status` shows once.
const FIELDS: [(&str, &str); 16] = [
    ("CONNECTIONS", "connections"),
    ("CONNECTIONS-OPENED", "connections_opened"),
    ("LOGINS-REFUSED", "logins_refused"),
    ("SESSIONS", "sessions"),
    ("RETAINED-MESSAGES", "retained_messages"),
    ("PUBLISHES-QOS-0", "publishes_qos_0"),
    ("PUBLISHES-QOS-1", "publishes_qos_1"),
    ("PUBLISHES-QOS-2", "publishes_qos_2"),
    ("PUBLISHES-DROPPED", "publishes_dropped"),
    ("PUBLISHES-REFUSED", "publishes_refused"),
    ("PUBLISHES-NOT-STORED", "publishes_not_stored"),
    ("DELIVERIES", "deliveries"),
    ("LIVE-DELIVERY", "live_delivery"),
    ("DELIVERIES-EXPIRED", "deliveries_expired"),
    ("CLIENTS-LEFT-OUT", "clients_left_out"),
    (
        "SHARED-SUBSCRIPTIONS-LEFT-OUT",
        "shared_subscriptions_left_out",
    ),
];

impl PasswordArguments {
    fn run(&self) -> Result<(), CommandError> {
        let cannot = |error: io::Error| {
            let file = self.file.display();
            CommandError::from(ClientError::Other(format!("{file}: {error}")))
        };
        let text = match File::open(&self.file) {
            Ok(file) => text_file::read(file, PASSWORD_FILE_BYTES_MAX)
                .map_err(|reason| cannot(io::Error::other(reason)))?,
            Err(error) if error.kind() == ErrorKind::NotFound && !self.delete => String::new(),
            Err(error) => return Err(cannot(error)),
        };
        let line = if self.delete {
            None
        } else {
            Some(self.line()?)
        };
        let changed = password::replace_entry(&text, &self.user, line.as_deref());
        if line.is_none() && changed.lines().count() == text.lines().count() {
            let line = format!("{}: there is no user {}", self.file.display(), self.user);
            return Err(ClientError::Other(line).into());
        }
        replace_file(&self.file, &changed).map_err(cannot)?;
        if text.is_empty()
            && Path::new(fleet::bundle::DIRECTORY)
                .join(fleet::bundle::MANIFEST)
                .exists()
        {
            daemon_console::terminal::complain(
                "the listeners of a site do not read password files; for port 8883, use `sluice \
                 user create`",
            );
        }
        Ok(())
    }

    fn line(&self) -> Result<String, CommandError> {
        let usage = |error: password::PasswordError| CommandError::Usage(error.to_string());
        // A name that cannot stand there is told before a password is asked for.
        password::entry(&self.user, b"", &[0; 16], 1).map_err(usage)?;
        let secret = secret::read(&format!("Password of {}: ", self.user)).map_err(|error| {
            CommandError::from(ClientError::Other(format!("standard input: {error}")))
        })?;
        if secret.is_empty() {
            return Err(CommandError::Usage("the password is empty".to_owned()));
        }
        let salt = uuid::Uuid::new_v4();
        password::entry(
            &self.user,
            secret.as_bytes(),
            salt.as_bytes(),
            self.iterations,
        )
        .map_err(usage)
    }
}

/// Writes a file beside and renames it, so that a broker that reads it never sees half of it. Mode
/// and owner of the earlier one stay.
fn replace_file(path: &Path, text: &str) -> io::Result<()> {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(format!(".{}.new", std::process::id()));
    atomic_file::replace(path, &path.with_file_name(name), |file| {
        set_access(file, path)?;
        file.write_all(text.as_bytes())
    })
}

fn set_access(file: &File, earlier: &Path) -> io::Result<()> {
    if let Ok(metadata) = fs::metadata(earlier) {
        // Not everybody may give a file away; the mode is what matters then.
        let _same: io::Result<()> = fchown(file, Some(metadata.uid()), Some(metadata.gid()));
        file.set_permissions(metadata.permissions())?;
    } else if let Some(group) = super::tools::access::service_group() {
        // A new file that only root can read would keep the packaged service from starting.
        fchown(file, None, Some(group))?;
        file.set_permissions(Permissions::from_mode(SHARED_FILE_MODE))?;
    }
    Ok(())
}
