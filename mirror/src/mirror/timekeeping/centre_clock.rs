//! Reads the centre's clock, and applies what the node knows about its own to waiting batches.
//!
//! The centre's clock is in the response to a status record. While the own clock is in doubt, a
//! mirror that sends no status reads it from DescribeQuorum, before it builds a batch. So does one
//! whose status records fail or are late, or whose status topic lacks `LogAppendTime`.
//!
//! Invariants        1. a centre that does not respond to that request delays records only for a
//!                      few attempts.
//!                   2. a correction changes the timestamps of a batch, never its records or its
//!                      sequences. So the centre still recognises a resend.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kafka_lite::api::describe_quorum::{
    DescribeQuorumRequest, DescribeQuorumResponse, QuorumPartition, QuorumTopic,
};
use kafka_lite::catalog::METADATA_TOPIC;
use kafka_lite::wall_clock::{CLOCK_TOLERANCE_MS, ClockStatus};
use mirror_client::{ConnectionId, SendFault};
use mirror_policy::limits::STATUS_TIME_WAIT;
use mirror_policy::time::Now;
use mirror_state::progress::LaneKey;

use crate::lane::{BatchState, Lane};
use crate::mirror::Mirror;
use crate::purpose::Purpose;
use crate::schedule::Gate;

/// Time between two readings of the centre's clock. A free-running clock drifts by seconds in it.
const READ_INTERVAL: Duration = Duration::from_secs(86_400);

/// The same for a site with commands that expire, whose clock may drift by a second.
const PRECISE_READ_INTERVAL: Duration = Duration::from_secs(6 * 3600);

/// The same while the clocks disagree, or after the request was lost several times.
const RETRY_INTERVAL: Duration = Duration::from_secs(3600);

/// A reading that took longer may be wrong by more than a second, and is repeated once.
const PRECISE_ROUND_TRIP: Duration = Duration::from_secs(2);

/// Lost requests in a row after which records no longer wait for the centre's clock.
const LOST_REQUESTS_MAX: u32 = 3;

/// How the last reading of the centre's clock relates to the connections.
#[derive(Debug, Default)]
struct Reconnects {
    /// A reading has arrived since the last reconnect.
    has_reading: bool,
    /// A connection was lost, and none has been opened since.
    has_lost_connection: bool,
    /// A reconnect has made the last reading stale, until the caller takes that.
    is_reading_stale: bool,
}

/// What a mirror knows about the clocks.
#[derive(Debug, Default)]
pub(super) struct Clocks {
    pub(super) own: Arc<ClockStatus>,
    sends_status: bool,
    /// The clock is read even if no lane has anything to send.
    is_always_read: bool,
    /// The last status record has failed, or its response had no time.
    pub(super) is_status_untimed: bool,
    /// A topic whose timestamps the centre has refused, until the caller takes it.
    pub(super) untimed_topic: Option<String>,
    /// The same for a topic whose timestamps the centre has replaced.
    pub(super) restamped_topic: Option<String>,
    next_read_at: Duration,
    reconnects: Reconnects,
    /// When the request was sent whose response is outstanding.
    sent_at: Option<Duration>,
    lost_count: u32,
    last_round_trip: Duration,
    /// The centre's time, until the caller takes it.
    centre_ms: Option<i64>,
    /// Lanes with batches that were built before the last change of the corrections.
    outdated: BTreeSet<LaneKey>,
}

impl Clocks {
    /// `now` with the known error of the wall clock removed.
    pub(super) fn corrected(&self, now: &Now) -> Now {
        Now {
            wall_ms: now.wall_ms.saturating_add(self.own.shift_ms),
            is_disputed: now.is_disputed && self.own.ahead_of_centre_ms.is_none(),
            ..*now
        }
    }

    fn is_read_due(&self, now: &Now) -> bool {
        let is_wanted = self.own.is_in_doubt || self.own.disagreement_ms().is_some();
        is_wanted && self.sent_at.is_none() && now.monotonic >= self.next_read_at
    }

    const fn is_timed_by_status(&self) -> bool {
        self.sends_status && !self.is_status_untimed
    }

    /// Whether a status record or an outstanding request will show the centre's clock.
    pub(super) const fn expects_reading(&self) -> bool {
        self.is_timed_by_status() || self.sent_at.is_some()
    }

