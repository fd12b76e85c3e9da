//! The centre's limits on the size of a batch and on the rate, which it reveals only by refusing
//! and by throttling. They are not stored: after a restart, one more refusal brings each back.

use std::collections::BTreeMap;
use std::time::Duration;

use mirror_client::fetched::throttle_time;
use mirror_client::{Address, ConnectionId};
use mirror_policy::quota::Quota;
use mirror_policy::size_limit::SizeLimit;
use mirror_policy::time::Now;
use mirror_policy::warnings::Limit;

use super::Mirror;
use crate::lane::Lane;

/// What has been learned.
#[derive(Debug, Default)]
pub(super) struct CentreLimits {
    /// By target topic, once it has refused a batch.
    pub(super) sizes: BTreeMap<String, SizeLimit>,
    /// By broker.
    pub(super) quotas: BTreeMap<Address, Quota>,
}

impl CentreLimits {
    /// The most bytes of a request to a broker.
    pub(super) fn request_bytes_max(&self, broker: &Address) -> usize {
        self.quotas
            .get(broker)
            .map_or(usize::MAX, Quota::request_bytes_max)
    }

    /// Whether a request that is not urgent may go to a broker.
    pub(super) fn is_clear(&self, now: &Now, broker: &Address) -> bool {
        let quota = self.quotas.get(broker);
        quota.is_none_or(|quota| quota.clear_at() <= now.monotonic)
    }
}

impl Mirror {
    /// The most bytes of a lane's batch, by the limits of its target and of that one's leader.
    pub(super) fn centre_bytes_max(&self, lane: &Lane) -> usize {
        let limits = &self.centre_limits;
        let size = limits.sizes.get(&lane.target_topic);
        let leader = self.leader_of(lane);
        let by_rate = leader.map_or(usize::MAX, |leader| limits.request_bytes_max(&leader));
        by_rate.min(size.map_or(usize::MAX, SizeLimit::ceiling_bytes))
    }

    /// Whether the lane's next batch was built before a far lower limit was known, and can still be
    /// cut anew once the earlier ones are acknowledged.
    pub(super) fn is_oversized(&self, now: &Now, lane: &Lane) -> bool {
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
    pub(super) fn handle_too_large(&mut self, lane: &mut Lane, reason: &str) {
        let bytes = lane.batches.front().and_then(|batch| batch.bytes.as_ref());
        if let Some((bytes, intent)) = bytes.zip(lane.progress.in_flight.front()) {
            let sizes = &mut self.centre_limits.sizes;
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

    /// The response to a Produce request of so many bytes.
    pub(super) fn review_quota(
        &mut self,
        now: &Now,
        connection: ConnectionId,
        bytes: u64,
        throttle_time_ms: i32,
    ) {
        if let Some(broker) = self.link.address(connection) {
            let quota = self.centre_limits.quotas.entry(broker.clone()).or_default();
            quota.handle_response(now.monotonic, bytes, throttle_time(throttle_time_ms));
        }
        self.handle_throttle(now, connection, throttle_time_ms);
    }

    /// The broker responds at once to a request above its quota, and expects a pause (KIP-219).
    pub(super) fn handle_throttle(&mut self, now: &Now, connection: ConnectionId, time_ms: i32) {
        if time_ms > 0 {
            self.link
                .mute(connection, now.monotonic + throttle_time(time_ms));
            self.link.warnings.reach(now, Limit::CentreQuota);
        }
    }

    /// When a broker's rate allows the next of the batches that are ready for it.
    pub(super) fn quota_timeout(&self) -> Option<Duration> {
        let brokers = self.ready.0.keys();
        let quotas = brokers.filter_map(|broker| self.centre_limits.quotas.get(broker));
        quotas
            .map(Quota::clear_at)
            .filter(|at| *at > self.last_timeout)
            .min()
    }
}
