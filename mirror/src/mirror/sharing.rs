//! With `partitions = "key"`, the lanes of a source share their reads.
//!
//! The ready lanes that have the same position form a group. Its first lane requests the read, and
//! one draft builds a batch for each. Every lane keeps its own intents, producer id and cursor.
//!
//! Invariants        1. without a backlog, no lane waits for another.
//!                   2. with one, a group waits for the lanes at its position and behind it, and
//!                      its read ends where the next lane ahead is. So lanes that were separated
//!                      meet again.
//!                   3. a wait leaves no broker idle for more than [`SHARED_READ_WAIT`]. A lane
//!                      that has caused one is not waited for until it reads new records.

use std::collections::{BTreeMap, BTreeSet};

use kafka_lite::order::CollectByInsert;
use mirror_policy::limits::{SHARED_READ_LANES_MAX, SHARED_READ_WAIT};
use mirror_policy::time::Now;
use mirror_state::SourceKey;
use mirror_state::progress::LaneKey;

use super::{Mirror, lanes_of};
use crate::batching::SharedLimit;
use crate::lane::{Lane, Position};

impl Mirror {
    /// Starts the reads of a source's ready lanes, once all its due lanes have been driven.
    pub(super) fn start_shared_reads(&mut self, now: &Now, source: SourceKey) {
        if self.queues.has_due_lane(source) {
            return;
        }
        let mut groups: BTreeMap<Position, Vec<LaneKey>> = BTreeMap::new();
        for lane in self.sharing_lanes(source) {
            if lane.sharing.is_ready {
                groups.entry(lane.position()).or_default().push(lane.key);
            }
        }
        for (position, mut group) in groups {
            self.retain_readable(&mut group);
            if group.is_empty() {
                continue;
            }
            let has_backlog = self.lanes_in(&group).any(Lane::has_backlog);
            if has_backlog && self.must_wait(now, source, position, &group) {
                continue;
            }
            let offsets = (self.sharing_lanes(source)).map(|lane| lane.position().first_offset);
            let ahead = offsets.filter(|offset| has_backlog && *offset > position.first_offset);
            let end_offset = ahead.min().unwrap_or(i64::MAX);
            self.queues
                .wake_each(group.get(SHARED_READ_LANES_MAX).copied());
            group.truncate(SHARED_READ_LANES_MAX);
            self.start_group(&group, end_offset);
        }
    }

    fn sharing_lanes(&self, source: SourceKey) -> impl Iterator<Item = &Lane> {
        let lanes = self.lanes.range(lanes_of(source)).map(|(_, lane)| lane);
        lanes.filter(|lane| lane.shares_reads())
    }

    fn lanes_in<'a>(&'a self, group: &'a [LaneKey]) -> impl Iterator<Item = &'a Lane> {
        group.iter().filter_map(|key| self.lanes.get(key))
    }

    /// Removes the lanes for which there is no slot or no memory. One of them queues for the rest.
    fn retain_readable(&mut self, group: &mut Vec<LaneKey>) {
        for has_batch in [false, true] {
            if self.may_read(has_batch, 0) {
                continue;
            }
            let is_excluded = |key: &LaneKey| {
                (self.lanes.get(key)).is_some_and(|lane| (lane.kept_bytes() > 0) == has_batch)
            };
            let first = group.iter().copied().find(is_excluded);
            group.retain(|key| !is_excluded(key));
            if let Some(key) = first {
                self.queue_for_read(has_batch, key);
            }
        }
    }

    /// Whether a group, whose keys ascend, waits for other lanes.
    fn must_wait(
        &mut self,
        now: &Now,
        source: SourceKey,
        position: Position,
        group: &[LaneKey],
    ) -> bool {
        let is_awaited = |lane: &&Lane| {
            let is_behind = lane.position() < position && !lane.sharing.is_stalled;
            is_behind || (lane.position() == position && group.binary_search(&lane.key).is_err())
        };
        let awaited = self.sharing_lanes(source).filter(is_awaited);
        let awaited = Vec::from_iter(awaited.map(|lane| lane.key));
        if awaited.is_empty() {
            return false;
        }
        let timers = self.lanes_in(group).map(|lane| lane.sharing.wait_until);
        let until = timers.flatten().min();
        if until.is_some_and(|until| until > now.monotonic) {
            return true;
        }
        if until.is_some() && self.has_idle_broker(now, source, position, group) {
            for key in awaited {
                if let Some(lane) = self.lanes.get_mut(&key) {
                    lane.sharing.is_stalled = true;
                }
            }
            return false;
        }
        let mut timer = Some(now.monotonic + SHARED_READ_WAIT);
        for key in group {
            if let Some(lane) = self.lanes.get_mut(key) {
                lane.sharing.wait_until = timer.take();
            }
        }
        true
    }

    /// Whether a broker of the group has taken all the batches from before `position`.
    fn has_idle_broker(
        &self,
        now: &Now,
        source: SourceKey,
        position: Position,
        group: &[LaneKey],
    ) -> bool {
        let busy: BTreeSet<_> = self
            .sharing_lanes(source)
            .filter(|lane| lane.position() == position && lane.is_sending(now))
            .filter_map(|lane| self.leader_of(lane))
            .collect_by_insert();
        let mut leaders = self.lanes_in(group).map(|lane| self.leader_of(lane));
        leaders.any(|leader| leader.is_none_or(|leader| !busy.contains(&leader)))
    }

    /// New batches end at `end_offset` at the latest.
    fn start_group(&mut self, group: &[LaneKey], end_offset: i64) {
        for key in group {
            let Some(lane) = self.lanes.get_mut(key) else {
                continue;
            };
            let mut reading = lane.next_reading();
            if !reading.is_rebuild {
                reading.end_offset = reading.end_offset.min(end_offset);
                lane.sharing.is_stalled = false;
            }
            lane.reading = Some(reading);
            lane.sharing.is_ready = false;
            lane.sharing.wait_until = None;
        }
        if let Some((key, followers)) = group.split_first()
            && let Some(mut lane) = self.lanes.remove(key)
        {
            lane.sharing.followers = followers.iter().map(|key| key.lane).collect();
            self.request_read(&lane);
            self.lanes.insert(*key, lane);
            self.refresh();
        }
    }

    /// The memory for the shared read of `key`. Larger batches compress better, so a backlog takes
    /// a second slot if no other lane needs it.
    pub(super) fn reserve_shared(&mut self, key: LaneKey) -> SharedLimit {
        self.refresh();
        let lane = self.lanes.get(&key);
        let is_compressible = lane.is_some_and(|lane| lane.sharing.is_compressible);
        let memory = self.batch_memory();
        let is_double = lane.is_some_and(Lane::has_backlog) && self.reads.try_double(key, memory);
        SharedLimit {
            batch_bytes: self.batch_bytes_max() << usize::from(is_double),
            density: 1 + usize::from(is_compressible),
        }
    }

    /// A lane that has requested a read, and those that share it.
    pub(super) fn readers_of(&self, key: LaneKey) -> Vec<LaneKey> {
        let lane = self.lanes.get(&key);
        let followers = lane.into_iter().flat_map(|lane| &lane.sharing.followers);
        let followers = followers.map(|&lane| LaneKey { lane, ..key });
        [key].into_iter().chain(followers).collect()
    }
}
