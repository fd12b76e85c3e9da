//! The node's side of the pool: what the catalog and the settings take of it.
//!
//! Shard 0 charges for all partitions of the node. In a cluster it counts them as if it led every
//! replica and ran the bridges, so that a failover needs no more. Connections, MQTT and transforms
//! charge for their own objects. The rules and the prices are in [`daemon_config::pool`].

mod forwarding;
mod home;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use daemon_config::Config;
use daemon_config::pool::{ByKind, Kind, prices};
use daemon_node_base::pool::Pool;
use daemon_runtime::task;
use health::text::size;
use kafka_lite::catalog::{Applied, Command, NodeState, Topic};
use storage_policy::readers::ReaderKind;

pub use self::forwarding::{LeftOut, left_out};
pub use self::home::record_mqtt_home;
use crate::controller::{self, CONTROLLER_SHARD};
use crate::shard::Shard;

/// Time between two reviews of what fits. The first ones after a start come sooner, because the
/// stored objects are loading.
const REVIEW_INTERVAL: Duration = Duration::from_secs(5);
const FIRST_REVIEW_PAUSE: Duration = Duration::from_millis(50);

/// Least time before a node publishes a higher limit of replicas, so that clients which come and go
/// do not fill the controller's log.
const RAISE_INTERVAL: Duration = Duration::from_secs(60);

/// What all shards share.
#[derive(Debug)]
pub struct NodeMemory {
    /// The pool.
    pub pool: Arc<Pool>,
    replica_count: AtomicU64,
    left_out: Mutex<Arc<LeftOut>>,
}

/// What one shard has charged.
#[derive(Default)]
pub(crate) struct ShardMemory {
    table_bytes: ByKind<Cell<u64>>,
    /// On shard 0.
    topics: Cell<TopicCosts>,
    /// On shard 0: what readers may have, while not all of them fit.
    reader_budget_bytes: Cell<Option<u64>>,
    /// On shard 0: the version of the catalog whose users are charged for.
    users_changed_at: Cell<Option<u64>>,
}

/// What some topics take on this node.
#[derive(Clone, Copy, Default)]
struct TopicCosts {
    replica_count: u64,
    partition_bytes: u64,
    internal_bytes: u64,
    reader_bytes: u64,
}

impl NodeMemory {
    /// For a process with this limit, before anything is loaded.
    pub fn new(memory_bytes: u64, shard_count: u16) -> Self {
        Self {
            pool: Pool::new(daemon_config::plan::pool_bytes(memory_bytes, shard_count)),
            replica_count: AtomicU64::new(0),
            left_out: Mutex::default(),
        }
    }
}

impl TopicCosts {
    fn of_catalog(shard: &Shard, settings: &Config) -> Self {
        let mut costs = Self::default();
        for topic in shard.catalog().topics() {
            costs.add(shard, settings, topic, 0);
        }
        costs
    }

    /// Adds the partitions of a topic from the number `first` on.
    fn add(&mut self, shard: &Shard, settings: &Config, topic: &Topic, first: usize) {
        let indexes = (0..).take(topic.partitions.len()).skip(first);
        let here = indexes.filter(|index| controller::home(shard, topic, *index).is_some());
        let replica_count = here.count() as u64;
        let bytes = replica_count * prices::replica_bytes(settings)
            + u64::from(first == 0) * prices::TOPIC_BYTES;
        self.replica_count += replica_count;
        match topic.is_internal() {
            true => self.internal_bytes += bytes,
            false => self.partition_bytes += bytes,
        }
        let partition_count = topic.partitions.len().saturating_sub(first) as u64;
        for reader in prices::readers_of(settings, &topic.name) {
            self.reader_bytes += match reader.kind == ReaderKind::Bridge {
                true => reader.bytes * partition_count,
                false => reader.bytes * replica_count,
            };
        }
    }

    fn subtract(&mut self, other: Self) {
        self.replica_count = self.replica_count.saturating_sub(other.replica_count);
        self.partition_bytes = self.partition_bytes.saturating_sub(other.partition_bytes);
        self.internal_bytes = self.internal_bytes.saturating_sub(other.internal_bytes);
        self.reader_bytes = self.reader_bytes.saturating_sub(other.reader_bytes);
    }
}

