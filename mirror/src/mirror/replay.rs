//! The operator's request to send a partition again. The steps are in `lane::replay`.

use std::ops::Range;

use mirror_policy::time::Now;
use mirror_state::SourceKey;
use mirror_state::progress::merge_ranges;

use super::{Mirror, lanes_of};
use crate::lane::Lane;

/// Which records a replay sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resend {
    /// All from this offset on.
    From(i64),
    /// Those that the centre has lost. Of a compacted topic also all later ones, because a lost
    /// record would otherwise replace a newer value of its key.
    Lost,
}

impl Mirror {
    /// The stored offsets that only this replay would send again; `None` if the partition is not
    /// forwarded here.
    #[must_use]
    pub fn replay_ranges(&self, key: SourceKey, resend: Resend) -> Option<Vec<Range<i64>>> {
        self.hold_from(key)?;
        let lanes = self.lanes.range(lanes_of(key));
        let mut ranges = Vec::from_iter(lanes.flat_map(|(_, lane)| self.ranges_of(lane, resend)));
        merge_ranges(&mut ranges, usize::MAX);
        Some(ranges)
    }

    /// Sends [`Mirror::replay_ranges`] again, in order and before any new record.
    pub fn handle_replay(&mut self, now: &Now, key: SourceKey, resend: Resend) {
        for key in Vec::from_iter(self.lanes.range(lanes_of(key)).map(|(key, _)| *key)) {
            self.with_lane(key, |mirror, lane| {
                lane.request_replay(&mirror.ranges_of(lane, resend));
            });
        }
        self.drive(now);
    }

    /// Steps over what a replay has not named, once the target's policy is known. A request may
    /// have come before that, as after a start without a link.
    pub(super) fn advance_skipped(&mut self, now: &Now, lane: &mut Lane) {
        if lane.reached_skipped().is_none() || lane.awaits_rewind() {
            return;
        }
        if self.may_be_compacted(lane) {
            lane.send_skipped();
        } else if self.require_settings(now, lane) {
            lane.pass_skipped(now);
        }
    }

    fn ranges_of(&self, lane: &Lane, resend: Resend) -> Vec<Range<i64>> {
        match (resend, lane.centre_lost()) {
            (Resend::From(first_offset), _) => lane.replayable_from(first_offset),
            (Resend::Lost, Some(lost)) if self.may_be_compacted(lane) => {
                lane.replayable_from(lost.start)
            }
            (Resend::Lost, _) => lane.replayable_lost(),
        }
    }

    /// The first offset that the centre has lost and that no replay covers yet.
    #[must_use]
    pub fn first_lost(&self, key: SourceKey) -> Option<i64> {
        let lanes = self.lanes.range(lanes_of(key));
        lanes
            .filter_map(|(_, lane)| Some(lane.centre_lost()?.start))
            .min()
    }

    /// The target of a partition whose records may be lost, but do not count as lost yet: the
    /// centre lacks the target, or may be a new one.
    #[must_use]
    pub fn unconfirmed_target(&self, key: SourceKey) -> Option<String> {
        let is_in_doubt = |lane: &Lane| {
            let may_have_moved = !lane.has_reached_centre && lane.centre_lost().is_none();
            may_have_moved || lane.receipt_state.absent_since.is_some()
        };
        let mut lanes = self.lanes.range(lanes_of(key)).map(|(_, lane)| lane);
        let lane = lanes.find(|lane| lane.is_unconfirmed() && is_in_doubt(lane))?;
        Some(lane.target_topic.clone())
    }

    /// Whether the partition is still forwarded here, and its last request is durable.
    #[must_use]
    pub fn is_replay_stored(&self, key: SourceKey) -> bool {
        let mut lanes = self.lanes.range(lanes_of(key)).peekable();
        lanes.peek().is_some() && !lanes.any(|(_, lane)| lane.has_unstored_replay())
    }
}
