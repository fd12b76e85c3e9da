//! Commands and snapshots of the catalog as bytes.
//!
//! What it is        version byte and postcard for commands; magic, version, CRC and postcard for
//!                   snapshots.
//! What it is not    a store.
//! Layout            docs/formats/catalog.md (normative).
//! Invariants        1. unknown versions are refused: a node never applies what it does not know.
//! Source            our own; postcard 1 wire format.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::command::{
    Availability, Command, NodeRegistration, NodeState, PartitionAssignment, TopicId,
};
use super::entries::{Entries, SpaceImage};
use super::moves::Moves;
use super::snapshot::{CatalogSnapshot, Topic};
use super::state::Catalog;
use crate::order::CollectByInsert;
use crate::serialize::append_postcard;
use crate::topic_config::ConfigMap;

/// A command starts with the protocol version that introduced it, so that an older release can
/// tell it from corruption.
const COMMAND_VERSIONS: RangeInclusive<u8> = 1..=SITE_VERSION;
/// The version of a command that changes [`SITE_SPACE`]. A release that ignored those entries would
/// forward records by outdated settings.
const SITE_VERSION: u8 = 4;
/// The space of the entries that hold the applied site settings.
pub const SITE_SPACE: &str = "site";
const MAGIC: [u8; 4] = *b"SLCT";
const SNAPSHOT_VERSION: u16 = 1;
/// A snapshot in which [`Additions`] follow the content.
const SNAPSHOT_VERSION_ADDITIONS: u16 = 2;
/// A snapshot in which [`MovesImage`] follows the additions.
const SNAPSHOT_VERSION_MOVES: u16 = 3;
/// Magic, version, reserved, CRC.
const PREFIX_BYTES: usize = 12;

/// Why bytes are not a command or a snapshot that this release knows.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum CatalogFormatError {
    /// Another kind of bytes.
    #[error("corrupt catalog snapshot: wrong magic number")]
    Magic,
    /// Written by a later release.
    #[error("unsupported catalog format version {got}: written by a newer release")]
    Version {
        /// Version found.
        got: u16,
    },
    /// Not what was written.
    #[error("corrupt catalog snapshot: CRC is {got:#010x}, expected {expected:#010x}")]
    Crc {
        /// CRC stored.
        expected: u32,
        /// CRC of the bytes.
        got: u32,
    },
    /// The content does not decode.
    #[error("corrupt catalog data: {reason}")]
    Malformed {
        /// What the decoder says.
        reason: String,
    },
}

impl Command {
    /// Encodes the command for the controller's log.
    ///
    /// # Errors
    /// [`CatalogFormatError::Malformed`] when memory runs out; nothing else is known.
    pub fn encode(&self) -> Result<Vec<u8>, CatalogFormatError> {
        let version = match matches!(self, Self::SetEntry { space, .. } if space == SITE_SPACE) {
            true => SITE_VERSION,
            false => u8::try_from(self.protocol_version()).map_err(malformed)?,
        };
        Ok(append_postcard(vec![version], self))
    }

    /// Decodes a command of the controller's log.
    ///
    /// # Errors
    /// [`CatalogFormatError::Version`] and [`CatalogFormatError::Malformed`]: the node must stop
    /// applying.
    pub fn decode(bytes: &[u8]) -> Result<Self, CatalogFormatError> {
        let (version, body) = bytes
            .split_first()
            .ok_or_else(|| malformed("empty input"))?;
        if !COMMAND_VERSIONS.contains(version) {
            return Err(CatalogFormatError::Version {
                got: u16::from(*version),
            });
        }
        whole(body)
    }
}

impl Catalog {
    /// Encodes the whole catalog.
    ///
    /// # Errors
    /// As [`CatalogSnapshot::encode`].
    pub fn encode(&self) -> Result<Vec<u8>, CatalogFormatError> {
        self.view().encode()
    }

    /// Decodes a catalog.
    ///
    /// # Errors
    /// As [`CatalogSnapshot::decode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, CatalogFormatError> {
        CatalogSnapshot::decode(bytes).map(Self::restore)
    }
}

