//! Whether live delivery is on, and how much memory it has.

use daemon_node::shard::Shard;

use crate::base::limits::MQTT_LIVE_PLAN_DIVISOR;

/// Whether subscribers get messages before their commit.
#[inline]
pub fn is_enabled(shard: &Shard) -> bool {
    shard.settings().mqtt_live_delivery
}

/// The memory that the live subscribers of a shard share.
#[inline]
pub fn shared_bytes(shard: &Shard) -> usize {
    let plan_bytes = shard.budgets().plan.mqtt_bytes;
    usize::try_from(plan_bytes.div_euclid(MQTT_LIVE_PLAN_DIVISOR)).unwrap_or(usize::MAX)
}
