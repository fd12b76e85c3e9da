//! Tells a file from a copy of it, by the inode number and the birth time.
//!
//! What it is not    able to tell a copy of a whole disk, which keeps both.
//! Invariant         only values that the file system keeps across a reboot or a power cut count.

use std::fmt;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{AtFlags, StatxFlags, statx};

use crate::io::mount::Mount;

/// File systems that store inode numbers. FAT, FUSE and network file systems may invent them.
const STABLE_INODES: [&str; 10] = [
    "btrfs", "ext2", "ext3", "ext4", "f2fs", "jffs2", "tmpfs", "ubifs", "xfs", "zfs",
];

/// File systems whose birth times are compared too. They may give a copy the inode number of the
/// file that it replaces.
const STABLE_BIRTH_TIMES: [&str; 4] = ["ext4", "overlay", "tmpfs", "xfs"];

/// What no copy of a file shares with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileIdentity {
    inode: u64,
    /// Since 1970; 0 if the file system has none.
    birth_ns: i128,
}

impl FileIdentity {
    pub(super) fn of(file: &File) -> Option<Self> {
        let status = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::BTIME).ok();
        let status = status.filter(|status| status.stx_mask & StatxFlags::BTIME.bits() != 0);
        let birth_ns = status.map_or(0, |status| {
            let time = status.stx_btime;
            i128::from(time.tv_sec) * 1_000_000_000 + i128::from(time.tv_nsec)
        });
        let inode = file.metadata().ok()?.ino();
        Some(Self { inode, birth_ns })
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let (inode, birth_ns) = text.split_once(' ')?;
        Some(Self {
            inode: inode.parse().ok()?,
            birth_ns: birth_ns.parse().ok()?,
        })
    }

    /// Whether the two are certainly different files, on a file system of this type.
    pub(super) fn differs(self, other: Self, file_system: &str) -> bool {
        let has_birth_times = self.birth_ns != 0 && other.birth_ns != 0;
        let by_inode = STABLE_INODES.contains(&file_system) && self.inode != other.inode;
        let by_birth = STABLE_BIRTH_TIMES.contains(&file_system) && self.birth_ns != other.birth_ns;
        by_inode || has_birth_times && by_birth
    }
}

/// The inode number and the birth time of an open data directory's lock file, which is never
/// replaced. Each is 0 unless the file system keeps it stable.
pub fn directory_id(root: &Path) -> [u64; 2] {
    let lock = File::open(root.join(super::LOCK)).ok();
    let Some((identity, mount)) = lock
        .as_ref()
        .and_then(FileIdentity::of)
        .zip(Mount::of(root))
    else {
        return [0; 2];
    };
    let if_stable = |kinds: &[&str], value| {
        if kinds.contains(&mount.kind.as_str()) {
            value
        } else {
            0
        }
    };
    let birth_ns = u64::try_from(identity.birth_ns).unwrap_or(0);
    [
        if_stable(&STABLE_INODES, identity.inode),
        if_stable(&STABLE_BIRTH_TIMES, birth_ns),
    ]
}

impl fmt::Display for FileIdentity {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.inode, self.birth_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::FileIdentity;

    #[test]
    fn only_what_the_file_system_keeps_stable_counts() {
        let stored = FileIdentity::parse("7 100").unwrap();
        for (found, file_system, differs) in [
            ("7 100", "ext4", false),
            ("8 100", "ext4", true),
            ("7 101", "ext4", true),
            ("7 0", "ext4", false),
            ("7 101", "btrfs", false),
            ("8 100", "overlay", false),
            ("8 101", "vfat", false),
            ("8 101", "fuse.sshfs", false),
        ] {
            let found = FileIdentity::parse(found).unwrap();
            assert_eq!(
                stored.differs(found, file_system),
                differs,
                "{found} {file_system}"
            );
        }
    }
}
