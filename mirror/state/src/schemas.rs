//! Schema ids in records, and the stored mappings from local ids to those of the centre.
//!
//! Layout            kind 12 of `docs/formats/mirror-state.md`.

use std::collections::{BTreeMap, BTreeSet};

use kafka_lite::record_batch::{BatchView, DecompressLimits, Record};

use crate::progress::StateKey;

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
            .any(|pattern| mirror_policy::topic_names::matches(pattern, topic))
    }

    /// The key of a mapping's state record.
    #[must_use]
    pub fn key(&self, mirror: &str, target: &str, (part, id): (Part, i32)) -> Vec<u8> {
        let subject = format!("{target}-{}", part.name());
        StateKey::Schema(mirror.to_owned(), self.registry.clone(), subject, id).encode()
    }

    /// The key of a partition's missing schemas.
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

/// The schema id of a serialised key or value: four bytes after a zero.
#[must_use]
pub fn id_of(bytes: &[u8]) -> Option<i32> {
    let [0, id @ ..] = bytes.first_chunk::<5>()? else {
        return None;
    };
    Some(i32::from_be_bytes(*id)).filter(|id| *id > 0)
}

/// `bytes` with another id, which is written in `buffer`.
pub fn with_id<'a>(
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

/// The ids that the key and the value begin with.
pub fn ids_of(record: &Record<'_>) -> [Option<(Part, i32)>; 2] {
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

/// Passes on each record of whole batches, except control records and what cannot be read.
pub fn visit(pieces: &[impl AsRef<[u8]>], mut each: impl FnMut(&Record<'_>)) {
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
