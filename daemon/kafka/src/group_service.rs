//! Runs [`cluster::GroupCoordinator`] on a shard: its leaderships, its timer and its options.

use std::cell::OnceCell;
use std::rc::Rc;
use std::time::Duration;

use cluster::{GroupCoordinator, GroupHost, Leadership, StateError, StateLog};
use daemon_config::pool::Kind;
use daemon_node::controller;
use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use daemon_node::shard::service::{Loading, Service};
use daemon_node::state::{self, Acks};
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use kafka_coordinator::group::{Coordinator, Now, Options};
use kafka_lite::catalog::{Catalog, OFFSETS_TOPIC, Topic, TopicId};
use kafka_lite::primitive::Uuid;
use storage_segments::disk::Clock;

use crate::limits::CATCH_UP_PAUSE;
use crate::refusals;

/// The charge to the pool moves in these steps, so that a commit takes no lock.
const CHARGE_STEP_BYTES: usize = 16 * 1024;

/// The groups of one shard.
#[derive(Default)]
pub struct GroupService {
    coordinator: OnceCell<Rc<GroupCoordinator>>,
    timer_changed: Notify,
}

/// The group coordinator of a shard.
pub fn coordinator(shard: &Rc<Shard>) -> &Rc<GroupCoordinator> {
    let new = || GroupCoordinator::new(group_options(shard), Host(Rc::clone(shard)));
    shard.service::<GroupService>().coordinator.get_or_init(new)
}

/// A partition of `__consumer_offsets`, if this shard has it.
pub(crate) fn offsets_partition(shard: &Shard, index: i32) -> Option<Rc<Partition>> {
    let topic_id = Uuid(shard.catalog().topic(OFFSETS_TOPIC)?.topic_id);
    shard.state().partitions().get(topic_id, index)
}

/// To be called before a request that may add a member.
pub(crate) fn prepare_join(shard: &Shard, coordinator: &mut Coordinator) {
    coordinator.set_full(shard.pool().ledger().is_exhausted_for(Kind::Groups));
}

struct Host(Rc<Shard>);

impl GroupHost for Host {
    fn now(&self) -> Now {
        now(&self.0)
    }

    fn topic_id(&self, name: &str) -> Option<TopicId> {
        self.0.catalog().topic(name).map(|topic| topic.topic_id)
    }

    /// Responses to group requests carry only an error code, so the cause goes to the log.
    fn handle_input(&self, coordinator: &mut Coordinator) {
        let bytes = (coordinator.allocated_bytes()).next_multiple_of(CHARGE_STEP_BYTES);
        self.0.set_table_bytes(Kind::Groups, bytes as u64);
        if let Some((limit, group_id)) = coordinator.poll_limit_reached() {
            let used = coordinator.memory_bytes();
            let budget = memory_bytes_max(&self.0);
            refusals::of_group(limit).reached(format_args!(
                "groups use {used} of {budget} bytes{}; group '{group_id}'",
                self.0.pool().largest_user()
            ));
        }
        self.0.service::<GroupService>().timer_changed.notify();
    }
}

/// Loads a partition once the catalog has every change that an earlier coordinator could have seen.
/// With an older one, offsets would be dropped for topics that it lacks, or whose deletion it
/// replays.
async fn load(shard: Rc<Shard>, log: Rc<StateLog>) {
    while shard.is_clustered() && controller::catch_up(&shard).await.is_err() {
        task::sleep(CATCH_UP_PAUSE).await;
        if log.check() == Err(StateError::NotLeader) {
            return;
        }
    }
    let count = (shard.catalog().topic(OFFSETS_TOPIC)).map_or(0, |topic| topic.partitions.len());
    let count = i32::try_from(count).unwrap_or(i32::MAX);
    Rc::clone(coordinator(&shard)).load(log, count).await;
}

