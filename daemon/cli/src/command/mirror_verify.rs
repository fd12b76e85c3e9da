//! `sluice mirror verify`: its arguments and its report.

mod omitted;
mod run;
mod session;

use clap::Args;
use daemon_console::terminal::complain;
use mirror::verify::{Findings, Request, Verdict};
use serde_json::json;

use self::run::Run;
use self::session::{Session, Source, failure};
use super::admin_client::AdminOptions;
use super::client::CommandError;
use super::mirror_replay::{Start, start};
use super::names::{mirror_name, topic_name};
use super::output::{Format, Output, Report, Table};
use super::progress::write_to_terminal;

const EXAMPLES: &str = "\
Exits with 1 if a record is missing, or if the comparison is incomplete.

Examples:
  sluice mirror verify headquarters --dry-run
  sluice mirror verify headquarters --topic sensors --from -2h";

const HEADINGS: &[&str] = &[
    "TOPIC",
    "PARTITION",
    "PRESENT",
    "WAITING",
    "MISSING",
    "DUPLICATED",
    "NOT-JUDGED",
];

/// The verdicts that neither confirm nor refute a delivery.
const NOT_JUDGED: [(Verdict, &str, &str); 6] = [
    (
        Verdict::DeadLetter,
        "dead_letter",
        "rejected by the centre; see `sluice mirror retry`",
    ),
    (
        Verdict::Expired,
        "expired",
        "older than what the centre's retention has left",
    ),
    (
        Verdict::Compacted,
        "compacted",
        "the centre's compaction may have removed them",
    ),
    (
        Verdict::Filtered,
        "filtered",
        "the mirror's transform may have dropped them",
    ),
    (
        Verdict::Excluded,
        "excluded",
        "never forwarded: loops and local dead letters",
    ),
    (
        Verdict::Unreadable,
        "unreadable",
        "damaged or deleted on the gateway",
    ),
];

/// Arguments of `verify`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct VerifyArguments {
    #[command(flatten)]
    admin: AdminOptions,
    /// Name of the mirror
    #[arg(value_parser = mirror_name)]
    name: String,
    /// Only this local topic
    #[arg(long, value_parser = topic_name)]
    topic: Option<String>,
    /// Where to start: a time such as -2h or 2026-11-23T10:00:00Z, an offset, or `start`
    #[arg(long, value_name = "TIME|OFFSET", default_value = "start")]
    #[arg(allow_hyphen_values = true, value_parser = start_of_check)]
    from: Start,
    /// Only say how much would be downloaded
    #[arg(long)]
    dry_run: bool,
    /// Continue without asking if the download exceeds twice its estimate
    #[arg(long)]
    yes: bool,
    /// Output format
    #[arg(long, alias = "format", value_enum, default_value_t = Format::Text)]
    output: Format,
}

fn start_of_check(text: &str) -> Result<Start, String> {
    match start(text)? {
        Start::Lost => Err("expected a time, an offset or `start`".to_owned()),
        from @ (Start::Offset(_) | Start::Time(_)) => Ok(from),
    }
}

impl VerifyArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let session = Session::new(&self.admin, &self.name);
        let now_ms = self.from.now_ms(&self.admin)?;
        let plan = match self.from {
            Start::Offset(offset) => Request::Plan(offset, None),
            Start::Time(time) => Request::Plan(0, Some(time.resolve(now_ms))),
            Start::Lost => unreachable!("the parser refuses it"),
        };
        let mut run = Run::plan(&session, self.topic.as_deref(), &plan)?;
        if !run.has_results() {
            return fail_with(&run, None);
        }
        write_to_terminal(&run.announcement());
        let report = Report::default().field("ESTIMATED-BYTES", run.estimated_bytes);
        if self.dry_run {
            Output::new(self.output).report(&report)?;
            return fail_with(&run, None);
        }
        run.may_exceed_estimate = self.yes;
        let results = run.compare()?;
        if !run.has_results() {
            return fail_with(&run, None);
        }
        let omitted = omitted::table(&self.admin, &self.name, self.topic.as_deref())?;
        let report = tabulate(
            report.field("DOWNLOADED-BYTES", run.downloaded_bytes),
            &results,
            omitted,
            self.output,
        );
        let printed = Output::new(self.output).report(&report);
        fail_with(&run, self.describe_missing(&results))?;
        Ok(printed?)
    }

    fn describe_missing(&self, results: &[(Source, Findings)]) -> Option<String> {
        let incomplete = results
            .iter()
            .filter(|(_, found)| !found.missing.is_empty());
        let count: u64 = incomplete
            .clone()
            .map(|one| one.1.count(Verdict::Missing))
            .sum();
        let mut commands = Vec::from_iter(incomplete.map(|(source, _)| {
            format!(
                "`{}`",
                mirror::resend_command(&self.name, &source.topic, false)
            )
        }));
        commands.dedup();
        let commands = commands.join(" and ");
        (count > 0).then(|| format!("{count} records are missing at the centre; run {commands}"))
    }
}

/// Fails with one line for each topic that could not be verified, and one for missing records.
fn fail_with(run: &Run<'_>, missing: Option<String>) -> Result<(), CommandError> {
    let mut lines = Vec::from_iter(run.failures.values().cloned().chain(missing));
    // The topics of a merged target fail together.
    lines.dedup();
    let Some(last) = lines.pop() else {
        return Ok(());
    };
    lines.into_iter().for_each(complain);
    Err(failure(last))
}

fn tabulate(
    report: Report,
    results: &[(Source, Findings)],
    omitted: Table,
    format: Format,
) -> Report {
    let mut partitions = Table::new(HEADINGS);
    let mut missing = Table::new(&["TOPIC", "PARTITION", "FIRST-OFFSET", "LAST-OFFSET"]);
    let mut open = Table::new(&["TOPIC", "PARTITION", "RECORDS", "REASON", "MEANING"]);
    for (source, found) in results {
        let row = |cells: &[serde_json::Value]| {
            [&[json!(source.topic), json!(source.partition)], cells].concat()
        };
        let counts = [
            found.count(Verdict::Present),
            found.count(Verdict::Waiting),
            found.count(Verdict::Missing),
            found.duplicated,
            NOT_JUDGED.iter().map(|one| found.count(one.0)).sum(),
        ];
        partitions.push(row(&counts.map(Into::into)));
        for offsets in &found.missing {
            missing.push(row(&[json!(offsets.start), json!(offsets.end - 1)]));
        }
        for (verdict, reason, meaning) in NOT_JUDGED {
            if let count @ 1.. = found.count(verdict) {
                open.push(row(&[json!(count), json!(reason), json!(meaning)]));
            }
        }
    }
    let tables = [
        ("PARTITIONS", partitions),
        ("MISSING-RANGES", missing),
        ("NOT-JUDGED", open),
        ("NOT-COMPARED", omitted),
    ];
    let shown = tables
        .into_iter()
        .filter(|(_, table)| !table.is_empty() || !matches!(format, Format::Text));
    shown.fold(report, |report, (title, table)| report.table(title, table))
}
