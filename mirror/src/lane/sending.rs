//! A lane that flows: what is read next, sent next, and what its answers mean.
//!
//! What it is not    what follows from a refusal (`recovery`).
//! Invariants        1. batches are sent in their order, each behind its durable intent. 2. the
//!                   cursor moves over acknowledged batches from the front on only.

use std::time::Duration;

use bytes::Bytes;
use kafka_lite::error_code::ErrorCode;
use mirror_policy::limits::{IN_FLIGHT_MAX, PRODUCER_SAFE_MS, PROVEN_TIME};
use mirror_policy::time::Now;
use mirror_policy::{planted, sequence};
use mirror_state::progress::Intent;

use super::refusal::{Refused, verdict};
use super::{Batch, BatchState, Lane, Phase, Probe, Reading, Verdict};
use crate::batching::Built;
use crate::outcomes::Outcome;

impl Lane {
    /// The next intent that must be read again before it can be sent.
    pub(crate) fn next_rebuild(&self) -> Option<Intent> {
        let without = self
            .batches
            .iter()
            .position(|batch| batch.bytes.is_none() && batch.state != BatchState::Acknowledged)?;
        self.progress.in_flight.get(without).copied()
    }

    /// The range of that intent, or else all that is unread.
    pub(crate) fn next_reading(&self) -> Reading {
        let rebuild = self.next_rebuild();
        Reading {
            first_offset: self.position().first_offset,
            end_offset: rebuild.map_or(self.high_watermark, |intent| intent.end_offset),
            wanted_end: self.high_watermark,
            is_rebuild: rebuild.is_some(),
            generation: 0,
        }
    }

    /// Whether a new batch may be made now.
    pub(crate) fn may_read_new(&self, now: &Now) -> bool {
        let is_flowing = matches!(self.phase, Phase::Flowing) && self.dead_letter.is_none();
        let has_waited = self.linger_until.is_none_or(|until| until <= now.monotonic);
        let may_prepare = self.is_transformed && self.backlog_batches > 0 && self.is_proven;
        is_flowing
            && self.reading.is_none()
            && self.prepared.is_none()
            && (self.may_add_intent(now) || may_prepare)
            && self.has_unread()
            && has_waited
            && !self.has_failed()
            && !self.has_passed_over()
            && !self.has_spent_producer()
            && !self.awaits_rewind()
            && self.reached_skipped().is_none()
    }

    pub(crate) fn may_add_intent(&self, now: &Now) -> bool {
        self.batches.len() < self.batches_max(now)
    }

    /// Records that need no sending were seen behind the last batch. Before more is read it must
    /// be acknowledged, so that the cursor moves over them: an intent, which is read whole when it
    /// is built again, covers a bounded number of reads.
    pub(super) fn has_passed_over(&self) -> bool {
        !self.batches.is_empty() && self.read_offset > self.progress.next_offset()
    }

    /// How many batches may be sent and unacknowledged.
    pub(crate) fn in_flight_max(&self, now: &Now) -> usize {
        if self.has_old_batch(now) {
            1
        } else {
            self.batches_max(now)
        }
    }

    /// How many batches may have an intent.
    fn batches_max(&self, now: &Now) -> usize {
        let is_recent = self
            .acknowledged_at
            .is_some_and(|at| now.monotonic.saturating_sub(at.monotonic) < PROVEN_TIME);
        let is_limited = self.adaptations.records_max().is_some();
        let is_alone = is_limited || self.is_transformed || self.has_replacement();
        if !self.is_proven || !is_recent || is_alone {
            1
        } else if self.has_old_batch(now) {
            // The next is built while one is on the link.
            2
        } else {
            IN_FLIGHT_MAX
        }
    }

    /// With records of the past the leader forgets the producer at any time.
    fn has_old_batch(&self, now: &Now) -> bool {
        let mut intents = self.progress.in_flight.iter();
        intents.any(|intent| is_old(now, intent))
    }