    pub(super) fn wants_link(&self, now: &Now) -> bool {
        self.is_always_read && !self.is_timed_by_status() && self.is_read_due(now)
    }

    pub(super) fn handle_disconnected(&mut self) {
        self.reconnects.has_lost_connection = true;
    }

    pub(super) fn handle_lost(&mut self, now: &Now) {
        self.sent_at = None;
        self.lost_count += 1;
        if self.lost_count >= LOST_REQUESTS_MAX {
            self.next_read_at = now.monotonic + RETRY_INTERVAL;
        }
    }

    /// The response to a request that left at `sent_at` shows the centre's clock.
    pub(super) fn handle_centre_time(&mut self, now: &Now, sent_at: Duration, centre_ms: i64) {
        let round_trip = now.monotonic.saturating_sub(sent_at);
        if round_trip > Duration::from_millis(CLOCK_TOLERANCE_MS) {
            self.next_read_at = now.monotonic + RETRY_INTERVAL;
            return;
        }
        let delay_ms = i64::try_from((round_trip / 2).as_millis()).unwrap_or(0);
        self.reconnects.has_reading = true;
        self.centre_ms = Some(centre_ms.saturating_add(delay_ms));
        self.next_read_at = match now.wall_ms.abs_diff(centre_ms) > CLOCK_TOLERANCE_MS {
            true => now.monotonic + RETRY_INTERVAL,
            false if self.is_always_read => now.monotonic + PRECISE_READ_INTERVAL,
            false => now.monotonic + READ_INTERVAL,
        };
        let previous = std::mem::replace(&mut self.last_round_trip, round_trip);
        if self.is_always_read && round_trip > PRECISE_ROUND_TRIP && previous <= PRECISE_ROUND_TRIP
        {
            self.next_read_at = now.monotonic;
        }
    }
}

impl Mirror {
    /// Takes what the node knows about its clock; to be called before an input whenever it changes.
    /// `sends_status` says that some shard of the node sends this mirror's status records.
    pub fn set_clock_status(&mut self, status: Arc<ClockStatus>, sends_status: bool) {
        self.time.clocks.sends_status = sends_status;
        if Arc::ptr_eq(&status, &self.time.clocks.own) {
            return;
        }
        self.time.timing.wait.handle_status(&status);
        self.queues
            .wake_each(std::mem::take(&mut self.time.timing.held));
        if status.tag != self.time.clocks.own.tag {
            self.time.clocks.next_read_at = Duration::ZERO;
        }
        if status.corrections != self.time.clocks.own.corrections {
            self.mark_batches_outdated();
            for lane in self.lanes.values_mut() {
                lane.adaptations.refused_times.handle_corrected();
            }
        }
        self.time.clocks.own = status;
    }

    fn mark_batches_outdated(&mut self) {
        self.reads.invalidate_drafts();
        for lane in self.lanes.values().filter(|lane| !lane.batches.is_empty()) {
            self.time.clocks.outdated.insert(lane.key);
            self.queues.wake(lane.key);
        }
    }

    /// A connection is open. If one was lost before, the machine may have been paused, so a time
    /// that only the centre has confirmed needs a new reading. That includes the batches that were
    /// sent on the lost connection.
    pub(in crate::mirror) fn review_clock_on_connect(&mut self) {
        if !std::mem::take(&mut self.time.clocks.reconnects.has_lost_connection) {
            return;
        }
        if std::mem::take(&mut self.time.clocks.reconnects.has_reading) {
            self.time.clocks.next_read_at = Duration::ZERO;
        }
        if self.time.clocks.own.is_in_doubt && self.time.clocks.own.is_confirmed {
            self.time.clocks.reconnects.is_reading_stale = true;
            self.mark_batches_outdated();
        }
    }

    /// Whether the last input has made the node's reading of the centre's clock stale.
    pub fn poll_stale_reading(&mut self) -> bool {
        std::mem::take(&mut self.time.clocks.reconnects.is_reading_stale)
    }

    /// The time that the centre's clock showed at the last input, if that input revealed it.
    pub fn poll_centre_time(&mut self) -> Option<i64> {
        self.time.clocks.centre_ms.take()
    }

    /// Whether status records show the centre's clock, as far as this shard knows.
    #[must_use]
    pub const fn is_timed_by_status(&self) -> bool {
        self.time.clocks.is_timed_by_status()
    }

