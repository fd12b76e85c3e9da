//! Keys of the records in `__sluice_mirror`.
//!
//! Layout            `docs/formats/mirror-state.md`, big-endian.

use kafka_lite::primitive::Uuid;

use super::{ProgressError, Reader, VERSION, Writer, WriterId};
use crate::{MirrorNames, SourceKey};

/// Kinds of keys.
pub(super) const KIND_LANE: u8 = 0;
const KIND_CONTROL: u8 = 1;
const KIND_USAGE: u8 = 2;
pub(super) const KIND_DOWNLINK: u8 = 3;
pub(super) const KIND_MARKS: u8 = 4;
const KIND_FOUND: u8 = 5;
const KIND_RETRY: u8 = 6;
const KIND_SPELLING: u8 = 7;
const KIND_CLAIM: u8 = 8;
const KIND_NODE_USAGE: u8 = 9;
const KIND_REPLAY: u8 = 10;
const KIND_SCHEMA: u8 = 12;
pub(super) const KIND_REGISTRATION: u8 = 14;
const KIND_RECEIPTS: u8 = 13;
pub(super) const KIND_EARLIER_CURSOR: u8 = 17;
const KIND_BROKERS: u8 = 18;

/// Identity of a lane within its mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LaneKey {
    /// What it reads.
    pub source: SourceKey,
    /// Its number; 0 where a source partition has one lane.
    pub lane: i32,
}

/// Key of a state record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StateKey {
    /// Progress of a lane of this mirror.
    Lane(String, LaneKey),
    /// Whether this mirror is paused.
    Control(String),
    /// Bytes that a shard has sent for this mirror in a month.
    Usage(String, u16),
    /// Cursor of the downlink of this mirror in a partition of this topic of the centre.
    Downlink(String, String, i32),
    /// How far a lane of this mirror was at some moments.
    Marks(String, LaneKey),
    /// How the downlink of this mirror found this topic of the centre.
    Found(String, String),
    /// Up to where this mirror sends the dead-letter topic with this id again.
    Retry(String, Uuid),
    /// Whether this mirror reads the topic with this id.
    Registration(String, Uuid),
    /// How this mirror spells this site in topic names.
    Spelling(String, String),
    /// The latest leader epoch under which this mirror has taken over a source, in a cluster.
    Claim(String, SourceKey),
    /// Bytes that a node and shard of a cluster has sent for this mirror in a month.
    NodeUsage(String, i32, u16),
    /// The id that this mirror's records carry for this registry, subject and local schema id.
    Schema(String, String, String, i32),
    /// The latest replay of a lane of this mirror.
    Replay(String, LaneKey),
    /// Where the centre has stored the records of a lane of this mirror.
    Receipts(String, LaneKey),
    /// The last cursor of a local partition that the downlink of this mirror no longer fills.
    EarlierCursor(String, SourceKey),
    /// The brokers of this mirror's centre.
    Brokers(String),
}

impl SourceKey {
    fn encode(&self, kind: u8, mirror: &str, out: &mut Writer) {
        out.number(&[kind]);
        out.text(mirror);
        out.number(&self.topic_id.0);
        out.number(&self.partition.to_be_bytes());
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, ProgressError> {
        Ok(Self {
            topic_id: Uuid(reader.take("topic id")?),
            partition: i32::from_be_bytes(reader.take("partition")?),
        })
    }
}

impl LaneKey {
    fn encode(&self, kind: u8, mirror: &str, out: &mut Writer) {
        self.source.encode(kind, mirror, out);
        out.number(&self.lane.to_be_bytes());
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, ProgressError> {
        Ok(Self {
            source: SourceKey::decode(reader)?,
            lane: i32::from_be_bytes(reader.take("lane")?),
        })
    }
}

impl StateKey {
    /// Where a shard keeps what it has used of a mirror's month.
    #[must_use]
    pub fn usage(mirror: &str, writer: WriterId) -> Self {
        match writer.node {
            Some(node) => Self::NodeUsage(mirror.to_owned(), node, writer.shard),
            None => Self::Usage(mirror.to_owned(), writer.shard),
        }
    }

    /// How the encoded usage keys of a mirror begin.
    pub(super) fn usage_prefixes(mirror: &str) -> [Vec<u8>; 2] {
        [KIND_USAGE, KIND_NODE_USAGE].map(|kind| {
            let mut out = Writer(vec![VERSION, kind]);
            out.text(mirror);
            out.0
        })
    }

    /// Replaces the mirror's name in an encoded key by the one under which its state is stored.
    pub(super) fn translate(key: &mut Vec<u8>, names: &MirrorNames) {
        let mut reader = Reader(key.as_slice());
        if let (Ok(head), Ok(mirror)) = (reader.take::<2>("kind"), reader.text("mirror")) {
            let mut out = Writer(head.to_vec());
            out.text(names.stored(&mirror));
            out.number(reader.0);
            *key = out.0;
        }
    }

