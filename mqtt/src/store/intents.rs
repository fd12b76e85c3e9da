//! The intents of a connected client.
//!
//! Only the connection that holds a client identifier changes them, and the store needs them only
//! after its end. So the connection keeps them meanwhile, and a publish does not involve the shard
//! that owns the session.

use std::collections::VecDeque;

use kafka_lite::order::CollectByInsert;

use super::SessionStore;
use crate::session::Intent;

/// What a connection gives to [`SessionStore::return_intents`].
#[derive(Debug, Default)]
pub struct Intents {
    /// Packet identifiers, the oldest first, with their intent if it is unsettled.
    all: VecDeque<(u16, Option<Box<Intent>>)>,
    is_changed: bool,
}

impl Intents {
    /// Those of a session that resumes with these [`super::Resumed::received_ids`].
    #[must_use]
    pub fn resumed(packet_ids: &[u16]) -> Self {
        Self {
            all: packet_ids.iter().map(|id| (*id, None)).collect(),
            is_changed: false,
        }
    }

    /// Whether they may differ from those of the store.
    #[must_use]
    pub fn is_changed(&self) -> bool {
        self.is_changed
    }

    /// An identifier is in use. Its message counts as stored, unless the intent is `unsettled`.
    pub(crate) fn set(&mut self, packet_id: u16, unsettled: Option<Intent>) {
        self.remove(packet_id);
        self.all.push_back((packet_id, unsettled.map(Box::new)));
    }

    pub(crate) fn remove(&mut self, packet_id: u16) {
        self.is_changed = true;
        if let Some(index) = self.all.iter().position(|one| one.0 == packet_id) {
            self.all.remove(index);
        }
    }
}

impl SessionStore {
    /// Takes the intents of a connection that has ended. It has written their records itself.
    pub fn return_intents(&mut self, client_id: &str, intents: Intents) {
        if intents.is_changed {
            self.update(client_id, |client| {
                client.intents = intents.all.into_iter().collect_by_insert()
            });
        }
    }
}
