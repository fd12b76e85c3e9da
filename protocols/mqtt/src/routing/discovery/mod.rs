//! Finds the partitions that hold messages for subscribers whose filters reach many partitions.
//!
//! Such a subscriber is a *member*, and has no cursor in a partition before its first message
//! there. One scan follows these partitions for all members. Its *position* in a partition stands
//! for the cursors of all members that have none.
//!
//! Invariants:
//! 1. A member's first message in a partition is at or above the position, or its offset is in the
//!    member's list of found partitions.
//! 2. A position is stored after the lists that it depends on, so 1 also holds after a crash.
//! 3. The positions are stored before a new filter is, so that it gets no older messages.
//!
//! Layout: `docs/formats/mqtt-sessions.md`.

#[cfg(test)]
mod tests;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kafka_lite::order::CollectByInsert;
use mqtt_mapping::partition::PartitionName;
use mqtt_wire::filter_index::FilterIndex;

use super::{FilterChange, SubscriberId};
use crate::session::{Cursor, SessionFormatError, SessionKey, decode, encode};

/// A record for `__mqtt_sessions`; `None` is a tombstone.
type Record = (SessionKey, Option<Vec<u8>>);

/// The subscriber that currently acts for a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The shard of its router.
    pub shard: u16,
    /// Its id in that router.
    pub id: SubscriberId,
    /// False for an offline session.
    pub is_online: bool,
}

#[derive(Debug, Default)]
struct Member {
    name: Arc<str>,
    filters: BTreeSet<Arc<str>>,
    /// The offset of its first message in each partition that has one.
    found: BTreeMap<PartitionName, i64>,
    holder: Option<Holder>,
    /// Invariant 1 holds for it. Until then it is neither notified nor stored.
    is_admitted: bool,
    is_persistent: bool,
}

/// The members of a node, by a name that the caller chooses.
#[derive(Debug, Default)]
pub struct Discovery {
    index: FilterIndex<u64>,
    ids: BTreeMap<Arc<str>, u64>,
    members: BTreeMap<u64, Member>,
    last_id: u64,
    filter_changes: Vec<FilterChange>,
    /// The members whose records have to be written.
    changed: BTreeSet<Arc<str>>,
    /// The members whose records are being written.
    writing: BTreeSet<Arc<str>>,
    stored_positions: BTreeMap<PartitionName, i64>,
    stored_version: u64,
}

impl Discovery {
    /// Applies a stored record. The filters of a loaded member follow with [`Self::subscribe`].
    ///
    /// # Errors
    /// [`SessionFormatError`]: the record is skipped.
    pub fn load(
        &mut self,
        key: &SessionKey,
        value: Option<&[u8]>,
    ) -> Result<(), SessionFormatError> {
        if let SessionKey::Discovered(name) = key {
            let found: Option<Vec<Cursor>> = value.map(decode).transpose()?;
            self.take(name);
            if let Some(found) = found {
                let found = found.iter().map(|cursor| (cursor.name, cursor.offset));
                self.insert(Member {
                    name: name.as_str().into(),
                    found: found.collect_by_insert(),
                    is_admitted: true,
                    is_persistent: true,
                    ..Member::default()
                });
            }
        } else if let SessionKey::Scanned(name) = key {
            let position: Option<(i64, u64)> = value.map(decode).transpose()?;
            self.stored_positions.remove(name);
            if let Some((offset, version)) = position {
                self.stored_positions.insert(*name, offset);
                self.stored_version = self.stored_version.max(version);
            }
        }
        Ok(())
    }

    /// The stored positions, and the version of the catalog up to which they are complete.
    #[must_use]
    pub fn stored_positions(&self) -> (Vec<Cursor>, u64) {
        (cursors(&self.stored_positions), self.stored_version)
    }

    fn insert(&mut self, member: Member) {
        self.last_id += 1;
        self.ids.insert(Arc::clone(&member.name), self.last_id);
        self.members.insert(self.last_id, member);
    }

    fn take(&mut self, name: &str) -> Option<Member> {
        let id = self.ids.remove(name)?;
        let member = self.members.remove(&id)?;
        for filter in &member.filters {
            self.remove_filter(id, filter);
        }
        Some(member)
    }

