//! The loss list in `/metrics`. Every node reports the whole site.

use std::collections::BTreeMap;
use std::rc::Rc;

use daemon_runtime::metrics::{Collector, Family, Kind};
use storage_policy::losses::Report;

use super::report;
use crate::shard::Shard;

pub(super) fn register(zero: &Rc<Shard>) {
    let weak = Rc::downgrade(zero);
    zero.register_collector(move |collector: &mut Collector| {
        if let Some(zero) = weak.upgrade() {
            collect(&report(&zero), collector);
        }
    });
}

fn collect(report: &Report, collector: &mut Collector) {
    let mut sums: BTreeMap<_, u64> = BTreeMap::new();
    for row in &report.losses {
        let labels = [
            ("reader_kind", row.reader_kind.name()),
            ("cause", row.cause.name()),
            ("certainty", row.certainty.name()),
        ];
        let sum = sums.entry(labels).or_default();
        *sum = sum.saturating_add(row.records);
    }
    for (labels, records) in sums {
        collector.number(&LOST_RECORDS, &labels, records);
    }
    let warnings = report.losses.iter().filter(|row| row.warning);
    collector.number(&RECENT_LOSSES, &[], warnings.count() as u64);
}

static LOST_RECORDS: Family = Family {
    name: "sluice_lost_records",
    help: "Offsets in the site's loss list, counted for each reader that missed them.",
    kind: Kind::Gauge,
};
static RECENT_LOSSES: Family = Family {
    name: "sluice_recent_losses",
    help: "Entries of the site's loss list that the verdict warns of: for 7 days of uptime each.",
    kind: Kind::Gauge,
};
