//! Containers that allocate only for what most clients never need.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::ops::Deref;

/// A value that has an empty state without allocations.
pub trait Empty: Default + 'static {
    /// Equal to the default.
    const EMPTY: &'static Self;
}

/// A value that reads as empty until [`Lazy::allocate`] is called.
#[derive(Clone, Debug, Default)]
pub struct Lazy<T>(Option<Box<T>>);

impl<T: Empty> Lazy<T> {
    /// The value, for a change that adds something.
    pub fn allocate(&mut self) -> &mut T {
        self.0.get_or_insert_default()
    }

    /// The value, for a change that does nothing to an empty one.
    pub fn get_mut(&mut self) -> Option<&mut T> {
        self.0.as_deref_mut()
    }

    /// Frees the value if it is empty again.
    pub fn free_if(&mut self, is_empty: impl FnOnce(&T) -> bool) {
        self.0.take_if(|value| is_empty(value));
    }
}

impl<T: Empty> Deref for Lazy<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_deref().unwrap_or(T::EMPTY)
    }
}

/// A sorted map that allocates from its second entry on. A B-tree would take space for eleven.
#[derive(Debug)]
pub struct SmallMap<K, V> {
    /// The entry with the lowest key.
    first: Option<(K, V)>,
    rest: BTreeMap<K, V>,
}

impl<K, V> Default for SmallMap<K, V> {
    fn default() -> Self {
        Self {
            first: None,
            rest: BTreeMap::new(),
        }
    }
}

impl<K: Ord, V> SmallMap<K, V> {
    /// The number of entries.
    #[must_use]
    pub fn count(&self) -> usize {
        usize::from(self.first.is_some()) + self.rest.len()
    }

    /// The value of a key.
    pub fn get(&self, key: &K) -> Option<&V> {
        match &self.first {
            Some((first, value)) if first == key => Some(value),
            Some(_) | None => self.rest.get(key),
        }
    }

    /// Whether it has a key.
    pub fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    /// Adds an entry, or replaces that of the same key.
    pub fn insert(&mut self, key: K, value: V) {
        if self.first.as_ref().is_some_and(|(first, _)| *first < key) {
            self.rest.insert(key, value);
            return;
        }
        if let Some((next, next_value)) = self.first.take().filter(|(first, _)| *first != key) {
            self.rest.insert(next, next_value);
        }
        self.first = Some((key, value));
    }

    /// Removes the entry of a key, and returns it.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        if self.first.as_ref()?.0.borrow() != key {
            return self.rest.remove_entry(key);
        }
        std::mem::replace(&mut self.first, self.rest.pop_first())
    }

    /// The entries, by ascending key.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        let first = self.first.iter().map(|(key, value)| (key, value));
        first.chain(&self.rest)
    }

    /// The keys, ascending.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use mqtt_wire::testing::Random;

    use super::SmallMap;

    #[test]
    fn a_small_map_behaves_like_a_tree() {
        let mut random = Random(test_seeds::single(1));
        let (mut small, mut tree) = (SmallMap::default(), BTreeMap::new());
        for value in 0..2000 {
            let key = random.below(4);
            if random.one_in(2) {
                small.insert(key, value);
                tree.insert(key, value);
            } else {
                assert_eq!(small.remove(&key), tree.remove_entry(&key));
            }
            assert!(small.iter().eq(&tree) && small.count() == tree.len());
            assert!((0..4).all(|key| small.get(&key) == tree.get(&key)));
        }
    }
}
