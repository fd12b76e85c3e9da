//! What a built-in remembers for each key of each partition, in bounded memory.
//!
//! Keys in use move to the recent generation. When that has half of the memory, the older one is
//! forgotten and the recent one takes its place.
//!
//! Invariants        1. a key is in at most one generation. 2. both together are charged.

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_lite::record_batch::{Record, RecordHeader};

use crate::guest::MQTT_TOPIC_HEADER;
use crate::limits::KEY_ENTRY_BYTES;
use crate::memory::{Charge, MemoryPool};
use crate::module::ModuleHash;

/// The partition, and the key with its length or else the key's hash.
type Id = (i32, u8, [u8; 32]);

pub(super) fn mqtt_topic<'a>(record: &Record<'a>) -> Option<&'a [u8]> {
    let is_topic = |header: &RecordHeader<'_>| header.key == MQTT_TOPIC_HEADER;
    record.headers.filter(is_topic).last()?.value
}

/// A table with a selected key, which the other functions act on.
#[derive(Debug)]
pub(super) struct KeyTable<T> {
    recent: BTreeMap<Id, T>,
    older: BTreeMap<Id, T>,
    selected: Id,
    generation_keys_max: usize,
    charge: Charge,
    /// Whether keys were forgotten for lack of memory.
    pub(super) has_overflowed: bool,
}

impl<T: Copy> KeyTable<T> {
    pub(super) fn new(pool: &Arc<MemoryPool>, limit_bytes: usize) -> Self {
        Self {
            recent: BTreeMap::new(),
            older: BTreeMap::new(),
            selected: Id::default(),
            generation_keys_max: limit_bytes.div_euclid(2 * KEY_ENTRY_BYTES),
            charge: Charge::new(pool),
            has_overflowed: false,
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.charge.bytes()
    }

    pub(super) fn clear(&mut self) {
        self.recent.clear();
        self.older.clear();
        self.charge = Charge::new(self.charge.pool());
    }

    /// Records without a key share the empty one. MQTT topics to which a rule gives the same key,
    /// such as the temperature and the humidity of one device, stay apart.
    pub(super) fn select(&mut self, partition: i32, record: &Record<'_>) {
        let (key, mut bytes) = (record.key.unwrap_or_default(), [0; 32]);
        match bytes.get_mut(..key.len()) {
            Some(start) => start.copy_from_slice(key),
            None => bytes = ModuleHash::of(key).0,
        }
        if let Some(topic) = mqtt_topic(record).filter(|topic| *topic != key) {
            for (byte, mask) in bytes.iter_mut().zip(ModuleHash::of(topic).0) {
                *byte ^= mask;
            }
        }
        self.selected = (partition, u8::try_from(key.len()).unwrap_or(u8::MAX), bytes);
    }

    pub(super) fn get(&mut self) -> Option<T> {
        if let Some(value) = self.recent.get(&self.selected) {
            return Some(*value);
        }
        let value = self.older.remove(&self.selected)?;
        self.set(value);
        Some(value)
    }

    /// If the pool has no memory at all, the key is not remembered.
    pub(super) fn set(&mut self, value: T) {
        if let Some(known) = self.recent.get_mut(&self.selected) {
            *known = value;
            return;
        }
        self.older.remove(&self.selected);
        if self.recent.len() >= self.generation_keys_max || !self.reserve_entry() {
            self.has_overflowed |= !self.older.is_empty();
            self.older = std::mem::take(&mut self.recent);
        }
        if self.reserve_entry() {
            self.recent.insert(self.selected, value);
        } else {
            self.has_overflowed = true;
        }
    }

    pub(super) fn remove(&mut self) {
        self.recent.remove(&self.selected);
        self.older.remove(&self.selected);
    }

    fn reserve_entry(&mut self) -> bool {
        let count = self.recent.len() + self.older.len() + 1;
        self.charge.raise_to(count * KEY_ENTRY_BYTES)
    }
}
