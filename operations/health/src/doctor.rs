//! What `sluice doctor` shows of a broker's verdict.

use crate::{Finding, Status};

/// The verdict of `sluice status`, its check of the cluster, and what else needs attention. The
/// prefix keeps those apart from the doctor's own checks of the same things.
pub fn summarize(verdict: &[Finding]) -> Vec<Finding> {
    let summary = match Status::of_all(verdict) {
        Status::Ok | Status::Skipped => Finding::ok("status", "all is well"),
        worst @ (Status::Warning | Status::Failed) => {
            Finding::new(worst, "status", "not all is well")
        }
    };
    let checks = verdict.iter().cloned();
    let shown = checks.filter_map(|check| match check.name.as_str() {
        "cluster" => Some(check),
        "broker" => None,
        crate::copy::CHECK if check.is_note() => Some(Finding {
            status: Status::Warning,
            ..check
        }),
        crate::copy::CHECK => Some(check),
        name => check.needs_attention().then(|| Finding {
            name: format!("status {name}"),
            ..check.clone()
        }),
    });
    std::iter::once(summary).chain(shown).collect()
}
