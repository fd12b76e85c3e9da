//! An index of topic filters: which of them match a topic name.
//!
//! Filters are sorted strings and not a tree of levels, so a deep filter takes no more memory than
//! its text. A lookup follows only the prefixes that some filter has.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;
use std::sync::Arc;

/// Values by filter.
#[derive(Debug)]
pub struct FilterIndex<T> {
    /// Filters without a wildcard.
    exact: BTreeMap<Arc<str>, Values<T>>,
    wildcards: BTreeMap<Arc<str>, Values<T>>,
}

/// Sorted, and not empty. Most filters have one subscriber, which needs no allocation.
#[derive(Debug)]
enum Values<T> {
    One(T),
    Many(Vec<T>),
}

impl<T> Values<T> {
    fn as_slice(&self) -> &[T] {
        match self {
            Self::One(value) => std::slice::from_ref(value),
            Self::Many(values) => values,
        }
    }
}

impl<T> Default for FilterIndex<T> {
    fn default() -> Self {
        Self {
            exact: BTreeMap::new(),
            wildcards: BTreeMap::new(),
        }
    }
}

impl<T: Copy + Ord> FilterIndex<T> {
    /// Adds a value under a filter, and returns the index's copy of the filter for sharing. `None`
    /// if the value is there already.
    pub fn insert(&mut self, filter: &Arc<str>, value: T) -> Option<Arc<str>> {
        let mut entry = match self.map_of(filter).entry(Arc::clone(filter)) {
            Entry::Occupied(entry) => entry,
            Entry::Vacant(entry) => {
                entry.insert(Values::One(value));
                return Some(Arc::clone(filter));
            }
        };
        let values = entry.get_mut();
        let position = values.as_slice().binary_search(&value).err()?;
        if let Values::One(first) = *values {
            *values = Values::Many(vec![first]);
        }
        if let Values::Many(all) = values {
            all.insert(position, value);
        }
        Some(Arc::clone(entry.key()))
    }

    /// Returns whether the value was there.
    pub fn remove(&mut self, filter: &str, value: T) -> bool {
        let map = self.map_of(filter);
        let Some(values) = map.get_mut(filter) else {
            return false;
        };
        match (values.as_slice().binary_search(&value), values) {
            (Err(_), _) => return false,
            (Ok(position), Values::Many(all)) if all.len() > 1 => {
                all.remove(position);
                if all.len() < all.capacity() >> 2 {
                    all.shrink_to_fit();
                }
            }
            (Ok(_), _) => drop(map.remove(filter)),
        }
        true
    }

    /// Whether a filter has a value.
    pub fn contains(&self, filter: &str) -> bool {
        !self.values(filter).is_empty()
    }

    /// The sorted values of one filter.
    pub fn values(&self, filter: &str) -> &[T] {
        let values = self
            .exact
            .get(filter)
            .or_else(|| self.wildcards.get(filter));
        values.map_or(&[], Values::as_slice)
    }

    /// All filters that have a value.
    pub fn filters(&self) -> impl Iterator<Item = &Arc<str>> {
        self.exact.keys().chain(self.wildcards.keys())
    }

    /// Visits the sorted values of each filter that matches. Returns the number of lookups.
    pub fn visit(&self, topic: &str, visit: &mut impl FnMut(&[T])) -> u64 {
        if let Some(values) = self.exact.get(topic) {
            visit(values.as_slice());
        }
        if self.wildcards.is_empty() {
            return 1;
        }
        let mut prefix = String::with_capacity(topic.len() + 4);
        1 + self.descend(&mut prefix, topic, visit)
    }

    /// `prefix` is empty or ends with `/`, and matches the levels of the topic before `rest`.
    fn descend(&self, prefix: &mut String, rest: &str, visit: &mut impl FnMut(&[T])) -> u64 {
        let from = (Bound::Included(prefix.as_str()), Bound::Unbounded);
        let next = self.wildcards.range::<str, _>(from).next();
        if !next.is_some_and(|(filter, _)| filter.starts_with(prefix.as_str())) {
            return 1;
        }
        // [MQTT-4.7.2-1]
        let allows_wildcards = !(prefix.is_empty() && rest.starts_with('$'));
        let (level, below) = match rest.split_once('/') {
            Some((level, below)) => (level, Some(below)),
            None => (rest, None),
        };
        let (length, mut lookups) = (prefix.len(), 1);
        if allows_wildcards {
            lookups += self.look_up(prefix, "#", visit);
        }
        for choice in [level].into_iter().chain(allows_wildcards.then_some("+")) {
            prefix.push_str(choice);
            if let Some(below) = below {
                prefix.push('/');
                lookups += self.descend(prefix, below, visit);
            } else {
                // `a/#` also matches `a`.
                lookups += self.look_up(prefix, "", visit) + self.look_up(prefix, "/#", visit);
            }
            prefix.truncate(length);
        }
        lookups
    }

    fn look_up(&self, prefix: &mut String, suffix: &str, visit: &mut impl FnMut(&[T])) -> u64 {
        prefix.push_str(suffix);
        if let Some(values) = self.wildcards.get(prefix.as_str()) {
            visit(values.as_slice());
        }
        prefix.truncate(prefix.len() - suffix.len());
        1
    }

    fn map_of(&mut self, filter: &str) -> &mut BTreeMap<Arc<str>, Values<T>> {
        match has_wildcard(filter) {
            true => &mut self.wildcards,
            false => &mut self.exact,
        }
    }
}

/// Searches bytes, because a search for characters is slow in builds that are optimised for size.
fn has_wildcard(filter: &str) -> bool {
    filter.ends_with('#') || filter.as_bytes().contains(&b'+')
}
