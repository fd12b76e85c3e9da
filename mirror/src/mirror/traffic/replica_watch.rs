//! Ends long pauses when a refused partition gets a new leader or another in-sync replica.
//!
//! Kafka rejects a probe before it checks the leader and the replicas. So only a record shows that
//! such a refusal is over, and the pause after a large one lasts hours. Metadata shows it cheaply.
//! One partition stands for all, because a broker that returns serves many.

use std::time::Duration;

use mirror_client::metadata::Metadata;
use mirror_policy::limits::REPLICA_WATCH_INTERVAL;
use mirror_state::progress::{LaneKey, Target};

/// What the metadata says of a partition.
#[derive(Clone, Copy, Debug)]
struct Replicas {
    leader_epoch: Option<i32>,
    in_sync_count: usize,
}

/// The target of a lane that pauses.
#[derive(Debug)]
pub(super) struct ReplicaWatch {
    pub(super) lane: LaneKey,
    target: Target,
    known: Replicas,
    /// When its metadata is requested next.
    pub(super) due_at: Duration,
}

impl Replicas {
    fn of(metadata: &Metadata, target: &Target) -> Self {
        Self {
            leader_epoch: metadata.leader_epoch(&target.topic, target.partition),
            in_sync_count: metadata.in_sync_count(&target.topic, target.partition),
        }
    }
}

impl ReplicaWatch {
    pub(super) fn new(now: Duration, lane: LaneKey, target: Target, metadata: &Metadata) -> Self {
        Self {
            lane,
            known: Replicas::of(metadata, &target),
            target,
            due_at: now + REPLICA_WATCH_INTERVAL,
        }
    }

    /// Requests the metadata when that is due. Returns whether a response justifies a new attempt.
    pub(super) fn has_improved(&mut self, now: Duration, metadata: &mut Metadata) -> bool {
        if now < self.due_at {
            return false;
        }
        if metadata.answered_at(&self.target.topic) < self.due_at {
            metadata.refresh_by(&self.target.topic, self.due_at);
            return false;
        }
        self.due_at = now + REPLICA_WATCH_INTERVAL;
        let present = Replicas::of(metadata, &self.target);
        let earlier = std::mem::replace(&mut self.known, present);
        present.leader_epoch != earlier.leader_epoch
            || present.in_sync_count > earlier.in_sync_count
    }
}
