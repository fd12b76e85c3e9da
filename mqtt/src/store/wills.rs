//! Wills that wait for their delay.
//!
//! A will is due after its delay or when its session ends, whichever is first, and is cancelled
//! when the client resumes the session before that [MQTT-3.1.3-9].

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::message::Message;

/// Tells a will from later ones of the same client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WillId(u64);

/// At most one will per client identifier.
#[derive(Debug, Default)]
pub struct DelayedWills {
    wills: BTreeMap<Arc<str>, (WillId, Message)>,
    next_id: u64,
}

impl DelayedWills {
    /// The delay of a will begins.
    pub fn insert(&mut self, client_id: Arc<str>, message: Message) -> WillId {
        self.next_id += 1;
        let id = WillId(self.next_id);
        self.wills.insert(client_id, (id, message));
        id
    }

    /// Drops all wills. Their timeouts find nothing.
    pub fn cancel_all(&mut self) {
        self.wills.clear();
    }

    /// The delay has passed. Returns the message to publish, unless the will is gone.
    pub fn handle_timeout(&mut self, client_id: &str, id: WillId) -> Option<Message> {
        self.wills
            .get(client_id)
            .filter(|(known, _)| *known == id)?;
        self.wills.remove(client_id).map(|(_, message)| message)
    }

    /// The client connects again. A clean start ends its session: the returned will must be
    /// published before anything of the new connection.
    pub fn handle_connect(&mut self, client_id: &str, clean_start: bool) -> Option<Message> {
        let (_, message) = self.wills.remove(client_id)?;
        clean_start.then_some(message)
    }
}
