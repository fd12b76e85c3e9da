//! A table of bounded size whose copies can be merged.
//!
//! A full table must not lose the entries that it exists for: those that were regular and have
//! stopped. So it evicts names that were seen once, such as reply topics and random client ids,
//! and then those that have been silent for a month. Otherwise it leaves the newcomer out.

use std::collections::BTreeMap;
use std::ops::Bound;

use kafka_lite::order::StableSort;
use serde::{Deserialize, Serialize};

use super::DAY_MS;

/// Entries in a page. With the longest names it has about 300 kB.
const PAGE_ENTRIES: usize = 500;

/// Age at which an entry gives way to a newcomer.
const STALE_MS: i64 = 30 * DAY_MS;

/// What a table needs to know of its values.
pub(super) trait Value: Clone {
    /// When it was last active.
    fn time_ms(&self) -> i64;
    /// Whether it was seen only once, and is not active now.
    fn is_one_off(&self) -> bool;
    /// The memory that it owns.
    fn heap_bytes(&self) -> usize;
}

/// Orders the states of one entry: by the term of the MQTT home, then by time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Version {
    pub(super) term: u32,
    microseconds: i64,
}

impl Version {
    pub(super) fn at(term: u32, time_ms: i64) -> Self {
        let microseconds = time_ms.saturating_mul(1000);
        Self { term, microseconds }
    }

    /// A higher version that is at least `floor`, even if the clock has gone back.
    pub(super) fn next(mut self, floor: Self) -> Self {
        self.microseconds = self.microseconds.saturating_add(1);
        self.max(floor)
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Versioned<V> {
    pub(super) version: Version,
    pub(super) value: V,
    /// The number of this node's change; 0 if it came from elsewhere.
    #[serde(skip)]
    pub(super) change: u64,
}

impl<V> Versioned<V> {
    pub(super) fn merged(self) -> Self {
        Self { change: 0, ..self }
    }

    /// Marks a change of the value. `changes` is the counter of its table.
    pub(super) fn touch(&mut self, floor: Version, changes: &mut u64) {
        *changes += 1;
        (self.version, self.change) = (self.version.next(floor), *changes);
    }
}

type Entries<V> = Vec<(Box<str>, Versioned<V>)>;

/// The names that a table has dropped, as a Bloom filter of 128 KiB. A backlog is read backwards,
/// so one of them could otherwise return with an older message as its last.
#[derive(Debug, Default)]
pub(super) struct Dropped {
    bits: Vec<u8>,
    newest_ms: i64,
}

impl Dropped {
    fn position(name: &str) -> (usize, u8) {
        let hash = crc32c::crc32c(name.as_bytes());
        ((hash >> 15) as usize, 1 << (hash & 7))
    }

    fn add(&mut self, name: &str, time_ms: i64) {
        let (index, bit) = Self::position(name);
        self.bits.resize(1 << 17, 0);
        self.newest_ms = self.newest_ms.max(time_ms);
        if let Some(byte) = self.bits.get_mut(index) {
            *byte |= bit;
        }
    }

    /// Whether the name may have been dropped with a later time.
    pub(super) fn may_have_newer(&self, name: &str, time_ms: i64) -> bool {
        let (index, bit) = Self::position(name);
        time_ms < self.newest_ms && self.bits.get(index).is_some_and(|byte| byte & bit != 0)
    }
}

#[derive(Debug)]
pub(super) struct Table<V> {
    /// A change in place must keep [`Value::heap_bytes`].
    pub(super) entries: BTreeMap<Box<str>, Box<Versioned<V>>>,
    pub(super) changes: u64,
    pub(super) full_at_ms: Option<i64>,
    pub(super) dropped: Dropped,
    pub(super) bytes: usize,
    bytes_max: usize,
    /// Insertions before the next search for entries to evict, which visits all.
    eviction_pause: usize,
}

impl<V: Value> Table<V> {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            entries: BTreeMap::new(),
            changes: 0,
            full_at_ms: None,
            dropped: Dropped::default(),
            bytes: 0,
            bytes_max,
            eviction_pause: 0,
        }
    }

