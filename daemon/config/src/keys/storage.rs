//! Keys of what is stored: where, how and how much.

use std::time::Duration;

use super::Key;
use crate::PackMode;
use crate::key_types::values::{boolean, milliseconds, set, size, unless};
use crate::value::{expected, one_of, path};

/// More than any disk has, and little enough to be added to.
const DISK_BYTES_MAX: u64 = 1 << 60;

/// A size of which the largest stand for no bound.
fn disk_size(text: &str, least: u64) -> Result<u64, String> {
    size(text, least, u64::MAX).map(|bytes| bytes.min(DISK_BYTES_MAX))
}

/// In the order of the help.
#[rustfmt::skip]
pub(super) static KEYS: &[Key] = &[
    Key::new("data.dir", "./sluice-data", "DIR",
        "Directory for all data of the broker",
        |config, text| set(&mut config.data_dir, path(text))),
    Key::new("storage.direct.io", "true", "true|false",
        "Bypass the page cache (O_DIRECT) if the file system supports it. Writes do so only on \
         ext4, XFS and btrfs; otherwise they are flushed with fdatasync",
        |config, text| set(&mut config.storage_direct_io, boolean(text))),
    Key::new("storage.flash", "auto", "auto|on|off",
        "Reduce flash wear by gathering steady traffic for up to 100 ms before a flush; auto is on \
         for SD cards, eMMC and USB sticks",
        |config, text| {
            let parsed = unless("auto", text, boolean);
            set(
                &mut config.storage_flash,
                parsed.map_err(|_| expected("auto, on or off", text)),
            )
        }),
    Key::new("storage.commit.interval.ms", "auto", "DURATION",
        "Minimum interval between journal flushes, 0 to 1000 ms: a longer one reduces flash wear \
         and adds latency; auto follows the measured flush time",
        |config, text| {
            let parsed = unless("auto", text, |text| milliseconds(text, 0, 1000));
            let interval = parsed.map(|ms| ms.map(Duration::from_millis));
            set(&mut config.storage_commit_interval, interval)
        }),
    Key::new("storage.bytes.max", "off", "SIZE|auto|off",
        "Disk limit for all records; above it the oldest are deleted, whatever the retention of \
         their topics; auto is 75 % of the space that other programs leave",
        |config, text| {
            config.is_storage_bytes_max_auto = crate::value::is_word(text, "auto");
            let text = if config.is_storage_bytes_max_auto {
                "off"
            } else {
                text
            };
            let parsed = unless("off", text, |text| disk_size(text, 1 << 20));
            set(&mut config.storage_bytes_max, parsed)
        }),
    Key::new("storage.on.corruption", "continue", "continue|halt",
        "What to do about damage that no replica can repair: record the loss and continue, or halt \
         the log",
        |config, text| {
            let modes = [
                ("continue", storage_journal::options::OnCorruption::Continue),
                ("halt", storage_journal::options::OnCorruption::Halt),
            ];
            set(&mut config.storage_on_corruption, one_of(text, &modes))
        }),
    Key::new("storage.pack", "auto", "auto|always|off",
        "Compress closed segments; auto does so while records take half of storage.bytes.max or of \
         the disk",
        |config, text| {
            let modes = [
                ("auto", PackMode::Auto),
                ("always", PackMode::Always),
                ("off", PackMode::Off),
            ];
            set(&mut config.storage_pack, one_of(text, &modes))
        }),
    Key::new("storage.reserve.bytes", "auto", "SIZE",
        "Disk space to keep free; auto is 2 %, at least 64 MiB, at most a quarter of the disk",
        |config, text| {
            let parsed = unless("auto", text, |text| disk_size(text, 0));
            set(&mut config.storage_reserve_bytes, parsed)
        }),
    Key::new("storage.scrub.interval.ms", "604800000", "DURATION|off",
        "Interval in which all stored data is read once to detect corruption",
        |config, text| {
            let parsed = unless("off", text, |text| milliseconds(text, 1000, u64::MAX));
            let interval = parsed.map(|ms| ms.map(Duration::from_millis));
            set(&mut config.storage_scrub_interval, interval)
        }),
    Key::new("storage.discard", "false", "true|false",
        "For benchmarks only: acknowledge records and discard them",
        |config, text| set(&mut config.storage_discard, boolean(text))),
];