    fn member(&self, name: &str) -> Option<&Member> {
        self.members.get(self.ids.get(name)?)
    }

    fn member_mut(&mut self, name: &str) -> Option<&mut Member> {
        self.members.get_mut(self.ids.get(name)?)
    }

    /// Whether there are no members.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Whether any member is stored.
    #[must_use]
    pub fn has_persistent(&self) -> bool {
        self.members.values().any(|member| member.is_persistent)
    }

    /// Removes a member whose session or group has ended.
    pub fn remove(&mut self, name: &str) {
        let stored = self.take(name).filter(|member| member.is_persistent);
        self.changed.extend(stored.map(|member| member.name));
    }

    /// Gives a member to `holder`, and with `may_add` creates it. Returns whether it is admitted,
    /// or `None` if it is no member. An offline session never displaces a connection.
    pub fn claim(&mut self, name: &Arc<str>, holder: Holder, may_add: bool) -> Option<bool> {
        if may_add && !self.ids.contains_key(name) {
            self.insert(Member {
                name: Arc::clone(name),
                ..Member::default()
            });
        }
        let member = self.member_mut(name)?;
        if !holder.is_online && member.holder.is_some_and(|other| other.is_online) {
            return None;
        }
        member.holder = Some(holder);
        Some(member.is_admitted)
    }

    /// The holder of a member.
    #[must_use]
    pub fn holder(&self, name: &str) -> Option<Holder> {
        self.member(name)?.holder
    }

    /// A holder has ended. Only a persistent member outlives it.
    pub fn release(&mut self, name: &str, holder: Holder) {
        let member = self.member_mut(name);
        if let Some(member) = member.filter(|member| member.holder == Some(holder)) {
            member.holder = None;
            if !member.is_persistent {
                self.remove(name);
            }
        }
    }

    /// The members without a holder, whose sessions may have ended.
    #[must_use]
    pub fn unheld(&self) -> Vec<Arc<str>> {
        let unheld = self.members.values().filter(|it| it.holder.is_none());
        unheld.map(|member| Arc::clone(&member.name)).collect()
    }

    /// Whether a member has a filter.
    #[must_use]
    pub fn is_subscribed(&self, name: &str, filter: &str) -> bool {
        let id = self.ids.get(name);
        id.is_some_and(|id| self.index.values(filter).binary_search(id).is_ok())
    }

    /// Adds a filter. It applies to the records that are not scanned yet.
    pub fn subscribe(&mut self, name: &str, filter: &Arc<str>) {
        let is_new = !self.index.contains(filter);
        if let Some(id) = self.ids.get(name)
            && let Some(member) = self.members.get_mut(id)
            && let Some(shared) = self.index.insert(filter, *id)
        {
            let change = is_new.then(|| FilterChange::Added(Arc::clone(&shared)));
            self.filter_changes.extend(change);
            member.filters.insert(shared);
        }
    }

    /// Removes a filter.
    pub fn unsubscribe(&mut self, name: &str, filter: &str) {
        if let Some(&id) = self.ids.get(name)
            && let Some(member) = self.members.get_mut(&id)
            && let Some(filter) = member.filters.take(filter)
        {
            self.remove_filter(id, &filter);
        }
    }

    fn remove_filter(&mut self, id: u64, filter: &Arc<str>) {
        self.index.remove(filter, id);
        if !self.index.contains(filter) {
            let change = FilterChange::Removed(Arc::clone(filter));
            self.filter_changes.push(change);
        }
    }

    /// The changes of the distinct filters of all members since the last call, in order.
    pub fn take_filter_changes(&mut self) -> Vec<FilterChange> {
        std::mem::take(&mut self.filter_changes)
    }

    /// Admits a member whose filters are all added. `passed` has the offsets from which it must
    /// read itself, because the scan has passed them without its filters. Its record is due.
    pub fn admit(&mut self, name: &Arc<str>, passed: &[Cursor], is_persistent: bool) {
        let Some(member) = self.member_mut(name) else {
            return;
        };
        for cursor in passed {
            let first = member.found.entry(cursor.name).or_insert(cursor.offset);
            *first = cursor.offset.min(*first);
        }
        member.is_admitted = true;
        if std::mem::replace(&mut member.is_persistent, is_persistent) || is_persistent {
            self.changed.insert(Arc::clone(name));
        }
    }

