//! `sluice.progress`: how far a member has come, and whether its files are the ones that it wrote.
//!
//! Invariant         the second copy stands in for a lost file only if it is the one that this node
//!                   wrote. It then holds the same evidence against an older directory.
//! Layout            docs/formats/data-directory.md

use std::fs::{self, File};
use std::io;
use std::path::Path;

use thiserror::Error;
use tracing::warn;
use uuid::Uuid;

use super::file_identity::FileIdentity;
use super::identity::{checked_body, with_checksum};
use super::set_aside::ignore_missing;
use super::{PROGRESS, PROGRESS_COPY, read_small_file, replace_file_with};
use crate::io::blocking::sync_directory;
use crate::io::mount::Mount;

/// How far a member has come. Both numbers only rise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Starts as a member of the cluster; stored before the catalog records them.
    pub starts: u64,
    /// The controller's log is committed up to this offset, exclusive.
    pub controller_offset: i64,
    /// The operator has made this node a cluster of its own, and that is not complete.
    pub is_recovering: bool,
    /// That of the marker. Older releases do not store it.
    pub incarnation: Option<Uuid>,
    /// A copy stays one until the cluster has accepted it.
    pub origin: Origin,
    /// Release 0.7.0 or an older one ran last, and this one has not reached a majority since.
    pub is_upgrading: bool,
}

/// Where the files of a data directory come from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Origin {
    /// Nothing shows that the node did not write them itself.
    #[default]
    Original,
    /// They were copied or restored.
    Copy,
    /// The same, and the node has committed something since.
    UsedCopy,
}

/// Why the file gives no progress.
#[derive(Debug, Error)]
pub(super) enum ProgressFault {
    #[error("{PROGRESS} is missing")]
    Missing,
    #[error("{PROGRESS} is corrupt")]
    Corrupt,
    #[error("{PROGRESS} cannot be read: {0}")]
    Unreadable(#[from] io::Error),
    #[error("{PROGRESS} has a newer format; use the version that wrote it")]
    Newer,
}

impl Progress {
    /// Reads the file under `root`, or else its second copy; `None` if both are lost.
    pub fn load(root: &Path) -> Option<Self> {
        Self::read(root).ok()
    }

    pub(super) fn read(root: &Path) -> Result<Self, ProgressFault> {
        Self::read_file(root, PROGRESS).or_else(|fault| {
            let copy = Self::read_file(root, PROGRESS_COPY).ok();
            // Deleting the file in a copied directory is how an operator moves a member. An older
            // release may have completed a recovery without changing the second copy.
            let is_usable = |copy: &Self| copy.origin == Origin::Original && !copy.is_recovering;
            let is_lost = !matches!(fault, ProgressFault::Newer);
            copy.filter(|copy| is_lost && is_usable(copy)).ok_or(fault)
        })
    }

    fn read_file(root: &Path, name: &str) -> Result<Self, ProgressFault> {
        let path = root.join(name);
        let text = read_small_file(&path)?.ok_or(ProgressFault::Missing)?;
        let (mut progress, written) = Self::decode(&text)?;
        let identities = written.zip(FileIdentity::of(&File::open(path)?));
        if progress.origin == Origin::Original
            && let Some((written, found)) = identities.filter(|(one, other)| one != other)
            && Mount::of(root).is_some_and(|mount| written.differs(found, &mount.kind))
        {
            progress.origin = Origin::Copy;
        }
        Ok(progress)
    }

    /// Replaces the file under `root` and its second copy, durably.
    ///
    /// # Errors
    /// What the system says; either file may have the old content.
    pub fn store(self, root: &Path) -> io::Result<()> {
        self.store_file(root, PROGRESS)?;
        self.store_copy(root)
    }

    /// Writes the second copy, or else removes it: an outdated one shows an older directory.
    fn store_copy(self, root: &Path) -> io::Result<()> {
        self.store_file(root, PROGRESS_COPY).or_else(|_| {
            ignore_missing(fs::remove_file(root.join(PROGRESS_COPY)))?;
            sync_directory(root)
        })
    }

    fn store_file(self, root: &Path, name: &str) -> io::Result<()> {
        let text = |file: &File| self.encode(FileIdentity::of(file)).into_bytes();
        replace_file_with(root, name, &text)
    }

    /// Restores the file from its second copy, or updates that. What fails is left to the next
    /// write.
    pub(super) fn synchronise(root: &Path) {
        let Some(progress) = Self::load(root) else {
            return;
        };
        let copy = Self::read_file(root, PROGRESS_COPY).ok();
        let written = match Self::read_file(root, PROGRESS) {
            Ok(_) if copy == Some(progress) => Ok(()),
            Ok(_) if progress.origin == Origin::Original => progress.store_copy(root),
            Ok(_) => ignore_missing(fs::remove_file(root.join(PROGRESS_COPY))),
            Err(fault) => {
                warn!("{fault}; it is restored from its second copy");
                progress.store_file(root, PROGRESS)
            }
        };
        if let Err(error) = written {
            warn!(%error, "failed to make {PROGRESS} and its second copy equal");
        }
    }

