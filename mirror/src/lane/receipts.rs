//! A lane's receipts: when they are taken, stored and voided.
//!
//! The newest receipt costs no write, because it is the cursor and the acknowledged offset of the
//! progress. Where that is not so, the receipts are stored first.
//!
//! Invariants        1. no batch is sent over a connection before the newest receipt was checked on
//!                      it, since its acknowledgement would hide an earlier loss.
//!                   2. a loss is durable before any later progress.

use std::ops::Range;
use std::time::Duration;

use mirror_client::ConnectionId;
use mirror_policy::limits::RECEIPTS_WRITE_INTERVAL;
use mirror_policy::target_codec::TargetCodec;
use mirror_policy::time::Now;
use mirror_state::progress::{Intent, Overdue, Receipt, Receipts, Target};

use super::{BatchState, Lane};
use crate::receipt_check::{ReceiptCheck, Truncation};

/// What a lane keeps in memory about its receipts.
#[derive(Debug, Default)]
pub(crate) struct ReceiptState {
    /// The connection on which the newest receipt was taken or checked.
    pub(crate) confirmed_on: Option<ConnectionId>,
    pub(crate) check: Option<Box<ReceiptCheck>>,
    /// Since when the centre's metadata lacks the target.
    pub(crate) absent_since: Option<Duration>,
    /// When the present check first found a log that ends before the newest receipt.
    pub(crate) found_shorter_at: Option<Duration>,
    /// Counts the rewinds and losses of this leadership.
    pub(crate) revision: u32,
    /// When this leadership last stored them.
    written_at: Option<Duration>,
    pub(super) must_write: bool,
    pub(super) is_writing: bool,
}

impl Lane {
    /// Continues from the stored receipts. An older release may have run since, or ever.
    pub(crate) fn resume_receipts(&mut self, stored: Option<Receipts>, is_current: bool) {
        let progress = &self.progress;
        let lanes = u64::from(progress.lanes.unsigned_abs());
        let sent = progress.mirrored_records.saturating_mul(lanes);
        let first_sent = progress.cursor.saturating_sub_unsigned(sent);
        let mut receipts = stored.unwrap_or_else(|| Receipts {
            first_offset: first_sent.min(self.first_wanted()).max(0),
            ..Receipts::default()
        });
        let target = progress.target.as_ref().map_or(0, Target::fingerprint);
        if receipts.target != target
            && let Some(left) = receipts
                .earlier
                .iter()
                .find(|one| one.receipts.target == target)
        {
            // A change of the destination has stored the receipts, but not the progress.
            receipts = Receipts {
                earlier: receipts.earlier.clone(),
                ..left.receipts.clone()
            };
        }
        let is_inferred = !is_current || receipts.target != target;
        if is_inferred {
            receipts.list.clear();
            receipts.skipped.clear();
            (receipts.target, receipts.covered_offset) = (target, -1);
        }
        receipts.rewind(progress.cursor);
        let acknowledged = progress.acknowledged_offset.unwrap_or(-1);
        if acknowledged > receipts.covered_offset && sent > 0 {
            receipts.covered_offset = acknowledged;
            receipts.add(Receipt {
                is_inferred,
                ..Receipt::new(progress.cursor, acknowledged)
            });
        }
        receipts.leader_epoch = progress.leader_epoch;
        self.receipts = receipts;
    }

    /// The centre has acknowledged a batch, whose last record is at `target_offset`.
    pub(super) fn take_receipt(&mut self, intent: &Intent, target_offset: i64) {
        let preceding = target_offset - i64::from(intent.records);
        let newest = self.receipts.newest();
        if intent.first_sequence == 0 && newest.is_some_and(|own| own.target_offset < preceding) {
            // The records in between may be those that this gateway sent before it was restored,
            // with the offsets that it now uses again. This receipt says where they end.
            self.receipts.add(Receipt {
                is_inferred: true,
                ..Receipt::new(intent.first_offset, preceding)
            });
            self.receipt_state.must_write = true;
        }
        self.receipts
            .add(Receipt::new(intent.end_offset, target_offset));
    }

