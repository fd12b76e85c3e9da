//! The types of file system that the broker treats differently, and how they differ.
//!
//! `cross/test disks` measures these properties at the device, under a real kernel.

use std::ops::Range;
use std::path::Path;

use super::mount::Mount;
use super::probe::has_journal;
use crate::machine::kernel_version;

// Values of `f_type`, see statfs(2).
const EXT_MAGIC: i128 = 0xEF53;
const XFS_MAGIC: i128 = 0x5846_5342;
const BTRFS_MAGIC: i128 = 0x9123_683E;
const OVERLAY_MAGIC: i128 = 0x794C_7630;

/// For each flush, btrfs writes two copies of two 16 KiB tree nodes, and its superblock.
const BTRFS_FLUSH_OVERHEAD_BYTES: u64 = 68 << 10;

/// The kernels in which `ext4_fsync_nojournal` returns early if the inode is clean.
const KERNELS_THAT_SKIP_FLUSHES: Range<(u32, u32)> = (5, 5)..(6, 5);

/// The type of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileSystem {
    /// ext2, which may have a driver of its own.
    Ext2,
    /// ext4 or ext3.
    Ext4,
    /// ext4 without a journal, under a kernel that then flushes the device only for a dirty inode.
    /// An overwrite leaves the inode clean if its timestamp is that of the previous write.
    Ext4SkippingFlushes,
    /// XFS.
    Xfs,
    /// btrfs.
    Btrfs,
    /// Any other known type, such as f2fs.
    Other,
    /// The type cannot be read, or an overlay hides it.
    Unknown,
}

impl FileSystem {
    /// The file system of an existing file or directory.
    pub fn of(path: &Path) -> Self {
        let Ok(figures) = rustix::fs::statfs(path) else {
            return Self::Unknown;
        };
        // The width and the sign of `f_type` depend on the target.
        match i128::from(figures.f_type) & i128::from(u32::MAX) {
            EXT_MAGIC if Mount::of(path).is_some_and(|mount| mount.kind == "ext2") => Self::Ext2,
            EXT_MAGIC if kernel_skips_flushes() && !has_journal(path) => Self::Ext4SkippingFlushes,
            EXT_MAGIC => Self::Ext4,
            XFS_MAGIC => Self::Xfs,
            BTRFS_MAGIC => Self::Btrfs,
            OVERLAY_MAGIC => Self::Unknown,
            _ => Self::Other,
        }
    }

    /// Whether writes must go through the page cache, with one flush of a file at a time.
    ///
    /// That holds wherever direct writes are not proven to flush the device. f2fs flushes only if a
    /// flag in the inode is set. An asynchronous direct write does not set it, and a concurrent
    /// flush clears it (`f2fs_do_sync_file`).
    pub const fn needs_conservative_writes(self) -> bool {
        !matches!(self, Self::Ext4 | Self::Xfs | Self::Btrfs)
    }

    /// Bytes of metadata that each flush writes, even after an overwrite.
    pub const fn flush_overhead_bytes(self) -> u64 {
        if matches!(self, Self::Btrfs) {
            BTRFS_FLUSH_OVERHEAD_BYTES
        } else {
            0
        }
    }
}

fn kernel_skips_flushes() -> bool {
    let version = kernel_version(&rustix::system::uname().release().to_string_lossy());
    version.is_some_and(|version| KERNELS_THAT_SKIP_FLUSHES.contains(&version))
}
