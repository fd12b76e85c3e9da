//! A lane whose destination changes: the name of its target, or the centre.
//!
//! Progress belongs to a destination. A lane that returns to one continues where it stopped, and a
//! target with a new name gets all stored records. A new cluster may be a copy of the old one, so
//! there the receipts decide what is missing.
//!
//! Invariants        1. the destination that is left is stored, with the receipts, before the
//!                      progress of the next one. 2. the one that is resumed stays stored, so a
//!                      crash between the two writes loses neither.

use std::ops::Range;

use mirror_policy::limits::DESTINATIONS_MAX;
use mirror_policy::time::Now;
use mirror_state::progress::{Destination, Progress, Receipts, Target};

use super::{Batch, Inheritance, Lane};
use crate::outcomes::Outcome;

/// What a change of the destination has done.
#[derive(Debug)]
pub(crate) struct Switch {
    pub(crate) is_return: bool,
    /// The offsets that went elsewhere, and are sent again.
    pub(crate) resent: Range<i64>,
}

impl Lane {
    /// Follows the configured name of the target, at the start.
    pub(crate) fn follow_target(&mut self, now: &Now) -> Option<Switch> {
        let is_changed = match &self.progress.target {
            Some(target) => target.topic != self.target_topic,
            None => !self.receipts.earlier.is_empty(),
        };
        // The dead letters of a retry go to whichever target is configured.
        let switch = (is_changed && !self.key.source.is_retry())
            .then(|| self.switch(now, self.earlier(None).cloned()));
        let cluster_id = self
            .progress
            .target
            .as_ref()
            .map(|one| one.cluster_id.as_str());
        let mut earlier = self.receipts.earlier.iter();
        let topic = &self.target_topic;
        self.must_identify_centre =
            earlier.any(|one| one.is(None, topic) && !one.is(cluster_id, topic));
        switch
    }

    /// Whether the progress is of another cluster.
    pub(crate) fn has_left(&self, cluster_id: &str) -> bool {
        let target = self.progress.target.as_ref();
        target.is_some_and(|one| one.cluster_id != cluster_id)
    }

    /// The latest destination with the configured name, in the given cluster or in any.
    pub(crate) fn earlier(&self, cluster_id: Option<&str>) -> Option<&Destination> {
        let mut earlier = self.receipts.earlier.iter();
        earlier.rfind(|one| one.is(cluster_id, &self.target_topic))
    }

    /// Whether a result is outstanding that belongs to the present destination.
    pub(crate) fn awaits_result(&self) -> bool {
        self.outstanding() > 0
            || self.is_asking
            || self.reading.is_some()
            || self.dead_letter.is_some()
            || self.is_writing()
            || (self.receipt_state.check.as_ref()).is_some_and(|check| check.is_sent)
    }

    /// Adds the present destination to the earlier ones.
    pub(crate) fn remember_destination(&mut self) {
        let Some(target) = &self.progress.target else {
            return;
        };
        let mut earlier = std::mem::take(&mut self.receipts.earlier);
        let mut present = Destination {
            progress: Progress {
                shared_epoch: None,
                ..self.progress.clone()
            },
            receipts: Receipts {
                list: Vec::from_iter(self.receipts.newest()),
                ..self.receipts.clone()
            },
        };
        if self.has_reached_centre {
            present.mark_as_replaced();
        }
        if earlier.last() != Some(&present) {
            earlier.retain(|one| !one.is(Some(&target.cluster_id), &target.topic));
            if earlier.len() >= DESTINATIONS_MAX {
                let oldest = earlier
                    .iter()
                    .position(|one| !one.is(None, &self.target_topic));
                earlier.remove(oldest.unwrap_or(0));
            }
            earlier.reserve_exact(1);
            earlier.push(present);
            self.receipt_state.must_write = true;
        }
        self.receipts.earlier = earlier;
    }

