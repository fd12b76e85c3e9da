//! The file with the passwords of MQTT clients.
//!
//! What it is        reading it, and when it was changed.
//! What it is not    the form of its lines: that is `mqtt::password`.
//! Invariants        1. a file that others than its owner and group can read is refused.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use mqtt::password::Passwords;

use crate::limits::PASSWORD_FILE_BYTES_MAX;
use crate::text_file;

/// Tells two states of a file apart: device, inode, length, and the time in ns of the last change
/// of its content, mode or owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp(u64, u64, u64, i128);

impl Stamp {
    fn of(metadata: &Metadata) -> Self {
        let ns = i128::from(metadata.ctime()) * 1_000_000_000 + i128::from(metadata.ctime_nsec());
        Self(metadata.dev(), metadata.ino(), metadata.len(), ns)
    }
}

/// The state of the file now; `None` when it cannot be looked at.
pub fn stamp(path: &Path) -> Option<Stamp> {
    if let Some(bytes) = text_file::renewed(path) {
        let checksum = crc32c::crc32c(&bytes);
        return Some(Stamp(0, 0, bytes.len() as u64, checksum.into()));
    }
    fs::metadata(path).ok().map(|metadata| Stamp::of(&metadata))
}

/// Reads the file.
///
/// # Errors
/// One line for the operator, which continues "mqtt.password.file: ".
pub fn read(path: &Path) -> Result<(Passwords, Stamp), String> {
    let refused = |reason: String| format!("{}: {reason}", path.display());
    // Taken first, so that a change during the read is noticed later.
    let before = stamp(path).unwrap_or(Stamp(0, 0, 0, 0));
    let bytes = text_file::read_in_force(path, text_file::open_secret, PASSWORD_FILE_BYTES_MAX);
    let text = text_file::decode(&bytes.map_err(refused)?).map_err(refused)?;
    let passwords = Passwords::parse(&text).map_err(|error| refused(error.to_string()))?;
    Ok((passwords, before))
}

/// The entries that are intact in a file which [`read`] refuses; none if it is unreadable or
/// insecure.
pub fn read_intact(path: &Path) -> Passwords {
    let bytes = text_file::read_in_force(path, text_file::open_secret, PASSWORD_FILE_BYTES_MAX);
    Passwords::parse_intact(&text_file::decode_lossy(&bytes.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use crate::test_directory::TestDirectory;

    use super::{read, stamp};

    #[test]
    fn a_file_is_read_for_its_owner_alone_and_its_changes_are_seen() {
        let directory = TestDirectory::new("passwords");
        let path = directory.path().join("passwords");
        assert!(read(&path).unwrap_err().contains("passwords: No such file"));
        let line = mqtt::password::entry("sensor", b"x", &[1; 16], 1).unwrap();
        fs::write(&path, format!("{line}\n")).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        assert!(read(&path).unwrap_err().contains("chmod o= "));
        fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        let (passwords, before) = read(&path).unwrap();
        assert_eq!(passwords.count(), 1);
        assert_eq!(stamp(&path), Some(before));
        fs::write(&path, format!("{line}\nnobody\n")).unwrap();
        assert_ne!(stamp(&path), Some(before));
        assert!(read(&path).unwrap_err().contains("passwords: line 2: "));
    }
}
