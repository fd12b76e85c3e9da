//! What forwarding and the downlink have in common: limits, stored state and claimed partitions.

pub(crate) mod limits;
pub(crate) mod names;
pub(crate) mod sources;
pub(crate) mod state;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use daemon_runtime::notify::Notify;
use kafka_lite::wall_clock::WALL_CLOCK_PLAUSIBLE_MS;
use mirror_policy::time::Now;
use mirror_state::SourceKey;
use storage_segments::disk::Clock;

use self::state::MirrorState;

/// The state of this folder on one shard.
#[derive(Default)]
pub(crate) struct BaseState {
    /// The catalog or the leaderships of this shard have changed.
    pub(crate) changed: Notify,
    pub(crate) state: MirrorState,
    /// When the service started.
    pub(crate) started_at: Cell<Option<Duration>>,
}

impl BaseState {
    pub(crate) fn of(shard: &Shard) -> &Rc<Self> {
        shard.service_state()
    }
}

pub(crate) fn source_key(partition: &Partition) -> SourceKey {
    SourceKey {
        topic_id: partition.topic_id(),
        partition: partition.index(),
    }
}

/// The clocks of a shard.
pub(crate) fn now(shard: &Shard) -> Now {
    let wall_ms = shard.wall_clock_ms();
    Now {
        monotonic: shard.clock().now(),
        wall_ms,
        is_synchronised: wall_ms >= WALL_CLOCK_PLAUSIBLE_MS,
        is_disputed: shard.is_time_disputed(),
    }
}
