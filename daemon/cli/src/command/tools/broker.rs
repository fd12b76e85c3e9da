//! What a running broker reports on its admin listener.

use std::cell::OnceCell;

use admin_api::mirror_status::Mirrors;
use admin_api::process::Setting;
use daemon_config::HostPort;
use health::bottleneck::Bottleneck;
use health::flows::Row;
use health::missing_report::{self, Cause};
use health::node::accepting;
use health::{Finding, Report, Status};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::Target;
use crate::command::admin_client::{ask_admin, get_if_present};

pub(super) type Process = admin_api::process::Process<Bottleneck>;

/// The responses of a broker at one time.
#[derive(Debug, Default)]
pub(super) struct Snapshot {
    pub(super) address: HostPort,
    /// `/config`
    pub(super) process: Option<Process>,
    /// Why `/readyz` is not 200.
    pub(super) refusal: Option<String>,
    /// `/metrics`, for the support bundle.
    pub(super) metrics: String,
    /// `/status`, once it was needed.
    pub(super) verdict: OnceCell<Vec<Finding>>,
    /// `/mirrors` of a broker that examines itself, which sends no request.
    pub(super) mirrors: Option<Value>,
}

impl Snapshot {
    /// Fails if no broker responds.
    pub(super) fn take(target: &Target) -> Result<Self, String> {
        let mut snapshot = Self {
            address: target.admin_address()?,
            ..Self::default()
        };
        snapshot.metrics = snapshot.get("/metrics")?;
        if !snapshot.metrics.contains("\nsluice_") {
            return Err(format!("{} is not a Sluice broker", snapshot.address));
        }
        snapshot.refusal = snapshot.get("/readyz").err();
        // The first release has no such route, and may still be running after an upgrade.
        if let Ok(body) = snapshot.get("/config") {
            snapshot.process = Some(decode("/config", &body)?);
        }
        Ok(snapshot)
    }

    fn get(&self, path: &str) -> Result<String, String> {
        ask_admin(&self.address.to_string(), "GET", path).map_err(|error| error.to_string())
    }

    pub(super) fn get_json<T: DeserializeOwned>(&self, path: &str) -> Result<T, String> {
        decode(path, &self.get(path)?)
    }

    /// The state of its mirrors.
    pub(super) fn mirror_status(&self) -> Result<Mirrors, String> {
        match &self.mirrors {
            Some(mirrors) => Mirrors::deserialize(mirrors).map_err(|error| error.to_string()),
            None => self.get_json("/mirrors"),
        }
    }

    /// The checks that the broker makes of itself. One without shards only says why it has none.
    pub(super) fn verdict(&self) -> &[Finding] {
        self.verdict.get_or_init(|| {
            let cause = match get_if_present(&self.address.to_string(), "/status") {
                Ok(Some(body)) => match serde_json::from_str(&body) {
                    Ok(Report { checks, .. }) if !checks.is_empty() => return checks,
                    Ok(_) => Cause::Empty,
                    Err(error) => Cause::Error(format!("/status: {error}")),
                },
                Ok(None) => Cause::Unsupported,
                Err(error) => Cause::Error(error.to_string()),
            };
            missing_report::no_checks(&cause, self.refusal.as_deref(), self.host())
        })
    }

    /// The table of flows, which sets [`Self::verdict`] to the one of the same moment.
    pub(super) fn flows(&self) -> Result<Vec<Row>, Cause> {
        let report: Report = self.get_json("/status?flows=true").map_err(Cause::Error)?;
        self.verdict.get_or_init(|| report.checks);
        report.flows.ok_or(Cause::Unsupported)
    }

    /// The check with this name, if it has failed.
    pub(super) fn failure(&self, name: &str) -> Option<Finding> {
        let is_wanted = |one: &&Finding| one.name == name && one.status == Status::Failed;
        self.verdict().iter().find(is_wanted).cloned()
    }

    /// Whether it accepts records and stores them.
    pub(super) fn readiness(&self) -> Finding {
        match self.refusal.as_deref() {
            None => self.failure("broker").unwrap_or_else(|| accepting(None)),
            refusal => accepting(refusal),
        }
    }

    /// `io_uring` or `epoll`; a degraded broker has no driver.
    pub(super) fn driver(&self) -> Option<&str> {
        self.process.as_ref()?.io_driver.as_deref()
    }

    /// The value in force of a configuration key.
    pub(super) fn setting(&self, key: &str) -> Option<&str> {
        let setting = self.settings()?.iter().find(|setting| setting.key == key)?;
        Some(setting.effective.as_ref().unwrap_or(&setting.value))
    }

    pub(super) fn settings(&self) -> Option<&[Setting]> {
        Some(&self.process.as_ref()?.settings)
    }

    pub(super) fn version(&self) -> Option<&str> {
        Some(&self.process.as_ref()?.version)
    }

    fn host(&self) -> Option<&str> {
        Some(&self.process.as_ref()?.host)
    }

    /// Whether the broker runs on this machine.
    pub(super) fn is_local(&self) -> bool {
        self.host() == Some(&daemon_config::machine_name())
    }

    /// Whether it waits for a read-only data directory and runs no shards.
    pub(super) fn is_read_only(&self) -> bool {
        let process = self.process.as_ref();
        process.is_some_and(|process| process.disk_read_only == Some(true))
    }
}

fn decode<T: DeserializeOwned>(path: &str, body: &str) -> Result<T, String> {
    serde_json::from_str(body).map_err(|error| format!("invalid response to {path}: {error}"))
}
