//! What a shard knows about the receivers of the publish rules, for the verdict.

use std::rc::Rc;

use daemon_mqtt_storage::base::role;
use daemon_node::shard::Shard;
use health::subscribers::Unreceived;
use kafka_lite::catalog::MQTT_SESSIONS_TOPIC;
use storage_segments::disk::Clock as _;

use crate::client::ClientState;
use crate::routing::RoutingState;

/// The filters that the ACLs have refused lately; `None` if another node has the subscriptions.
pub fn refused_filters(shard: &Shard) -> Option<Vec<String>> {
    let refused = ClientState::of(shard).refused_filters.borrow();
    // A cluster has no home before its first client.
    let has_no_home = shard.catalog().topic(MQTT_SESSIONS_TOPIC).is_none();
    (has_no_home || role::is_here(shard)).then(|| refused.recent(shard.clock().now()))
}

/// Those of the candidates that no connection, group or offline session of this shard matches.
pub async fn unreceived(shard: Rc<Shard>, candidates: Vec<Unreceived>) -> Vec<Unreceived> {
    let mut remaining = Vec::new();
    for candidate in candidates {
        shard.yield_if_due().await;
        let router = &RoutingState::of(&shard).router;
        if !router.is_subscribed(&shard, &candidate.name) {
            remaining.push(candidate);
        }
    }
    remaining
}
