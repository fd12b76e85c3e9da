//! The transforms of one shard: from the catalog and the configuration to running modules.
//!
//! What it is        which transforms exist, and their tasks: a lane for each input partition that
//!                   this shard leads, the queues of ingest, the reads of mirrors.
//! What it is not    the sandbox or the rules of delivery: those are in the crate `transform`.
//! Invariants        1. a transform on ingest or on a mirror fails closed: from the moment that the
//!                   shard's catalog has it, no record passes around it. 2. without a transform
//!                   nothing runs, except that a new leader in a cluster asks for those that it
//!                   may have missed ([`takeover`]).
//! Reading order     [`running`], then [`lane`], [`ingest`] and [`mirrored`]; [`manage`].

mod births;
mod calls;
mod chains;
mod copies;
mod facts;
mod flows;
mod ingest;
mod lane;
mod limits;
pub mod manage;
mod memory;
mod metrics;
mod mirrored;
mod modules;
pub mod pinned;
mod positions;
mod progress;
mod redaction;
pub mod request;
mod routes;
mod running;
pub mod sandbox;
pub mod status;
mod store;
mod takeover;
mod undecided;
mod writer;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ::routes::TransformList;
use bytes::Bytes;
use cluster::Leadership;
use daemon_config::transform::TransformConfig;
use daemon_node::ingest::{Incoming, TopicTransform};
use daemon_node::partition::Partition;
use daemon_node::readers::{self, PositionStore};
use daemon_node::shard::Shard;
use daemon_node::shard::service::{Loading, MirrorRead, Preview, Reading, Service, Transforms};
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use kafka_lite::catalog::{CatalogSnapshot, TRANSFORMS_TOPIC};
use kafka_lite::order::StableSort;
use kafka_lite::primitive::Uuid;
use storage_policy::readers::{Reader, ReaderKind};
use storage_segments::disk::Clock;
use tracing::error;
use transform::chain::combined_id;
use transform::progress::{DEPLOYMENTS, IDS, PAUSED, Registry};
use transform::{Deployment, ModuleHash, Place};

use self::chains::Chain;
use self::ingest::IngestQueues;
use self::lane::Lane;
use self::limits::UNDER_WAY_MAX;
use self::modules::Modules;
use self::running::Running;
use self::store::Store;
use self::takeover::Takeovers;
use self::writer::Offers;

/// Name of a transform, topic id and partition.
type LaneKey = (String, Uuid, i32);

/// The transforms of a shard.
#[derive(Default)]
pub struct TransformService {
    transforms: RefCell<BTreeMap<String, Rc<Running>>>,
    /// What they were made from.
    registry: RefCell<Registry>,
    /// Those on ingest, by topic.
    on_ingest: RefCell<BTreeMap<String, Chain>>,
    /// Topics whose transform on ingest was deleted, and until when its batches may be under way.
    formerly_on_ingest: RefCell<BTreeMap<String, Duration>>,
    /// Whether these show the shard's catalog.
    is_current: Cell<bool>,
    /// Version of the catalog at the last change of a transform that they show.
    version: Cell<u64>,
    /// Lanes that are running or stopping.
    lanes: RefCell<BTreeMap<LaneKey, Rc<Lane>>>,
    /// Lanes may have to be started.
    changed: Notify,
    takeovers: Takeovers,
    queues: IngestQueues,
    offers: Offers,
    /// While this shard leads the state topic.
    store: RefCell<Option<Rc<Store>>>,
    /// Used on shard 0 only.
    modules: Modules,
}

/// Lets the alarms of a stopping shard store their last checkpoints. The next start may skip their
/// input or judge it by other variables, and would then not find their last changes again.
pub async fn store_alarms(shard: Rc<Shard>) {
    let service = shard.service::<TransformService>();
    let is_alarm =
        |lane: &&Rc<Lane>| lane.running.definition().builtin == Some(transform::Builtin::Alarm);
    for lane in service.lanes.borrow().values().filter(is_alarm) {
        lane.stop();
    }
    let is_running = || service.lanes.borrow().values().any(|lane| is_alarm(&lane));
    let deadline = shard.clock().now() + limits::LAST_CHECKPOINT_TIMEOUT;
    while is_running() && shard.clock().now() < deadline {
        task::sleep(limits::BACKOFF.0).await;
    }
}

