//! A hash table for entries that come and go with each message. A B-tree would allocate its nodes
//! again each time, and the standard table takes its seed from the system.

use std::borrow::Borrow;

const BUCKETS_MIN: usize = 16;
/// An empty table with more buckets frees its memory.
const BUCKETS_KEPT: usize = 256;
/// Entries for each bucket at which the table grows.
const LOAD_MAX: usize = 2;

/// What a [`Table`] is searched by.
pub trait Key: Eq {
    /// Equal keys have the same.
    fn digest(&self) -> usize;
}

impl Key for [u8] {
    fn digest(&self) -> usize {
        crc32c::crc32c(self) as usize
    }
}

impl Key for bytes::Bytes {
    fn digest(&self) -> usize {
        <[u8]>::digest(self)
    }
}

/// Values by their key.
#[derive(Debug)]
pub struct Table<K, V> {
    /// None, or a power of two.
    buckets: Vec<Vec<(K, V)>>,
    count: usize,
}

impl<K, V> Default for Table<K, V> {
    fn default() -> Self {
        Self {
            buckets: Vec::new(),
            count: 0,
        }
    }
}

impl<K: Key, V> Table<K, V> {
    /// Whether it has no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The value of a key.
    pub fn get<Q: Key + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let mut entries = self.buckets.get(self.index(key))?.iter();
        entries.find(|one| one.0.borrow() == key).map(|one| &one.1)
    }

    /// The value of a key.
    pub fn get_mut<Q: Key + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let mut entries = self.bucket(key)?.iter_mut();
        entries
            .find(|one| one.0.borrow() == key)
            .map(|one| &mut one.1)
    }

    /// Adds a key that it does not have.
    pub fn insert(&mut self, key: K, value: V) {
        debug_assert!(self.get(&key).is_none(), "a key is inserted once");
        if self.count >= LOAD_MAX * self.buckets.len() {
            let old = std::mem::take(self).buckets;
            self.buckets
                .resize_with(BUCKETS_MIN.max(2 * old.len()), Vec::new);
            for (key, value) in old.into_iter().flatten() {
                self.insert(key, value);
            }
        }
        if let Some(bucket) = self.bucket(&key) {
            bucket.reserve_exact(1);
            bucket.push((key, value));
            self.count += 1;
        }
    }

    /// Takes the value of a key out.
    pub fn remove<Q: Key + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let bucket = self.bucket(key)?;
        let at = bucket.iter().position(|one| one.0.borrow() == key)?;
        let (_, value) = bucket.swap_remove(at);
        if bucket.is_empty() {
            bucket.shrink_to(4 * LOAD_MAX);
        }
        self.count -= 1;
        if self.is_empty() && self.buckets.len() > BUCKETS_KEPT {
            self.buckets = Vec::new();
        }
        Some(value)
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = &(K, V)> {
        self.buckets.iter().flatten()
    }

    fn index(&self, key: &(impl Key + ?Sized)) -> usize {
        key.digest() & self.buckets.len().saturating_sub(1)
    }

    fn bucket(&mut self, key: &(impl Key + ?Sized)) -> Option<&mut Vec<(K, V)>> {
        let index = self.index(key);
        self.buckets.get_mut(index)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use mqtt_wire::testing::Random;

    use super::Table;

    #[test]
    fn it_agrees_with_a_b_tree_and_frees_the_memory_of_a_burst() {
        let (mut random, mut table, mut model) = (
            Random(test_seeds::single(1)),
            Table::default(),
            BTreeMap::new(),
        );
        for step in 0..10_000 {
            let key = Bytes::from(random.below(3000).to_string());
            assert_eq!(Table::<Bytes, i32>::get(&table, &key[..]), model.get(&key));
            assert_eq!(table.remove(&key), model.remove(&key));
            if !random.one_in(3) {
                table.insert(key.clone(), step);
                model.insert(key, step);
            }
        }
        for (key, step) in model {
            assert_eq!(table.remove(&key), Some(step));
        }
        assert!(table.is_empty() && table.buckets.is_empty());
    }
}
