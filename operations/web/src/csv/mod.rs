//! Records as CSV (RFC 4180), for `sluice consume` and the download of the page.
//!
//! The header must name the members of all records, and memory must not grow with their number.
//! So the caller reads twice: [`Sheet::survey`] finds the columns, and [`Sheet::write`] fills them.
//!
//! Invariants        1. a number keeps its digits, and only numbers start a cell with a sign.
//!                   2. a value that does not fit the columns stands whole in the column `value`.

mod cell;
mod members;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use kafka_lite::record_batch::Record;

use self::cell::Cell;
use self::members::Members;
use crate::search::{Excerpt, Row, header};
use crate::{sparkplug, units};

/// Columns for members. With the fixed ones, they fit the 1,024 of older spreadsheets.
const MEMBERS_MAX: usize = 1000;

/// Records in a row at or after the end time that end the search of a partition. Producers set
/// timestamps, so one such record does not mean that no earlier reading follows.
pub const LATE_RECORDS_MAX: u32 = 100_000;

const FIXED: [&str; 7] = [
    "time_utc",
    "topic",
    "partition",
    "offset",
    "key",
    "mqtt_topic",
    "value",
];

/// What a row is made from.
#[derive(Clone, Copy, Debug, Default)]
pub struct Entry<'a> {
    topic: &'a str,
    partition: i32,
    offset: i64,
    time_ms: i64,
    key: Option<&'a [u8]>,
    mqtt_topic: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
}

/// Which records become rows.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// The whole key.
    pub key: Option<String>,
    /// The whole MQTT topic.
    pub mqtt_topic: Option<String>,
    /// The earliest timestamp.
    pub from_ms: Option<i64>,
    /// The first timestamp that is too late.
    pub to_ms: Option<i64>,
}

/// What the first pass has found in one partition.
#[derive(Clone, Debug, Default)]
pub struct Span {
    /// The offsets for the second pass.
    pub offsets: Option<Range<i64>>,
    late_records: u32,
}

/// Whether the key of a selection, such as a filter, selects the key of a record.
pub type KeyMatcher = fn(&str, &[u8]) -> bool;

/// One export.
#[derive(Debug, Default)]
pub struct Sheet {
    selection: Selection,
    /// Without one, a key must equal that of the selection.
    key_matcher: Option<KeyMatcher>,
    /// The column of each member, in the order of their first appearance.
    columns: BTreeMap<String, usize>,
    members: Members,
    has_mqtt_topic: bool,
    has_value: bool,
    surveyed: u64,
    written: u64,
}

impl<'a> Entry<'a> {
    /// A record of this partition.
    #[must_use]
    pub fn of_record(topic: &'a str, partition: i32, record: &Record<'a>) -> Self {
        Self {
            topic,
            partition,
            offset: record.offset,
            time_ms: record.timestamp,
            key: record.key,
            mqtt_topic: header(record, b"mqtt.topic"),
            value: record.value,
        }
    }

    /// The same from a search that keeps whole values.
    #[must_use]
    pub fn of_row(topic: &'a str, partition: i32, row: &'a Row) -> Self {
        let bytes = |excerpt: &'a Option<Excerpt>| excerpt.as_ref().map(|one| &*one.bytes);
        let mqtt_topic = row
            .headers
            .iter()
            .rfind(|(name, _)| name.bytes == b"mqtt.topic");
        Self {
            topic,
            partition,
            offset: row.offset,
            time_ms: row.time_ms,
            key: bytes(&row.key),
            mqtt_topic: mqtt_topic.and_then(|(_, value)| bytes(value)),
            value: bytes(&row.value),
        }
    }

    fn sparkplug(&self) -> Option<Vec<u8>> {
        sparkplug::json(self.mqtt_topic.or(self.key)?, self.value?)
    }
}

impl Selection {
    fn contains(&self, entry: &Entry<'_>, key_matcher: Option<KeyMatcher>) -> bool {
        let is = |wanted: &Option<String>, found: Option<&[u8]>| {
            wanted
                .as_ref()
                .is_none_or(|wanted| found == Some(wanted.as_bytes()))
        };
        let has_key = match (key_matcher, &self.key, entry.key) {
            (Some(selects), Some(wanted), Some(key)) => selects(wanted, key),
            _ => is(&self.key, entry.key),
        };
        has_key
            && is(&self.mqtt_topic, entry.mqtt_topic)
            && self.from_ms.is_none_or(|from_ms| entry.time_ms >= from_ms)
            && self.to_ms.is_none_or(|to_ms| entry.time_ms < to_ms)
    }
}

impl Span {
    /// Whether the rest of the partition is after the end time.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.late_records >= LATE_RECORDS_MAX
    }
}

impl Sheet {
    /// An export without rows.
    #[must_use]
    pub fn new(selection: Selection) -> Self {
        Self {
            selection,
            ..Self::default()
        }
    }

    /// The earliest timestamp that it selects.
    #[must_use]
    pub const fn start_ms(&self) -> Option<i64> {
        self.selection.from_ms
    }

