//! A lane that sends again what the centre has acknowledged, because the operator asks for it.
//!
//! The request is stored. The batches in flight are completed, the cursor is set back and stored,
//! and the request is marked as rewound. Only then are batches built, under a new producer id. The
//! cursor steps over the offsets that the request did not name, which the receipts list as skipped.
//!
//! Invariants        1. nothing is sent between the rewind and its mark, so a leader that finds an
//!                      unmarked request may rewind again. 2. retention keeps the range from the
//!                      request on. 3. the skipped offsets are stored before the request.

use std::ops::Range;

use mirror_policy::planted;
use mirror_policy::time::Now;
use mirror_state::progress::{Replay, merge_ranges};

use super::{Lane, Phase};

/// A replay, and how much of it is durable.
#[derive(Debug)]
pub(crate) struct Replaying {
    replay: Replay,
    /// The version of the progress that has the cursor set back, once this process has done that.
    rewind_version: Option<u64>,
    stored: Option<Replay>,
    writing: Option<Replay>,
}

impl Lane {
    /// Continues the replay of an earlier leadership.
    pub(crate) fn resume_replay(&mut self, mut replay: Replay) {
        replay.leader_epoch = self.progress.leader_epoch;
        let is_complete = replay.is_rewound && self.progress.cursor >= replay.end_offset;
        self.replaying = (!is_complete).then(|| {
            Box::new(Replaying {
                replay,
                rewind_version: None,
                stored: Some(replay),
                writing: None,
            })
        });
    }

    /// Exclusive end of the offsets that the lane would not send again by itself.
    pub(crate) fn replayable_end(&self) -> i64 {
        let pending = self.replay().filter(|replay| !replay.is_rewound);
        let next_offset = self.progress.next_offset();
        pending.map_or(next_offset, |replay| replay.first_offset.min(next_offset))
    }

    /// The stored offsets from `first_offset` on that the lane would not send again by itself.
    pub(crate) fn replayable_from(&self, first_offset: i64) -> Vec<Range<i64>> {
        let first_offset = first_offset.max(self.log_start_offset);
        let mut ranges = self.receipts.skipped.clone();
        ranges.push(first_offset..self.replayable_end());
        for range in &mut ranges {
            range.start = range.start.max(first_offset);
        }
        merge_ranges(&mut ranges, usize::MAX);
        ranges
    }

    /// Asks for the records in `ranges`, which ascend. Those of a replay in progress stay included.
    pub(crate) fn request_replay(&mut self, ranges: &[Range<i64>]) {
        let (Some(first), Some(last)) = (ranges.first(), ranges.last()) else {
            return;
        };
        let earlier_end = self.replay().map_or(0, |replay| replay.end_offset);
        let replay = Replay {
            leader_epoch: self.progress.leader_epoch,
            first_offset: first.start.min(self.replayable_end()),
            end_offset: last.end.max(earlier_end),
            is_rewound: false,
        };
        let acknowledged_end = self.progress.cursor.min(self.replayable_end());
        self.receipts.add_skipped(first.start..acknowledged_end);
        for range in ranges {
            self.receipts.remove_skipped(range);
        }
        self.receipt_state.must_write = true;
        let earlier = self.replaying.take();
        self.replaying = Some(Box::new(Replaying {
            replay,
            rewind_version: None,
            stored: None,
            writing: earlier.and_then(|earlier| earlier.writing),
        }));
    }

    /// Reports offsets as a replay that are sent again because the destination has changed.
    pub(super) fn show_as_replay(&mut self, offsets: &Range<i64>) {
        if offsets.is_empty() || self.replay_hold().is_some() {
            return;
        }
        let replay = Replay {
            leader_epoch: self.progress.leader_epoch,
            first_offset: offsets.start,
            end_offset: offsets.end,
            is_rewound: true,
        };
        self.replaying = Some(Box::new(Replaying {
            replay,
            rewind_version: None,
            stored: None,
            writing: None,
        }));
    }

    /// The replay, until the centre has acknowledged all of it.
    pub(crate) fn replay(&self) -> Option<Replay> {
        let replay = self.replaying.as_ref()?.replay;
        let end_offset = replay.end_offset.min(self.high_watermark);
        (self.awaits_rewind() || self.waits_from() < end_offset).then_some(replay)
    }

    /// Whether a replay keeps the lane from building batches.
    pub(crate) fn awaits_rewind(&self) -> bool {
        self.replaying.as_ref().is_some_and(|one| {
            let is_marked = one.stored == Some(one.replay) || planted!(RewindIsNotMarked);
            !(one.replay.is_rewound && is_marked)
        })
    }