impl Service for TransformService {
    fn start(&self, shard: &Rc<Shard>) {
        self.is_current.set(false);
        calls::serve(shard);
        status::serve(shard);
        takeover::serve(shard);
        metrics::register(shard);
        if shard.id() == 0 {
            task::spawn(copies::record(Rc::clone(shard)));
        }
        let shard = Rc::clone(shard);
        task::spawn(async move {
            let service = shard.service::<Self>();
            loop {
                service.refresh(&shard);
                service.take_memory(&shard);
                if !shard.is_stopping() {
                    service.start_lanes(&shard);
                }
                for running in service.all() {
                    positions::register(&shard, &running);
                }
                service.changed.wait().await;
            }
        });
    }

    fn store_positions(&self) {
        for lane in self.lanes.borrow().values() {
            lane.hasten_checkpoint();
        }
    }

    fn handle_leadership_gained(
        &self,
        shard: &Rc<Shard>,
        partition: &Rc<Partition>,
        leadership: Leadership,
    ) -> Option<Loading> {
        if &**partition.topic() == TRANSFORMS_TOPIC {
            let store = Store::open(shard, partition, leadership);
            self.store.replace(Some(store));
        }
        // From now on, so that one report confirms all partitions of a failover.
        self.takeovers.unconfirmed_since(shard, partition);
        self.changed.notify();
        None
    }

    fn handle_leadership_lost(&self, _shard: &Rc<Shard>, partition: &Partition) {
        if &**partition.topic() == TRANSFORMS_TOPIC
            && let Some(store) = self.store.take()
        {
            store.close();
        }
        self.takeovers.forget(partition);
        let (topic_id, index) = (partition.topic_id(), partition.index());
        for (name, running) in self.transforms.borrow().iter() {
            if let Some(lane) = self.lanes.borrow().get(&(name.clone(), topic_id, index)) {
                lane.stop();
            }
            // The next leader passes other records, so the state is stale if this one returns.
            if running.definition().input_topic == **partition.topic() {
                running.forget();
            }
            let mut cache = running.cache.borrow_mut();
            cache.release((topic_id, index), i64::MAX);
        }
    }

    fn handle_catalog_changed(&self) {
        self.is_current.set(false);
        self.changed.notify();
        if let Some(store) = &*self.store.borrow() {
            store.handle_catalog_changed();
        }
    }

    fn report_health(&self, shard: &Rc<Shard>, facts: &mut health::ShardFacts) {
        facts::report(shard, &self.all(), &mut facts.forwarding);
    }

    fn report_flows(&self, shard: &Shard, flows: &mut Vec<health::flows::Flow>) {
        for running in self.all().iter() {
            flows.push(flows::describe(shard, running));
        }
    }

    fn handle_settings_changed(&self, _shard: &Rc<Shard>, _previous: &daemon_config::Config) {
        self.is_current.set(false);
        self.changed.notify();
    }

    fn position_store(&self) -> Option<&dyn PositionStore> {
        Some(self)
    }

    fn transforms(&self) -> Option<&dyn Transforms> {
        Some(self)
    }
}

impl Transforms for TransformService {
    fn transforms_ingest(&self, shard: &Rc<Shard>, partition: &Partition) -> bool {
        let topic: &str = partition.topic();
        self.ingest_chain(shard, topic).is_some()
            || self.queues.has(topic)
            || self.takeovers.unconfirmed_since(shard, partition).is_some()
    }

    fn may_transform_ingest(&self, shard: &Rc<Shard>, topic: &str) -> bool {
        let until = || self.formerly_on_ingest.borrow().get(topic).copied();
        self.ingest_chain(shard, topic).is_some()
            || until().is_some_and(|at| shard.clock().now() < at)
    }

    fn ingest_deployment(&self, shard: &Rc<Shard>, topic: &str) -> Option<u64> {
        let chain = self.ingest_chain(shard, topic)?;
        combined_id(chain.iter().map(|running| running.deployment.id))
    }

    fn preview_ingest(&self, shard: &Rc<Shard>, topic: &str, batch: &Bytes) -> Option<Preview> {
        let chain = self.ingest_chain(shard, topic)?;
        let preview = ingest::preview(Rc::clone(shard), chain, batch.clone());
        Some(Box::pin(preview))
    }

    fn handle_ingest(&self, shard: &Rc<Shard>, incoming: Incoming) {
        let chain = self.ingest_chain(shard, incoming.partition.topic());
        self.queues.push(shard, chain, incoming);
    }

    fn transforms_for_mirror(&self, shard: &Rc<Shard>, mirror: &str, topic: &str) -> bool {
        self.refresh(shard);
        let chain = redaction::on_mirror(shard, &self.all(), (mirror, topic), false);
        !chain.is_ok_and(|chain| chain.is_empty())
    }

