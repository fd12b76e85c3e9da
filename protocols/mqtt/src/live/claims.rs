//! The batches whose records a subscriber must not take from the log again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use kafka_lite::order::CollectByInsert;
use mqtt_mapping::partition::PartitionName;

use super::ticket::{Fingerprint, MessageId, Outcome, Ticket, first_id};
use crate::gaps::Gap;
use crate::limits::{LIVE_IDLE_CAPACITY, LIVE_UNKNOWN_BATCHES_MAX};

/// What the claims say about a record.
pub(super) enum Claim {
    /// It is in no claimed batch with known offsets.
    None,
    /// A claimed batch that is still in flight may hold it.
    Undecided,
    /// It is claimed, and still has to be sent.
    Unsent(MessageId),
    /// It was sent, or is not for this subscriber.
    Done(MessageId),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Claims {
    /// Those that had no outcome when they were last examined.
    open: VecDeque<Arc<Ticket>>,
    /// By partition and end offset, until the subscriber's cursor passes them.
    stored: BTreeMap<(PartitionName, i64), Arc<Ticket>>,
    unknown: VecDeque<Arc<Ticket>>,
    /// Messages of `open` and `stored`.
    unsent: BTreeSet<MessageId>,
}

impl Claims {
    /// Claims a batch, perhaps except for one more of its messages.
    pub(super) fn add(&mut self, ticket: &Arc<Ticket>, unsent: Option<MessageId>) {
        if ticket.outcome() == Some(&Outcome::Absent) {
            return;
        }
        self.unsent.extend(unsent);
        if !self
            .open
            .back()
            .is_some_and(|last| Arc::ptr_eq(last, ticket))
        {
            self.open.push_back(Arc::clone(ticket));
        }
        // On a full disk no record is read, so nothing else would remove the refused batches.
        while self.open.front().is_some_and(|it| it.outcome().is_some()) {
            self.examine_first();
        }
    }

    pub(super) fn handle_done(&mut self, id: MessageId) {
        self.unsent.remove(&id);
    }

    pub(super) fn is_unsent(&self, id: MessageId) -> bool {
        self.unsent.contains(&id)
    }

    /// Gives up the claim of a batch.
    pub(super) fn remove(&mut self, ticket: &Arc<Ticket>) {
        self.open.retain(|it| !Arc::ptr_eq(it, ticket));
        if let Some(Outcome::Stored { offsets, .. }) = ticket.outcome() {
            self.stored.remove(&(ticket.name, offsets.end));
        }
        self.forget_unsent(ticket);
    }

    /// The id of the first message of each claimed batch.
    pub(super) fn first_ids(&self) -> BTreeSet<MessageId> {
        let tickets = self.open.iter().chain(self.stored.values());
        tickets.map(|it| it.ids().start).collect_by_insert()
    }

    /// The claimed batch of a message.
    pub(super) fn ticket_of(&self, id: MessageId) -> Option<&Arc<Ticket>> {
        let mut tickets = self.open.iter().chain(self.stored.values());
        tickets.find(|ticket| ticket.ids().contains(&id))
    }

    /// The claimed batches that have an unsent message.
    pub(super) fn unfinished(&self) -> impl Iterator<Item = &Ticket> {
        let tickets = self
            .open
            .iter()
            .chain(self.stored.values())
            .map(Arc::as_ref);
        tickets.filter(|ticket| self.unsent.range(ticket.ids()).next().is_some())
    }

    /// The messages at these places of the send window have to be sent again.
    pub(super) fn handle_unacknowledged(&mut self, places: &[(PartitionName, i64)]) {
        self.examine_all();
        let claimed = self.first_ids();
        for &(name, offset) in places {
            let id = match name {
                PartitionName::LIVE => Some(offset).filter(|id| claimed.contains(&first_id(*id))),
                _ => self.id_at(name, offset),
            };
            self.unsent.extend(id);
        }
        // Nothing says which of their messages were acknowledged.
        self.unknown.clear();
    }

    pub(super) fn find(&mut self, name: PartitionName, offset: i64) -> Claim {
        let found = self.id_at(name, offset).or_else(|| {
            self.examine_all();
            self.id_at(name, offset)
        });
        let may_hold = |ticket: &Arc<Ticket>| ticket.name == name && ticket.offset_min <= offset;
        match found {
            Some(id) if self.unsent.contains(&id) => Claim::Unsent(id),
            Some(id) => Claim::Done(id),
            None if self.open.iter().any(may_hold) => Claim::Undecided,
            None => Claim::None,
        }
    }