/// Runs the coordinator's timers for ever; sleeps while there are none.
async fn run_timers(shard: Rc<Shard>) {
    let (groups, service) = (coordinator(&shard), shard.service::<GroupService>());
    loop {
        let due_ms = groups.inspect(Coordinator::poll_timeout);
        let now_ms = now(&shard).monotonic_ms;
        let left = due_ms.map(|due_ms| Duration::from_millis(due_ms.saturating_sub(now_ms)));
        match left {
            Some(Duration::ZERO) if shard.is_time_agreed() => {
                groups.input(|core, now| core.handle_timeout_with_clock(now, shard.expiry_clock()))
            }
            Some(Duration::ZERO) => groups.input(Coordinator::handle_timeout_without_expiry),
            left => service.timer_changed.wait_at_most(left).await,
        }
    }
}

/// Groups may take three times their planned share, which holds only four groups on 1,000 topics.
/// As with idle transactional ids, the rest is taken only as it fills.
fn memory_bytes_max(shard: &Shard) -> usize {
    usize::try_from(3 * shard.budgets().plan.groups_bytes).unwrap_or(usize::MAX)
}

/// The options of the group coordinator.
fn group_options(shard: &Shard) -> Options {
    let catalog = Catalog::new();
    let layers = catalog
        .view()
        .layers(shard.node_id(), &shard.config().broker_configs);
    let number = |name: &str| layers.broker_number(name);
    let count = |name: &str| usize::try_from(number(name)).unwrap_or(usize::MAX);
    let time_ms = |name: &str| u64::try_from(number(name)).unwrap_or(0);
    let int = |name: &str| i32::try_from(number(name)).unwrap_or(i32::MAX);
    let base = Options::default();
    Options {
        initial_rebalance_delay_ms: time_ms("group.initial.rebalance.delay.ms"),
        session_timeout_min_ms: int("group.min.session.timeout.ms"),
        session_timeout_max_ms: int("group.max.session.timeout.ms"),
        consumer_session_timeout_ms: time_ms("group.consumer.session.timeout.ms"),
        consumer_heartbeat_interval_ms: int("group.consumer.heartbeat.interval.ms"),
        group_size_max: count("group.max.size").min(base.group_size_max),
        offset_metadata_length_max: count("offset.metadata.max.bytes"),
        commits_early: shard.config().offsets_commit_early,
        offsets_retention_ms: number("offsets.retention.minutes").saturating_mul(60_000),
        offsets_retention_check_interval_ms: time_ms("offsets.retention.check.interval.ms"),
        memory_bytes_max: memory_bytes_max(shard),
        ..base
    }
}

impl Service for GroupService {
    fn start(&self, shard: &Rc<Shard>) {
        task::spawn(run_timers(Rc::clone(shard)));
    }

    fn handle_leadership_gained(
        &self,
        shard: &Rc<Shard>,
        partition: &Rc<Partition>,
        leadership: Leadership,
    ) -> Option<Loading> {
        if &**partition.topic() == OFFSETS_TOPIC {
            let log = state::open(shard, partition, leadership, Acks::All);
            coordinator(shard).follow_markers(&log);
            task::spawn(load(Rc::clone(shard), log));
        }
        None
    }

    fn handle_leadership_lost(&self, shard: &Rc<Shard>, partition: &Partition) {
        if &**partition.topic() == OFFSETS_TOPIC {
            coordinator(shard).unload(partition.index());
        }
    }

    /// The committed offsets of the topic go with it.
    fn handle_topic_deleted(&self, shard: &Rc<Shard>, topic: &Topic) {
        coordinator(shard).input(|core, now| core.handle_topic_deleted(now, &topic.name));
    }
}

fn now(shard: &Rc<Shard>) -> Now {
    let monotonic_ms = u64::try_from(shard.clock().now().as_millis()).unwrap_or(u64::MAX);
    Now {
        monotonic_ms,
        timestamp_ms: shard.wall_clock_ms(),
    }
}
