//! The keys of one partition for which an alarm is raised, or waits to be raised.
//!
//! Invariants        1. it depends on the records alone, also in what it forgets, so a repeat from
//!                   a checkpoint gives the same changes. 2. `by_age` has the keys of `entries`.
//! Layout            `docs/formats/transforms.md`.

use std::collections::{BTreeMap, BTreeSet};

use kafka_lite::record_batch::{Record, encode_payload};
use kafka_lite::wall_clock::ClockTag;

use crate::builtin::key_table::mqtt_topic;
use crate::limits::{ALARM_KEYS_MAX, KEY_ENTRY_BYTES};
use crate::module::ModuleHash;
use crate::state::take;

/// The stored states of a key, besides 0 for one that waits.
const RAISED: u8 = 1;
const WAITING_WITH_EARLIER: u8 = 2;

/// The start of the SHA-256 of a key and an MQTT topic.
type KeyHash = [u8; 16];

/// It is stored, so this must never change.
fn hash_of(record: &Record<'_>) -> KeyHash {
    let mut names = Vec::new();
    encode_payload(
        &mut names,
        record.key,
        mqtt_topic(record),
        std::iter::empty(),
    );
    let mut hash = KeyHash::default();
    for (byte, source) in hash.iter_mut().zip(ModuleHash::of(&names).0) {
        *byte = source;
    }
    hash
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    is_raised: bool,
    /// The time of the first reading for which the condition has held.
    since_ms: i64,
    /// While all latest readings are from before `since_ms`, the earliest of their times. They are
    /// late, or the sensor's clock was set back.
    earlier_since_ms: Option<i64>,
    tag: ClockTag,
}

/// What a reading says that could be compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Level {
    /// `WHERE` holds.
    Alarming,
    /// Neither `WHERE` nor `CLEAR` holds.
    Between,
    /// It clears an alarm.
    Normal,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Raised,
    Cleared,
}

#[derive(Debug, Default)]
pub(crate) struct AlarmKeys {
    entries: BTreeMap<KeyHash, Entry>,
    by_age: BTreeSet<(i64, KeyHash)>,
    /// Whether a change was written since the last checkpoint.
    pub(crate) has_unstored_change: bool,
    /// The forgotten keys that have not been counted yet.
    pub(crate) forgotten_count: u64,
}

impl AlarmKeys {
    pub(crate) fn key_count(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.entries.len() * KEY_ENTRY_BYTES
    }

    /// Takes in a reading. `delay_ms` is `FOR`.
    pub(super) fn update(
        &mut self,
        (record, tag): (&Record<'_>, ClockTag),
        level: Level,
        delay_ms: i64,
    ) -> Option<Change> {
        if level != Level::Alarming && self.entries.is_empty() {
            return None;
        }
        let hash = hash_of(record);
        let known = self.entries.get(&hash).copied();
        let was_raised = known.is_some_and(|entry| entry.is_raised);
        if was_raised && level != Level::Normal {
            return None;
        }
        self.remove(hash);
        let change = if level == Level::Alarming {
            let waiting = known.filter(|entry| entry.tag == tag);
            let time_ms = record.timestamp;
            let since_ms = waiting.map_or(time_ms, |entry| entry.since_ms);
            let earlier_ms = waiting.and_then(|entry| entry.earlier_since_ms);
            let earlier_ms =
                (time_ms < since_ms).then(|| earlier_ms.unwrap_or(time_ms).min(time_ms));
            let is_raised = time_ms.saturating_sub(earlier_ms.unwrap_or(since_ms)) >= delay_ms;
            let entry = Entry {
                is_raised,
                since_ms,
                earlier_since_ms: earlier_ms.filter(|_| !is_raised),
                tag,
            };
            self.insert(hash, entry);
            is_raised.then_some(Change::Raised)
        } else {
            was_raised.then_some(Change::Cleared)
        };
        self.has_unstored_change |= change.is_some();
        change
    }

    /// Forgets the keys that are not raised yet.
    pub(crate) fn remove_waiting(&mut self) {
        self.entries.retain(|_, entry| entry.is_raised);
        let entries = &self.entries;
        self.by_age.retain(|(_, hash)| entries.contains_key(hash));
    }

    fn remove(&mut self, hash: KeyHash) {
        if let Some(entry) = self.entries.remove(&hash) {
            self.by_age.remove(&(entry.since_ms, hash));
        }
    }

    fn insert(&mut self, hash: KeyHash, entry: Entry) {
        if self.entries.len() >= ALARM_KEYS_MAX
            && let Some(&(_, oldest)) = self.by_age.first()
        {
            self.remove(oldest);
            self.forgotten_count += 1;
        }
        self.by_age.insert((entry.since_ms, hash));
        self.entries.insert(hash, entry);
    }

    pub(crate) fn encode(&self, bytes: &mut Vec<u8>) {
        for (hash, entry) in &self.entries {
            bytes.extend_from_slice(hash);
            let state = match entry.earlier_since_ms {
                Some(_) => WAITING_WITH_EARLIER,
                None => entry.is_raised.into(),
            };
            bytes.extend_from_slice(&[state, entry.tag.0]);
            bytes.extend_from_slice(&entry.since_ms.to_be_bytes());
            if let Some(earlier_ms) = entry.earlier_since_ms {
                bytes.extend_from_slice(&earlier_ms.to_be_bytes());
            }
        }
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let (mut keys, rest) = (Self::default(), &mut bytes);
        while !rest.is_empty() {
            let hash: KeyHash = take(rest)?;
            let [state, tag] = take::<2>(rest)?;
            let entry = Entry {
                is_raised: state == RAISED,
                since_ms: i64::from_be_bytes(take(rest)?),
                earlier_since_ms: match state {
                    WAITING_WITH_EARLIER => Some(i64::from_be_bytes(take(rest)?)),
                    _ => None,
                },
                tag: ClockTag(tag),
            };
            keys.remove(hash);
            keys.insert(hash, entry);
        }
        Some(keys)
    }
}
