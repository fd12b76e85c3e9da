//! The schema registry on the shards. The HTTP front end, the mirror and the page use it.
//!
//! What it is        the leader of `_schemas` holds the index and handles all requests, and every
//!                   shard caches the schemas with which it validates and decodes records.
//! Invariants        1. a broker on which the registry is off allocates nothing for it, and leaves
//!                   the topic to whoever else uses it. 2. parsers run only in child processes.
//! Reading order     `store`, `calls`, `cache`, `worker`, then `validation` and `decode`.

mod cache;
mod calls;
mod decode;
mod facts;
mod inspection;
mod limits;
mod store;
mod validation;
mod worker;

use std::cell::RefCell;
use std::rc::Rc;

use cluster::Leadership;
use daemon_node::ingest::Incoming;
use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use daemon_node::shard::service::{Loading, Service};
use kafka_lite::catalog::SCHEMAS_TOPIC;
use schema::parser::{Failure, Parser};

pub use self::calls::{Found, Rights, find, keep_remote, local_ids, request};
pub use self::decode::{Decoded, decode_batches, unrecognized};
pub use self::store::Served;
use self::store::Store;
pub use self::validation::validates_records;
use self::worker::{Lane, Worker};
pub use self::worker::{SANDBOX, serve_sandbox};

/// The registry's state on one shard.
#[derive(Default)]
pub struct SchemaService {
    /// While this shard leads the topic.
    leadership: RefCell<Option<(Rc<Partition>, Leadership)>>,
    /// Loaded with the leadership, or, if the registry is off here, when another node asks.
    store: RefCell<Option<Rc<Store>>>,
    fast: Worker,
    slow: Worker,
    cache: cache::Cache,
    queues: validation::Queues,
}

/// Runs a job that needs the parsers, away from the shard.
///
/// # Errors
/// What the job returns, or no thread is available.
pub async fn with_parser<T: Send + 'static>(
    shard: &Shard,
    job: impl FnOnce(&dyn Parser) -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    worker::run(shard, Lane::Slow, |parser| job(parser)).await?
}

impl SchemaService {
    const fn worker(&self, lane: Lane) -> &Worker {
        match lane {
            Lane::Fast => &self.fast,
            Lane::Slow => &self.slow,
        }
    }

    fn store(&self, shard: &Rc<Shard>) -> Option<Rc<Store>> {
        let (partition, leadership) = self.leadership.borrow().clone()?;
        let mut store = self.store.borrow_mut();
        let open = || Store::open(shard, &partition, leadership);
        Some(Rc::clone(store.get_or_insert_with(open)))
    }

    /// Whether the partition is the registry's, which clients must not write to.
    fn owns(&self, shard: &Shard, partition: &Partition) -> bool {
        is_of_registry(partition)
            && (shard.config().serves_schemas() || self.store.borrow().is_some())
    }
}

fn is_of_registry(partition: &Partition) -> bool {
    **partition.topic() == *SCHEMAS_TOPIC && partition.index() == 0
}

impl Service for SchemaService {
    fn start(&self, shard: &Rc<Shard>) {
        calls::serve(shard);
        limits::register();
        let service = Rc::clone(shard.service::<Self>());
        shard.register_collector(move |collector| {
            if let Some(store) = &*service.store.borrow() {
                store.collect(collector);
            }
        });
    }

    fn report_health(&self, shard: &Rc<Shard>, facts: &mut health::ShardFacts) {
        if let Some(store) = &*self.store.borrow() {
            facts.forwarding.untranslated = facts::untranslated(shard, store);
        }
    }

    fn handle_leadership_gained(
        &self,
        shard: &Rc<Shard>,
        partition: &Rc<Partition>,
        leadership: Leadership,
    ) -> Option<Loading> {
        if is_of_registry(partition) {
            self.store.take();
            self.leadership
                .replace(Some((Rc::clone(partition), leadership)));
            if shard.config().serves_schemas() {
                self.store(shard);
            }
        }
        None
    }

    fn handle_leadership_lost(&self, _shard: &Rc<Shard>, partition: &Partition) {
        if is_of_registry(partition) {
            self.leadership.take();
            self.store.take();
        }
    }

    fn validates_ingest(&self, shard: &Shard, partition: &Partition) -> bool {
        partition.config().validation.is_some()
            || self.queues.has(partition.topic())
            || self.owns(shard, partition)
    }

    fn handle_validation(&self, shard: &Rc<Shard>, incoming: Incoming) {
        if self.owns(shard, &incoming.partition) {
            return validation::refuse_own_topic(incoming);
        }
        self.queues.push(shard, incoming);
    }
}
