//! What the HTTP front end counts.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use daemon_node::shard::Shard;
use daemon_node_base::limit_events::Limit;
use daemon_runtime::metrics::{Collector, Family, Kind};

use crate::HttpService;
use crate::limits::{READ_FAILED, REQUEST, UNREAD_RESPONSE, WRITE_FAILED};

/// The counters of one shard.
#[derive(Default)]
pub(crate) struct Counters {
    responses: RefCell<BTreeMap<u16, u64>>,
    pub(crate) records: Cell<u64>,
    pub(crate) duplicates: Cell<u64>,
}

impl Counters {
    pub(crate) fn count_response(&self, status: u16) {
        *self.responses.borrow_mut().entry(status).or_default() += 1;
    }
}

pub(crate) fn register(shard: &Rc<Shard>) {
    let limits = [&REQUEST, &WRITE_FAILED, &READ_FAILED, &UNREAD_RESPONSE];
    limits.into_iter().for_each(Limit::register);
    let service = Rc::clone(shard.service::<HttpService>());
    shard.register_collector(move |collector| collect(&service, collector));
}

fn collect(service: &HttpService, collector: &mut Collector) {
    let counters = &service.counters;
    let connections = service.connections.borrow().len() as u64;
    collector.number(&CONNECTIONS, &[], connections);
    collector.number(&EVENT_STREAMS, &[], service.streams.used_bytes());
    collector.number(&RECORDS, &[], counters.records.get());
    collector.number(&DUPLICATES, &[], counters.duplicates.get());
    for (status, count) in counters.responses.borrow().iter() {
        collector.number(&RESPONSES, &[("status", &status.to_string())], *count);
    }
}

static CONNECTIONS: Family = Family {
    name: "sluice_http_connections",
    help: "Open connections for HTTP ingest and the schema registry.",
    kind: Kind::Gauge,
};
static EVENT_STREAMS: Family = Family {
    name: "sluice_http_event_streams",
    help: "Open streams of server-sent events.",
    kind: Kind::Gauge,
};
static RECORDS: Family = Family {
    name: "sluice_http_records_total",
    help: "Records of HTTP clients that were committed.",
    kind: Kind::Counter,
};
static DUPLICATES: Family = Family {
    name: "sluice_http_duplicates_total",
    help: "HTTP requests that were recognised as retries by their Idempotency-Key.",
    kind: Kind::Counter,
};
static RESPONSES: Family = Family {
    name: "sluice_http_responses_total",
    help: "Responses of HTTP ingest and the schema registry, by status.",
    kind: Kind::Counter,
};
