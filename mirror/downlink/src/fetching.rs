//! Which partitions are fetched next, and from whom.
//!
//! Invariants        1. a connection has one fetch under way, of all partitions that its broker
//!                   leads and that are ready. 2. it does not wait long while another partition of
//!                   that broker will be ready soon, and not beyond the session of SASL. 3. a fetch
//!                   that keeps another partition waiting is abandoned.

use std::time::Duration;

use kafka_lite::api::fetch::{FetchPartition, FetchRequest};
use mirror_client::ConnectionId;
use mirror_client::metadata::Metadata;
use mirror_policy::brokers::Address;
use mirror_policy::limits::{
    DOWNLINK_FETCH_BYTES, FETCH_SESSION_PARTITIONS_MIN, FETCH_WAIT, VERIFY_FETCH_BYTES,
};
use mirror_policy::time::Now;
use mirror_state::SourceKey;

use super::divergence::Check;
use super::session::Wanted;
use super::{Downlink, Inlet};
use crate::question::Question;

/// Read only what is committed.
const READ_COMMITTED: i8 = 1;

/// Shortest time that the centre is asked to wait for records.
const WAIT_MIN: Duration = Duration::from_millis(100);

/// A fetch that ends within this time is not worth a new connection.
const WAIT_TOLERATED: Duration = Duration::from_secs(1);

impl Downlink {
    /// Sends the fetches that may leave.
    pub(super) fn fetch(&mut self, now: &Now) {
        // A topic that is being made will have partitions in a moment.
        if self.creating.values().any(Option::is_none) || self.policies.is_requesting() {
            return;
        }
        // A leader with a partition that will be ready in a moment is left out.
        let leaders = self
            .ready
            .0
            .keys()
            .filter(|one| !self.busy.0.contains_key(one));
        for address in Vec::from_iter(leaders.cloned()) {
            let Some(id) = self.link.connection_to(now, &address) else {
                continue;
            };
            if !self.fetching.contains_key(&id) && self.link.room(id) > 0 {
                let keys = self
                    .ready
                    .0
                    .get(&address)
                    .into_iter()
                    .flatten()
                    .copied()
                    .collect();
                let wait = self.wait_for(now, &address);
                let wait = self.link.wait_within_session(now, id, wait);
                self.send_fetch(now, id, keys, wait);
            }
        }
    }

    /// A connection whose long fetch delays a partition that it does not include, as after a change
    /// of leaders on either side. A broker responds in order, and Kafka cannot cancel a fetch.
    pub(super) fn blocking_fetch(&self, now: &Now) -> Option<ConnectionId> {
        let is_needed = |id| {
            let mut leaders = self.ready.0.keys().chain(self.busy.0.keys());
            leaders.any(|address| self.link.ready_connection(address) == Some(id))
        };
        let long_fetches = self.fetching.iter();
        long_fetches
            .filter(|(_, ends_at)| **ends_at > now.monotonic + WAIT_TOLERATED)
            .map(|(id, _)| *id)
            .find(|id| is_needed(*id) && !self.link.is_receiving(*id))
    }

    /// Notes whether a partition may be fetched, or will be ready in a moment.
    pub(super) fn classify(&mut self, now: &Now, inlet: &Inlet) {
        let is_ready = inlet.may_fetch(now) && self.is_placed(inlet);
        let leader = self.link.metadata.leader(&inlet.topic, inlet.key.partition);
        if is_ready && leader.is_none() && self.link.metadata.is_current(&inlet.topic) {
            self.link.metadata.mark_stale_later(now, &inlet.topic);
        }
        self.busy
            .set(inlet.key, leader.clone().filter(|_| inlet.is_busy(now)));
        self.ready.set(inlet.key, leader.filter(|_| is_ready));
    }

    /// Whether the topic at the centre is still the one that the cursor speaks of.
    pub(super) fn is_placed(&self, inlet: &Inlet) -> bool {
        self.identity(inlet).as_ref() == Some(&inlet.cursor.identity)
    }

