//! What the logs of a shard have lost to damage, in `/metrics`.

use std::ops::Range;

use runtime::metrics::{Collector, Family, Kind};

use crate::limits::REPORTED_RANGES_MAX;
use crate::partition::LogEngine;

pub(crate) fn collect(engine: &LogEngine, collector: &mut Collector) {
    let losses = engine.losses();
    let counts = losses.iter().map(|one| one.count);
    collector.number(&LOST_OFFSETS, &[], counts.fold(0, u64::saturating_add));
    collector.number(&LOGS_WITH_LOSSES, &[], losses.len() as u64);
    collector.number(&REPAIRS, &[], engine.repair_count());
}

/// The highest ranges, such as `...,60,100-120`.
pub(crate) fn describe(ranges: &[Range<i64>]) -> String {
    let skipped = ranges.len().saturating_sub(REPORTED_RANGES_MAX);
    let named = ranges
        .iter()
        .skip(skipped)
        .map(|range| match range.end - 1 {
            last if last == range.start => last.to_string(),
            last => format!("{}-{last}", range.start),
        });
    let earlier = (skipped > 0).then(|| "...".to_owned());
    earlier
        .into_iter()
        .chain(named)
        .collect::<Vec<_>>()
        .join(",")
}

static LOST_OFFSETS: Family = Family {
    name: "sluice_storage_lost_offsets",
    help: "Offsets of existing partitions that were lost to damage; kept across restarts.",
    kind: Kind::Gauge,
};
static LOGS_WITH_LOSSES: Family = Family {
    name: "sluice_storage_logs_with_losses",
    help: "Partitions that have lost offsets to damage.",
    kind: Kind::Gauge,
};
static REPAIRS: Family = Family {
    name: "sluice_storage_repairs_total",
    help: "Damaged files that were recovered locally, without the loss of a record.",
    kind: Kind::Counter,
};
