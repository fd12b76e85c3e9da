//! `GET /readers` and `POST /readers/KIND/NAME/forget`

use serde::{Deserialize, Serialize};

/// The response to `GET /readers`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Readers {
    /// The readers of all nodes that responded.
    pub readers: Vec<Reader>,
    /// The kinds of readers whose stored positions cannot be loaded.
    pub unloaded: Vec<String>,
    /// The nodes that did not respond.
    pub nodes_missing: Vec<i32>,
}

/// A mirror, bridge, upload or transform, with its backlog.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Reader {
    /// `mirror`, `bridge`, `upload` or `transform`.
    pub kind: String,
    /// The name in the settings.
    pub name: String,
    /// The number of partitions that it reads.
    pub partitions: u64,
    /// The records that it has not delivered.
    pub lag_records: u64,
    /// The size of those records.
    pub lag_bytes: u64,
    /// The age of the oldest of them.
    pub oldest_age_seconds: u64,
    /// The topics that it holds although its settings no longer select them.
    pub orphaned_topics: Vec<String>,
    /// The undelivered records of those topics.
    pub orphaned_records: u64,
}

/// The response to `forget`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Forgotten {
    /// The kind of the reader.
    pub kind: String,
    /// The name of the reader.
    pub name: String,
    /// The topics that it no longer holds.
    pub topics: Vec<ForgottenTopic>,
}

/// A topic that a reader no longer holds.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ForgottenTopic {
    /// The name of the topic.
    pub topic: String,
    /// The records that the reader had not delivered.
    pub undelivered_records: u64,
}
