//! The result of one check, and the verdict on a list of them.

use serde::{Deserialize, Serialize};

use crate::flows::{Flow, Row};
use crate::text::printable;
use crate::wear::Life;

/// How bad a finding is, ordered by the discriminant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// Nothing to do.
    Ok = 0,
    /// A probe of the doctor could not run. The verdict of a broker skips nothing.
    Skipped = 1,
    /// The broker does not work, or would lose data.
    Failed = 3,
    /// The broker works, but something should be changed. Also any status of a later release.
    #[serde(other)]
    Warning = 2,
}

/// One check of `sluice status` or `sluice doctor`, as in their JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// What was checked.
    pub name: String,
    /// The result.
    pub status: Status,
    /// What was found. For a warning or a failure, it is a sentence in lower case.
    pub detail: String,
    /// What to do.
    pub advice: Option<String>,
}

/// The body of `GET /status`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// All findings, causes before their effects.
    pub checks: Vec<Finding>,
    /// The worst status among them.
    pub status: Status,
    /// Only from a node on flash.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flash: Option<Life>,
    /// The table of flows, if it was requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flows: Option<Vec<Row>>,
    /// Only in a report for another node, which decodes each flow alone: a later release may have
    /// more kinds.
    #[serde(skip_serializing_if = "Option::is_none", skip_deserializing)]
    pub node_flows: Option<Vec<Flow>>,
}

impl Status {
    /// Its name in the JSON.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Skipped => "skipped",
            Self::Warning => "warning",
            Self::Failed => "failed",
        }
    }

    /// The verdict on a whole list; a skipped probe does not count.
    pub fn of_all(findings: &[Finding]) -> Self {
        Finding::headline(findings).map_or(Self::Ok, |worst| worst.status)
    }
}

impl From<Vec<Finding>> for Report {
    fn from(checks: Vec<Finding>) -> Self {
        let status = Status::of_all(&checks);
        Self {
            checks,
            status,
            flash: None,
            flows: None,
            node_flows: None,
        }
    }
}

impl Finding {
    /// Escapes control characters, which paths and the errors of remote brokers may contain.
    pub fn new(status: Status, name: &str, detail: impl AsRef<str>) -> Self {
        Self {
            name: name.to_owned(),
            status,
            detail: printable(detail.as_ref()),
            advice: None,
        }
    }

    /// With [`Status::Ok`].
    pub fn ok(name: &str, detail: impl AsRef<str>) -> Self {
        Self::new(Status::Ok, name, detail)
    }

    /// With [`Status::Skipped`].
    pub fn skipped(name: &str, detail: impl AsRef<str>) -> Self {
        Self::new(Status::Skipped, name, detail)
    }

    /// With [`Status::Warning`].
    pub fn warning(name: &str, detail: impl AsRef<str>) -> Self {
        Self::new(Status::Warning, name, detail)
    }

    /// With [`Status::Failed`].
    pub fn failed(name: &str, detail: impl AsRef<str>) -> Self {
        Self::new(Status::Failed, name, detail)
    }

    /// The warning about something that could not be examined.
    pub fn unknown(name: &str, reason: &str) -> Self {
        Self::warning(name, format!("the state of {name} is unknown: {reason}"))
            .advise("try again; if it lasts, read the broker's log")
    }

    /// Adds what to do.
    #[must_use]
    pub fn advise(mut self, advice: impl AsRef<str>) -> Self {
        self.advice = Some(printable(advice.as_ref()));
        self
    }

    /// Whether it is a warning or a failure.
    pub fn needs_attention(&self) -> bool {
        self.status >= Status::Warning
    }

    /// Whether it reports something amiss that leaves the verdict unchanged.
    pub fn is_note(&self) -> bool {
        let is_about_clients = ["refusals", "sensors"].contains(&self.name.as_str());
        self.status == Status::Ok && (is_about_clients || self.advice.is_some())
    }

    /// The first of the worst findings, if any needs attention.
    pub fn headline(findings: &[Self]) -> Option<&Self> {
        let problems = findings.iter().filter(|one| one.needs_attention());
        problems.rev().max_by_key(|one| one.status)
    }

    /// Names the machine, if the finding needs attention.
    #[must_use]
    pub fn on_host(self, host: &str) -> Self {
        self.reword_problem(|detail| format!("on {host}, {detail}"))
    }

    pub(crate) fn reword_problem(mut self, reword: impl FnOnce(&str) -> String) -> Self {
        if self.needs_attention() {
            self.detail = printable(&reword(&self.detail));
        }
        self
    }
}
