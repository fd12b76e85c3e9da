//! A lane after a refusal, a lost connection or a start: what has landed, what is sent again, what
//! is put aside.
//!
//! Invariants        1. a decision is taken only when nothing is outstanding. 2. what is cut anew
//!                   keeps its place in the order.

use std::collections::BTreeSet;

use kafka_lite::partitioner::murmur2;
use mirror_policy::limits::{FIRST_EPOCHS, REPLICATION_TIME, TAIL_CHECKS_MAX};
use mirror_policy::time::Now;
use mirror_policy::{planted, sequence};
use mirror_state::origin::Site;
use mirror_state::progress::Producer;

use super::sending::is_old;
use super::{Batch, BatchState, Lane, Phase};
use crate::tail::Tail;

impl Lane {
    /// Looks for target and tail anew.
    pub(crate) fn enter_placing(&mut self) {
        self.phase = Phase::Placing;
        self.is_proven = false;
        self.is_asking = false;
    }

    /// A connection is gone. While nobody was connected the centre may have forgotten the producer:
    /// what it had taken and not acknowledged it would take again.
    pub(crate) fn handle_disconnected(&mut self) {
        self.is_proven = false;
        for batch in &mut self.batches {
            // A tail check has left it to the leader to recognise the resend.
            batch.may_have_left |= batch.appended_at.is_some();
        }
        let is_flowing = matches!(self.phase, Phase::Flowing);
        if is_flowing && self.outstanding() == 0 && self.needs_check() {
            self.enter_placing();
        }
    }

    /// Whether a tail check comes before anything is sent.
    pub(crate) fn needs_check(&self) -> bool {
        let is_open =
            |batch: &Batch| batch.may_have_left && batch.state != BatchState::Acknowledged;
        self.must_recut || self.batches.iter().any(is_open)
    }

    /// Starts a tail check.
    pub(crate) fn begin_check(&mut self, now: &Now) {
        // After a refusal (`checks`) the leader has shown that it does not recognise the resend.
        let must_scan = self.may_be_forgotten(now) || self.must_recut || self.checks > 0;
        self.is_proven = false;
        self.phase = Phase::Checking(match self.has_overtaken() {
            true => Tail::of_records(&self.progress),
            false => Tail::new(must_scan, self.has_replacement()),
        });
    }

    /// Whether the leader may forget the producer before a resend arrives.
    pub(crate) fn may_be_forgotten(&self, now: &Now) -> bool {
        let mut intents = self.progress.in_flight.iter();
        self.adaptations.forgets_producers() || intents.any(|intent| is_old(now, intent))
    }

    /// Precedes a resend after a refusal. Below `min.insync.replicas`, a leader keeps an appended
    /// batch above its high watermark for any length of time, and may forget the producer
    /// meanwhile. So an earlier tail check says nothing about a batch in doubt.
    pub(crate) fn repeat_check_if_in_doubt(&mut self, now: &Now) {
        if !self.may_be_forgotten(now) {
            return;
        }
        for batch in &mut self.batches {
            batch.may_have_left |= batch.is_in_doubt;
        }
        if self.is_in_doubt() && self.outstanding() == 0 {
            self.enter_placing();
        }
    }

    /// Whether the centre may have, or still get, a batch in flight.
    pub(crate) fn is_in_doubt(&self) -> bool {
        let is_sent =
            |batch: &Batch| matches!(batch.state, BatchState::Sent | BatchState::Acknowledged);
        self.batches
            .iter()
            .any(|batch| batch.is_in_doubt || is_sent(batch))
    }

    /// The batches in flight cannot be sent as they are, and their sequences may be taken: after a
    /// tail check what has not landed is cut anew under a new producer id.
    pub(crate) fn recut_after_check(&mut self) {
        self.must_recut = true;
        if matches!(self.phase, Phase::Flowing) {
            self.enter_placing();
        }
    }

    /// Whether a later batch stands at the target and an earlier one does not, as far as is known.
    pub(crate) fn has_overtaken(&self) -> bool {
        let states = self.batches.iter().map(|batch| &batch.state);
        let mut behind = states.skip_while(|state| **state == BatchState::Acknowledged);
        behind.any(|state| *state == BatchState::Acknowledged)
    }

