//! Counts what Kafka and MQTT clients append to the partitions that a shard leads.

use std::cell::Cell;

use daemon_runtime::metrics::{Collector, Family, Kind};
use kafka_lite::record_batch::BatchHeader;

/// The counters of one shard.
#[derive(Debug, Default)]
pub(crate) struct Intake {
    records: Cell<u64>,
    bytes: Cell<u64>,
}

impl Intake {
    pub(crate) fn count(&self, batch: &BatchHeader) {
        let add = |counter: &Cell<u64>, amount: u64| counter.set(counter.get() + amount);
        add(
            &self.records,
            u64::try_from(batch.records_count).unwrap_or(0),
        );
        add(&self.bytes, u64::try_from(batch.size_bytes).unwrap_or(0));
    }

    pub(crate) fn collect(&self, collector: &mut Collector) {
        collector.number(&RECORDS, &[], self.records.get());
        collector.number(&BYTES, &[], self.bytes.get());
    }
}

static RECORDS: Family = Family {
    name: "sluice_produced_records_total",
    help: "Records that Kafka and MQTT clients appended to partitions led by this node.",
    kind: Kind::Counter,
};
static BYTES: Family = Family {
    name: "sluice_produced_bytes_total",
    help: "Bytes of the batches that clients appended to partitions led by this node.",
    kind: Kind::Counter,
};
