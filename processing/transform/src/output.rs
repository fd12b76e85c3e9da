//! The records that a module has written, each with the input that it came from.

use std::ops::Range;

use kafka_lite::record_batch::{BatchHeader, Record, RecordHeader, decode_payload, encode_payload};
use kafka_lite::wall_clock::ClockTag;

/// One written record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputRecord<'a> {
    /// Index of its topic among the writable ones.
    pub topic: usize,
    /// Key, value and headers, with the offset and timestamp of the input record.
    pub record: Record<'a>,
}

#[derive(Clone, Debug)]
struct Entry {
    offset: i64,
    timestamp: i64,
    topic: usize,
    payload: Range<usize>,
}

/// Written records in the order of their inputs.
#[derive(Clone, Debug, Default)]
pub struct Output {
    payloads: Vec<u8>,
    entries: Vec<Entry>,
    /// The input offsets at which the clock tag changes. Outputs keep the timestamps of inputs.
    clock_tags: Vec<(i64, ClockTag)>,
    /// What `summary` has added to the offset of each input, so that the offsets only rise.
    pub(crate) offset_shift: i64,
}

impl Output {
    /// Number of records.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there is no record.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Memory of the records.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.payloads.len() + self.entries.len() * size_of::<Entry>()
    }

    /// Takes the clock tags of the input batches.
    pub(crate) fn set_clock_tags(&mut self, inputs: &[BatchHeader]) {
        let tags = inputs
            .iter()
            .map(|header| (header.base_offset, header.clock_tag()));
        self.clock_tags = tags.collect();
        self.clock_tags.dedup_by_key(|(_, tag)| *tag);
    }

    /// Sets the clock tag from an offset on, which is above all earlier ones.
    pub(crate) fn set_clock_tag(&mut self, offset: i64, tag: ClockTag) {
        if self.clock_tag(offset) != tag {
            self.clock_tags.push((offset, tag));
        }
    }

    /// The clock tag of the input at this offset.
    pub(crate) fn clock_tag(&self, offset: i64) -> ClockTag {
        let count = (self.clock_tags).partition_point(|(first, _)| *first <= offset);
        let found = self.clock_tags.get(..count).and_then(<[_]>::last);
        found.map_or(ClockTag::NONE, |(_, tag)| *tag)
    }

    /// The offset of the input that one of its records comes from.
    #[must_use]
    pub fn input_offset(&self, record: &Record<'_>) -> i64 {
        record.offset - self.offset_shift
    }

    pub(crate) fn payload_bytes(&self) -> usize {
        self.payloads.len()
    }

    /// Whether any record is for the topic with this index.
    #[must_use]
    pub fn has_topic(&self, topic: usize) -> bool {
        self.entries.iter().any(|entry| entry.topic == topic)
    }

    /// All records.
    pub fn iter(&self) -> impl Iterator<Item = OutputRecord<'_>> {
        self.from(i64::MIN)
    }

    /// The records of the inputs at `offset` and above.
    pub(crate) fn from(&self, offset: i64) -> impl Iterator<Item = OutputRecord<'_>> {
        let first = self.entries.partition_point(|entry| entry.offset < offset);
        let entries = self.entries.get(first..).unwrap_or_default();
        // Only valid payloads are added.
        entries.iter().filter_map(|entry| {
            let record = Record {
                offset: entry.offset,
                timestamp: entry.timestamp,
                ..decode_payload(self.payloads.get(entry.payload.clone())?).ok()?
            };
            let topic = entry.topic;
            Some(OutputRecord { topic, record })
        })
    }

    /// Adds a payload that has been checked.
    pub(crate) fn push(&mut self, offset: i64, timestamp: i64, topic: usize, payload: &[u8]) {
        let start = self.payloads.len();
        self.payloads.extend_from_slice(payload);
        self.end_entry(offset, timestamp, topic, start);
    }

    /// Adds a record with these headers in the place of its own.
    pub(crate) fn push_record<'a>(
        &mut self,
        topic: usize,
        record: &Record<'_>,
        headers: impl Iterator<Item = RecordHeader<'a>> + Clone,
    ) {
        let start = self.payloads.len();
        encode_payload(&mut self.payloads, record.key, record.value, headers);
        self.end_entry(record.offset, record.timestamp, topic, start);
    }

    fn end_entry(&mut self, offset: i64, timestamp: i64, topic: usize, start: usize) {
        self.entries.push(Entry {
            offset,
            timestamp,
            topic,
            payload: start..self.payloads.len(),
        });
    }

    /// Keeps the first `count` records.
    pub(crate) fn truncate(&mut self, count: usize) {
        self.entries.truncate(count);
        let end = self.entries.last().map_or(0, |last| last.payload.end);
        self.payloads.truncate(end);
    }
}
