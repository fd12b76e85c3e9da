//! Whether this node serves MQTT clients. In a cluster, only the home does.

use daemon_node::shard::Shard;
use mqtt::ordering::home::Role;
use mqtt_wire::reason::ReasonCode;

use crate::base::BaseState;

/// The role of this node, as this shard knows it.
pub fn current(shard: &Shard) -> Role {
    match shard.is_clustered() {
        true => BaseState::of(shard).role.get(),
        false => Role::Single,
    }
}

/// The term in which this node is the home; `None` on a single node too.
pub fn term(shard: &Shard) -> Option<u32> {
    current(shard).term()
}

/// Whether this shard's sessions and retained messages are the current ones.
pub fn is_loaded(shard: &Shard) -> bool {
    current(shard).is_loaded()
}

/// Whether this node serves clients and runs the bridges.
pub fn is_here(shard: &Shard) -> bool {
    current(shard).admits_clients()
}

/// See [`Role::failure_reason`].
pub fn failure_reason(shard: &Shard, on_single_node: ReasonCode) -> ReasonCode {
    current(shard).failure_reason(on_single_node)
}
