//! Offsets in transactions: the real group coordinator of a process, and a consumer that checks it.
//!
//! All clients share one group. Each commits for the input partition with its own index, and the
//! offset is the number of the transaction, so a fetched offset names the transaction it came from.

use std::cell::Cell;
use std::rc::Rc;

use cluster::GroupCoordinator;
use kafka_coordinator::group::{
    CommitPartition, CommitTopic, Coordinator, GroupError, OffsetCommitRequest, Options, Reply,
    TransactionalProducer, partition_for, records,
};
use kafka_lite::primitive::Uuid;

use super::clients::CLIENTS;
use super::service::{Service, call_leader, until_called};
use super::{OFFSETS_PARTITION, Transactions};
use crate::cluster::append::Batch;
use crate::cluster::coordinator::{Host, TOPIC_ID};
use crate::cluster::node::Process;
use crate::cluster::scenario::log_key;
use crate::cluster::state_log::follow_leaderships;
use crate::cluster::world::World;

const TOPIC: &str = "input";

/// By client: the transaction whose offset is committed, or UNSTABLE_OFFSET_COMMIT.
type Fetched = Vec<Result<Option<usize>, GroupError>>;

/// What the daemon's `group_service` does for one process.
pub(super) struct Groups {
    coordinator: Rc<GroupCoordinator>,
    /// Of the leadership whose markers it follows.
    term: Cell<Option<u32>>,
}

/// The index of the offsets partition, which is the last of its topic.
fn index() -> i32 {
    log_key(OFFSETS_PARTITION).partition
}

fn group_id() -> String {
    let mut ids = (0..100).map(|number| format!("group-{number}"));
    ids.find(|id| partition_for(id, index() + 1) == index())
        .unwrap()
}

/// The number of the transaction that a stored batch of offsets belongs to.
pub(super) fn transaction_of(batch: &Batch) -> usize {
    let value = batch.records[0].1.as_deref().unwrap();
    usize::try_from(records::decode_offset_value(value).unwrap().offset).unwrap()
}

impl Groups {
    /// It stays idle in a run without offsets.
    pub(super) fn start(world: &Rc<World>, process: &Process) -> Rc<Self> {
        let host = Host(process.executor.clone());
        let groups = Rc::new(Self {
            coordinator: GroupCoordinator::new(Options::default(), host),
            term: Cell::new(None),
        });
        if Transactions::of(world).has_offsets {
            let running = groups.clone().run(world.clone(), process.node);
            process.executor.spawn(running);
        }
        groups
    }

    async fn run(self: Rc<Self>, world: Rc<World>, node: usize) {
        let following = follow_leaderships(&world, (node, OFFSETS_PARTITION), |log| {
            self.term.set(log.as_ref().map(|log| log.term()));
            let Some(log) = log else {
                return self.coordinator.unload(index());
            };
            if !log.replica().open_transactions().is_empty() {
                world.report("loads of undecided offsets", node);
            }
            self.coordinator.follow_markers(&log);
            let loading = self.coordinator.clone().load(log, index() + 1);
            world.nodes[node].executor().spawn(loading);
        });
        following.await;
    }

    pub(super) fn follows(&self, term: u32) -> bool {
        self.term.get() == Some(term)
    }

    /// Stores the offset of a client's transaction; returns whether that has succeeded.
    pub(super) async fn commit(
        &self,
        producer: TransactionalProducer,
        client: usize,
        number: usize,
    ) -> bool {
        let request = OffsetCommitRequest {
            api_version: 5,
            group_id: group_id(),
            generation_id: -1,
            member_id: String::new(),
            group_instance_id: None,
            retention_time_ms: None,
            topics: vec![CommitTopic {
                name: TOPIC.to_owned(),
                topic_id: Uuid(TOPIC_ID),
                partitions: vec![CommitPartition {
                    partition: i32::try_from(client).unwrap(),
                    offset: i64::try_from(number).unwrap(),
                    leader_epoch: None,
                    metadata: String::new(),
                }],
            }],
        };
        let reply = until_called::<Result<Reply, GroupError>>(|then| {
            self.coordinator.submit(
                index(),
                |core, now, token| core.handle_transactional_commit(now, token, &request, producer),
                then,
            );
        });
        let Ok(Reply::OffsetCommit(reply)) = reply.await else {
            return false;
        };
        reply.error.is_none() && reply.topics[0].1[0].1.is_none()
    }
}

/// `None` if the coordinator does not serve the group.
fn fetch(core: &Coordinator, is_stable_required: bool) -> Option<Fetched> {
    let partitions: Vec<i32> = (0..).take(CLIENTS).collect();
    let topics = [(TOPIC.to_owned(), partitions)];
    let fetched = core.fetch_offsets(&group_id(), Some(&topics[..]), is_stable_required);
    let offsets = fetched.ok()?.pop()?.partitions.into_iter();
    let numbers = offsets.map(|(_, offset)| {
        offset.map(|committed| committed.map(|one| usize::try_from(one.offset).unwrap()))
    });
    Some(numbers.collect())
}

/// Fetches the offsets from any node that takes itself for their coordinator. Each must be that of
/// a committed transaction, and a stable one that of the last. Returns whether all have come.
pub(super) async fn fetch_and_check(world: &Rc<World>, is_stable_required: bool) -> bool {
    let history = &Transactions::of(world).history;
    let before: [Option<usize>; CLIENTS] =
        std::array::from_fn(|client| history.borrow().last_committed_offset(client));
    let handler = async move |_: Rc<World>, service: Rc<Service>| {
        let coordinator = &service.groups.coordinator;
        let fetched = coordinator.read(Some(index()), |core| fetch(core, is_stable_required));
        fetched.await.ok()?
    };
    let route = (world.between(0, world.nodes.len() - 1), OFFSETS_PARTITION);
    let Some(fetched): Option<Fetched> = call_leader(world, route, handler).await else {
        return false;
    };
    for (client, result) in fetched.iter().enumerate() {
        let Ok(found) = *result else {
            world.count("unstable offsets");
            continue;
        };
        if let Some(number) = found {
            assert!(
                history.borrow().is_offset_committed(number, client),
                "[aborted offset] client {client}: transaction {number} is not committed"
            );
            world.count("fetched offsets");
        }
        assert!(
            !is_stable_required || found >= before[client],
            "[lost offset] client {client} has that of transaction {found:?}, not of {:?}",
            before[client]
        );
    }
    fetched.iter().all(Result::is_ok)
}
