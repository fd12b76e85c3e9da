//! Source partitions that come, grow and go, and the lanes that they get.

use mirror_policy::limits::WIDE_KEY_LANES_MAX;
use mirror_policy::time::Now;
use mirror_policy::warnings::{Kind, Limit};
use mirror_state::SourceKey;
use mirror_state::progress::{LaneKey, Progress};

use super::{Mirror, SourceStart, lanes_of};
use crate::lane::{Lane, Linger};
use crate::options::PartitionMapping;

impl Mirror {
    /// Whether there is room for the lanes of another source partition.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.lane_count() < self.options.lanes_max
    }

    /// A partition was left out because [`Mirror::has_room`] is false.
    pub fn handle_partition_refused(&mut self, now: &Now) {
        self.link.warnings.reach(now, Limit::Partitions);
    }

    /// A source partition is led by this node and belongs to this mirror. To be given only while
    /// [`Mirror::has_room`].
    pub fn handle_source(&mut self, now: &Now, key: SourceKey, mut start: SourceStart) {
        for id in self.link.awaiting(|purpose| purpose.concerns(key)) {
            let lost = self.link.close(now, &mut self.random, id, "new leadership");
            self.handle_lost(lost);
        }
        let truncated = start.truncate_progress();
        if !truncated.is_empty() {
            let text = format!(
                "topic {} has lost records that the mirror had read; the records that replace \
                 them are forwarded",
                start.topic
            );
            self.link.warnings.warn(now, Kind::Diverged, &text);
        }
        let target = self.options.target_of(&start.topic);
        self.link.metadata.want(&target, start.partitions);
        for target in start
            .progress
            .values()
            .filter_map(|one| one.target.as_ref())
        {
            self.link.clusters.expect(&target.cluster_id);
        }
        self.traffic.add_priority(start.priority);
        let known = start.lanes();
        // Dead letters go to any partition of the target, so a retry has a lane for each.
        let mapping = match key.is_retry() {
            true => PartitionMapping::Key,
            false => self.options.mapping,
        };
        match (known, mapping) {
            (Some(lanes), mapping) => {
                if !key.is_retry() && !self.options.rekeys && start.keeps_mapping(mapping, &key) {
                    self.statistics.note_kept_mapping();
                }
                self.add_lanes(now, key, &start, lanes);
            }
            (None, PartitionMapping::Sticky | PartitionMapping::Preserve) => {
                self.add_lanes(now, key, &start, 1);
            }
            (None, PartitionMapping::Key) => self.unplaced.insert(key, start),
        }
        for key in Vec::from_iter(self.lanes.range(lanes_of(key)).map(|(key, _)| *key)) {
            self.with_lane(key, |mirror, lane| {
                if let Some(&sent_end) = truncated.get(&key.lane) {
                    lane.handle_lost_end(now, sent_end);
                }
                if let Some(switch) = lane.follow_target(now) {
                    mirror.report_switch(now, lane, &switch);
                }
            });
        }
        self.drive(now);
    }

    pub(super) fn add_lanes(
        &mut self,
        now: &Now,
        source: SourceKey,
        start: &SourceStart,
        lanes: i32,
    ) {
        let target = self.options.target_of(&start.topic);
        for number in 0..lanes.clamp(1, WIDE_KEY_LANES_MAX) {
            let key = LaneKey {
                source,
                lane: number,
            };
            let known = start.progress.get(&number).cloned();
            let is_written = known.as_ref().is_some_and(|one| one.lanes == lanes);
            let mut progress = known.unwrap_or_else(|| Progress::starting_at(start.begin()));
            let receipts = start.receipts.get(&number).cloned();
            let is_current = receipts
                .as_ref()
                .is_some_and(|one| one.leader_epoch >= progress.leader_epoch);
            progress.lanes = lanes;
            progress.leader_epoch = start.leader_epoch;
            let shared_end = progress.shared_epoch.map(|epoch| start.end_of(epoch));
            let mut lane = Lane::new(key, &start.topic, target.clone(), progress);
            lane.durability
                .configure(self.options.cursor_delay, is_written);
            lane.priority = start.priority;
            if start.priority < self.options.last_priority {
                lane.linger = Linger::URGENT;
            }
            lane.source_partitions = start.partitions;
            lane.kind = start.kind;
            lane.omitted_end = start.omitted_end;
            lane.take_over(start.own_offset, start.high_watermark, shared_end);
            lane.inheritance.others_end = start.end_of_others(&lane.progress);
            if let Some(replay) = start.replays.get(&number) {
                lane.resume_replay(*replay);
            }
            lane.marks = start.marks.get(&number).cloned().unwrap_or_default();
            lane.marks.release(start.omitted_end);
            lane.marks.begin(now, start.leader_epoch);
            lane.handle_source(
                now,
                start.log_start_offset,
                start.high_watermark,
                self.options.linger,
            );
            lane.resume_receipts(receipts, is_current && !start.may_be_outdated);
            if start.may_be_outdated {
                lane.count_backlog(now, lane.waits_from());
            }
            self.checks.handle_lane_added(now, &lane);
            self.lanes.insert(key, Box::new(lane));
            self.queues.wake(key);
        }
    }

    /// A source partition has grown or lost its beginning.
    pub fn handle_source_moved(
        &mut self,
        now: &Now,
        key: SourceKey,
        log_start_offset: i64,
        high_watermark: i64,
    ) {
        self.unplaced
            .handle_moved(key, log_start_offset, high_watermark);
        let linger = self.options.linger;
        for (key, lane) in self.lanes.range_mut(lanes_of(key)) {
            let missing = lane.unannounced();
            lane.handle_source(now, log_start_offset, high_watermark, linger);
            if lane.unannounced() > missing {
                let text = format!(
                    "records of topic {} were deleted before they were mirrored; unless they were \
                     trimmed, raise storage.bytes.max or set mirror.when.full = \"reject\"",
                    lane.topic
                );
                self.link.warnings.warn(now, Kind::Gap, &text);
            }
            self.queues.wake(*key);
        }
        self.drive(now);
    }

    /// A source partition is gone, or led elsewhere.
    pub fn handle_source_removed(&mut self, now: &Now, key: SourceKey) {
        self.unplaced.handle_removed(key);
        let gone: Vec<LaneKey> = self
            .lanes
            .range(lanes_of(key))
            .map(|(key, _)| *key)
            .collect();
        for lane in gone {
            if let Some(removed) = self.lanes.remove(&lane) {
                self.queues.remove(&removed);
                self.checks.handle_lane_removed(&removed);
            }
            self.outbox.forget_unrecoverable(lane);
        }
        self.drive(now);
    }
}