    /// How long the centre may wait: until a partition of this leader has paused.
    fn wait_for(&self, now: &Now, address: &Address) -> Duration {
        let is_led = |inlet: &&Inlet| {
            let leader = self.link.metadata.leader(&inlet.topic, inlet.key.partition);
            leader.as_ref() == Some(address)
        };
        let paused = self.inlets.values().filter(is_led);
        let ends = paused.filter_map(|inlet| inlet.retry_at);
        let left = ends.map(|at| at.saturating_sub(now.monotonic)).min();
        let wait = left.unwrap_or(self.options.fetch_wait);
        wait.clamp(WAIT_MIN, self.link.fetch_wait(address).max(WAIT_MIN))
    }

    fn send_fetch(
        &mut self,
        now: &Now,
        id: ConnectionId,
        mut keys: Vec<SourceKey>,
        wait: Duration,
    ) {
        // The broker fills the response to a full request in this order.
        let first = self.random.below(keys.len() as u64);
        keys.rotate_left(usize::try_from(first).unwrap_or(0));
        for key in &keys {
            // Behind another connection, the centre may have another log.
            if let Some(inlet) = self.inlets.get_mut(key)
                && inlet.connection.replace(id) != Some(id)
            {
                inlet.doubt_centre();
            }
        }
        let inlets = keys.iter().filter_map(|key| self.inlets.get(key));
        let mut checks = inlets.filter(|inlet| inlet.check_offset().is_some());
        let question = match checks.clone().next() {
            Some(_) => Question::Check(keys.clone()),
            None => Question::Records(keys.clone()),
        };
        // The first response shows which records were there before this start.
        let mut inlets = keys.iter().filter_map(|key| self.inlets.get(key));
        let is_first = inlets.any(|inlet| inlet.is_check_due && inlet.centre_end.is_none());
        let has_tail_in_doubt = self.has_tail_in_doubt(&keys);
        let wait = match is_first || checks.any(|inlet| inlet.is_check_due) {
            true => WAIT_MIN,
            false if has_tail_in_doubt => wait.min(FETCH_WAIT),
            false => wait,
        };
        let bytes = self.link.fetch_bytes(id, DOWNLINK_FETCH_BYTES);
        let inlets = keys.iter().filter_map(|key| self.inlets.get(key));
        let partitions = inlets
            .map(|inlet| wanted(inlet, &self.link.metadata, bytes))
            .collect();
        // Whether an empty partition is evidence depends on the order, which a session hides.
        let wants_session = keys.len() >= FETCH_SESSION_PARTITIONS_MIN && !has_tail_in_doubt;
        let session = self.sessions.entry(id).or_default();
        let request = FetchRequest {
            max_wait_ms: i32::try_from(wait.as_millis()).unwrap_or(i32::MAX),
            min_bytes: 1,
            max_bytes: bytes,
            isolation_level: READ_COMMITTED,
            ..session.next_request(partitions, wants_session)
        };
        let kind = question.kind();
        if self
            .link
            .send_as(now, id, &request, question, kind)
            .is_err()
        {
            return;
        }
        self.fetching.insert(id, now.monotonic + wait);
        for key in keys {
            self.ready.set(key, None);
            if let Some(inlet) = self.inlets.get_mut(&key) {
                inlet.is_asking = true;
                inlet.is_check_due = false;
                inlet.is_checking = inlet.check_offset().is_some();
                if !inlet.is_checking {
                    inlet.check = Check::None;
                }
            }
        }
    }
}

fn wanted(inlet: &Inlet, metadata: &Metadata, bytes: i32) -> Wanted {
    let bytes = if inlet.is_cautious { 1 } else { bytes };
    let (offset, epoch, bytes) = match inlet.check_offset() {
        Some(offset) => (offset, None, bytes.min(VERIFY_FETCH_BYTES)),
        None => (inlet.cursor.next_offset, inlet.cursor.centre_epoch, bytes),
    };
    Wanted {
        topic: inlet.topic.clone(),
        topic_id: inlet.cursor.identity.topic_id,
        partition: FetchPartition {
            partition: inlet.key.partition,
            // A former leader would otherwise serve the fetch as a follower (KIP-320).
            current_leader_epoch: metadata.leader_epoch(&inlet.topic, inlet.key.partition),
            fetch_offset: offset,
            last_fetched_epoch: epoch.filter(|_| inlet.asks_divergence),
            partition_max_bytes: bytes,
            ..FetchPartition::default()
        },
    }
}
