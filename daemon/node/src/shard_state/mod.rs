//! What all services of one shard build on: log engine, partitions, catalog.
//!
//! What it is        the order in which they open and close.
//! Invariant         a shard's catalog never goes back.
//! Reading order     [`ShardState::open`], [`placement`].

mod deletions;
mod moves;
mod placement;
mod storage_view;

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use daemon_config::HostPort;
use daemon_runtime::notify::Step;
use daemon_runtime::remote_waits::RemoteWaits;
use daemon_runtime::task;
use kafka_lite::catalog::{CatalogSnapshot, NodeRegistration};
use kafka_lite::topic_config::ConfigMap;
use storage::{Engine, OpenError};
use storage_journal::options::OnCorruption;
use tracing::warn;

pub(crate) use self::moves::moving_partitions;
pub use self::storage_view::StorageView;
use crate::controller::{self, CONTROLLER_SHARD, Controller, PlanContext};
use crate::deletion::Shortage;
use crate::deletion::log_start_requests::LogStartRequests;
use crate::health;
use crate::partition::join::{self, OpenBatches};
use crate::partition::set::PartitionSet;
use crate::partition::{Groups, LogEngine};
use crate::shard::Shard;
use crate::shard::core_options::engine_options;
use crate::{losses, shared_settings};

/// The logs and the catalog of one shard.
pub struct ShardState {
    partitions: Rc<PartitionSet>,
    pub(crate) first_batches: RefCell<cluster::FirstBatches>,
    pub(crate) open_batches: OpenBatches,
    remote_waits: RemoteWaits,
    /// What is known of a lack of space.
    pub shortage: Shortage,
    /// What followers on other nodes want of this shard.
    pub log_start_requests: LogStartRequests,
    loss_signals: losses::Signals,
    moves: moves::Moves,
    /// Logs that are yet to be deleted. A task works on them while there are any.
    deleting: RefCell<BTreeSet<storage_segments::log_key::LogKey>>,
    engine: OnceCell<LogEngine>,
    controller: OnceCell<Rc<Controller>>,
    catalog: RefCell<Option<Arc<CatalogSnapshot>>>,
    catalog_received: Step,
    /// The journals are laid out for the number of shards of this start.
    layout: Step,
    /// All that the first catalog places here is open.
    opening: Step,
    static_configs: Arc<ConfigMap>,
}

impl std::fmt::Debug for ShardState {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("ShardState").finish_non_exhaustive()
    }
}

/// Why a shard does not open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotOpened {
    /// A sentence for the operator.
    pub line: String,
    /// Starting it again does not help.
    pub is_final: bool,
    /// The journal or the checkpoint is corrupt or missing.
    pub is_corrupt: bool,
}

impl From<String> for NotOpened {
    fn from(line: String) -> Self {
        Self {
            line,
            is_final: false,
            is_corrupt: false,
        }
    }
}

impl ShardState {
    /// State that is not open yet.
    pub fn new(shard: &Shard) -> Self {
        let mut static_configs = shard.config().broker_configs.clone();
        if shard.config().serves_schemas() {
            let name = kafka_lite::catalog::SCHEMA_REGISTRY_CONFIG;
            static_configs.insert(name.to_owned(), "true".to_owned());
        }
        let static_configs = Arc::new(static_configs);
        Self {
            partitions: PartitionSet::new(shard),
            first_batches: RefCell::default(),
            open_batches: OpenBatches::default(),
            remote_waits: RemoteWaits::default(),
            shortage: Shortage::default(),
            log_start_requests: LogStartRequests::default(),
            loss_signals: losses::Signals::default(),
            moves: moves::Moves::default(),
            deleting: RefCell::default(),
            engine: OnceCell::new(),
            controller: OnceCell::new(),
            catalog: RefCell::default(),
            catalog_received: Step::default(),
            layout: Step::default(),
            opening: Step::default(),
            static_configs,
        }
    }

