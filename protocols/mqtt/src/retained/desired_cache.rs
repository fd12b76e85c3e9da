//! The messages of desired values, so that a batch of the log is not read once for each of them.
//!
//! Subscribers get their values in the order of topics, which is not that of the log. So after a
//! miss, the following values of the filter are read too, all in one pass over the log. Retained
//! messages that their index does not hold use the same cache.
//!
//! Invariant: a pass evicts the topics just before its own, which its subscriber has had. If passes
//! still evict what others have read ahead, they become shorter until all fit.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use mqtt_mapping::partition::PartitionName;

use super::DesiredValue;

/// The memory of an entry without its message, with the unused space of the tree's nodes.
const ENTRY_BYTES: usize = 256;

/// The shortest read-ahead, which is about one page of a subscriber.
const READ_AHEAD_BYTES_MIN: usize = 32 * 1024;

#[derive(Debug)]
struct Entry<T> {
    value: DesiredValue,
    message: T,
    /// A pass has read it, and no subscriber has had it since.
    is_awaited: bool,
    /// It was added or used since [`DesiredCache::remove_unused`].
    is_used: bool,
}

/// The cache. `T` is a shared message.
#[derive(Debug)]
pub struct DesiredCache<T> {
    entries: BTreeMap<Arc<str>, Entry<T>>,
    bytes: usize,
    bytes_max: usize,
    read_ahead_bytes: usize,
    /// The awaited entries that were evicted since the last pass began.
    wasted_bytes: usize,
}

impl DesiredValue {
    /// The memory that it takes in a [`DesiredCache`].
    #[must_use]
    pub fn cached_bytes(&self) -> usize {
        ENTRY_BYTES.saturating_add(self.size_bytes as usize)
    }
}

