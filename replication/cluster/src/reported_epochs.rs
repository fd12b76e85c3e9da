//! The leader epochs that this node has reported to clients. They are stored, because a node that
//! restarts while a partition has no leader cannot learn its epoch from anybody.
//!
//! What it is not    an input to routing. A log that was rebuilt may have a lower term than before,
//!                   and its leader must still be found.
//! Layout            cursors of shard 0; docs/formats/checkpoint.md

use std::collections::BTreeMap;

use storage_segments::log_key::LogKey;

/// The keys of the cursors begin with this.
pub const CURSOR_PREFIX: &[u8] = b"epochs/";

/// Part of the stored format.
const PARTITIONS_PER_CURSOR: u32 = 256;

/// Consecutive partitions of a topic that share a cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Block {
    topic_id: [u8; 16],
    index: u32,
}

impl Block {
    /// The block of a partition, and the partition's position in it.
    fn of(key: LogKey) -> (Self, usize) {
        let partition = key.partition.cast_unsigned();
        let block = Self {
            topic_id: key.topic_id,
            index: partition.div_euclid(PARTITIONS_PER_CURSOR),
        };
        (block, (partition % PARTITIONS_PER_CURSOR) as usize)
    }

    fn encode(self) -> Vec<u8> {
        [CURSOR_PREFIX, &self.topic_id, &self.index.to_be_bytes()].concat()
    }

    fn decode(name: &[u8]) -> Option<Self> {
        let (topic_id, index) = name.strip_prefix(CURSOR_PREFIX)?.split_first_chunk()?;
        Some(Self {
            topic_id: *topic_id,
            index: u32::from_be_bytes(index.try_into().ok()?),
        })
    }
}

/// The last reported epoch of each partition.
#[derive(Debug, Default)]
pub struct ReportedEpochs {
    blocks: BTreeMap<Block, Vec<i32>>,
    /// Counts the changes.
    version: u64,
    written_version: u64,
}

impl ReportedEpochs {
    /// Reads the table from all cursors of the shard.
    pub fn from_cursors(cursors: &[(Vec<u8>, Vec<u8>)]) -> Self {
        let mut table = Self::default();
        for (name, value) in cursors {
            if let Some(block) = Block::decode(name) {
                let (epochs, _) = value.as_chunks();
                let epochs = epochs.iter().copied().map(i32::from_be_bytes);
                table.blocks.insert(block, epochs.collect());
            }
        }
        table
    }

    /// The cursors that store the table.
    pub fn to_cursors(&self) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let mut cursors = BTreeMap::new();
        for (block, epochs) in &self.blocks {
            let value = epochs.iter().flat_map(|epoch| epoch.to_be_bytes());
            cursors.insert(block.encode(), value.collect());
        }
        cursors
    }

    /// The last reported epoch of a partition, or 0, in which nobody leads.
    pub fn epoch(&self, key: LogKey) -> i32 {
        let (block, position) = Block::of(key);
        let epochs = self.blocks.get(&block);
        epochs
            .and_then(|epochs| epochs.get(position).copied())
            .unwrap_or(0)
    }

    /// A response is about to report this epoch.
    pub fn record(&mut self, key: LogKey, epoch: i32) {
        if self.epoch(key) == epoch {
            return;
        }
        let (block, position) = Block::of(key);
        let epochs = self.blocks.entry(block).or_default();
        if let Some(reported) = epochs.get_mut(position) {
            *reported = epoch;
        } else {
            epochs.resize(position, 0);
            epochs.push(epoch);
        }
        self.version += 1;
    }

    /// The present version, if it has to be written before a response leaves.
    pub fn unwritten_version(&self) -> Option<u64> {
        (self.version > self.written_version).then_some(self.version)
    }

    /// Responses no longer wait for the changes up to `version`.
    ///
    /// # Panics
    /// If the table has not reached that version.
    pub fn handle_written(&mut self, version: u64) {
        assert!(version <= self.version, "only a known version is written");
        self.written_version = self.written_version.max(version);
    }

    /// Forgets deleted topics.
    pub fn prune(&mut self, exists: impl Fn(&[u8; 16]) -> bool) {
        self.blocks.retain(|block, _| exists(&block.topic_id));
    }
}

#[cfg(test)]
mod tests {
    use storage_segments::log_key::LogKey;

    use super::ReportedEpochs;

    fn key(topic: u8, partition: i32) -> LogKey {
        LogKey {
            topic_id: [topic; 16],
            partition,
        }
    }

    #[test]
    fn the_epochs_of_existing_topics_survive_a_restart() {
        let mut table = ReportedEpochs::default();
        for partition in [255, 3, 256, 9_999] {
            table.record(key(1, partition), partition + 1);
        }
        table.record(key(2, 0), 7);
        table.prune(|topic_id| *topic_id == [1; 16]);
        let mut cursors = Vec::from_iter(table.to_cursors());
        cursors.push((b"contacts".to_vec(), vec![1; 4]));

        let restarted = ReportedEpochs::from_cursors(&cursors);
        for partition in [255, 3, 256, 9_999] {
            assert_eq!(restarted.epoch(key(1, partition)), partition + 1);
        }
        assert_eq!(restarted.epoch(key(1, 4)), 0);
        assert_eq!(restarted.epoch(key(2, 0)), 0);
        assert_eq!(restarted.unwritten_version(), None);
    }

    #[test]
    fn only_a_new_epoch_needs_a_write() {
        let mut table = ReportedEpochs::default();
        table.record(key(1, 0), 4);
        let first = table.unwritten_version().unwrap();
        table.record(key(1, 1), 4);
        table.handle_written(first);
        let second = table.unwritten_version().unwrap();
        table.handle_written(second);
        table.handle_written(first);
        table.record(key(1, 0), 4);
        assert_eq!(table.unwritten_version(), None);
    }
}
