//! How findings are printed. Those of another process may contain control characters.

use health::text::printable;
use health::{Finding, Report};
use serde_json::{Value, json};

use super::print;
use crate::command::client::CommandError;

/// The status and the name, padded so that the text of all findings lines up.
pub(super) fn label(finding: &Finding, name_width: usize) -> String {
    let (status, name) = (finding.status.word(), printable(&finding.name));
    format!("{status:<7}  {name:<name_width$}  ")
}

pub(super) fn text(finding: &Finding) -> String {
    match &finding.advice {
        Some(advice) => printable(&format!("{} -> {advice}", finding.detail)),
        None => printable(&finding.detail),
    }
}

pub(super) fn name_width(findings: &[Finding]) -> usize {
    let widths = findings.iter().map(|one| one.name.chars().count());
    widths.max().unwrap_or(0)
}

pub(super) fn to_json(findings: &[Finding]) -> Value {
    json!(Report::from(findings.to_vec()))
}

/// Prints a result. A reader that has gone (`| head`) must not turn a failure into exit code 0.
pub(super) fn print_then(
    text: String,
    result: Result<(), CommandError>,
) -> Result<(), CommandError> {
    let printed = print(text);
    result.and(printed)
}