    /// Takes a new batch: its intent, and its bytes to be sent once that is durable.
    pub(crate) fn push(&mut self, intent: Intent, bytes: Bytes, marked: u32) {
        if let Some(start) = intent.gap_start {
            self.count_gap(start, intent.first_offset);
        }
        self.count_if_copied(&intent);
        self.progress.next_sequence = sequence::advance(intent.first_sequence, intent.records);
        self.progress.in_flight.reserve_exact(1);
        self.batches.reserve_exact(1);
        self.progress.in_flight.push_back(intent);
        let version = self.touch();
        self.batches.push_back(Batch {
            bytes: Some(bytes),
            state: BatchState::Waiting,
            target_offset: None,
            may_have_left: false,
            may_arrive_late: false,
            is_in_doubt: false,
            appended_at: None,
            is_counted: false,
            is_replacement: false,
            may_have_other_times: false,
            marked,
            version,
        });
    }

    /// A batch was rebuilt, perhaps with corrected timestamps. The centre may store either copy,
    /// and forgets the producer by the older one, so the intent must say that before it is sent.
    pub(crate) fn handle_rebuilt(&mut self, index: usize, max_timestamp: i64) {
        let intent = self.progress.in_flight.get_mut(index);
        let Some((intent, batch)) = intent.zip(self.batches.get_mut(index)) else {
            return;
        };
        batch.may_have_other_times |= max_timestamp != intent.max_timestamp;
        if max_timestamp < intent.max_timestamp {
            intent.max_timestamp = max_timestamp;
            batch.version = self.durability.touch();
        }
    }

    /// Counts a gap that is announced or that nothing can announce.
    pub(crate) fn count_gap(&mut self, start: i64, end: i64) {
        self.outcomes.push((Outcome::Skipped, start..end));
        self.progress.gaps += 1;
        let missing = u64::try_from(end.saturating_sub(start)).unwrap_or(0);
        self.progress.missing_records += missing;
    }

    /// Takes what stands behind a built batch: how far the source was looked at.
    pub(crate) fn handle_looked(
        &mut self,
        now: &Now,
        built: &Built,
        wanted_end: i64,
        linger: Duration,
    ) {
        let batch_offsets = (built.end_offset - self.first_unread()).max(1);
        self.backlog_batches =
            (wanted_end - built.end_offset + batch_offsets - 1).div_euclid(batch_offsets);
        self.read_offset = self.read_offset.max(built.end_offset);
        self.linger_until = match self.has_unread() {
            false => None,
            // What waited with this batch has waited enough.
            true if built.end_offset < wanted_end => Some(now.monotonic),
            true => Some(self.linger.plan_batch(now.monotonic, linger)),
        };
        if built.records == 0 && self.progress.in_flight.is_empty() {
            self.advance_cursor(now, built.end_offset);
        }
    }

    /// The batch to send next, if one may be sent now.
    pub(crate) fn next_to_send(&self, now: &Now) -> Option<usize> {
        let is_flowing = matches!(self.phase, Phase::Flowing);
        let has_waited = self.retry_at.is_none_or(|at| at <= now.monotonic);
        let is_probing = matches!(self.probe, Probe::Due | Probe::Sent);
        if !is_flowing || !has_waited || is_probing || self.has_failed() || self.is_unconfirmed() {
            return None;
        }
        let is_waiting = |batch: &Batch| batch.state == BatchState::Waiting;
        let place = match planted!(SendsNewestFirst) {
            true => self.batches.iter().rposition(is_waiting)?,
            false => self.batches.iter().position(is_waiting)?,
        };
        let batch = self.batches.get(place)?;
        self.progress.producer?;
        let is_durable = self.durability.is_durable(batch.version) || planted!(SendsBeforeIntent);
        let is_ready = batch.bytes.is_some() && is_durable;
        let unanswered = self.outstanding();
        (is_ready && unanswered < self.in_flight_max(now)).then_some(place)
    }

    /// Batches sent and not answered.
    pub(crate) fn outstanding(&self) -> usize {
        let sent = |batch: &&Batch| batch.state == BatchState::Sent;
        self.batches.iter().filter(sent).count()
    }

    /// Marks a batch as sent.
    pub(crate) fn handle_sent(&mut self, place: usize) {
        if let Some(batch) = self.batches.get_mut(place) {
            batch.state = BatchState::Sent;
            batch.may_have_left = true;
        }
    }

