//! The flash below the data directory, as a fact for the health checks and as metrics.

use daemon_node::shard::Process;
use daemon_runtime::io::flash::FlashKind;
use daemon_runtime::limits::FLASH_PAGE_BYTES;
use daemon_runtime::metrics::{Collector, Family, Kind};
use health::wear::{CYCLES, Card, Life, RAW_FLASH_CYCLES};

/// `None` on other disks. The kernel answers from its memory, so a hanging card does not block it.
pub(crate) fn card(process: &Process) -> Option<Card> {
    process.flash.as_ref().map(|flash| Card {
        kind: flash.kind.name().to_owned(),
        capacity_bytes: flash.capacity_bytes,
        cycles: if flash.kind == FlashKind::Raw {
            RAW_FLASH_CYCLES
        } else {
            CYCLES
        },
        page_bytes: FLASH_PAGE_BYTES,
        life_time: flash.life_time(),
        pre_eol_info: flash.pre_eol_info(),
    })
}

pub(crate) fn collect(Life { card, estimate }: &Life, collector: &mut Collector) {
    let (cycles, page_bytes) = (card.cycles.to_string(), card.page_bytes.to_string());
    collector.number(&CAPACITY, &[("kind", &card.kind)], card.capacity_bytes);
    if let Some(estimate) = estimate {
        let assumptions = [("cycles", &*cycles), ("page_bytes", &*page_bytes)];
        collector.number(&LIFE, &assumptions, estimate.life_seconds);
    }
    for (value, memory) in card.life_time.into_iter().flatten().zip(["a", "b"]) {
        collector.number(&LIFE_TIME, &[("type", memory)], value.into());
    }
    if let Some(value) = card.pre_eol_info {
        collector.number(&PRE_EOL_INFO, &[], value.into());
    }
}

static CAPACITY: Family = Family {
    name: "sluice_disk_flash_capacity_bytes",
    help: "Size of the SD card, eMMC or USB stick below the data directory.",
    kind: Kind::Gauge,
};
static LIFE: Family = Family {
    name: "sluice_disk_flash_life_seconds",
    help: "Estimated life of the flash at the rate of the last day; the labels are assumptions.",
    kind: Kind::Gauge,
};
static LIFE_TIME: Family = Family {
    name: "sluice_disk_emmc_life_time",
    help: "eMMC's own estimate by type of memory: 1 is up to 10 % used, 11 is over 100 %.",
    kind: Kind::Gauge,
};
static PRE_EOL_INFO: Family = Family {
    name: "sluice_disk_emmc_pre_eol_info",
    help: "State of eMMC's reserve blocks: 1 normal, 2 warning, 3 urgent.",
    kind: Kind::Gauge,
};
