//! The intents of a connected client.
//!
//! Only the connection that holds a client identifier changes them, and the store needs them only
//! after its end. So the connection keeps them meanwhile, and a publish does not involve the shard
//! that owns the session.

use std::collections::VecDeque;

use kafka_lite::order::CollectByInsert;

use super::{Change, SessionStore};
use crate::session::{Intent, SessionKey};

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

    /// Whether no packet identifier is in use.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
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

impl Change {
    /// The clients and packet identifiers whose intents it deletes.
    #[must_use]
    pub fn deleted_intents(&self) -> Vec<(String, u16)> {
        let deleted = self.records.iter().filter_map(|record| match record {
            (SessionKey::Intent(client_id, id), None) => Some((client_id.clone(), *id)),
            _ => None,
        });
        deleted.collect()
    }
}

impl SessionStore {
    /// Whether the log may have an intent of this client.
    #[must_use]
    pub fn has_intents(&self, client_id: &str) -> bool {
        self.clients
            .get(client_id)
            .is_some_and(|client| !client.intents.is_empty() || !client.undeleted.is_empty())
    }

    /// The commit of these [`Change::deleted_intents`] failed. Their client's next CONNECT repeats
    /// it. Otherwise a load would attach them to a later session, and drop its messages with these
    /// identifiers as duplicates.
    pub fn deletion_failed(&mut self, intents: &[(String, u16)]) {
        for (client_id, packet_id) in intents {
            self.update(client_id, |client| client.undeleted.push(*packet_id));
        }
    }

    /// The failed tombstones of a client, except for identifiers that are in use again.
    pub(super) fn repeat_tombstones(&mut self, client_id: &str) -> Change {
        let records = self.update(client_id, |client| {
            let undeleted = std::mem::take(&mut client.undeleted).into_iter();
            let unused = undeleted.filter(|id| !client.intents.contains_key(id));
            let tombstone = |id| (SessionKey::Intent(client_id.to_owned(), id), None);
            unused.map(tombstone).collect()
        });
        Change {
            records,
            left_groups: Vec::new(),
        }
    }

    /// Takes the intents of a connection that has ended. It has written their records itself.
    pub fn return_intents(&mut self, client_id: &str, intents: Intents) {
        if intents.is_changed {
            self.update(client_id, |client| {
                client.intents = intents.all.into_iter().collect_by_insert()
            });
        }
    }
}
