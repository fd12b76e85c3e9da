//! Announcements that follow the append of their batch, when the subscriber may have read it.
//!
//! A transform has changed the topic, or the subscriber has returned while the disk stalls.

use std::collections::BTreeSet;
use std::sync::Arc;

use kafka_lite::order::CollectByInsert;
use mqtt_mapping::partition::PartitionName;

use super::{Announcement, Fate, Interest, LiveQueue, MessageId, Mode, Ticket};
use crate::gaps::Gap;

/// The highest offset that a subscriber has read without a claim, sorted by partition.
#[derive(Debug, Default)]
pub(super) struct UnclaimedReads(Vec<(PartitionName, i64)>);

impl UnclaimedReads {
    pub(super) fn insert(&mut self, name: PartitionName, offset: i64) {
        let index = self.0.partition_point(|(other, _)| *other < name);
        match self.0.get_mut(index) {
            Some((other, highest)) if *other == name => *highest = offset.max(*highest),
            Some(_) | None => {
                self.0.reserve_exact(1);
                self.0.insert(index, (name, offset));
            }
        }
    }

    /// Whether one of these records may belong to a batch.
    fn may_overlap(&self, ticket: &Ticket) -> bool {
        let index = self.0.partition_point(|(name, _)| *name < ticket.name);
        let read = self.0.get(index);
        read.is_some_and(|&(name, offset)| name == ticket.name && offset >= ticket.offset_min)
    }
}

impl<M> LiveQueue<M> {
    /// The message takes the place of its first announcement, if the subscriber has that.
    pub(super) fn handle_renamed(
        &mut self,
        now_ms: u64,
        message: &Arc<Announcement<M>>,
        interest: Interest,
    ) {
        let position = self.position(message.id());
        if interest == Interest::None {
            if let Some(position) = position {
                self.remove(position);
            }
            // The batch has no other message, so no read would ever end its claim.
            if self.claims.is_unsent(message.id()) {
                self.claims.remove(&message.ticket);
            }
        } else if let Some(entry) = position.and_then(|it| self.entries.get_mut(it)) {
            self.entry_bytes = self.entry_bytes + message.size_bytes - entry.message.size_bytes;
            entry.message = Arc::clone(message);
            entry.interest = interest;
        } else if self.unclaimed.may_overlap(&message.ticket) {
            self.push(now_ms, message, Interest::Committed);
        } else {
            self.push(now_ms, message, interest);
        }
    }

    /// Takes the batches in flight during a catch-up, which then need not wait for their outcomes.
    /// `messages` are those of them that the subscriber may want, in order. It may have some
    /// already. The outcome of each batch of which it has read a record must be known.
    pub fn handle_missed(
        &mut self,
        now_ms: u64,
        tickets: &[Arc<Ticket>],
        messages: &[Arc<Announcement<M>>],
        interest: impl Fn(&Announcement<M>) -> Interest,
    ) {
        if self.mode != Mode::CatchingUp {
            return;
        }
        let claimed = self.claims.first_ids();
        let is_claimed = |ticket: &Ticket| claimed.contains(&ticket.ids().start);
        let ids = self.entries.iter().map(|it| it.message.id());
        let queued: BTreeSet<MessageId> = ids.collect_by_insert();
        let queued_count = self.entries.len();
        for message in messages {
            let is_unsent = !is_claimed(&message.ticket) || self.claims.is_unsent(message.id());
            let has_failed = matches!(message.fate(), Fate::Absent | Fate::Unknown);
            if is_unsent && !has_failed && !queued.contains(&message.id()) {
                self.push(now_ms, message, interest(message));
            }
        }
        self.entries.rotate_left(queued_count);
        for ticket in tickets.iter().filter(|it| !is_claimed(it)) {
            self.claims.add(ticket, None);
        }
    }

    /// The committed records that a [successor](Self::successor) will skip.
    pub fn gaps(&mut self) -> Vec<Gap> {
        self.claims.finished()
    }

    /// The queue for the session's next connection, which skips the messages that the client has
    /// got on this one, except for those at the `unacknowledged` places of its send window.
    #[must_use]
    pub fn successor(&self, unacknowledged: &[(PartitionName, i64)]) -> Self {
        let mut claims = self.claims.clone();
        claims.handle_unacknowledged(unacknowledged);
        Self {
            claims,
            ..Self::default()
        }
    }
}
