//! The list of MQTT topics and offline clients, as the page and `sluice mqtt topics` show it.

pub mod fold;

use std::cmp::{Ordering, Reverse};
use std::collections::BTreeSet;

use kafka_lite::order::StableSort;
use kafka_lite::record_batch::Record;
use serde::{Deserialize, Serialize};

use self::fold::Summary;
use crate::display::{as_text, show};
use crate::fields::first_reading;
use crate::limits::VALUE_BYTES_MAX;
use crate::query::link;
use crate::search::{Excerpt, header};
use crate::{natural_order, sparkplug, units};

/// Bytes of a last value that are shown; of a binary one, a sixteenth.
const VALUE_BYTES: usize = 256;

/// The body of `GET /mqtt/topics`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// One page of topics.
    pub topics: Vec<TopicRow>,
    /// Those that follow.
    pub topics_left_out: usize,
    /// When the table of topics last left one out.
    pub topics_full_at_ms: Option<i64>,
    /// Records that have not been searched for topics yet.
    pub unread_records: i64,
    /// Nodes whose messages may be missing.
    pub silent_nodes: Vec<i32>,
    /// Partitions whose messages may be missing.
    pub leaderless_partitions: usize,
    /// With a filter, only the last publishers of the topics.
    pub offline: OfflineClients,
}

/// Clients that have left.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct OfflineClients {
    /// The first ones.
    pub clients: Vec<OfflineClient>,
    /// The number of the others.
    pub left_out: usize,
    /// When the table of clients last left one out.
    pub full_at_ms: Option<i64>,
}

/// One of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfflineClient {
    /// Its id.
    pub client_id: String,
    /// Its user name.
    pub user: Option<String>,
    /// Where it connected from.
    pub address: String,
    /// When it left.
    pub left_at_ms: i64,
    /// How long ago that was.
    pub age_ms: Option<i64>,
    /// Why.
    pub reason: String,
}

/// One MQTT topic and its last message.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TopicRow {
    /// The name.
    pub topic: String,
    /// The start of the payload, as text or in hex.
    pub value: Option<String>,
    /// Why there is no value.
    pub value_missing: Option<String>,
    /// The timestamp of the message.
    pub time_ms: i64,
    /// Its age; `None` if the clock was set since.
    pub age_ms: Option<i64>,
    /// `None` after a single message.
    pub messages_per_minute: Option<f64>,
    /// The usual time between two messages.
    pub interval_ms: Option<i64>,
    /// Whether several messages are overdue.
    pub quiet: bool,
    /// Who published the message.
    pub client_id: Option<String>,
    /// Why that client has left, if it has.
    pub client_left: Option<String>,
    /// Where the message is stored.
    pub kafka_topic: String,
    /// Its partition.
    pub partition: i32,
    /// Its offset.
    pub offset: i64,
    /// The path of the page with the topic's records, and with the plot of `plot_field`.
    pub link: Option<String>,
    /// A number in the payload.
    pub plot_field: Option<String>,
}

/// A line of the command's tree.
#[derive(Debug)]
pub struct Line<'a> {
    /// The number of branches above it.
    pub depth: usize,
    /// The topic, or the levels of a branch with their last slash.
    pub name: &'a str,
    /// `None` for a branch.
    pub row: Option<&'a TopicRow>,
}

/// Such as `14 min`.
#[must_use]
pub fn age_text(age_ms: Option<i64>) -> String {
    age_ms.map_or_else(
        || "unknown".to_owned(),
        |ms| units::duration(ms as f64 / 1000.0),
    )
}

/// The path of the request for one page of the JSON. Releases before 0.4.0 ignore `unsorted`.
#[must_use]
pub fn request_path(filter: &str, after: &str) -> String {
    let parameters = [("filter", filter), ("after", after), ("unsorted", "true")];
    link("/mqtt/topics", &parameters)
}

