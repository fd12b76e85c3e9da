//! What a shard has asked the registry's leader: schemas, and the ids of subjects.
//!
//! While the leader cannot be reached, an old entry stays in use.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use daemon_config::pool::Kind;
use daemon_node::shard::Shard;
use schema::{Bundle, Error};
use storage_segments::disk::Clock;

use crate::limits::{CACHE_ENTRY_BYTES, SCHEMA_AGE_MAX, SUBJECT_AGE_MAX, cache_bytes_max};
use crate::{SchemaService, calls};

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Id(i32),
    Subject(String),
}

#[derive(Clone)]
enum Value {
    /// A schema, or why the id has none that can be used.
    Schema(Result<Arc<Bundle>, String>),
    Ids(Arc<[i32]>),
}

impl Value {
    fn bytes(&self) -> usize {
        CACHE_ENTRY_BYTES
            + match self {
                Self::Schema(schema) => schema.as_ref().map_or_else(String::len, |one| {
                    one.bytes() + CACHE_ENTRY_BYTES * one.dependencies.len()
                }),
                Self::Ids(ids) => size_of_val(&**ids),
            }
    }
}

struct Entry {
    value: Value,
    expires_at: Duration,
    used_at: Duration,
}

#[derive(Default)]
pub(crate) struct Cache {
    entries: RefCell<BTreeMap<Key, Entry>>,
    bytes: Cell<usize>,
}

impl Cache {
    /// The value, and whether it is still current.
    fn get(&self, key: &Key, now: Duration) -> Option<(Value, bool)> {
        let mut entries = self.entries.borrow_mut();
        let entry = entries.get_mut(key)?;
        entry.used_at = now;
        Some((entry.value.clone(), now < entry.expires_at))
    }

    fn insert(&self, key: Key, entry: Entry, bytes_max: usize) {
        let mut entries = self.entries.borrow_mut();
        let mut bytes = self.bytes.get() + entry.value.bytes();
        bytes -= entries
            .remove(&key)
            .map_or(0, |former| former.value.bytes());
        // The ids of a subject stay beside a schema that fills the cache alone.
        while bytes > bytes_max && entries.len() > 2 {
            let oldest = entries.iter().min_by_key(|(_, entry)| entry.used_at);
            let oldest = oldest.map(|(key, _)| key.clone());
            bytes -= oldest
                .and_then(|key| entries.remove(&key))
                .map_or(0, |one| one.value.bytes());
        }
        entries.insert(key, entry);
        self.bytes.set(bytes);
    }
}

async fn fetch(shard: &Rc<Shard>, key: &Key) -> Result<Value, Error> {
    let id = match key {
        Key::Subject(subject) => return Ok(Value::Ids(calls::ids(shard, subject).await?.into())),
        Key::Id(id) => *id,
    };
    Ok(Value::Schema(match calls::find(shard, id).await? {
        Some(found) => Ok(Arc::new(found.bundle)),
        None => Err(format!("the schema {id} is not registered")),
    }))
}

/// With `must_ask`, an entry is not used even if it is current.
async fn get(shard: &Rc<Shard>, key: Key, must_ask: bool) -> Result<Value, Error> {
    let cache = &shard.service::<SchemaService>().cache;
    let value = match cache.get(&key, shard.clock().now()).filter(|_| !must_ask) {
        Some((value, true)) => return Ok(value),
        Some((old, false)) => fetch(shard, &key).await.unwrap_or(old),
        None => fetch(shard, &key).await?,
    };
    let age_max = if matches!(value, Value::Schema(Ok(_))) {
        SCHEMA_AGE_MAX
    } else {
        SUBJECT_AGE_MAX
    };
    let now = shard.clock().now();
    let entry = Entry {
        value: value.clone(),
        expires_at: now + age_max,
        used_at: now,
    };
    cache.insert(key, entry, cache_bytes_max(shard));
    shard.set_table_bytes(Kind::Schemas, cache.bytes.get() as u64);
    Ok(value)
}

/// The schema of an id, or why it has none that can be used.
pub(crate) async fn schema(
    shard: &Rc<Shard>,
    id: i32,
    must_ask: bool,
) -> Result<Result<Arc<Bundle>, String>, Error> {
    match get(shard, Key::Id(id), must_ask).await? {
        Value::Schema(schema) => Ok(schema),
        Value::Ids(_) => Ok(Err(String::new())),
    }
}

/// The ids of a subject's versions, the latest last.
pub(crate) async fn ids(
    shard: &Rc<Shard>,
    subject: &str,
    must_ask: bool,
) -> Result<Arc<[i32]>, Error> {
    match get(shard, Key::Subject(subject.to_owned()), must_ask).await? {
        Value::Ids(ids) => Ok(ids),
        Value::Schema(_) => Ok(Arc::default()),
    }
}
