//! The index on the leader of `_schemas`, during one leadership.
//!
//! Invariants        1. one change is planned and committed at a time, so each sees all before it.
//!                   2. appends need only a majority: their outcome is unknown only when the
//!                   leadership is over, and the index with it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use backpressure::memory_budget::MemoryBudget;
use cluster::{Leadership, OnCorruption, StateError, StateLog, StateRecord};
use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use daemon_node::state::{self, Acks};
use daemon_node_base::pool::Charge;
use daemon_runtime::metrics::{Collector, Family, Kind};
use daemon_runtime::promise::promise;
use daemon_runtime::task;
use schema::parser::Parser;
use schema::{Context, Error, Index, Outcome, Record};
use security::access::Access;
use security::acl::Operation;

use crate::limits::{
    BATCH_BYTES, COMMIT_TIMEOUT, OTHER_KEY_BYTES, PARSING_TIME_MAX, SKIPPED, index_bytes_max,
};
use crate::worker::{self, Lane};

/// The body of a response, and whether the request has changed the registry.
pub type Served = (String, bool);

pub(crate) struct Store {
    shard: Rc<Shard>,
    partition: Rc<Partition>,
    log: Rc<StateLog>,
    /// Shared with the helper thread only while `lock` is held, so only a commit that has timed
    /// out may copy it.
    index: RefCell<Arc<Index>>,
    index_memory: Charge,
    lock: Rc<MemoryBudget>,
    /// Stays set after [`COMMIT_TIMEOUT`], when `lock` is released for requests that store nothing.
    is_committing: Cell<bool>,
    /// For a key, the other spellings under which another registry has stored it. Compaction
    /// compares bytes, so each needs its own tombstone.
    other_keys: RefCell<BTreeMap<String, BTreeSet<Vec<u8>>>>,
}

/// A [`Context`] that can be sent to the helper thread.
pub(crate) struct Settings {
    access: Access,
    now_ms: i64,
    bytes_max: usize,
    keeps_deleted: bool,
}

impl Settings {
    pub(crate) fn new(shard: &Shard, access: Access) -> Self {
        Self {
            access,
            now_ms: shard.wall_clock_ms(),
            bytes_max: index_bytes_max(shard),
            keeps_deleted: !shard.settings().mirrors.is_empty(),
        }
    }

    pub(crate) fn apply<T>(&self, parser: &dyn Parser, handle: impl FnOnce(Context<'_>) -> T) -> T {
        handle(Context {
            may_read: &|subject| self.access.allows_subject(Operation::Read, subject),
            parser,
            now_ms: self.now_ms,
            bytes_max: self.bytes_max,
            keeps_deleted: self.keeps_deleted,
        })
    }
}

fn failure(error: &StateError) -> Error {
    match error {
        StateError::NotLeader => Error::new(
            Error::TIMEOUT,
            "The leader of _schemas has changed, and the outcome is unknown. Send the request again.",
        ),
        StateError::Loading
        | StateError::Disk(_)
        | StateError::Corrupt(_)
        | StateError::Append(_) => {
            Error::new(Error::STORE_FAILED, format!("Topic _schemas: {error}"))
        }
    }
}

impl Store {
    /// Begins to load the partition.
    pub(crate) fn open(
        shard: &Rc<Shard>,
        partition: &Rc<Partition>,
        leadership: Leadership,
    ) -> Rc<Self> {
        let store = Rc::new(Self {
            shard: Rc::clone(shard),
            partition: Rc::clone(partition),
            log: state::open(shard, partition, leadership, Acks::Majority),
            index: RefCell::default(),
            index_memory: shard.pool().charge(daemon_config::pool::Kind::Schemas, 0),
            lock: MemoryBudget::new("schema_registry", 1),
            is_committing: Cell::new(false),
            other_keys: RefCell::default(),
        });
        state::keep_copies(shard, &store.log, |_| true);
        task::spawn(Rc::clone(&store).load());
        store
    }

    async fn load(self: Rc<Self>) {
        // Another registry, or a node with more memory, may have stored more than this one would.
        let bytes_max = index_bytes_max(&self.shard).saturating_mul(3);
        let key_bytes = Cell::new(0);
        let loaded = self.log.load(OnCorruption::Fail, |stored| {
            let key = stored.key.unwrap_or_default();
            match Record::decode(key, stored.value) {
                Ok(record) => {
                    if let (Some(record), Some(_)) = (&record, stored.value) {
                        key_bytes.set(key_bytes.get() + self.add_other_key(record.key(), key));
                    }
                    self.apply(record);
                }
                Err(reason) => SKIPPED.reached(format_args!("offset {}: {reason}", stored.offset)),
            }
            if self.index.borrow().bytes() + key_bytes.get() > bytes_max {
                return Err(format!(
                    "its schemas take more than {bytes_max} bytes; raise `memory`"
                ));
            }
            Ok(())
        });
        if loaded.await.is_err() {
            self.index.take();
            self.index_memory.set(0);
            self.other_keys.take();
        }
    }

