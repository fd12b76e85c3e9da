//! The stored checkpoints from which a transform's start is decided.

use std::collections::BTreeSet;

use kafka_lite::order::CollectByInsert;
use serde::{Deserialize, Serialize};

use crate::state::Checkpoint;

/// A checkpoint with its key, as the leader of the state topic reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredCheckpoint {
    /// [`crate::Deployment::id`].
    pub id: u64,
    /// Id of the input topic.
    pub topic_id: [u8; 16],
    /// The input partition.
    pub partition: i32,
    /// [`Checkpoint::next_offset`].
    pub next_offset: i64,
    /// Ids of the topics that it has written to.
    pub outputs: Vec<[u8; 16]>,
}

impl StoredCheckpoint {
    /// The checkpoint of an id in a partition.
    #[must_use]
    pub fn new(id: u64, (topic_id, partition): ([u8; 16], i32), checkpoint: &Checkpoint) -> Self {
        let targets = checkpoint.targets.iter();
        Self {
            id,
            topic_id,
            partition,
            next_offset: checkpoint.next_offset,
            outputs: targets.map(|(topic_id, _)| topic_id.0).collect(),
        }
    }
}

/// The topics of one definition, and the checkpoints that may concern it.
#[derive(Clone, Debug, Default)]
pub struct Positions {
    /// Id of the input topic, if that exists.
    pub input: Option<[u8; 16]>,
    /// Ids of the output topics that exist.
    pub outputs: Vec<[u8; 16]>,
    /// At least all checkpoints in the input topic.
    pub checkpoints: Vec<StoredCheckpoint>,
}

impl Positions {
    fn in_input(&self) -> impl Iterator<Item = &StoredCheckpoint> {
        let all = self.checkpoints.iter();
        all.filter(|checkpoint| Some(checkpoint.topic_id) == self.input)
    }

    /// How far an id is in the input, for comparisons; `None` if it has no position there.
    ///
    /// Outputs may be stored while the offsets are still 0, so a chosen output counts too.
    #[must_use]
    pub fn progress(&self, id: u64) -> Option<(i64, bool)> {
        let own = self.in_input().filter(|checkpoint| checkpoint.id == id);
        own.map(|checkpoint| (checkpoint.next_offset, !checkpoint.outputs.is_empty()))
            .reduce(|sum, next| (sum.0.saturating_add(next.0), sum.1 || next.1))
    }

    /// The ids that have written the input to one of the outputs.
    pub(super) fn writers(&self) -> BTreeSet<u64> {
        let is_output = |topic_id| self.outputs.contains(topic_id);
        self.in_input()
            .filter(|checkpoint| checkpoint.outputs.iter().any(is_output))
            .map(|checkpoint| checkpoint.id)
            .collect_by_insert()
    }

    /// The topics in which an id has a position.
    pub(super) fn topics_of(&self, id: u64) -> BTreeSet<[u8; 16]> {
        let own = (self.checkpoints.iter()).filter(|checkpoint| checkpoint.id == id);
        own.map(|checkpoint| checkpoint.topic_id)
            .collect_by_insert()
    }

    /// The offset at which an id would resume in a partition.
    pub(super) fn next_offset(&self, id: u64, topic_id: [u8; 16], partition: i32) -> i64 {
        let is_wanted = |stored: &&StoredCheckpoint| {
            (stored.id, stored.topic_id, stored.partition) == (id, topic_id, partition)
        };
        let found = self.checkpoints.iter().find(is_wanted);
        found.map_or(0, |checkpoint| checkpoint.next_offset)
    }
}
