//! The controller: the one place that changes topics, configs, nodes and producer-id blocks.
//!
//! What it is        a Raft group with a replica on shard 0 of every node, whose log is the list of
//!                   `kafka_lite::catalog` commands, and the way of each change to every shard.
//! What it is not    a rule: plans are made and applied by the catalog, and committed by
//!                   [`cluster::controller`].
//! Invariants        1. a change is planned on the state that all earlier ones made.
//!                   2. a change is applied when its commands are committed, in log order.
//!                   3. the requester hears of a change when all shards of its node have it.
//! Reading order     [`change`], [`Controller::open`], `jobs`, `quorum`, `apply`, `registration`,
//!                   `membership`.

mod apply;
mod describe;
mod jobs;
mod membership;
mod operations;
mod quorum;
mod recovery;
mod registration;
mod roles;
mod topics;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use cluster::controller::{CatalogCopy, CatalogLog};
use daemon_node_base::ShardId;
use daemon_node_base::limits::CONTROLLER_QUORUM_TIMEOUT;
use daemon_runtime::data_directory::Progress;
use daemon_runtime::io::disk::FileDisk;
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use kafka_lite::catalog::{
    Catalog, CatalogSnapshot, Command, METADATA_TOPIC, NodeRegistration, Planner, Topic, TopicId,
};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::producer::ProducerIds;
use kafka_lite::topic_config::{ConfigLayers, ConfigMap};
use storage_journal::options::LogConfig;

pub use self::describe::{Quorum, QuorumMember, describe_quorum};
use self::jobs::Job;
pub(crate) use self::operations::finish_removals;
pub use self::operations::{OperationError, copy_progress, operate};
pub(crate) use self::quorum::serve;
pub use self::recovery::{RecoveredPartition, RecoveryReport, describe_recovery, recover};
pub(crate) use self::registration::wait_until_listed;
pub(crate) use self::roles::overflowed_witnesses;
pub use self::topics::{ensure_internal_topic, ensure_offsets_topic, ensure_partitions};
use crate::partition::{LogEngine, Partition, ShardHost};
use crate::shard::Shard;
use crate::{peers, refusals, route};

/// The shard that the controller lives on.
pub const CONTROLLER_SHARD: ShardId = 0;

/// What a plan may know beside the catalog.
#[derive(Clone, Debug)]
pub struct PlanContext {
    /// This node.
    pub node_id: i32,
    /// Broker configs of the process's configuration.
    pub static_configs: Arc<ConfigMap>,
    /// Partitions that the memory allows; more are refused. The broker's own topics do not ask.
    pub partitions_max: usize,
    /// See [`Planner::with_memory_advice`].
    pub memory_advice: String,
    /// See [`Planner::with_metadata_scale`].
    pub metadata_scale: usize,
    /// The nodes of the catalog that this one cannot reach.
    pub nodes_down: Vec<i32>,
}

impl PlanContext {
    /// A planner that enforces the memory's limits and reports when one is reached.
    pub fn planner<'a>(&self, catalog: &'a Catalog, layers: ConfigLayers<'a>) -> Planner<'a> {
        Planner::new(catalog, layers)
            .with_partitions_max(self.partitions_max)
            .with_memory_advice(&self.memory_advice)
            .with_metadata_scale(self.metadata_scale)
            .with_nodes_down(&self.nodes_down)
            .with_limit_observer(refusals::report_catalog)
    }
}

/// The controller, on its shard.
pub(crate) struct Controller {
    partition: Rc<Partition>,
    log: CatalogLog<ShardHost>,
    /// Only on a single node.
    copy: Option<CatalogCopy<FileDisk>>,
    context: PlanContext,
    jobs: RefCell<VecDeque<Job>>,
    job_added: Notify,
    /// What a member stores; `None` on a single node, and while the file is lost.
    progress: Cell<Option<Progress>>,
    is_storing: Cell<bool>,
    /// This node is becoming a cluster of its own.
    is_recovering: Cell<bool>,
    /// Since its start, this member has had all changes that were committed before it.
    has_caught_up: Cell<bool>,
    /// The newest block of producer ids in the log that names this node.
    last_block: Cell<Option<Range<i64>>>,
    producer_ids: RefCell<ProducerIds>,
    deleted: RefCell<BTreeSet<TopicId>>,
}