    /// Whether the newest receipt must be checked before anything is sent.
    pub(crate) fn is_unconfirmed(&self) -> bool {
        self.receipt_state.confirmed_on.is_none() && !self.receipts.list.is_empty()
    }

    /// Drops the receipts if they are of another partition than `target`.
    pub(crate) fn move_receipts(&mut self, target: u64) {
        if std::mem::replace(&mut self.receipts.target, target) != target {
            self.receipts.list.clear();
            self.receipts.covered_offset = -1;
            self.receipt_state.written_at = None;
            self.adaptations.target_codec = TargetCodec::default();
        }
    }

    /// Nothing that was sent so far is expected at the target.
    pub(crate) fn expire_receipts(&mut self) {
        self.receipts.list.clear();
        self.receipts.first_offset = self.progress.cursor;
        self.receipt_state.written_at = None;
    }

    pub(super) fn rewind_receipts(&mut self) {
        self.receipts.rewind(self.progress.cursor);
        self.receipt_state.revision += 1;
        self.receipt_state.must_write = true;
    }

    /// Whether the first copy of a batch was stored where the centre had an acknowledged record.
    pub(crate) fn is_overwritten(&self, first_offset: i64, base_offset: i64) -> bool {
        let first = self.progress.in_flight.front().zip(self.batches.front());
        first.is_some_and(|(intent, batch)| {
            intent.first_offset == first_offset && !batch.is_in_doubt
        }) && (self.receipts.newest()).is_some_and(|newest| base_offset <= newest.target_offset)
    }

    /// Notes a loss at the centre; returns the source offsets.
    pub(crate) fn handle_truncation(&mut self, lost: Truncation) -> Range<i64> {
        let first = match lost.is_estimate {
            true => lost.first_offset.min(self.log_start_offset),
            false => lost.first_offset,
        };
        let offsets = first.max(self.receipts.first_offset)..self.progress.cursor;
        let kept_end = lost.survivor.unwrap_or(i64::MAX).min(lost.target_end);
        let is_kept = |one: &Receipt| one.target_offset < kept_end && one.end_offset <= first;
        let is_rewind_lost =
            (self.receipts.list.iter()).any(|receipt| receipt.is_rewound && !is_kept(receipt));
        self.receipts.list.retain(is_kept);
        let last_kept = lost.survivor.unwrap_or(lost.target_end - 1);
        if lost.survivor.is_some() {
            self.receipts.add(Receipt::new(first, last_kept));
        } else if is_rewind_lost && last_kept >= 0 {
            // Records from before the replay may remain, and must not pass for its survivors.
            self.receipts.add(Receipt {
                is_rewound: true,
                is_inferred: true,
                ..Receipt::new(first, last_kept)
            });
        }
        self.doubt_acknowledged_batches();
        // Tail checks must not start beyond the batches in flight.
        self.progress.acknowledged_offset = Some(last_kept);
        self.receipts.covered_offset = last_kept;
        self.touch();
        self.receipt_state.revision += 1;
        self.change_centre_lost(|receipts| receipts.add_lost(offsets.clone()));
        // No receipt speaks for the offsets that a replay in progress has yet to skip.
        self.receipts
            .remove_skipped(&(self.progress.cursor..i64::MAX));
        self.receipt_state.must_write = true;
        offsets
    }

    /// A batch that was acknowledged behind a failed one has no receipt yet, and follows the lost
    /// records.
    fn doubt_acknowledged_batches(&mut self) {
        for batch in &mut self.batches {
            if batch.state == BatchState::Acknowledged {
                (batch.state, batch.target_offset) = (BatchState::Waiting, None);
                batch.is_in_doubt = true;
            }
        }
    }

