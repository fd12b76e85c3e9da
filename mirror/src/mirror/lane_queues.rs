//! Whose turn it is: the lanes that wait to be driven, for a connection, or to send a batch.

use std::collections::BTreeSet;
use std::ops::Bound;

use kafka_lite::order::StableSort;
use kafka_lite::primitive::Uuid;
use mirror_client::indexed::{ByLeader, Queues};
use mirror_client::{ConnectionId, Link};
use mirror_policy::brokers::Address;
use mirror_policy::limits::{LOWEST_PRIORITY_TURN, STARTS_PER_PRODUCE};
use mirror_state::SourceKey;
use mirror_state::progress::LaneKey;

use super::lanes_of;
use crate::lane::Lane;
use crate::purpose::Purpose;

/// Above the key of every lane.
const LAST_KEY: LaneKey = LaneKey {
    source: SourceKey {
        topic_id: Uuid([u8::MAX; 16]),
        partition: i32::MAX,
    },
    lane: i32::MAX,
};

/// The lanes that have something to do. A lane may be in several queues.
#[derive(Debug, Default)]
pub(super) struct LaneQueues {
    /// Lanes to drive before the present input ends.
    due: BTreeSet<LaneKey>,
    /// The link could not be used at an earlier input, so due lanes were not driven then.
    was_link_unusable: bool,
    /// Lanes with a request for a connection that is full; `None` stands for any connection.
    blocked: Queues<Option<ConnectionId>, LaneKey>,
    /// Counts the lanes that have left those queues.
    unblocked_count: u32,
    /// Lanes with a batch to send, in the order of priority.
    ready: ByLeader<(u8, LaneKey)>,
    /// Counts Produce requests, for the turn of the lowest priority.
    request_count: u32,
    /// The lane that sent last, for fairness between equals.
    last_sent: Option<LaneKey>,
}

impl LaneQueues {
    /// Has a lane driven before the present input ends.
    pub(super) fn wake(&mut self, key: LaneKey) {
        self.due.insert(key);
    }

    pub(super) fn wake_each(&mut self, keys: impl IntoIterator<Item = LaneKey>) {
        self.due.extend(keys);
    }

    /// Wakes all lanes of the mirror. Those that are still blocked then queue again.
    pub(super) fn wake_all(&mut self, keys: impl IntoIterator<Item = LaneKey>) {
        self.blocked = Queues::default();
        self.wake_each(keys);
    }

    pub(super) fn is_due(&self, key: LaneKey) -> bool {
        self.due.contains(&key)
    }

    pub(super) fn has_due_lane(&self, source: SourceKey) -> bool {
        self.due.range(lanes_of(source)).next().is_some()
    }

    pub(super) fn pop_due(&mut self) -> Option<LaneKey> {
        self.due.pop_first()
    }

    /// The due lanes only store their progress, because the link may not be used.
    pub(super) fn handle_link_unusable(&mut self) {
        self.was_link_unusable = true;
    }

    /// The link may be used. Returns whether lanes have missed their turn, so that all must wake.
    pub(super) fn handle_link_usable(&mut self) -> bool {
        std::mem::take(&mut self.was_link_unusable)
    }

    /// A lane waits until a connection takes another request; `None` stands for any connection.
    pub(super) fn block(&mut self, connection: Option<ConnectionId>, key: LaneKey) {
        self.blocked.push(connection, key);
    }

    /// Counts the turn of the next blocked lane, if one can continue. Returns whether the ready
    /// batches go before it: they and the requests of starting lanes share a full connection.
    pub(super) fn count_unblocking(&mut self, link: &Link<Purpose>) -> bool {
        if !self.blocked.awaited().any(|id| takes_request(link, id)) {
            return false;
        }
        self.unblocked_count = self.unblocked_count.wrapping_add(1);
        self.unblocked_count.is_multiple_of(STARTS_PER_PRODUCE)
    }

    /// The lane that has waited longest for a connection that takes a request now.
    pub(super) fn pop_unblocked(&mut self, link: &Link<Purpose>) -> Option<LaneKey> {
        let free = self.blocked.awaited().find(|id| takes_request(link, *id))?;
        self.blocked.pop(free)
    }

    /// Queues a lane's next batch for `leader`. `None` says that it has none to send.
    pub(super) fn set_ready(&mut self, lane: &Lane, leader: Option<Address>) {
        self.ready.set((lane.priority, lane.key), leader);
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.0.is_empty()
    }

    /// The lanes with a batch for a broker, in the order of priority.
    pub(super) fn ready_for(&self, leader: &Address) -> impl Iterator<Item = LaneKey> {
        let ready = self.ready.0.get(leader).into_iter().flatten();
        ready.map(|(_, key)| *key)
    }

    /// Whether a lane that can send to `leader` has been left out of its queue by mistake.
    pub(super) fn has_overlooked(&self, lane: &Lane, leader: &Address) -> bool {
        let queue = self.ready.0.get(leader);
        !self.was_link_unusable
            && !queue.is_some_and(|queue| queue.contains(&(lane.priority, lane.key)))
    }

    /// The lanes that may begin the next Produce request, with the one whose turn it is first.
    pub(super) fn send_order(&self) -> Vec<LaneKey> {
        let mut order = self.candidates();
        // Within one priority those behind the last one come first.
        order.stable_sort_by_key(|(priority, key)| {
            (*priority, self.last_sent.is_some_and(|last| *key <= last))
        });
        let turn = self.request_count.wrapping_add(1);
        if turn.checked_rem(LOWEST_PRIORITY_TURN) == Some(0) {
            let lowest = order.last().map(|(priority, _)| *priority);
            order.stable_sort_by_key(|(priority, _)| Some(*priority) != lowest);
        }
        order.into_iter().map(|(_, key)| key).collect()
    }

    /// For each leader and priority: the first ready lane, and the one after the last sender.
    fn candidates(&self) -> Vec<(u8, LaneKey)> {
        let mut found = Vec::new();
        for ready in self.ready.0.values() {
            let after = |entry: (u8, LaneKey)| {
                ready
                    .range((Bound::Excluded(entry), Bound::Unbounded))
                    .next()
            };
            for first in std::iter::successors(ready.first(), |one| after((one.0, LAST_KEY))) {
                found.push(*first);
                found.extend(self.last_sent.and_then(|last| after((first.0, last))));
            }
        }
        found.sort_unstable();
        found.dedup();
        found
    }

    /// A Produce request has left, which begins with a batch of `first`.
    pub(super) fn handle_sent(&mut self, first: Option<LaneKey>) {
        self.request_count = self.request_count.wrapping_add(1);
        self.last_sent = first;
    }

    /// A lane is gone. It stays among the blocked ones, where its turn has no effect.
    pub(super) fn remove(&mut self, lane: &Lane) {
        self.set_ready(lane, None);
        self.due.remove(&lane.key);
    }
}

fn takes_request(link: &Link<Purpose>, connection: Option<ConnectionId>) -> bool {
    let connection = connection.or_else(|| link.any_ready());
    connection.is_some_and(|id| link.room(id) > 0)
}
