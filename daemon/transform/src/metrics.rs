//! The metrics of transforms, and the limits at which they refuse or lose something.

use std::rc::Rc;

use daemon_node::shard::Shard;
use daemon_node_base::limit_events::Limit;
use daemon_runtime::metrics::{Collector, Family, Kind};
use transform::FailureKind;

use super::running::Running;
use super::{TransformService, status};

pub(super) static REJECTED: Limit = Limit::new(
    "transform_rejected",
    "a transform rejected a record",
    "see `sluice transform logs NAME` and the topic NAME.dead-letter",
);
pub(super) static STALLED: Limit = Limit::new(
    "transform_stalled",
    "a transform cannot go on",
    "see `sluice transform list`",
);
pub(super) static SKIPPED: Limit = Limit::new(
    "transform_skipped",
    "records were deleted before a transform read them",
    "raise the retention of the input topic",
);

static READ_RECORDS: Family = Family {
    name: "sluice_transform_read_records_total",
    help: "Records that a module has processed.",
    kind: Kind::Counter,
};
static READ_BYTES: Family = Family {
    name: "sluice_transform_read_bytes_total",
    help: "Keys, values and headers of the records that a module has processed.",
    kind: Kind::Counter,
};
static WRITTEN_RECORDS: Family = Family {
    name: "sluice_transform_written_records_total",
    help: "Records that a module has written.",
    kind: Kind::Counter,
};
static WRITTEN_BYTES: Family = Family {
    name: "sluice_transform_written_bytes_total",
    help: "Keys, values and headers of the records that a module has written.",
    kind: Kind::Counter,
};
static REJECTED_RECORDS: Family = Family {
    name: "sluice_transform_rejected_records_total",
    help: "Records on which a module failed in every attempt.",
    kind: Kind::Counter,
};
static DEAD_LETTERS: Family = Family {
    name: "sluice_transform_dead_letters_total",
    help: "Records written to the dead-letter topic of a transform.",
    kind: Kind::Counter,
};
static SKIPPED_RECORDS: Family = Family {
    name: "sluice_transform_skipped_records_total",
    help: "Input offsets that were deleted before a transform read them.",
    kind: Kind::Counter,
};
static FAILURES: Family = Family {
    name: "sluice_transform_failures_total",
    help: "Instances of a module that were stopped, by cause.",
    kind: Kind::Counter,
};
static BUSY: Family = Family {
    name: "sluice_transform_busy_microseconds_total",
    help: "Time spent running a module.",
    kind: Kind::Counter,
};
static LOG_DROPPED: Family = Family {
    name: "sluice_transform_log_dropped_bytes_total",
    help: "Bytes cut from overlong log lines and writes of a module.",
    kind: Kind::Counter,
};
static LAG: Family = Family {
    name: "sluice_transform_lag_records",
    help: "Input offsets that a running transform between topics has not processed.",
    kind: Kind::Gauge,
};
static PAUSED: Family = Family {
    name: "sluice_transform_paused",
    help: "1 if the transform is paused.",
    kind: Kind::Gauge,
};
static IS_STALLED: Family = Family {
    name: "sluice_transform_stalled",
    help: "1 while a fault keeps the transform from going on.",
    kind: Kind::Gauge,
};
static MEMORY_USED: Family = Family {
    name: "sluice_transform_memory_used_bytes",
    help: "Memory charged for all modules and their instances.",
    kind: Kind::Gauge,
};
static MEMORY_LIMIT: Family = Family {
    name: "sluice_transform_memory_limit_bytes",
    help: "Memory that modules and their instances may take together.",
    kind: Kind::Gauge,
};
static MEMORY_SHARE: Family = Family {
    name: "sluice_transform_memory_share_bytes",
    help: "Memory that the transforms have reserved from the pool.",
    kind: Kind::Gauge,
};

pub(super) fn register(shard: &Rc<Shard>) {
    let weak = Rc::downgrade(shard);
    shard.register_collector(move |collector| {
        let Some(shard) = weak.upgrade() else { return };
        let service = shard.service::<TransformService>();
        for running in service.all() {
            collect(&shard, &running, collector);
        }
        if let Some(pool) = service.modules.pool() {
            let number = |bytes: usize| u64::try_from(bytes).unwrap_or(u64::MAX);
            collector.number(&MEMORY_USED, &[], number(pool.used_bytes()));
            collector.number(&MEMORY_LIMIT, &[], number(pool.limit_bytes()));
            let reserved_bytes = shard.table_bytes(daemon_config::pool::Kind::Transforms);
            collector.number(&MEMORY_SHARE, &[], reserved_bytes);
        }
    });
}

fn collect(shard: &Shard, running: &Running, collector: &mut Collector) {
    for limit in [&REJECTED, &STALLED, &SKIPPED] {
        limit.register();
    }
    let (label, status) = (
        ("transform", running.name()),
        status::of_transform(shard, running),
    );
    let counted = running.with_processor(|one| (*one.counters(), one.log().dropped_bytes()));
    let (counters, dropped_bytes) = counted.unwrap_or_default();
    for (family, value) in [
        (&READ_RECORDS, counters.read_records),
        (&READ_BYTES, counters.read_bytes),
        (&WRITTEN_RECORDS, counters.written_records),
        (&WRITTEN_BYTES, counters.written_bytes),
        (&REJECTED_RECORDS, counters.rejected_records),
        (&DEAD_LETTERS, running.dead_letters.get()),
        (&SKIPPED_RECORDS, running.skipped_records(shard)),
        (
            &BUSY,
            u64::try_from(counters.busy.as_micros()).unwrap_or(u64::MAX),
        ),
        (&LOG_DROPPED, dropped_bytes),
        (&LAG, status.lag_records),
        (&PAUSED, running.is_paused.get().into()),
        (&IS_STALLED, status.fault.is_some().into()),
    ] {
        collector.number(family, &[label], value);
    }
    for (kind, count) in FailureKind::ALL.into_iter().zip(counters.failures) {
        collector.number(&FAILURES, &[label, ("cause", kind.name())], count);
    }
}
