//! Suspect logs: those of a cluster member that may have lost something it had acknowledged.
//!
//! Recovery cannot always tell a torn write from corruption in the last write. It marks those logs,
//! and their replicas compare themselves with the other voters before they take part again.
//!
//! Invariant         a mark is durable before the evidence for it is overwritten, and stays over
//!                   restarts until its owner clears it.
//! Layout            cursors of the shard; docs/formats/journal-head.md

use std::collections::BTreeSet;
use std::fmt;
use std::rc::Rc;

use kafka_lite::order::CollectByInsert;
use kafka_lite::serialize::to_postcard;
use serde::{Deserialize, Serialize};
use storage_journal::journal::format::JournalEntry;
use storage_segments::disk::{Clock, Disk};
use storage_segments::log_key::LogKey;

use crate::engine::{Engine, EngineState, NodeSet};
use crate::partition::PartitionLog;
use crate::partition::state::Log;

/// The name of the shard's mark, and the start of the name of each log's.
pub(super) const PREFIX: &[u8] = b"suspect/";

/// The start of the name of the mark that a halted log gets if its end turns out to be damaged.
const HALTED_PREFIX: &[u8] = b"halted/";

/// Why a log is suspect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suspicion {
    /// The last commit of the journal was incomplete or corrupt.
    JournalTail = 1,
    /// The journal head was corrupt or missing, so recovery could not be checked.
    JournalHead = 2,
    /// The end of the log's segments was incomplete or corrupt.
    SegmentTail = 3,
    /// The owner has reason to think that the data directory is an older copy.
    Directory = 4,
    /// The leader knows that the log was longer.
    Leader = 5,
}

impl Suspicion {
    fn decode(value: &[u8]) -> Self {
        match value.first() {
            Some(1) => Self::JournalTail,
            Some(2) => Self::JournalHead,
            Some(3) => Self::SegmentTail,
            Some(5) => Self::Leader,
            _ => Self::Directory,
        }
    }
}

impl fmt::Display for Suspicion {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::JournalTail => "the last journal commit was incomplete or corrupt",
            Self::JournalHead => "the journal head was corrupt or missing",
            Self::SegmentTail => "the end of the last segment was incomplete or corrupt",
            Self::Directory => "the data directory may be an older copy",
            Self::Leader => "the log is shorter than what it had acknowledged to its leader",
        })
    }
}

/// How much a log may have lost, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Loss {
    /// A write that never finished, unless the disk has dropped sectors that it had flushed.
    UnfinishedWrite,
    /// Writes since the contacts were stored.
    LastWrites,
    /// Anything, the contacts included.
    Unknown,
}

impl Loss {
    pub(super) fn of_tail(may_be_corrupt: bool) -> Self {
        match may_be_corrupt {
            true => Self::LastWrites,
            false => Self::UnfinishedWrite,
        }
    }
}

/// The nodes that may know of what a suspect log has lost. By default, all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exposure {
    /// The shard's contacts at the time of the lost writes.
    pub contacts: NodeSet,
    /// The same, without counting the writes that never finished.
    pub dependents: NodeSet,
}

fn name_of(key: LogKey) -> Vec<u8> {
    [PREFIX, &key.topic_id, &key.partition.to_be_bytes()].concat()
}

fn halted_name_of(key: LogKey) -> Vec<u8> {
    [HALTED_PREFIX, &key.topic_id, &key.partition.to_be_bytes()].concat()
}

impl<D: Disk, C: Clock> EngineState<D, C> {
    /// Marks the shard. That makes all its logs suspect, and those that are created until
    /// [`Engine::confirm_logs`]: whole logs may be missing.
    pub(super) fn suspect_shard(&self, found: Option<(Suspicion, Loss)>) {
        if let Some((cause, loss)) = found {
            self.mark(PREFIX, cause, self.exposure_to(loss));
        }
    }

    fn exposure_to(&self, loss: Loss) -> Exposure {
        let (contacts, dependents) = match loss {
            Loss::UnfinishedWrite => (self.contacts(), NodeSet::EMPTY),
            Loss::LastWrites => (self.contacts(), self.contacts()),
            Loss::Unknown => (NodeSet::All, NodeSet::All),
        };
        Exposure {
            contacts,
            dependents,
        }
    }

    /// Sets a mark, or widens the one that exists. Returns the commit that stores a change.
    fn mark(&self, name: &[u8], mut cause: Suspicion, mut exposure: Exposure) -> Option<u64> {
        if let Some(first_cause) = self.suspicion_named(name) {
            let before = self.exposure_named(name);
            exposure.contacts = exposure.contacts.union(&before.contacts);
            exposure.dependents = exposure.dependents.union(&before.dependents);
            if cause != Suspicion::Directory {
                cause = first_cause;
            }
            if cause == first_cause && exposure == before {
                return None;
            }
        }
        let mut value = vec![cause as u8];
        value.extend(to_postcard(&exposure));
        Some(self.queue_cursor(name, &value))
    }

    /// Widens all marks to every node: an older release may have lost more without changing them.
    pub(super) fn forget_exposures(&self) {
        let names: Vec<_> = self.cursors.borrow().keys().cloned().collect();
        for name in names.iter().filter(|name| name.starts_with(PREFIX)) {
            if let Some(cause) = self.suspicion_named(name) {
                self.mark(name, cause, Exposure::default());
            }
        }
    }

    fn exposure_named(&self, name: &[u8]) -> Exposure {
        let cursors = self.cursors.borrow();
        let stored = cursors.get(name).and_then(|value| value.get(1..));
        stored
            .and_then(|bytes| postcard::from_bytes(bytes).ok())
            .unwrap_or_default()
    }