impl Shard {
    /// The pool of the process.
    pub fn pool(&self) -> &Arc<Pool> {
        &self.process().memory.pool
    }

    /// What this shard has charged with [`Self::set_table_bytes`].
    pub fn table_bytes(&self, kind: Kind) -> u64 {
        self.memory.table_bytes[kind].get()
    }

    /// Charges for this shard's table of a kind, in the place of its earlier size. That is never
    /// refused, so a table asks the pool before it grows.
    pub fn set_table_bytes(&self, kind: Kind, bytes: u64) {
        let old_bytes = self.memory.table_bytes[kind].replace(bytes);
        if old_bytes != bytes {
            self.pool().ledger().replace(kind, old_bytes, bytes);
        }
    }

    /// Checks that the pool holds the uplinks of `settings`, and transforms that take
    /// `transform_bytes`. A change that needs no more than now always passes.
    ///
    /// # Errors
    /// What is missing, and what uses the pool.
    pub fn check_pool(&self, settings: &Config, transform_bytes: u64) -> Result<(), String> {
        let of_uplinks = |settings: &Config| {
            uplink_bytes(self, settings) + TopicCosts::of_catalog(self, settings).reader_bytes
        };
        let (next_bytes, current_bytes) = (of_uplinks(settings), of_uplinks(&self.settings()));
        let ledger = self.pool().ledger().clone();
        let added_bytes = (next_bytes + transform_bytes)
            .saturating_sub(current_bytes + ledger.used_bytes(Kind::Transforms));
        let free_bytes = ledger.free_bytes(Kind::Transforms);
        if added_bytes <= free_bytes {
            return Ok(());
        }
        let (users, remedy) = match next_bytes > current_bytes {
            true => ("mirrors, bridges and transforms", "and restart"),
            false => ("transforms", "or lower the transform's memory limit"),
        };
        Err(format!(
            "the {users} would take {} more of `memory`, but only {} are free ({}); raise `memory` \
             {remedy}",
            size(added_bytes),
            size(free_bytes),
            facts(self).largest_users(),
        ))
    }
}

fn uplink_bytes(shard: &Shard, settings: &Config) -> u64 {
    prices::uplink_bytes(settings, &shard.budgets().plan, shard.shard_count())
}

/// The replicas that this node has, and those that fit beside them.
pub(crate) fn partitions_max(shard: &Shard) -> usize {
    let memory = &shard.process().memory;
    let free_bytes = memory.pool.free_bytes(Kind::Partitions);
    let fitting = free_bytes.div_euclid(prices::new_partition_bytes(&shard.settings()));
    let count = memory.replica_count.load(Ordering::Relaxed) + fitting;
    usize::try_from(count).unwrap_or(usize::MAX)
}

/// Charges for the stored site, on shard 0, before its partitions open and its uplinks start.
pub(crate) fn load(shard: &Rc<Shard>) {
    home::keep_recorded(shard);
    charge_password_check(shard);
    handle_settings_changed(shard);
    let pool = Arc::clone(shard.pool());
    shard.register_collector(move |collector| pool.collect(collector));
}

/// Prices all topics again.
pub(crate) fn handle_settings_changed(shard: &Rc<Shard>) {
    if shard.id() == CONTROLLER_SHARD {
        let settings = shard.settings();
        shard.set_table_bytes(Kind::Uplinks, uplink_bytes(shard, &settings));
        charge_topics(shard, TopicCosts::of_catalog(shard, &settings));
        forwarding::review(shard);
    }
}

/// Charges for a change before the controller plans the next one.
pub(crate) fn handle_catalog_changed(shard: &Shard, applied: &[Applied]) {
    if shard.id() != CONTROLLER_SHARD {
        return;
    }
    let (settings, mut costs) = (shard.settings(), shard.memory.topics.get());
    for change in applied {
        if let Applied::TopicCreated(topic) = change {
            costs.add(shard, &settings, topic, 0);
        } else if let Applied::PartitionsCreated {
            topic,
            first_partition,
        } = change
        {
            costs.add(shard, &settings, topic, *first_partition as usize);
        } else if let Applied::TopicDeleted(topic) = change {
            let mut deleted = TopicCosts::default();
            deleted.add(shard, &settings, topic, 0);
            costs.subtract(deleted);
        } else if let Applied::ReplicasChanged(_) = change {
            costs = TopicCosts::of_catalog(shard, &settings);
            break;
        }
    }
    charge_topics(shard, costs);
    charge_password_check(shard);
}

