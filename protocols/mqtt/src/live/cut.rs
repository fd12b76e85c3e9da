//! The point at which a subscription starts, as publishers and the subscriber see it.
//!
//! Cuts are numbered across all shards. A shard learns of all cuts before it accepts a message or
//! ends a batch, and each batch carries the last number that its shard knew. So every batch is
//! either before or after a cut, and a reaction is never before its cause.
//!
//! The log has no such point, because shards append independently. A subscription starts at or
//! below its first later batch in each partition, and skips the earlier batches above that.

use std::collections::BTreeMap;
use std::sync::Arc;

use mqtt_mapping::partition::PartitionName;
use mqtt_wire::filter_index::FilterIndex;

use super::{LiveQueue, Outcome, Ticket};

/// The number of a cut. A later cut has a higher one.
pub type CutId = u64;

/// A batch that was in flight at a cut, with a message for its filters.
#[derive(Clone, Debug)]
pub struct EarlierBatch {
    /// Its ticket.
    pub ticket: Arc<Ticket>,
    /// The topic of each message; `None` while a transform may still change it.
    pub topics: Vec<Option<Box<str>>>,
}

/// What the publishers know about the batches around a cut.
#[derive(Debug, Default)]
pub struct Boundary {
    /// The batches from before the cut that had no outcome at the cut.
    pub earlier: Vec<EarlierBatch>,
    /// The batches from after the cut that are in flight, or queued for the subscriber.
    pub later: Vec<Arc<Ticket>>,
    /// The lowest offset of the stored batches from after the cut.
    first_offsets: BTreeMap<PartitionName, i64>,
}

impl Boundary {
    /// Adds the part of another shard.
    pub fn merge(&mut self, other: Self) {
        self.earlier.extend(other.earlier);
        self.later.extend(other.later);
        for (name, offset) in other.first_offsets {
            lower(&mut self.first_offsets, name, offset);
        }
    }

    /// Whether no batch without an outcome can be stored below `ends`. These are high watermarks
    /// from between the cut and the publishers' reports.
    #[must_use]
    pub fn is_decided(&self, ends: &BTreeMap<PartitionName, i64>) -> bool {
        self.later.iter().all(|ticket| {
            let is_above = ends
                .get(&ticket.name)
                .is_some_and(|end| *end <= ticket.offset_min);
            is_above || ticket.outcome().is_some()
        })
    }

    /// The offsets at which the subscription starts, once [`Self::is_decided`] holds.
    #[must_use]
    pub fn starts(&self, mut ends: BTreeMap<PartitionName, i64>) -> BTreeMap<PartitionName, i64> {
        for (name, offset) in &self.first_offsets {
            lower(&mut ends, *name, *offset);
        }
        for ticket in &self.later {
            if let Some(Outcome::Stored { offsets, .. }) = ticket.outcome() {
                lower(&mut ends, ticket.name, offsets.start);
            }
        }
        ends
    }
}

fn lower(offsets: &mut BTreeMap<PartitionName, i64>, name: PartitionName, offset: i64) {
    let lowest = offsets.entry(name).or_insert(offset);
    *lowest = offset.min(*lowest);
}

/// The cuts whose subscribers have not asked a publisher's shard for their [`Boundary`] yet.
#[derive(Debug, Default)]
pub struct OpenCuts {
    cuts: BTreeMap<CutId, OpenCut>,
    by_filter: FilterIndex<CutId>,
}

#[derive(Debug)]
struct OpenCut {
    filters: Arc<[Arc<str>]>,
    boundary: Boundary,
}

impl OpenCuts {
    /// The shard has learned of a cut.
    pub fn open(&mut self, id: CutId, filters: Arc<[Arc<str>]>, earlier: Vec<EarlierBatch>) {
        for filter in &*filters {
            self.by_filter.insert(filter, id);
        }
        let boundary = Boundary {
            earlier,
            ..Boundary::default()
        };
        self.cuts.insert(id, OpenCut { filters, boundary });
    }

    /// The open cuts that precede a batch with these topics, and match one of them.
    pub fn preceding<'a>(
        &self,
        last_cut: CutId,
        topics: impl Iterator<Item = &'a str>,
    ) -> Vec<CutId> {
        let mut found = Vec::new();
        if self.cuts.range(..=last_cut).next().is_none() {
            return found;
        }
        for topic in topics {
            self.by_filter.visit(topic, &mut |ids| {
                found.extend(ids.iter().filter(|id| **id <= last_cut));
            });
            found.sort_unstable();
            found.dedup();
        }
        found
    }

    /// A batch that these cuts [precede](Self::preceding) is committed.
    pub fn handle_stored(&mut self, cuts: &[CutId], name: PartitionName, base_offset: i64) {
        for id in cuts {
            if let Some(cut) = self.cuts.get_mut(id) {
                lower(&mut cut.boundary.first_offsets, name, base_offset);
            }
        }
    }

    /// Ends a cut. The caller adds the batches in flight. `next` are the further open cuts of its
    /// subscriber: they share its cursors, which must not start above their messages.
    pub fn close(&mut self, id: CutId, next: &[CutId]) -> Boundary {
        let Some(OpenCut {
            filters,
            mut boundary,
        }) = self.cuts.remove(&id)
        else {
            return Boundary::default();
        };
        for filter in &*filters {
            self.by_filter.remove(filter, id);
        }
        for cut in next.iter().filter_map(|id| self.cuts.get(id)) {
            for (name, offset) in &cut.boundary.first_offsets {
                lower(&mut boundary.first_offsets, *name, *offset);
            }
        }
        boundary
    }
}

impl<M> LiveQueue<M> {
    /// Keeps a new subscription from getting the batches from before its cut, whose announcements
    /// have been offered. `is_due` says whether an older subscription matches a topic.
    pub fn handle_earlier_batches(
        &mut self,
        batches: &[EarlierBatch],
        is_due: impl Fn(Option<&str>) -> bool,
    ) {
        let claimed = self.claims.first_ids();
        for EarlierBatch { ticket, topics } in batches {
            if claimed.contains(&ticket.ids().start) {
                continue;
            }
            self.claims.add(ticket, None);
            for (id, topic) in ticket.ids().zip(topics) {
                if is_due(topic.as_deref()) {
                    self.claims.add(ticket, Some(id));
                }
            }
        }
    }

    /// The first queued batch after a cut, in each partition of `ends`. It may match only older
    /// filters, and still has to follow the retained messages. Waiting for the outcomes of further
    /// batches would cost each SUBSCRIBE of a burst a flush.
    #[must_use]
    pub fn first_batches_after(
        &self,
        cut: CutId,
        ends: &BTreeMap<PartitionName, i64>,
    ) -> Vec<Arc<Ticket>> {
        let mut first_batches = BTreeMap::new();
        for entry in &self.entries {
            let ticket = &entry.message.ticket;
            if ticket.last_cut >= cut && ends.contains_key(&ticket.name) {
                first_batches.entry(ticket.name).or_insert(ticket);
            }
        }
        first_batches.into_values().cloned().collect()
    }

    /// Holds back the messages from after a cut, until its retained messages have been sent.
    pub const fn hold_from(&mut self, cut: Option<CutId>) {
        self.held_from = cut;
    }

    pub(super) fn is_held(&self, ticket: &Ticket) -> bool {
        self.held_from.is_some_and(|cut| ticket.last_cut >= cut)
    }

    /// The batches of the unsent messages that are not held, and so precede the retained messages.
    pub fn unsent_batches(&self) -> impl Iterator<Item = &Ticket> {
        self.claims
            .unfinished()
            .filter(|ticket| !self.is_held(ticket))
    }
}