    /// The bytes of the key.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Writer(vec![VERSION]);
        match self {
            Self::Lane(mirror, lane) => lane.encode(KIND_LANE, mirror, &mut out),
            Self::Marks(mirror, lane) => lane.encode(KIND_MARKS, mirror, &mut out),
            Self::Replay(mirror, lane) => lane.encode(KIND_REPLAY, mirror, &mut out),
            Self::Receipts(mirror, lane) => lane.encode(KIND_RECEIPTS, mirror, &mut out),
            Self::Schema(mirror, registry, subject, id) => {
                out.number(&[KIND_SCHEMA]);
                for text in [mirror, registry, subject] {
                    out.text(text);
                }
                out.number(&id.to_be_bytes());
            }
            Self::Control(mirror) => {
                out.number(&[KIND_CONTROL]);
                out.text(mirror);
            }
            Self::Brokers(mirror) => {
                out.number(&[KIND_BROKERS]);
                out.text(mirror);
            }
            Self::Usage(mirror, shard) => {
                out.number(&[KIND_USAGE]);
                out.text(mirror);
                out.number(&shard.to_be_bytes());
            }
            Self::Downlink(mirror, topic, partition) => {
                out.number(&[KIND_DOWNLINK]);
                out.text(mirror);
                out.text(topic);
                out.number(&partition.to_be_bytes());
            }
            Self::Retry(mirror, topic_id) | Self::Registration(mirror, topic_id) => {
                let is_retry = matches!(self, Self::Retry(..));
                out.number(&[if is_retry {
                    KIND_RETRY
                } else {
                    KIND_REGISTRATION
                }]);
                out.text(mirror);
                out.number(&topic_id.0);
            }
            Self::Spelling(mirror, site) => {
                out.number(&[KIND_SPELLING]);
                out.text(mirror);
                out.text(site);
            }
            Self::Claim(mirror, source) => source.encode(KIND_CLAIM, mirror, &mut out),
            Self::EarlierCursor(mirror, source) => {
                source.encode(KIND_EARLIER_CURSOR, mirror, &mut out)
            }
            Self::NodeUsage(mirror, node, shard) => {
                out.number(&[KIND_NODE_USAGE]);
                out.text(mirror);
                out.number(&node.to_be_bytes());
                out.number(&shard.to_be_bytes());
            }
            Self::Found(mirror, topic) => {
                out.number(&[KIND_FOUND]);
                out.text(mirror);
                out.text(topic);
            }
        }
        out.0
    }

    /// Reads a key.
    ///
    /// # Errors
    /// [`ProgressError`].
    pub fn decode(key: &[u8]) -> Result<Self, ProgressError> {
        let mut reader = Reader(key);
        reader.version()?;
        let kind = reader.byte("kind")?;
        let mirror = reader.text("mirror")?;
        let key = match kind {
            KIND_LANE => Self::Lane(mirror, LaneKey::decode(&mut reader)?),
            KIND_MARKS => Self::Marks(mirror, LaneKey::decode(&mut reader)?),
            KIND_REPLAY => Self::Replay(mirror, LaneKey::decode(&mut reader)?),
            KIND_RECEIPTS => Self::Receipts(mirror, LaneKey::decode(&mut reader)?),
            KIND_SCHEMA => {
                let (registry, subject) = (reader.text("registry")?, reader.text("subject")?);
                Self::Schema(
                    mirror,
                    registry,
                    subject,
                    i32::from_be_bytes(reader.take("id")?),
                )
            }
            KIND_CONTROL => Self::Control(mirror),
            KIND_BROKERS => Self::Brokers(mirror),
            KIND_USAGE => Self::Usage(mirror, u16::from_be_bytes(reader.take("shard")?)),
            KIND_DOWNLINK => {
                let topic = reader.text("topic")?;
                Self::Downlink(mirror, topic, i32::from_be_bytes(reader.take("partition")?))
            }
            KIND_FOUND => Self::Found(mirror, reader.text("topic")?),
            KIND_SPELLING => Self::Spelling(mirror, reader.text("site")?),
            KIND_RETRY => Self::Retry(mirror, Uuid(reader.take("topic id")?)),
            KIND_REGISTRATION => Self::Registration(mirror, Uuid(reader.take("topic id")?)),
            KIND_CLAIM => Self::Claim(mirror, SourceKey::decode(&mut reader)?),
            KIND_EARLIER_CURSOR => Self::EarlierCursor(mirror, SourceKey::decode(&mut reader)?),
            KIND_NODE_USAGE => {
                let node = i32::from_be_bytes(reader.take("node")?);
                Self::NodeUsage(mirror, node, u16::from_be_bytes(reader.take("shard")?))
            }
            _ => return Err(ProgressError::Damaged { field: "kind" }),
        };
        reader.end()?;
        Ok(key)
    }
}

#[cfg(test)]
mod tests {
    use kafka_lite::primitive::Uuid;

    use super::{LaneKey, StateKey};
    use crate::SourceKey;

    #[test]
    fn keys_come_back() {
        let lane = LaneKey {
            source: SourceKey {
                topic_id: Uuid([1; 16]),
                partition: 4,
            },
            lane: 2,
        };
        for key in [
            StateKey::Lane("m".to_owned(), lane),
            StateKey::Marks("m".to_owned(), lane),
            StateKey::Replay("m".to_owned(), lane),
            StateKey::Receipts("m".to_owned(), lane),
            StateKey::Schema("m".to_owned(), "r".to_owned(), "s".to_owned(), 7),
            StateKey::Control("m".to_owned()),
            StateKey::Brokers("m".to_owned()),
            StateKey::Retry("m".to_owned(), Uuid([2; 16])),
            StateKey::Registration("m".to_owned(), Uuid([2; 16])),
            StateKey::Usage("m".to_owned(), 3),
            StateKey::NodeUsage("m".to_owned(), 2, 3),
            StateKey::Claim("m".to_owned(), lane.source),
            StateKey::EarlierCursor("m".to_owned(), lane.source),
            StateKey::Found("m".to_owned(), "t".to_owned()),
        ] {
            let bytes = key.encode();
            assert_eq!(StateKey::decode(&bytes), Ok(key));
            assert!(StateKey::decode(&bytes[..bytes.len() - 1]).is_err());
        }
    }
}