    /// Everything that failed is to be sent again.
    pub(crate) fn forgive(&mut self) {
        for batch in &mut self.batches {
            if batch.state != BatchState::Acknowledged {
                batch.state = BatchState::Waiting;
            }
        }
    }

    /// Gives up the intents that have not landed; they are cut anew from the cursor on.
    pub(crate) fn recut(&mut self, now: &Now) {
        self.must_recut = false;
        self.forget_losses();
        self.note_abandoned_sequences();
        if let Some(first) = self.progress.in_flight.front() {
            self.progress.next_sequence = first.first_sequence;
            // A gap that the first one announces must be announced again.
            self.progress.cursor = first.gap_start.unwrap_or(first.first_offset);
            if let Some(start) = first.gap_start {
                let missing = u64::try_from(first.first_offset - start).unwrap_or(0);
                self.progress.missing_records =
                    self.progress.missing_records.saturating_sub(missing);
                self.progress.gaps = self.progress.gaps.saturating_sub(1);
            }
        }
        if !planted!(KeepsIntentsWithoutBatches) {
            self.progress.in_flight.clear();
        }
        self.batches.clear();
        self.read_offset = self.progress.cursor;
        self.linger_until = Some(now.monotonic);
        self.touch();
        self.write_soon(now);
    }

    /// Halves the batches up to the end of the first one, which holds an invalid record.
    pub(crate) fn halve_first(&mut self) {
        if let Some(first) = self.progress.in_flight.front() {
            let count = usize::try_from(first.records).unwrap_or(1);
            self.adaptations
                .limit_batches((count >> 1).max(1), first.end_offset);
        }
    }

    /// The refused batch is to be cut anew, or its only record is to be put aside: returns the last
    /// offset of its range, in which the others need no sending.
    pub(crate) fn give_up_first(&mut self) -> Option<i64> {
        let first = self.progress.in_flight.front_mut()?;
        self.must_recut = true;
        if first.records > 1 {
            return None;
        }
        // The record takes the gap that it announces along: that stays counted.
        first.gap_start = None;
        Some(first.end_offset.saturating_sub(1))
    }

    /// What has not landed goes on under a new producer id; its batches keep their ranges.
    pub(crate) fn renumber(&mut self) {
        self.progress.producer = None;
        for (batch, intent) in self.batches.iter_mut().zip(&self.progress.in_flight) {
            if batch.state != BatchState::Acknowledged {
                // Sequences are in the bytes.
                batch.bytes = None;
                batch.appended_at = None;
                batch.state = BatchState::Waiting;
                debug_assert!(intent.records > 0, "an intent has records");
            }
        }
        self.enter_placing();
    }

    /// The epoch at which a new producer id starts, if the centre has `given` this one.
    ///
    /// A restored centre hands out ids that are still in use. With equal epochs it would drop one
    /// producer's batch as a resend of the other's; with different ones it refuses one of them.
    /// An idempotent producer may raise its own epoch (KIP-360), so each picks one by hash.
    pub(crate) fn first_epoch(&self, now: &Now, site: &Site, given: i16) -> i16 {
        // Every batch of the previous id was refused: this centre may not allow a raised epoch.
        let is_refused = self.is_stuck() && self.progress.first_open_sequence() == 0;
        if is_refused || planted!(KeepsGivenEpoch) {
            return given;
        }
        let identity = [
            site.name().as_bytes(),
            &self.key.source.topic_id.0,
            &self.key.source.partition.to_be_bytes(),
            &self.key.lane.to_be_bytes(),
            &now.wall_ms.to_be_bytes(),
            &now.monotonic.as_nanos().to_be_bytes(),
        ];
        let step = i64::from(murmur2(&identity.concat())).rem_euclid(FIRST_EPOCHS) + 1;
        i16::try_from(i64::from(given) + step).unwrap_or(given)
    }