/// The path of the page with the tree.
#[must_use]
pub fn page_path(filter: &str) -> String {
    link("/ui/mqtt/topics", &[("filter", filter)])
}

fn compare_levels(left: &str, right: &str) -> Ordering {
    left.split('/').cmp(right.split('/'))
}

/// The order for people. The JSON keeps that of [`compare_levels`], which scripts can reproduce.
fn compare_levels_naturally(left: &str, right: &str) -> Ordering {
    let mut levels = left.split('/').zip(right.split('/'));
    match levels.find(|(left, right)| left != right) {
        Some((left, right)) => natural_order::compare(left, right),
        None => left.len().cmp(&right.len()),
    }
}

/// Quiet topics come first, and the oldest first among those and among the others.
fn quiet_rank(is_quiet: bool, age_ms: Option<i64>) -> Reverse<(bool, i64)> {
    Reverse((is_quiet, age_ms.unwrap_or(i64::MAX)))
}

/// Removes the topics up to the name `after`, and moves the first `count` of the others to the
/// front, in order. The rest stays unsorted, so the cost is linear.
pub fn first_in_order(topics: &mut Vec<Summary>, after: &str, is_quiet_first: bool, count: usize) {
    topics.retain(|topic| compare_levels(&topic.name, after).is_gt());
    let rank = |topic: &Summary| is_quiet_first.then(|| quiet_rank(topic.is_quiet, topic.age_ms));
    let compare = |left: &Summary, right: &Summary| {
        let by_rank = rank(left).cmp(&rank(right));
        by_rank.then_with(|| compare_levels(&left.name, &right.name))
    };
    let first = match count < topics.len() {
        true => topics.select_nth_unstable_by(count, compare).0,
        false => topics.as_mut_slice(),
    };
    first.stable_sort_by(compare);
}

fn full_notice(kind: &str, full_at_ms: Option<i64>) -> Option<String> {
    let time = units::time(full_at_ms?, "%Y-%m-%d %H:%M UTC");
    Some(format!(
        "The table of {kind} was full at {time}, so some are missing: new ones, or ones that were \
         seen only once. More `memory` makes it larger."
    ))
}

impl TopicRow {
    /// Takes the record of the last message.
    pub fn set_record(&mut self, record: &Record<'_>) {
        let decoded = sparkplug::of_record(record);
        let payload = decoded.as_deref().or(record.value).unwrap_or_default();
        let mut excerpt = Excerpt::of(payload, VALUE_BYTES);
        let text = as_text(&excerpt).map(str::to_owned).unwrap_or_else(|| {
            excerpt.bytes.truncate(VALUE_BYTES >> 4);
            show(&excerpt, "hex")
        });
        self.value = Some(text + if excerpt.is_partial() { "…" } else { "" });
        self.value_missing = None;
        let short = |bytes| String::from_utf8(Excerpt::of(bytes, 512).bytes).ok();
        self.client_id = header(record, b"mqtt.client").and_then(short);
        let plottable = record.value.filter(|value| value.len() <= VALUE_BYTES_MAX);
        self.plot_field = plottable
            .and_then(first_reading)
            .filter(|one| one.len() <= VALUE_BYTES);
        let key = record.key.and_then(short).unwrap_or_default();
        let selector = match header(record, b"mqtt.topic") {
            Some(_) => ("mqtt", self.topic.as_str()),
            None => ("key", key.as_str()),
        };
        // A rule may spread the messages of one MQTT topic over all partitions.
        self.link = Some(link(
            "/ui/records",
            &[
                ("topic", &self.kafka_topic),
                selector,
                ("field", self.plot_field.as_deref().unwrap_or_default()),
                ("seen", &format!("{}-{}", self.partition, self.offset)),
            ],
        ));
    }

    /// The value, or why there is none.
    #[must_use]
    pub fn value_text(&self) -> String {
        let missing = || format!("({})", self.value_missing.as_deref().unwrap_or_default());
        self.value.clone().unwrap_or_else(missing)
    }

