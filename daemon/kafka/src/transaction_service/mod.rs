//! Runs the transaction coordinators and the verifier of a shard.
//!
//! What it is not    a rule of transactions: see `kafka_coordinator` and `cluster::Verifier`.
//! Reading order     this file, `calls`, `host`.

mod calls;
mod host;
mod metrics;

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use cluster::{GrantError, Leadership, Refusal, TransactionCoordinator, Verifier, Writer};
use daemon_config::pool::{Kind, prices};
use daemon_node::controller;
use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use daemon_node::shard::service::{Loading, Service};
use daemon_node::state::{self, Acks};
use daemon_node_base::ShardId;
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use kafka_coordinator::group::partition_for;
use kafka_coordinator::transaction::limits::PARTITION_COUNT;
use kafka_coordinator::transaction::{Options, TransactionError};
use kafka_lite::catalog::{CatalogSnapshot, TRANSACTIONS_TOPIC};
use kafka_lite::error_code::ErrorCode;
use storage_segments::log_key::LogKey;

use self::host::Host;
use crate::limits::{ORPHAN_AGE_MIN, ORPHAN_CHECK_INTERVAL};

/// The coordinator of one partition of `__transaction_state`.
pub(crate) type Coordinator = TransactionCoordinator;

/// The transactions of one shard.
#[derive(Default)]
pub struct TransactionService {
    coordinators: RefCell<BTreeMap<i32, Rc<Coordinator>>>,
    verifier: OnceCell<Rc<Verifier>>,
    counters: metrics::Counters,
    /// Ends the wait of [`abort_orphans`].
    may_be_in_use: Notify,
}

/// Allows transactional offsets to be appended now.
pub(crate) struct Permit(cluster::Permit);

/// The partition of `__transaction_state` that holds a transactional id.
pub(crate) fn partition_of(id: &str) -> i32 {
    partition_for(id, PARTITION_COUNT)
}

fn state_key(catalog: &CatalogSnapshot, partition: i32) -> Option<LogKey> {
    Some(LogKey {
        topic_id: catalog.topic(TRANSACTIONS_TOPIC)?.topic_id,
        partition,
    })
}

/// The shard with this node's replica of a partition of `__transaction_state`.
pub(crate) fn owner(shard: &Shard, partition: i32) -> Option<ShardId> {
    let catalog = shard.catalog();
    controller::place(shard, catalog.topic(TRANSACTIONS_TOPIC)?, partition)
}

/// The coordinator of a partition, if this shard leads it.
pub(crate) fn coordinator(
    shard: &Shard,
    partition: i32,
) -> Result<Rc<Coordinator>, TransactionError> {
    let coordinators = shard.service::<TransactionService>().coordinators.borrow();
    let found = coordinators.get(&partition).cloned();
    found.ok_or(TransactionError::NotCoordinator)
}

/// The verifier of a shard.
pub(crate) fn verifier(shard: &Rc<Shard>) -> &Rc<Verifier> {
    let service = shard.service::<TransactionService>();
    service.verifier.get_or_init(|| {
        service.may_be_in_use.notify();
        Verifier::new(Host(Rc::clone(shard)))
    })
}

/// Calls `then`, now or later, when a producer's offsets may be appended to a partition of
/// `__consumer_offsets`. The errors are those of TxnOffsetCommit.
pub(crate) fn with_grant(
    shard: &Rc<Shard>,
    partition: &Rc<Partition>,
    writer: Writer,
    then: impl FnOnce(Result<Permit, ErrorCode>) + 'static,
) {
    let (replica, topic) = (&partition.state_replica(), partition.topic());
    verifier(shard).with_grant(replica, topic, (writer, None), |result| {
        then(result.map(Permit).map_err(|error| match error {
            GrantError::Coordinator(error) => offset_commit_code(error),
            GrantError::Partition(Refusal::NotLeader) => ErrorCode::NotCoordinator,
            GrantError::Partition(Refusal::Producer(fault))
                if fault.error_code() == ErrorCode::InvalidProducerEpoch =>
            {
                ErrorCode::InvalidProducerEpoch
            }
            GrantError::Partition(_) => ErrorCode::CoordinatorNotAvailable,
        }));
    });
}