    fn transform_list(
        &self,
        settings: &daemon_config::Config,
        catalog: &CatalogSnapshot,
    ) -> TransformList {
        routes::list(settings, catalog)
    }

    fn topic_transforms(
        &self,
        shard: &Shard,
        settings: &daemon_config::Config,
    ) -> Vec<TopicTransform> {
        redaction::topic_transforms(shard, settings)
    }

    fn read_for_mirror(&self, shard: &Rc<Shard>, read: &MirrorRead<'_>) -> Option<Reading> {
        match self.takeovers.unconfirmed_since(shard, read.partition) {
            Some(_) => Some(mirrored::read_when_confirmed(shard, read)),
            None => self.read_transformed(shard, read),
        }
    }
}

impl TransformService {
    fn ingest_chain(&self, shard: &Rc<Shard>, topic: &str) -> Option<Chain> {
        self.refresh(shard);
        self.on_ingest.borrow().get(topic).cloned()
    }

    /// `None` if the mirror gets the stored records.
    fn read_transformed(&self, shard: &Rc<Shard>, read: &MirrorRead<'_>) -> Option<Reading> {
        self.refresh(shard);
        let (all, topic) = (self.all(), &**read.partition.topic());
        let find = |mirror: &str| redaction::on_mirror(shard, &all, (mirror, topic), read.is_retry);
        match find(read.mirror) {
            Ok(chain) if chain.is_empty() => {}
            Ok(chain) => return Some(mirrored::read(shard, chain, read)),
            Err(reason) => return Some(Box::pin(std::future::ready(Err(reason)))),
        }
        // The transform may be meant for this mirror, which has been renamed.
        let reason = all.iter().find_map(|one| {
            mirrored::missing_mirror(shard, one)?;
            let found = find(one.definition().mirror.as_ref()?);
            found.map_or_else(Some, |chain| {
                mirrored::missing_mirror(shard, chain.first()?)
            })
        })?;
        Some(Box::pin(std::future::ready(Err(reason))))
    }

    /// Charges the pool for the transforms that there are. The home shard does so for all.
    fn take_memory(&self, shard: &Rc<Shard>) {
        if shard.id() != modules::HOME_SHARD || shard.config().is_witness {
            return;
        }
        let (all, settings) = (self.all(), shard.settings());
        let size = |running: &Running| memory::module_bytes(&settings, &running.deployment);
        let sizes = Vec::from_iter(all.iter().map(|it| (it.definition(), size(it))));
        let bytes = memory::needed_bytes(shard, &sizes);
        shard.set_table_bytes(daemon_config::pool::Kind::Transforms, bytes);
    }

    /// Follows the catalog and the settings, if they have changed.
    fn refresh(&self, shard: &Rc<Shard>) {
        if self.is_current.replace(true) {
            return;
        }
        let (catalog, mut previous) = (shard.catalog(), self.transforms.take());
        let mut transforms = BTreeMap::new();
        let declared = &shard.settings().transforms;
        let registry = registry(declared, &catalog);
        for (key, reason) in &registry.undecodable {
            error!(transform = key, reason, "failed to decode a deployment");
        }
        for (name, deployment) in registry.all() {
            let config = declared.iter().find(|one| one.definition.name == name);
            let contents = config
                .and_then(|one| one.contents)
                .unwrap_or(deployment.module);
            let running = match previous.get(&name) {
                Some(same) if same.deployment == deployment && same.contents == contents => {
                    previous.remove(&name)
                }
                Some(_) | None => None,
            };
            let running = running.unwrap_or_else(|| {
                readers::reload(shard);
                Running::start(shard, deployment, contents)
            });
            let is_paused = catalog.entry(PAUSED, &name).is_some();
            running.is_paused.set(is_paused);
            transforms.insert(name, running);
        }
        let (now, mut former) = (shard.clock().now(), self.formerly_on_ingest.take());
        former.retain(|_, until| now < *until);
        for retired in previous.values() {
            retired.is_retired.set(true);
            // The position of a declared one stays, without a name.
            readers::reload(shard);
            let reader = Reader::new(ReaderKind::Transform, retired.name());
            // A declared one keeps its checkpoints, as an orphan.
            let Deployment {
                id, is_declared, ..
            } = retired.deployment;
            let is_deleted = !is_declared && !registry.is_in_use(id) && !registry.holds_input(id);
            for partition in shard.state().partitions().all() {
                if is_deleted {
                    partition.record_deleted_reader(&reader);
                }
                partition.remove_position(&reader);
            }
            let definition = retired.definition();
            if definition.on == Place::Ingest {
                former.insert(definition.input_topic.clone(), now + UNDER_WAY_MAX);
            }
        }
        self.formerly_on_ingest.replace(former);
        self.version.set(version_in_force(shard, &catalog));
        self.transforms.replace(transforms);
        self.registry.replace(registry);
        self.on_ingest.replace(chains::on_ingest(self.all()));
        let lanes = self.lanes.borrow();
        let halted = lanes.values().filter(|lane| !lane.running.may_run());
        halted.for_each(|lane| lane.stop());
    }