    /// Opens the log engine, then what the catalog places on this shard.
    ///
    /// # Errors
    /// What the operator is told; the start fails with it.
    ///
    /// # Panics
    /// When called a second time.
    #[inline(never)]
    pub fn open(shard: &Rc<Shard>) -> impl Future<Output = Result<(), NotOpened>> {
        task::boxed(async move {
            let state = shard.state();
            let continues = shard.config().storage_on_corruption == OnCorruption::Continue;
            shard.disk().set_retries_reads(continues);
            state.lay_out(shard).await?;
            let events = Rc::clone(&state.partitions) as Rc<dyn storage::LogEvents>;
            let opened = Engine::open(
                shard.disk().clone(),
                shard.clock(),
                engine_options(shard, &state.static_configs),
                events,
            )
            .await
            .map_err(|error| not_opened(shard, &error))?;
            shard.disk().set_retries_reads(false);
            for worker in opened.workers {
                task::spawn(worker);
            }
            for log in opened.logs.iter().filter(|log| log.damaged.is_some()) {
                warn!(log = ?log.key, topic = %log.name, damage = ?log.damaged, "log is corrupt");
            }
            let budget = opened.engine.disk_budget();
            let (config, disk_use) = (shard.config(), &shard.process().disk_use);
            budget.share(disk_use);
            if let Some(bytes) = config.storage_bytes_max
                && config.is_storage_bytes_max_auto
            {
                disk_use.set_auto(bytes);
            }
            if shard.shard_count() > 1 {
                opened.engine.share_disk(&shard.process().shared_disk);
            }
            let is_first = state.engine.set(opened.engine).is_ok();
            assert!(is_first, "a shard is opened once");
            crate::clock::load(shard, &opened.logs).await;
            join::start(shard);
            health::register(shard);
            crate::repair::start(shard);
            crate::peers::start(shard)?;
            if shard.id() == CONTROLLER_SHARD {
                if let Some(damage) = &shard.process().repaired_marker {
                    state.engine().record_repair(damage);
                }
                losses::start(shard);
                state.open_controller(shard).await?;
            } else {
                state.catalog_received.taken().await;
                losses::start(shard);
            }
            crate::clock::serve(shard);
            crate::readers::serve(shard);
            state.open_placed(shard).await;
            state.settle_orphans(shard).await;
            crate::repair::look_at_known_damage(shard).await;
            crate::clock::handle_opened(shard).await;
            state.opening.take();
            controller::serve(shard);
            state.follow_moves(shard);
            controller::wait_until_listed(shard).await?;
            for service in shard.services() {
                service.start(shard);
            }
            crate::memory::start(shard);
            crate::readers::start(shard);
            crate::site::start(shard);
            if shard.is_clustered() && shard.id() == CONTROLLER_SHARD {
                task::spawn(shared_settings::register(Rc::clone(shard)));
            }
            Ok(())
        })
    }

    /// Moves logs between the journals of shards when their number has changed: the first shard
    /// does it for all, the others wait.
    async fn lay_out(&self, shard: &Rc<Shard>) -> Result<(), NotOpened> {
        if shard.id() != CONTROLLER_SHARD {
            self.layout.taken().await;
            return Ok(());
        }
        let shards = u32::from(shard.shard_count());
        storage::prepare_shards(
            shard.disk(),
            &shard.clock(),
            &engine_options(shard, &shard.state().static_configs),
            shards,
        )
        .await
        .map_err(|error| not_opened(shard, &error))?;
        for target in (0..shard.shard_count()).filter(|target| *target != CONTROLLER_SHARD) {
            shard.send(target, |there| there.state().layout.take());
        }
        Ok(())
    }

    async fn open_controller(&self, shard: &Rc<Shard>) -> Result<(), NotOpened> {
        let context = PlanContext {
            node_id: shard.node_id(),
            static_configs: Arc::clone(&self.static_configs),
            partitions_max: partitions_max(shard),
            memory_advice: shard.pool().advice(),
            metadata_scale: metadata_scale(shard),
            nodes_down: Vec::new(),
        };
        let controller = Controller::open(shard, self.engine(), context).await?;
        if let Some(line) = controller.role_mismatch(shard) {
            return Err(NotOpened {
                line,
                is_final: true,
                is_corrupt: false,
            });
        }
        let snapshot = controller.snapshot();
        crate::site::load(shard, &snapshot);
        for target in 0..shard.shard_count() {
            let snapshot = Arc::clone(&snapshot);
            shard.send(target, move |there| there.state().receive_catalog(snapshot));
        }
        crate::memory::load(shard);
        controller.start(shard, registration(shard));
        let is_first = self.controller.set(controller).is_ok();
        assert!(is_first, "one controller");
        Ok(())
    }

