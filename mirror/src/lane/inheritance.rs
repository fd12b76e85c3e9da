//! What a lane may do with the progress of an earlier leadership.
//!
//! No start can tell a restart from a restore, a promotion or a copy: another directory may have
//! continued from the same progress, or may do so now. All that such directories have in common is
//! the log up to the end of the leader epoch in which the progress was written.
//!
//! Invariants        1. a producer id carries no record of a later leader epoch than the one in
//!                      which it was obtained. 2. an id is *shared*, so that later leaders begin
//!                      batches under it, only while its sequences follow from the log alone. Then
//!                      a sequence is the same record in every copy, and the centre stores it once.
//!                      3. only records under the lane's own id prove a delivery.

use std::ops::Range;

use mirror_policy::time::Now;
use mirror_policy::{planted, sequence};
use mirror_state::progress::Intent;

use super::{Lane, Phase};
use crate::batching::Built;
use crate::tail::Tail;

/// What follows for a lane from not knowing its directory's past.
#[derive(Debug, Default)]
pub(crate) struct Inheritance {
    /// No new batch under the present producer id reaches this offset; `None` for no bound.
    producer_end: Option<i64>,
    /// The centre has not been asked yet what it has under the inherited id.
    pub(crate) is_unverified: bool,
    /// The backlog needs no search for another copy of it any more.
    is_searched: bool,
    /// The lane skips offsets that a copy may not skip, so it shares no further id.
    is_skipping: bool,
    /// Batches that begin here may have been sent by another copy, and are not counted yet.
    copied: Range<i64>,
    /// The offset at the target after what earlier leaderships are known to have sent.
    pub(crate) target_end: i64,
    /// The directory may have sent the source offsets below this one before the lane began.
    accounted_end: i64,
    /// The same for the directory's other mirrors, such as this one under another name.
    pub(crate) others_end: i64,
    /// The producer ids and epochs that this leadership has obtained.
    own_producer_count: u32,
}

impl Lane {
    /// Starts a leadership whose own records begin at `own_offset`. The records below `shared_end`
    /// are of the producer id's epoch or older.
    pub(crate) fn take_over(
        &mut self,
        own_offset: i64,
        high_watermark: i64,
        shared_end: Option<i64>,
    ) {
        self.own_offset = own_offset;
        let acknowledged = self.progress.acknowledged_offset;
        self.inheritance.target_end = acknowledged.map_or(0, |offset| offset.saturating_add(1));
        // After a reload, this leadership has sent records too. The intents cover those that follow
        // the acknowledged offset. Without that offset, only the log bounds them.
        let sent_end = acknowledged.map_or(high_watermark, |_| self.progress.next_offset());
        self.inheritance.accounted_end = own_offset.max(sent_end);
        if self.progress.producer.is_some() {
            self.inheritance.is_unverified = true;
            self.inheritance.producer_end = Some(shared_end.unwrap_or(i64::MIN));
        }
    }

    /// Whether stored state explains that the centre has the record with this source offset.
    pub(crate) fn accounts_for(&self, offset: i64) -> bool {
        offset < self.inheritance.accounted_end || offset < self.inheritance.others_end
    }

    /// Whether its next records are ones that another mirror of this directory has sent.
    pub(crate) fn repeats_other_mirror(&self) -> bool {
        self.progress.cursor < self.inheritance.others_end
    }

    /// The progress was truncated from `sent_end` to what the source log still has. An intent that
    /// has lost records cannot be sent as it was.
    pub(crate) fn handle_lost_end(&mut self, now: &Now, sent_end: i64) {
        self.inheritance.accounted_end = self.inheritance.accounted_end.max(sent_end);
        self.must_recut = !self.batches.is_empty();
        self.touch();
        self.write_soon(now);
    }

    /// The producer id or its epoch is new, so no other directory has it yet.
    pub(super) fn own_producer(&mut self) {
        let is_shared = !self.inheritance.is_skipping;
        self.progress.shared_epoch = is_shared.then_some(self.progress.leader_epoch);
        self.inheritance.producer_end = None;
        self.inheritance.is_unverified = false;
        self.inheritance.own_producer_count = self.inheritance.own_producer_count.saturating_add(1);
    }

    /// Whether this leadership may have sent its own records under a producer id; -1 is unknown.
    pub(crate) fn may_have_sent_under(&self, producer_id: i64) -> bool {
        match (self.inheritance.own_producer_count, self.progress.producer) {
            (0, _) => false,
            (1, Some(producer)) => producer_id == producer.id || producer_id < 0,
            _ => true,
        }
    }

    /// No further batch begins under the present producer id, here or after a restart.
    pub(crate) fn retire_producer(&mut self) {
        self.progress.shared_epoch = None;
        self.inheritance.producer_end = Some(i64::MIN);
    }

    /// A record is left out that a copy of this directory might send.
    pub(super) fn handle_skipping(&mut self) {
        self.inheritance.is_skipping = true;
        if self.progress.shared_epoch.is_some() {
            self.retire_producer();
        }
    }

    /// Whether a new batch may go under the present producer id. If not, it is built again later.
    pub(crate) fn admits(&mut self, built: &Built, has_gap: bool) -> bool {
        let has_gap = has_gap && !planted!(SharesProducerAcrossGap);
        if has_gap || built.holes > 0 || self.is_transformed {
            self.handle_skipping();
        }
        !self.has_spent_producer()
    }