/// Plans on the latest catalog, commits the commands, and resolves when every shard of this node
/// has applied them. `plan` runs again if another node's change comes first. Who drops the future
/// does not know whether the change is made: one that has begun may be finished, one that has not
/// gives way to the next that comes.
///
/// # Errors
/// The code of a controller that has no quorum ([`explain`]) or cannot write its log; a retry may
/// succeed.
pub fn change<T, P>(
    shard: &Rc<Shard>,
    plan: P,
) -> impl Future<Output = Result<T, ErrorCode>> + use<T, P>
where
    T: Send + 'static,
    P: Fn(&Catalog, &PlanContext) -> (Vec<Command>, T) + Send + 'static,
{
    let waiting = Arc::new(());
    let requester = Some(Arc::downgrade(&waiting));
    let changed = shard.call_with(CONTROLLER_SHARD, move |zero, answer| {
        let home = Rc::clone(zero);
        let Some(controller) = zero.controller() else {
            return answer.send(&home, Err(ErrorCode::NotController));
        };
        let planned = Rc::new(Cell::new(None));
        let last_planned = Rc::clone(&planned);
        controller.submit(Job {
            plan: Box::new(move |catalog, context| {
                let (commands, value) = plan(catalog, context);
                planned.set(Some(value));
                commands
            }),
            done: Box::new(move |result| {
                let value = last_planned.take().ok_or(ErrorCode::NotController);
                answer.send(&home, result.and(value));
            }),
            requester,
            submitted_at: Instant::now(),
        });
    });
    async move {
        let _waiting = waiting;
        changed.await
    }
}

/// Waits until this node has applied every change that was committed before the call.
///
/// # Errors
/// The code of a controller without a quorum; a retry may succeed.
pub fn catch_up(shard: &Rc<Shard>) -> impl Future<Output = Result<(), ErrorCode>> + use<> {
    let caught_up = shard.is_clustered().then(|| {
        shard.call_with(CONTROLLER_SHARD, |zero, answer| {
            let zero = Rc::clone(zero);
            task::spawn(async move {
                let deadline = Instant::now() + CONTROLLER_QUORUM_TIMEOUT;
                let result = match zero.controller() {
                    Some(controller) => controller.catch_up(&zero, deadline).await,
                    None => Err(ErrorCode::NotController),
                };
                answer.send(&zero, result);
            });
        })
    });
    async move {
        match caught_up {
            Some(caught_up) => caught_up.await,
            None => Ok(()),
        }
    }
}

/// Why the secured listeners are closed, if they are: until a member has caught up once, its users
/// and ACLs are those of its last run. Only shard 0 knows.
pub fn secured_listeners_wait(shard: &Shard) -> Option<&'static str> {
    let waits = shard
        .controller()
        .is_some_and(|one| !one.has_caught_up.get());
    (waits && shard.config().has_authentication()).then_some(
        "the secured listeners are closed: waiting for the controller's current users and ACLs",
    )
}

/// The sentence for a client whose change failed for lack of a quorum.
pub fn explain(code: ErrorCode) -> Option<&'static str> {
    if code == ErrorCode::NotController {
        return Some("This broker cannot reach a majority of the cluster; nothing was changed.");
    }
    if code == ErrorCode::UnsupportedVersion {
        return Some(
            "This needs a newer protocol version; upgrade all nodes of the cluster first.",
        );
    }
    (code == ErrorCode::RequestTimedOut)
        .then_some("The change was not confirmed in time; it may still take effect.")
}

/// The node that leads the controller's group, as far as this one knows.
pub fn leader(shard: &Shard) -> Option<i32> {
    route::controller(shard)
}

/// The shard of this node that owns a partition; `None` if it does not exist or lives elsewhere.
pub fn place(shard: &Shard, topic: &Topic, partition: i32) -> Option<ShardId> {
    // A node that runs fewer shards than when the partition was created maps it to one that it has.
    home(shard, topic, partition)?.checked_rem(shard.shard_count())
}

/// The shard that owned the partition when it was created; there may be fewer now.
pub fn home(shard: &Shard, topic: &Topic, partition: i32) -> Option<ShardId> {
    let mut replicas = topic.holders(partition);
    let own = replicas.find(|replica| replica.node_id == shard.node_id())?;
    Some(own.shard)
}

/// An id that no producer ever had.
///
/// # Errors
/// Why the controller failed to reserve a new block of ids.
#[inline(never)]
pub fn next_producer_id(shard: &Rc<Shard>) -> impl Future<Output = Result<i64, ErrorCode>> {
    task::boxed(async move {
        loop {
            let taken = shard
                .call(CONTROLLER_SHARD, |zero| {
                    let controller = zero.controller().ok_or(ErrorCode::NotController)?;
                    Ok::<_, ErrorCode>(controller.producer_ids.borrow_mut().allocate().ok())
                })
                .await?;
            if let Some(producer_id) = taken {
                return Ok(producer_id);
            }
            // Several may ask at once; a block too many is only a gap in the numbers.
            change(shard, |_catalog, context| {
                (
                    vec![Command::AllocateProducerIds {
                        node_id: context.node_id,
                    }],
                    (),
                )
            })
            .await?;
        }
    })
}

