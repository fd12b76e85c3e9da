//! What the daemon's `transaction_service` does for one process, over the faulty network.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};

use cluster::{
    Conditions, HostTask, Outcome, Permit, TransactionCoordinator, TransactionHost, Verifier,
    VerifierHost, Writer, marker_of,
};
use kafka_coordinator::group::{Now, TransactionalProducer};
use kafka_coordinator::transaction::{
    Event, MarkerOrder, Options, Producer, Reply, Request, TopicPartition, TransactionError,
    Verification, Verified,
};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::producer::OpenTransaction;
use kafka_lite::wall_clock::ExpiryClock;
use storage_segments::disk::Clock;
use storage_segments::log_key::LogKey;
use storage_segments::notify::Changes;
use test_sim::executor::Executor;

use super::offsets::Groups;
use super::{OFFSETS_PARTITION, Transactions};
use crate::cluster::append::Batch;
use crate::cluster::calls::call;
use crate::cluster::node::{Hosted, Process};
use crate::cluster::scenario::ms;
use crate::cluster::state_log::follow_leaderships;
use crate::cluster::world::World;

/// A transaction that is open for longer is aborted.
pub(super) const TIMEOUT_MS: i32 = 2500;

pub(super) struct Service {
    node: usize,
    coordinator: RefCell<Option<Rc<TransactionCoordinator>>>,
    verifier: Rc<Verifier>,
    pub(super) groups: Rc<Groups>,
}

#[derive(Clone)]
struct Host {
    world: Weak<World>,
    node: usize,
    executor: Executor,
}

/// Starts the service of a process, if this run has transactions.
pub(crate) fn start(world: &Rc<World>, process: &Process) {
    let Some(transactions) = &world.transactions else {
        return;
    };
    let (node, partition) = (process.node, transactions.state_partition);
    let host = Host {
        world: Rc::downgrade(world),
        node,
        executor: process.executor.clone(),
    };
    let service = Rc::new(Service {
        node,
        coordinator: RefCell::default(),
        verifier: Verifier::new(host.clone()),
        groups: Groups::start(world, process),
    });
    transactions.services[node].replace(Rc::downgrade(&service));
    (process.executor).spawn(service.clone().run_sweeps(world.clone()));
    let world = world.clone();
    process.executor.spawn(async move {
        let following = follow_leaderships(&world, (node, partition), |log| {
            let coordinator = log.map(|log| {
                let options = Options {
                    coordinator_epoch: i32::try_from(log.term()).unwrap(),
                    timeout_max_ms: TIMEOUT_MS,
                    id_expiration_ms: 7 * 86_400_000,
                    memory_bytes_max: 1 << 20,
                };
                TransactionCoordinator::new(log, options, host.clone())
            });
            if let Some(coordinator) = &coordinator {
                host.executor.spawn(coordinator.clone().run());
            }
            if let Some(old) = service.coordinator.replace(coordinator) {
                old.stop();
            }
        });
        following.await;
    });
}

/// Calls the service on any node that takes itself for the leader of `partition`. The request may
/// arrive a second time, much later.
pub(super) async fn call_leader<T: 'static>(
    world: &Rc<World>,
    (from, partition): (usize, usize),
    handler: impl AsyncFnOnce(Rc<World>, Rc<Service>) -> Option<T> + Clone + 'static,
) -> Option<T> {
    let send = async move |world: Rc<World>| {
        let leaders = world.leaders_of(partition);
        let to = (!leaders.is_empty()).then(|| world.choose(&leaders).node)?;
        drop(leaders);
        let there = world.clone();
        let serve = async move |process: Rc<Process>| {
            let service = Transactions::of(&there).services[process.node]
                .borrow()
                .upgrade();
            handler(there, service?).await
        };
        call(&world, (from, to), serve).await?
    };
    if world.happens(10) {
        let send = send.clone();
        world.spawn(|world| async move {
            world.sleep(world.between_ms(0, 400)).await;
            world.count("duplicated requests");
            send(world).await;
        });
    }
    send(world.clone()).await
}

