//! Schema ids in forwarded records: which local id becomes which id of the centre's registry.
//!
//! Invariants        1. a mapping is used only once it is durable, and the first one that is stored
//!                   for a centre holds while that centre has the schema. So every copy of a record
//!                   carries the same id, also after a crash or under another leader.
//!                   2. a record passes unchanged only if the local registry, asked after the
//!                   record was committed, did not have its id, or its schema cannot read it.
//! Layout            kind 12 of `docs/formats/mirror-state.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kafka_lite::record_batch::{BatchView, DecompressLimits, Record};

use crate::progress::{StateKey, StateRecord};

/// The part of a record that has a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// The key.
    Key,
    /// The value.
    Value,
}

impl Part {
    /// How a subject ends.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::Value => "value",
        }
    }
}

/// Ids of a topic's keys and values, each with the centre's.
pub type Ids = BTreeMap<(Part, i32), i32>;

/// Which registry a mirror translates for, and in which topics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SchemaOptions {
    /// The registry's URL. Another one starts with no mappings.
    pub registry: String,
    /// Patterns of local topics.
    pub topics: Vec<String>,
}

impl SchemaOptions {
    /// Whether the records of a local topic may name schemas.
    #[must_use]
    pub fn covers(&self, topic: &str) -> bool {
        self.topics
            .iter()
            .any(|pattern| crate::downlink::matches(pattern, topic))
    }

    /// The key of a mapping's state record.
    #[must_use]
    pub fn key(&self, mirror: &str, target: &str, (part, id): (Part, i32)) -> Vec<u8> {
        let subject = format!("{target}-{}", part.name());
        StateKey::Schema(mirror.to_owned(), self.registry.clone(), subject, id).encode()
    }

    /// The key of a partition's [`Missing`](crate::schema_fetches::Missing) schemas.
    #[must_use]
    pub fn missing_key(&self, mirror: &str, topic: &str, partition: i32) -> Vec<u8> {
        StateKey::Schema(
            mirror.to_owned(),
            String::new(),
            format!("{topic}:missing"),
            partition,
        )
        .encode()
    }
}

/// The key of a mapping that follows this many false ones, given the key of the first.
#[must_use]
pub fn generation_key(key: &[u8], generation: u32) -> Vec<u8> {
    match StateKey::decode(key) {
        Ok(StateKey::Schema(mirror, registry, subject, id)) if generation > 0 => {
            StateKey::Schema(mirror, registry, format!("{subject}:{generation}"), id).encode()
        }
        Ok(_) | Err(_) => key.to_vec(),
    }
}

/// The offsets and parts that begin with a local id by chance.
pub type Binary = BTreeSet<(i64, Part)>;

/// A local id in the records of a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Wanted {
    /// Cluster id of the centre.
    pub centre: String,
    /// The local topic.
    pub topic: String,
    /// Its topic at the centre.
    pub target: String,
    /// Where the id stands, and the id.
    pub id: (Part, i32),
}

/// What a mirror asks for to translate ids. Each has the input that it names as its result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SchemaOutput {
    /// List the ids of the local registry, confirmed by its leader: `handle_local_ids`.
    ListLocal,
    /// Read the state record with this key: `handle_mapping`.
    Load(Wanted, Vec<u8>),
    /// Find or register the local schema at the centre: `handle_registered`.
    Register(Wanted),
    /// Store the record unless [`Mapping::first`] prefers the present one: `handle_mapping`.
    Keep(Wanted, StateRecord),
}

/// The value of a state record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mapping {
    /// Cluster id of the centre. One that is built anew has a new registry too.
    pub centre: String,
    /// The id there.
    pub remote_id: i32,
}

const MAPPING_VERSION: u8 = 0;

impl Mapping {
    /// The bytes of the value.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        [
            &[MAPPING_VERSION][..],
            &self.remote_id.to_be_bytes(),
            self.centre.as_bytes(),
        ]
        .concat()
    }

    /// Reads a value; `None` if there is none, or it is of another version.
    #[must_use]
    pub fn decode(value: &[u8]) -> Option<Self> {
        let ([MAPPING_VERSION, id @ ..], centre) = value.split_first_chunk::<5>()? else {
            return None;
        };
        let centre = str::from_utf8(centre).ok()?.to_owned();
        Some(Self {
            centre,
            remote_id: i32::from_be_bytes(*id),
        })
    }

    /// The value that holds when `new` is offered.
    #[must_use]
    pub fn first<'a>(present: Option<&'a [u8]>, new: &'a [u8]) -> &'a [u8] {
        let centre = |value: &[u8]| Self::decode(value).map(|one| one.centre);
        present
            .filter(|present| centre(present) == centre(new))
            .unwrap_or(new)
    }
}