    /// The progress is of this cluster from now on, although the target does not exist there yet.
    pub(crate) fn enter_centre(&mut self, now: &Now, cluster_id: &str) {
        if let Some(target) = self
            .progress
            .target
            .as_mut()
            .filter(|one| one.cluster_id != cluster_id)
        {
            cluster_id.clone_into(&mut target.cluster_id);
            // No topic has this id, so the partition is checked when the topic appears.
            target.topic_id.0 = [u8::MAX; 16];
            self.receipts.target = target.fingerprint();
            self.progress.producer = None;
            self.recut(now);
            self.enter_placing();
        }
    }

    /// Continues at the cursor in another partition of the same topic, under a new producer id.
    pub(crate) fn move_to_partition(&mut self, now: &Now, target: Target) {
        self.recut(now);
        self.move_receipts(target.fingerprint());
        self.progress.target = Some(target);
        self.progress.producer = None;
        self.progress.acknowledged_offset = None;
        self.receipt_state.absent_since = None;
        self.last_fault = None;
        self.enter_placing();
    }

    /// Continues at an earlier destination, or starts at a new one.
    pub(crate) fn switch(&mut self, now: &Now, earlier: Option<Destination>) -> Switch {
        self.remember_destination();
        let (is_return, left) = (earlier.is_some(), std::mem::take(&mut self.progress));
        let first_offset = self.first_wanted().min(left.cursor);
        let next = earlier.unwrap_or_else(|| Destination {
            progress: Progress::starting_at(first_offset),
            receipts: Receipts {
                first_offset,
                covered_offset: -1,
                ..Receipts::default()
            },
        });
        let resent = next.progress.cursor.max(self.log_start_offset)..left.next_offset();
        self.receipts = Receipts {
            leader_epoch: left.leader_epoch,
            earlier: std::mem::take(&mut self.receipts.earlier),
            ..next.receipts
        };
        self.progress = Progress {
            cursor: next.progress.cursor,
            target: next.progress.target,
            producer: next.progress.producer,
            shared_epoch: None,
            next_sequence: next.progress.next_sequence,
            acknowledged_offset: next.progress.acknowledged_offset,
            in_flight: next.progress.in_flight,
            ..left
        };
        self.restart(now);
        self.show_as_replay(&resent);
        // No deletion has listed these, and the record that announces them may be long in coming.
        self.outcomes
            .push((Outcome::Skipped, self.read_offset..self.log_start_offset));
        Switch { is_return, resent }
    }

    /// Whether the centre is known to have exactly the records below the cursor.
    pub(crate) fn is_drained(&self) -> bool {
        matches!(self.phase, super::Phase::Flowing)
            && self.batches.is_empty()
            && !self.awaits_result()
    }

    /// Keeps only the cursor and the counters, for the lanes that take this one's place.
    pub(crate) fn leave_target(&mut self, now: &Now) {
        assert!(self.is_drained(), "a batch would be sent twice");
        self.progress = Progress {
            lanes: 0,
            target: None,
            producer: None,
            shared_epoch: None,
            next_sequence: 0,
            acknowledged_offset: None,
            ..std::mem::take(&mut self.progress)
        };
        self.receipts = Receipts {
            leader_epoch: self.progress.leader_epoch,
            first_offset: self.receipts.first_offset,
            covered_offset: -1,
            ..Receipts::default()
        };
        self.restart(now);
    }

    /// Derives the state in memory from the progress again.
    fn restart(&mut self, now: &Now) {
        let version = self.touch();
        let intents = self.progress.in_flight.iter();
        self.batches = intents.map(|_| Batch::inherited(version)).collect();
        self.read_offset = self.progress.next_offset();
        self.durability.rewind(self.progress.cursor);
        self.linger_until = self.has_unread().then_some(now.monotonic);
        self.adaptations.clear_batch_limit();
        (self.must_recut, self.checks) = (false, 0);
        (self.retry_at, self.last_fault) = (None, None);
        let others_end = self.inheritance.others_end;
        self.inheritance = Inheritance::default();
        self.inheritance.others_end = others_end;
        self.take_over(self.own_offset, self.high_watermark, None);
        let state = &mut self.receipt_state;
        (state.confirmed_on, state.check, state.absent_since) = (None, None, None);
        self.rewind_receipts();
        self.forget_losses();
        self.enter_placing();
        self.write_soon(now);
    }
}