    /// Exclusive end of the offsets that a new batch may cover.
    pub(crate) fn batch_end(&self) -> i64 {
        let end = self.inheritance.producer_end;
        let end =
            end.filter(|_| matches!(self.phase, Phase::Flowing) && !planted!(KeepsProducerId));
        let skipped_start = self.next_skipped().map(|range| range.start);
        let ends = end.into_iter().chain(skipped_start);
        ends.fold(self.high_watermark, i64::min)
    }

    /// Whether the next record needs another producer id.
    pub(super) fn has_spent_producer(&self) -> bool {
        let end = self.inheritance.producer_end;
        end.is_some_and(|end| self.read_offset >= end) && !planted!(KeepsProducerId)
    }

    /// Gives up a spent producer id once its batches are acknowledged; returns whether it did.
    pub(crate) fn settle_producer(&mut self) -> bool {
        let is_idle = self.batches.is_empty() && self.reading.is_none();
        let is_flowing = matches!(self.phase, Phase::Flowing);
        let is_due = is_flowing && is_idle && self.has_unread() && self.has_spent_producer();
        if is_due {
            self.progress.producer = None;
            self.enter_placing();
        }
        is_due
    }

    /// Starts to search the target for a backlog that is about to go under a new producer id, if
    /// there is one: the centre would not recognise what another copy has sent of it.
    pub(crate) fn begin_search(&mut self) -> bool {
        let has_backlog = self.batches.is_empty() && self.waits_from() < self.own_offset;
        // The target is expected to have records of a replay.
        let is_searched = self.inheritance.is_searched || self.replay().is_some();
        if !has_backlog || is_searched || planted!(SkipsBacklogSearch) {
            return false;
        }
        self.phase = Phase::Checking(Tail::of_backlog(&self.progress));
        true
    }

    /// A tail check or a search has ended.
    pub(crate) fn handle_checked(&mut self, tail: &Tail) {
        self.inheritance.is_searched |= tail.is_search();
        let was_unverified = std::mem::take(&mut self.inheritance.is_unverified);
        // Sequences that the centre does not confirm keep no two copies apart.
        if (was_unverified && tail.appended_sequence.is_none()) || tail.is_foreign() {
            self.retire_producer();
        }
    }

    /// Whether the part of a scan that a later one would not repeat has shown another copy's
    /// records. They cannot be followed, so the producer id is retired.
    pub(crate) fn take_seen_copy(&mut self) -> bool {
        let Phase::Checking(tail) = &mut self.phase else {
            return false;
        };
        let has_seen = !tail.is_foreign() && std::mem::take(&mut tail.has_seen_copy);
        if has_seen {
            self.retire_producer();
        }
        has_seen
    }

    /// Whether it matters up to which offset another copy has sent under this producer id.
    pub(crate) fn may_follow(&self) -> bool {
        self.progress.cursor < self.common_end()
    }

    /// Exclusive end of the offsets that are the same records for all who have this producer id.
    fn common_end(&self) -> i64 {
        let shared_end = match (self.inheritance.producer_end, self.progress.shared_epoch) {
            _ if planted!(FollowsIntoLaterEpochs) => self.own_offset,
            (Some(end), _) => end,
            (None, Some(_)) => self.high_watermark,
            (None, None) => i64::MIN,
        };
        shared_end.max(self.progress.next_offset())
    }

    /// Another copy has sent under this producer id, up to `last_sequence` and below the source
    /// offset `next_offset`. The target was read below `end`.
    pub(crate) fn follow(&mut self, now: &Now, last_sequence: i32, next_offset: i64, end: i64) {
        let common_end = self.common_end();
        self.recut(now);
        // The centre has said where the sequences end.
        self.abandoned_sequences = None;
        self.progress.next_sequence = sequence::advance(last_sequence, 1);
        self.progress.acknowledged_offset = Some(end.saturating_sub(1));
        self.advance_cursor(now, next_offset.min(common_end));
        self.checks = 0;
        self.inheritance.is_unverified = false;
        if self.progress.shared_epoch.is_none() || self.progress.cursor != next_offset {
            self.retire_producer();
        }
    }

    /// Another copy of this directory has written to the target. It may have sent the part of the
    /// backlog that no shared producer id covers.
    pub(crate) fn handle_conflict(&mut self, now: &Now) {
        let first = self.common_end().max(self.log_start_offset);
        self.inheritance.is_searched = true;
        self.count_backlog(now, first);
    }

    /// Counts the backlog from `first` on as possible duplicates: the centre may have it under a
    /// producer id that this lane does not know.
    pub(crate) fn count_backlog(&mut self, now: &Now, first: i64) {
        if first < self.own_offset && self.inheritance.copied.is_empty() {
            // The first batch now, since a restart may no longer find the other copy's records.
            self.progress.possible_duplicates += 1;
            self.inheritance.copied = first + 1..self.own_offset;
            self.touch();
            self.write_soon(now);
        }
    }

    /// Counts a new batch that another copy may have sent under another producer id.
    pub(super) fn count_if_copied(&mut self, intent: &Intent) {
        let is_copied = self.inheritance.copied.contains(&intent.first_offset);
        self.progress.possible_duplicates += u64::from(is_copied);
    }
}