impl CatalogSnapshot {
    /// Encodes the whole catalog.
    ///
    /// # Errors
    /// [`CatalogFormatError::Malformed`] when memory runs out; nothing else is known.
    pub fn encode(&self) -> Result<Vec<u8>, CatalogFormatError> {
        let mut out = Vec::with_capacity(1 << 10);
        out.extend_from_slice(&MAGIC);
        let moves = Some(MovesImage::of(self)).filter(|one| *one != MovesImage::default());
        let additions =
            Some(Additions::of(self)).filter(|one| moves.is_some() || *one != Additions::default());
        let version = match additions {
            Some(_) if moves.is_some() => SNAPSHOT_VERSION_MOVES,
            Some(_) => SNAPSHOT_VERSION_ADDITIONS,
            None => SNAPSHOT_VERSION,
        };
        out.extend_from_slice(&version.to_be_bytes());
        out.extend_from_slice(&[0; 6]);
        let mut out = append_postcard(out, &Image::of(self));
        if let Some(additions) = additions {
            out = append_postcard(out, &additions);
        }
        if let Some(moves) = moves {
            out = append_postcard(out, &moves);
        }
        let crc = crc32c::crc32c(out.get(PREFIX_BYTES..).unwrap_or_default());
        if let Some(target) = out.get_mut(PREFIX_BYTES - 4..PREFIX_BYTES) {
            target.copy_from_slice(&crc.to_be_bytes());
        }
        Ok(out)
    }

    /// Decodes a catalog.
    ///
    /// # Errors
    /// [`CatalogFormatError`]; nothing is taken from damaged bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, CatalogFormatError> {
        let (magic, rest) = split::<4>(bytes)?;
        if magic != MAGIC {
            return Err(CatalogFormatError::Magic);
        }
        let (version, rest) = split::<2>(rest)?;
        let version = u16::from_be_bytes(version);
        if !(SNAPSHOT_VERSION..=SNAPSHOT_VERSION_MOVES).contains(&version) {
            return Err(CatalogFormatError::Version { got: version });
        }
        let (_reserved, rest) = split::<2>(rest)?;
        let (expected, body) = split::<4>(rest)?;
        let (expected, got) = (u32::from_be_bytes(expected), crc32c::crc32c(body));
        if expected != got {
            return Err(CatalogFormatError::Crc { expected, got });
        }
        let (image, additions, moves): (Image, Additions, MovesImage) = match version {
            SNAPSHOT_VERSION => (whole(body)?, Additions::default(), MovesImage::default()),
            SNAPSHOT_VERSION_ADDITIONS => {
                let (image, additions) = whole(body)?;
                (image, additions, MovesImage::default())
            }
            _ => whole(body)?,
        };
        image.into_snapshot(additions, moves)
    }
}

/// The snapshot's content; fields are only ever added with a new version.
#[derive(Serialize, Deserialize)]
struct Image {
    version: u64,
    next_producer_id: i64,
    broker_configs_changed_at: u64,
    nodes: Vec<NodeRegistration>,
    broker_configs: BTreeMap<Option<i32>, ConfigMap>,
    topics: Vec<TopicImage>,
}

#[derive(Serialize, Deserialize)]
struct TopicImage {
    topic_id: TopicId,
    name: String,
    partitions_made_at: u64,
    configs: ConfigMap,
    partitions: Vec<PartitionAssignment>,
}

/// What version 1 has no place for.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Additions {
    entries: Vec<SpaceImage>,
    node_states: BTreeMap<i32, NodeState>,
    removed_nodes: BTreeSet<i32>,
    founders: BTreeMap<TopicId, BTreeMap<u32, Box<[i32]>>>,
}

impl Additions {
    fn of(view: &CatalogSnapshot) -> Self {
        let changed = view.topics().filter(|topic| !topic.founders.is_empty());
        Self {
            entries: view.entries.image(),
            node_states: BTreeMap::clone(&view.node_states),
            removed_nodes: BTreeSet::clone(&view.removed_nodes),
            founders: changed
                .map(|topic| (topic.topic_id, BTreeMap::clone(&topic.founders)))
                .collect_by_insert(),
        }
    }
}

