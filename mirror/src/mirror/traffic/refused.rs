//! Keeps lanes cheap that the centre refuses again and again.
//!
//! The refused lanes of a topic take turns, and the first success ends all pauses. A large batch
//! is not sent again while the centre gives the same error to a probe, which has zero bytes of
//! records. Kafka checks the rights and the topic before it rejects a probe as invalid.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kafka_lite::error_code::ErrorCode;
use mirror_client::is_elsewhere;
use mirror_policy::limits::{
    EXCHANGE_BYTES, HANDSHAKE_BYTES, PROBE_MISSES_MAX, PROBED_BATCH_BYTES, REFUSAL_GAP,
    REFUSAL_PROBES_MAX, REFUSAL_REST_MIN, REFUSAL_TURN_AGES, REFUSALS_FREE, REPLICA_WATCH_INTERVAL,
};
use mirror_policy::time::Now;
use mirror_state::progress::LaneKey;

use super::replica_watch::ReplicaWatch;
use crate::lane::{Lane, Probe};
use crate::mirror::Mirror;

/// The refused lanes of a mirror.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    /// By target topic: the latest attempt that is scheduled.
    turns: BTreeMap<String, Duration>,
    resting: BTreeSet<LaneKey>,
    /// The link's count of connections at the last refusal.
    connects: u64,
    watch: Option<ReplicaWatch>,
}

impl Mirror {
    /// Ends the pauses after refusals, because the operator may have removed the cause.
    pub fn retry_now(&mut self, now: &Now) {
        self.link.end_backoff();
        self.link.metadata.end_rest();
        self.services.end_pause();
        self.end_rests();
        self.wake_all();
        self.drive(now);
    }

    /// Extends the pause of a lane whose attempt has just failed.
    pub(in crate::mirror) fn pace_refusals(&mut self, now: &Now, lane: &mut Lane) {
        if lane.refused.streak.failures() == 0 && self.traffic.refusals.resting.remove(&lane.key) {
            self.end_rests();
        }
        if !std::mem::take(&mut lane.refused.has_failed) || lane.refused.spent_bytes == 0 {
            return;
        }
        let mut bytes = std::mem::take(&mut lane.refused.spent_bytes);
        if !self.link.metadata.is_current(&lane.target_topic) {
            bytes += self.link.metadata.exchange_bytes(&lane.target_topic);
        }
        if std::mem::replace(&mut self.traffic.refusals.connects, self.link.connects)
            != self.link.connects
        {
            bytes += HANDSHAKE_BYTES;
        }
        let at = self.traffic.refusals.take_turn(now.monotonic, lane, bytes);
        lane.retry_at = lane.retry_at.max(Some(at));
        lane.refused.is_resting = at > now.monotonic + REFUSAL_REST_MIN;
        if lane.refused.is_resting {
            self.traffic.refusals.resting.insert(lane.key);
        }
        if lane.refused.probe_misses >= PROBE_MISSES_MAX
            && at > now.monotonic + REPLICA_WATCH_INTERVAL
            && self.traffic.refusals.watch.is_none()
            && let Some(target) = lane.progress.target.clone()
        {
            let watch = ReplicaWatch::new(now.monotonic, lane.key, target, &self.link.metadata);
            self.traffic.refusals.watch = Some(watch);
        }
        lane.prepare_probe();
    }

    /// Ends all pauses if the watched partition may take records again.
    pub(in crate::mirror) fn watch_replicas(&mut self, now: &Now) {
        let watch = &mut self.traffic.refusals.watch;
        watch.take_if(|watch| self.lanes.get(&watch.lane).is_none());
        if let Some(watch) = watch
            && watch.has_improved(now.monotonic, &mut self.link.metadata)
        {
            self.end_rests();
        }
    }

    fn end_rests(&mut self) {
        self.traffic.refusals.turns.clear();
        self.traffic.refusals.watch = None;
        for key in std::mem::take(&mut self.traffic.refusals.resting) {
            if let Some(lane) = self.lanes.get_mut(&key) {
                (lane.retry_at, lane.refused.is_resting) = (None, false);
                self.queues.wake(key);
            }
        }
    }

