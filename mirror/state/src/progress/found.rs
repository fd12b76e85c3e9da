//! With how many partitions a downlink found a topic of the centre first, as it is written down.
//!
//! What it is        what `downlink.start = "latest"` goes by on every shard and after every start:
//!                   partitions that were there then begin behind their last record, later ones
//!                   with their first.
//! Layout            kind 5 of `docs/formats/mirror-state.md`.

use kafka_lite::primitive::Uuid;

use super::{Identity, ProgressError, Reader, VERSION, Writer};

/// A topic when it was found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// Which topic: one that is made anew has no partition that was there.
    pub identity: Identity,
    /// Its partitions then; 0 for a topic that was known before this was written down.
    pub partitions: i32,
}

impl Found {
    /// The bytes of the value.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Writer(vec![VERSION]);
        out.text(&self.identity.cluster_id);
        out.number(&self.identity.topic_id.0);
        out.number(&self.partitions.to_be_bytes());
        out.0
    }

    /// Reads a value.
    ///
    /// # Errors
    /// [`ProgressError`].
    pub fn decode(value: &[u8]) -> Result<Self, ProgressError> {
        let mut reader = Reader(value);
        reader.version()?;
        let found = Self {
            identity: Identity {
                cluster_id: reader.text("cluster id")?,
                topic_id: Uuid(reader.take("topic id")?),
            },
            partitions: i32::from_be_bytes(reader.take("partitions")?),
        };
        reader.end()?;
        Ok(found)
    }

    /// Whether a partition was there when the topic was found.
    pub fn had(&self, identity: &Identity, partition: i32) -> bool {
        self.identity == *identity && partition < self.partitions
    }
}

#[cfg(test)]
mod tests {
    use super::{Found, Identity};
    use crate::progress::{Cursor, ProgressTable, StateKey};

    fn found(partitions: i32) -> Found {
        let identity = Identity {
            cluster_id: "centre".to_owned(),
            ..Identity::default()
        };
        Found {
            identity,
            partitions,
        }
    }

    #[test]
    fn it_comes_back_and_every_cut_is_an_error() {
        let value = found(4).encode();
        assert_eq!(Found::decode(&value), Ok(found(4)));
        for end in 0..value.len() {
            assert!(Found::decode(&value[..end]).is_err(), "{end}");
        }
    }

    #[test]
    fn what_was_found_first_holds_and_a_topic_with_cursors_was_found_before() {
        let key = |topic: &str| StateKey::Found("hq".to_owned(), topic.to_owned()).encode();
        let first = |table: &ProgressTable, topic, partitions| {
            let value = table.first_found(&key(topic), &found(partitions));
            Found::decode(&value).unwrap().partitions
        };
        let mut table = ProgressTable::default();
        let cursor = StateKey::Downlink("hq".to_owned(), "old".to_owned(), 0).encode();
        table.load(&cursor, Some(&Cursor::default().encode()));
        assert_eq!((first(&table, "old", 4), first(&table, "new", 4)), (0, 4));
        assert_eq!(first(&table, "ol", 4), 4, "another topic");
        table.load(&key("new"), Some(&found(4).encode()));
        assert_eq!(first(&table, "new", 5), 4);
    }
}