    /// Older releases read the first three lines by their positions, and ignore the others.
    fn encode(self, file: Option<FileIdentity>) -> String {
        let lines = [
            Some(format!("starts={}\n", self.starts)),
            Some(format!("controller.offset={}\n", self.controller_offset)),
            self.is_recovering.then(|| "recovering=true\n".to_owned()),
            self.incarnation.map(|one| format!("incarnation={one}\n")),
            file.map(|file| format!("file={file}\n")),
            (self.origin != Origin::Original).then(|| "copied=true\n".to_owned()),
            (!self.is_upgrading).then(|| "upgraded=true\n".to_owned()),
        ];
        with_checksum(&lines.into_iter().flatten().collect::<String>())
    }

    fn decode(text: &str) -> Result<(Self, Option<FileIdentity>), ProgressFault> {
        if text.lines().any(|line| line.starts_with("format=")) {
            return Err(ProgressFault::Newer);
        }
        let body = checked_body(text).map_err(|_| ProgressFault::Corrupt)?;
        let field = |name: &str| body.lines().find_map(|line| line.strip_prefix(name));
        let starts = field("starts=").and_then(|text| text.parse().ok());
        let offset = field("controller.offset=").and_then(|text| text.parse().ok());
        // The checksum shows that some release has written it like this.
        let (starts, controller_offset) = starts.zip(offset).ok_or(ProgressFault::Newer)?;
        let progress = Self {
            starts,
            controller_offset,
            is_recovering: field("recovering=") == Some("true"),
            incarnation: field("incarnation=").and_then(|text| text.parse().ok()),
            origin: field("copied=").map_or(Origin::Original, |_| Origin::UsedCopy),
            is_upgrading: field("upgraded=").is_none(),
        };
        Ok((progress, field("file=").and_then(FileIdentity::parse)))
    }
}

#[cfg(test)]
mod tests {
    use super::{FileIdentity, Origin, Progress, ProgressFault, Uuid, with_checksum};
    use crate::test_directory::TestDirectory;

    const PROGRESS: Progress = Progress {
        starts: 3,
        controller_offset: 17,
        is_recovering: true,
        incarnation: Some(Uuid::from_u128(9)),
        origin: Origin::Original,
        is_upgrading: false,
    };

    #[test]
    fn progress_is_stored_and_a_renamed_directory_is_no_copy() {
        let directory = TestDirectory::new("progress");
        let (root, renamed) = (directory.path().join("a"), directory.path().join("b"));
        std::fs::create_dir(&root).unwrap();
        assert!(matches!(Progress::read(&root), Err(ProgressFault::Missing)));
        PROGRESS.store(&root).unwrap();
        std::fs::rename(&root, &renamed).unwrap();
        assert_eq!(Progress::load(&renamed), Some(PROGRESS));
    }

    #[test]
    fn the_documented_lines_are_written_and_both_minor_formats_are_read() {
        let (origin, file) = (Origin::UsedCopy, FileIdentity::parse("12 34"));
        let copy = Progress { origin, ..PROGRESS };
        let old = "starts=3\ncontroller.offset=17\nrecovering=true\n";
        let added = "incarnation=00000000-0000-0000-0000-000000000009\nfile=12 34\ncopied=true\n";
        let text = with_checksum(&format!("{old}{added}upgraded=true\n"));
        assert_eq!(copy.encode(file), text);
        assert_eq!(Progress::decode(&text).unwrap(), (copy, file));
        let (progress, file) = Progress::decode(&with_checksum(old)).unwrap();
        assert_eq!(
            (progress.starts, progress.incarnation, file),
            (3, None, None)
        );
        assert!(progress.is_upgrading);
    }

    #[test]
    fn every_flipped_bit_is_corruption_and_a_newer_format_is_not() {
        let sound = PROGRESS.encode(FileIdentity::parse("12 34"));
        for bit in 0..sound.len() * 8 {
            let mut bytes = sound.clone().into_bytes();
            bytes[bit >> 3] ^= 1 << (bit & 7);
            let decoded = Progress::decode(&String::from_utf8_lossy(&bytes));
            assert!(matches!(decoded, Err(ProgressFault::Corrupt)), "bit {bit}");
        }
        for newer in ["format=3\nsha256=00\n", &with_checksum("boots=3\n")] {
            assert!(matches!(Progress::decode(newer), Err(ProgressFault::Newer)));
        }
    }
}