    /// The response to a probe, with its error.
    pub(in crate::mirror) fn handle_probed(
        &mut self,
        now: &Now,
        lane: &mut Lane,
        code: Option<ErrorCode>,
    ) {
        if lane.probe != Probe::Sent {
            return;
        }
        lane.probe = Probe::Answered;
        if code.is_some() && code == lane.refused.code {
            // Another broker may lead the partition by now.
            if code.is_some_and(is_elsewhere) {
                self.link.metadata.mark_stale(&lane.target_topic);
                lane.enter_placing();
            }
            lane.refused.probe_misses = 0;
            lane.retry_later(now, &mut self.random);
        } else {
            lane.refused.probe_misses += 1;
            lane.refused.code = None;
        }
        lane.repeat_check_if_in_doubt(now);
    }
}

impl Refusals {
    /// When the metadata of the watched partition is requested next.
    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        Some(self.watch.as_ref()?.due_at)
    }

    pub(super) fn wants_link(&self, now: &Now) -> bool {
        self.poll_timeout().is_some_and(|at| at <= now.monotonic)
    }

    /// When a lane may make its next attempt.
    fn take_turn(&mut self, now: Duration, lane: &mut Lane, bytes: u64) -> Duration {
        self.turns.retain(|_, at| now < *at + REFUSAL_GAP);
        let streak = &mut lane.refused.streak;
        let pause = streak.fail(now, bytes.saturating_mul(self.turns.len().max(1) as u64));
        if pause.is_zero() {
            return now;
        }
        let last = self.turns.entry(lane.target_topic.clone()).or_insert(now);
        let (turn, latest) = (
            now.max(*last) + pause,
            now + streak.age(now) * REFUSAL_TURN_AGES,
        );
        if turn <= latest {
            *last = turn;
        }
        streak.until = turn.min(latest);
        streak.until
    }
}

impl Lane {
    /// The centre has refused the first batch for a reason other than its records.
    pub(in crate::mirror) fn handle_refused(&mut self, now: &Now, code: ErrorCode) {
        let is_large = self.kept_bytes() > PROBED_BATCH_BYTES;
        // A probe could cause these errors itself.
        let is_ambiguous = matches!(
            code,
            ErrorCode::CorruptMessage | ErrorCode::InvalidRequest | ErrorCode::UnknownServerError
        );
        self.refused.code = (is_large && !is_ambiguous).then_some(code);
        if self.refused.code.is_some() && self.refused.probe_misses < PROBE_MISSES_MAX {
            // The next attempt is only a probe.
            self.refused.spent_bytes = EXCHANGE_BYTES;
            return;
        }
        // The probe has not shown this refusal, so a single record takes its place.
        if is_large
            && self.refused.streak.is_standing()
            && !self.is_in_doubt()
            && let Some(first) = self
                .progress
                .in_flight
                .front()
                .filter(|one| one.records > 1)
        {
            self.adaptations.limit_batches(1, first.first_offset + 1);
            self.recut(now);
        }
    }

    /// The connection of a probe is gone. A centre may close it because of the probe.
    pub(in crate::mirror) fn handle_probe_lost(&mut self) {
        let refused = &mut self.refused;
        refused.probe_misses += u32::from(refused.code.is_some());
        refused
            .code
            .take_if(|_| refused.probe_misses > PROBE_MISSES_MAX);
        self.probe = refused.code.map_or(Probe::None, |_| Probe::Due);
    }

    fn prepare_probe(&mut self) {
        let failures = self.refused.streak.failures();
        if failures < REFUSALS_FREE
            || failures.is_multiple_of(REFUSAL_PROBES_MAX)
            || self.batches.is_empty()
        {
            self.refused.code = None;
        }
        if self.refused.code.is_some() {
            self.probe = Probe::Due;
        }
        if self.refused.is_resting && !self.is_in_doubt() {
            // Other topics need the memory.
            self.batches.iter_mut().for_each(|batch| batch.bytes = None);
            self.prepared = None;
        }
    }
}
