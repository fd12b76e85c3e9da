//! The readers of a partition: how far each is, and what follows for deletions and lag.
//!
//! A reader exists if the settings select the partition, or if it has a stored position there. One
//! with a position and no settings is *orphaned*, and keeps its hold until it is forgotten.

mod backlog;
mod holds;
pub mod omitted;
mod report;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use storage_segments::log_key::LogKey;

pub use self::backlog::Backlog;
pub use self::holds::{Holds, LocalHold};
pub use self::report::{Lag, Report, Summary};
use crate::room::Unmirrored;

/// What a reader does with records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReaderKind {
    /// Forwards them to a Kafka cluster.
    Mirror,
    /// Forwards them to an MQTT broker.
    Bridge,
    /// Copies them to the bucket.
    Upload,
    /// Derives other topics from them.
    Transform,
}

impl ReaderKind {
    /// The name in messages, labels and JSON.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Mirror => "mirror",
            Self::Bridge => "bridge",
            Self::Upload => "upload",
            Self::Transform => "transform",
        }
    }

    const fn bit(self) -> u8 {
        1 << self as u8
    }
}

/// A destination of records.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Reader {
    /// Its kind.
    pub kind: ReaderKind,
    /// Its name in the settings; empty for the upload.
    pub name: String,
}

impl Reader {
    /// The reader of this kind and name.
    pub fn new(kind: ReaderKind, name: &str) -> Self {
        let name = name.to_owned();
        Self { kind, name }
    }
}

impl std::fmt::Display for Reader {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.name.as_str() {
            "" => write!(formatter, "the {}", self.kind.name()),
            name => write!(formatter, "{} {name}", self.kind.name()),
        }
    }
}

/// How far a reader is in one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// First offset that is not delivered.
    pub next_offset: i64,
    /// First offset that it would read after a crash.
    pub hold_from: i64,
    /// First offset that retention by time or size must keep.
    pub keep_from: i64,
}

impl Position {
    /// A reader that needs nothing below `offset`.
    pub const fn at(offset: i64) -> Self {
        Self {
            next_offset: offset,
            hold_from: offset,
            keep_from: offset,
        }
    }

    /// A reader that keeps delivered records for a time which only its settings know.
    pub const fn keeping_all(offset: i64) -> Self {
        Self {
            keep_from: 0,
            ..Self::at(offset)
        }
    }
}

/// A partition, the stored name of a reader, and its position there.
pub type StoredPosition = (LogKey, String, Position);

/// The positions in the partitions `keys`. Readers read whole topics, so one that has a position in
/// any partition of a topic is at the start of the others, such as those that were added later.
pub fn positions_in(
    keys: &[LogKey],
    all: impl Iterator<Item = StoredPosition>,
) -> Vec<StoredPosition> {
    let mut topics: BTreeMap<_, BTreeMap<String, BTreeMap<i32, Position>>> = BTreeMap::new();
    for (key, name, position) in all {
        let readers = topics.entry(key.topic_id).or_default();
        readers
            .entry(name)
            .or_default()
            .insert(key.partition, position);
    }
    let mut positions = Vec::new();
    for key in keys {
        for (name, stored) in topics.get(&key.topic_id).into_iter().flatten() {
            let position = stored.get(&key.partition).copied().unwrap_or_default();
            positions.push((*key, name.clone(), position));
        }
    }
    positions
}

/// A reader that the settings give a topic.
#[derive(Clone, Debug)]
pub struct Selection {
    /// The reader.
    pub reader: Reader,
    /// As [`ReaderState::when_full`].
    pub when_full: Option<Unmirrored>,
}

/// One reader of a partition, now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReaderState {
    /// The reader.
    pub reader: Reader,
    /// First offset that exists and is not delivered.
    pub position: i64,
    /// False on a follower and before the load, where `position` is only a lower bound.
    pub is_known: bool,
    /// This node's settings do not select the partition for it.
    pub is_orphaned: bool,
    /// As [`Position::hold_from`].
    pub hold_from: i64,
    /// As [`Position::keep_from`].
    pub keep_from: i64,
    /// What becomes of its records when space runs out. With `None` they go before all other held
    /// records.
    pub when_full: Option<Unmirrored>,
}

