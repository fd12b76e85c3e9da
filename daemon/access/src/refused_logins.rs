//! The refused logins of all listeners of this node.

use std::sync::{LazyLock, Mutex};

use daemon_node::shard::Shard;
use daemon_runtime::lock::lock;
use security::refused_logins::{Attempt, Entry, RefusedLogins};

use super::Client;

static REFUSED: LazyLock<Mutex<RefusedLogins>> = LazyLock::new(Mutex::default);

/// A copy of the list, with the latest refusal first.
pub fn entries() -> Vec<Entry> {
    lock(&REFUSED).entries().cloned().collect()
}

impl Client {
    /// Adds this client to the list of refused logins.
    pub fn list_refusal(&self, shard: &Shard, user: Option<&str>, reason: &str) {
        let client_id = self.mqtt_client_id.get();
        let attempt = Attempt {
            address: self.peer.ip().to_canonical(),
            client_id: client_id.map(ToString::to_string).unwrap_or_default(),
            user: user.unwrap_or_default().to_owned(),
            listener: self.listener.config.name.clone(),
            reason: reason.to_owned(),
        };
        lock(&REFUSED).handle_refusal(shard.wall_clock_ms(), attempt);
    }
}
