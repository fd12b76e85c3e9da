//! `storage.bytes.max = "auto"`

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

use daemon_config::Config;
use daemon_runtime::io::mount;
use storage_segments::disk_budget::DeviceSpace;

/// The limit at the start; housekeeping adapts it to later changes of the free space.
pub(super) fn resolve(config: &Config) -> io::Result<Option<u64>> {
    if !config.is_storage_bytes_max_auto {
        return Ok(config.storage_bytes_max);
    }
    let space = mount::space(&config.data_dir, config.storage_reserve_bytes)?;
    Ok(Some(limit_bytes(&space, allocated_bytes(&config.data_dir))))
}

/// The broker's own files count as free, so that a restart finds the same limit. The remaining
/// quarter is for journals, compaction and the growth of other programs.
fn limit_bytes(space: &DeviceSpace, own_bytes: u64) -> u64 {
    let available = space
        .free_bytes
        .saturating_add(own_bytes)
        .saturating_sub(space.reserve_bytes());
    // A disk that is full for a moment must not leave the whole run without space for a backlog.
    (available.div_euclid(4) * 3).max(
        space
            .total_bytes
            .div_euclid(daemon_node_base::limits::AUTO_DISK_LIMIT_PARTS),
    )
}

fn allocated_bytes(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(found) if found.is_dir() => allocated_bytes(&entry.path()),
        found => found.map_or(0, |found| found.blocks() * 512),
    });
    sizes.sum()
}

#[cfg(test)]
mod tests {
    use super::{DeviceSpace, limit_bytes};

    #[test]
    fn the_limit_depends_on_other_programs_and_not_on_the_records() {
        let limit = |free_bytes, own_bytes| {
            let space = DeviceSpace {
                free_bytes,
                total_bytes: 8000,
                reserve: Some(100),
            };
            limit_bytes(&space, own_bytes)
        };
        assert_eq!([limit(4100, 0), limit(1100, 3000)], [3000, 3000]);
        assert_eq!([limit(2100, 0), limit(0, 10)], [1500, 800]);
    }
}