impl Service {
    pub(super) async fn submit(
        &self,
        id: &str,
        request: Request,
    ) -> Result<Reply, TransactionError> {
        let coordinator = self.coordinator.borrow().clone();
        let coordinator = coordinator.ok_or(TransactionError::NotCoordinator)?;
        coordinator.submit(id, request).await
    }

    /// The daemon's group coordinator follows the markers from the first moment of a leadership.
    /// Here it begins in a task, and until then the partition takes none.
    fn hosted(&self, world: &World, partition: usize) -> Option<Rc<Hosted>> {
        let hosted = world.nodes[self.node].hosted(partition)?;
        let is_ready = partition != OFFSETS_PARTITION || self.groups.follows(hosted.replica.term());
        is_ready.then_some(hosted)
    }

    /// Waits for the grant that a batch with this sequence needs.
    async fn obtain_permit(
        &self,
        world: &World,
        hosted: &Hosted,
        applicant: (Writer, Option<i32>),
    ) -> Option<Permit> {
        let permit = until_called(|then| {
            (self.verifier).with_grant(&(hosted.replica.clone() as _), "sim", applicant, then);
        });
        let permit = permit.await.ok()?;
        // In the daemon a transform, or a queue for space, comes between the grant and the append.
        if world.happens(20) {
            world.sleep(world.spread_ms(300)).await;
        }
        Some(permit)
    }

    /// Handles the TxnOffsetCommit of a client's transaction; `Some` if it is acknowledged.
    pub(super) async fn commit_offset(
        &self,
        world: &World,
        writer: Writer,
        (client, number): (usize, usize),
    ) -> Option<()> {
        let hosted = self.hosted(world, OFFSETS_PARTITION)?;
        let producer = TransactionalProducer {
            id: writer.producer_id,
            epoch: writer.epoch,
        };
        let permit = self.obtain_permit(world, &hosted, (writer, None)).await?;
        let is_stored = self.groups.commit(producer, client, number).await;
        let registered = until_called(|then| permit.when_registered(then)).await;
        registered.ok().filter(|()| is_stored)
    }

    /// Stores a client's batch; returns its offset if it is acknowledged.
    pub(super) async fn produce(
        &self,
        world: &World,
        (partition, writer): (usize, Writer),
        batch: Rc<Batch>,
    ) -> Option<i64> {
        let hosted = self.hosted(world, partition)?;
        let applicant = (writer, Some(batch.sequence));
        let permit = self.obtain_permit(world, &hosted, applicant).await?;
        let log = hosted.replica.log();
        log.wait_room(batch.bytes.len()).await.ok()?;
        let conditions = Conditions {
            term: Some(permit.term),
            copies: 1,
            is_client: true,
        };
        let (offset, index) = hosted.append(world, &batch, conditions).ok()?;
        let is_committed = hosted.outcome(index).await == Outcome::Committed;
        let registered = until_called(|then| permit.when_registered(then)).await;
        (is_committed && registered.is_ok()).then_some(offset)
    }

    async fn write_marker(
        &self,
        world: &World,
        partition: usize,
        (order, term): (MarkerOrder, Option<u32>),
    ) -> Option<()> {
        let hosted = self.hosted(world, partition)?;
        let marker = marker_of(order, term);
        let appended = hosted.replica.append_marker(&marker, 1_000).ok()?;
        world.note(format_args!("{hosted:?} {marker:?}: {appended:?}"));
        if !appended.is_written {
            world.count("ignored markers");
        }
        (hosted.outcome(appended.last_index).await == Outcome::Committed).then_some(())
    }

    async fn run_sweeps(self: Rc<Self>, world: Rc<World>) {
        loop {
            world.sleep(ms(1000)).await;
            let partitions = Transactions::of(&world).written_partitions().into_iter();
            let hosted = partitions.filter_map(|one| self.hosted(&world, one));
            let replicas = hosted.map(|one| (one.replica.clone() as _, "sim".to_owned()));
            self.verifier.sweep(replicas.collect(), ms(500)).await;
        }
    }
}

/// Waits until `begin` has its callback called.
pub(super) async fn until_called<T: 'static>(begin: impl FnOnce(Box<dyn FnOnce(T)>)) -> T {
    let slot = Rc::new((Cell::new(None), Changes::default()));
    let result = slot.clone();
    begin(Box::new(move |value| {
        slot.0.set(Some(value));
        slot.1.notify();
    }));
    result.1.until(|| result.1.seen() > 0).await;
    result.0.take().unwrap()
}

