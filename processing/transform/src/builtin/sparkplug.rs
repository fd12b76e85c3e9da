//! `sparkplug`: Sparkplug B payloads as JSON, with the names and types from their birth messages.
//!
//! Births are also written to a compacted topic, from which a partition's next lane restores them.
//!
//! Invariants        1. a record is decoded only with a birth that precedes it in its partition, so
//!                   an alias gets its right name or none. 2. no refusal depends on a birth, except
//!                   for the size of the output.
//! Layout            `docs/formats/transforms.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kafka_lite::record_batch::{Record, RecordHeader};
use serde::{Deserialize, Serialize};
use sparkplug::{Birth, Topic};

use super::variables::{Policy, Variables};
use super::{Decision, Refusal};
use crate::delivery::TRANSFORM_HEADER;
use crate::limits::{KEY_ENTRY_BYTES, RECORD_OUTPUT_BYTES_MAX, UNRESOLVED_SOURCES_MAX};
use crate::memory::{Charge, MemoryPool};
use crate::output::Output;

/// The input partition, and `GROUP/NODE` or `GROUP/NODE/DEVICE`.
type Source = (i32, String);

/// The value of a record in the topic of births.
#[derive(Debug, Serialize, Deserialize)]
struct Stored {
    /// Of the birth message in its input partition.
    offset: i64,
    metrics: Birth,
}

/// The last birth of each edge node and device.
#[derive(Debug)]
pub struct Births {
    /// The name of the transform.
    transform: String,
    known: BTreeMap<Source, Stored>,
    used_bytes: usize,
    limit_bytes: usize,
    charge: Charge,
    /// Records for the topic of births, with keys that lack their prefix.
    unsaved: Output,
    /// Those that have sent an unknown alias since their last birth.
    unresolved: BTreeSet<Source>,
    /// Whether a birth was left out for lack of memory.
    pub(super) has_overflowed: bool,
}

#[derive(Debug)]
pub(super) struct Sparkplug {
    other: Policy,
    pub(super) births: Births,
}

impl Sparkplug {
    pub(super) fn new(variables: Variables<'_>, births: Births) -> Result<Self, String> {
        let other = variables.optional("NOT_SPARKPLUG", "pass", Policy::parse)?;
        Ok(Self { other, births })
    }

    pub(super) fn decide(
        &mut self,
        partition: i32,
        record: &Record<'_>,
        out: &mut Vec<u8>,
    ) -> Decision {
        let Some(payload) = record.value.filter(|value| !value.is_empty()) else {
            return Decision::Pass;
        };
        let Some(topic) = Topic::of(record) else {
            return self.other.decide(Refusal::NotSparkplug);
        };
        let (births, source) = (&mut self.births, source_of(partition, &topic));
        births.handle_record(partition, record);
        let birth = births.in_force(&source, &topic, record.offset);
        let bytes_max = payload.len() + RECORD_OUTPUT_BYTES_MAX;
        match sparkplug::to_json(&topic, payload, birth, out, bytes_max) {
            Err(error) => return Decision::Reject(Refusal::Sparkplug(error)),
            Ok(decoded) if decoded.unresolved_count > 0 => births.report(source, record.offset),
            Ok(_) => {}
        }
        Decision::Replace
    }
}

fn source_of(partition: i32, topic: &Topic<'_>) -> Source {
    let levels = [topic.group, topic.node].into_iter().chain(topic.device);
    let name = Vec::from_iter(levels).join("/");
    // Two plants may use the same names, with other aliases.
    match topic.prefix {
        "" => (partition, name),
        prefix => (partition, format!("{prefix}spBv1.0/{name}")),
    }
}

fn size_bytes(source: &Source, stored: &Stored) -> usize {
    2 * KEY_ENTRY_BYTES + source.1.len() + stored.metrics.memory_bytes()
}

impl Births {
    pub(super) fn new(transform: &str, pool: &Arc<MemoryPool>, limit_bytes: usize) -> Self {
        Self {
            transform: transform.to_owned(),
            known: BTreeMap::new(),
            used_bytes: 0,
            limit_bytes,
            charge: Charge::new(pool),
            unsaved: Output::default(),
            unresolved: BTreeSet::new(),
            has_overflowed: false,
        }
    }