    /// From now on, reads the centre's clock without a time service even if no record waits.
    pub fn keep_reading_centre_time(&mut self, now: &Now) {
        self.time.clocks.is_always_read = true;
        self.drive(now);
    }

    /// Whether such a reading is due or in flight.
    #[must_use]
    pub fn is_reading_centre_time(&self, now: &Now) -> bool {
        self.time.clocks.sent_at.is_some() || self.time.clocks.wants_link(now)
    }

    /// The topic of which the centre has refused a timestamp since the last call, if there is one.
    pub fn poll_untimed_topic(&mut self) -> Option<String> {
        self.time.clocks.untimed_topic.take()
    }

    /// The topic of which delayed records have got the time of their arrival since the last call.
    pub fn poll_restamped_topic(&mut self) -> Option<String> {
        self.time.clocks.restamped_topic.take()
    }

    /// Discards batches with outdated timestamps, so that they are rebuilt from their intents.
    pub(in crate::mirror) fn discard_outdated(&mut self, lane: &mut Lane) {
        let is_waiting = |state: &BatchState| *state == BatchState::Waiting;
        if lane.batches.iter().all(|batch| is_waiting(&batch.state))
            && self.time.clocks.outdated.remove(&lane.key)
        {
            lane.batches.iter_mut().for_each(|batch| batch.bytes = None);
        }
    }

    /// Requests the centre's clock if that is due; returns whether the lane must wait for it.
    pub(in crate::mirror) fn awaits_centre_time(
        &mut self,
        now: &Now,
        key: LaneKey,
        id: ConnectionId,
    ) -> bool {
        if !self.time.clocks.is_timed_by_status() && self.time.clocks.is_read_due(now) {
            let is_busy = self.request_centre_time(now, id) == Err(SendFault::Busy);
            if is_busy {
                self.queues.block(Some(id), key);
                return true;
            }
        }
        self.time.clocks.sent_at.is_some()
    }

    /// Requests the centre's clock if that is due and the status records do not reveal it.
    pub(in crate::mirror) fn pump_clock_request(&mut self, now: &Now) {
        let is_status_late = self.awaits_evidence()
            && now.monotonic >= self.time.timing.held_since + STATUS_TIME_WAIT;
        if (self.time.clocks.is_status_untimed
            || is_status_late
            || self.time.clocks.wants_link(now))
            && self.time.clocks.is_read_due(now)
            && self.gate(now) == Gate::Open
            && let Some(id) = self.link.any_ready()
        {
            // After a failure, the request stays due or has been postponed.
            self.request_centre_time(now, id).ok();
        }
    }

    fn request_centre_time(&mut self, now: &Now, id: ConnectionId) -> Result<(), SendFault> {
        let request = DescribeQuorumRequest {
            topics: vec![QuorumTopic {
                topic_name: METADATA_TOPIC.into(),
                partitions: vec![QuorumPartition { partition_index: 0 }],
            }],
        };
        let sent = self.link.send(now, id, &request, Purpose::Clock);
        match sent {
            Ok(()) => self.time.clocks.sent_at = Some(now.monotonic),
            Err(SendFault::Busy) => {}
            Err(SendFault::Unsupported) => {
                self.time.clocks.next_read_at = now.monotonic + READ_INTERVAL
            }
        }
        sent
    }

    /// The controller's leader reports itself as caught up at the present time (KIP-836).
    pub(in crate::mirror) fn handle_quorum(
        &mut self,
        now: &Now,
        response: Option<DescribeQuorumResponse<'_>>,
    ) {
        (self.time.clocks.lost_count, self.time.clocks.next_read_at) =
            (0, now.monotonic + READ_INTERVAL);
        let topics = response.iter().flat_map(|response| &response.topics);
        let centre_ms = topics
            .flat_map(|topic| &topic.partitions)
            .find_map(|quorum| {
                let mut voters = quorum.current_voters.iter();
                let leader = voters.find(|voter| Some(voter.replica_id) == quorum.leader_id)?;
                leader
                    .last_caught_up_timestamp
                    .or(leader.last_fetch_timestamp)
            });
        if let Some((sent_at, centre_ms)) = self.time.clocks.sent_at.take().zip(centre_ms) {
            self.time.clocks.handle_centre_time(now, sent_at, centre_ms);
        }
        self.wake_all();
    }
}
