//! Collections that keep the cost of an input independent of the number of partitions.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

use mirror_policy::brokers::Address;

/// What the index knows of one value.
#[derive(Clone, Copy, Debug, Default)]
pub struct Summary {
    /// When it is due without an input.
    pub timer: Option<Duration>,
    /// Bytes of records that it holds in memory.
    pub kept_bytes: usize,
    /// Facts that are counted. The owner of the map defines them.
    pub flags: [bool; 4],
}

/// A map with the totals and the timers of its values, as of the last [`Indexed::refresh`]. Every
/// mutable access marks a value as changed.
#[derive(Debug)]
pub struct Indexed<K, V> {
    entries: BTreeMap<K, (Box<V>, Summary)>,
    changed: Vec<K>,
    timers: BTreeSet<(Duration, K)>,
    kept_bytes: usize,
    counts: [usize; 4],
}

impl<K, V> Default for Indexed<K, V> {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            changed: Vec::new(),
            timers: BTreeSet::new(),
            kept_bytes: 0,
            counts: [0; 4],
        }
    }
}

impl<K: Copy + Ord, V> Indexed<K, V> {
    /// The number of values.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether it has no value.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The value of a key.
    pub fn get(&self, key: &K) -> Option<&V> {
        self.entries.get(key).map(|(value, _)| &**value)
    }

    /// All keys, ascending.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.entries.keys()
    }

    /// All values, by ascending keys.
    pub fn values(&self) -> impl Iterator<Item = &V> + Clone {
        self.entries.values().map(|(value, _)| &**value)
    }

    /// The entries in a range of keys.
    pub fn range(&self, keys: RangeInclusive<K>) -> impl Iterator<Item = (&K, &V)> + Clone {
        self.entries
            .range(keys)
            .map(|(key, (value, _))| (key, &**value))
    }

    /// The value of a key, which then counts as changed.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.changed.push(*key);
        self.entries.get_mut(key).map(|(value, _)| &mut **value)
    }

    /// All entries, which then count as changed.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        self.changed.extend(self.entries.keys());
        self.entries
            .iter_mut()
            .map(|(key, (value, _))| (key, &mut **value))
    }

    /// All values, which then count as changed.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.iter_mut().map(|(_, value)| value)
    }

    /// The entries in a range of keys, which then count as changed.
    pub fn range_mut(&mut self, keys: RangeInclusive<K>) -> impl Iterator<Item = (&K, &mut V)> {
        self.changed
            .extend(self.entries.range(keys.clone()).map(|(key, _)| key));
        self.entries
            .range_mut(keys)
            .map(|(key, (value, _))| (key, &mut **value))
    }

    /// Adds or replaces a value.
    pub fn insert(&mut self, key: K, value: Box<V>) {
        if let Some((_, replaced)) = self.entries.insert(key, (value, Summary::default())) {
            self.replace(key, replaced, Summary::default());
        }
        self.changed.push(key);
    }

    /// The totals exclude the value at once.
    pub fn remove(&mut self, key: &K) -> Option<Box<V>> {
        let (value, summary) = self.entries.remove(key)?;
        self.replace(*key, summary, Summary::default());
        Some(value)
    }

    /// Summarizes the values that may have changed.
    pub fn refresh(&mut self, summarize: impl Fn(&V) -> Summary) {
        while let Some(key) = self.changed.pop() {
            if let Some((value, summary)) = self.entries.get_mut(&key) {
                let new = summarize(value);
                let old = std::mem::replace(summary, new);
                self.replace(key, old, new);
            }
        }
    }

    fn replace(&mut self, key: K, old: Summary, new: Summary) {
        if let Some(at) = old.timer {
            self.timers.remove(&(at, key));
        }
        self.timers.extend(new.timer.map(|at| (at, key)));
        self.kept_bytes = self.kept_bytes + new.kept_bytes - old.kept_bytes;
        for (count, (old, new)) in self
            .counts
            .iter_mut()
            .zip(old.flags.into_iter().zip(new.flags))
        {
            *count = *count + usize::from(new) - usize::from(old);
        }
    }

    /// The keys whose timers have expired. Their values count as changed.
    pub fn expired(&mut self, now: Duration) -> Vec<K> {
        let expired = self.timers.iter().take_while(|(at, _)| *at <= now);
        let keys = Vec::from_iter(expired.map(|(_, key)| *key));
        self.changed.extend(&keys);
        keys
    }

    /// The earliest timer of any value.
    pub fn next_timer(&self) -> Option<Duration> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// The sum of [`Summary::kept_bytes`].
    pub fn kept_bytes(&self) -> usize {
        self.kept_bytes
    }

    /// How many values have the flag at this index.
    pub fn count(&self, flag: usize) -> usize {
        self.counts.get(flag).copied().unwrap_or(0)
    }
}

/// Keys that wait for a resource, in one queue for each resource.
#[derive(Debug)]
pub struct Queues<R, K> {
    queues: BTreeMap<R, VecDeque<K>>,
    queued: BTreeSet<(R, K)>,
}

impl<R, K> Default for Queues<R, K> {
    fn default() -> Self {
        Self {
            queues: BTreeMap::new(),
            queued: BTreeSet::new(),
        }
    }
}

impl<R: Copy + Ord, K: Copy + Ord> Queues<R, K> {
    /// Returns false if the key is in that queue already.
    pub fn push(&mut self, resource: R, key: K) -> bool {
        let is_new = self.queued.insert((resource, key));
        if is_new {
            self.queues.entry(resource).or_default().push_back(key);
        }
        is_new
    }

    /// The resources for which some key waits.
    pub fn awaited(&self) -> impl Iterator<Item = R> {
        self.queues.keys().copied()
    }

    /// Takes the key that has waited longest for a resource.
    pub fn pop(&mut self, resource: R) -> Option<K> {
        let queue = self.queues.get_mut(&resource)?;
        let key = queue.pop_front()?;
        if queue.is_empty() {
            self.queues.remove(&resource);
        }
        self.queued.remove(&(resource, key));
        Some(key)
    }
}

/// Keys by the broker that leads their partition at the centre. No group is empty.
#[derive(Debug)]
pub struct ByLeader<K>(pub BTreeMap<Address, BTreeSet<K>>);

impl<K> Default for ByLeader<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord> ByLeader<K> {
    /// Moves a key to the group of `leader`, or removes it.
    pub fn set(&mut self, key: K, leader: Option<Address>) {
        self.0
            .retain(|_, keys| !(keys.remove(&key) && keys.is_empty()));
        if let Some(leader) = leader {
            self.0.entry(leader).or_default().insert(key);
        }
    }
}
