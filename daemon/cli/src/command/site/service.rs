//! Restarts the packaged service, and says what has become of it.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use daemon_config::{Config, HostPort};
use daemon_console::terminal::show;
use health::settings::SettingsProblem;
use serde_json::Value;

use crate::command::admin_client::ask_admin;
use crate::service_status::ServiceStatus;

/// Time that a node gets to form or join its cluster before the command says what it waits for.
const SETTLE_TIME: Duration = Duration::from_secs(6);

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Returns when the broker serves or has waited a while. It fails if the broker has exited, or does
/// not use all of its new configuration, which is `config`.
pub(super) fn restart(config: &Config) -> Result<(), String> {
    if !Path::new("/run/systemd/system").is_dir() {
        show("systemd is not running here: restart the broker yourself.\n");
        return Ok(());
    }
    show("Restarting the service.\n");
    let restarted = systemctl(&["restart"]);
    let deadline = Instant::now() + SETTLE_TIME;
    loop {
        let status = systemctl(&["show", "--value", "--property=StatusText"])?;
        let ending = ServiceStatus::parse(&status);
        let failure = match (ending, &restarted) {
            (Some(ServiceStatus::Failed(reason)), _) => Some(reason),
            (_, Err(error)) => Some(error.as_str()),
            (_, Ok(_)) => None,
        };
        if let Some(reason) = failure {
            return Err(format!(
                "the bundle is installed, but the service does not start: {reason}"
            ));
        }
        if matches!(ending, Some(ServiceStatus::Serving(_))) {
            check_effect(config)?;
            show("The node is running. `sluice status` shows the site.\n");
            return Ok(());
        }
        if Instant::now() >= deadline {
            check_effect(config)?;
            show(format_args!(
                "{status}.\nIt continues by itself; `sluice status` shows how far it is.\n"
            ));
            return Ok(());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Asks the broker whether applied site settings override its files. One that does not respond
/// says so later, in `sluice status`.
fn check_effect(config: &Config) -> Result<(), String> {
    let description = config.admin_listen.as_ref().and_then(|listen| {
        let host = match listen.host.as_str() {
            "0.0.0.0" | "::" => "localhost".to_owned(),
            host => host.to_owned(),
        };
        let address = HostPort {
            host,
            port: listen.port,
        };
        let body = ask_admin(&address.to_string(), "GET", "/config").ok()?;
        serde_json::from_str::<Value>(&body).ok()
    });
    let ignored = description
        .as_ref()
        .and_then(|all| all.get("ignored_site_edits")?.as_array());
    let ignored = Vec::from_iter(ignored.into_iter().flatten().filter_map(Value::as_str));
    match ignored.is_empty() {
        true => Ok(()),
        false => Err(format!(
            "the bundle is installed, but applied settings are in force for {}; {}",
            health::text::printable(&ignored.join(", ")),
            SettingsProblem::Overridden.advice()
        )),
    }
}

fn systemctl(arguments: &[&str]) -> Result<String, String> {
    let mut command = Command::new("systemctl");
    let command = command.args(arguments).arg("sluice.service");
    let output = command.stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("systemctl: {error}"))?;
    let line = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().replace('\n', " ");
    match output.status.success() {
        true => Ok(line(&output.stdout)),
        false => Err(line(&output.stderr)),
    }
}
