//! The centre's limits on the size of a batch and on the rate, which it reveals only by refusing
//! and by throttling. They are not stored: after a restart, one more refusal brings each back.

use std::collections::BTreeMap;

use mirror_client::ConnectionId;
use mirror_client::fetched::throttle_time;
use mirror_policy::brokers::Address;
use mirror_policy::pace::Passage;
use mirror_policy::quota::{Exchange, Quota};
use mirror_policy::size_limit::SizeLimit;
use mirror_policy::time::Now;
use mirror_policy::warnings::Limit;

use crate::lane::Lane;
use crate::mirror::Mirror;
use crate::purpose::Purpose;

/// What has been learned.
#[derive(Debug, Default)]
pub(super) struct CentreLimits {
    /// By target topic, once it has refused a batch.
    pub(super) sizes: BTreeMap<String, SizeLimit>,
    /// By broker.
    quotas: BTreeMap<Address, Quota>,
}

impl CentreLimits {
    /// The most bytes that may be unanswered at a broker.
    pub(super) fn unanswered_bytes_max(&self, broker: &Address) -> usize {
        let bytes = self.quotas.get(broker).map_or(u64::MAX, Quota::bytes_max);
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }
}

impl Mirror {
    /// The most bytes of a lane's batch, by the limits of its target and of that one's leader.
    pub(in crate::mirror) fn centre_bytes_max(&self, lane: &Lane) -> usize {
        let limits = &self.traffic.centre_limits;
        let size = limits.sizes.get(&lane.target_topic);
        let leader = self.leader_of(lane);
        let by_quota = leader.map_or(usize::MAX, |leader| limits.unanswered_bytes_max(&leader));
        by_quota.min(size.map_or(usize::MAX, SizeLimit::ceiling_bytes))
    }

    /// Whether the lane's next batch was built before a far lower limit was known, and can still be
    /// cut anew once the earlier ones are acknowledged.
    pub(in crate::mirror) fn is_oversized(&self, now: &Now, lane: &Lane) -> bool {
        let Some(index) = lane.next_to_send(now) else {
            return false;
        };
        let next = lane
            .batches
            .get(index)
            .zip(lane.progress.in_flight.get(index));
        next.is_some_and(|(batch, intent)| {
            let bytes = batch.bytes.as_ref().map_or(0, bytes::Bytes::len);
            let mut unsent = lane.batches.iter().skip(index);
            intent.records > 1
                && bytes >> 1 > self.centre_bytes_max(lane)
                && !unsent.any(|batch| batch.is_in_doubt || batch.may_have_left)
        })
    }

    /// The lane's first batch is too large for its target, or for the link.
    pub(in crate::mirror) fn handle_too_large(&mut self, lane: &mut Lane, reason: &str) {
        let bytes = lane.batches.front().and_then(|batch| batch.bytes.as_ref());
        if let Some((bytes, intent)) = bytes.zip(lane.progress.in_flight.front()) {
            let sizes = &mut self.traffic.centre_limits.sizes;
            if intent.records > 1 {
                let size = sizes.entry(lane.target_topic.clone()).or_default();
                size.handle_refused(bytes.len());
            } else if let Some(size) = sizes.get_mut(&lane.target_topic) {
                size.handle_oversized_record(bytes.len());
            }
        }
        // The next batch goes alone, since it may be too large as well.
        lane.is_proven = false;
        self.give_up_batch(lane, reason);
    }

    /// Bytes of the batches that a connection has not answered.
    fn unanswered_bytes(&self, connection: ConnectionId) -> u64 {
        let requests = self.link.unanswered().filter(|(id, _)| *id == connection);
        let bytes = requests.filter_map(|(_, purpose)| {
            let Purpose::Produce(_, load) = purpose else {
                return None;
            };
            Some(load.bytes)
        });
        bytes.sum()
    }

    /// Whether a request of this size may follow those that a broker has not answered.
    pub(in crate::mirror) fn fits_quota(&self, broker: &Address, bytes: usize) -> bool {
        let bytes_max = self.traffic.centre_limits.unanswered_bytes_max(broker);
        let connection = self.link.ready_connection(broker);
        let throttled = connection.filter(|_| bytes_max < usize::MAX);
        let unanswered = throttled.map_or(0, |connection| self.unanswered_bytes(connection));
        unanswered == 0 || unanswered + bytes as u64 <= bytes_max as u64
    }

    /// Whether a throttled connection has its one request, so that further batches share the next.
    pub(in crate::mirror) fn awaits_turn(&self, now: &Now, connection: ConnectionId) -> bool {
        self.link.is_throttled(now, connection) && self.unanswered_bytes(connection) > 0
    }

    /// Gives the time of a response to the send window, unless a throttle time is part of it.
    pub(in crate::mirror) fn review_pace(
        &mut self,
        now: &Now,
        connection: ConnectionId,
        load: Passage,
    ) {
        let broker = self.link.address(connection);
        let quota = broker.and_then(|broker| self.traffic.centre_limits.quotas.get(broker));
        match quota.is_some_and(|quota| quota.has_delayed(load.sent_at)) {
            true => self.traffic.pace.handle_delayed(load),
            false => self.traffic.pace.handle_answered(now, load),
        }
    }

    /// The response to a Produce request with batches.
    pub(in crate::mirror) fn review_quota(
        &mut self,
        now: &Now,
        connection: ConnectionId,
        load: Passage,
        throttle_time_ms: i32,
    ) {
        let exchange = Exchange {
            sent_at: load.sent_at,
            bytes: load.bytes,
            later_bytes: self.unanswered_bytes(connection),
            throttle_time: throttle_time(throttle_time_ms),
        };
        if let Some(broker) = self.link.address(connection) {
            let quota = self
                .traffic
                .centre_limits
                .quotas
                .entry(broker.clone())
                .or_default();
            quota.handle_response(now.monotonic, exchange, self.traffic.pace.passing_time());
        }
        self.handle_throttle(now, connection, throttle_time_ms);
    }

    /// The broker responds at once to a request above its quota, and expects a pause (KIP-219).
    pub(in crate::mirror) fn handle_throttle(
        &mut self,
        now: &Now,
        connection: ConnectionId,
        time_ms: i32,
    ) {
        if time_ms > 0 {
            self.link.mute(now, connection, throttle_time(time_ms));
            self.link.warnings.reach(now, Limit::CentreQuota);
        }
    }
}