    /// Compares keys with this function.
    #[must_use]
    pub fn with_key_matcher(mut self, key_matcher: KeyMatcher) -> Self {
        self.key_matcher = Some(key_matcher);
        self
    }

    /// Takes the next record of a partition in the first pass.
    pub fn survey(&mut self, span: &mut Span, entry: &Entry<'_>) {
        if span.is_complete() {
            return;
        }
        let is_late = self
            .selection
            .to_ms
            .is_some_and(|to_ms| entry.time_ms >= to_ms);
        span.late_records = if is_late { span.late_records + 1 } else { 0 };
        if !self.selection.contains(entry, self.key_matcher) {
            return;
        }
        span.offsets.get_or_insert(entry.offset..entry.offset).end = entry.offset + 1;
        self.surveyed += 1;
        self.has_mqtt_topic |= entry.mqtt_topic.is_some() && entry.mqtt_topic != entry.key;
        let decoded = entry.sparkplug();
        let Some(value) = decoded.as_deref().or(entry.value) else {
            return;
        };
        let members = self.members.read(value);
        if arrange(&self.columns, members.clone()).1 {
            return;
        }
        for (path, _) in members.clone() {
            if self.columns.len() < MEMBERS_MAX && !self.columns.contains_key(path) {
                self.columns.insert(path.to_owned(), self.columns.len());
            }
        }
        self.has_value = self.has_value || !arrange(&self.columns, members).1;
    }

    /// The rows that the first pass has found.
    #[must_use]
    pub const fn rows(&self) -> u64 {
        self.surveyed
    }

    /// Appends the header.
    pub fn write_header(&self, out: &mut String) {
        let mut cells = vec![Cell::Empty; self.columns.len()];
        let mut renamed = BTreeSet::new();
        for (member, column) in &self.columns {
            let mut name = member.clone();
            if FIXED.contains(&&*name) && (self.has_value || name != "value") {
                while self.columns.contains_key(&name) || !renamed.insert(name.clone()) {
                    name.insert_str(0, "value.");
                }
            }
            if let Some(cell) = cells.get_mut(*column) {
                *cell = Cell::Text(name.into());
            }
        }
        self.write_line(FIXED.map(|name| Cell::Text(name.into())), cells, out);
    }

    /// Takes a record in the second pass, and appends its row if it is selected.
    pub fn write(&mut self, entry: &Entry<'_>, out: &mut String) {
        if !self.selection.contains(entry, self.key_matcher) {
            return;
        }
        let decoded = entry.sparkplug();
        let value = decoded.as_deref().or(entry.value);
        let members = self.members.read(value.unwrap_or_default());
        let (row, fits) = arrange(&self.columns, members);
        let rest = value.filter(|_| !fits);
        self.written += u64::from(rest.is_none() || self.has_value);
        let fixed = [
            Cell::Plain(units::time(entry.time_ms, units::FULL_TIME).into()),
            Cell::Text(entry.topic.into()),
            Cell::Integer(entry.partition.into()),
            Cell::Integer(entry.offset),
            entry.key.map_or(Cell::Empty, Cell::of_bytes),
            entry.mqtt_topic.map_or(Cell::Empty, Cell::of_bytes),
            rest.map_or(Cell::Empty, Cell::of_value),
        ];
        self.write_line(fixed, row.into_iter().map(Cell::of_json), out);
    }

    /// Ends the second pass.
    ///
    /// # Errors
    /// It has not seen the records of the first.
    pub fn finish(&self) -> Result<(), String> {
        match self.surveyed.abs_diff(self.written) {
            0 => Ok(()),
            count => Err(format!(
                "the export is incomplete: {count} records were deleted while it ran; try again"
            )),
        }
    }

    fn write_line<'a>(
        &self,
        fixed: [Cell<'a>; 7],
        members: impl IntoIterator<Item = Cell<'a>>,
        out: &mut String,
    ) {
        let used = FIXED
            .into_iter()
            .zip(fixed)
            .filter(|(name, _)| match *name {
                "mqtt_topic" => self.has_mqtt_topic,
                "value" => self.has_value,
                _ => true,
            });
        for cell in used.map(|(_, cell)| cell).chain(members) {
            cell.write(out);
            out.push(',');
        }
        out.pop();
        out.push_str("\r\n");
    }
}

/// The JSON in each of the members' columns, and whether they hold the whole value.
fn arrange<'m, 'a>(
    columns: &BTreeMap<String, usize>,
    members: impl ExactSizeIterator<Item = (&'m str, &'a str)>,
) -> (Vec<&'a str>, bool) {
    let (mut row, mut fits) = (vec![""; columns.len()], members.len() > 0);
    for (path, json) in members {
        match columns.get(path).and_then(|column| row.get_mut(*column)) {
            Some(free @ &mut ("" | "null")) => *free = json,
            Some(_) | None => fits = false,
        }
    }
    (row, fits)
}
