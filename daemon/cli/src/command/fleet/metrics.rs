//! The fleet as Prometheus metrics.

use runtime::metrics::{Collector, Family, Kind, prometheus};

use super::gateway::{Gateway, State};
use super::reader::Fleet;

/// The response to a scrape; `None` while the centre cannot be read, when every gateway would seem
/// to fall silent.
pub(super) fn render(fleet: Option<&Fleet>, now_ms: i64) -> String {
    let mut collector = Collector::new(None);
    collector.number(&CENTRE_UP, &[], u64::from(fleet.is_some()));
    if let Some(fleet) = fleet {
        let gateways = fleet.worst_first(now_ms);
        for state in State::ALL {
            let count = gateways.iter().filter(|one| one.state(now_ms) == state);
            let count = u64::try_from(count.count()).unwrap_or(u64::MAX);
            collector.number(&GATEWAYS, &[("state", state.name())], count);
        }
        collector.number(&SKIPPED, &[], fleet.skipped_records);
        for gateway in gateways {
            collect(&mut collector, gateway, now_ms);
        }
    }
    prometheus::render(&collector.into_samples())
}

fn collect(collector: &mut Collector, gateway: &Gateway, now_ms: i64) {
    let node = gateway.node.to_string();
    let (site, node) = (("site", gateway.site.as_str()), ("node", node.as_str()));
    collector.number(
        &INFO,
        &[site, node, ("version", gateway.version.as_str())],
        1,
    );
    let state: u64 = match gateway.state(now_ms) {
        State::Ok => 0,
        State::Warning => 1,
        State::Error => 2,
        State::Silent => 3,
    };
    for (family, value) in [
        (&STATE, Some(state)),
        (
            &LAST_SEEN,
            u64::try_from(gateway.seen_ms.div_euclid(1000)).ok(),
        ),
        (&LAG_RECORDS, gateway.lag_records),
        (&LAG_SECONDS, gateway.lag_seconds),
        (&MISSING, gateway.missing_records),
        (&MONTH, gateway.month_bytes),
        (&DISK, gateway.disk_bytes),
        (&DISK_FREE, gateway.disk_free_bytes),
        (&WRITTEN, gateway.written_bytes),
        (&FLASH_LIFE, gateway.flash_life_seconds()),
        (
            &CLOCK_ERROR,
            gateway.clock_offset_seconds.map(i64::unsigned_abs),
        ),
    ] {
        if let Some(value) = value {
            collector.number(family, &[site, node], value);
        }
    }
}

static CENTRE_UP: Family = Family {
    name: "sluice_fleet_centre_up",
    help: "1 while the exporter reads the status topic; otherwise it shows no gateways.",
    kind: Kind::Gauge,
};
static GATEWAYS: Family = Family {
    name: "sluice_fleet_gateways",
    help: "Gateways by state; each node of a cluster counts.",
    kind: Kind::Gauge,
};
static SKIPPED: Family = Family {
    name: "sluice_fleet_skipped_records_total",
    help: "Records of the status topic that are not status records.",
    kind: Kind::Counter,
};
static INFO: Family = Family {
    name: "sluice_fleet_gateway_info",
    help: "Always 1; the label gives the version of a gateway.",
    kind: Kind::Gauge,
};
static STATE: Family = Family {
    name: "sluice_fleet_gateway_state",
    help: "0 ok, 1 warning, 2 error, 3 silent.",
    kind: Kind::Gauge,
};
static LAST_SEEN: Family = Family {
    name: "sluice_fleet_last_seen_time_seconds",
    help: "Unix time at which the centre received the last status record.",
    kind: Kind::Gauge,
};
static LAG_RECORDS: Family = Family {
    name: "sluice_fleet_lag_records",
    help: "Records of a gateway that the centre does not have yet.",
    kind: Kind::Gauge,
};
static LAG_SECONDS: Family = Family {
    name: "sluice_fleet_lag_seconds",
    help: "Age of the oldest of the records that the centre does not have yet.",
    kind: Kind::Gauge,
};
static MISSING: Family = Family {
    name: "sluice_fleet_missing_records_total",
    help: "Records of a gateway that were lost before the centre had them safely.",
    kind: Kind::Counter,
};
static MONTH: Family = Family {
    name: "sluice_fleet_month_bytes",
    help: "Bytes on the link of a gateway in this month.",
    kind: Kind::Gauge,
};
static DISK: Family = Family {
    name: "sluice_fleet_disk_bytes",
    help: "Size of the file system of the data directory of a gateway.",
    kind: Kind::Gauge,
};
static DISK_FREE: Family = Family {
    name: "sluice_fleet_disk_free_bytes",
    help: "Free space of the file system of the data directory of a gateway.",
    kind: Kind::Gauge,
};
static WRITTEN: Family = Family {
    name: "sluice_fleet_disk_written_bytes_total",
    help: "Bytes that a gateway has written to its data directory.",
    kind: Kind::Counter,
};
static FLASH_LIFE: Family = Family {
    name: "sluice_fleet_flash_life_seconds",
    help: "Estimated life of the flash of a gateway.",
    kind: Kind::Gauge,
};
static CLOCK_ERROR: Family = Family {
    name: "sluice_fleet_clock_error_seconds",
    help: "Distance between the clocks of a gateway and of the centre.",
    kind: Kind::Gauge,
};