impl Host {
    fn world(&self) -> Rc<World> {
        self.world.upgrade().unwrap()
    }

    fn to_coordinator(&self) -> (usize, usize) {
        (self.node, Transactions::of(&self.world()).state_partition)
    }
}

impl TransactionHost for Host {
    /// The wall clock jumps between 1970, the present and the far future.
    fn now(&self) -> Now {
        let monotonic_ms = u64::try_from(self.executor.now().as_millis()).unwrap();
        let period = usize::try_from(monotonic_ms.div_euclid(700)).unwrap();
        Now {
            monotonic_ms,
            timestamp_ms: [1_000, 1_800_000_000_000, 4_000_000_000_000][period % 3],
        }
    }

    fn expiry_clock(&self) -> Option<Box<dyn ExpiryClock + '_>> {
        Some(Box::new(self.now().timestamp_ms))
    }

    fn allocate_producer_id(&self) -> HostTask<Option<i64>> {
        let world = self.world();
        let next = &Transactions::of(&world).next_producer_id;
        Box::pin(std::future::ready(Some(next.replace(next.get() + 1))))
    }

    fn leader_term(&self, partition: LogKey) -> Option<u32> {
        let world = self.world();
        let leaders = world.leaders_of(usize::try_from(partition.partition).unwrap());
        let term = (!leaders.is_empty()).then(|| world.choose(&leaders).replica.term());
        Some(term.unwrap_or(0))
    }

    fn write_marker(
        &self,
        partition: LogKey,
        order: MarkerOrder,
        term: Option<u32>,
    ) -> HostTask<Result<(), ErrorCode>> {
        let (world, node) = (self.world(), self.node);
        let partition = usize::try_from(partition.partition).unwrap();
        let state = &world.models[Transactions::of(&world).state_partition];
        let is_decided = order.decision_offset < state.borrow().committed_end();
        assert!(is_decided, "[early marker] {order:?} is not committed");
        let handler = async move |world: Rc<World>, service: Rc<Service>| {
            service.write_marker(&world, partition, (order, term)).await
        };
        Box::pin(async move {
            let written = call_leader(&world, (node, partition), handler).await;
            written.ok_or(ErrorCode::RequestTimedOut)
        })
    }

    fn handle_event(&self, id: &str, event: Event) {
        if event == Event::TimedOut {
            self.world().report("timed out transactions", id);
        }
    }

    fn handle_overdue_marker(&self, id: &str, partition: LogKey, _: ErrorCode) {
        (self.world()).report("overdue markers", (id, partition.partition));
    }
}

impl VerifierHost for Host {
    fn timestamp_ms(&self) -> i64 {
        1_000
    }

    fn verify(
        &self,
        id: &str,
        verification: Verification,
    ) -> HostTask<Result<Verified, TransactionError>> {
        let (world, route, id) = (self.world(), self.to_coordinator(), id.to_owned());
        let handler = async move |_: Rc<World>, service: Rc<Service>| {
            Some(service.submit(&id, Request::Verify(verification)).await)
        };
        Box::pin(async move {
            match call_leader(&world, route, handler).await {
                Some(Ok(Reply::Verified(verified))) => Ok(verified),
                Some(Ok(reply)) => panic!("[transactions] a verification got {reply:?}"),
                Some(Err(error)) => Err(error),
                None => Err(TransactionError::Unavailable),
            }
        })
    }

    fn claim(&self, transactions: Vec<(Producer, TopicPartition)>) -> HostTask<Option<Vec<bool>>> {
        let (world, route) = (self.world(), self.to_coordinator());
        let handler = async move |_: Rc<World>, service: Rc<Service>| {
            let coordinator = service.coordinator.borrow().clone()?;
            coordinator.claim(&transactions).await.ok()
        };
        Box::pin(async move { call_leader(&world, route, handler).await })
    }

    fn handle_orphan(&self, partition: &TopicPartition, open: &OpenTransaction) {
        (self.world()).report("orphaned transactions", (partition.index, open));
    }
}
