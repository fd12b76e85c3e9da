//! The invariants of a mirror, as assertions. The simulators check them after each input.

use std::collections::{BTreeMap, BTreeSet};

use mirror_policy::time::Now;
use mirror_state::progress::LaneKey;

use super::Mirror;
use crate::lane::Lane;
use crate::purpose::Purpose;

impl Mirror {
    /// Asserts the invariants of the mirror and of its lanes. Call it before the outputs are taken.
    ///
    /// * `[mirror driven]` A lane that can write or send does so, or is in a queue for it.
    /// * `[mirror outputs]` A lane has one read, one write and one dead letter at a time, and the
    ///   reads of all lanes are bounded.
    /// * `[lane batches]` Each intent has its batch, and the intents cover consecutive offsets.
    /// * `[lane intent]`, `[lane order]` Batches are sent in order, with durable intents.
    /// * `[lane resend]` A batch counts as sent exactly while one request on the link carries it.
    /// * `[lane sequence]` A sequence that the centre may have stored gets no other record.
    ///
    /// # Panics
    /// If an invariant is broken, with its name.
    pub fn check_invariants(&self) {
        let mut unanswered: BTreeMap<LaneKey, Vec<i64>> = BTreeMap::new();
        for (_, purpose) in self.link.unanswered() {
            if let Purpose::Produce(batches, _) = purpose {
                for (key, first_offset) in batches {
                    unanswered.entry(*key).or_default().push(*first_offset);
                }
            }
        }
        for lane in self.lanes.values() {
            let mut offsets = unanswered.remove(&lane.key).unwrap_or_default();
            // After a change of the leader, the requests may be on two connections.
            offsets.sort_unstable();
            lane.check_invariants(&offsets);
            self.check_driven(lane);
        }
        self.reads.check_invariants();
        self.outbox.check_invariants();
        self.check_followers();
    }

    fn check_followers(&self) {
        let mut followers = BTreeSet::new();
        for lane in self.lanes.values() {
            for key in self.readers_of(lane.key).into_iter().skip(1) {
                let is_reading = |lane: &Lane| lane.reading.is_some();
                assert!(
                    is_reading(lane)
                        && self.lanes.get(&key).is_some_and(is_reading)
                        && followers.insert(key),
                    "[mirror outputs] {key:?} does not share the read of {lane:?}"
                );
            }
        }
    }

    fn check_driven(&self, lane: &Lane) {
        if self.queues.is_due(lane.key) {
            return;
        }
        // A pause that has ended since the last timeout still has its timer.
        let now = Now {
            monotonic: self.time.last_timeout(),
            ..*self.time.last_input()
        };
        assert!(
            !lane.has_unstarted_write(&now),
            "[mirror driven] an intent is not being written: {lane:?}"
        );
        let can_send = lane.next_to_send(&now).is_some();
        if let Some(leader) = self.leader_of(lane).filter(|_| can_send) {
            assert!(
                !self.queues.has_overlooked(lane, &leader),
                "[mirror driven] a batch is not queued for {leader:?}: {lane:?}"
            );
        }
    }
}