    /// Forgets the births of a partition, before they are restored.
    pub fn clear(&mut self, partition: i32) {
        self.known.retain(|source, _| source.0 != partition);
        self.unresolved.retain(|source| source.0 != partition);
        self.used_bytes = self
            .known
            .iter()
            .map(|(source, one)| size_bytes(source, one))
            .sum();
    }

    /// Takes a record of the topic of births, whose key has lost its prefix.
    pub fn restore(&mut self, partition: i32, key: &[u8], value: Option<&[u8]>) {
        let source = (partition, String::from_utf8_lossy(key).into_owned());
        self.replace(
            source,
            value.and_then(|value| serde_json::from_slice(value).ok()),
        );
    }

    /// Takes a record of the input. A birth that cannot be read still ends the one before it.
    pub fn handle_record(&mut self, partition: i32, record: &Record<'_>) {
        let topic = Topic::of(record).filter(Topic::is_birth);
        let (Some(topic), Some(payload @ [_, ..])) = (topic, record.value) else {
            return;
        };
        let metrics = Birth::parse(payload, self.limit_bytes);
        self.has_overflowed |= matches!(metrics, Err(sparkplug::Error::TooLarge(_)));
        let stored = Stored {
            offset: record.offset,
            metrics: metrics.unwrap_or_default(),
        };
        let (source, value) = (
            source_of(partition, &topic),
            serde_json::to_vec(&stored).ok(),
        );
        let record = Record {
            key: Some(source.1.as_bytes()),
            value: value.as_deref(),
            ..*record
        };
        self.unsaved.push_record(0, &record, std::iter::empty());
        self.unresolved.remove(&source);
        self.replace(source, Some(stored));
    }

    /// Adds the record with the empty key, which says that all births below `offset` are stored.
    pub fn mark_complete(&mut self, offset: i64) {
        let record = Record {
            offset: offset - 1,
            offset_delta: 0,
            timestamp: 0,
            key: Some(&[]),
            value: Some(b"{}"),
            headers: kafka_lite::record_batch::RecordHeaders::default(),
        };
        self.unsaved.push_record(0, &record, std::iter::empty());
    }

    /// The records to commit to the topic of births before the input goes on.
    pub fn take_unsaved(&mut self, key_prefix: &str, now_ms: i64) -> Output {
        let mut records = Output::default();
        for output in std::mem::take(&mut self.unsaved).iter() {
            let key = [key_prefix.as_bytes(), output.record.key.unwrap_or_default()].concat();
            let record = Record {
                key: Some(&key),
                timestamp: now_ms,
                ..output.record
            };
            let header = RecordHeader {
                key: TRANSFORM_HEADER,
                value: Some(self.transform.as_bytes()),
            };
            records.push_record(0, &record, std::iter::once(header));
        }
        records
    }

    /// A pass was abandoned. Its births come again, with those of its partition restored.
    pub(super) fn discard_unsaved(&mut self) {
        self.unsaved = Output::default();
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.charge.bytes()
    }

    pub(super) fn unresolved_count(&self) -> usize {
        self.unresolved.len()
    }

    /// The birth for a record at `offset`. That of a device ends with the next one of its node.
    fn in_force(&self, source: &Source, topic: &Topic<'_>, offset: i64) -> Option<&Birth> {
        let own = self.known.get(source).filter(|own| own.offset <= offset)?;
        let node = topic.device.and_then(|_| {
            self.known.get(&source_of(
                source.0,
                &Topic {
                    device: None,
                    ..*topic
                },
            ))
        });
        let has_ended = node.is_some_and(|node| (own.offset..offset).contains(&node.offset));
        (!has_ended).then_some(&own.metrics)
    }

    fn report(&mut self, source: Source, offset: i64) {
        // After a restart, records are read again whose outputs are already stored.
        let is_replay = self
            .known
            .get(&source)
            .is_some_and(|own| own.offset > offset);
        if !is_replay && self.unresolved.len() < UNRESOLVED_SOURCES_MAX {
            self.unresolved.insert(source);
        }
    }

    fn replace(&mut self, source: Source, stored: Option<Stored>) {
        if let Some(old) = self.known.remove(&source) {
            self.used_bytes -= size_bytes(&source, &old);
        }
        let Some(stored) = stored else { return };
        let used_bytes = self.used_bytes + size_bytes(&source, &stored);
        if used_bytes <= self.limit_bytes && self.charge.raise_to(used_bytes) {
            self.used_bytes = used_bytes;
            self.known.insert(source, stored);
        } else {
            self.has_overflowed = true;
        }
    }
}
