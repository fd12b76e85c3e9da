//! Finds records in one partition, from an offset on or from an offset back.
//!
//! A [`Search`] asks for batches with [`Search::poll_read`] and gets them in
//! [`Search::handle_batches`]. Logs are read only forward, so a search back reads one window of
//! offsets after another, each sized by the records that it has seen.
//!
//! Invariant         [`Found::searched`] has been examined whole, wherever the caller stops.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use kafka_lite::producer::AbortedTransaction;
use kafka_lite::record_batch::{BatchHeader, BatchView, DecompressLimits, Record};
use kafka_lite::wall_clock::Corrections;
use serde::{Deserialize, Serialize};

use crate::display::{plain_number, without_terminator};
use crate::limits::{HEADERS_MAX, READ_BYTES, VALUE_BYTES_MAX};

/// The name under which a value that is itself a number can be plotted.
pub const WHOLE_VALUE: &str = ".";

/// By how much a window may be wider than the one before.
const WINDOW_GROWTH: i64 = 16;

/// Where a search starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Start {
    /// The newest records below this offset.
    Before(i64),
    /// The oldest records from this offset on.
    From(i64),
    /// The oldest records from this timestamp on.
    Time(i64),
}

/// What is searched.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    /// Text that the key contains.
    pub key: Option<String>,
    /// The path of a number in the JSON of the value, such as `motor.rpm`.
    pub field: Option<String>,
    /// Records to find.
    pub count: usize,
    /// Bytes to keep of each value.
    pub value_bytes: usize,
    /// The whole MQTT topic. Between nodes it follows the search, where older releases ignore it.
    #[serde(skip)]
    pub mqtt_topic: Option<String>,
}

/// The first bytes of a key, value or header.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Excerpt {
    /// What is shown.
    pub bytes: Vec<u8>,
    /// The size of the whole.
    pub length: usize,
}

/// Why a record of a transaction does not count as committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Uncommitted {
    /// Its transaction was aborted.
    Aborted,
    /// It is not below the last stable offset.
    Pending,
}

/// What is known about the transactions in the batches of one read.
#[derive(Clone, Copy, Debug)]
pub struct Transactions<'a> {
    /// As it was before the read.
    pub last_stable_offset: i64,
    /// Those that have a batch in the read.
    pub aborted: &'a [AbortedTransaction],
}

impl Transactions<'_> {
    fn label(&self, header: &BatchHeader) -> Option<Uncommitted> {
        if self.aborted.iter().any(|one| one.contains(header)) {
            return Some(Uncommitted::Aborted);
        }
        let is_pending = header.is_transactional() && header.base_offset >= self.last_stable_offset;
        is_pending.then_some(Uncommitted::Pending)
    }
}

/// A record that was found.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Row {
    /// Its offset.
    pub offset: i64,
    /// Its timestamp, corrected if the broker has set it by a wrong clock.
    pub time_ms: i64,
    /// Its key.
    pub key: Option<Excerpt>,
    /// Its value.
    pub value: Option<Excerpt>,
    /// Its first headers; none in a search for a field.
    pub headers: Vec<(Excerpt, Option<Excerpt>)>,
    /// The number of all its headers.
    pub header_count: usize,
    /// The value of [`Filter::field`], if that is a number and the record is committed.
    pub number: Option<f64>,
    /// Between nodes it follows the whole result, where older releases ignore it.
    #[serde(skip)]
    pub uncommitted: Option<Uncommitted>,
}

/// The result of a search.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Found {
    /// In the order of their offsets.
    pub rows: Vec<Row>,
    /// The offsets of the partition.
    pub stored: Range<i64>,
    /// The offsets that were examined.
    pub searched: Range<i64>,
    /// The first batch that could not be read, and why.
    pub fault: Option<String>,
    /// Between nodes it follows the whole result, where older releases ignore it.
    #[serde(skip)]
    pub coverage: Coverage,
}

/// What a search has seen of all examined records, whether they match or not.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Coverage {
    /// Their lowest timestamp.
    pub earliest_ms: Option<i64>,
    /// The first offset that is [`Uncommitted::Pending`].
    pub first_pending_offset: Option<i64>,
    /// Batches that were skipped because they are corrupt or too large.
    pub skipped_batches: u64,
}

/// A search in progress.
#[derive(Debug)]
pub struct Search {
    filter: Filter,
    limits: DecompressLimits,
    is_backward: bool,
    found: Found,
    window: Range<i64>,
    window_rows: VecDeque<Row>,
    window_bytes: usize,
    examined_bytes: usize,
    next_offset: i64,
    decoded: BTreeMap<i64, [Option<String>; 2]>,
    corrections: Corrections,
}