    /// Starts the lanes that are missing. A lane waits for its predecessor's last checkpoint.
    fn start_lanes(&self, shard: &Rc<Shard>) {
        // A restored deployment must not read before the restored redactions are in force too.
        if daemon_node::site::pending_version(shard).is_some()
            && shard.process().site.is_awaiting_orders()
        {
            return;
        }
        let transforms = self.transforms.borrow();
        let is_due = |one: &&Rc<Running>| one.definition().on == Place::Topic && one.may_run();
        for running in transforms.values().filter(is_due) {
            let definition = running.definition();
            for partition in led_partitions(shard, &definition.input_topic) {
                let name = definition.name.clone();
                let key = (name, partition.topic_id(), partition.index());
                if !self.lanes.borrow().contains_key(&key) {
                    let lane = Lane::start(shard, running, partition, key.clone());
                    self.lanes.borrow_mut().insert(key, lane);
                }
            }
        }
    }

    /// All transforms, with the members of each chain in their order.
    fn all(&self) -> Vec<Rc<Running>> {
        let mut all = Vec::from_iter(self.transforms.borrow().values().cloned());
        all.stable_sort_by_key(|running| running.deployment.chain_order());
        all
    }
}

/// The version of the catalog at the last change of a transform, such that the shard has that
/// change and all earlier ones. Applied settings come into force a moment after their commit.
fn version_in_force(shard: &Shard, catalog: &CatalogSnapshot) -> u64 {
    let declared = daemon_node::site::version_in_force(shard);
    let deployed = [DEPLOYMENTS, PAUSED].map(|space| catalog.entries_changed_at(space));
    match daemon_node::site::pending_version(shard) {
        Some(pending) => deployed
            .into_iter()
            .fold(declared, u64::max)
            .min(pending - 1),
        None => deployed.into_iter().fold(declared, u64::max),
    }
}

/// The partitions of a topic that this shard leads.
fn led_partitions(shard: &Shard, topic: &str) -> Vec<Rc<Partition>> {
    let catalog = shard.catalog();
    let Some(topic) = catalog.topic(topic) else {
        return Vec::new();
    };
    let (partitions, topic_id) = (shard.state().partitions(), Uuid(topic.topic_id));
    let indexes = (0..).take(topic.partitions.len());
    let present = indexes.filter_map(|index| partitions.get(topic_id, index));
    present.filter(|partition| partition.is_ready()).collect()
}

/// The hash of a transform's module; `None` for a built-in, and for a file that cannot be read.
fn module_hash(declared: &[TransformConfig], deployment: &Deployment) -> Option<ModuleHash> {
    let Deployment { definition, .. } = deployment;
    let mut tables = declared.iter();
    match tables.find(|table| table.definition.name == definition.name) {
        Some(table) => table.contents,
        None => definition.builtin.is_none().then_some(deployment.module),
    }
}

/// All transforms by name. One in the configuration hides a deployed one of the same name.
pub fn deployments(
    declared: &[TransformConfig],
    catalog: &CatalogSnapshot,
) -> BTreeMap<String, Deployment> {
    registry(declared, catalog).all()
}

fn registry(declared: &[TransformConfig], catalog: &CatalogSnapshot) -> Registry {
    let mut registry = Registry::default();
    for table in declared {
        // It only tells the dead letters of different modules apart.
        let module = ModuleHash::of(table.file.as_os_str().as_encoded_bytes());
        registry.declare(&table.definition, module);
    }
    for space in [DEPLOYMENTS, IDS] {
        for (key, value) in catalog.entries(space) {
            registry.add_entry(space, key, value);
        }
    }
    registry
}

/// Runs an asynchronous task on a shard and returns its result.
fn run_on<T: Send + 'static>(
    shard: &Rc<Shard>,
    target: daemon_node_base::ShardId,
    task: impl AsyncFnOnce(Rc<Shard>) -> T + Send + 'static,
) -> daemon_runtime::promise::Promise<T> {
    shard.call_with(target, move |there, answer| {
        let there = Rc::clone(there);
        task::spawn(async move {
            let result = task(Rc::clone(&there)).await;
            answer.send(&there, result);
        });
    })
}
