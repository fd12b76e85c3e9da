//! The HTTP front end: ingest, reads and the listener of the schema registry.
//!
//! What it is        hyper's HTTP/1 on the shards, and the wiring of the `http-api` core.
//! What it is not    admin HTTP, which runs on the control thread.
//! Invariants        1. a connection is closed by shutting its socket down, which cancels nothing.
//!                      An append holds its memory until it has an outcome.
//!                   2. a connection serves one request at a time, which keeps their order.
//! Reading order     `connection`, `dispatch`, `write`, `read`.

mod connection;
mod dispatch;
mod guard;
mod idempotent;
mod leader_reads;
mod limits;
mod login;
mod metrics;
mod read;
mod registry;
mod response;
mod topics;
mod transport;
mod upload;
mod write;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use backpressure::memory_budget::MemoryBudget;
use daemon_node::leader_call::serve_leader;
use daemon_node::leader_read::serve_reads;
use daemon_node::shard::service::Service;
use daemon_node::shard::{ConnectionId, Shard};

use self::connection::Connection;
pub use self::connection::spawn;

/// The client id of all HTTP clients in quotas.
const CLIENT_ID: &str = "http";

/// What the HTTP front end keeps on one shard.
pub struct HttpService {
    connections: RefCell<BTreeMap<ConnectionId, Rc<Connection>>>,
    /// The part of the requests budget that large bodies may hold, so that slow ones leave the rest
    /// to other protocols.
    uploads: Rc<MemoryBudget>,
    /// Counts event streams, not bytes.
    streams: Rc<MemoryBudget>,
    /// One large part is parsed at a time, because its memory is known only afterwards.
    parsing: Rc<MemoryBudget>,
    appending: idempotent::Appending,
    counters: metrics::Counters,
}

impl HttpService {
    /// A service without clients.
    pub fn new(shard: &Shard) -> Rc<Self> {
        let upload_bytes = shard.budgets().requests.limit_bytes() >> 1;
        let connections_max = shard
            .process()
            .connection_scale(daemon_node::shard::Protocol::Http);
        let connections_max = connections_max.div_euclid(shard.shard_count().into());
        let streams_max = (connections_max >> 1).max(limits::EVENT_STREAMS_MIN);
        Rc::new(Self {
            connections: RefCell::default(),
            uploads: MemoryBudget::new("http_uploads", upload_bytes),
            streams: MemoryBudget::new("http_event_streams", streams_max),
            parsing: MemoryBudget::new("http_parsing", 1),
            appending: idempotent::Appending::default(),
            counters: metrics::Counters::default(),
        })
    }

    /// Whether all connections have ended.
    pub fn is_empty(&self) -> bool {
        self.connections.borrow().is_empty()
    }

    /// Closes the connections that are left at a stop.
    pub fn close_all(&self) {
        self.connections
            .borrow()
            .values()
            .for_each(|one| one.close());
    }
}

impl Service for HttpService {
    fn start(&self, shard: &Rc<Shard>) {
        // A node without a listener still leads partitions for the clients of the others.
        if shard.is_clustered() {
            serve_leader::<idempotent::AppendOnce>(shard);
            serve_reads::<leader_reads::ReadRecords>(shard);
            serve_reads::<leader_reads::AwaitRecords>(shard);
        }
        if shard.config().serves_http() || shard.config().serves_schemas() {
            metrics::register(shard);
        }
    }

    fn report_health(&self, shard: &Rc<Shard>, facts: &mut health::ShardFacts) {
        let listens = shard.config().serves_http() || shard.config().serves_schemas();
        facts.http_connections = listens.then(|| self.connections.borrow().len() as u64);
    }

    fn handle_rights_changed(&self, shard: &Rc<Shard>) {
        let connections = self.connections.borrow();
        let revoked = connections
            .values()
            .filter(|one| one.session().is_revoked(shard));
        revoked.for_each(|one| one.close());
    }
}
