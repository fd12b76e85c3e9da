//! Changes the format in the marker while the broker runs, so that older releases refuse the
//! directory.
//!
//! Layout            docs/formats/data-directory.md

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use tracing::info;

use super::{
    Identity, MARKER, MARKER_COPY, marker_copy, read_marker, read_small_file, replace_file,
};
use crate::io::blocking::{is_full, sync_directory};

/// Bytes that a device writes completely or not at all.
const SECTOR_BYTES: usize = 512;

/// Each shard and the main thread may change the marker.
static CHANGING: Mutex<()> = Mutex::new(());

/// Raises the marker of the directory at `root` to format 3 or 4, durably.
///
/// # Errors
/// The marker cannot be read or written; it then has the old format or the new one.
pub(crate) fn raise_format(root: &Path) -> io::Result<()> {
    if change_marker(root, &|identity| identity.is_format_raised = true)? {
        info!("raised the format of the data directory; release 0.1.0 can no longer open it");
    }
    Ok(())
}

/// Makes the marker name exactly these features, durably.
pub(super) fn set_required_features(root: &Path, names: &[String]) -> io::Result<()> {
    change_marker(root, &|identity| {
        identity.required_features = names.to_vec()
    })?;
    let _turn = CHANGING.lock().unwrap_or_else(PoisonError::into_inner);
    let copy = read_small_file(&root.join(MARKER_COPY)).ok().flatten();
    let copy = copy.and_then(|text| Identity::decode(&text).ok());
    if copy.is_some_and(|copy| copy.required_features != names) {
        // After damage to the marker, an older release would accept this outdated copy.
        marker_copy::remove(root)?;
        sync_directory(root)?;
    }
    Ok(())
}

/// Returns whether `edit` has changed anything.
fn change_marker(root: &Path, edit: &dyn Fn(&mut Identity)) -> io::Result<bool> {
    let _turn = CHANGING.lock().unwrap_or_else(PoisonError::into_inner);
    let old = read_marker(root)?.ok_or_else(|| io::Error::other("it is missing"))?;
    let mut identity =
        Identity::decode(&old).map_err(|why| io::Error::other(format!("it {why}")))?;
    let previous = identity.clone();
    edit(&mut identity);
    if identity == previous {
        return sync_marker(root).map(|()| false);
    }
    let new = identity.encode();
    let can_overwrite = new.len() == old.len() && new.len() <= SECTOR_BYTES;
    match replace_file(root, MARKER, &new) {
        Err(error) if is_full(&error) && can_overwrite => overwrite_marker(root, &new)?,
        other => other?,
    }
    marker_copy::synchronise(root, &identity);
    Ok(true)
}

/// Needs no new block or inode.
fn overwrite_marker(root: &Path, text: &str) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(root.join(MARKER))?;
    file.write_all_at(text.as_bytes(), 0)?;
    sync_marker(root)
}

pub(super) fn sync_marker(root: &Path) -> io::Result<()> {
    File::open(root.join(MARKER))?.sync_all()?;
    sync_directory(root)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{Identity, raise_format};
    use crate::data_directory::{DataDirectory, LockedDirectory, Owner};
    use crate::test_directory::TestDirectory;

    #[test]
    fn a_raised_directory_keeps_its_identity_and_stays_raised_in_a_cluster() {
        let directory = TestDirectory::new("raised");
        let path = directory.path();
        let marker = || fs::read_to_string(path.join("sluice.meta")).unwrap();
        let before = DataDirectory::open(path, 1).unwrap().identity().clone();
        for _ in 0..2 {
            raise_format(path).unwrap();
            assert!(marker().contains("\nformat=3\n"), "{}", marker());
        }
        let after = DataDirectory::open(path, 1).unwrap().identity().clone();
        let expected = Identity {
            is_format_raised: true,
            ..before
        };
        assert_eq!(after, expected);

        let locked = LockedDirectory::take(path, Owner::Member(None)).unwrap();
        drop(locked.open(after.into_founder("site")).unwrap());
        assert!(marker().contains("\nformat=4\n"), "{}", marker());
        let locked = LockedDirectory::take(path, Owner::Member(None)).unwrap();
        assert_eq!(locked.identity().unwrap().founder, Some(1));
    }
}