/// What version 2 has no place for.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct MovesImage {
    availabilities: BTreeMap<i32, Availability>,
    topics: BTreeMap<TopicId, Moves>,
}

impl MovesImage {
    fn of(view: &CatalogSnapshot) -> Self {
        let moves = |topic: &Arc<Topic>| Some((topic.topic_id, topic.moves.as_deref()?.clone()));
        Self {
            availabilities: BTreeMap::clone(&view.availabilities),
            topics: view.topics().filter_map(moves).collect_by_insert(),
        }
    }
}

impl Image {
    fn of(view: &CatalogSnapshot) -> Self {
        let topic_image = |topic: &Arc<Topic>| TopicImage {
            topic_id: topic.topic_id,
            name: topic.name.to_string(),
            partitions_made_at: topic.partitions_made_at,
            configs: ConfigMap::clone(&topic.configs),
            partitions: topic.partitions.to_vec(),
        };
        Self {
            version: view.version,
            next_producer_id: view.next_producer_id,
            broker_configs_changed_at: view.broker_configs_changed_at,
            nodes: view.nodes.values().cloned().collect(),
            broker_configs: BTreeMap::clone(&view.broker_configs),
            topics: view.topics_by_name().into_iter().map(topic_image).collect(),
        }
    }

    fn into_snapshot(
        self,
        mut additions: Additions,
        mut moved: MovesImage,
    ) -> Result<CatalogSnapshot, CatalogFormatError> {
        let mut view = CatalogSnapshot::new();
        view.entries = Entries::from_image(&additions.entries);
        view.node_states = Arc::new(additions.node_states);
        view.removed_nodes = Arc::new(additions.removed_nodes);
        view.availabilities = Arc::new(moved.availabilities);
        view.version = self.version;
        view.next_producer_id = self.next_producer_id;
        view.broker_configs_changed_at = self.broker_configs_changed_at;
        view.nodes = Arc::new(
            self.nodes
                .into_iter()
                .map(|node| (node.node_id, node))
                .collect_by_insert(),
        );
        view.broker_configs = Arc::new(self.broker_configs);
        for topic in self.topics {
            let is_known =
                view.topic(&topic.name).is_some() || view.topic_by_id(&topic.topic_id).is_some();
            let is_empty = topic.partitions.is_empty()
                || topic
                    .partitions
                    .iter()
                    .any(|partition| partition.replicas.is_empty());
            if is_known || is_empty {
                return Err(malformed(
                    "duplicate topic, or a topic without partitions or replicas",
                ));
            }
            view.partitions_count += topic.partitions.len();
            view.names
                .insert(Box::from(topic.name.as_bytes()), topic.topic_id);
            let name = Arc::from(topic.name);
            let founders = additions.founders.remove(&topic.topic_id);
            let moves = moved.topics.remove(&topic.topic_id).map(Arc::new);
            view.moves_count += moves.as_ref().map_or(0, |moves| moves.active.len());
            view.topics.insert(
                topic.topic_id,
                Arc::new(Topic {
                    topic_id: topic.topic_id,
                    name,
                    partitions: Arc::from(topic.partitions),
                    configs: Arc::new(topic.configs),
                    partitions_made_at: topic.partitions_made_at,
                    founders: Arc::new(founders.unwrap_or_default()),
                    moves,
                }),
            );
        }
        Ok(view)
    }
}

/// Decodes all of `body`; bytes left over are a fault.
fn whole<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, CatalogFormatError> {
    let (value, rest) =
        postcard::take_from_bytes(body).map_err(|error| malformed(format!("{error:?}")))?;
    if rest.is_empty() {
        Ok(value)
    } else {
        Err(malformed("trailing bytes"))
    }
}

fn split<const N: usize>(bytes: &[u8]) -> Result<([u8; N], &[u8]), CatalogFormatError> {
    let (first, rest) = bytes
        .split_first_chunk::<N>()
        .ok_or_else(|| malformed("truncated"))?;
    Ok((*first, rest))
}

fn malformed(reason: impl ToString) -> CatalogFormatError {
    CatalogFormatError::Malformed {
        reason: reason.to_string(),
    }
}
