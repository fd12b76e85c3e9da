//! What the MQTT listener of a shard says of itself.
//!
//! What it is not    its form: that is `daemon_admin::mqtt`.

use std::rc::Rc;

use daemon_mqtt_storage::base::metrics::Totals;
use daemon_mqtt_storage::base::{BaseState, live_setting, now_ms};
use daemon_mqtt_storage::state::StoredState;
use daemon_node::shard::Shard;

use crate::client::ClientState;
use crate::client::connection::MqttConnection;
use crate::routing::RoutingState;
use crate::routing::shares::ShareStatus;
use crate::service::MqttService;

/// One shard's part.
#[derive(Clone, Debug, Default)]
pub struct MqttStatus {
    /// Connections that are open.
    pub connections: usize,
    /// Sessions that outlive their connection, of the clients that this shard owns.
    pub sessions: usize,
    /// Retained messages, if this shard has them.
    pub retained_messages: usize,
    /// Whether subscribers get messages before their commit.
    pub has_live_delivery: bool,
    /// Counted since the start.
    pub totals: Totals,
    /// Each rule as it was written and the messages that it took, in their order; the catch-all is
    /// the last.
    pub rules: Vec<(String, u64)>,
    /// Groups that share a subscription, of which this shard is the owner; all of them, and those
    /// that are shown.
    pub share_count: usize,
    /// The groups that are shown.
    pub shares: Vec<ShareStatus>,
    /// Clients, at most as many as were asked for.
    pub clients: Vec<ClientStatus>,
}

/// A client that is connected.
#[derive(Clone, Debug)]
pub struct ClientStatus {
    /// The MQTT client id.
    pub client_id: String,
    /// The authenticated user, if any.
    pub user: Option<String>,
    /// The address of the peer.
    pub address: String,
    /// The MQTT protocol version.
    pub version: &'static str,
    /// Seconds since it was accepted.
    pub connected_seconds: u64,
    /// Seconds that its session outlives the connection.
    pub session_expiry_seconds: u32,
    /// The number of its subscriptions.
    pub subscriptions: usize,
    /// Publishes of the client that are not acknowledged.
    pub waiting_publishes: usize,
    /// Messages to the client that it has not acknowledged.
    pub unacknowledged: usize,
}

impl MqttService {
    /// What there is now, with at most `clients_max` clients and `shares_max` groups.
    pub fn status(&self, shard: &Rc<Shard>, clients_max: usize, shares_max: usize) -> MqttStatus {
        let all = ClientState::of(shard).connections();
        let open = all.iter().filter(|one| !one.client_id().is_empty());
        MqttStatus {
            connections: all.len(),
            sessions: StoredState::of(shard).sessions.store.borrow().count(),
            retained_messages: StoredState::of(shard).retained.count(),
            has_live_delivery: live_setting::is_enabled(shard),
            totals: BaseState::of(shard).metrics.totals(),
            rules: BaseState::of(shard).metrics.rule_counts(),
            share_count: RoutingState::of(shard).shares.count(),
            shares: RoutingState::of(shard).shares.status(shares_max),
            clients: open
                .take(clients_max)
                .map(|one| one.status(now_ms(shard)))
                .collect(),
        }
    }
}

impl MqttConnection {
    pub(crate) fn status(&self, now_ms: u64) -> ClientStatus {
        let deliveries = self.deliveries_if_any();
        let (subscriptions, unacknowledged) =
            deliveries.map_or((0, 0), |deliveries| deliveries.counts());
        let core = self.core.borrow();
        ClientStatus {
            client_id: self.client_id().to_string(),
            user: self.user().map(|user| user.to_string()),
            address: self.peer().to_string(),
            version: core.version().name(),
            connected_seconds: now_ms.saturating_sub(self.accepted_ms()).div_euclid(1000),
            session_expiry_seconds: self.expiry_seconds.get(),
            subscriptions,
            waiting_publishes: core.waiting_publishes(),
            unacknowledged,
        }
    }
}