    /// Whether a member is stored.
    #[must_use]
    pub fn is_persistent(&self, name: &str) -> bool {
        self.member(name).is_some_and(|member| member.is_persistent)
    }

    /// The partitions that hold messages for a member, each with the first of them.
    #[must_use]
    pub fn found(&self, name: &str) -> Vec<Cursor> {
        self.member(name)
            .map_or_else(Vec::new, |member| cursors(&member.found))
    }

    /// Takes over a member's cursor if it equals the `position` of the scan, also as stored. If so,
    /// the member may drop the cursor once its record is written.
    pub fn take_over(&mut self, name: &Arc<str>, cursor: Cursor, position: i64) -> bool {
        let is_equal =
            position == cursor.offset && self.stored_positions.get(&cursor.name) == Some(&position);
        if let Some(member) = self.member_mut(name).filter(|_| is_equal)
            && member.found.remove(&cursor.name).is_some()
        {
            self.changed.insert(Arc::clone(name));
        }
        is_equal
    }

    /// Takes a scanned message. Adds the holders for which it is the first in its partition.
    pub fn handle_message(&mut self, message: Cursor, topic: &str, holders: &mut Vec<Holder>) {
        let (members, changed) = (&mut self.members, &mut self.changed);
        self.index.visit(topic, &mut |ids: &[u64]| {
            for id in ids {
                if let Some(member) = members.get_mut(id)
                    && let Entry::Vacant(first) = member.found.entry(message.name)
                {
                    first.insert(message.offset);
                    holders.extend(member.holder.filter(|_| member.is_admitted));
                    changed.extend(member.is_persistent.then(|| Arc::clone(&member.name)));
                }
            }
        });
    }

    /// A partition was deleted.
    pub fn handle_deleted(&mut self, name: PartitionName) {
        for member in self.members.values_mut() {
            member.found.remove(&name);
        }
    }

    /// Whether the log may lack a change of a member.
    #[must_use]
    pub fn is_unstored(&self, name: &str) -> bool {
        self.changed.contains(name) || self.writing.contains(name)
    }

    /// The records of the changed members, and those of the moved positions. The caller commits
    /// them in this order, and calls [`Self::handle_written`] before the next call.
    ///
    /// # Panics
    /// If the last write has not ended.
    pub fn records(&mut self, positions: &[Cursor], version: u64) -> (Vec<Record>, Vec<Record>) {
        assert!(self.writing.is_empty(), "one write at a time");
        self.writing = std::mem::take(&mut self.changed);
        let of_member = |name: &Arc<str>| {
            let member = self.member(name).filter(|member| member.is_persistent);
            let value = member.map(|member| encode(&cursors(&member.found)));
            (SessionKey::Discovered(name.to_string()), value)
        };
        let members = self.writing.iter().map(of_member).collect();
        let positions = if self.has_persistent() {
            positions
        } else {
            &[]
        };
        let (mut obsolete, mut moved) = (self.stored_positions.clone(), Vec::new());
        for &Cursor { name, offset } in positions {
            if obsolete.remove(&name) != Some(offset) {
                moved.push((SessionKey::Scanned(name), Some(encode(&(offset, version)))));
            }
        }
        let tombstone = |name| (SessionKey::Scanned(name), None);
        moved.extend(obsolete.into_keys().map(tombstone));
        (members, moved)
    }

    /// The write has ended. `positions` are its records of positions, or `None` if any part failed.
    pub fn handle_written(&mut self, positions: Option<&[Record]>) {
        let written = std::mem::take(&mut self.writing);
        let Some(positions) = positions else {
            return self.changed.extend(written);
        };
        for (key, value) in positions {
            let loaded = self.load(key, value.as_deref());
            debug_assert!(loaded.is_ok(), "what encodes decodes");
        }
    }
}

fn cursors(offsets: &BTreeMap<PartitionName, i64>) -> Vec<Cursor> {
    let cursor = |(&name, &offset)| Cursor { name, offset };
    offsets.iter().map(cursor).collect()
}