impl<T: Clone> DesiredCache<T> {
    /// An empty cache.
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        Self {
            entries: BTreeMap::new(),
            bytes: 0,
            bytes_max,
            read_ahead_bytes: bytes_max,
            wasted_bytes: 0,
        }
    }

    /// Its memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes its capacity, but not to less than it has.
    pub fn set_bytes_max(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max.max(self.bytes);
    }

    /// Removes all messages.
    pub fn clear(&mut self) {
        *self = Self::new(self.bytes_max);
    }

    /// Removes the messages of a partition that were neither added nor used since the last call.
    /// Returns whether there were any.
    pub fn remove_unused(&mut self, partition: PartitionName) -> bool {
        let bytes_before = self.bytes;
        self.entries.retain(|_, entry| {
            let is_kept = std::mem::take(&mut entry.is_used) || entry.value.partition != partition;
            if !is_kept {
                let bytes = entry.value.cached_bytes();
                self.bytes -= bytes;
                let wasted_bytes = usize::from(entry.is_awaited) * bytes;
                self.wasted_bytes = self.wasted_bytes.saturating_add(wasted_bytes);
            }
            is_kept
        });
        self.bytes < bytes_before
    }

    /// Whether it has the message of this record.
    #[must_use]
    pub fn contains(&self, topic: &str, value: DesiredValue) -> bool {
        let entry = self.entries.get(topic);
        entry.is_some_and(|entry| entry.value == value)
    }

    /// The message of this record, for a subscriber.
    pub fn get(&mut self, topic: &str, value: DesiredValue) -> Option<T> {
        let entry = self.entries.get_mut(topic);
        let entry = entry.filter(|entry| entry.value == value)?;
        (entry.is_awaited, entry.is_used) = (false, true);
        Some(entry.message.clone())
    }

    /// Takes a record that the index has just read, if there is space.
    pub fn offer(&mut self, topic: &Arc<str>, value: DesiredValue, message: &T) {
        self.put(topic, value, message, false);
    }

    /// Returns how many [bytes](DesiredValue::cached_bytes) a new pass may read ahead.
    pub fn begin_pass(&mut self) -> usize {
        let half_bytes = self.read_ahead_bytes.div_euclid(2);
        let wanted_bytes = match std::mem::take(&mut self.wasted_bytes) > half_bytes {
            true => half_bytes,
            false => self.read_ahead_bytes + half_bytes.div_euclid(4),
        };
        // The rest is for the subscriber's own page, and for devices that want single values.
        let bytes_max = self.bytes_max - self.bytes_max.div_euclid(6);
        self.read_ahead_bytes = wanted_bytes.max(READ_AHEAD_BYTES_MIN).min(bytes_max);
        self.read_ahead_bytes
    }

    /// Takes a record of the pass that has begun at `first_topic`.
    pub fn insert(
        &mut self,
        first_topic: &str,
        topic: &Arc<str>,
        value: DesiredValue,
        message: &T,
    ) {
        if value.cached_bytes() > self.bytes_max.div_euclid(2) {
            return;
        }
        while self.bytes + value.cached_bytes() > self.bytes_max
            && let Some(victim) = self.topic_before(first_topic)
        {
            if let Some(entry) = self.remove(&victim).filter(|entry| entry.is_awaited) {
                self.wasted_bytes = self.wasted_bytes.saturating_add(entry.value.cached_bytes());
            }
        }
        self.put(topic, value, message, true);
    }

    /// The last topic counts as the one before the first.
    fn topic_before(&self, topic: &str) -> Option<Arc<str>> {
        let bounds = (Bound::Unbounded, Bound::Excluded(topic));
        let previous = self.entries.range::<str, _>(bounds).next_back();
        let (found, _) = previous.or_else(|| self.entries.last_key_value())?;
        Some(Arc::clone(found))
    }

    fn put(&mut self, topic: &Arc<str>, value: DesiredValue, message: &T, is_awaited: bool) {
        self.remove(topic);
        if value.is_cleared() || value.cached_bytes() > self.bytes_max - self.bytes {
            return;
        }
        self.bytes += value.cached_bytes();
        let entry = Entry {
            value,
            message: message.clone(),
            is_awaited,
            is_used: true,
        };
        self.entries.insert(Arc::clone(topic), entry);
    }

    fn remove(&mut self, topic: &str) -> Option<Entry<T>> {
        let entry = self.entries.remove(topic)?;
        self.bytes -= entry.value.cached_bytes();
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use mqtt_mapping::partition::PartitionName;

    use super::{DesiredCache, DesiredValue};

    const CACHED_COUNT: usize = 4_000;
    const TABLE_COUNT: usize = 20_000;

    fn value(offset: i64, size_bytes: u32) -> DesiredValue {
        DesiredValue {
            partition: PartitionName::RETAINED,
            offset,
            timestamp_ms: 0,
            size_bytes,
        }
    }

    /// The passes over the log while subscribers, which are evenly spread, each get the table once.
    fn pass_count(subscriber_count: usize) -> usize {
        let value = value(0, 744);
        let topics = (0..TABLE_COUNT).map(|number| Arc::<str>::from(format!("{number:05}")));
        let topics = Vec::from_iter(topics);
        let mut cache = DesiredCache::new(CACHED_COUNT * value.cached_bytes());
        let mut passes = 0;
        for step in 0..TABLE_COUNT {
            for start in (0..TABLE_COUNT).step_by(TABLE_COUNT.div_euclid(subscriber_count)) {
                let rest = &topics[(start + step) % TABLE_COUNT..];
                if !cache.contains(&rest[0], value) {
                    passes += 1;
                    let count = cache.begin_pass().div_euclid(value.cached_bytes());
                    for topic in rest.iter().take(count) {
                        cache.insert(&rest[0], topic, value, &());
                    }
                    assert!(cache.entries.len() <= CACHED_COUNT);
                }
                assert_eq!(cache.get(&rest[0], value), Some(()));
            }
        }
        passes
    }

    #[test]
    fn one_subscriber_gets_most_of_the_cache_from_each_pass() {
        let passes = pass_count(1);
        assert!(
            passes <= TABLE_COUNT.div_euclid(CACHED_COUNT) + 2,
            "{passes} passes"
        );
    }

    #[test]
    fn subscribers_at_different_topics_share_the_cache() {
        let with_equal_shares = 10 * TABLE_COUNT.div_euclid(CACHED_COUNT.div_euclid(10));
        let passes = pass_count(10);
        assert!(passes <= 3 * with_equal_shares, "{passes} passes");
    }

    #[test]
    fn unused_messages_of_one_partition_are_removed_at_the_second_call() {
        let mut cache = DesiredCache::new(10_000);
        let mut other = value(0, 10);
        other.partition.partition += 1;
        for (topic, value) in [("a", value(0, 10)), ("b", value(1, 10)), ("c", other)] {
            cache.offer(&Arc::from(topic), value, &());
        }
        assert!(!cache.remove_unused(PartitionName::RETAINED));
        assert_eq!(cache.get("a", value(0, 10)), Some(()));
        assert!(cache.remove_unused(PartitionName::RETAINED));
        assert!(cache.contains("a", value(0, 10)) && cache.contains("c", other));
        assert_eq!(cache.bytes(), 2 * other.cached_bytes());
    }

    #[test]
    fn only_the_last_record_is_kept_and_only_if_it_fits() {
        let topic = Arc::from("a");
        let mut cache = DesiredCache::new(1000);
        cache.offer(&topic, value(0, 10), &"first");
        assert_eq!(cache.get("a", value(1, 10)), None);
        assert_eq!(cache.get("a", value(0, 10)), Some("first"));
        for size_bytes in [0, 1000] {
            cache.offer(&topic, value(1, size_bytes), &"second");
            assert_eq!(cache.bytes, 0);
        }
    }
}
