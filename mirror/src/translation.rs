//! Schema ids in forwarded records: which local id becomes which id of the centre's registry.
//!
//! Invariants        1. a mapping is used only once it is durable, and the first one that is stored
//!                   for a centre holds while that centre has the schema. So every copy of a record
//!                   carries the same id, also after a crash or under another leader.
//!                   2. a record passes unchanged only if the local registry, asked after the
//!                   record was committed, did not have its id, or its schema cannot read it.

use std::collections::BTreeSet;
use std::sync::Arc;

use kafka_lite::record_batch::Record;
use mirror_state::progress::StateRecord;
use mirror_state::schemas::{Binary, Ids, Part, id_of};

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
    /// Store the record unless `Mapping::first` prefers the present one: `handle_mapping`.
    Keep(Wanted, StateRecord),
}

/// What is known while a batch is built.
#[derive(Clone, Debug)]
pub struct Translation {
    pub(crate) ids: Ids,
    pub(crate) local: Arc<BTreeSet<i32>>,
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
    pub(crate) fn translate(
        &self,
        record: &Record<'_>,
        binary: &Binary,
    ) -> Result<[Option<i32>; 2], Unknown> {
        let of = |part: Part, bytes: Option<&[u8]>| {
            let is_binary = || binary.contains(&(record.offset, part));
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
