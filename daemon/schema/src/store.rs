//! The index on the leader of `_schemas`, during one leadership.
//!
//! Invariants        1. one change is planned and committed at a time, so each sees all before it.
//!                   2. appends need only a majority: their outcome is unknown only when the
//!                   leadership is over, and the index with it.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use cluster::{OnCorruption, StateError, StateRecord};
use node::partition::{Leadership, Partition};
use node::shard::Shard;
use node::state::{self, Acks, StateLog};
use runtime::memory_budget::MemoryBudget;
use runtime::metrics::{Collector, Family, Kind};
use runtime::promise::promise;
use schema::{Context, Error, Index, Outcome, Record};
use security::access::Access;
use security::acl::Operation;

use crate::limits::{BATCH_BYTES, SKIPPED, index_bytes_max};
use crate::worker;

/// The body of a response, and whether the request has changed the registry.
pub type Served = (String, bool);

pub(crate) struct Store {
    shard: Rc<Shard>,
    partition: Rc<Partition>,
    log: Rc<StateLog>,
    /// Shared with the helper thread only while `lock` is held, so a change never copies it.
    index: RefCell<Arc<Index>>,
    lock: Rc<MemoryBudget>,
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
            keeps_deleted: !shard.config().mirrors.is_empty(),
        }
    }

    pub(crate) fn apply<T>(&self, handle: impl FnOnce(Context<'_>) -> T) -> T {
        handle(Context {
            may_read: &|subject| self.access.allows_subject(Operation::Read, subject),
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
            lock: MemoryBudget::new("schema_registry", 1),
        });
        drop(monoio::spawn(Rc::clone(&store).load()));
        store
    }

    async fn load(self: Rc<Self>) {
        // Another registry, or a node with more memory, may have stored more than this one would.
        let bytes_max = index_bytes_max(&self.shard).saturating_mul(3);
        let loaded = self.log.load(OnCorruption::Fail, |stored| {
            match Record::decode(stored.key.unwrap_or_default(), stored.value) {
                Ok(record) => self.apply(record),
                Err(reason) => SKIPPED.reached(format_args!("offset {}: {reason}", stored.offset)),
            }
            if self.index.borrow().bytes() > bytes_max {
                return Err(format!(
                    "its schemas take more than {bytes_max} bytes; raise `memory`"
                ));
            }
            Ok(())
        });
        if loaded.await.is_err() {
            self.index.take();
        }
    }

    fn apply(&self, records: impl IntoIterator<Item = Record>) {
        let mut index = self.index.borrow_mut();
        for record in records {
            Arc::make_mut(&mut index).apply(record);
        }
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
        &self,
        access: Access,
        plan: impl FnOnce(&Index, Context<'_>) -> Result<Outcome, Error> + Send + 'static,
    ) -> Result<Served, Error> {
        let _lock = self.lock.reserve(1).await;
        self.read(|_| ()).await?;
        let (index, settings) = (
            Arc::clone(&self.index.borrow()),
            Settings::new(&self.shard, access),
        );
        let planned = worker::run(&self.shard, move || {
            settings.apply(|context| plan(&index, context))
        });
        let Outcome { records, body } = planned.await??;
        let has_changed = !records.is_empty();
        let mut records = records.into_iter().peekable();
        while records.peek().is_some() {
            self.commit(&mut records).await?;
        }
        Ok((body, has_changed))
    }

    /// Commits the next batch of these records.
    async fn commit(&self, records: &mut impl Iterator<Item = Record>) -> Result<(), Error> {
        let (mut batch, mut encoded, mut bytes) = (Vec::new(), Vec::new(), 0);
        while bytes < BATCH_BYTES
            && let Some(record) = records.next()
        {
            let (key, value) = (record.key(), record.value());
            bytes += key.len() + value.as_ref().map_or(0, String::len);
            encoded.push((key, value));
            batch.push(record);
        }
        let stored = encoded.iter().map(|(key, value)| {
            StateRecord::new(key.as_bytes(), value.as_ref().map(String::as_bytes))
        });
        let (fulfil, committed) = promise();
        self.log.append(stored, |result| fulfil.fulfil(result));
        committed.await.map_err(|error| failure(&error))?;
        self.apply(batch);
        Ok(())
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
