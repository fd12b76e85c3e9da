//! The clients whose last record says that they are connected.
//!
//! The topic alone cannot tell that: retention deletes the record of a long connection, while a
//! compacted copy keeps it. So the roster has a *checkpoint* in `__mqtt_sessions`, with one record
//! for each client and the offset from which the topic is read on top of them. A checkpoint follows
//! the commit of its events, and nothing waits for it.
//!
//! Layout: `docs/formats/mqtt-sessions.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kafka_lite::catalog::TopicId;
use kafka_lite::serialize::append_postcard;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::record::{Connection, Presence};

/// The first byte of a checkpoint's keys.
const KEY_KIND: u8 = b'O';

const VALUE_VERSION: u8 = 1;

/// Records after which the offset is stored although the same clients are connected.
const REPLAY_RECORDS_MAX: i64 = 1000;

/// The roster of one topic.
#[derive(Debug, Default)]
pub struct Roster {
    key_prefix: Vec<u8>,
    topic_id: TopicId,
    pub(super) clients: BTreeMap<Arc<str>, Entry>,
    /// The clients that the checkpoint may have.
    stored: BTreeSet<Arc<str>>,
    /// The clients for which the checkpoint is outdated.
    changed: BTreeSet<Arc<str>>,
    /// The roster reflects all records below it.
    offset: i64,
    stored_offset: i64,
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) connection: Arc<Connection>,
    /// That of the batch with its record, if this process has stored it.
    pub(super) offset: Option<i64>,
}

/// Changes of the checkpoint, to be written as one batch.
#[derive(Debug, Default)]
pub struct Checkpoint {
    /// Keys and values; `None` is a tombstone.
    pub records: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// About the size of the batch.
    pub size_bytes: usize,
    client_ids: Vec<Arc<str>>,
}

impl Roster {
    /// Without clients. Give it the checkpoint, and then the topic from [`Self::offset`] on.
    #[must_use]
    pub fn new(topic: &str, topic_id: TopicId) -> Self {
        Self {
            key_prefix: [&[KEY_KIND], topic.as_bytes(), &[0]].concat(),
            topic_id,
            ..Self::default()
        }
    }

    /// Takes any record of `__mqtt_sessions`.
    pub fn load_checkpoint(&mut self, key: &[u8], value: Option<&[u8]>) {
        match key.strip_prefix(&*self.key_prefix).map(str::from_utf8) {
            Some(Ok("")) => {
                let position = value.and_then(decode::<(TopicId, i64)>);
                // The clients of a deleted topic still count, because its copies have them.
                let position = position.filter(|(topic_id, _)| *topic_id == self.topic_id);
                self.offset = position.map_or(0, |(_, offset)| offset);
                self.stored_offset = self.offset;
            }
            Some(Ok(client_id)) => {
                self.set(client_id.into(), value.and_then(decode).map(Arc::new), None);
                self.changed.remove(client_id);
                match value {
                    Some(_) => self.stored.insert(client_id.into()),
                    None => self.stored.remove(client_id),
                };
            }
            Some(Err(_)) | None => {}
        }
    }

    /// The offset from which the topic has to be read.
    #[must_use]
    pub fn offset(&self) -> i64 {
        self.offset
    }

    /// Takes a record of the topic.
    pub fn load_event(&mut self, key: &[u8], value: Option<&[u8]>) {
        let Some(client_id) = str::from_utf8(key).ok().filter(|it| !it.is_empty()) else {
            return;
        };
        let connection = match Presence::from_value(value) {
            Some(Presence::Connected(connection)) => Some(Arc::new(connection)),
            Some(Presence::Disconnected) => None,
            None => return,
        };
        self.set(client_id.into(), connection, None);
    }

    /// The roster has all records below this offset.
    pub fn set_offset(&mut self, offset: i64) {
        self.offset = offset;
    }

    /// Notes the last record of a client; `None` says that it is not connected.
    pub(super) fn set(
        &mut self,
        client_id: Arc<str>,
        connection: Option<Arc<Connection>>,
        offset: Option<i64>,
    ) {
        let known = self.clients.remove(&client_id);
        let is_same = known.map(|entry| entry.connection) == connection;
        if connection.is_none() && !self.stored.contains(&client_id) {
            self.changed.remove(&client_id);
        } else if !is_same {
            self.changed.insert(Arc::clone(&client_id));
        }
        if let Some(connection) = connection {
            self.clients.insert(client_id, Entry { connection, offset });
        }
    }

    /// Whether a checkpoint is needed.
    #[must_use]
    pub fn is_unsaved(&self) -> bool {
        let replayed_count = self.offset.saturating_sub(self.stored_offset);
        !self.changed.is_empty() || !(0..REPLAY_RECORDS_MAX).contains(&replayed_count)
    }

    fn record_bytes(&self, client_id: &str) -> usize {
        let connection_bytes = match self.clients.get(client_id) {
            Some(entry) => entry.connection.size_bytes(client_id),
            None => Connection::default().size_bytes(client_id),
        };
        self.key_prefix.len() + connection_bytes
    }

    /// Takes about `bytes_max` of changes. Only one checkpoint may be in flight.
    pub fn take_checkpoint(&mut self, bytes_max: usize) -> Checkpoint {
        let mut checkpoint = Checkpoint {
            size_bytes: self.record_bytes(""),
            ..Checkpoint::default()
        };
        while let Some(client_id) = self.changed.pop_first() {
            let entry = self.clients.get(&client_id);
            let value = entry.map(|entry| encode(&*entry.connection));
            match value {
                Some(_) => self.stored.insert(Arc::clone(&client_id)),
                None => self.stored.remove(&client_id),
            };
            let key = [&self.key_prefix, client_id.as_bytes()].concat();
            checkpoint.records.push((key, value));
            checkpoint.size_bytes += self.record_bytes(&client_id);
            checkpoint.client_ids.push(client_id);
            if checkpoint.size_bytes >= bytes_max {
                break;
            }
        }
        if self.changed.is_empty() {
            let position = encode(&(self.topic_id, self.offset));
            let key = self.key_prefix.clone();
            checkpoint.records.push((key, Some(position)));
            self.stored_offset = self.offset;
        }
        checkpoint
    }

    /// A checkpoint may or may not be stored.
    pub fn handle_checkpoint_failed(&mut self, checkpoint: Checkpoint) {
        self.stored.extend(checkpoint.client_ids.iter().cloned());
        self.changed.extend(checkpoint.client_ids);
    }
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    append_postcard(vec![VALUE_VERSION], value)
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    postcard::from_bytes(bytes.strip_prefix(&[VALUE_VERSION])?).ok()
}
