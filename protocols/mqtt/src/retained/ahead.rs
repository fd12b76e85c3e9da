//! Retained messages that are written beside their publish instead of after its commit.
//!
//! Such a write guesses that the publish will succeed, and in the same order. A wrong guess is
//! corrected by another write before the ticket is finished, so that no new subscriber sees it.
//! A crash before the correction leaves the value of a publish that was not acknowledged.

use mqtt_mapping::packed::PackedMessage;
use mqtt_mapping::partition::PartitionName;

use super::{Retained, Ticket};

/// The early writes of one topic.
#[derive(Debug, Default)]
pub(super) struct Ahead {
    /// Its value before the first of them, until a publish has succeeded.
    pub(super) before: Option<Undo>,
    /// Counts the other writes, each of which overwrites all early ones so far.
    corrections: u64,
    /// The last one.
    last: Option<Ticket>,
}

impl Ahead {
    /// Another write takes effect after all early ones so far.
    pub(super) const fn handle_overwritten(&mut self) {
        self.corrections += 1;
    }
}

/// What replaces the early write of a publish that has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Undo {
    /// The newest publish that has succeeded, the topic's earlier value, or a tombstone.
    Write(PackedMessage),
    /// The earlier value, which is at this offset of `__mqtt_retained`.
    Copy(i64),
}

impl Retained {
    /// Whether the message of an admitted publish is to be appended to `__mqtt_retained` now.
    pub fn write_ahead(&mut self, ticket: Ticket, message: &PackedMessage) -> bool {
        let Some(publish) = self.tickets.get_mut(&ticket) else {
            return false;
        };
        let Some(updates) = self.updates.get_mut(&publish.topic) else {
            return false;
        };
        // The undo of a tombstone needs the memory of the entry again.
        updates.has_reservation |= updates.has_entry;
        if updates.newest.is_none() && updates.ahead.before.is_none() {
            updates.ahead.before = Some(match self.entries.get(&publish.topic[..]) {
                Some(entry) => entry
                    .pack(&mut self.packer)
                    .map_or_else(|| Undo::Copy(entry.offset()), Undo::Write),
                None => Undo::Write(message.cleared()),
            });
        }
        updates.ahead.last = Some(ticket);
        publish
            .written_ahead
            .replace(updates.ahead.corrections)
            .is_none()
    }

    /// As [`Retained::handle_appended`], but `None` if early writes have left nothing to append.
    /// `is_written` says that this message's own is committed.
    pub fn handle_committed(
        &mut self,
        (ticket, is_written): (Ticket, bool),
        position: (PartitionName, i64),
        message: PackedMessage,
    ) -> Option<PackedMessage> {
        let newest = self.handle_appended(ticket, position, message);
        if let Some(updates) = self.updates.get_mut(newest.topic())
            && let Some(last) = updates.ahead.last
        {
            let own = self
                .tickets
                .get_mut(&ticket)
                .and_then(|one| one.written_ahead.take());
            // One without an outcome is checked when it has one.
            let is_last_right = updates
                .newest
                .as_ref()
                .is_some_and(|newest| newest.0 == last)
                || self
                    .tickets
                    .get(&last)
                    .is_some_and(|one| one.written_ahead.is_some());
            if own == Some(updates.ahead.corrections) && is_written && is_last_right {
                return None;
            }
            updates.ahead.handle_overwritten();
        }
        Some(newest)
    }

    /// What has to be appended before a ticket is finished; then [`Retained::handle_undoing`].
    #[must_use]
    pub fn undo(&self, ticket: Ticket) -> Option<Undo> {
        let publish = self
            .tickets
            .get(&ticket)
            .filter(|one| one.written_ahead.is_some())?;
        let updates = self.updates.get(&publish.topic)?;
        match &updates.newest {
            Some((.., newest)) => Some(Undo::Write(newest.clone())),
            None => updates.ahead.before.clone(),
        }
    }

    /// The result of [`Retained::undo`] is being appended, after all early writes of its topic.
    pub fn handle_undoing(&mut self, ticket: Ticket) {
        if let Some(publish) = self.tickets.get(&ticket)
            && let Some(updates) = self.updates.get_mut(&publish.topic)
        {
            updates.ahead.handle_overwritten();
        }
    }
}