    /// Takes a new producer id: sequences begin at 0.
    pub(crate) fn handle_producer(&mut self, producer: Producer) {
        self.progress.producer = Some(producer);
        self.own_producer();
        self.checks = 0;
        let version = self.touch();
        let mut next = 0;
        for (batch, intent) in self.batches.iter_mut().zip(&mut self.progress.in_flight) {
            if batch.state != BatchState::Acknowledged {
                intent.first_sequence = next;
                next = sequence::advance(next, intent.records);
                batch.version = version;
            }
        }
        self.progress.next_sequence = next;
    }

    /// Whether refusals go on after tail checks: only a new identity helps.
    pub(crate) fn is_stuck(&self) -> bool {
        self.checks >= TAIL_CHECKS_MAX
    }

    /// Whether everything that was sent has landed.
    pub(crate) fn has_landed(&self) -> bool {
        self.batches.is_empty()
    }

    /// The leader has appended the producer's batches up to this sequence, and none above it.
    pub(crate) fn handle_appended(&mut self, now: &Now, last_sequence: i32) {
        for (batch, intent) in self.batches.iter_mut().zip(&self.progress.in_flight) {
            if sequence::is_before(last_sequence, intent.last_sequence()) {
                batch.appended_at = None;
            } else {
                batch.appended_at.get_or_insert(now.monotonic);
                batch.is_in_doubt = true;
            }
        }
        if self.batches.iter().any(|batch| batch.appended_at.is_some()) {
            self.forget_losses();
        }
    }

    /// These batches are below the target's high watermark; returns the records delivered by that.
    pub(crate) fn handle_landed(&mut self, now: &Now, found: &BTreeSet<i64>) -> u64 {
        for (batch, intent) in self.batches.iter_mut().zip(&self.progress.in_flight) {
            if found.contains(&intent.first_offset) {
                batch.state = BatchState::Acknowledged;
            }
        }
        self.pop_landed(now)
    }

    /// Whether a batch that the leader has appended may still appear below the high watermark.
    pub(crate) fn awaits_replication(&self, now: &Now) -> bool {
        let batches = self.batches.iter();
        let open = batches.filter(|batch| batch.state != BatchState::Acknowledged);
        let mut times = open.filter_map(|batch| batch.appended_at);
        times.any(|at| now.monotonic < at + REPLICATION_TIME)
    }

    /// What was not found is to be sent again. It counts as a possible duplicate if the tail could
    /// not be read, or if the centre may get another copy and may not recognise the resend.
    pub(crate) fn prepare_resend(&mut self, is_tail_unknown: bool, is_recognised: bool) {
        for batch in &mut self.batches {
            if batch.state == BatchState::Acknowledged {
                continue;
            }
            let has_copy = batch.may_arrive_late || batch.appended_at.is_some();
            let may_be_duplicate = match is_tail_unknown {
                true => batch.is_in_doubt,
                false => has_copy && !is_recognised,
            };
            if may_be_duplicate && !batch.is_counted {
                self.progress.possible_duplicates += 1;
                batch.is_counted = true;
            }
            batch.state = BatchState::Waiting;
            batch.may_have_left = false;
        }
    }

    /// What the scan has found so far holds, whatever interrupts it: a later one goes on where this
    /// one is. Returns the records that have landed.
    pub(crate) fn handle_scanned(&mut self, now: &Now) -> u64 {
        let Phase::Checking(tail) = &mut self.phase else {
            return 0;
        };
        let Some((found, next_offset)) = tail.take_found() else {
            return 0;
        };
        let records = self.handle_landed(now, &found);
        let looked_at = Some(next_offset.saturating_sub(1));
        if !self.has_overtaken() && self.progress.acknowledged_offset != looked_at {
            self.progress.acknowledged_offset = looked_at;
            self.touch();
            self.durability.write_eventually(now);
        }
        records
    }

    /// Lets go of what has landed at the front. It proves nothing for what is sent next.
    fn pop_landed(&mut self, now: &Now) -> u64 {
        let checks = self.checks;
        let records = self.pop_acknowledged(now);
        self.is_proven = false;
        self.checks = checks;
        records
    }
}