impl Excerpt {
    /// Keeps at most `bytes_max` bytes.
    #[must_use]
    pub fn of(bytes: &[u8], bytes_max: usize) -> Self {
        Self {
            bytes: bytes.get(..bytes_max).unwrap_or(bytes).to_vec(),
            length: bytes.len(),
        }
    }

    pub(crate) fn is_partial(&self) -> bool {
        self.bytes.len() < self.length
    }
}

impl Found {
    /// The end of the partition, or the first row of a transaction that has not ended.
    #[must_use]
    pub fn stable_end(&self) -> i64 {
        let pending = self
            .rows
            .iter()
            .find(|row| row.uncommitted == Some(Uncommitted::Pending));
        pending.map_or(self.stored.end, |row| row.offset)
    }

    /// Adds the result of a search back that began at or below the start of this one.
    pub fn prepend(&mut self, older: Self) {
        self.rows.splice(..0, older.rows);
        self.searched.start = older.searched.start;
        self.fault = self.fault.take().or(older.fault);
    }

    /// The committed rows below an offset.
    pub fn committed_below(&self, end: i64) -> impl Iterator<Item = &Row> {
        self.rows
            .iter()
            .filter(move |row| row.offset < end && row.uncommitted.is_none())
    }
}

/// The value of the last header with this name.
pub(crate) fn header<'a>(record: &Record<'a>, name: &[u8]) -> Option<&'a [u8]> {
    record
        .headers
        .filter(|header| header.key == name)
        .last()?
        .value
}

/// Whether a key contains the searched text, in upper or lower case.
pub(crate) fn key_contains(text: &str, key: &[u8]) -> bool {
    if !text.is_ascii() {
        let key = String::from_utf8_lossy(key).to_lowercase();
        return key.contains(&text.to_lowercase());
    }
    let is_text = |part: &[u8]| part.eq_ignore_ascii_case(text.as_bytes());
    text.is_empty() || key.windows(text.len()).any(is_text)
}

impl Filter {
    fn select(&self, record: &Record<'_>, uncommitted: Option<Uncommitted>) -> Option<Row> {
        if let Some(wanted) = self.key.as_ref().filter(|key| !key.is_empty()) {
            record.key.filter(|key| key_contains(wanted, key))?;
        }
        if let Some(wanted) = &self.mqtt_topic {
            header(record, b"mqtt.topic").filter(|topic| *topic == wanted.as_bytes())?;
        }
        let number = match (self.field.as_deref(), record.value) {
            // A plot has no labels.
            _ if uncommitted.is_some() => None,
            (Some(WHOLE_VALUE), Some(value)) => {
                plain_number(value).or_else(|| number_at(value, WHOLE_VALUE))
            }
            (Some(path), Some(value)) => number_at(value, path),
            (None, _) | (_, None) => None,
        };
        let short = |bytes: &[u8]| Excerpt::of(bytes, (self.value_bytes >> 4).max(128));
        let headers = record
            .headers
            .take(if self.field.is_some() { 0 } else { HEADERS_MAX });
        Some(Row {
            offset: record.offset,
            time_ms: record.timestamp,
            key: record.key.map(short),
            value: record
                .value
                .map(|value| Excerpt::of(value, self.value_bytes)),
            headers: headers
                .map(|one| (short(one.key), one.value.map(short)))
                .collect(),
            header_count: record.headers.count_left(),
            number,
            uncommitted,
        })
    }
}

fn number_at(value: &[u8], path: &str) -> Option<f64> {
    let json = Some(value).filter(|value| value.len() <= VALUE_BYTES_MAX)?;
    let wanted = if path == WHOLE_VALUE { "" } else { path };
    let mut found = None;
    let mut visit = |number: json_fields::Number<'_>| {
        if number.path == wanted.as_bytes() {
            found = Some(number.value);
        }
    };
    json_fields::for_each_number(without_terminator(json), &mut visit).ok()?;
    found
}

impl Search {
    /// Searches from `offset` on, or the records below it.
    #[must_use]
    pub fn new(
        filter: Filter,
        stored: Range<i64>,
        offset: i64,
        is_backward: bool,
        limits: DecompressLimits,
    ) -> Self {
        let offset = offset.min(stored.end).max(stored.start);
        let window = match is_backward {
            true => (offset - 1).max(stored.start)..offset,
            false => offset..stored.end,
        };
        Self {
            filter,
            limits,
            is_backward,
            found: Found {
                stored,
                searched: offset..offset,
                ..Found::default()
            },
            next_offset: window.start,
            window,
            window_rows: VecDeque::new(),
            window_bytes: 0,
            examined_bytes: 0,
            decoded: BTreeMap::new(),
            corrections: Corrections::NONE,
        }
    }