    /// After recovery: passes the shard's mark on to the logs, and drops marks without a log.
    pub(super) fn complete_suspicions(&self) {
        if !self
            .cursors
            .borrow()
            .keys()
            .any(|name| name.starts_with(PREFIX))
        {
            return;
        }
        let logs: Vec<Rc<Log<D>>> = self.logs.borrow().values().cloned().collect();
        for log in &logs {
            self.inherit_suspicion(log);
        }
        // A change of the number of shards gives every shard all marks.
        let slots = self.slots.borrow();
        let names: BTreeSet<_> = slots.keys().copied().map(name_of).collect_by_insert();
        self.cursors.borrow_mut().retain(|name, _| {
            !name.starts_with(PREFIX) || name.as_slice() == PREFIX || names.contains(name)
        });
    }

    /// Gives a log the shard's mark, if there is one.
    pub(super) fn inherit_suspicion(&self, log: &Log<D>) {
        if let Some(cause) = self.suspicion_named(PREFIX) {
            self.mark_log(log, cause, self.exposure_named(PREFIX));
        }
    }

    pub(super) fn suspect(&self, log: &Log<D>, cause: Suspicion, loss: Loss) {
        self.mark_log(log, cause, self.exposure_to(loss));
    }

    /// After recovery: keeps the contacts of a halted log's last writes. Those of the shard may
    /// shrink before a patch finds out whether these writes are intact.
    pub(super) fn note_halt(&self, log: &Log<D>) {
        let name = halted_name_of(log.key);
        if log.state.borrow().failure.is_none() {
            self.remove_mark(&name);
        } else if self.options.repairs_as_member() {
            self.mark(
                &name,
                Suspicion::SegmentTail,
                self.exposure_to(Loss::LastWrites),
            );
        }
    }

    /// Marks a log that recovery has halted, and whose end is damaged.
    pub(crate) fn suspect_halted_end(&self, log: &Log<D>) {
        let exposure = self.exposure_named(&halted_name_of(log.key));
        self.mark_log(log, Suspicion::SegmentTail, exposure);
    }

    fn remove_mark(&self, name: &[u8]) {
        if self.suspicion_named(name).is_some() {
            self.queue_cursor(name, &[]);
        }
    }

    fn mark_log(&self, log: &Log<D>, cause: Suspicion, exposure: Exposure) {
        if let Some(commit) = self.mark(&name_of(log.key), cause, exposure) {
            // The next write to the segment cuts what recovery has stopped at.
            let mut state = log.state.borrow_mut();
            state.last_side_commit = state.last_side_commit.max(commit);
        }
    }

    pub(super) fn clear_suspicion(&self, key: LogKey) {
        self.remove_mark(&name_of(key));
        self.remove_mark(&halted_name_of(key));
    }

    pub(super) fn suspicion_of(&self, key: LogKey) -> Option<Suspicion> {
        self.suspicion_named(&name_of(key))
    }

    fn suspicion_named(&self, name: &[u8]) -> Option<Suspicion> {
        let cursors = self.cursors.borrow();
        cursors.get(name).map(|value| Suspicion::decode(value))
    }

    /// Sets a cursor, or removes it if `value` is empty. Returns the commit that stores that.
    pub(super) fn queue_cursor(&self, key: &[u8], value: &[u8]) -> u64 {
        let mut cursors = self.cursors.borrow_mut();
        if value.is_empty() {
            cursors.remove(key);
        } else {
            cursors.insert(key.to_vec(), value.to_vec());
        }
        let entry = JournalEntry::Cursor { key, value };
        let added = self.journal.add(u32::MAX, &entry, None, true);
        added.unwrap_or_else(|_| self.journal.open_number())
    }

    /// Cuts the bytes that recovery has stopped at, so that the next start does not suspect the
    /// same logs again.
    pub(super) async fn cut_remnants(&self, logs: Vec<Rc<Log<D>>>) {
        if self.journal.flush().await.is_err() {
            return;
        }
        for log in logs {
            let _turn = log.gate.enter().await;
            let active = {
                let state = log.state.borrow();
                let active = state.segments.active.clone();
                active.filter(|_| state.failure.is_none())
            };
            if let Some(active) = active
                && let Err(error) = active.cut_remnants().await
            {
                self.survives(&log, error);
            }
        }
    }
}

impl<D: Disk, C: Clock> Engine<D, C> {
    /// States that every log exists again that the shard may have lost whole. Logs that are created
    /// from now on are not suspect.
    pub fn confirm_logs(&self) {
        if self.shared.suspicion_named(PREFIX).is_some() {
            self.shared.queue_cursor(PREFIX, &[]);
        }
    }
}

impl<D: Disk, C: Clock> PartitionLog<D, C> {
    /// Why the log may lack entries, or a vote, that it had acknowledged.
    pub fn suspicion(&self) -> Option<Suspicion> {
        self.shared.suspicion_of(self.log.key)
    }

    /// Who may know of what the log has lost, while it is suspect.
    pub fn exposure(&self) -> Exposure {
        self.shared.exposure_named(&name_of(self.log.key))
    }

    /// Marks the log as one that may have lost anything.
    pub fn suspect(&self, cause: Suspicion) {
        self.shared.suspect(&self.log, cause, Loss::Unknown);
    }

    /// Removes the mark. That is durable after everything that is queued in the journal.
    pub fn clear_suspicion(&self) {
        self.shared.clear_suspicion(self.log.key);
    }
}