/// What is known while a batch is built.
#[derive(Clone, Debug)]
pub struct Translation {
    pub(crate) ids: Ids,
    pub(crate) local: Arc<BTreeSet<i32>>,
    /// Of the read that is being added.
    pub(crate) binary: Binary,
    /// Records below this offset were committed before `local` was listed.
    pub(crate) listed_below: i64,
}

/// What must be found out before a record can be forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unknown {
    /// Whether its id is a local one.
    Origin,
    /// The centre's id for a local one.
    Mapping(Part, i32),
}

impl Translation {
    /// The centre's ids for the key and the value; `None` leaves one unchanged.
    pub(crate) fn translate(&self, record: &Record<'_>) -> Result<[Option<i32>; 2], Unknown> {
        let of = |part: Part, bytes: Option<&[u8]>| {
            let is_binary = || self.binary.contains(&(record.offset, part));
            let Some(id) = bytes.and_then(id_of).filter(|_| !is_binary()) else {
                return Ok(None);
            };
            match self.ids.get(&(part, id)) {
                Some(remote) => Ok(Some(*remote)),
                None if self.local.contains(&id) => Err(Unknown::Mapping(part, id)),
                None if record.offset < self.listed_below => Ok(None),
                None => Err(Unknown::Origin),
            }
        };
        Ok([of(Part::Key, record.key)?, of(Part::Value, record.value)?])
    }
}

/// The schema id of a serialised key or value: four bytes after a zero.
fn id_of(bytes: &[u8]) -> Option<i32> {
    let [0, id @ ..] = bytes.first_chunk::<5>()? else {
        return None;
    };
    Some(i32::from_be_bytes(*id)).filter(|id| *id > 0)
}

/// `bytes` with another id, which is written in `buffer`.
pub(crate) fn with_id<'a>(
    bytes: Option<&'a [u8]>,
    id: Option<i32>,
    buffer: &'a mut Vec<u8>,
) -> Option<&'a [u8]> {
    let Some((id, payload)) = id.zip(bytes.and_then(|bytes| bytes.get(5..))) else {
        return bytes;
    };
    buffer.clear();
    buffer.push(0);
    buffer.extend_from_slice(&id.to_be_bytes());
    buffer.extend_from_slice(payload);
    Some(buffer)
}

pub(crate) fn ids_of(record: &Record<'_>) -> [Option<(Part, i32)>; 2] {
    [(Part::Key, record.key), (Part::Value, record.value)]
        .map(|(part, bytes)| Some((part, id_of(bytes?)?)))
}

/// The ids that the records of whole batches begin with, as far as they can be read.
#[must_use]
pub fn ids_in(pieces: &[impl AsRef<[u8]>]) -> BTreeSet<(Part, i32)> {
    let mut ids = BTreeSet::new();
    visit(pieces, |record| {
        ids.extend(ids_of(record).into_iter().flatten())
    });
    ids
}

/// The keys in whole batches that begin with this id and have the length of a 64-bit number.
#[must_use]
pub fn numeric_keys(pieces: &[impl AsRef<[u8]>], id: i32) -> Binary {
    let mut keys = Binary::new();
    visit(pieces, |record| {
        if record
            .key
            .is_some_and(|key| key.len() == 8 && id_of(key) == Some(id))
        {
            keys.insert((record.offset, Part::Key));
        }
    });
    keys
}

pub(crate) fn visit(pieces: &[impl AsRef<[u8]>], mut each: impl FnMut(&Record<'_>)) {
    let mut scratch = Vec::new();
    for mut rest in pieces.iter().map(AsRef::as_ref) {
        while let Ok(Some((batch, after))) = BatchView::split_first(rest) {
            rest = after;
            let records = batch
                .records(&DecompressLimits::default(), &mut scratch)
                .into_iter()
                .flatten();
            let records = records
                .map_while(Result::ok)
                .filter(|_| !batch.header().is_control());
            records.for_each(|record| each(&record));
        }
    }
}
