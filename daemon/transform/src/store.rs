//! The state topic, on its leader: modules in chunks, and checkpoints.
//!
//! Invariants        1. a checkpoint is returned only by a write, after its commit, so nobody acts
//!                   on one that a failover could undo. 2. a topic that cannot be read whole serves
//!                   nothing: without its checkpoint a transform would begin again.

use std::cell::{Cell, LazyCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use cluster::{Leadership, OnCorruption, StateLog, StateRecord};
use daemon_config::remote_cause::CHUNK_NOT_STORED;
use daemon_node::controller;
use daemon_node::partition::{Isolation, Partition};
use daemon_node::shard::Shard;
use daemon_node::state::{self, Acks};
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use kafka_lite::catalog::TRANSFORMS_TOPIC;
use kafka_lite::primitive::Uuid;
use kafka_lite::record_batch::{BatchView, DecompressLimits, Record, RecordHeader};
use storage_journal::flush::Urgency;
use storage_segments::disk::Clock;
use transform::progress::StoredCheckpoint;
use transform::state::{Checkpoint, STATE_HEADER, State, StateKey};

use super::calls::{self, Request};
use super::limits::UNUSED_RECORD_AGE;
use super::{pinned, registry};

enum Value {
    /// The offset of the chunk.
    Chunk(i64),
    Checkpoint(Checkpoint),
}

struct Entry {
    value: Value,
    /// When it was written or loaded, on the shard's clock.
    written_at: Duration,
}

/// The index of the state topic during one leadership.
pub(super) struct Store {
    shard: Rc<Shard>,
    partition: Rc<Partition>,
    log: Rc<StateLog>,
    entries: RefCell<BTreeMap<StateKey, Entry>>,
    is_closed: Cell<bool>,
    /// An entry may have become unused.
    changed: Notify,
}

/// Writes a record from any shard; returns the value that is committed.
pub(super) async fn write(shard: &Rc<Shard>, key: StateKey, value: Bytes) -> Result<Bytes, String> {
    let created = controller::ensure_internal_topic(shard, TRANSFORMS_TOPIC).await;
    created.map_err(|code| format!("failed to create {TRANSFORMS_TOPIC}: {}", code.name()))?;
    ask(shard, Request::Write(key.encode()), value).await
}

/// Reads a chunk from any shard.
pub(super) async fn read_chunk(shard: &Rc<Shard>, key: StateKey) -> Result<Bytes, String> {
    ask(shard, Request::Read(key.encode()), Bytes::new()).await
}

async fn ask(shard: &Rc<Shard>, request: Request, payload: Bytes) -> Result<Bytes, String> {
    let catalog = shard.catalog();
    let topic = catalog.topic(TRANSFORMS_TOPIC);
    let topic = topic.ok_or_else(|| format!("topic {TRANSFORMS_TOPIC} does not exist"))?;
    Ok(calls::ask(shard, (topic, 0), request, payload).await?.1)
}

impl Store {
    /// Begins to load the partition.
    pub(super) fn open(
        shard: &Rc<Shard>,
        partition: &Rc<Partition>,
        leadership: Leadership,
    ) -> Rc<Self> {
        let store = Rc::new(Self {
            shard: Rc::clone(shard),
            partition: Rc::clone(partition),
            log: state::open(shard, partition, leadership, Acks::All),
            entries: RefCell::default(),
            is_closed: Cell::new(false),
            changed: Notify::default(),
        });
        let is_chunk = |key: &[u8]| matches!(StateKey::decode(key), Some(StateKey::Chunk { .. }));
        state::keep_copies(shard, &store.log, is_chunk);
        task::spawn(Rc::clone(&store).run());
        store
    }

    pub(super) fn close(&self) {
        self.is_closed.set(true);
        self.changed.notify();
    }

    pub(super) fn handle_catalog_changed(&self) {
        self.changed.notify();
    }

    async fn run(self: Rc<Self>) {
        let loaded = self
            .log
            .load(OnCorruption::Fail, |record| self.apply(record));
        if loaded.await.is_err() {
            return self.entries.borrow_mut().clear();
        }
        while !self.is_closed.get() {
            let has_unused = self.delete_unused().await;
            let pause = has_unused.then_some(UNUSED_RECORD_AGE);
            self.changed.wait_at_most(pause).await;
        }
    }

    fn apply(&self, record: &Record<'_>) -> Result<(), String> {
        let unknown = || "the record has an unknown format".to_owned();
        let key = record.key.and_then(StateKey::decode).ok_or_else(unknown)?;
        match (key, record.value) {
            (_, None) => drop(self.entries.borrow_mut().remove(&key)),
            (StateKey::Chunk { .. }, Some(_)) => self.insert(key, Value::Chunk(record.offset)),
            (StateKey::Checkpoint { .. }, Some(_)) => {
                let checkpoint = Checkpoint::of_record(record).ok_or_else(unknown)?;
                self.insert(key, Value::Checkpoint(checkpoint));
            }
        }
        Ok(())
    }

    fn insert(&self, key: StateKey, value: Value) {
        let written_at = self.shard.clock().now();
        let entry = Entry { value, written_at };
        if self.entries.borrow_mut().insert(key, entry).is_none() {
            self.changed.notify();
        }
    }

    async fn key_when_loaded(&self, key: &[u8]) -> Result<StateKey, String> {
        self.log.ready().await.map_err(text)?;
        StateKey::decode(key).ok_or_else(|| "the key has an unknown format".to_owned())
    }

    pub(super) async fn read(&self, key: &[u8]) -> Result<Bytes, String> {
        let key = self.key_when_loaded(key).await?;
        self.log.confirm().await.map_err(text)?;
        let missing = || CHUNK_NOT_STORED.to_owned();
        let offset = match self.entries.borrow().get(&key).map(|entry| &entry.value) {
            Some(Value::Chunk(offset)) => *offset,
            Some(Value::Checkpoint(_)) | None => return Err(missing()),
        };
        let read = self
            .partition
            .read(offset..offset + 1, Isolation::ReadCommitted, 1);
        let pieces = read.await.map_err(text)?;
        let batch = BatchView::new(pieces.first().ok_or_else(missing)?).map_err(text)?;
        batch.check_crc().map_err(text)?;
        if batch.header().is_placeholder() {
            return self.log.read_copy(&key.encode()).await.ok_or_else(missing);
        }
        let mut scratch = Vec::new();
        let records = batch.records(&DecompressLimits::default(), &mut scratch);
        let mut records = records.map_err(text)?.map_while(Result::ok);
        let chunk = records.find(|record| record.offset == offset);
        let value = chunk.and_then(|record| record.value);
        value.map(Bytes::copy_from_slice).ok_or_else(missing)
    }

    pub(super) async fn write(&self, key: &[u8], value: Bytes) -> Result<Bytes, String> {
        let key = self.key_when_loaded(key).await?;
        if matches!(key, StateKey::Chunk { .. }) {
            // This topic may use the disk's reserve, which is meant for positions.
            if !daemon_node::health::has_space(&self.shard, value.len() as u64) {
                return Err("the disk is full".to_owned());
            }
            if let Some(entry) = self.entries.borrow_mut().get_mut(&key) {
                entry.written_at = self.shard.clock().now();
            }
            let offset = self.append(key, Some(&value)).await?;
            self.insert(key, Value::Chunk(offset));
            return Ok(Bytes::new());
        }
        let written = Checkpoint::decode_from_call(&value);
        let written = written.ok_or("the checkpoint has an unknown format")?;
        // A deployment waits for the first checkpoint of each partition.
        let urgency = match self.entries.borrow().contains_key(&key) {
            true => Urgency::Steady,
            false => Urgency::Prompt,
        };
        let mut merged = match self.entries.borrow().get(&key).map(|entry| &entry.value) {
            Some(Value::Checkpoint(stored)) => stored.clone(),
            Some(Value::Chunk(_)) | None => Checkpoint::default(),
        };
        merged.merge(&written);
        let (value, state) = (merged.encode(), merged.state.as_ref().map(State::encode));
        let response = Bytes::from(merged.encode_for_call());
        // Before the append, so that a write that comes meanwhile includes this one.
        self.insert(key, Value::Checkpoint(merged));
        let key = key.encode();
        let record = StateRecord {
            header: state.as_deref().map(|state| RecordHeader {
                key: STATE_HEADER,
                value: Some(state),
            }),
            ..StateRecord::new(&key, Some(&value))
        };
        let committed = self.log.commit_with(record, urgency, || ());
        committed.await.map_err(text)?;
        Ok(response)
    }

    /// All checkpoints. The latest ones may not be committed yet.
    pub(super) async fn checkpoints(&self) -> Result<Vec<StoredCheckpoint>, String> {
        self.log.ready().await.map_err(text)?;
        let entries = self.entries.borrow();
        let all = entries
            .iter()
            .filter_map(|(key, entry)| match (*key, &entry.value) {
                (
                    StateKey::Checkpoint {
                        id,
                        topic_id,
                        partition,
                    },
                    Value::Checkpoint(stored),
                ) => Some(StoredCheckpoint::new(id, (topic_id.0, partition), stored)),
                _ => None,
            });
        Ok(all.collect())
    }

    pub(super) async fn delete_checkpoints(&self, id: u64, topic_id: Uuid) -> Result<(), String> {
        let mut own = self.checkpoints().await?;
        own.retain(|stored| (stored.topic_id, stored.id) == (topic_id.0, id));
        for StoredCheckpoint { partition, .. } in own {
            let key = StateKey::Checkpoint {
                id,
                topic_id,
                partition,
            };
            self.append(key, None).await?;
            self.entries.borrow_mut().remove(&key);
        }
        Ok(())
    }

    async fn append(&self, key: StateKey, value: Option<&[u8]>) -> Result<i64, String> {
        let committed = self
            .log
            .commit(StateRecord::new(&key.encode(), value), || ());
        committed.await.map_err(text)
    }

    /// Deletes the old records that nothing refers to; returns whether any unused one is left.
    async fn delete_unused(&self) -> bool {
        let is_old = |key: &StateKey| {
            let (entries, now) = (self.entries.borrow(), self.shard.clock().now());
            let written_at = entries.get(key).map(|entry| entry.written_at);
            written_at.is_some_and(|at| now >= at + UNUSED_RECORD_AGE)
        };
        if self.unused().iter().any(is_old) && controller::catch_up(&self.shard).await.is_ok() {
            for key in self.unused().into_iter().filter(is_old) {
                self.entries.borrow_mut().remove(&key);
                if self.append(key, None).await.is_err() {
                    break;
                }
            }
        }
        !self.unused().is_empty()
    }

    fn unused(&self) -> Vec<StateKey> {
        let catalog = self.shard.catalog();
        let registry = registry(&[], &catalog);
        let pinned = LazyCell::new(|| pinned::needed(&self.shard.settings(), &catalog));
        let is_pinned = |module| (*pinned).as_ref().is_none_or(|all| all.contains(&module));
        let exists = |topic_id: &Uuid| catalog.topic_by_id(&topic_id.0).is_some();
        let is_used = |key: &StateKey| match key {
            StateKey::Chunk { module, .. } => registry.needs_module(*module) || is_pinned(*module),
            StateKey::Checkpoint { id, topic_id, .. } => {
                registry.needs_checkpoints(*id) && exists(topic_id)
            }
        };
        let entries = self.entries.borrow();
        let unused = entries.keys().filter(|key| !is_used(key));
        unused.copied().collect()
    }
}

fn text(error: impl ToString) -> String {
    error.to_string()
}
