//! Single clients as an operator sees them: searching, inspecting and disconnecting.
//!
//! In a cluster, only the home node has clients and sessions.

use std::rc::Rc;
use std::sync::Arc;

use daemon_mqtt_storage::base::now_ms;
use daemon_mqtt_storage::state::StoredState;
use daemon_mqtt_storage::state::owner::owner_of;
use daemon_node::shard::Shard;
use mqtt::session::Subscription;
use mqtt_wire::reason::ReasonCode;

use crate::client::ClientState;
use crate::client::connection::MqttConnection;
use crate::routing::router::offline;
use crate::service::status::ClientStatus;

pub use crate::routing::router::Backlog;

/// Connections that a search examines before it lets the shard serve its clients.
const CONNECTIONS_PER_TURN: usize = 128;

/// A connected client, an offline session, or neither.
#[derive(Debug, Default)]
pub struct ClientDetails {
    /// `None` unless the client is connected.
    pub status: Option<ClientStatus>,
    /// Whether the client is offline and has a stored session.
    pub has_offline_session: bool,
    /// Its subscriptions.
    pub subscriptions: Vec<Subscription>,
    /// `None` if it is unknown.
    pub backlog: Option<Backlog>,
}

/// Visits the connected clients of this shard, and yields in between.
pub async fn visit_connected(shard: &Rc<Shard>, visit: &mut dyn FnMut(ClientStatus, Backlog)) {
    let connections = ClientState::of(shard).connections();
    for turn in connections.chunks(CONNECTIONS_PER_TURN) {
        for connection in turn {
            if !connection.client_id().is_empty() && !connection.is_closed() {
                visit(connection.status(now_ms(shard)), backlog(connection));
            }
        }
        shard.yield_now().await;
    }
}

fn backlog(connection: &MqttConnection) -> Backlog {
    let deliveries = connection.deliveries_if_any();
    deliveries.map_or_else(Backlog::default, |deliveries| deliveries.waiting_records())
}

/// Calls `action` on the shard of the client's connection; `None` if the client has none.
async fn with_connection<T: Send + 'static>(
    shard: &Rc<Shard>,
    client_id: &Arc<str>,
    action: fn(&Rc<Shard>, &Rc<MqttConnection>) -> T,
) -> Option<T> {
    let client_id = Arc::clone(client_id);
    let holder = shard.call(owner_of(shard, &client_id), move |there| {
        let registry = &ClientState::of(there).registry;
        registry.borrow().holder(&client_id)
    });
    let holder = holder.await?;
    let result = shard.call(holder.shard, move |there| {
        let clients = ClientState::of(there);
        let connection = clients.connection(holder.connection)?;
        (!connection.is_closed()).then(|| action(there, &connection))
    });
    result.await
}

/// Describes the connection of a client id, or else its stored session.
pub async fn describe(shard: &Rc<Shard>, client_id: Arc<str>) -> ClientDetails {
    let connected = with_connection(shard, &client_id, |there, connection| {
        let deliveries = connection.deliveries_if_any();
        let subscriptions =
            deliveries.map(|found| found.subscriptions.borrow().all().cloned().collect());
        ClientDetails {
            status: Some(connection.status(now_ms(there))),
            has_offline_session: false,
            subscriptions: subscriptions.unwrap_or_default(),
            backlog: Some(backlog(connection)),
        }
    });
    if let Some(details) = connected.await {
        return details;
    }
    let stored = shard.call(owner_of(shard, &client_id), move |there| {
        let store = StoredState::of(there).sessions.store.borrow();
        Some(ClientDetails {
            status: None,
            has_offline_session: true,
            subscriptions: store.session(&client_id)?.subscriptions.clone(),
            backlog: offline::waiting_records(there, &client_id),
        })
    });
    stored.await.unwrap_or_default()
}

/// Closes the client's connection; false if it has none. Its session stays, and its will is
/// published.
pub async fn disconnect(shard: &Rc<Shard>, client_id: Arc<str>) -> bool {
    let ended = with_connection(shard, &client_id, |there, connection| {
        connection.end(there, ReasonCode::AdministrativeAction);
    });
    ended.await.is_some()
}
