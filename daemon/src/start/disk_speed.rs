//! `shards=auto` follows the measured disk, once the data directory is locked. A full disk keeps
//! its number of shards.
//!
//! Invariants        1. a measurement never takes shards from an existing directory: with fewer,
//!                      its partitions might not fit.
//!                   2. nothing is measured where the result cannot change the number of shards.

use std::path::Path;
use std::time::Duration;

use daemon_config::check::check_memory;
use daemon_config::{Config, memory};
use daemon_runtime::io::device::Device;
use daemon_runtime::io::probe;
use daemon_runtime::sys::process;
use rustix::fs::statvfs;
use tracing::{info, warn};

use super::prepare::Sizes;

/// A disk is slow if a durable write of 256 KiB takes this long. An SD card needs 15 to 30 ms,
/// a gateway's eMMC about 8 ms, and an SSD 1 or 2 ms.
const SLOW_WRITE_TIME: Duration = Duration::from_millis(4);

/// Free bytes and free inodes for each shard below which logs are not moved between shards. A new
/// shard needs a file of its journal, and a few small ones.
const SHARD_BYTES_MIN: u64 = 8 << 20;
const SHARD_INODES_MIN: u64 = 16;

/// How many shards the last start of a data directory had.
#[derive(Clone, Copy, Debug)]
enum Stored {
    Nothing,
    One,
    Several,
}

/// Replaces the number of shards that was chosen by the name of the device.
pub(super) fn revise_shards(config: &Config, root: &Path, device: Device, sizes: &mut Sizes) {
    let processors = process::allowed_processors().len();
    let most = memory::automatic_shards(sizes.memory_bytes, processors, false);
    if config.shards.is_some() || most == 1 {
        return;
    }
    let is_flash = config.storage_flash.unwrap_or(device.is_card);
    let stored = stored_shards(root);
    let is_slow = || assume_slow(stored, is_flash, most).or_else(|| measure(root));
    let has_one = has_one_shard(stored, device.is_card, is_slow);
    if is_flash && !has_one {
        warn!(
            "the data directory keeps its shards, and each flushes on its own; set shards = 1 to \
             reduce the wear of the flash"
        );
    }
    let shards = if has_one { 1 } else { most };
    // The configuration was checked only with the earlier number.
    if shards != sizes.shards && check_memory(config, sizes.memory_bytes, shards).is_ok() {
        sizes.shards = shards;
        super::tune_allocator_for(shards);
    }
}

/// Leaves a change of the number of shards to a later start if the disk has no space for it.
pub(super) fn keep_shards_if_full(config: &Config, root: &Path, sizes: &mut Sizes) {
    let stored = journal_count(root);
    // A change that has been decided must be completed.
    if stored == 0 || stored == sizes.shards || root.join("journal/redistribution").exists() {
        return;
    }
    let shards = u64::from(sizes.shards);
    let is_full = statvfs(root).is_ok_and(|disk| {
        disk.f_bavail.saturating_mul(disk.f_frsize) < SHARD_BYTES_MIN * shards
            || disk.f_files > 0 && disk.f_favail < SHARD_INODES_MIN * shards
    });
    if is_full && check_memory(config, sizes.memory_bytes, stored).is_ok() {
        warn!(
            shards = stored,
            "the disk is full, so the number of shards changes only at a start with free space"
        );
        sizes.shards = stored;
        super::tune_allocator_for(stored);
    }
}

/// Whether the disk counts as slow without a measurement. Flash does, because each shard has its
/// own flush budget. A new server's disk does not: network volumes take long for each write, but
/// perform many at once.
fn assume_slow(stored: Stored, is_flash: bool, shards_max: u16) -> Option<bool> {
    if is_flash {
        return Some(true);
    }
    let is_server = usize::from(shards_max) >= memory::SERVER_PROCESSORS_MIN;
    (is_server && matches!(stored, Stored::Nothing)).then_some(false)
}

/// `is_slow` measures the disk, and gives `None` if that fails.
fn has_one_shard(stored: Stored, is_card: bool, is_slow: impl FnOnce() -> Option<bool>) -> bool {
    match stored {
        Stored::Nothing => is_slow().unwrap_or(is_card),
        // Earlier releases gave every card one shard, and an upgrade does not change that.
        Stored::One => is_card || is_slow().unwrap_or(true),
        Stored::Several => false,
    }
}

fn stored_shards(root: &Path) -> Stored {
    match journal_count(root) {
        0 => Stored::Nothing,
        1 => Stored::One,
        _ => Stored::Several,
    }
}

fn journal_count(root: &Path) -> u16 {
    let has_journal = |shard: &u16| {
        let entries = root.join(format!("journal/shard-{shard:03}")).read_dir();
        let mut names = entries
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.file_name());
        names.any(|name| name == "checkpoint" || name.to_string_lossy().ends_with(".journal"))
    };
    (0..u16::MAX).find(|shard| !has_journal(shard)).unwrap_or(0)
}

fn measure(root: &Path) -> Option<bool> {
    let write_time = probe::time_durable_write(root, SLOW_WRITE_TIME)
        .inspect_err(|error| warn!(%error, "failed to measure the disk for shards=auto"))
        .ok()?;
    let is_slow = write_time >= SLOW_WRITE_TIME;
    if is_slow {
        let write_ms = write_time.as_millis();
        info!(write_ms, "the disk is slow, so shards=auto uses one shard");
    }
    Some(is_slow)
}

#[cfg(test)]
mod tests {
    use super::{Stored, assume_slow, has_one_shard};

    #[test]
    fn a_new_server_uses_its_cores_on_any_disk_but_flash() {
        assert_eq!(assume_slow(Stored::Nothing, false, 8), Some(false));
        assert_eq!(assume_slow(Stored::Nothing, true, 8), Some(true));
        assert_eq!(assume_slow(Stored::Nothing, false, 4), None);
        assert_eq!(assume_slow(Stored::One, false, 8), None);
    }

    #[test]
    fn the_measurement_decides_but_takes_no_shard_away() {
        for (stored, is_card, is_slow, expected) in [
            (Stored::Nothing, false, Some(true), true),
            (Stored::Nothing, true, Some(false), false),
            (Stored::Nothing, true, None, true),
            (Stored::Nothing, false, None, false),
            (Stored::One, false, Some(true), true),
            (Stored::One, false, Some(false), false),
            (Stored::One, true, Some(false), true),
            (Stored::One, false, None, true),
            (Stored::Several, true, Some(true), false),
        ] {
            let has_one = has_one_shard(stored, is_card, || is_slow);
            assert_eq!(has_one, expected, "{stored:?} {is_card} {is_slow:?}");
        }
    }
}
