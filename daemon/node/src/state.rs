//! [`cluster::StateLog`] on a shard: its appends, and the metric for a state that cannot be loaded.

use std::cell::RefCell;
use std::rc::{Rc, Weak};

use bytes::Bytes;
use cluster::{AppendCallback, Leadership, StateError, StateLog, StateWriter};
use daemon_node_base::append::{AppendRequest, Author};
use daemon_runtime::metrics::{Collector, Family, Kind};
use storage_journal::flush::Urgency;

use crate::append::{Location, append_request, own_request};
use crate::partition::{Partition, ShardHost};
use crate::shard::Shard;

/// On how many replicas a change of a state must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    /// On a majority, so that an outcome is unknown only when the leadership is over.
    Majority,
    /// Also on `min.insync.replicas`.
    All,
}

/// The state logs that the services of one shard hold.
#[derive(Default)]
pub(crate) struct StateLogs(RefCell<Vec<Weak<StateLog>>>);

/// The log of a service that stores its state in a partition of this shard. It is not loaded yet.
pub fn open(
    shard: &Rc<Shard>,
    partition: &Partition,
    leadership: Leadership,
    acks: Acks,
) -> Rc<StateLog> {
    let writer = Writer {
        shard: Rc::clone(shard),
        location: Location::of(shard, partition),
        acks,
    };
    let log = StateLog::new(partition.replica(), leadership, writer);
    let mut logs = shard.state_logs.0.borrow_mut();
    logs.retain(|one| one.strong_count() > 0);
    logs.push(Rc::downgrade(&log));
    log
}

/// On a single node, keeps a second copy of the records whose key `is_copied`. Call it before the
/// load.
pub fn keep_copies(shard: &Shard, log: &StateLog, is_copied: fn(&[u8]) -> bool) {
    if !shard.is_clustered() && !shard.config().storage_discard {
        log.keep_copies::<ShardHost>(
            shard.disk().clone(),
            shard.state().engine().clone(),
            is_copied,
        );
    }
}

struct Writer {
    shard: Rc<Shard>,
    location: Location,
    acks: Acks,
}

impl StateWriter for Writer {
    fn timestamp_ms(&self) -> i64 {
        self.shard.wall_clock_ms()
    }

    fn append(&self, batch: Bytes, term: u32, urgency: Urgency, done: AppendCallback) {
        let request = AppendRequest {
            term: Some(term),
            urgency,
            acks_all: self.acks == Acks::All,
            ..own_request(&self.shard, Author::Broker, batch)
        };
        append_request(&self.shard, self.location, request, move |result| {
            done(result.map(|one| one.base_offset).map_err(|one| one.error));
        });
    }
}

impl StateLogs {
    /// The partitions that failed to load, and the corrupt batches that were skipped.
    pub(crate) fn fault_counts(&self) -> (u64, u64) {
        let logs = self.0.borrow();
        let checks = logs.iter().filter_map(Weak::upgrade).map(|log| log.check());
        let failed =
            checks.filter(|one| matches!(one, Err(StateError::Disk(_) | StateError::Corrupt(_))));
        let held = logs.iter().filter_map(Weak::upgrade);
        let skipped: u64 = held.map(|log| log.skipped_batches()).sum();
        (failed.count() as u64, skipped)
    }

    pub(crate) fn collect(&self, collector: &mut Collector) {
        let (unavailable, skipped) = self.fault_counts();
        collector.number(&UNAVAILABLE, &[], unavailable);
        collector.number(&SKIPPED, &[], skipped);
    }
}

static UNAVAILABLE: Family = Family {
    name: "sluice_state_partitions_unavailable",
    help: "Partitions of internal topics that failed to load; the groups, mirrors, transforms or \
           MQTT state in them are not served.",
    kind: Kind::Gauge,
};
static SKIPPED: Family = Family {
    name: "sluice_state_batches_skipped",
    help: "Corrupt batches of MQTT sessions or retained messages that the last load left out.",
    kind: Kind::Gauge,
};
