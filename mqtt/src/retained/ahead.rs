//! Retained messages that are written beside their publish instead of after its commit.
//!
//! Such a write guesses that the publish will succeed, and in the same order. A wrong guess is
//! corrected by another write before the ticket is finished, so that no new subscriber sees it.
//! A crash before the correction leaves the value of a publish that was not acknowledged.

use std::collections::BTreeSet;

use super::entry::Entry;
use super::{Retained, Ticket};
use crate::record::StoredMessage;
use crate::session::PartitionName;

/// The early writes of one topic.
#[derive(Debug)]
pub(super) struct Ahead {
    /// Its value before the first of them.
    before: Undo,
    /// Those whose publish has no outcome yet.
    open: BTreeSet<Ticket>,
    /// Those of them that no correction has overwritten.
    intact: BTreeSet<Ticket>,
    /// The last one.
    last: Option<Ticket>,
}

/// What replaces the early write of a publish that has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Undo {
    /// The newest publish that has succeeded, the topic's earlier value, or a tombstone.
    Write(StoredMessage),
    /// The earlier value, which is at this offset of `__mqtt_retained`.
    Copy(i64),
}

impl Retained {
    /// Whether the message of an admitted publish is to be appended to `__mqtt_retained` now.
    pub fn write_ahead(&mut self, ticket: Ticket, message: &StoredMessage) -> bool {
        let Some(topic) = self.tickets.get(&ticket) else {
            return false;
        };
        let Some(updates) = self.updates.get_mut(topic) else {
            return false;
        };
        let entry = self.entries.get(topic.as_bytes());
        // The undo of a tombstone needs the memory of the entry again.
        updates.has_reservation |= entry.is_some();
        let ahead = updates.ahead.get_or_insert_with(|| {
            let before = if let Some(located) = entry.map(Entry::located) {
                located
                    .cached
                    .map_or(Undo::Copy(located.offset), Undo::Write)
            } else {
                let mut tombstone = message.clone();
                tombstone.message.payload = bytes::Bytes::new();
                Undo::Write(tombstone)
            };
            Box::new(Ahead {
                before,
                open: BTreeSet::new(),
                intact: BTreeSet::new(),
                last: None,
            })
        });
        ahead.last = Some(ticket);
        ahead.intact.insert(ticket);
        ahead.open.insert(ticket)
    }

    /// As [`Retained::handle_appended`], but `None` if early writes have left nothing to append.
    /// `is_written` says that this message's own is committed.
    pub fn handle_committed(
        &mut self,
        (ticket, is_written): (Ticket, bool),
        position: (PartitionName, i64),
        message: StoredMessage,
    ) -> Option<StoredMessage> {
        let newest = self.handle_appended(ticket, position, message);
        if let Some(updates) = self.updates.get_mut(&newest.message.topic)
            && let Some(ahead) = &mut updates.ahead
        {
            ahead.open.remove(&ticket);
            let newest_ticket = updates.newest.as_ref().map(|newest| newest.0);
            // An open one is checked at its own outcome.
            let is_right = |last| Some(last) == newest_ticket || ahead.open.contains(&last);
            if ahead.intact.remove(&ticket) && is_written && ahead.last.is_some_and(is_right) {
                return None;
            }
            ahead.intact.clear();
        }
        Some(newest)
    }

    /// What has to be appended before a ticket is finished; then [`Retained::handle_undoing`].
    #[must_use]
    pub fn undo(&self, ticket: Ticket) -> Option<Undo> {
        let updates = self.updates.get(self.tickets.get(&ticket)?)?;
        let ahead = updates.ahead.as_ref()?;
        ahead.open.contains(&ticket).then(|| match &updates.newest {
            Some((.., newest)) => Undo::Write(newest.clone()),
            None => ahead.before.clone(),
        })
    }

    /// The result of [`Retained::undo`] is being appended, after all early writes of its topic.
    pub fn handle_undoing(&mut self, ticket: Ticket) {
        if let Some(ahead) = self.ahead_of(ticket) {
            ahead.intact.clear();
        }
    }

    pub(super) fn forget_ahead(&mut self, ticket: Ticket) {
        if let Some(ahead) = self.ahead_of(ticket) {
            ahead.open.remove(&ticket);
            ahead.intact.remove(&ticket);
        }
    }

    fn ahead_of(&mut self, ticket: Ticket) -> Option<&mut Ahead> {
        let updates = self.updates.get_mut(self.tickets.get(&ticket)?)?;
        updates.ahead.as_deref_mut()
    }
}