    /// The answer to the batch that starts at this source offset.
    pub(crate) fn handle_answer(
        &mut self,
        now: &Now,
        first_offset: i64,
        result: Result<Option<i64>, (ErrorCode, String)>,
    ) -> u64 {
        let mut intents = self.progress.in_flight.iter();
        let Some(place) = intents.position(|intent| intent.first_offset == first_offset) else {
            return 0;
        };
        let Some(batch) = self.batches.get_mut(place) else {
            return 0;
        };
        if batch.state != BatchState::Sent {
            return 0;
        }
        match result {
            Err((code, sentence)) => {
                batch.is_in_doubt |= verdict(code).may_be_stored();
                if verdict(code) == Verdict::Unreplicated {
                    batch.appended_at.get_or_insert(now.monotonic);
                }
                batch.state = BatchState::Failed(code, sentence);
                self.forget_losses();
            }
            Ok(base_offset) => {
                batch.state = BatchState::Acknowledged;
                let records = self
                    .progress
                    .in_flight
                    .get(place)
                    .map_or(0, |one| one.records);
                batch.target_offset = base_offset.map(|base| base + i64::from(records) - 1);
                return self.pop_acknowledged(now);
            }
        }
        0
    }

    /// Lets go of acknowledged batches at the front; returns their records.
    pub(crate) fn pop_acknowledged(&mut self, now: &Now) -> u64 {
        let mut records = 0;
        while self
            .batches
            .front()
            .is_some_and(|batch| batch.state == BatchState::Acknowledged)
        {
            let batch = self.batches.pop_front();
            self.marked_count += batch.as_ref().map_or(0, |batch| u64::from(batch.marked));
            let target_offset = batch.and_then(|batch| batch.target_offset);
            // Only of what is acknowledged without a gap: a scan begins behind it.
            let known = self.progress.acknowledged_offset;
            self.progress.acknowledged_offset = target_offset.max(known);
            if let Some(intent) = self.progress.in_flight.pop_front() {
                records += u64::try_from(intent.records).unwrap_or(0);
                self.progress.cursor = intent.end_offset;
                // Otherwise it is not known which of its offsets the batch had.
                if i64::from(intent.records) == intent.end_offset - intent.first_offset {
                    self.outcomes
                        .push((Outcome::Delivered, intent.first_offset..intent.end_offset));
                }
                if let Some(offset) = target_offset {
                    self.take_receipt(&intent, offset);
                }
            }
        }
        if records > 0 {
            self.progress.mirrored_records += records;
            self.handle_progress(now);
        }
        if self.batches.is_empty() {
            // Most of many partitions are idle.
            self.batches.shrink_to_fit();
            self.progress.in_flight.shrink_to_fit();
        }
        records
    }

    pub(super) fn handle_progress(&mut self, now: &Now) {
        self.touch();
        self.plan_cursor_write(now);
        self.is_proven = true;
        self.checks = 0;
        self.abandoned_sequences = None;
        self.forget_losses();
        self.refused = Refused::default();
        self.retry_at = None;
        self.last_fault = None;
        self.acknowledged_at = Some(*now);
        self.adaptations.handle_cursor(self.progress.cursor);
        if self.batches.is_empty() && self.read_offset > self.progress.cursor {
            // Behind the last batch only records were seen that need no sending.
            self.progress.cursor = self.read_offset;
        }
    }

    /// The connection that carried this batch is gone.
    pub(crate) fn handle_lost(&mut self, first_offset: i64) {
        let mut intents = self.progress.in_flight.iter();
        let place = intents.position(|intent| intent.first_offset == first_offset);
        if let Some(batch) = place.and_then(|place| self.batches.get_mut(place))
            && batch.state == BatchState::Sent
        {
            batch.state = BatchState::Waiting;
            batch.may_arrive_late = true;
            batch.is_in_doubt = true;
        }
        self.enter_placing();
    }

    /// First offset of a gap in front of what is read next.
    pub(crate) fn gap_start(&self) -> Option<i64> {
        (self.first_unread() > self.read_offset).then(|| self.progress.next_offset())
    }
}

/// Whether the leader may have forgotten the producer of this batch as soon as it has it.
pub(super) fn is_old(now: &Now, intent: &Intent) -> bool {
    now.age_ms(intent.max_timestamp)
        .is_none_or(|age| age > PRODUCER_SAFE_MS)
}
