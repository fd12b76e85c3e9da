//! The open summaries: one group of readings for each key, MQTT topic, clock tag and interval.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};

use kafka_lite::record_batch::{Record, RecordHeader, decode_payload, encode_payload};
use kafka_lite::wall_clock::{ARRIVAL_HEADER, Arrival, ClockTag, SKEW_HEADER};

use super::figures::Figures;
use crate::builtin::key_table::mqtt_topic;
use crate::guest::MQTT_TOPIC_HEADER;
use crate::limits::SUMMARY_ENTRY_BYTES;
use crate::output::Output;

/// The interval at the start of an id. The clock tag follows, and then a record's payload with the
/// key, and with the MQTT topic as its value.
const INTERVAL_BYTES: usize = size_of::<i64>();

/// Replaces `id` with that of a reading's group.
pub(super) fn write_id(id: &mut Vec<u8>, record: &Record<'_>, tag: ClockTag, interval_ms: i64) {
    id.clear();
    id.extend_from_slice(&record.timestamp.div_euclid(interval_ms).to_be_bytes());
    id.push(tag.0);
    encode_payload(id, record.key, mqtt_topic(record), std::iter::empty());
}

#[derive(Debug)]
pub(super) struct Group {
    id: Box<[u8]>,
    /// The offset, timestamp and arrival of its first reading.
    pub(super) offset: i64,
    pub(super) timestamp: i64,
    arrival: Option<Arrival>,
    /// An element for each field.
    pub(super) figures: Box<[Figures]>,
}

impl Group {
    pub(super) fn new(id: &[u8], first: &Record<'_>, figures: &[Figures]) -> Self {
        Self {
            id: id.into(),
            offset: first.offset,
            timestamp: first.timestamp,
            arrival: Arrival::of(first),
            figures: figures.into(),
        }
    }

    fn size_bytes(&self) -> usize {
        SUMMARY_ENTRY_BYTES + self.id.len() + size_of_val(&*self.figures)
    }

    /// Adds its record, with this value, to an output.
    #[expect(clippy::expect_used, reason = "it cannot fail")]
    pub(super) fn write(&self, value: &[u8], output: &mut Output) {
        let rest = self.id.get(INTERVAL_BYTES..).and_then(<[u8]>::split_first);
        let parts = rest.and_then(|(tag, payload)| Some((*tag, decode_payload(payload).ok()?)));
        let (tag, names) = parts.expect("`write_id` has encoded it");
        let arrival = self.arrival.map(|arrival| arrival.ms().to_string());
        let skew = match self.arrival {
            Some(Arrival::Forwarded(ms)) => Some(self.timestamp.saturating_sub(ms).to_string()),
            Some(Arrival::Local(_)) | None => None,
        };
        let headers = [
            (MQTT_TOPIC_HEADER, names.value),
            (ARRIVAL_HEADER, arrival.as_ref().map(String::as_bytes)),
            (SKEW_HEADER, skew.as_ref().map(String::as_bytes)),
        ];
        let headers = headers.map(|(key, value)| RecordHeader { key, value });
        let record = Record {
            offset: self.offset + output.offset_shift,
            timestamp: self.timestamp,
            value: Some(value),
            ..names
        };
        output.set_clock_tag(record.offset, ClockTag(tag));
        let present = headers.into_iter().filter(|header| header.value.is_some());
        output.push_record(0, &record, present);
    }
}

/// Groups by id. They are only ever removed all at once.
#[derive(Debug, Default)]
pub(super) struct Table {
    /// By the hash of the id, or by the next free number after a collision.
    groups: BTreeMap<u64, Box<Group>>,
    /// The lowest offset and the lowest timestamp of a first reading; `None` while it is empty.
    pub(super) lowest: Option<(i64, i64)>,
    pub(super) size_bytes: usize,
}

fn hash_of(id: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(id);
    hasher.finish()
}

impl Table {
    /// Calls `update` with the group of this id; `None` if there is none.
    pub(super) fn update<T>(
        &mut self,
        id: &[u8],
        update: impl FnOnce(&mut Group) -> T,
    ) -> Option<T> {
        let mut slot = hash_of(id);
        loop {
            let group = self.groups.get_mut(&slot)?;
            if *group.id == *id {
                return Some(update(group));
            }
            slot = slot.wrapping_add(1);
        }
    }

    /// Adds a group whose id is new.
    pub(super) fn insert(&mut self, group: Box<Group>) {
        let mut slot = hash_of(&group.id);
        while self.groups.contains_key(&slot) {
            slot = slot.wrapping_add(1);
        }
        let (offset, timestamp) = self.lowest.unwrap_or((i64::MAX, i64::MAX));
        self.lowest = Some((offset.min(group.offset), timestamp.min(group.timestamp)));
        self.size_bytes += group.size_bytes();
        self.groups.insert(slot, group);
    }

    /// Removes all groups.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = Box<Group>> + use<> {
        std::mem::take(self).groups.into_values()
    }
}
