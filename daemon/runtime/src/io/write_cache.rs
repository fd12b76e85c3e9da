//! The volatile write caches of the disks below a directory, and the kernel's count of flushes.
//!
//! Source: Linux, Documentation/block/stat.rst and Documentation/ABI/stable/sysfs-block.

use std::path::{Path, PathBuf};

use super::flash::{block_devices, entries, read};

/// Position of the completed flushes among the fields of `stat`, since Linux 5.5.
const FLUSHES_FIELD: usize = 15;

/// The caches of the disks that hold one file system.
#[derive(Debug)]
pub struct WriteCaches {
    /// Directories of whole disks in /sys.
    disks: Vec<PathBuf>,
}

impl WriteCaches {
    /// Finds the disks through partitions, LUKS, LVM and RAID.
    pub fn below(directory: &Path) -> Self {
        Self::of_devices(block_devices(directory))
    }

    fn of_devices(mut devices: Vec<PathBuf>) -> Self {
        let mut disks = Vec::new();
        while let Some(link) = devices.pop() {
            let mut device = link.canonicalize().unwrap_or(link);
            if device.join("partition").exists() {
                device.pop();
            }
            let lower_devices = entries(&device.join("slaves"));
            if lower_devices.is_empty() {
                disks.push(device);
            }
            devices.extend(lower_devices);
        }
        Self { disks }
    }

    /// Whether every disk reports that it has no volatile cache. The kernel then sends no flush.
    pub fn are_absent(&self) -> bool {
        let is_write_through =
            |disk: &PathBuf| read(disk, "queue/write_cache").as_deref() == Some("write through");
        !self.disks.is_empty() && self.disks.iter().all(is_write_through)
    }

    /// Whether a direct write may become durable without a flush, by Force Unit Access.
    pub(super) fn support_fua(&self) -> bool {
        let has_fua = |disk: &PathBuf| read(disk, "queue/fua").as_deref() == Some("1");
        self.disks.iter().any(has_fua)
    }

    /// Flushes since the boot; `None` unless the kernel counts them for every disk.
    pub(super) fn flush_count(&self) -> Option<u64> {
        if self.disks.is_empty() {
            return None;
        }
        self.disks.iter().map(|disk| flush_count(disk)).sum()
    }
}

fn flush_count(disk: &Path) -> Option<u64> {
    // Without request queues, as for NVMe multipath, the field is always 0.
    if !disk.join("mq").exists() || read(disk, "queue/write_cache")? != "write back" {
        return None;
    }
    let fields = read(disk, "stat")?;
    fields.split_whitespace().nth(FLUSHES_FIELD)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::WriteCaches;
    use crate::test_directory::TestDirectory;

    #[test]
    fn flushes_are_counted_at_the_disk_below_luks_and_are_never_guessed() {
        let sys = TestDirectory::new("write-cache");
        let path = |name: &str| sys.path().join(name);
        for name in ["sda/sda1/partition", "sda/queue", "sda/mq", "dm-0/slaves"] {
            fs::create_dir_all(path(name)).unwrap();
        }
        symlink(path("sda/sda1"), path("dm-0/slaves/sda1")).unwrap();
        let caches = WriteCaches::of_devices(vec![path("dm-0")]);
        for (cache, flush_fields, flush_count) in [
            ("write through", "0 0", None),
            ("write back", "", None),
            ("write back", "41 900", Some(41)),
        ] {
            fs::write(path("sda/queue/write_cache"), cache).unwrap();
            fs::write(path("sda/stat"), " 7 ".repeat(15) + flush_fields).unwrap();
            assert_eq!(caches.flush_count(), flush_count);
            assert_eq!(caches.are_absent(), cache == "write through");
        }
        fs::remove_dir(path("sda/mq")).unwrap();
        assert_eq!(caches.flush_count(), None);

        let hidden = WriteCaches::of_devices(Vec::new());
        assert_eq!(hidden.flush_count(), None);
        assert!(!hidden.are_absent());
    }
}
