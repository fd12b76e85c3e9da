//! The Kafka front end: connections, request handlers and the coordinators.
//!
//! Reading order     [`connection`], [`handlers`], [`group_service`], [`transaction_service`].

pub mod connection;
pub mod group_service;
mod handlers;
pub(crate) mod limits;
pub mod refusals;
mod relay;
#[cfg(test)]
mod test_batch;
#[cfg(test)]
mod test_waker;
pub mod transaction_service;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use daemon_node::partition::Partition;
use daemon_node::shard::service::Service;
use daemon_node::shard::{ConnectionId, Shard};
use daemon_runtime::task;
use kafka_lite::fetch_session::{FetchSessionOptions, FetchSessions};

pub use self::relay::serve_owner;

use self::connection::{Connection, end_stalled_connections};
use self::handlers::{
    EmptyRuns, PartialView, PendingProduces, ReadAhead, expire_produces, serve_transfers,
};

/// What the Kafka API keeps on one shard, apart from groups.
pub struct KafkaService {
    connections: RefCell<BTreeMap<ConnectionId, Rc<Connection>>>,
    /// The fetch sessions of this shard's connections.
    fetch_sessions: RefCell<FetchSessions>,
    /// What is read from this shard's partitions before consumers ask for it.
    read_ahead: Rc<ReadAhead>,
    empty_runs: EmptyRuns,
    /// The Produce requests of this shard's connections that wait for their commit.
    pending_produces: Rc<PendingProduces>,
    partial_view: PartialView,
    relay: relay::Relay,
}

impl KafkaService {
    /// A service without connections.
    pub fn new(shard: &Shard) -> Rc<Self> {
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
        Rc::new(Self {
            connections: RefCell::default(),
            fetch_sessions: RefCell::new(FetchSessions::new(sessions)),
            read_ahead: ReadAhead::new(&shard.budgets().responses),
            empty_runs: EmptyRuns::default(),
            pending_produces: Rc::default(),
            partial_view: PartialView::default(),
            relay: relay::Relay::default(),
        })
    }

    /// The open connections of this shard.
    pub fn connections(&self) -> Vec<Rc<Connection>> {
        self.connections.borrow().values().cloned().collect()
    }

    /// Frees what was read ahead and not fetched in time.
    pub fn drop_old_read_ahead(&self, now: Duration) {
        self.read_ahead.drop_old(now);
    }

    /// Runs `step` on the fetch sessions and reports if it reached their limit.
    fn with_fetch_sessions<T>(&self, step: impl FnOnce(&mut FetchSessions) -> T) -> T {
        let mut sessions = self.fetch_sessions.borrow_mut();
        let result = step(&mut sessions);
        if sessions.poll_limit_reached() {
            let (count, partitions) = (sessions.len(), sessions.partitions_count());
            refusals::FETCH_SESSIONS.reached(format_args!(
                "{count} sessions hold {partitions} partitions"
            ));
        }
        result
    }

    fn add_connection(&self, shard: &Shard, connection: &Rc<Connection>) {
        shard.metrics().count_connection_opened();
        self.connections
            .borrow_mut()
            .insert(connection.id(), Rc::clone(connection));
        if shard.is_stopping() {
            connection.close("broker is shutting down");
        }
        connection.close_if_revoked(shard);
    }

    fn remove_connection(&self, shard: &Shard, connection: &Connection) {
        shard.metrics().count_connection_closed();
        self.connections.borrow_mut().remove(&connection.id());
    }
}

impl Service for KafkaService {
    fn start(&self, shard: &Rc<Shard>) {
        refusals::register();
        serve_transfers(shard);
        self.relay.start(shard);
        self.read_ahead.register(shard);
        task::spawn(end_stalled_connections(Rc::clone(shard)));
        task::spawn(expire_produces(Rc::clone(shard)));
    }

    fn handle_leadership_lost(&self, _shard: &Rc<Shard>, partition: &Partition) {
        self.empty_runs.forget(partition);
    }

    fn handle_rights_changed(&self, shard: &Rc<Shard>) {
        for connection in self.connections() {
            connection.close_if_revoked(shard);
        }
    }
}

/// A number from 0 to `bound` (exclusive).
fn random_below(bound: i32) -> i32 {
    let [a, b, c, d, ..] = uuid::Uuid::new_v4().into_bytes();
    i32::from_be_bytes([a & 0x7f, b, c, d]) % bound.max(1)
}