/// The process checks one argon2id hash at a time, so it needs the memory of the largest.
fn charge_password_check(shard: &Shard) {
    let catalog = shard.catalog();
    let version = Some(catalog.entries_changed_at(security::user::SPACE));
    if shard.memory.users_changed_at.replace(version) != version {
        let bytes = security::user::check_bytes_max(&catalog);
        shard.set_table_bytes(Kind::PasswordCheck, bytes);
    }
}

/// The price of a partition includes one producer.
fn charge_producers(shard: &Shard) {
    let stats = shard.storage().stats();
    let further_count = stats.producers.saturating_sub(stats.logs) as u64;
    shard.set_table_bytes(Kind::Producers, further_count * prices::PRODUCER_BYTES);
}

fn charge_topics(shard: &Shard, costs: TopicCosts) {
    shard.memory.topics.set(costs);
    shard.set_table_bytes(Kind::Partitions, costs.partition_bytes);
    shard.set_table_bytes(Kind::InternalTopics, costs.internal_bytes);
    if shard.memory.reader_budget_bytes.get().is_none() {
        shard.set_table_bytes(Kind::Readers, costs.reader_bytes);
    }
    let replica_count = &shard.process().memory.replica_count;
    replica_count.store(costs.replica_count, Ordering::Relaxed);
}

/// Starts the reviews of a shard.
pub(crate) fn start(shard: &Rc<Shard>) {
    let is_controller = shard.id() == CONTROLLER_SHARD;
    if is_controller && shard.is_clustered() {
        task::spawn(publish_replicas_max(Rc::clone(shard)));
    }
    let shard = Rc::clone(shard);
    task::spawn(async move {
        let mut pause = FIRST_REVIEW_PAUSE;
        while !shard.is_stopping() {
            charge_producers(&shard);
            if is_controller {
                forwarding::review(&shard);
            }
            task::sleep(pause).await;
            pause = (pause + pause / 2).min(REVIEW_INTERVAL);
        }
    });
}

/// Other nodes place replicas on this one, so the catalog must have its limit.
async fn publish_replicas_max(shard: Rc<Shard>) {
    let mut published_at: Option<Instant> = None;
    while !shard.is_stopping() {
        task::sleep(REVIEW_INTERVAL).await;
        let Some(known) = shard.catalog().node_state(shard.node_id()) else {
            continue;
        };
        let step_bytes = shard.pool().ledger().pool_bytes() >> 5;
        let step = step_bytes.div_euclid(prices::new_partition_bytes(&shard.settings()));
        let (count, known_count) = (partitions_max(&shard) as u64, known.replicas_max.into());
        let may_raise = published_at.is_none_or(|at| at.elapsed() >= RAISE_INTERVAL);
        if count.abs_diff(known_count) < step || (count > known_count && !may_raise) {
            continue;
        }
        let changed = controller::change(&shard, |catalog, context| {
            let node_id = context.node_id;
            let replicas_max = u32::try_from(context.partitions_max).unwrap_or(u32::MAX);
            let known = catalog.view().node_state(node_id);
            let command = known.map(|state| Command::SetNodeState {
                node_id,
                state: NodeState {
                    replicas_max,
                    ..state
                },
            });
            (Vec::from_iter(command), ())
        });
        if changed.await.is_ok() {
            published_at = Some(Instant::now());
        }
    }
}

/// What the health checks say about the pool.
pub(crate) fn facts(shard: &Shard) -> health::memory::Pool {
    let ledger = shard.pool().ledger().clone();
    let user = |kind: Kind| health::memory::User {
        name: kind.names().1,
        used_bytes: ledger.used_bytes(kind),
        claimed_bytes: ledger.claimed_bytes(kind),
        remedy: kind.remedy(),
        is_of_clients: kind == Kind::MqttClients,
        is_always_named: kind == Kind::PasswordCheck,
    };
    health::memory::Pool {
        bytes: ledger.pool_bytes(),
        free_bytes: ledger.unclaimed_bytes(),
        users: ledger.largest_users().into_iter().map(user).collect(),
        left_out: left_out(shard).facts(&shard.catalog()),
    }
}
