//! Entries: small values that features keep in the catalog, by space and key.
//!
//! What it is        a replicated map for users, ACLs, quotas and the like. Values are opaque.
//! Invariants        1. a copy shares all spaces that have not changed, and all keys and values.
//!                   2. the `bytes` of a space are the sum of [`entry_bytes`] over its entries.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::limits;
use crate::order::CollectByInsert;

/// The entries of all spaces.
#[derive(Clone, Debug, Default)]
pub(super) struct Entries {
    spaces: BTreeMap<Arc<str>, Arc<Space>>,
}

#[derive(Clone, Debug, Default)]
struct Space {
    changed_at: u64,
    values: BTreeMap<Arc<str>, Arc<[u8]>>,
    bytes: usize,
}

/// The keys that one space had at some version. It shares them with the catalog.
#[derive(Clone, Debug, Default)]
pub struct EntryKeys(Arc<Space>);

impl EntryKeys {
    /// The keys that only one of the two has, each with whether that is `self`.
    #[must_use]
    pub fn differences<'a>(&'a self, other: &'a Self) -> Vec<(&'a str, bool)> {
        let [mut own, mut others] = [self, other].map(|keys| keys.0.values.keys().peekable());
        let mut differences = Vec::new();
        loop {
            let order = match (own.peek(), others.peek()) {
                (None, None) => return differences,
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(left), Some(right)) if Arc::ptr_eq(left, right) => Ordering::Equal,
                (Some(left), Some(right)) => left.cmp(right),
            };
            let left = own.next_if(|_| order.is_le());
            let right = others.next_if(|_| order.is_ge());
            if order.is_ne() {
                differences.extend(left.or(right).map(|key| (&**key, order.is_lt())));
            }
        }
    }
}

/// One space in a stored snapshot: name, version of its last change, keys and values.
pub(super) type SpaceImage = (String, u64, BTreeMap<String, Vec<u8>>);

impl Entries {
    /// Sets an entry, or removes it with `None`.
    pub(super) fn set(&mut self, space: &str, key: &str, value: Option<&[u8]>, version: u64) {
        let changed = Arc::make_mut(self.spaces.entry(Arc::from(space)).or_default());
        changed.changed_at = version;
        let before = match value {
            Some(value) => changed.values.insert(Arc::from(key), Arc::from(value)),
            None => changed.values.remove(key),
        };
        changed.bytes += entry_bytes(key, value);
        changed.bytes -= entry_bytes(key, before.as_deref());
    }

    pub(super) fn get(&self, space: &str, key: &str) -> Option<&[u8]> {
        self.spaces.get(space)?.values.get(key).map(|one| &**one)
    }

    pub(super) fn iter<'a>(
        &'a self,
        space: &str,
    ) -> impl Iterator<Item = (&'a str, &'a [u8])> + use<'a> {
        let space = self.spaces.get(space);
        let values = space.into_iter().flat_map(|space| &space.values);
        values.map(|(key, value)| (&**key, &**value))
    }

    pub(super) fn changed_at(&self, space: &str) -> u64 {
        self.spaces.get(space).map_or(0, |space| space.changed_at)
    }

    pub(super) fn keys(&self, space: &str) -> EntryKeys {
        EntryKeys(self.spaces.get(space).cloned().unwrap_or_default())
    }

    /// The bytes of the spaces whose names `is_counted` selects.
    pub(super) fn bytes(&self, is_counted: impl Fn(&str) -> bool) -> usize {
        let counted = self.spaces.iter().filter(|(name, _)| is_counted(name));
        counted.map(|(_, space)| space.bytes).sum()
    }

    pub(super) fn image(&self) -> Vec<SpaceImage> {
        let image = |name: &Arc<str>| {
            let values = self.iter(name);
            let values = values.map(|(key, value)| (key.to_owned(), value.to_vec()));
            (
                name.to_string(),
                self.changed_at(name),
                values.collect_by_insert(),
            )
        };
        self.spaces.keys().map(image).collect()
    }

    pub(super) fn from_image(image: &[SpaceImage]) -> Self {
        let mut entries = Self::default();
        for (space, changed_at, values) in image {
            // A space whose entries were all removed keeps the version of its last change.
            entries.set(space, "", None, *changed_at);
            for (key, value) in values {
                entries.set(space, key, Some(value), *changed_at);
            }
        }
        entries
    }
}

/// Bytes that are counted for one entry; an absent one has none.
pub(super) fn entry_bytes(key: &str, value: Option<&[u8]>) -> usize {
    value.map_or(0, |value| {
        limits::ENTRY_OVERHEAD_BYTES + key.len() + value.len()
    })
}
