//! `sluice status`: says whether a running broker is well.

use clap::Args;
use health::flows::{Row, table_text};
use health::text::{duration, printable};
use health::{Finding, Report, Status, missing_report};
use kafka_lite::order::StableSort;
use serde_json::{Value, json};

use super::broker::Snapshot;
use super::check;
use super::{Target, failed};
use crate::command::client::CommandError;
use crate::command::fit;
use crate::command::output::Format;

const COLUMNS: usize = 100;

const EXAMPLES: &str = "\
Exits with 0 if all is well, and with 1 otherwise.

Examples:
  sluice status
  sluice status --flows
  sluice status --admin gateway-7:9644 --output json";

/// Arguments of `sluice status`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct StatusArguments {
    #[command(flatten)]
    target: Target,
    /// Show what each rule, transform, mirrored topic and bridge filter has done
    #[arg(long)]
    flows: bool,
    /// How to print
    #[arg(long, value_enum, default_value_t = Format::Text)]
    output: Format,
}

impl StatusArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let broker = Snapshot::take(&self.target);
        let flows = broker
            .as_ref()
            .ok()
            .filter(|_| self.flows)
            .map(Snapshot::flows);
        let mut checks = verdict(broker.as_ref());
        if let Some(Err(cause)) = &flows {
            checks.push(missing_report::no_flows(cause));
        }
        let flows = flows.and_then(Result::ok);
        let heading = heading(broker.as_ref().ok(), &checks);
        let output = match (self.output, flows) {
            (Format::Text, None) => screen(&heading, &checks),
            (Format::Text, Some(rows)) => flows_screen(&heading, &rows, &checks),
            (Format::Json, flows) => {
                let mut report = to_json(broker.as_ref().ok(), &checks);
                if let Some((fields, rows)) = report.as_object_mut().zip(flows) {
                    fields.insert("flows".to_owned(), json!(rows));
                }
                format!("{report}\n")
            }
        };
        let result = match Status::of_all(&checks) {
            Status::Ok | Status::Skipped => Ok(()),
            Status::Warning | Status::Failed => Err(failed(
                "not all is well; `sluice doctor` looks for the cause",
            )),
        };
        check::print_then(output, result)
    }
}

/// Prints the checks that a site has sent in response to an order.
///
/// # Errors
/// A check has failed, or standard output cannot be written.
pub fn show_verdict(report: &Report, output: Format) -> Result<(), CommandError> {
    let text = match output {
        Format::Text => screen(&heading(None, &report.checks), &report.checks),
        Format::Json => format!("{}\n", json!(report)),
    };
    check::print_then(text, Ok(()))
}

pub(super) fn verdict(broker: Result<&Snapshot, &String>) -> Vec<Finding> {
    match broker {
        Ok(broker) => broker.verdict().to_vec(),
        Err(error) => vec![missing_report::no_broker(error)],
    }
}

pub(super) fn to_json(broker: Option<&Snapshot>, checks: &[Finding]) -> Value {
    let mut report = check::to_json(checks);
    if let Some(fields) = report.as_object_mut() {
        let process = json!(broker.and_then(|broker| broker.process.as_ref()));
        for name in ["version", "host", "uptime_seconds"] {
            let value = process.get(name);
            fields.insert(name.to_owned(), json!(value));
        }
    }
    report
}

fn heading(broker: Option<&Snapshot>, checks: &[Finding]) -> String {
    let summary = match Status::of_all(checks) {
        Status::Ok | Status::Skipped => "All is well.",
        Status::Warning => "Needs attention.",
        Status::Failed => "NOT WELL.",
    };
    let process = broker.and_then(|broker| broker.process.as_ref());
    let identity = process.map(|process| {
        let uptime = duration(process.uptime_seconds);
        printable(&format!(
            " Sluice {} on {}, up {uptime}.",
            process.version, process.host
        ))
    });
    let line = format!("{summary}{}", identity.unwrap_or_default());
    line.chars().take(COLUMNS).collect()
}

fn screen(heading: &str, checks: &[Finding]) -> String {
    format!("{heading}\n\n{}\n", finding_lines(checks))
}

/// The worst findings come first.
pub fn finding_lines(checks: &[Finding]) -> String {
    let mut sorted: Vec<&Finding> = checks.iter().collect();
    sorted.stable_sort_by_key(|check| std::cmp::Reverse(check.status));
    let name_width = check::name_width(checks);
    let mut lines = Vec::new();
    for check in sorted {
        lines.extend(wrap(&check::label(check, name_width), &check::text(check)));
    }
    lines.join("\n")
}

/// The table, and below it the findings that need attention, with their advice.
fn flows_screen(heading: &str, rows: &[Row], checks: &[Finding]) -> String {
    let top = format!("{heading}\n\n{}", table_text(rows));
    let mut problems = checks.to_vec();
    problems.retain(Finding::needs_attention);
    match problems.is_empty() {
        true => top,
        false => screen(top.trim_end(), &problems),
    }
}

/// Breaks `text` at spaces into lines that are indented to the end of `label`.
fn wrap(label: &str, text: &str) -> Vec<String> {
    let indent = label.chars().count();
    let lines = fit::wrap(text, COLUMNS.saturating_sub(indent).max(COLUMNS >> 2)).into_iter();
    let prefixes = std::iter::once(label).chain(std::iter::repeat(""));
    prefixes
        .zip(lines)
        .map(|(prefix, line)| format!("{prefix:indent$}{line}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::{Finding, screen};

    #[test]
    fn a_long_warning_is_shown_to_its_end() {
        let check = Finding::warning("cluster", "word ".repeat(600)).advise("the remedy");
        assert!(
            screen("", &[check.clone(), check])
                .matches("remedy")
                .count()
                == 2
        );
    }

    #[test]
    fn many_long_findings_are_all_shown_with_the_worst_first() {
        let long = format!("{} {}", "word ".repeat(30), "ü".repeat(300));
        let mut checks = vec![Finding::ok("mirror with-a-long-name", &long); 40];
        checks.push(Finding::failed("storage", "halted"));
        let text = screen("NOT WELL.", &checks);
        assert_eq!(text.matches("with-a-long-name").count(), 40, "{text}");
        assert!(
            text.lines().all(|line| line.chars().count() <= 100),
            "{text}"
        );
        assert!(text.lines().nth(2).unwrap().starts_with("failed   storage"));
    }
}