    /// Gives the rows the times that a mirror sends.
    pub fn set_corrections(&mut self, corrections: Corrections) {
        self.corrections = corrections;
    }

    /// The offset to read next; `None` when the search is complete.
    #[must_use]
    pub fn poll_read(&self) -> Option<i64> {
        (self.next_offset < self.window.end && self.missing() > 0).then_some(self.next_offset)
    }

    /// Takes the JSON of keys and values in the next batches, by offset. It stands for their bytes.
    pub fn set_decoded(&mut self, decoded: BTreeMap<i64, [Option<String>; 2]>) {
        let texts = decoded.values().flatten().flatten();
        self.examined_bytes += texts.map(String::len).sum::<usize>();
        self.decoded = decoded;
    }

    /// Takes the whole batches that the read has returned.
    pub fn handle_batches<'a>(
        &mut self,
        pieces: impl Iterator<Item = &'a [u8]>,
        transactions: Transactions<'_>,
    ) {
        let asked = self.next_offset;
        for mut rest in pieces {
            while let Ok(Some((batch, after))) = BatchView::split_first(rest) {
                rest = after;
                if self.poll_read().is_some() {
                    self.examine(&batch, transactions.label(batch.header()));
                }
            }
        }
        if self.next_offset == asked {
            // Compaction has left nothing up to the end.
            self.next_offset = self.window.end;
        }
        if !self.is_backward {
            let last = self.found.rows.last().filter(|_| self.missing() == 0);
            self.found.searched.end = last.map_or(self.next_offset, |row| row.offset + 1);
        } else if self.next_offset >= self.window.end {
            self.next_window();
        }
    }

    /// The bytes of the batches so far; a compressed one also counts with its full size.
    #[must_use]
    pub const fn examined_bytes(&self) -> usize {
        self.examined_bytes
    }

    /// What was found so far.
    #[must_use]
    pub fn finish(self) -> Found {
        self.found
    }

    fn missing(&self) -> usize {
        self.filter.count - self.found.rows.len()
    }

    fn examine(&mut self, batch: &BatchView<'_>, uncommitted: Option<Uncommitted>) {
        let header = batch.header();
        self.next_offset = self
            .next_offset
            .max(header.next_offset())
            .min(self.window.end);
        if header.base_offset >= self.window.end || header.is_control() {
            return;
        }
        if self.is_backward {
            // The batch has to be read whole anyway.
            let base = header.base_offset.max(self.found.stored.start);
            self.window.start = self.window.start.min(base);
        }
        self.window_bytes += batch.bytes().len();
        self.examined_bytes += batch.bytes().len();
        if uncommitted == Some(Uncommitted::Pending) {
            let pending = &mut self.found.coverage.first_pending_offset;
            pending.get_or_insert(header.base_offset);
        }
        if let Err(reason) = self.collect(batch, uncommitted) {
            self.found.coverage.skipped_batches += 1;
            let fault = format!(
                "the batch at offset {} is not shown: {reason}",
                header.base_offset
            );
            self.found.fault.get_or_insert(fault);
        }
    }

    fn collect(
        &mut self,
        batch: &BatchView<'_>,
        uncommitted: Option<Uncommitted>,
    ) -> Result<(), String> {
        batch.check_crc().map_err(|error| error.to_string())?;
        let mut scratch = Vec::new();
        let records = batch.records(&self.limits, &mut scratch);
        for record in records.map_err(|error| error.to_string())? {
            let mut record = record.map_err(|error| error.to_string())?;
            let tag = batch.header().clock_tag();
            record.timestamp = self.corrections.true_time_ms(tag, record.timestamp);
            if let Some([key, value]) = self.decoded.get(&record.offset) {
                record.key = key.as_ref().map(String::as_bytes).or(record.key);
                record.value = value.as_ref().map(String::as_bytes).or(record.value);
            }
            let is_wanted = self.window.contains(&record.offset) && self.missing() > 0;
            let earliest_ms = &mut self.found.coverage.earliest_ms;
            if is_wanted && earliest_ms.is_none_or(|known_ms| record.timestamp < known_ms) {
                *earliest_ms = Some(record.timestamp);
            }
            match is_wanted
                .then(|| self.filter.select(&record, uncommitted))
                .flatten()
            {
                Some(row) if self.is_backward => {
                    if self.window_rows.len() == self.missing() {
                        self.window_rows.pop_front();
                    }
                    self.window_rows.push_back(row);
                }
                Some(row) => self.found.rows.push(row),
                None => {}
            }
        }
        self.examined_bytes += scratch.len();
        Ok(())
    }

    fn next_window(&mut self) {
        self.found.rows.splice(..0, self.window_rows.drain(..));
        let first = self.found.rows.first().filter(|_| self.missing() == 0);
        self.found.searched.start = first.map_or(self.window.start, |row| row.offset);
        let width = self.window.end - self.window.start;
        let reads = (4 * READ_BYTES).checked_div(std::mem::take(&mut self.window_bytes));
        let growth = reads.and_then(|reads| i64::try_from(reads).ok());
        let width = width.saturating_mul(growth.unwrap_or(i64::MAX).min(WINDOW_GROWTH));
        let end = self.window.start;
        self.window = end
            .saturating_sub(width.max(1))
            .max(self.found.stored.start)..end;
        self.next_offset = self.window.start;
    }
}