    /// Whether a crash would leave the last request undone.
    pub(crate) fn has_unstored_replay(&self) -> bool {
        let replaying = self.replaying.as_ref();
        replaying.is_some_and(|one| one.stored.is_none())
    }

    /// The first offset that a replay needs, while the stored cursor does not hold it.
    pub(super) fn replay_hold(&self) -> Option<i64> {
        let replay = self.replaying.as_ref()?.replay;
        (!replay.is_rewound).then_some(replay.first_offset)
    }

    /// Takes the next step towards the rewind, if it is possible now.
    pub(crate) fn advance_replay(&mut self, now: &Now) {
        let is_settled = self.batches.is_empty()
            && self.reading.is_none()
            && !self.durability.is_writing()
            && self.dead_letter.is_none()
            && !self.is_asking
            && !matches!(self.phase, Phase::Checking(_));
        let Some(replaying) = self.replaying.as_deref_mut() else {
            return;
        };
        let replay = &mut replaying.replay;
        match replaying.rewind_version {
            _ if replay.is_rewound || replaying.stored.is_none() => {}
            Some(version) => replay.is_rewound = self.durability.is_durable(version),
            None if is_settled => {
                // The batches that were in flight at the request have been acknowledged since.
                self.receipts
                    .add_skipped(replay.end_offset..self.progress.cursor);
                replaying.rewind_version = Some(self.durability.next_version());
                let first_offset = replay.first_offset;
                self.rewind(now, first_offset);
            }
            None => {}
        }
    }

    fn rewind(&mut self, now: &Now, first_offset: i64) {
        let cursor = first_offset.min(self.progress.cursor);
        self.progress.cursor = cursor;
        self.durability.rewind(cursor);
        self.rewind_receipts();
        self.progress.producer = None;
        // A restored target may end below the acknowledged offset, where tail checks would start.
        if !planted!(ReplayKeepsTargetOffset) {
            self.progress.acknowledged_offset = None;
        }
        self.adaptations.clear_batch_limit();
        self.recut(now);
        self.enter_placing();
    }

    /// The first offsets from the read position on that a replay skips.
    pub(crate) fn next_skipped(&self) -> Option<Range<i64>> {
        let mut skipped = self.receipts.skipped.iter();
        skipped.find(|range| range.end > self.read_offset).cloned()
    }

    /// The skipped offsets at which the next batch would begin.
    pub(crate) fn reached_skipped(&self) -> Option<Range<i64>> {
        self.next_skipped()
            .filter(|range| range.start <= self.first_unread())
    }

    /// Moves the cursor over skipped offsets, once all before them are acknowledged.
    pub(crate) fn pass_skipped(&mut self, now: &Now) {
        if !self.batches.is_empty() || self.dead_letter.is_some() || self.awaits_rewind() {
            return;
        }
        while let Some(skipped) = self.reached_skipped() {
            if self.read_offset < skipped.start {
                self.count_gap(self.read_offset, skipped.start);
            }
            self.advance_cursor(now, skipped.end);
        }
    }

    /// Extends the replay to all that it has yet to skip.
    pub(crate) fn send_skipped(&mut self) {
        self.receipts.remove_skipped(&(self.read_offset..i64::MAX));
        self.receipt_state.must_write = true;
    }

    /// The replay record to store now. It shares the lane's one write with the progress.
    pub(crate) fn poll_replay_write(&mut self, now: &Now) -> Option<Replay> {
        if self.is_writing() || self.durability.is_paused(now) {
            return None;
        }
        let replaying = self.replaying.as_deref_mut()?;
        let is_changed = |stored: Replay| {
            stored.is_rewound != replaying.replay.is_rewound && !planted!(RewindIsNotMarked)
        };
        let is_due = replaying.stored.is_none_or(is_changed);
        replaying.writing = is_due.then_some(replaying.replay);
        replaying.writing
    }

    /// Whether a write of the progress, the receipts or the replay record is under way.
    pub(super) fn is_writing(&self) -> bool {
        let replaying = self.replaying.as_ref();
        self.durability.is_writing()
            || self.receipt_state.is_writing
            || replaying.is_some_and(|one| one.writing.is_some())
    }

    /// A write has ended, which may be that of the replay record.
    pub(super) fn handle_replay_written(&mut self, now: &Now, is_durable: bool) {
        let Some(replaying) = self.replaying.as_deref_mut() else {
            return;
        };
        match replaying.writing.take() {
            Some(_) if !is_durable => self.durability.pause(now),
            Some(written) if written == replaying.replay => replaying.stored = Some(written),
            // A new request has replaced it meanwhile.
            Some(_) | None => {}
        }
    }
}