    /// The end of the batch that holds a record, if none of its messages is unsent.
    pub(super) fn finished_end(&mut self, name: PartitionName, offset: i64) -> Option<i64> {
        if !matches!(self.find(name, offset), Claim::Done(_)) {
            return None;
        }
        let (&(_, end), ticket) = self.stored.range((name, offset + 1)..).next()?;
        self.unsent
            .range(ticket.ids())
            .next()
            .is_none()
            .then_some(end)
    }

    /// The records that get [`Claim::Done`].
    pub(super) fn finished(&mut self) -> Vec<Gap> {
        self.examine_all();
        let mut gaps: Vec<Gap> = Vec::new();
        for (&(name, _), ticket) in &self.stored {
            let Some(Outcome::Stored { offsets, .. }) = ticket.outcome() else {
                continue;
            };
            let is_done =
                |offset: &i64| ticket.id_at(*offset).is_some_and(|id| !self.is_unsent(id));
            for offset in offsets.clone().filter(is_done) {
                match gaps.last_mut() {
                    Some(last) if last.name == name && last.offsets.end == offset => {
                        last.offsets.end += 1
                    }
                    Some(_) | None => gaps.push(Gap {
                        name,
                        offsets: offset..offset + 1,
                    }),
                }
            }
        }
        gaps
    }

    /// Whether a record is a message of a claimed batch with an unknown outcome.
    pub(super) fn recognises(&self, fingerprint: impl FnOnce() -> Fingerprint) -> bool {
        if self.unknown.is_empty() {
            return false;
        }
        let wanted = fingerprint();
        let mut outcomes = self.unknown.iter().filter_map(|ticket| ticket.outcome());
        outcomes.any(|outcome| matches!(outcome, Outcome::Unknown(all) if all.contains(&wanted)))
    }

    /// Forgets the batches below a cursor.
    pub(super) fn handle_passed(&mut self, name: PartitionName, cursor: i64) {
        while let Some((&key, _)) = self.stored.range((name, i64::MIN)..=(name, cursor)).next()
            && let Some(ticket) = self.stored.remove(&key)
        {
            self.forget_unsent(&ticket);
        }
        if self.open.is_empty() && self.stored.is_empty() {
            debug_assert!(self.unsent.is_empty(), "each belongs to a claimed batch");
            self.open.shrink_to(LIVE_IDLE_CAPACITY);
            // An emptied tree keeps its root node.
            self.stored.clear();
            self.unsent.clear();
        }
    }

    /// Whether all batches have an outcome, and `is_passed` holds for the ends of the stored ones.
    pub(super) fn are_passed(&mut self, is_passed: impl Fn(PartitionName, i64) -> bool) -> bool {
        self.examine_all();
        self.open.is_empty() && self.stored.keys().all(|&(name, end)| is_passed(name, end))
    }

    /// No further batch will be claimed for some time.
    pub(super) fn shrink(&mut self) {
        self.examine_all();
        self.open.shrink_to_fit();
    }

    /// An open ticket is counted by its publisher.
    pub(super) fn size_bytes(&self) -> usize {
        self.open.len() * size_of::<Arc<Ticket>>()
            + self.stored.len() * size_of::<Ticket>()
            + self.unsent.len() * 2 * size_of::<MessageId>()
    }

    fn id_at(&self, name: PartitionName, offset: i64) -> Option<MessageId> {
        let mut above = self.stored.range((name, offset + 1)..=(name, i64::MAX));
        above.next()?.1.id_at(offset)
    }

    fn examine_all(&mut self) {
        for _ in 0..self.open.len() {
            self.examine_first();
        }
    }

    /// Files the first open ticket by its outcome, or moves it to the end.
    fn examine_first(&mut self) {
        let Some(ticket) = self.open.pop_front() else {
            return;
        };
        match ticket.outcome() {
            None => self.open.push_back(ticket),
            Some(Outcome::Stored { offsets, .. }) => {
                let key = (ticket.name, offsets.end);
                self.stored.insert(key, ticket);
            }
            Some(Outcome::Absent) => self.forget_unsent(&ticket),
            Some(Outcome::Unknown(_)) => {
                self.forget_unsent(&ticket);
                // The first ones of an outage are those that may have reached the old leader.
                let is_older =
                    |it: &Arc<Ticket>| (it.name, it.offset_min) != (ticket.name, ticket.offset_min);
                if self.unknown.len() >= LIVE_UNKNOWN_BATCHES_MAX {
                    let Some(position) = self.unknown.iter().position(is_older) else {
                        return;
                    };
                    self.unknown.remove(position);
                }
                self.unknown.push_back(ticket);
            }
        }
    }

    fn forget_unsent(&mut self, ticket: &Ticket) {
        while let Some(&id) = self.unsent.range(ticket.ids()).next() {
            self.unsent.remove(&id);
        }
    }
}