/// Opens the controller's replica, with a log that its second copy has restored if need be.
async fn open_log(
    shard: &Rc<Shard>,
    engine: &LogEngine,
    progress: Option<Progress>,
) -> Result<(Rc<Partition>, Option<CatalogCopy<FileDisk>>), String> {
    let config = LogConfig {
        uses_reserve: true,
        ..LogConfig::default()
    };
    let log = || engine.create_log(route::CONTROLLER_KEY, METADATA_TOPIC, config.clone());
    let (disk, policy) = (shard.disk(), shard.config().storage_on_corruption);
    let was_single = shard.is_clustered() && CatalogCopy::exists(disk).await;
    // Once other nodes may have the log, only they repair it.
    let is_converting = was_single && progress.is_some_and(|one| one.controller_offset == 0);
    let mut copy = None;
    if (!shard.is_clustered() || is_converting) && !shard.config().storage_discard {
        let opened = CatalogCopy::open(disk.clone(), engine, &log(), policy).await;
        copy = Some(opened.map_err(|error| error.to_string())?);
    }
    let identity = &shard.process().identity;
    let founder = identity.founder.unwrap_or(identity.node_id).cast_signed();
    let partition = shard.state().open_metadata(shard, log(), founder)?;
    if !partition.replica().has_peers() {
        partition.wait_until_ready().await;
    }
    if let Some(failure) = partition.failure()
        && !partition.log().is_repairable()
    {
        return Err(format!("controller log failed: {failure}"));
    }
    if let Some(copy) = &copy {
        let restored = copy.restore_log(engine, partition.replica()).await;
        restored.map_err(|error| error.to_string())?;
    }
    if was_single {
        CatalogCopy::remove(disk)
            .await
            .map_err(|error| error.to_string())?;
    }
    Ok((partition, copy.filter(|_| !shard.is_clustered())))
}

impl Controller {
    /// Whether this node is the active controller.
    pub(crate) fn is_leading(&self) -> bool {
        self.partition.is_ready()
    }

    /// Whether this node has had all changes that were committed before its start.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.has_caught_up.get()
    }

    /// Finds or creates the controller's log and replays what is known to be committed. A member
    /// needs no other node for that.
    ///
    /// # Errors
    /// A sentence for the operator: a log that cannot be read must not be guessed.
    pub(crate) async fn open(
        shard: &Rc<Shard>,
        engine: &LogEngine,
        context: PlanContext,
    ) -> Result<Rc<Self>, String> {
        let progress = match shard.is_clustered() {
            true => shard.disk().load_progress().await,
            false => None,
        };
        let (partition, copy) = open_log(shard, engine, progress).await?;
        let controller = Rc::new(Self {
            copy,
            log: CatalogLog::new(Rc::clone(partition.replica()), shard.clock()),
            partition,
            context,
            jobs: RefCell::default(),
            job_added: Notify::default(),
            progress: Cell::new(progress),
            is_storing: Cell::new(false),
            is_recovering: Cell::new(progress.is_some_and(|one| one.is_recovering)),
            has_caught_up: Cell::new(!shard.is_clustered()),
            last_block: Cell::new(None),
            producer_ids: RefCell::new(ProducerIds::new()),
            deleted: RefCell::default(),
        });
        let stored = progress.map_or(0, |progress| progress.controller_offset);
        controller.replay(stored).await?;
        controller.note_new_address(shard);
        controller.set_members(shard);
        Ok(controller)
    }

    /// Registers this node and takes changes from now on. The shards have the replayed catalog.
    pub(crate) fn start(self: &Rc<Self>, shard: &Rc<Shard>, registration: NodeRegistration) {
        task::spawn(Rc::clone(self).run_jobs(Rc::clone(shard)));
        if !shard.is_clustered() {
            return self.register_alone(registration);
        }
        task::spawn(Rc::clone(self).follow(Rc::clone(shard)));
        let registered = Rc::clone(self).register_member(Rc::clone(shard), registration);
        task::spawn(registered);
        let following = Rc::clone(self).follow_cluster_state(Rc::clone(shard));
        task::spawn(following);
        if self.is_recovering.get() {
            let recovering = Rc::clone(self).complete_recovery(Rc::clone(shard));
            task::spawn(recovering);
        }
        peers::serve_visits(shard, membership::handle_visit);
    }

    /// Why this node must not start with its `cluster.witness`, if so.
    pub(crate) fn role_mismatch(&self, shard: &Shard) -> Option<String> {
        roles::role_mismatch(shard, &self.snapshot())
    }

    /// The catalog as it is.
    pub(crate) fn snapshot(&self) -> Arc<CatalogSnapshot> {
        self.log.catalog().snapshot()
    }

    /// Whether a topic was deleted at some time: what is left of it may go.
    pub(crate) fn was_deleted(&self, topic_id: &TopicId) -> bool {
        self.deleted.borrow().contains(topic_id)
    }
}
