//! Holds lanes whose next records lack evidence for their time, and handles refused timestamps.

use std::collections::BTreeSet;
use std::time::Duration;

use kafka_lite::wall_clock::EvidenceWait;
use mirror_policy::interruptions::Interruptions;
use mirror_policy::refused_times::{RefusedBatch, timestamps_of};
use mirror_policy::time::Now;
use mirror_state::Timestamps;
use mirror_state::progress::LaneKey;

use crate::batching::Built;
use crate::lane::Lane;
use crate::mirror::Mirror;

/// The lanes that wait for a time service or for the centre's clock.
#[derive(Debug, Default)]
pub(super) struct Timing {
    pub(super) wait: EvidenceWait,
    interruptions: Interruptions,
    pub(super) held: BTreeSet<LaneKey>,
    /// When the first of them began to wait.
    pub(super) held_since: Duration,
    /// The last status record is too old, or from before a reconnect. The machine may have been
    /// paused since, so even confirmed times wait.
    is_reading_overdue: bool,
    /// Marked records that the centre has stored, until the caller takes the count.
    pub(super) marked_count: u64,
}

impl Mirror {
    /// Whether records wait for evidence. The caller then checks the clock before each input.
    #[must_use]
    pub fn awaits_evidence(&self) -> bool {
        !self.time.timing.held.is_empty()
    }

    /// Whether records wait for a status record that this shard is not sending already.
    #[must_use]
    pub fn needs_status_record(&self) -> bool {
        self.awaits_evidence()
            && self.time.timing.is_reading_overdue
            && !self.services.is_status_pending()
    }

    /// Says whether the node needs a new reading of the centre's clock.
    pub fn set_reading_overdue(&mut self, is_overdue: bool) {
        let is_overdue =
            is_overdue && self.time.clocks.own.is_in_doubt && self.time.clocks.expects_reading();
        if std::mem::replace(&mut self.time.timing.is_reading_overdue, is_overdue) && !is_overdue {
            self.time.timing.wait.restart();
        }
    }

    /// Takes the number of marked records that the centre has stored since the last call.
    pub fn poll_marked(&mut self) -> u64 {
        std::mem::take(&mut self.time.timing.marked_count)
    }

    /// Whether a batch that was just built must be discarded, because its lane waits for evidence.
    pub(in crate::mirror) fn holds(&mut self, now: &Now, key: LaneKey, built: &Built) -> bool {
        let overdue_ms = self
            .time
            .timing
            .is_reading_overdue
            .then_some(built.max_timestamp);
        let Some(time_ms) = built
            .pending_ms
            .or(overdue_ms)
            .filter(|_| built.records > 0)
        else {
            return false;
        };
        let age_ms = self
            .time
            .clocks
            .corrected(now)
            .wall_ms
            .saturating_sub(time_ms);
        self.update_expectation();
        if !self.time.timing.wait.holds(now.monotonic, age_ms) {
            return false;
        }
        if self.time.timing.held.is_empty() {
            self.time.timing.held_since = now.monotonic;
        }
        self.time.timing.held.insert(key);
        true
    }

    fn update_expectation(&mut self) {
        let is_needed = !self.time.clocks.own.is_confirmed || self.time.timing.is_reading_overdue;
        self.time
            .timing
            .wait
            .set_centre_expected(is_needed && self.time.clocks.expects_reading());
    }

    /// Releases the held lanes once their wait has ended.
    pub(in crate::mirror) fn review_held(&mut self, now: &Now) {
        if !self.awaits_evidence() {
            return;
        }
        self.watchdog.restart(now);
        self.update_expectation();
        if !self.link.is_up() {
            self.time
                .timing
                .interruptions
                .handle_lost(now, &mut self.time.timing.wait);
        }
        if !self.time.timing.wait.is_waiting(now.monotonic) {
            self.queues
                .wake_each(std::mem::take(&mut self.time.timing.held));
        }
    }

    /// The centre refuses a timestamp of the lane's first batch, which the caller then cuts anew.
    pub(in crate::mirror) fn handle_invalid_timestamp(
        &mut self,
        now: &Now,
        lane: &mut Lane,
        reason: &str,
    ) {
        let bytes = lane.batches.front().and_then(|batch| batch.bytes.as_ref());
        let timestamps = bytes
            .and_then(|bytes| timestamps_of(bytes))
            .unwrap_or_default();
        let Some(intent) = lane.progress.in_flight.front().copied() else {
            return;
        };
        let batch = RefusedBatch {
            timestamps: &timestamps,
            built_ms: Timestamps::from_built_ms(intent.built_ms).present_ms(),
            is_clock_confirmed: self.time.clocks.own.is_confirmed,
        };
        let now = self.time.clocks.corrected(now);
        match lane.adaptations.refused_times.handle_refusal(&now, batch) {
            Some(count) => lane.adaptations.tighten_batches(count, intent.end_offset),
            None => self.narrow(lane, reason),
        }
        self.time.clocks.untimed_topic = Some(lane.topic.clone());
    }
}