#[cfg(test)]
mod tests {
    use kafka_lite::record_batch::{BatchBuilder, BatchOptions, DecompressLimits};

    use super::{Filter, Found, Search, Transactions, key_contains, number_at};

    /// Batches of three records; those from 30 to 299 are compacted away, and 0 is trimmed.
    fn log() -> Vec<(i64, Vec<u8>)> {
        let batch = |base_offset: i64| {
            let mut builder = BatchBuilder::new(BatchOptions {
                base_offset,
                ..BatchOptions::default()
            });
            for offset in base_offset..base_offset + 3 {
                let key = format!("k{}", offset % 7);
                builder
                    .append(offset, Some(key.as_bytes()), Some(b"value"), &[])
                    .unwrap();
            }
            (base_offset + 3, builder.finish().unwrap())
        };
        (0..30).chain(300..600).step_by(3).map(batch).collect()
    }

    fn search(key: Option<&str>, offset: i64, is_backward: bool, reads: usize) -> Found {
        let filter = Filter {
            key: key.map(str::to_owned),
            field: None,
            count: 10,
            value_bytes: 2,
            mqtt_topic: None,
        };
        let mut search = Search::new(
            filter,
            1..600,
            offset,
            is_backward,
            DecompressLimits::default(),
        );
        let log = log();
        for _ in 0..reads {
            let Some(offset) = search.poll_read() else {
                break;
            };
            let later = log.iter().filter(|(end, _)| *end > offset);
            let none = Transactions {
                last_stable_offset: 0,
                aborted: &[],
            };
            search.handle_batches(later.take(2).map(|(_, bytes)| bytes.as_slice()), none);
        }
        search.finish()
    }

    #[test]
    fn paging_finds_every_match_once_in_both_directions_wherever_a_search_stops() {
        for (key, reads) in [(None, 1000), (Some("3"), 1000), (None, 1), (Some("3"), 4)] {
            let is_match = |offset: &i64| key.is_none() || offset % 7 == 3;
            let expected: Vec<i64> = (1..30).chain(300..600).filter(is_match).collect();
            let (mut forward, mut offset) = (Vec::new(), 0);
            while offset < 600 {
                let found = search(key, offset, false, reads);
                forward.extend(found.rows.iter().map(|row| row.offset));
                offset = found.searched.end;
            }
            assert_eq!(forward, expected);
            let (mut backward, mut offset) = (Vec::new(), i64::MAX);
            while offset > 1 {
                let found = search(key, offset, true, reads);
                backward.splice(..0, found.rows.iter().map(|row| row.offset));
                offset = found.searched.start;
            }
            assert_eq!(backward, expected);
        }
    }

    #[test]
    fn the_tail_is_the_newest_records_in_part() {
        let found = search(None, i64::MAX, true, 1000);
        assert_eq!((found.rows.len(), found.searched), (10, 590..600));
        let value = found.rows.first().unwrap().value.as_ref().unwrap();
        assert_eq!((value.bytes.as_slice(), value.length), (&b"va"[..], 5));
    }

    #[test]
    fn a_key_is_found_in_either_case() {
        let found = ["HALL", "kühl", "KÜHL", "kuhl"];
        let found = found.map(|text| key_contains(text, "Hall/KÜhlung".as_bytes()));
        assert_eq!(found, [true, true, true, false]);
    }

    #[test]
    fn a_field_is_found_by_its_path() {
        let json = br#"{"a": {"b": [1, 2.5]}, "x.y": 3, "s": "4"}"#;
        let found = ["a.b.1", "x.y", "s", "."].map(|path| number_at(json, path));
        assert_eq!(found, [Some(2.5), Some(3.0), Some(4.0), None]);
        assert_eq!(number_at(b"21.5", "."), Some(21.5));
        let failed = ["t", "h"].map(|path| number_at(br#"{"t":nan,"h":40}"#, path));
        assert_eq!(failed, [None, Some(40.0)]);
    }
}
