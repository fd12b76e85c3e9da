//! `POST /mqtt/clients/disconnect?name=CLIENT-ID` and `POST /mqtt/retained/delete?name=TOPIC`

use serde::{Deserialize, Serialize};

/// Closes the connection of an MQTT client.
pub const DISCONNECT_PATH: &str = "/mqtt/clients/disconnect";

/// Deletes the retained message of an MQTT topic.
pub const DELETE_RETAINED_PATH: &str = "/mqtt/retained/delete";

/// The response of [`DISCONNECT_PATH`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClientDisconnected {
    /// The client id.
    pub client_id: String,
    /// Whether it had a connection, which is closed now.
    pub was_connected: bool,
}

/// The response of [`DELETE_RETAINED_PATH`]. A topic without a retained message gets HTTP 404.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RetainedDeleted {
    /// The MQTT topic.
    pub topic: String,
}
