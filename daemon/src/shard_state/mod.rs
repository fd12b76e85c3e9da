//! What the rooms behind the Kafka API keep on one shard: log engine, partitions, groups, catalog.
//!
//! What it is        the order in which they open and close.
//! Invariant         a shard's catalog never goes back.
//! Reading order     [`ShardState::open`], [`placement`].

mod placement;

use std::cell::{OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use kafka_lite::catalog::{CatalogSnapshot, NodeRegistration};
use kafka_lite::fetch_session::{FetchSessionOptions, FetchSessions};
use kafka_lite::topic_config::ConfigMap;
use storage::{Engine, OpenError};
use tracing::warn;

use crate::config::HostPort;
use crate::controller::{CONTROLLER_SHARD, Controller, PlanContext};
use crate::group_service::GroupService;
use crate::handlers::{PendingProduces, ReadAhead};
use crate::health;
use crate::housekeeping::{self, RoomOrders};
use crate::mirror_service::MirrorService;
use crate::mirror_service::state::MirrorState;
use crate::mqtt_server::MqttService;
use crate::partition::set::PartitionSet;
use crate::partition::{LogEngine, RemoteWaits};
use crate::shard::Shard;
use crate::shard::core_options::{engine_options, group_options};
use crate::shard::notify::Step;
use crate::shard::run::NotOpened;
use crate::storage_metrics;

/// The rooms of one shard.
pub(crate) struct ShardState {
    partitions: Rc<PartitionSet>,
    groups: Rc<GroupService>,
    mqtt: Rc<MqttService>,
    mirrors: Rc<MirrorService>,
    mirror_state: MirrorState,
    fetch_sessions: RefCell<FetchSessions>,
    read_ahead: Rc<ReadAhead>,
    remote_waits: RemoteWaits,
    pending_produces: Rc<PendingProduces>,
    room_orders: RoomOrders,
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

/// A number from 0 to `bound` (exclusive).
fn random_below(bound: i32) -> i32 {
    let [a, b, c, d, ..] = uuid::Uuid::new_v4().into_bytes();
    i32::from_be_bytes([a & 0x7f, b, c, d]) % bound.max(1)
}

impl ShardState {
    /// Rooms that are not open yet.
    pub(crate) fn new(shard: &Shard) -> Self {
        let static_configs = Arc::new(shard.config().broker_configs.clone());
        let id_step = i32::from(shard.shard_count());
        let steps = (i32::MAX - id_step).div_euclid(id_step);
        let sessions = FetchSessionOptions::default();
        let fitting = shard.budgets().plan.fetch_session_partitions_max();
        let sessions = FetchSessionOptions {
            // After a restart, a session of before must not be taken for another client's.
            first_id: i32::from(shard.id()) + 1 + random_below(steps) * id_step,
            id_step,
            partitions_max: sessions.partitions_max.min(fitting),
            ..sessions
        };
        Self {
            partitions: PartitionSet::new(shard),
            groups: GroupService::new(group_options(shard, &static_configs)),
            mqtt: MqttService::new(shard.config()),
            mirrors: Rc::default(),
            mirror_state: MirrorState::default(),
            fetch_sessions: RefCell::new(FetchSessions::new(sessions)),
            read_ahead: ReadAhead::new(&shard.budgets().responses),
            remote_waits: RemoteWaits::default(),
            pending_produces: Rc::default(),
            room_orders: RoomOrders::default(),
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
    pub(crate) async fn open(shard: &Rc<Shard>) -> Result<(), NotOpened> {
        let state = shard.state();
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
        for worker in opened.workers {
            drop(monoio::spawn(worker));
        }
        for log in opened.logs.iter().filter(|log| log.damaged.is_some()) {
            warn!(log = ?log.key, topic = %log.name, damage = ?log.damaged, "a log is damaged");
        }
        let budget = opened.engine.disk_budget();
        budget.share(&shard.process().disk_use);
        let is_first = state.engine.set(opened.engine).is_ok();
        assert!(is_first, "a shard is opened once");
        health::register(shard);
        if shard.id() == CONTROLLER_SHARD {
            state.open_controller(shard).await?;
        } else {
            state.catalog_received.taken().await;
        }
        state.open_placed(shard).await;
        state.settle_orphans(shard).await;
        housekeeping::look_at_known_damage(shard).await;
        state.opening.take();
        drop(monoio::spawn(
            Rc::clone(&state.groups).run_timers(Rc::clone(shard)),
        ));
        state.mqtt.start(shard);
        drop(monoio::spawn(MirrorService::run(Rc::clone(shard))));
        storage_metrics::register(shard, state.engine());
        state.read_ahead.register(shard);
        if !shard.config().storage_discard {
            housekeeping::start(shard);
        }
        Ok(())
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

    async fn open_controller(&self, shard: &Rc<Shard>) -> Result<(), String> {
        let context = PlanContext {
            node_id: shard.node_id(),
            static_configs: Arc::clone(&self.static_configs),
            partitions_max: partitions_max(shard),
        };
        let controller = Controller::open(shard, self.engine(), context).await?;
        drop(monoio::spawn(Rc::clone(&controller).run(Rc::clone(shard))));
        let snapshot = controller.snapshot();
        for target in 0..shard.shard_count() {
            let snapshot = Arc::clone(&snapshot);
            shard.send(target, move |there| there.state().receive_catalog(snapshot));
        }
        controller.register(registration(shard));
        let is_first = self.controller.set(controller).is_ok();
        assert!(is_first, "one controller");
        Ok(())
    }

    fn receive_catalog(&self, snapshot: Arc<CatalogSnapshot>) {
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
    pub(crate) async fn close(&self) {
        let Some(engine) = self.engine.get() else {
            return;
        };
        if let Err(error) = engine.shutdown().await {
            warn!(%error, "the log engine stopped with a failure; what was acknowledged is safe");
        }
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

    /// The partitions of this shard.
    pub(crate) fn partitions(&self) -> &PartitionSet {
        &self.partitions
    }

    /// The groups of this shard.
    pub(crate) fn groups(&self) -> &Rc<GroupService> {
        &self.groups
    }

    /// The MQTT clients of this shard.
    pub(crate) fn mqtt(&self) -> &Rc<MqttService> {
        &self.mqtt
    }

    /// The mirrors of this shard.
    pub(crate) fn mirrors(&self) -> &Rc<MirrorService> {
        &self.mirrors
    }

    /// The progress of mirrors, on the shard that owns its partition.
    pub(crate) fn mirror_state(&self) -> &MirrorState {
        &self.mirror_state
    }

    /// What other shards want of the one that makes room.
    pub(crate) fn room_orders(&self) -> &RoomOrders {
        &self.room_orders
    }

    /// The Produce requests of this shard's connections that wait.
    pub(crate) fn pending_produces(&self) -> &Rc<PendingProduces> {
        &self.pending_produces
    }

    /// The fetch sessions of this shard's connections.
    pub(crate) fn fetch_sessions(&self) -> &RefCell<FetchSessions> {
        &self.fetch_sessions
    }

    /// What is read from this shard's partitions before consumers ask for it.
    pub(crate) fn read_ahead(&self) -> &Rc<ReadAhead> {
        &self.read_ahead
    }

    /// What fetches of other shards wait for on this one.
    pub(crate) fn remote_waits(&self) -> &RemoteWaits {
        &self.remote_waits
    }

    /// The controller, on its shard.
    pub(crate) fn controller(&self) -> Option<&Rc<Controller>> {
        self.controller.get()
    }

    /// Broker configs of the process's configuration.
    pub(crate) fn static_configs(&self) -> &Arc<ConfigMap> {
        &self.static_configs
    }

    /// The catalog as this shard knows it.
    ///
    /// # Panics
    /// Before the shard has received it.
    #[expect(
        clippy::expect_used,
        reason = "connections are accepted after every shard is open"
    )]
    pub(crate) fn catalog(&self) -> Arc<CatalogSnapshot> {
        self.catalog.borrow().clone().expect("the catalog is there")
    }
}

/// Partitions that the node's memory allows.
pub(crate) fn partitions_max(shard: &Shard) -> usize {
    let fitting = shard.budgets().plan.partitions_max();
    let all = fitting.saturating_mul(u64::from(shard.shard_count()));
    usize::try_from(all).unwrap_or(usize::MAX)
}

fn registration(shard: &Shard) -> NodeRegistration {
    let process = shard.process();
    let HostPort {
        host: kafka_host,
        port: kafka_port,
    } = process.advertised.clone();
    NodeRegistration {
        node_id: shard.node_id(),
        incarnation: *process.identity.incarnation.as_bytes(),
        shards: shard.shard_count(),
        rpc_host: kafka_host.clone(),
        rpc_port: 0,
        kafka_host,
        kafka_port,
        rack: None,
    }
}

/// The words of the log engine, whose paths are relative to the data directory.
fn not_opened(shard: &Shard, error: &OpenError) -> NotOpened {
    let directory = shard.config().data_dir.display();
    NotOpened {
        line: format!("data directory {directory}: {error}"),
        is_final: error.is_final(),
    }
}
