//! What all other folders use: limits, counters, and the condition of the node.

pub mod limits;
pub(crate) mod live_setting;
pub mod metrics;
pub(crate) mod notices;
pub(crate) mod partitions;
pub mod refusals;
pub(crate) mod role;
pub(crate) mod spares;
pub(crate) mod stall;
pub(crate) mod turn;

use std::cell::Cell;
use std::rc::Rc;

use mqtt::ordering::home::Role;
use node::shard::Shard;
use runtime::notify::Notify;
use storage::disk::Clock as _;

/// What this folder keeps on one shard.
#[derive(Default)]
pub(crate) struct BaseState {
    pub(crate) metrics: metrics::MqttMetrics,
    /// Only in a cluster.
    pub(crate) role: Cell<Role>,
    pub(crate) stall: stall::StallState,
    /// The catalog or the site settings have changed.
    pub(crate) settings_changed: Notify,
    pub(crate) stopping: Cell<bool>,
}

impl BaseState {
    pub(crate) fn of(shard: &Shard) -> &Rc<Self> {
        shard.service_state()
    }
}

/// Time of the shard's clock in ms.
pub(crate) fn now_ms(shard: &Shard) -> u64 {
    u64::try_from(shard.clock().now().as_millis()).unwrap_or(u64::MAX)
}
