//! The table of flows, for `sluice status --flows`, the page and the metrics, and their findings.

use serde::{Deserialize, Serialize};

use super::{Flow, Kind, Note, Topic};
use crate::Finding;
use crate::text::{duration, printable};

/// A longer name shifts only the rest of its own line.
const COLUMN_WIDTH_MAX: usize = 48;

const WARNING: &str = "warning";

/// The flows of a node or a site.
#[derive(Debug, Default)]
pub struct Flows {
    /// In the order of the table.
    pub all: Vec<Flow>,
    /// The reader may not see the settings, and so not the names of flows.
    pub hides_names: bool,
}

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
    /// The cause of that state, or the remarks.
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

    /// Removes the topics that the reader may not see from the notes.
    pub fn hide_topics(&mut self, is_visible: &dyn Fn(&Topic) -> bool) {
        let notes = self.all.iter_mut().flat_map(|flow| &mut flow.notes);
        let topics = notes.filter_map(|note| note.topic.as_mut());
        for topic in topics.filter(|topic| !is_visible(topic)) {
            *topic = Topic::Hidden;
        }
    }

    /// The name of the flow at this place of the table, or its number.
    fn visible_name(&self, place: usize, flow: &Flow) -> String {
        match self.hides_names {
            true => format!("number {}", place + 1),
            false => flow.name.clone(),
        }
    }

    fn row(&self, place: usize, flow: &Flow) -> Row {
        let remarks = Vec::from_iter(flow.notes.iter().map(text)).join("; ");
        let (state, detail) = match (first_warning(flow), &flow.delay) {
            (Some((note, _)), _) => (WARNING, text(note)),
            (None, Some(delay)) => ("delayed", delay.clone()),
            (None, None) if flow.passed > 0 => ("ok", remarks),
            (None, None) => ("idle", remarks),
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
            detail: Some(detail).filter(|detail| !detail.is_empty() && !self.hides_names),
        }
    }
}

fn first_warning(flow: &Flow) -> Option<(&Note, &str)> {
    (flow.notes.iter()).find_map(|note| Some((note, note.advice.as_deref()?)))
}

fn text(note: &Note) -> String {
    match &note.topic {
        Some(Topic::Mqtt(name) | Topic::Kafka(name)) => format!("{} {name}", note.clause),
        Some(Topic::Hidden) => format!("{} (a name that you may not see)", note.clause),
        None => note.clause.clone(),
    }
}

fn is_topics_check(flow: &Flow, note: &Note) -> bool {
    note.is_about_source && matches!(flow.kind, Kind::Mirror | Kind::Downlink | Kind::Transform)
}

fn check_name(flow: &Flow, note: &Note) -> String {
    match flow.owner.as_str() {
        "" if flow.kind == Kind::Rule => "mqtt rules".to_owned(),
        "" if flow.kind == Kind::Events => "mqtt events".to_owned(),
        "" => format!("{} rules", flow.kind.word()),
        owner if is_topics_check(flow, note) => format!("topics {owner}"),
        owner => format!("{} {owner}", flow.kind.word()),
    }
}

/// The findings of all flows. A refusal is left out if its link's check in `known` already warns,
/// which then has the same cause or an earlier one.
pub(crate) fn examine(flows: &Flows, known: &[Finding]) -> Vec<Finding> {
    let finding = |(place, flow): (usize, &Flow)| {
        let Some((note, advice)) = first_warning(flow) else {
            let note = flow.notes.iter().find(|note| is_topics_check(flow, note))?;
            let is_shown = flow.source != "*" && !flows.hides_names;
            return is_shown.then(|| Finding::ok(&check_name(flow, note), text(note)));
        };
        let check = check_name(flow, note);
        let is_reported = |known: &Finding| known.needs_attention() && known.name == check;
        let (cause, advice) = match flows.hides_names {
            _ if flow.refusal.is_some() && known.iter().any(is_reported) => return None,
            true => (
                "it does not work as configured".to_owned(),
                "ask as a user with `describe-configs` on the cluster",
            ),
            false => (text(note), advice),
        };
        let name = flows.visible_name(place, flow);
        let detail = format!("{} {name}: {cause}", flow.kind.word());
        Some(Finding::warning(&check, detail).advise(advice))
    };
    flows.all.iter().enumerate().filter_map(finding).collect()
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
