//! The metrics and warnings of transactions.

use std::cell::Cell;
use std::rc::Rc;

use daemon_node::shard::Shard;
use daemon_node_base::limit_events::Limit;
use daemon_runtime::metrics::{Collector, Family, Kind};
use kafka_coordinator::transaction::Event;

use super::TransactionService;

static TIMEOUT: Limit = Limit::new(
    "transaction_timeout",
    "a transaction was aborted at its timeout",
    "the broker's log names the transactional id; check its producer or raise its \
     transaction.timeout.ms",
);
static EVICTED: Limit = Limit::new(
    "transactional_id_evicted",
    "an idle transactional id was dropped to free memory: its producer must initialise again",
    "use fewer transactional ids or raise `memory`",
);
static MEMORY: Limit = Limit::new(
    "transaction_memory",
    "transaction request refused: the memory for transactional ids is exhausted",
    "use fewer transactional ids or raise `memory`",
);
static BACKPRESSURE: Limit = Limit::new(
    "transaction_requests",
    "transaction request refused: too many wait for the disk (backpressure)",
    "commit less often or check the disk",
);
pub(super) static OVERDUE_MARKER: Limit = Limit::new(
    "transaction_marker",
    "a decided transaction cannot be finished in a partition, whose committed readers wait",
    "the broker's log names the partition; restore its leader or free disk space",
);
pub(super) static ORPHAN: Limit = Limit::new(
    "transaction_orphan",
    "an open transaction that no coordinator knows was aborted in a partition",
    "harmless after a failover or while a partition is down; after a forced recovery its other \
     partitions may have committed it",
);

static ENDED: Family = Family {
    name: "sluice_transactions_total",
    help: "Transactions that this node's coordinators decided, by outcome: commit, abort or \
           timeout.",
    kind: Kind::Counter,
};
static IDS: Family = Family {
    name: "sluice_transactional_ids",
    help: "Transactional ids that this node coordinates, by state: idle, ongoing, or ending while \
           markers are written.",
    kind: Kind::Gauge,
};
static MEMORY_USED: Family = Family {
    name: "sluice_transactional_ids_bytes",
    help: "Memory of the transactional ids that this node coordinates.",
    kind: Kind::Gauge,
};

/// The outcomes that the coordinators of one shard have decided.
#[derive(Default)]
pub(super) struct Counters {
    committed: Cell<u64>,
    aborted: Cell<u64>,
    timed_out: Cell<u64>,
}

impl Counters {
    pub(super) fn count(&self, id: &str, event: Event) {
        let (counter, limit) = match event {
            Event::Committed => (Some(&self.committed), None),
            Event::Aborted => (Some(&self.aborted), None),
            Event::TimedOut => (Some(&self.timed_out), Some(&TIMEOUT)),
            Event::Evicted => (None, Some(&EVICTED)),
            Event::OutOfMemory => (None, Some(&MEMORY)),
            Event::Backpressure => (None, Some(&BACKPRESSURE)),
        };
        if let Some(counter) = counter {
            counter.set(counter.get() + 1);
        }
        if let Some(limit) = limit {
            limit.reached(format_args!("transactional id {id:?}"));
        }
    }
}

pub(super) fn register(shard: &Shard) {
    let limits = [
        &TIMEOUT,
        &EVICTED,
        &MEMORY,
        &BACKPRESSURE,
        &OVERDUE_MARKER,
        &ORPHAN,
    ];
    limits.into_iter().for_each(Limit::register);
    let service = Rc::clone(shard.service::<TransactionService>());
    shard.register_collector(move |collector| collect(&service, collector));
}

fn collect(service: &TransactionService, collector: &mut Collector) {
    let counters = &service.counters;
    for (outcome, counter) in [
        ("commit", &counters.committed),
        ("abort", &counters.aborted),
        ("timeout", &counters.timed_out),
    ] {
        collector.number(&ENDED, &[("outcome", outcome)], counter.get());
    }
    let (mut totals, mut bytes) = ([0; 3], 0);
    for coordinator in service.coordinators.borrow().values() {
        coordinator.inspect(|core| {
            bytes += core.memory_bytes() as u64;
            for (total, count) in totals.iter_mut().zip(core.counts()) {
                *total += count as u64;
            }
        });
    }
    for (state, count) in ["idle", "ongoing", "ending"].into_iter().zip(totals) {
        collector.number(&IDS, &[("state", state)], count);
    }
    collector.number(&MEMORY_USED, &[], bytes);
}
