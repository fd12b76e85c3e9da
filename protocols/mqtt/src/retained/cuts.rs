//! The retained state at the [cut](crate::live::CutId) of a subscription.
//!
//! It consists of the index at the moment when its shard learns of the cut, and of the unfinished
//! publishes from before the cut. With live delivery these count from their acceptance. Otherwise
//! the subscription waits for their commit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mqtt_mapping::packed::PackedMessage;
use mqtt_wire::filter_set::FilterSet;

use super::snapshot::Origin;
use super::{Retained, Snapshot, Ticket, text};
use crate::live::CutId;

/// A retained value that takes effect before its commit.
#[derive(Debug)]
pub struct AcceptedValue {
    /// Counts such values across all shards, so a reaction has a higher number than its cause.
    pub number: u64,
    /// The message.
    pub message: PackedMessage,
}

/// How far an unfinished publish is.
#[derive(Debug)]
pub(super) enum Effect {
    /// It takes effect if it is committed.
    Pending,
    /// It has taken effect before its commit.
    Accepted(AcceptedValue),
    /// It is committed in its partition.
    Committed,
}

/// A snapshot that is being completed.
#[derive(Debug)]
pub(super) struct OpenCut {
    filters: Arc<FilterSet>,
    /// `None` if it cannot be exact. It is then taken when the earlier publishes have finished, and
    /// may show a later value.
    snapshot: Option<Snapshot>,
    /// The earlier publishes that have not finished.
    unfinished: BTreeSet<Ticket>,
    /// Those of them with [`Effect::Pending`].
    pending: BTreeSet<Ticket>,
}

pub(super) type OpenCuts = BTreeMap<CutId, OpenCut>;

impl OpenCut {
    fn add_publish(&mut self, ticket: Ticket, effect: &Effect) {
        self.unfinished.insert(ticket);
        match effect {
            Effect::Pending => {
                self.pending.insert(ticket);
            }
            Effect::Accepted(value) => {
                self.pending.remove(&ticket);
                self.add_value(ticket, Some(value.number), &value.message);
            }
            Effect::Committed => {}
        }
    }

    fn add_value(&mut self, ticket: Ticket, number: Option<u64>, message: &PackedMessage) {
        self.snapshot
            .take_if(|snapshot| !snapshot.insert(Origin { ticket, number }, message));
    }
}

impl Retained {
    /// The shard has learned of a cut, and of no publish after it.
    pub fn open_cut(&mut self, id: CutId, filters: Arc<FilterSet>) {
        let mut cut = OpenCut {
            filters,
            snapshot: Some(self.snapshot()),
            unfinished: BTreeSet::new(),
            pending: BTreeSet::new(),
        };
        for (ticket, number, message) in self.unstored_after_writes(&cut.filters) {
            cut.add_value(ticket, Some(number), &message);
        }
        for (ticket, publish) in self.tickets.entries() {
            let Some(effect) = &publish.effect else {
                continue;
            };
            if !cut.filters.matches(text(&publish.topic)) {
                continue;
            }
            if let Some(updates) = self.updates.get(&publish.topic)
                && let Some((newest_ticket, _, message)) = &updates.newest
            {
                cut.add_value(*newest_ticket, updates.newest_number, message);
            }
            cut.add_publish(*ticket, effect);
        }
        self.cuts.insert(id, cut);
    }

    /// An admitted publish has joined a batch that follows `last_cut`. With `value` it takes
    /// effect now. After a transform or a schema, a second call supplies that.
    pub fn handle_accepted(
        &mut self,
        ticket: Ticket,
        last_cut: CutId,
        value: Option<AcceptedValue>,
    ) {
        let Some(publish) = self.tickets.get_mut(&ticket) else {
            return;
        };
        let effect = publish
            .effect
            .insert(value.map_or(Effect::Pending, Effect::Accepted));
        for (_, cut) in self.cuts.range_mut(last_cut + 1..) {
            if cut.filters.matches(text(&publish.topic)) {
                cut.add_publish(ticket, effect);
            }
        }
    }

    pub(super) fn accepted_value(&self, ticket: Ticket) -> Option<&AcceptedValue> {
        match self.tickets.get(&ticket)?.effect.as_ref()? {
            Effect::Accepted(value) => Some(value),
            Effect::Pending | Effect::Committed => None,
        }
    }

    /// A publish is committed. `message` is absent if a later one has been committed already.
    pub(super) fn commit_in_cuts(&mut self, ticket: Ticket, message: Option<&PackedMessage>) {
        if let Some(publish) = self.tickets.get_mut(&ticket) {
            publish.effect = Some(Effect::Committed);
        }
        for cut in self.cuts.values_mut() {
            if cut.pending.remove(&ticket)
                && let Some(message) = message
            {
                cut.add_value(ticket, None, message);
            }
        }
    }

    /// A publish has finished. `was_undone` if it has failed after its early write.
    pub(super) fn finish_in_cuts(&mut self, ticket: Ticket, was_undone: bool) {
        for cut in self.cuts.values_mut() {
            cut.unfinished.remove(&ticket);
            if cut.pending.remove(&ticket) && was_undone {
                cut.snapshot = None;
            }
        }
    }

    /// The log has been loaded. No publish was possible before that, so all cuts have this state.
    pub fn handle_loaded(&mut self) {
        for (id, cut) in std::mem::take(&mut self.cuts) {
            self.open_cut(id, cut.filters);
        }
    }

    /// Whether a cut has its state, given that all shards have reported their earlier publishes. It
    /// does not wait for a stalled disk to decide on a publish that a transform has not let pass.
    #[must_use]
    pub fn is_complete(&self, id: CutId, is_stalled: bool) -> bool {
        self.cuts.get(&id).is_none_or(|cut| match cut.snapshot {
            Some(_) => cut.pending.is_empty() || is_stalled,
            None => cut.unfinished.is_empty(),
        })
    }

    /// Ends a cut, and returns its state; `None` if the index did not exist at the cut.
    pub fn close_cut(&mut self, id: CutId) -> Option<Snapshot> {
        let cut = self.cuts.remove(&id)?;
        Some(cut.snapshot.unwrap_or_else(|| self.snapshot()))
    }
}