/// What a replica is to its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It decides where the log starts.
    Leader {
        /// Its Raft term.
        term: u32,
    },
    /// Another node does.
    Follower {
        /// The leader keeps this offset below the holds of its mirrors and bridges.
        floor: i64,
    },
}

/// The stored positions in one partition.
#[derive(Debug, Default)]
pub struct Positions {
    stored: Vec<(Reader, Position)>,
    /// The kinds that are loaded, as bits, and the last term in which a leader loaded any.
    loaded_kinds: u8,
    loaded_term: u32,
}

impl Positions {
    /// Whether all readers of a kind are known. Each new leader has to load them again.
    pub fn is_loaded(&self, kind: ReaderKind, role: Role) -> bool {
        let is_outdated = matches!(role, Role::Leader { term } if term != self.loaded_term);
        self.loaded_kinds & kind.bit() != 0 && !is_outdated
    }

    /// Takes all stored positions of a kind, which were requested in `role`. A selected reader may
    /// have reported a later one meanwhile.
    pub fn handle_loaded(
        &mut self,
        (kind, role): (ReaderKind, Role),
        loaded: Vec<(Reader, Position)>,
        selected: &[Selection],
    ) {
        if let Role::Leader { term } = role
            && std::mem::replace(&mut self.loaded_term, term) != term
        {
            self.loaded_kinds = 0;
        }
        self.loaded_kinds |= kind.bit();
        let is_selected = |reader: &Reader| selected.iter().any(|one| one.reader == *reader);
        (self.stored).retain(|(reader, _)| reader.kind != kind || is_selected(reader));
        for (reader, position) in loaded {
            if self.get(&reader).map(|known| known.next_offset) < Some(position.next_offset) {
                self.set(&reader, position);
            }
        }
    }

    /// Takes the position that a reader reports.
    pub fn set(&mut self, reader: &Reader, position: Position) {
        if let Some((_, known)) = self.stored.iter_mut().find(|(one, _)| one == reader) {
            *known = position;
        } else {
            // There are many partitions, with few readers each.
            self.stored.reserve_exact(1);
            self.stored.push((reader.clone(), position));
        }
    }

    /// Drops a reader's position.
    pub fn remove(&mut self, reader: &Reader) {
        self.stored.retain(|(one, _)| one != reader);
    }

    /// A reader's last known position.
    pub fn get(&self, reader: &Reader) -> Option<Position> {
        let found = self.stored.iter().find(|(one, _)| one == reader);
        found.map(|(_, position)| *position)
    }

    /// All readers of a log that starts at `first_offset`. `running` gives a position that is ahead
    /// of the stored one. A reader with neither needs the whole log.
    pub fn resolve(
        &self,
        (role, first_offset): (Role, i64),
        selected: &[Selection],
        running: impl Fn(&Reader) -> Option<Position>,
    ) -> Vec<ReaderState> {
        let state = |reader: &Reader, selection: Option<&Selection>| {
            let (running, when_full) = (running(reader), selection.and_then(|one| one.when_full));
            let position = running.or_else(|| self.get(reader)).unwrap_or_default();
            let (is_known, hold_from) = match role {
                Role::Leader { .. } => (
                    running.is_some() || self.is_loaded(reader.kind, role),
                    position.hold_from,
                ),
                Role::Follower { floor } if when_full.is_some() => (false, floor),
                Role::Follower { .. } => (false, position.hold_from),
            };
            ReaderState {
                reader: reader.clone(),
                position: position.next_offset.max(first_offset),
                is_known,
                is_orphaned: selection.is_none(),
                hold_from: hold_from.max(first_offset),
                keep_from: position.keep_from.max(first_offset),
                when_full,
            }
        };
        let stored = self.stored.iter().map(|(reader, _)| reader);
        let orphans = stored.filter(|reader| !selected.iter().any(|one| one.reader == **reader));
        let states = selected.iter().map(|one| state(&one.reader, Some(one)));
        states.chain(orphans.map(|one| state(one, None))).collect()
    }
}