    /// Remembers `stored` if it is another spelling of `key`, and returns about the memory for it.
    fn add_other_key(&self, key: String, stored: &[u8]) -> usize {
        let mut others = self.other_keys.borrow_mut();
        let is_new =
            key.as_bytes() != stored && others.entry(key).or_default().insert(stored.to_vec());
        usize::from(is_new) * (OTHER_KEY_BYTES + 2 * stored.len())
    }

    fn apply(&self, records: impl IntoIterator<Item = Record>) {
        let mut index = self.index.borrow_mut();
        for record in records {
            Arc::make_mut(&mut index).apply(record);
        }
        self.index_memory.set(index.bytes() as u64);
    }

    /// Looks at the index once it is loaded.
    pub(crate) async fn read<T>(&self, read: impl FnOnce(&Index) -> T) -> Result<T, Error> {
        self.log.ready().await.map_err(|error| failure(&error))?;
        if self.partition.config().cleanup_policy.is_delete {
            let message = "Topic _schemas is not compacted, so it would lose schemas. Run `sluice topic \
                           alter _schemas -c cleanup.policy=compact`.";
            return Err(Error::new(Error::STORE_FAILED, message));
        }
        Ok(read(&self.index.borrow()))
    }

    /// Plans on the helper thread, and commits the records.
    pub(crate) async fn change(
        self: &Rc<Self>,
        access: Access,
        plan: impl FnOnce(&Index, Context<'_>) -> Result<Outcome, Error> + Send + 'static,
    ) -> Result<Served, Error> {
        let Ok(_lock) = task::timeout(PARSING_TIME_MAX, self.lock.reserve(1)).await else {
            let message = "Too many requests wait for the registry. Send the request again.";
            return Err(Error::new(Error::STORE_FAILED, message));
        };
        self.read(|_| ()).await?;
        let is_stalled = self.is_committing.get();
        let (index, settings) = (
            Arc::clone(&self.index.borrow()),
            Settings::new(&self.shard, access),
        );
        let planned = worker::run(&self.shard, Lane::Slow, move |parser| {
            settings.apply(parser, |context| plan(&index, context))
        });
        let Outcome { records, body } = planned.await??;
        if records.is_empty() {
            return Ok((body, false));
        }
        if is_stalled {
            let message = "An earlier change is not stored yet; the disk may be full.";
            return Err(Error::new(Error::STORE_FAILED, message));
        }
        self.is_committing.set(true);
        let committing = task::spawn_joinable(Rc::clone(self).commit_all(records));
        let Ok(committed) = task::timeout(COMMIT_TIMEOUT, committing).await else {
            let message = "The change is not stored yet, but may still be; the disk may be full.";
            return Err(Error::new(Error::TIMEOUT, message));
        };
        committed.map(|()| (body, true))
    }

    async fn commit_all(self: Rc<Self>, records: Vec<Record>) -> Result<(), Error> {
        let (mut records, mut result) = (records.into_iter().peekable(), Ok(()));
        while result.is_ok() && records.peek().is_some() {
            result = self.commit(&mut records).await;
        }
        self.is_committing.set(false);
        result
    }

    /// Commits the next batch of these records.
    async fn commit(&self, records: &mut impl Iterator<Item = Record>) -> Result<(), Error> {
        let (mut batch, mut encoded, mut bytes) =
            (Vec::new(), Vec::<(Vec<u8>, Option<String>)>::new(), 0);
        while bytes < BATCH_BYTES
            && let Some(record) = records.next()
        {
            let (key, value) = (record.key(), record.value());
            bytes += key.len() + value.as_ref().map_or(0, String::len);
            if value.is_none() {
                let others = self.other_keys.borrow().get(&key).cloned();
                for other in others.into_iter().flatten() {
                    bytes += other.len();
                    encoded.push((other, None));
                }
            }
            encoded.push((key.into_bytes(), value));
            batch.push(record);
        }
        let stored = encoded.iter().map(|(key, value)| {
            StateRecord::new(key.as_slice(), value.as_ref().map(String::as_bytes))
        });
        let (fulfil, committed) = promise();
        self.log.append(stored, |result| fulfil.fulfil(result));
        committed.await.map_err(|error| failure(&error))?;
        self.apply(batch);
        Ok(())
    }

    /// The subjects with an id that this registry has issued, and not imported.
    pub(crate) fn issued_subjects(&self) -> Vec<String> {
        let index = self.index.borrow();
        let ids = index
            .local_ids()
            .split_off(&schema::definition::LOCAL_ID_MIN)
            .into_iter();
        ids.flat_map(|id| index.subjects_of(id)).collect()
    }

    pub(crate) fn collect(&self, collector: &mut Collector) {
        let index = self.index.borrow();
        collector.number(&VERSIONS, &[], index.version_count() as u64);
        collector.number(&INDEX_BYTES, &[], index.bytes() as u64);
    }
}

static VERSIONS: Family = Family {
    name: "sluice_schema_versions",
    help: "Versions in the schema registry, on the node that leads its topic.",
    kind: Kind::Gauge,
};
static INDEX_BYTES: Family = Family {
    name: "sluice_schema_index_bytes",
    help: "Memory of the schema registry's index, on the node that leads its topic.",
    kind: Kind::Gauge,
};
