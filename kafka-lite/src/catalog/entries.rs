//! Entries: small values that features keep in the catalog, by space and key.
//!
//! What it is        a replicated map for users, ACLs, quotas and the like. Values are opaque.
//! Invariants        1. a copy shares all spaces that have not changed, and all keys and values.
//!                   2. `bytes` is the sum of [`entry_bytes`] over all entries.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::limits;
use crate::order::CollectByInsert;

/// The entries of all spaces.
#[derive(Clone, Debug, Default)]
pub(super) struct Entries {
    spaces: BTreeMap<Arc<str>, Arc<Space>>,
    bytes: usize,
}

#[derive(Clone, Debug, Default)]
struct Space {
    changed_at: u64,
    values: BTreeMap<Arc<str>, Arc<[u8]>>,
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
        self.bytes += entry_bytes(key, value);
        self.bytes -= entry_bytes(key, before.as_deref());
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

    pub(super) fn bytes(&self) -> usize {
        self.bytes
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