    /// Such as `6/min`.
    #[must_use]
    pub fn rate_text(&self) -> Option<String> {
        let per_minute = self.messages_per_minute?;
        let (factor, unit) = match per_minute {
            57.0.. => (1.0 / 60.0, "s"),
            0.95.. => (1.0, "min"),
            0.016.. => (60.0, "h"),
            _ => (1440.0, "day"),
        };
        Some(format!("{}/{unit}", units::short(per_minute * factor)))
    }
}

impl OfflineClients {
    /// Those in the JSON of `GET /mqtt`; none if an older release has sent it.
    #[must_use]
    pub fn of_status(status: &serde_json::Value) -> Self {
        let offline = status.get("offline").cloned().unwrap_or_default();
        serde_json::from_value(offline).unwrap_or_default()
    }

    /// What the list lacks, in sentences.
    #[must_use]
    pub fn notices(&self) -> Vec<String> {
        let count = self.left_out;
        let cut = (count > 0).then(|| format!("{count} more offline clients are not shown."));
        cut.into_iter()
            .chain(full_notice("clients", self.full_at_ms))
            .collect()
    }
}

impl Report {
    /// Why topics may be missing or newer than they are shown, in sentences.
    #[must_use]
    pub fn notices(&self) -> Vec<String> {
        let mut causes = Vec::from_iter(
            self.silent_nodes
                .iter()
                .map(|node| format!("Node {node} did not respond")),
        );
        if self.leaderless_partitions > 0 {
            causes.push(format!(
                "{} partitions have no leader",
                self.leaderless_partitions
            ));
        }
        if self.unread_records > 0 {
            causes.push(format!(
                "{} records are not read yet",
                units::count(self.unread_records)
            ));
        }
        let effect = ", so topics may be missing or have newer messages.";
        let notices = causes.into_iter().map(|cause| cause + effect);
        notices
            .chain(full_notice("topics", self.topics_full_at_ms))
            .collect()
    }

    /// Adds the next page.
    pub fn extend(&mut self, mut next: Self) {
        self.topics.append(&mut next.topics);
        self.topics_left_out = next.topics_left_out;
        self.offline.clients.append(&mut next.offline.clients);
    }

    /// Sorts the topics of all pages as a tree or with the quiet ones first, and removes the
    /// clients that several pages have listed.
    pub fn finish(&mut self, is_quiet_first: bool) {
        let rank = |row: &TopicRow| is_quiet_first.then(|| quiet_rank(row.quiet, row.age_ms));
        self.topics.stable_sort_by(|left, right| {
            let by_rank = rank(left).cmp(&rank(right));
            by_rank.then_with(|| compare_levels_naturally(&left.topic, &right.topic))
        });
        let mut seen = BTreeSet::new();
        let clients = &mut self.offline.clients;
        clients.retain(|client| seen.insert(client.client_id.clone()));
    }

    /// The topics. As a tree, they stand below a line for each branch that several of them share.
    #[must_use]
    pub fn lines(&self, is_tree: bool) -> Vec<Line<'_>> {
        let (mut lines, mut branches) = (Vec::new(), Vec::<&str>::new());
        for (index, row) in self.topics.iter().enumerate() {
            branches.retain(|branch| row.topic.starts_with(branch));
            let next = self.topics.get(index + 1).filter(|_| is_tree);
            let slashes = row.topic.match_indices('/').skip(branches.len());
            for name in slashes.filter_map(|(end, _)| row.topic.get(..=end)) {
                if next.is_some_and(|next| next.topic.starts_with(name)) {
                    lines.push(Line {
                        depth: branches.len(),
                        name,
                        row: None,
                    });
                    branches.push(name);
                }
            }
            lines.push(Line {
                depth: branches.len(),
                name: &row.topic,
                row: Some(row),
            });
        }
        lines
    }
}
