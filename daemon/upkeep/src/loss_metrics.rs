//! What the logs of a shard have lost to damage, in `/metrics`.

use daemon_node::shard_state::StorageView;
use daemon_runtime::metrics::{Collector, Family, Kind};

pub(crate) fn collect(engine: StorageView<'_>, collector: &mut Collector) {
    let losses = engine.losses();
    let counts = losses.iter().map(|one| one.count);
    collector.number(&LOST_OFFSETS, &[], counts.fold(0, u64::saturating_add));
    collector.number(&LOGS_WITH_LOSSES, &[], losses.len() as u64);
    collector.number(&REPAIRS, &[], engine.repair_count());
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
