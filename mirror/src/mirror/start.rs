//! What a leadership of a source partition starts from, and how much of the stored progress is true
//! of its log.
//!
//! Invariants        1. progress that was written in a leader epoch says nothing about records of a
//!                      later one: the log may have lost its end in between, and grown again.

use std::collections::BTreeMap;

use mirror_policy::planted;
use mirror_state::progress::{Marks, Progress, Receipts, Replay};

use crate::selection::SourceKind;

/// A source partition to forward.
#[derive(Clone, Debug, Default)]
pub struct SourceStart {
    /// Name of its topic.
    pub topic: String,
    /// Partitions of its topic, for a target that must be created.
    pub partitions: i32,
    /// First offset still there.
    pub log_start_offset: i64,
    /// End of the history that `start = "latest"` leaves out, exclusive; 0 if there is none.
    pub omitted_end: i64,
    /// End of what may be forwarded, exclusive: the last stable offset.
    pub high_watermark: i64,
    /// End of the log when this process began: records from here on are its own.
    pub own_offset: i64,
    /// Leader epoch under which this node leads.
    pub leader_epoch: i32,
    /// Where the leader epochs that the progress names end in the log; see
    /// [`SourceStart::with_epoch_ends`].
    pub epoch_ends: BTreeMap<i32, i64>,
    /// Lower goes first.
    pub priority: u8,
    /// Who writes it.
    pub kind: SourceKind,
    /// Its lanes as they were written down.
    pub progress: BTreeMap<i32, Progress>,
    /// Marks of its lanes as they were written down.
    pub marks: BTreeMap<i32, Marks>,
    /// The stored replays of its lanes.
    pub replays: BTreeMap<i32, Replay>,
    /// The stored receipts of its lanes.
    pub receipts: BTreeMap<i32, Receipts>,
    /// Later progress may have been lost to damage.
    pub may_be_outdated: bool,
    /// See [`mirror_state::progress::Claimed::sent_by_others`].
    pub sent_by_others: Vec<(String, i64)>,
    /// The mirror was started by a change of settings, so the progress may be of this leadership.
    pub is_reloaded: bool,
}

impl SourceStart {
    /// Fills in `epoch_ends`. `end_of` returns the offset at which the first later epoch begins, as
    /// OffsetForLeaderEpoch does, or `None` if the whole log is later.
    #[must_use]
    pub fn with_epoch_ends(mut self, end_of: impl Fn(u32) -> Option<i64>) -> Self {
        let earlier = self.receipts.values().flat_map(|one| &one.earlier);
        let progresses = self.progress.values();
        let mut epochs = Vec::from_iter(self.receipts.values().map(|stored| stored.leader_epoch));
        for progress in progresses.chain(earlier.map(|one| &one.progress)) {
            epochs.push(progress.leader_epoch);
            epochs.extend(progress.shared_epoch);
        }
        for epoch in epochs {
            let end = u32::try_from(epoch).ok().and_then(&end_of);
            self.epoch_ends
                .insert(epoch, end.unwrap_or(self.log_start_offset));
        }
        self
    }

    /// Exclusive end of the records of this leader epoch and earlier ones.
    pub(super) fn end_of(&self, epoch: i32) -> i64 {
        if self.is_reloaded && epoch == self.leader_epoch {
            return self.own_offset.max(self.high_watermark);
        }
        let end = self
            .epoch_ends
            .get(&epoch)
            .filter(|_| !planted!(IgnoresEpochEnd));
        end.map_or(self.own_offset, |end| self.own_offset.min(*end))
    }

    /// Exclusive end of what other mirrors may have sent to the centre of this progress.
    pub(super) fn end_of_others(&self, progress: &Progress) -> i64 {
        let centre = progress.target.as_ref().map(|target| &target.cluster_id);
        let ends = self.sent_by_others.iter();
        let ends = ends.filter(|(cluster_id, _)| centre.is_none_or(|centre| centre == cluster_id));
        ends.map(|(_, end)| *end).max().unwrap_or(0)
    }

    /// Truncates the progress to the log; returns how far the lanes were that were ahead of it.
    pub(super) fn truncate_progress(&mut self) -> BTreeMap<i32, i64> {
        let (mut all, mut truncated) = (std::mem::take(&mut self.progress), BTreeMap::new());
        for (lane, progress) in &mut all {
            let sent_end = progress.next_offset();
            if progress.truncate(self.end_of(progress.leader_epoch)) {
                truncated.insert(*lane, sent_end);
            }
            // A damaged log has repeated an epoch, which then names two sets of records.
            progress
                .shared_epoch
                .take_if(|epoch| *epoch >= self.leader_epoch);
        }
        self.progress = all;
        let mut receipts = std::mem::take(&mut self.receipts);
        for stored in receipts.values_mut() {
            stored.remove_skipped(&(self.end_of(stored.leader_epoch)..i64::MAX));
            for earlier in &mut stored.earlier {
                let end = self.end_of(earlier.progress.leader_epoch);
                earlier.progress.truncate(end);
                earlier.receipts.remove_skipped(&(end..i64::MAX));
            }
        }
        self.receipts = receipts;
        truncated
    }
}
