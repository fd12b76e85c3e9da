//! The keys of one partition that an alarm remembers: those that are raised or waiting, those with
//! a clock of their own, and after a restore all.
//!
//! Invariants        1. it depends on the records alone, also in what it forgets, so a repeat from
//!                   a checkpoint gives the same changes. 2. `by_rank` has the keys of `entries`.
//! Layout            `docs/formats/transforms.md`.

use std::collections::{BTreeMap, BTreeSet};

use kafka_lite::record_batch::{Record, encode_payload};
use kafka_lite::wall_clock::{Arrival, ClockTag};

use super::entry::{Change, Condition, Entry, Level, Policy};
use crate::builtin::key_table::mqtt_topic;
use crate::limits::{ALARM_KEY_BYTES, ALARM_KEYS_MAX};
use crate::module::ModuleHash;
use crate::state::take;

/// The id of a data directory that is not known, or does not matter.
const NO_DIRECTORY: [u64; 2] = [0; 2];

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

/// The key with the lowest is forgotten first: a normal one, or else the oldest.
type Rank = (bool, i64, KeyHash);

fn rank_of(hash: KeyHash, entry: &Entry) -> Rank {
    (entry.condition != Condition::Normal, entry.since_ms, hash)
}

#[derive(Debug, Default)]
pub(crate) struct AlarmKeys {
    entries: BTreeMap<KeyHash, Entry>,
    by_rank: BTreeSet<Rank>,
    /// The data directory in which the table was last used.
    directory_id: [u64; 2],
    /// An earlier gateway may have written changes that the table does not reflect.
    is_restored: bool,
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
        self.entries.len() * ALARM_KEY_BYTES
    }

    fn is_full(&self) -> bool {
        self.entries.len() >= ALARM_KEYS_MAX
    }

    /// Takes in a reading.
    pub(super) fn update(
        &mut self,
        (record, tag): (&Record<'_>, ClockTag),
        level: Level,
        policy: Policy,
    ) -> Option<Change> {
        // A restore alone must not open all valves.
        let restates_all = self.is_restored && !policy.is_command;
        let needs_entry = level == Level::Alarming || restates_all || Arrival::of(record).is_some();
        if !needs_entry && self.entries.is_empty() {
            return None;
        }
        let hash = hash_of(record);
        // A key that does not fit would be restated with each reading.
        let unknown = Entry::new(restates_all && !self.is_full());
        let mut entry = self.remove(hash).unwrap_or(unknown);
        let change = entry.update((record, tag), level, policy);
        let is_useful = restates_all || entry.must_restate || entry.clock.is_some();
        if entry.condition != Condition::Normal || (is_useful && !self.is_full()) {
            self.insert(hash, entry);
        }
        self.has_unstored_change |= change.is_some();
        change
    }

    /// See [`crate::stateful::PartitionState::handle_gateway`].
    pub(crate) fn handle_gateway(&mut self, directory_id: [u64; 2], has_predecessor: bool) {
        let previous = std::mem::replace(&mut self.directory_id, directory_id);
        let is_copy = previous != directory_id && ![previous, directory_id].contains(&NO_DIRECTORY);
        if is_copy || (has_predecessor && !self.is_restored) {
            self.distrust();
        }
    }

    /// Makes each key state its condition again.
    fn distrust(&mut self) {
        self.is_restored = true;
        self.by_rank.clear();
        for (hash, mut entry) in std::mem::take(&mut self.entries) {
            if entry.condition == Condition::Raised || entry.must_restate {
                (entry.condition, entry.must_restate) = (Condition::Normal, true);
                self.insert(hash, entry);
            }
        }
    }

    /// Forgets the keys that are not raised yet.
    pub(crate) fn remove_waiting(&mut self) {
        let entries = &mut self.entries;
        entries.retain(|_, entry| !matches!(entry.condition, Condition::Waiting(_)));
        self.by_rank.retain(|(.., hash)| entries.contains_key(hash));
    }

    fn remove(&mut self, hash: KeyHash) -> Option<Entry> {
        let entry = self.entries.remove(&hash)?;
        self.by_rank.remove(&rank_of(hash, &entry));
        Some(entry)
    }

    fn insert(&mut self, hash: KeyHash, entry: Entry) {
        if self.is_full()
            && let Some(&(is_active, _, lowest)) = self.by_rank.first()
        {
            self.remove(lowest);
            self.forgotten_count += u64::from(is_active);
        }
        self.by_rank.insert(rank_of(hash, &entry));
        self.entries.insert(hash, entry);
    }

    pub(crate) fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.extend(self.directory_id.into_iter().flat_map(u64::to_be_bytes));
        bytes.push(self.is_restored.into());
        for (hash, entry) in &self.entries {
            bytes.extend_from_slice(hash);
            entry.encode(bytes);
        }
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let directory_id = [take(&mut bytes)?, take(&mut bytes)?].map(u64::from_be_bytes);
        let [is_restored] = take::<1>(&mut bytes)?;
        Some(Self {
            directory_id,
            is_restored: is_restored != 0,
            ..Self::decode_entries(bytes)?
        })
    }

    /// Reads the keys alone, as format 1.81 has stored them.
    pub(crate) fn decode_entries(mut bytes: &[u8]) -> Option<Self> {
        let mut keys = Self::default();
        while !bytes.is_empty() {
            let hash: KeyHash = take(&mut bytes)?;
            keys.remove(hash);
            keys.insert(hash, Entry::decode(&mut bytes)?);
        }
        Some(keys)
    }
}
