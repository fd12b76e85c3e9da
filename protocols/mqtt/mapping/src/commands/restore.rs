//! What the catalog keeps for a partition of commands: whether its data directory is a copy, and
//! which commands are *held* because an earlier gateway may have delivered them.
//!
//! Layout: `docs/formats/device-commands.md`.

use std::collections::BTreeMap;

use kafka_lite::serialize::append_postcard;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::partition::PartitionName;

/// The space of the entries.
pub const SPACE: &str = "mqtt.commands";

/// The waiting commands of one partition that are listed. Further ones are withheld too, but only
/// counted, because an entry of the catalog is small.
pub const WAITING_MAX: usize = 4096;

const VERSION: u8 = 1;

const AWAITED_PREFIX: &str = "awaited:";

/// Numbers that a copy of a data directory does not share with it; 0 where one is unknown.
pub type DirectoryId = [u64; 2];

/// The key of a partition's entry.
#[must_use]
pub fn entry_key(name: PartitionName) -> String {
    let topic_id = u128::from_be_bytes(name.topic_id);
    format!("{topic_id:032x}/{}", name.partition)
}

/// The local topic that a key of release 0.6.0 names, whose source the centre lacked.
#[must_use]
pub fn awaited_topic(key: &str) -> Option<&str> {
    key.strip_prefix(AWAITED_PREFIX)
}

/// Whether two ids are known to be those of different directories.
pub(super) fn is_other_directory(stored: Option<&DirectoryId>, directory: DirectoryId) -> bool {
    let mut pairs = stored.into_iter().flatten().zip(directory);
    pairs.any(|(&stored, found)| stored != 0 && found != 0 && stored != found)
}

/// The partition that a key names.
#[must_use]
pub fn partition_of(key: &str) -> Option<PartitionName> {
    let (topic_id, partition) = key.split_once('/')?;
    Some(PartitionName {
        topic_id: u128::from_str_radix(topic_id, 16).ok()?.to_be_bytes(),
        partition: partition.parse().ok()?,
    })
}

/// Whether a partition has been restored. It begins the entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// The data directory in which each node has last filled the partition.
    directories: BTreeMap<i32, DirectoryId>,
    /// The end of the records that came from a backup.
    restored_end: i64,
    /// The partition is new, a copy or at a new centre, and the downlink has not caught up since.
    pub may_have_predecessor: bool,
    /// The latest timestamp among the records by which the centre has revealed another copy.
    copy_found_ms: Option<i64>,
    /// Until the downlink has caught up: the centre's end offset at its first fetch. It is stored
    /// after the entry, where older releases ignore it, so only [`Entry::decode`] reads it.
    #[serde(skip)]
    pub history_end: Option<i64>,
}

/// A downlink that begins to fill a partition.
#[derive(Clone, Copy, Debug)]
pub struct Start {
    /// The node that leads the partition.
    pub node_id: i32,
    /// Its data directory.
    pub directory: DirectoryId,
    /// Whether it is a member of a cluster.
    pub is_clustered: bool,
    /// The downlink continues from a stored position.
    pub is_resumed: bool,
    /// The partition's high watermark.
    pub end_offset: i64,
}

impl Lineage {
    /// Reads the beginning of an entry. A missing one is the default.
    #[must_use]
    pub fn decode(value: Option<&[u8]>) -> Self {
        decode(value).map_or_else(Self::unreadable, |(lineage, _)| lineage)
    }

    /// An entry that cannot be read may have recorded a restore.
    fn unreadable() -> Self {
        Self {
            restored_end: i64::MAX,
            may_have_predecessor: true,
            ..Self::default()
        }
    }

    /// Whether the node runs on a copy of the directory in which it has filled the partition.
    #[must_use]
    pub fn is_copy(&self, node_id: i32, directory: DirectoryId) -> bool {
        is_other_directory(self.directories.get(&node_id), directory)
    }

    /// Whether the downlink has caught up, and this is still the directory in which it did.
    #[must_use]
    pub fn has_caught_up(&self, node_id: i32, directory: DirectoryId) -> bool {
        !self.may_have_predecessor && !self.is_copy(node_id, directory)
    }

    /// Whether a command of a single node came from a backup. Until the downlink has started on a
    /// copy, all of them did.
    #[must_use]
    pub fn is_restored(&self, node_id: i32, directory: DirectoryId, offset: i64) -> bool {
        offset < self.restored_end || self.is_copy(node_id, directory)
    }

    /// Whether a record of another copy of the directory is news. Later starts can find it again.
    #[must_use]
    pub fn is_new_copy(&self, timestamp_ms: i64) -> bool {
        Some(timestamp_ms) > self.copy_found_ms
    }

    /// The centre has such a record.
    pub fn handle_copy_found(&mut self, timestamp_ms: i64) {
        self.copy_found_ms = self.copy_found_ms.max(Some(timestamp_ms));
        self.expect_history();
    }

    /// The next fetch counts as the first.
    pub fn expect_history(&mut self) {
        self.may_have_predecessor = true;
        self.history_end = None;
    }

    /// No further record of the partition can be history.
    pub fn handle_caught_up(&mut self) {
        self.may_have_predecessor = false;
        self.history_end = None;
    }

    /// What the partition had at `start` has turned out to come from a backup.
    pub fn handle_restored(&mut self, start: &Start) {
        self.expect_history();
        // One member's new directory says nothing about the sessions of its cluster.
        if !start.is_clustered {
            self.restored_end = start.end_offset;
        }
    }

