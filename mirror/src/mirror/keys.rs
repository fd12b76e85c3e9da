//! The number of lanes with `partitions = "key"`, and the change from one lane to them (`rekey`).
//!
//! The single lane completes its batches, and stores its cursor without a target. All new lanes
//! start at that cursor.
//!
//! Invariant: lane 0 takes no target until the starts of the others are durable, because after a
//! crash they would start at its cursor.

use std::collections::BTreeMap;
use std::time::Duration;

use mirror_policy::limits::{KEY_LANES_MAX, WIDE_KEY_LANES_MAX};
use mirror_policy::time::Now;
use mirror_state::progress::LaneKey;

use super::{Mirror, SourceStart, lanes_of};
use crate::lane::Lane;
use crate::options::PartitionMapping;

/// Age at which the metadata is requested again while records are placed by key. No response to a
/// batch shows that its topic has grown.
const KEY_METADATA_AGE: Duration = Duration::from_secs(900);

/// A target whose keys are not where Kafka's producers put them, in spite of `partitions = "key"`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Misplaced {
    /// The number of partitions for which its keys are placed.
    pub used_count: i32,
    /// Those that the target has.
    pub partition_count: i32,
}

impl Mirror {
    /// The lanes for a new source whose target has so many partitions. Wide mappings leave half of
    /// the memory for lanes to other sources.
    pub(super) fn lanes_for(&self, partition_count: i32) -> i32 {
        let total = self
            .lanes
            .len()
            .saturating_add(partition_count.unsigned_abs() as usize);
        let may_be_wide = self.options.mapping == PartitionMapping::Key
            && partition_count <= WIDE_KEY_LANES_MAX
            && total.saturating_mul(2) <= self.options.lanes_max;
        match may_be_wide {
            true => partition_count,
            false => partition_count.min(KEY_LANES_MAX),
        }
    }

    /// By target topic.
    #[must_use]
    pub fn misplaced_keys(&self) -> BTreeMap<String, Misplaced> {
        let mut all = BTreeMap::new();
        if self.options.mapping != PartitionMapping::Key {
            return all;
        }
        for lane in self
            .lanes
            .values()
            .filter(|lane| !lane.key.source.is_retry())
        {
            let used_count = lane.progress.lanes;
            let partition_count = self.target_count(lane).unwrap_or(0);
            if !self.places_like_producers(lane) && !self.may_rekey(lane) {
                all.insert(
                    lane.target_topic.clone(),
                    Misplaced {
                        used_count,
                        partition_count,
                    },
                );
            }
        }
        all
    }

    /// Whether all keys of a lane belong in its partition. True while that is unknown.
    fn places_like_producers(&self, lane: &Lane) -> bool {
        let Some(partition_count) = self.target_count(lane) else {
            return true;
        };
        let topic = self.link.metadata.topic(&lane.target_topic);
        // A lane keeps its partition if its topic is created again.
        let has_other_partition = lane.progress.target.as_ref().is_some_and(|target| {
            topic.is_some_and(|topic| topic.topic_id == target.topic_id)
                && target.topic == lane.target_topic
                && target.cluster_id == self.link.metadata.cluster_id()
                && target.partition != lane.key.lane % partition_count
        });
        let lane_count = lane.progress.lanes;
        lane_count == 0 || (lane_count % partition_count == 0 && !has_other_partition)
    }

    /// A batch was acknowledged, so the link is in use anyway.
    pub(super) fn review_partition_counts(&mut self, now: &Now) {
        if self.options.mapping == PartitionMapping::Key {
            self.link.metadata.refresh_if_older(now, KEY_METADATA_AGE);
        }
    }

    fn target_count(&self, lane: &Lane) -> Option<i32> {
        let info = self.link.metadata.topic(&lane.target_topic)?;
        i32::try_from(info.leaders.len())
            .ok()
            .filter(|count| *count > 0)
    }

    fn may_rekey(&self, lane: &Lane) -> bool {
        let fits = |count: i32| {
            let total = self
                .lanes
                .len()
                .saturating_add(count.unsigned_abs() as usize);
            count > 1 && self.lanes_for(count) == count && total <= self.options.lanes_max
        };
        self.options.rekeys
            && self.options.mapping == PartitionMapping::Key
            && lane.progress.lanes == 1
            && !lane.key.source.is_retry()
            && self.target_count(lane).is_some_and(fits)
    }

    /// Whether a lane must build no further batch. Only it can complete a replay of its records.
    pub(super) fn must_rekey(&self, lane: &Lane) -> bool {
        self.may_rekey(lane)
            && lane.has_unread()
            && lane.replay().is_none()
            && lane.centre_lost().is_none()
    }

    /// Whether a lane waits for [`Self::finish_rekey`], or for the starts of the other lanes.
    pub(super) fn awaits_starts(&self, lane: &Lane) -> bool {
        let progress = &lane.progress;
        if lane.key.lane > 0 || progress.target.is_some() {
            return false;
        }
        let mut others = self.lanes.range(lanes_of(lane.key.source));
        progress.lanes == 0
            || (progress.cursor > lane.log_start_offset
                && others.any(|(_, other)| !other.durability.has_durable_start()))
    }

    /// Replaces a lane that has stored its cursor without a target.
    pub(super) fn finish_rekey(&mut self, now: &Now, key: LaneKey) {
        let is_ready =
            |lane: &&Lane| lane.progress.lanes == 0 && lane.is_settled() && !lane.awaits_rewind();
        let Some(lane) = self.lanes.get(&key).filter(is_ready) else {
            return;
        };
        let Some(count) = self.target_count(lane) else {
            let target = lane.target_topic.clone();
            return self.need(now, &target);
        };
        let start = SourceStart {
            topic: lane.topic.clone(),
            partitions: lane.source_partitions,
            log_start_offset: lane.log_start_offset,
            omitted_end: lane.omitted_end,
            high_watermark: lane.high_watermark,
            own_offset: lane.own_offset,
            leader_epoch: lane.progress.leader_epoch,
            priority: lane.priority,
            kind: lane.kind,
            progress: BTreeMap::from([(0, lane.progress.clone())]),
            marks: BTreeMap::from([(0, lane.marks.clone())]),
            ..SourceStart::default()
        };
        self.lanes.remove(&key);
        self.add_lanes(now, key.source, &start, self.lanes_for(count));
    }
}
