//! Replaces a file so that a reader, even after a power cut, finds the old or the new content.
//!
//! The log engine replaces its files through `storage_segments::disk::Disk`, which the simulators
//! implement.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use crate::io::blocking::sync_directory;

/// Creates `temporary` with mode 0600, lets `write` fill it, and durably renames it to `path`.
/// Blocks.
///
/// # Errors
/// That of `write` or of the system, also if `temporary` exists: only the caller knows whether
/// another writer may be using it. No new temporary file remains.
pub fn replace<E: From<io::Error>>(
    path: &Path,
    temporary: &Path,
    write: impl FnOnce(&mut File) -> Result<(), E>,
) -> Result<(), E> {
    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(temporary)?;
    let renamed = write(&mut file).and_then(|()| {
        file.sync_all()?;
        Ok(fs::rename(temporary, path)?)
    });
    if renamed.is_err() {
        // The first error is the one to report.
        drop(fs::remove_file(temporary));
        return renamed;
    }
    // The parent of a bare file name is the empty path.
    Ok(sync_directory(&path.with_file_name("."))?)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::{self, ErrorKind, Write};

    use super::replace;
    use crate::test_directory::TestDirectory;

    #[test]
    fn a_failure_keeps_the_old_content_and_removes_only_its_own_temporary_file() {
        let directory = TestDirectory::new("replace");
        let path = directory.path().join("file");
        let temporary = directory.path().join("file.new");
        replace(&path, &temporary, |file| file.write_all(b"old")).unwrap();

        let failed: io::Result<()> = replace(&path, &temporary, |file| {
            file.write_all(b"ne")?;
            Err(ErrorKind::StorageFull.into())
        });
        assert_eq!(failed.unwrap_err().kind(), ErrorKind::StorageFull);
        assert!(!temporary.exists());

        fs::write(&temporary, "other").unwrap();
        replace(&path, &temporary, |file| file.write_all(b"new")).unwrap_err();
        assert_eq!(fs::read(&temporary).unwrap(), b"other");
        assert_eq!(fs::read(&path).unwrap(), b"old");
    }
}
