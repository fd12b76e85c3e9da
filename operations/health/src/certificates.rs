//! The checks of certificates: their expiry, and whether changed files were loaded.

use crate::limits::CERTIFICATE_WARNING_DAYS;
use crate::text::count;
use crate::{Finding, Process, Status};

const NAME: &str = "certificates";
const DAY_SECONDS: u64 = 86_400;

/// The password, key and certificate files of one listener or uplink.
#[derive(Clone, Debug, Default)]
pub struct Files {
    /// Such as `listener plant`.
    pub owner: String,
    /// Of the certificates in force.
    pub expiries: Vec<Expiry>,
    /// The files on the disk cannot be used.
    pub has_failed: bool,
    /// The owner keeps contents that it has read before.
    pub has_contents: bool,
    /// The effect and the cause of an uplink's failure.
    pub uplink_problem: Option<String>,
}

impl Files {
    /// Says so if they are those of a listener that has started without them.
    pub fn listener_problem(&self) -> Option<String> {
        (self.has_failed && !self.has_contents && self.uplink_problem.is_none()).then(|| {
            format!(
                "{} refuses all clients: its TLS files are unusable",
                self.owner
            )
        })
    }
}

/// When the certificates of one file stop working.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// Such as `listener plant`.
    pub owner: String,
    /// The key that names the file.
    pub key: String,
    /// The file holds authorities.
    pub is_authority: bool,
    /// Seconds since 1970.
    pub at_seconds: u64,
}

impl Expiry {
    /// Whether peers refuse the certificate by now. Sluice does not check the dates of an authority
    /// that it trusts, though most other software does.
    pub fn is_refused(&self, now_seconds: u64) -> bool {
        self.at_seconds < now_seconds && !self.is_authority
    }

    /// What an operator has to be told, if it has expired or will soon.
    pub fn problem(&self, now_seconds: u64) -> Option<String> {
        let when = match self.at_seconds.checked_sub(now_seconds) {
            None => "has expired".to_owned(),
            Some(left) if left > CERTIFICATE_WARNING_DAYS * DAY_SECONDS => return None,
            Some(..=DAY_SECONDS) => "expires within a day".to_owned(),
            Some(left) => format!("expires in {} days", left.div_ceil(DAY_SECONDS)),
        };
        Some(format!("{} of {} {when}", self.key, self.owner))
    }
}

pub(crate) fn examine(process: &Process) -> Vec<Finding> {
    let files = || process.files.iter();
    let expiries = files().flat_map(|one| one.expiries.clone());
    let mut findings = Vec::from_iter(judge(expiries.collect(), process.now_ms));
    let failed = files().filter(|one| one.has_failed && one.has_contents);
    let owners = Vec::from_iter(failed.map(|one| one.owner.as_str()));
    if !owners.is_empty() {
        let detail = format!("the changed files of {} failed to load", owners.join(", "));
        let advice = "the previous ones are in force; `sluice config check` names the cause";
        findings.push(Finding::warning("TLS reload", detail).advise(advice));
    }
    for problem in files().filter_map(Files::listener_problem) {
        let advice = "`sluice config check` names the file; correct it, no restart is needed";
        findings.push(Finding::failed("listeners", problem).advise(advice));
    }
    for problem in files().filter_map(|one| one.uplink_problem.as_ref()) {
        let advice = "correct the file; no restart is needed";
        findings.push(Finding::warning("uplink files", problem).advise(advice));
    }
    findings
}

/// Names the worst file. The clock is this machine's, which peers are likelier to share.
pub fn judge(mut expiries: Vec<Expiry>, now_ms: i64) -> Option<Finding> {
    let now = now_ms.unsigned_abs().div_euclid(1000);
    expiries.sort_by_key(|one| (!one.is_refused(now), one.at_seconds));
    let worst = expiries.first()?;
    let mut problems = expiries.iter().filter_map(|one| one.problem(now));
    let Some(problem) = problems.next() else {
        let days = count(
            worst.at_seconds.saturating_sub(now).div_euclid(DAY_SECONDS),
            "day",
        );
        return Some(Finding::ok(NAME, format!("valid for {days}")));
    };
    let detail = match problems.count() {
        0 => problem,
        others => format!("{problem} (and {others} more)"),
    };
    let verdict = match worst.is_refused(now) {
        true => Status::Failed,
        false => Status::Warning,
    };
    let advice = "replace the file, as with `sluice tls init --renew`; no restart is needed. With \
                  bundles, run `sluice site init` and `sluice fleet join`, or join them at the site";
    Some(Finding::new(verdict, NAME, detail).advise(advice))
}