/// The group's coordinator is the right one, whatever is the matter with the transaction's.
fn offset_commit_code(error: TransactionError) -> ErrorCode {
    match error.is_retriable() {
        true => ErrorCode::CoordinatorLoadInProgress,
        false => error.error_code(false),
    }
}

impl Permit {
    /// Calls `then` when the offsets may be acknowledged, or with the error that they get instead.
    pub(crate) fn when_registered(self, then: impl FnOnce(Result<(), ErrorCode>) + 'static) {
        (self.0).when_registered(|result| then(result.map_err(offset_commit_code)));
    }
}

fn options(shard: &Shard, leadership: Leadership) -> Options {
    let catalog = shard.catalog();
    let layers = catalog.layers(shard.node_id(), shard.static_configs());
    let timeout_max_ms = layers.broker_number("transaction.max.timeout.ms");
    // One node may have to take over all partitions.
    let node_bytes = shard.budgets().plan.transactional_ids_bytes * u64::from(shard.shard_count());
    let bytes = node_bytes.div_euclid(u64::from(PARTITION_COUNT.unsigned_abs()));
    Options {
        coordinator_epoch: i32::try_from(leadership.term).unwrap_or(i32::MAX),
        timeout_max_ms: i32::try_from(timeout_max_ms).unwrap_or(i32::MAX),
        id_expiration_ms: layers.broker_number("transactional.id.expiration.ms"),
        memory_bytes_max: usize::try_from(bytes).unwrap_or(usize::MAX),
    }
}

/// Charges the pool for the transactional ids of this shard as they are now.
fn charge(shard: &Shard) {
    let coordinators = shard.service::<TransactionService>().coordinators.borrow();
    let coordinators = coordinators.values();
    let counted = coordinators.map(|it| it.inspect(|core| core.memory_bytes() as u64));
    let bytes = prices::transactional_id_bytes(counted.sum());
    shard.set_table_bytes(Kind::TransactionalIds, bytes);
}

/// Checks the open transactions of this shard's partitions, and updates the charge for its ids,
/// once transactions are in use.
async fn abort_orphans(shard: Rc<Shard>) {
    let service = shard.service::<TransactionService>();
    while shard.catalog().topic(TRANSACTIONS_TOPIC).is_none() && service.verifier.get().is_none() {
        service.may_be_in_use.wait().await;
    }
    let divisor = shard.config().timeout_divisor();
    loop {
        task::sleep(ORPHAN_CHECK_INTERVAL / divisor).await;
        charge(&shard);
        let partitions = shard.state().partitions().all().into_iter();
        let open = partitions.filter(|one| one.oldest_open_transaction().is_some());
        let open = open.map(|one| (one.state_replica(), one.topic().to_string()));
        (verifier(&shard).sweep(open.collect(), ORPHAN_AGE_MIN / divisor)).await;
    }
}

impl Service for TransactionService {
    fn start(&self, shard: &Rc<Shard>) {
        calls::serve(shard);
        metrics::register(shard);
        task::spawn(abort_orphans(Rc::clone(shard)));
    }

    fn handle_leadership_gained(
        &self,
        shard: &Rc<Shard>,
        partition: &Rc<Partition>,
        leadership: Leadership,
    ) -> Option<Loading> {
        if &**partition.topic() == TRANSACTIONS_TOPIC {
            let log = state::open(shard, partition, leadership, Acks::All);
            let host = Host(Rc::clone(shard));
            let coordinator = Coordinator::new(log, options(shard, leadership), host);
            let mut coordinators = self.coordinators.borrow_mut();
            coordinators.insert(partition.index(), Rc::clone(&coordinator));
            task::spawn(coordinator.run());
        }
        None
    }

    fn handle_leadership_lost(&self, _shard: &Rc<Shard>, partition: &Partition) {
        if &**partition.topic() == TRANSACTIONS_TOPIC
            && let Some(coordinator) = self.coordinators.borrow_mut().remove(&partition.index())
        {
            coordinator.stop();
        }
    }

    fn handle_catalog_changed(&self) {
        self.may_be_in_use.notify();
    }
}
