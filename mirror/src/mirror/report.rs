//! The status of a mirror, as the admin API and the metrics show it.

use std::time::Duration;

use mirror_client::LinkState;
use mirror_policy::time::Now;

use super::Mirror;
use crate::lane::Lane;
use crate::status::{LaneStatus, MirrorStatus, ReplayStatus};

impl Mirror {
    /// Everything that an operator may want to know.
    #[must_use]
    pub fn status(&self) -> MirrorStatus {
        let (month_bytes, others_month_bytes) = self.traffic.month_bytes();
        let link_fault = self.link.last_fault.clone().filter(|_| self.needs_link());
        MirrorStatus {
            name: self.options.name.clone(),
            link: self.link_state(),
            failed_step: self.link.failed_step.filter(|_| link_fault.is_some()),
            link_fault: link_fault.or_else(|| self.first_fault()),
            next_attempt_at: self.next_attempt_at(),
            limits_reached: self.link.warnings.limits_reached.clone(),
            counters: self.statistics.counters(&self.link),
            missing_records: self.statistics.deleted_records(),
            month_bytes,
            others_month_bytes,
            lanes: self
                .lanes
                .values()
                .map(|lane| lane_status(lane, self.time.last_input()))
                .collect(),
        }
    }

    /// The records that the centre has acknowledged since the start, of topics with this priority.
    #[must_use]
    pub fn forwarded_records(&self, priority: u8) -> u64 {
        self.statistics.forwarded_records(priority)
    }

    /// The offsets that were delivered or skipped since the last call. Every gap is among them
    /// before its `_gap` header is sent.
    pub fn poll_outcomes(&mut self) -> crate::Outcomes {
        self.outbox.take_outcomes()
    }

    pub(super) fn collect_outcomes(&mut self, lane: &mut Lane) {
        self.time.collect_marked(lane);
        self.outbox.collect_outcomes(lane);
    }

    pub(super) fn link_state(&self) -> LinkState {
        if self.traffic.is_paused() {
            return LinkState::Paused;
        }
        let is_shut = self.traffic.shut_until(self.time.last_input()).is_some();
        match self.is_wanted() {
            true if is_shut => LinkState::Waiting,
            _ if self.link.is_up() => LinkState::Up,
            _ if self.link.is_failing() && self.needs_link() => LinkState::Down,
            true => LinkState::Connecting,
            false => LinkState::Idle,
        }
    }

    fn next_attempt_at(&self) -> Option<Duration> {
        match self.link_state() {
            LinkState::Waiting => self.traffic.opens_at(self.time.last_input()),
            LinkState::Down if self.is_wanted() => {
                Some(self.link.next_attempt_at(self.time.last_input().monotonic))
            }
            LinkState::Down
            | LinkState::Connecting
            | LinkState::Up
            | LinkState::Idle
            | LinkState::Paused => None,
        }
    }

    /// False on a node that has handed all its partitions over: its missing uplink is no fault.
    fn needs_link(&self) -> bool {
        self.lane_count() > 0 || self.services.depends_on_link()
    }

    /// Why some partition does not advance although the link works.
    fn first_fault(&self) -> Option<String> {
        let mut waiting = self.lanes.values().filter(|lane| lane.is_lagging());
        waiting.find_map(|lane| {
            let fault = lane.reported_fault(self.time.last_input())?;
            Some(format!("{}: {fault}", lane.topic))
        })
    }
}

fn lane_status(lane: &Lane, now: &Now) -> LaneStatus {
    let (progress, fault) = (&lane.progress, lane.reported_fault(now));
    LaneStatus {
        key: lane.key,
        topic: lane.topic.clone(),
        target_topic: lane.target_topic.clone(),
        target_partition: progress.target.as_ref().map(|target| target.partition),
        cursor: progress.cursor,
        waits_from: lane.waits_from(),
        high_watermark: lane.high_watermark,
        last_success_ms: lane.acknowledged_at.map(|at| at.wall_ms),
        mirrored_records: progress.mirrored_records,
        missing_records: lane.missing_records(),
        gaps: progress.gaps,
        dead_letters: progress.dead_letters,
        possible_duplicates: progress.possible_duplicates,
        fault: fault.map(ToString::to_string),
        missing_right: fault.and_then(|fault| fault.missing_right),
        centre_lost: lane.centre_lost(),
        replay: lane.replay().map(|replay| ReplayStatus {
            first_offset: replay.first_offset,
            next_offset: match lane.awaits_rewind() {
                true => replay.first_offset,
                false => lane.waits_from().max(replay.first_offset),
            },
            end_offset: replay.end_offset,
        }),
    }
}
