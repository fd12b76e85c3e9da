//! The fleet as Prometheus metrics.

use std::sync::Arc;

use daemon_runtime::metrics::{Collector, Family, Kind, prometheus};
use fleet_status::{Gateway, Observation, State};

/// The value of a metric for one gateway.
type Measure = fn(&Gateway, &Observation) -> Option<u64>;

/// The metrics with the labels `site` and `node`.
static OF_GATEWAYS: [(&Family, Measure); 11] = [
    (&STATE, |gateway, observation| {
        state_number(gateway.state(observation))
    }),
    (&LAST_SEEN, |gateway, _| {
        u64::try_from(gateway.seen_ms.div_euclid(1000)).ok()
    }),
    (&LAG_RECORDS, |gateway, _| gateway.lag_records),
    (&LAG_SECONDS, |gateway, _| gateway.lag_seconds),
    (&MISSING, |gateway, _| gateway.missing_records),
    (&MONTH, |gateway, _| gateway.month_bytes),
    (&DISK, |gateway, _| gateway.disk_bytes),
    (&DISK_FREE, |gateway, _| gateway.disk_free_bytes),
    (&WRITTEN, |gateway, _| gateway.written_bytes),
    (&FLASH_LIFE, |gateway, _| gateway.flash_life_seconds()),
    (&CLOCK_ERROR, |gateway, _| {
        gateway.clock_offset_seconds.map(i64::unsigned_abs)
    }),
];

/// The response to a scrape while the centre cannot be read, when every gateway would seem to fall
/// silent.
pub(super) fn render_outage() -> String {
    text_of(|collector| collector.number(&CENTRE_UP, &[], 0))
}

/// The response to a scrape. Samples take several times the memory of their text, so only those of
/// one metric exist at a time.
pub(super) fn render(
    gateways: &[Arc<Gateway>],
    skipped_records: u64,
    observation: &Observation,
) -> String {
    let mut text = text_of(|collector| {
        collector.number(&CENTRE_UP, &[], 1);
        collector.number(&SKIPPED, &[], skipped_records);
        for state in State::ALL {
            let in_state = gateways
                .iter()
                .filter(|gateway| gateway.state(observation) == state);
            collector.number(
                &GATEWAYS,
                &[("state", state.name())],
                in_state.count() as u64,
            );
        }
        for gateway in gateways {
            let node = gateway.node.to_string();
            let labels = [
                ("site", gateway.site.as_str()),
                ("node", &node),
                ("version", &gateway.version),
            ];
            collector.number(&INFO, &labels, 1);
        }
    });
    for (family, measure) in OF_GATEWAYS {
        text += &text_of(|collector| {
            for gateway in gateways {
                if let Some(value) = measure(gateway, observation) {
                    let node = gateway.node.to_string();
                    collector.number(family, &[("site", &gateway.site), ("node", &node)], value);
                }
            }
        });
    }
    text
}

fn text_of(collect: impl FnOnce(&mut Collector)) -> String {
    let mut collector = Collector::new(None);
    collect(&mut collector);
    prometheus::render(&collector.into_samples())
}

const fn state_number(state: State) -> Option<u64> {
    match state {
        State::Unknown => None,
        State::Ok => Some(0),
        State::Warning => Some(1),
        State::Error => Some(2),
        State::Silent => Some(3),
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
    help: "0 ok, 1 warning, 2 error, 3 silent; missing while the state is unknown.",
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