    pub(crate) fn receive_catalog(&self, snapshot: Arc<CatalogSnapshot>) {
        let mut current = self.catalog.borrow_mut();
        let is_newer = current
            .as_ref()
            .is_none_or(|known| known.version() < snapshot.version());
        if is_newer {
            *current = Some(snapshot);
        }
        drop(current);
        self.catalog_received.take();
    }

    /// Writes everything back and marks the logs clean, after the last connection is gone.
    #[inline(never)]
    pub fn close(&self) -> impl Future<Output = ()> {
        task::boxed(async move {
            let Some(engine) = self.engine.get() else {
                return;
            };
            engine.collect_announced();
            if let Err(error) = engine.shutdown().await {
                warn!(%error, "the log engine failed during shutdown; acknowledged records are safe");
            }
        })
    }

    /// Whether all that the first catalog places here is open.
    pub fn is_open(&self) -> bool {
        self.opening.is_taken()
    }

    /// Waits until all that the first catalog places here is open.
    #[inline(never)]
    pub fn wait_until_open(&self) -> impl Future<Output = ()> {
        task::outlined(async move {
            self.opening.taken().await;
        })
    }

    /// The log engine.
    ///
    /// # Panics
    /// Before the shard is open.
    #[expect(
        clippy::expect_used,
        reason = "requests and changes come after the shard is open"
    )]
    pub(crate) fn engine(&self) -> &LogEngine {
        self.engine.get().expect("the shard is open")
    }

    /// `None` until the engine has recovered.
    pub(crate) fn opened_engine(&self) -> Option<&LogEngine> {
        self.engine.get()
    }

    /// The partitions of this shard.
    pub fn partitions(&self) -> &PartitionSet {
        &self.partitions
    }

    /// The replicas of this shard.
    pub(crate) fn groups(&self) -> &Rc<Groups> {
        self.partitions.groups()
    }

    pub(crate) fn loss_signals(&self) -> &losses::Signals {
        &self.loss_signals
    }

    /// What fetches of other shards wait for on this one.
    pub fn remote_waits(&self) -> &RemoteWaits {
        &self.remote_waits
    }

    /// The controller, on its shard.
    pub(crate) fn controller(&self) -> Option<&Rc<Controller>> {
        self.controller.get()
    }

    /// Broker configs of the process's configuration.
    pub fn static_configs(&self) -> &Arc<ConfigMap> {
        &self.static_configs
    }

    /// The catalog, unless the shard is still opening.
    pub(crate) fn try_catalog(&self) -> Option<Arc<CatalogSnapshot>> {
        self.catalog.borrow().clone()
    }

    /// The catalog as this shard knows it.
    ///
    /// # Panics
    /// Before the shard has received it.
    #[expect(
        clippy::expect_used,
        reason = "connections are accepted after every shard is open"
    )]
    pub fn catalog(&self) -> Arc<CatalogSnapshot> {
        self.catalog.borrow().clone().expect("the catalog is there")
    }
}

/// Partitions that the node's memory allows now, with those that it has.
pub fn partitions_max(shard: &Shard) -> usize {
    crate::memory::partitions_max(shard)
}

fn metadata_scale(shard: &Shard) -> usize {
    let scale = shard.budgets().plan.partition_scale() * u64::from(shard.shard_count());
    usize::try_from(scale).unwrap_or(usize::MAX)
}

fn registration(shard: &Shard) -> NodeRegistration {
    let process = shard.process();
    let HostPort {
        host: kafka_host,
        port: kafka_port,
    } = process.advertised.clone();
    let rpc = process.endpoint.as_ref().map(|one| one.advertised());
    NodeRegistration {
        node_id: shard.node_id(),
        incarnation: *process.identity.incarnation.as_bytes(),
        shards: shard.shard_count(),
        rpc_host: rpc.map_or(&kafka_host, |rpc| &rpc.host).clone(),
        rpc_port: rpc.map_or(0, |rpc| rpc.port),
        kafka_host,
        kafka_port,
        rack: process.config.rack.clone(),
    }
}

/// The words of the log engine, whose paths are relative to the data directory.
fn not_opened(shard: &Shard, error: &OpenError) -> NotOpened {
    let directory = shard.config().data_dir.display();
    NotOpened {
        line: format!("data directory {directory}: {error}"),
        is_final: error.is_final(),
        is_corrupt: error.is_corruption(),
    }
}
