//! The Kafka front end: connections, request handlers and the group coordinator.
//!
//! Reading order     [`connection`], [`handlers`], [`group_service`].

pub(crate) mod connection;
pub(crate) mod group_service;
mod handlers;
pub(crate) mod limits;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use kafka_lite::fetch_session::{FetchSessionOptions, FetchSessions};
use node::shard::service::Service;
use node::shard::{ConnectionId, Shard};
use storage::disk::Clock;

use self::connection::{Connection, end_stalled_connections};
use self::handlers::{PendingProduces, ReadAhead, expire_produces};
use crate::kafka_server::limits::UNSUPPORTED_TOLD_INTERVAL;

/// What the Kafka API keeps on one shard, apart from groups.
pub(crate) struct KafkaService {
    connections: RefCell<BTreeMap<ConnectionId, Rc<Connection>>>,
    /// The fetch sessions of this shard's connections.
    fetch_sessions: RefCell<FetchSessions>,
    /// What is read from this shard's partitions before consumers ask for it.
    read_ahead: Rc<ReadAhead>,
    /// The Produce requests of this shard's connections that wait for their commit.
    pending_produces: Rc<PendingProduces>,
    unsupported_logged_at: Cell<Option<Duration>>,
}

impl KafkaService {
    /// A service without connections.
    pub(crate) fn new(shard: &Shard) -> Rc<Self> {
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
            pending_produces: Rc::default(),
            unsupported_logged_at: Cell::new(None),
        })
    }

    /// The open connections of this shard.
    pub(crate) fn connections(&self) -> Vec<Rc<Connection>> {
        self.connections.borrow().values().cloned().collect()
    }

    /// Frees what was read ahead and not fetched in time.
    pub(crate) fn drop_old_read_ahead(&self, now: Duration) {
        self.read_ahead.drop_old(now);
    }

    fn add_connection(&self, shard: &Shard, connection: &Rc<Connection>) {
        shard.metrics().count_connection_opened();
        self.connections
            .borrow_mut()
            .insert(connection.id(), Rc::clone(connection));
        if shard.is_stopping() {
            connection.close("broker is shutting down");
        }
    }

    fn remove_connection(&self, shard: &Shard, connection: &Connection) {
        shard.metrics().count_connection_closed();
        self.connections.borrow_mut().remove(&connection.id());
    }
}

impl Service for KafkaService {
    fn start(&self, shard: &Rc<Shard>) {
        self.read_ahead.register(shard);
        drop(monoio::spawn(end_stalled_connections(Rc::clone(shard))));
        drop(monoio::spawn(expire_produces(Rc::clone(shard))));
    }
}

/// Rate limit for log lines about unsupported requests: whether one may be written now.
fn may_log_unsupported_request(shard: &Shard) -> bool {
    let logged_at = &shard.service::<KafkaService>().unsupported_logged_at;
    let now = shard.clock().now();
    let is_due = logged_at
        .get()
        .is_none_or(|at| now.saturating_sub(at) >= UNSUPPORTED_TOLD_INTERVAL);
    if is_due {
        logged_at.set(Some(now));
    }
    is_due
}

/// A number from 0 to `bound` (exclusive).
fn random_below(bound: i32) -> i32 {
    let [a, b, c, d, ..] = uuid::Uuid::new_v4().into_bytes();
    i32::from_be_bytes([a & 0x7f, b, c, d]) % bound.max(1)
}