    /// Must be stored before the downlink appends.
    pub fn handle_start(&mut self, start: &Start) {
        if self.is_copy(start.node_id, start.directory) {
            self.directories.clear();
            self.handle_restored(start);
        }
        self.restored_end = self.restored_end.min(start.end_offset);
        if !start.is_resumed {
            self.expect_history();
        }
        self.directories.insert(start.node_id, start.directory);
    }
}

/// Held commands that the downlink has appended with the header `mqtt.repeat=possible`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Fetched {
    /// None of them is below this local offset.
    first_offset: i64,
    count: u64,
    /// The offset at the centre after the last one that was counted.
    centre_end: i64,
}

/// The entry of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Whether it has been restored.
    pub lineage: Lineage,
    /// The mirror that fills it.
    pub mirror: String,
    fetched: Option<Fetched>,
    /// The offsets of [`Entry::hold_waiting`], and whether each is still held.
    waiting: BTreeMap<i64, bool>,
}

impl Entry {
    /// A missing entry is the default.
    #[must_use]
    pub fn decode(value: Option<&[u8]>) -> Self {
        let Some((mut entry, rest)) = decode::<Self>(value) else {
            return Self {
                lineage: Lineage::unreadable(),
                ..Self::default()
            };
        };
        entry.lineage.history_end = postcard::from_bytes(rest).ok();
        entry
    }

    /// The stored value after a change.
    #[must_use]
    pub fn changed(value: Option<&[u8]>, change: impl FnOnce(&mut Self)) -> Vec<u8> {
        let mut entry = Self::decode(value);
        change(&mut entry);
        match entry.lineage.history_end {
            Some(history_end) => encode(&(entry, history_end)),
            None => encode(&entry),
        }
    }

    /// The commands at these rising offsets of the centre will be appended from `local_end` on.
    /// An append that is repeated counts once.
    pub fn hold_fetched(&mut self, local_end: i64, centre_offsets: &[i64]) {
        let fetched = self.fetched.get_or_insert(Fetched {
            first_offset: local_end,
            count: 0,
            centre_end: 0,
        });
        fetched.first_offset = fetched.first_offset.min(local_end);
        for &offset in centre_offsets {
            if offset >= fetched.centre_end {
                fetched.count += 1;
                fetched.centre_end = offset.saturating_add(1);
            }
        }
    }

    /// A command from the backup was withheld from a subscriber. Or a new card, which has no
    /// sessions, publishes one that was sent before its start.
    pub fn hold_waiting(&mut self, offset: i64) {
        if self.waiting.len() >= WAITING_MAX {
            self.waiting.retain(|_, is_held| *is_held);
        }
        if self.waiting.len() < WAITING_MAX {
            self.waiting.entry(offset).or_insert(true);
        }
    }

    /// Whether such a command may be held, also by a change that this node has not applied yet.
    #[must_use]
    pub fn may_list(&self, offset: i64) -> bool {
        self.lineage.may_have_predecessor || self.is_held(offset, false)
    }

    /// Whether the owner has discarded a waiting command, or has had a copy of it delivered.
    #[must_use]
    pub fn is_decided(&self, offset: i64) -> bool {
        self.waiting.get(&offset) == Some(&false)
    }

    /// A command that a new card has published has reached a subscriber.
    pub fn handle_delivered(&mut self, offset: i64) {
        self.waiting.remove(&offset);
    }

    fn held_waiting(&self) -> impl Iterator<Item = i64> {
        let held = self.waiting.iter().filter(|(_, is_held)| **is_held);
        held.map(|(offset, _)| *offset)
    }

    /// The commands that await the owner's decision.
    #[must_use]
    pub fn held_count(&self) -> u64 {
        self.fetched.map_or(0, |fetched| fetched.count) + self.held_waiting().count() as u64
    }

    /// No held command is below this offset; `None` if none is held.
    #[must_use]
    pub fn first_held(&self) -> Option<i64> {
        let fetched = self.fetched.map(|fetched| fetched.first_offset);
        self.held_waiting().chain(fetched).min()
    }

    /// Whether the record at a local offset is held. `is_marked`: it is a possible repeat.
    #[must_use]
    pub fn is_held(&self, offset: i64, is_marked: bool) -> bool {
        let is_fetched = self.fetched.is_some_and(|held| offset >= held.first_offset);
        (is_marked && is_fetched) || self.waiting.get(&offset) == Some(&true)
    }

    /// Whether the downlink may still be appending held commands.
    #[must_use]
    pub fn is_growing(&self) -> bool {
        self.fetched.is_some() && self.lineage.may_have_predecessor
    }

    /// The owner has decided about the commands that `decided` holds.
    pub fn release(&mut self, decided: &Self) {
        if self.fetched == decided.fetched {
            self.fetched = None;
        }
        for offset in decided.held_waiting() {
            self.waiting.insert(offset, false);
        }
    }
}

pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    append_postcard(vec![VERSION], value)
}

/// The beginning of a value, and its other bytes. `None` if it is unreadable.
pub(super) fn decode<T: DeserializeOwned + Default>(value: Option<&[u8]>) -> Option<(T, &[u8])> {
    let Some(value) = value else {
        return Some((T::default(), &[]));
    };
    postcard::take_from_bytes(value.strip_prefix(&[VERSION])?).ok()
}
