//! What all other folders use: limits, counters, and the condition of the node.

pub mod limits;
pub mod live_setting;
pub mod metrics;
pub mod notices;
pub mod partitions;
pub mod refusals;
pub mod role;
pub mod stall;
pub mod turn;

use std::cell::Cell;
use std::rc::Rc;

use daemon_node::shard::Shard;
use daemon_runtime::notify::Notify;
use mqtt::ordering::home::Role;
use storage_segments::disk::Clock as _;

/// What this folder keeps on one shard.
#[derive(Default)]
pub struct BaseState {
    /// Its counters.
    pub metrics: metrics::MqttMetrics,
    /// Only in a cluster.
    pub role: Cell<Role>,
    /// Whether the disk stalls.
    pub stall: stall::StallState,
    /// The catalog or the site settings have changed.
    pub settings_changed: Notify,
    /// The MQTT service has begun to stop.
    pub stopping: Cell<bool>,
}

impl BaseState {
    /// The state of this shard.
    #[inline]
    pub fn of(shard: &Shard) -> &Rc<Self> {
        shard.service_state()
    }
}

/// Time of the shard's clock in ms.
#[inline]
pub fn now_ms(shard: &Shard) -> u64 {
    u64::try_from(shard.clock().now().as_millis()).unwrap_or(u64::MAX)
}
