//! Keys of what is stored: where, how and how much.

use std::time::Duration;

use super::Key;
use super::values::{boolean, milliseconds, set, size, unless};
use crate::PackMode;
use crate::value::{expected, one_of, path};

/// More than any disk has, and little enough to be added to.
const DISK_BYTES_MAX: u64 = 1 << 60;

/// A size of which the largest stand for no bound.
fn disk_size(text: &str, least: u64) -> Result<u64, String> {
    size(text, least, u64::MAX).map(|bytes| bytes.min(DISK_BYTES_MAX))
}

/// In the order of the help.
pub(super) static KEYS: &[Key] = &[
    Key {
        name: "data.dir",
        flag: None,
        default: "./sluice-data",
        value: "DIR",
        help: "Directory for all data of the broker",
        apply: |config, text| set(&mut config.data_dir, path(text)),
    },
    Key {
        name: "storage.direct.io",
        flag: None,
        default: "true",
        value: "true|false",
        help: "Bypass the page cache (O_DIRECT) if the file system supports it; otherwise every \
               write is flushed with fdatasync",
        apply: |config, text| set(&mut config.storage_direct_io, boolean(text)),
    },
    Key {
        name: "storage.flash",
        flag: None,
        default: "auto",
        value: "auto|on|off",
        help: "Reduce flash wear by gathering steady traffic for up to 100 ms before a flush; auto \
               is on for SD cards, eMMC and USB sticks",
        apply: |config, text| {
            let parsed = unless("auto", text, boolean);
            set(
                &mut config.storage_flash,
                parsed.map_err(|_| expected("auto, on or off", text)),
            )
        },
    },
    Key {
        name: "storage.commit.interval.ms",
        flag: None,
        default: "auto",
        value: "DURATION",
        help: "Minimum interval between journal flushes, 0 to 1000 ms: a longer one reduces \
               flash wear and adds latency; auto follows the measured flush time",
        apply: |config, text| {
            let parsed = unless("auto", text, |text| milliseconds(text, 0, 1000));
            let interval = parsed.map(|ms| ms.map(Duration::from_millis));
            set(&mut config.storage_commit_interval, interval)
        },
    },
    Key {
        name: "storage.bytes.max",
        flag: None,
        default: "off",
        value: "SIZE|auto|off",
        help: "Disk limit for all records; above it the oldest are deleted, whatever the \
               retention of their topics; auto is 75 % of the space that other programs leave at \
               the start",
        apply: |config, text| {
            config.is_storage_bytes_max_auto = crate::value::is_word(text, "auto");
            let text = if config.is_storage_bytes_max_auto {
                "off"
            } else {
                text
            };
            let parsed = unless("off", text, |text| disk_size(text, 1 << 20));
            set(&mut config.storage_bytes_max, parsed)
        },
    },
    Key {
        name: "storage.on.corruption",
        flag: None,
        default: "continue",
        value: "continue|halt",
        help: "What to do about damage that no replica can repair: record the loss and continue, \
               or halt the log",
        apply: |config, text| {
            let modes = [
                ("continue", runtime::OnCorruption::Continue),
                ("halt", runtime::OnCorruption::Halt),
            ];
            set(&mut config.storage_on_corruption, one_of(text, &modes))
        },
    },
    Key {
        name: "storage.pack",
        flag: None,
        default: "auto",
        value: "auto|always|off",
        help: "Compress closed segments; auto does so while records take half of \
               storage.bytes.max or of the disk. The first one ends rollback to 0.1.0",
        apply: |config, text| {
            let modes = [
                ("auto", PackMode::Auto),
                ("always", PackMode::Always),
                ("off", PackMode::Off),
            ];
            set(&mut config.storage_pack, one_of(text, &modes))
        },
    },
    Key {
        name: "storage.reserve.bytes",
        flag: None,
        default: "auto",
        value: "SIZE",
        help: "Disk space to keep free; auto is 2 %, at least 64 MiB, at most a quarter of the \
               disk",
        apply: |config, text| {
            let parsed = unless("auto", text, |text| disk_size(text, 0));
            set(&mut config.storage_reserve_bytes, parsed)
        },
    },
    Key {
        name: "storage.scrub.interval.ms",
        flag: None,
        default: "604800000",
        value: "DURATION|off",
        help: "Interval in which all stored data is read once to detect corruption",
        apply: |config, text| {
            let parsed = unless("off", text, |text| milliseconds(text, 1000, u64::MAX));
            let interval = parsed.map(|ms| ms.map(Duration::from_millis));
            set(&mut config.storage_scrub_interval, interval)
        },
    },
    Key {
        name: "storage.discard",
        flag: None,
        default: "false",
        value: "true|false",
        help: "For benchmarks only: acknowledge records and discard them",
        apply: |config, text| set(&mut config.storage_discard, boolean(text)),
    },
];
