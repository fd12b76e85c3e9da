//! What lies under the data directory: how large the disk is, and whether it is a flash card.
//!
//! What it is        facts for settings that the operator leaves to the broker.
//! What it is not    a measurement: a card that is quick when new is slow when worn.
//! Source            statvfs(3); the kernel's /sys/dev/block.

use std::io;
use std::path::{Path, PathBuf};

use super::blocking;
use super::flash::Flash;

/// Disks of at least this many bytes get [`SEGMENT_BYTES_LARGE`].
const LARGE_DISK_BYTES: u64 = 64_000_000_000;

/// Segments on a gateway's disk, in bytes: retention gives space back in small pieces.
const SEGMENT_BYTES_SMALL: u32 = 16 * 1024 * 1024;

/// Segments on a large disk, in bytes: closing one costs half a dozen flushes, which at a gigabyte
/// per second is a third of the time with the small size.
const SEGMENT_BYTES_LARGE: u32 = 128 * 1024 * 1024;

/// The device of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Device {
    /// Bytes of the whole file system.
    pub total_bytes: u64,
    /// An SD card, eMMC or a USB stick.
    pub is_card: bool,
}

impl Device {
    /// Looks at the file system of `directory`.
    ///
    /// # Errors
    /// What the system says.
    pub fn of(directory: &Path) -> io::Result<Self> {
        let (_free, total_bytes) = blocking::space(directory)?;
        let is_card = Flash::below(directory).is_some();
        Ok(Self {
            total_bytes,
            is_card,
        })
    }

    /// `log.segment.bytes` when the operator names none.
    pub fn segment_bytes(&self) -> u32 {
        if self.total_bytes < LARGE_DISK_BYTES {
            SEGMENT_BYTES_SMALL
        } else {
            SEGMENT_BYTES_LARGE
        }
    }
}

/// Place in /sys of the block device that `directory` lies on.
///
/// # Errors
/// What the system says; a file system may have no block device.
pub fn block_device(directory: &Path) -> io::Result<PathBuf> {
    let device = rustix::fs::stat(directory)?.st_dev;
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    std::fs::canonicalize(format!("/sys/dev/block/{major}:{minor}"))
}

#[cfg(test)]
mod tests {
    use super::Device;
    use crate::test_directory::TestDirectory;
    use std::path::Path;

    #[test]
    fn large_disks_have_large_segments() {
        let device = |total_bytes, is_card| Device {
            total_bytes,
            is_card,
        };
        let gateway = device(32_000_000_000, true);
        assert_eq!(gateway.segment_bytes(), 16 << 20);
        let server = device(2_000_000_000_000, false);
        assert_eq!(server.segment_bytes(), 128 << 20);
    }

    #[test]
    fn the_disk_of_a_directory_has_a_size() {
        let directory = TestDirectory::new("device");
        let device = Device::of(directory.path()).unwrap();
        assert!(device.total_bytes > 1_000_000, "{device:?}");
        assert!(Device::of(Path::new("/nowhere")).is_err());
    }
}