    /// With a slot in a half-full node of the map, and the allocator's rounding.
    fn size(name: &str, value: &V) -> usize {
        size_of::<Versioned<V>>() + 72 + name.len() + value.heap_bytes()
    }

    /// Adds or replaces an entry as a change of this node.
    pub(super) fn put(&mut self, name: &str, value: V, floor: Version, now_ms: i64) {
        let version = self.entries.get(name).map(|old| old.version);
        let entry = Versioned {
            version: version.unwrap_or_default().next(floor),
            value,
            change: self.changes + 1,
        };
        self.insert(name, entry, now_ms);
    }

    fn insert(&mut self, name: &str, entry: Versioned<V>, now_ms: i64) {
        self.changes += 1;
        if let Some(old) = self.entries.remove(name) {
            self.bytes -= Self::size(name, &old.value);
        }
        let size = Self::size(name, &entry.value);
        self.eviction_pause = self.eviction_pause.saturating_sub(1);
        if self.bytes + size > self.bytes_max {
            self.full_at_ms = Some(now_ms);
            if self.eviction_pause == 0 {
                self.evict(now_ms);
            }
        }
        if self.bytes + size <= self.bytes_max {
            self.bytes += size;
            self.entries.insert(name.into(), Box::new(entry));
        } else {
            self.dropped.add(name, entry.value.time_ms());
        }
    }

    /// Frees up to an eighth. One-off names go first, from the prefix that has most of them. Among
    /// those a checksum decides, so that the same ones stay until their second message.
    fn evict(&mut self, now_ms: i64) {
        fn prefix(name: &str) -> &str {
            name.split(['/', '-', '_'])
                .find(|one| !one.is_empty())
                .unwrap_or_default()
        }
        let mut crowds: BTreeMap<&str, usize> = BTreeMap::new();
        for (name, _) in self
            .entries
            .iter()
            .filter(|(_, one)| one.value.is_one_off())
        {
            *crowds.entry(prefix(name)).or_default() += 1;
        }
        let ranks = Vec::from_iter(self.entries.iter().map(|(name, one)| {
            let is_stale = now_ms.saturating_sub(one.value.time_ms()) > STALE_MS;
            let crowd = match one.value.is_one_off() {
                true => *crowds.get(prefix(name))?,
                false => is_stale.then_some(0)?,
            };
            Some((crowd, crc32c::crc32c(name.as_bytes())))
        }));
        let mut ordered = ranks.clone();
        ordered.stable_sort();
        let lowest = ordered
            .iter()
            .rev()
            .nth(ranks.len() >> 3)
            .copied()
            .flatten();
        self.eviction_pause = ranks.len() >> 4;
        for ((name, entry), rank) in self.entries.iter().zip(&ranks) {
            if *rank > lowest {
                self.dropped.add(name, entry.value.time_ms());
            }
        }
        let mut ranks = ranks.into_iter();
        self.retain(&mut |_| ranks.next().flatten() <= lowest);
    }

    /// Visits the values in the order of their names.
    pub(super) fn retain(&mut self, is_kept: &mut dyn FnMut(&V) -> bool) {
        self.entries.retain(|name, entry| {
            let is_kept = is_kept(&entry.value);
            if !is_kept {
                self.bytes -= Self::size(name, &entry.value);
                self.changes += 1;
            }
            is_kept
        });
    }

    pub(super) fn page(&self, since: u64, after: &str) -> (Entries<V>, Option<String>) {
        if since > self.changes {
            return (Vec::new(), None);
        }
        let rest = self
            .entries
            .range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        let changed = rest
            .filter(|(_, one)| one.change >= since)
            .take(PAGE_ENTRIES);
        let page = Vec::from_iter(changed.map(|(name, one)| (name.clone(), (**one).clone())));
        let next = page.get(PAGE_ENTRIES - 1).map(|(name, _)| name.to_string());
        (page, next)
    }

    pub(super) fn merge(&mut self, entries: Entries<V>, full_at_ms: Option<i64>, now_ms: i64) {
        self.full_at_ms = self.full_at_ms.max(full_at_ms);
        for (name, entry) in entries {
            if self
                .entries
                .get(&name)
                .is_none_or(|own| own.version < entry.version)
            {
                self.insert(&name, entry.merged(), now_ms);
            }
        }
    }
}
