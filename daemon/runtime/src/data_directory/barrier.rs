//! Changes the line of the format in the marker, so that older releases refuse the directory.
//!
//! Layout            docs/formats/data-directory.md

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use super::{
    Identity, MARKER, MARKER_COPY, marker_copy, read_marker, read_small_file, replace_file,
};
use crate::io::blocking::sync_directory;

/// Held during a change of the marker.
static CHANGING: Mutex<()> = Mutex::new(());

/// Makes sure that the marker durably has format 3 or 4, and the name that all markers have.
pub(super) fn update_format(root: &Path) -> io::Result<()> {
    change_marker(root, &|_| {})
}

/// Makes the marker name exactly these features of later releases than 0.8.0, durably. Blocks.
///
/// # Errors
/// The file system's.
pub fn set_required_features(root: &Path, names: &[String]) -> io::Result<()> {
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

pub(super) fn change_marker(root: &Path, edit: &dyn Fn(&mut Identity)) -> io::Result<()> {
    let _turn = CHANGING.lock().unwrap_or_else(PoisonError::into_inner);
    let old = read_marker(root)?.ok_or_else(|| io::Error::other("it is missing"))?;
    let mut identity =
        Identity::decode(&old).map_err(|why| io::Error::other(format!("it {why}")))?;
    edit(&mut identity);
    let new = identity.encode();
    if new == old {
        // The process that wrote it may have been killed before it had synced.
        return sync_marker(root);
    }
    replace_file(root, MARKER, &new)?;
    marker_copy::synchronise(root, &identity);
    Ok(())
}

fn sync_marker(root: &Path) -> io::Result<()> {
    File::open(root.join(MARKER))?.sync_all()?;
    sync_directory(root)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use crate::data_directory::DataDirectory;
    use crate::data_directory::identity::{checked_body, with_checksum};
    use crate::test_directory::TestDirectory;

    #[test]
    fn a_start_raises_format_1_and_keeps_the_identity() {
        let directory = TestDirectory::new("raised");
        let path = directory.path();
        let files = ["sluice.meta", "sluice.identity"].map(|name| path.join(name));
        let identity = DataDirectory::open(path, 1).unwrap().identity().clone();
        let raised = identity.encode();
        let old = checked_body(&raised)
            .unwrap()
            .replace("format=3+extended-rules", "format=1+held-topics");
        for file in &files {
            fs::write(file, with_checksum(&old)).unwrap();
        }
        let data = DataDirectory::open(path, 1).unwrap();
        assert_eq!(data.identity(), &identity);
        assert!(data.repaired_marker().is_none());
        for file in &files {
            assert_eq!(fs::read_to_string(file).unwrap(), raised);
        }
    }
}
