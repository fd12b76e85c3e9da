//! The table of flows, for `sluice status --flows`, the page and the metrics.

use serde::{Deserialize, Serialize};

use super::judge::{describe_absence, describe_misses};
use super::{Flow, Flows};
use crate::text::{duration, printable};

/// A longer name shifts only the rest of its own line.
const COLUMN_WIDTH_MAX: usize = 48;

const WARNING: &str = "warning";

/// One flow, as a reader may see it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// [`super::Kind::word`]
    pub kind: String,
    /// Its line of the configuration, in short.
    pub name: String,
    /// Records that have passed since the start.
    pub passed: u64,
    /// The time since the last of them. It can be up to a minute too short.
    pub last_passed_age_seconds: Option<u64>,
    /// Records that wait; `None` if it has no queue.
    pub waiting: Option<u64>,
    /// Records that did not pass as configured.
    pub missed: u64,
    /// `ok`, `idle`, `delayed` or `warning`.
    pub state: String,
    /// The cause of that state, or of the missed records.
    pub detail: Option<String>,
}

impl Row {
    /// Whether the flow has a problem.
    pub fn is_warning(&self) -> bool {
        self.state == WARNING
    }

    /// Such as `2 s ago`.
    pub fn last_passed_text(&self) -> String {
        match self.last_passed_age_seconds {
            Some(seconds) => format!("{} ago", duration(seconds)),
            None => "never".to_owned(),
        }
    }

    fn cells(&self) -> [String; 7] {
        let state = match &self.detail {
            Some(detail) => format!("{}: {detail}", self.state),
            None => self.state.clone(),
        };
        let waiting = self.waiting.map(|count| count.to_string());
        [
            printable(&self.kind),
            printable(&self.name),
            self.passed.to_string(),
            self.last_passed_text(),
            waiting.unwrap_or_else(|| "-".to_owned()),
            self.missed.to_string(),
            printable(&state),
        ]
    }
}

impl Flows {
    /// A row for each flow.
    pub fn rows(&self) -> Vec<Row> {
        let flows = self.all.iter().enumerate();
        flows.map(|(place, flow)| self.row(place, flow)).collect()
    }

    fn row(&self, place: usize, flow: &Flow) -> Row {
        let (state, detail) = match (self.visible_problem(flow), &flow.delay) {
            (Some(problem), _) => (WARNING, Some(problem.cause)),
            (None, Some(delay)) => ("delayed", Some(delay.clone())),
            (None, None) if flow.passed > 0 => ("ok", remark(flow)),
            (None, None) => ("idle", remark(flow)),
        };
        let missed = flow.misses.iter().map(|misses| misses.tally.misses);
        Row {
            kind: flow.kind.word().to_owned(),
            name: self.visible_name(place, flow),
            passed: flow.passed,
            last_passed_age_seconds: flow.passed_age_seconds,
            waiting: flow.waiting,
            missed: missed.fold(0, u64::saturating_add),
            state: state.to_owned(),
            detail: detail.filter(|_| !self.hides_names),
        }
    }
}

/// What there is to say of a flow without a problem.
fn remark(flow: &Flow) -> Option<String> {
    let mut clauses = Vec::new();
    if flow.absence.is_some() {
        clauses.push(format!("{} yet", describe_absence(flow)));
    }
    for misses in flow.misses.iter().filter(|misses| misses.tally.misses > 0) {
        clauses.push(describe_misses(misses, misses.tally.misses));
    }
    (!clauses.is_empty()).then(|| clauses.join("; "))
}

/// The rows in aligned columns under their titles, for a terminal.
pub fn table_text(rows: &[Row]) -> String {
    let titles = [
        "KIND", "FLOW", "PASSED", "LAST", "WAITING", "MISSED", "STATE",
    ];
    let mut lines = vec![titles.map(str::to_owned)];
    lines.extend(rows.iter().map(Row::cells));
    let mut widths = [0; 7];
    for line in &lines {
        for (width, cell) in widths.iter_mut().zip(line) {
            *width = cell.chars().count().clamp(*width, COLUMN_WIDTH_MAX);
        }
    }
    let mut text = String::new();
    for line in &lines {
        let cells = line.iter().zip(widths);
        let padded = Vec::from_iter(cells.map(|(cell, width)| format!("{cell:width$}")));
        text.push_str(padded.join("  ").trim_end());
        text.push('\n');
    }
    text
}