    /// Changes the lost ranges, and stores them if they differ.
    pub(crate) fn change_centre_lost(&mut self, change: impl FnOnce(&mut Receipts)) {
        let before = self.receipts.lost.clone();
        change(&mut self.receipts);
        self.receipt_state.must_write |= self.receipts.lost != before;
    }

    /// Stores which records the centre is expected to delete. Returns whether they have changed.
    pub(crate) fn set_overdue(&mut self, overdue: Option<Overdue>) -> bool {
        let is_changed = self.receipts.overdue.as_deref() != overdue.as_ref();
        self.receipts.overdue = overdue.map(Box::new);
        self.receipt_state.must_write |= is_changed;
        is_changed
    }

    /// The offsets that the centre has lost and a new replay would send.
    pub(crate) fn replayable_lost(&self) -> Vec<Range<i64>> {
        let (first, end) = (self.log_start_offset, self.replayable_end());
        let lost = self.receipts.lost.iter();
        lost.map(|range| range.start.max(first)..range.end.min(end))
            .filter(|range| !range.is_empty())
            .collect()
    }

    /// From the first to the last offset of [`Self::replayable_lost`].
    pub(crate) fn centre_lost(&self) -> Option<Range<i64>> {
        let lost = self.replayable_lost().into_iter();
        lost.reduce(|first, last| first.start..last.end)
    }

    /// The first stored offset that the centre has lost. What went to a centre from which the site
    /// has moved is missing here too, but is not lost.
    pub(crate) fn first_known_lost(&self) -> Option<i64> {
        let mut first = self.log_start_offset;
        for earlier in self
            .receipts
            .earlier
            .iter()
            .filter(|earlier| !earlier.is_replaced())
        {
            let target = earlier.progress.target.as_ref();
            if target.is_some_and(|target| self.has_left(&target.cluster_id)) {
                first = first.max(earlier.progress.cursor);
            }
        }
        let offsets = self.receipts.lost.iter().find(|lost| lost.end > first)?;
        Some(offsets.start.max(first))
    }

    /// The first offsets that neither the centre nor the source has any more.
    pub(crate) fn unrecoverable(&self) -> Option<Range<i64>> {
        let lost = self.receipts.lost.first()?;
        (lost.start < self.log_start_offset)
            .then(|| lost.start..lost.end.min(self.log_start_offset))
    }

    /// The receipts to store now. They share the lane's one write with the progress.
    pub(crate) fn poll_receipts_write(&mut self, now: &Now) -> Option<Vec<u8>> {
        let is_due = self.receipt_state.must_write
            || (self.is_progress_due(now) && self.must_precede_progress(now));
        if !is_due || self.is_writing() || self.durability.is_paused(now) {
            return None;
        }
        let state = &mut self.receipt_state;
        (state.must_write, state.is_writing) = (false, true);
        state.written_at = Some(now.monotonic);
        if let Some(offset) = self.progress.acknowledged_offset {
            self.receipts.covered_offset = offset;
        }
        Some(self.receipts.encode())
    }

    fn must_precede_progress(&self, now: &Now) -> bool {
        let newest = self.receipts.newest().map(|one| one.target_offset);
        let covered = self.receipts.covered_offset;
        let would_mislead = self
            .progress
            .acknowledged_offset
            .is_some_and(|offset| offset < covered || (offset > covered && Some(offset) != newest));
        let written_at = self.receipt_state.written_at;
        let is_old = written_at.is_none_or(|at| at + RECEIPTS_WRITE_INTERVAL <= now.monotonic);
        self.progress.mirrored_records > 0 && (would_mislead || is_old)
    }

    /// A write has ended, which may be that of the receipts.
    pub(super) fn handle_receipts_written(&mut self, now: &Now, is_durable: bool) {
        if std::mem::take(&mut self.receipt_state.is_writing) && !is_durable {
            self.receipt_state.must_write = true;
            self.durability.pause(now);
        }
    }
}
