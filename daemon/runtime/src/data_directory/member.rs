//! The small files of a cluster's member: `sluice.joining`, `sluice.refused` and `sluice.outdated`.
//!
//! Layout            docs/formats/data-directory.md

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use uuid::Uuid;

use super::progress::ProgressFault;
use super::set_aside::ignore_missing;
use super::{
    DataDirectoryError, Identity, JOINING, JOURNALS, MARKER, NO_ROLLBACK, OUTDATED, PROGRESS,
    Progress, REFUSED, is_present, read_small_file, replace_file,
};
use crate::io::blocking::sync_directory;

/// The reason with which release 0.8.0 has rejected a node of a release before 0.7.0, and which
/// that node has stored in `sluice.refused`.
const OLD_RELEASE_REFUSAL: &str =
    "this release is too old for its cluster; install the release that the other nodes run";

/// Refuses a directory whose marker is acceptable and whose other files are not.
pub(super) fn check(
    path: &Path,
    root: &Path,
    identity: Option<&Identity>,
    progress: &Result<Progress, ProgressFault>,
) -> Result<(), DataDirectoryError> {
    let is_single = identity.is_some_and(|identity| identity.founder.is_none());
    let reason = if let Err(fault @ ProgressFault::Newer) = progress {
        fault.to_string()
    } else if is_single && is_present(&root.join(PROGRESS)) {
        format!(
            "{MARKER} is a single node's, but {PROGRESS} shows that the directory has been in a \
             cluster; start it with --seeds"
        )
    } else if is_present(&root.join(REFUSED)) && !is_old_refusal(root) {
        let reason = read_small_file(&root.join(REFUSED)).ok().flatten();
        let reason = reason.unwrap_or_default();
        let reason = reason.lines().next().unwrap_or("its cluster refused it");
        format!("{reason} (recorded in {REFUSED}; delete that file to have it checked again)")
    } else {
        return Ok(());
    };
    let path = path.to_owned();
    Err(DataDirectoryError::Member { path, reason })
}

/// Whether `sluice.refused` is meant only for old releases. Releases up to 0.7.0 also used it as a
/// guard against a rollback, beside `sluice.no-rollback`.
fn is_old_refusal(root: &Path) -> bool {
    let reason = read_small_file(&root.join(REFUSED)).ok().flatten();
    reason.is_some_and(|reason| reason.trim_end() == OLD_RELEASE_REFUSAL)
        || is_present(&root.join(NO_ROLLBACK))
}

/// Removes a refusal that is meant only for old releases.
pub(super) fn remove_old_refusal(root: &Path) -> io::Result<()> {
    if !is_old_refusal(root) {
        return Ok(());
    }
    ignore_missing(fs::remove_file(root.join(REFUSED)))?;
    // On its own, it would stop every later start.
    sync_directory(root)?;
    ignore_missing(fs::remove_file(root.join(NO_ROLLBACK)))
}

/// Makes every later start on the directory at `root` fail with this reason.
///
/// # Errors
/// What the system says.
pub fn mark_refused(root: &Path, reason: &str) -> io::Result<()> {
    ignore_missing(fs::remove_file(root.join(NO_ROLLBACK)))?;
    replace_file(root, REFUSED, format!("{reason}\n"))
}

/// Takes [`mark_refused`] back.
///
/// # Errors
/// What the system says.
pub fn clear_refused(root: &Path) -> io::Result<()> {
    fs::remove_file(root.join(REFUSED))?;
    sync_directory(root)
}

/// Makes every later start rebuild the directory at `root`, for this reason.
///
/// # Errors
/// What the system says.
pub fn mark_outdated(root: &Path, reason: &str) -> io::Result<()> {
    replace_file(root, OUTDATED, format!("{reason}\n"))
}

/// The incarnation under which an empty directory asks for admission. It is stored first, so that a
/// request that is repeated after a crash does not admit a second node. The address is mixed in, so
/// that copies of the file on other machines become different nodes.
pub(super) fn joining_incarnation(root: &Path, address: &str) -> io::Result<Uuid> {
    let stored = read_small_file(&root.join(JOINING)).ok().flatten();
    let random = match stored.and_then(|text| text.trim_end().parse::<Uuid>().ok()) {
        Some(random) => random,
        None => {
            let random = Uuid::new_v4();
            replace_file(root, JOINING, format!("{random}\n"))?;
            random
        }
    };
    let address = u128::from(crc32c::crc32c(address.as_bytes()));
    Ok(Uuid::from_u128(random.as_u128() ^ address))
}

/// Whether a directory that has a marker was interrupted right after it got that.
pub(super) fn is_first_start(root: &Path) -> bool {
    let has = |name: &str| is_present(&root.join(name));
    has(JOINING) && !has(PROGRESS) && !has(JOURNALS)
}

/// Removes the file once the marker exists.
pub(super) fn end_joining(root: &Path) -> io::Result<()> {
    let file = root.join(JOINING);
    // Checked first, so that a start on a single node changes nothing here.
    match fs::symlink_metadata(&file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        _ => fs::remove_file(file),
    }
}

#[cfg(test)]
mod tests {
    use crate::data_directory::{DataDirectory, Identity, LockedDirectory, Owner, inspect};
    use crate::test_directory::TestDirectory;

    #[test]
    fn a_joiner_keeps_its_incarnation_and_then_never_opens_as_a_single_node() {
        let directory = TestDirectory::new("joining");
        let path = directory.path();
        let lock = |node_id| LockedDirectory::take(path, Owner::Member(node_id));
        let incarnation = lock(None).unwrap().joining_incarnation("a:1").unwrap();
        let again = lock(None).unwrap();
        assert_eq!(again.identity(), None);
        assert_eq!(again.joining_incarnation("a:1").unwrap(), incarnation);
        assert_ne!(again.joining_incarnation("b:1").unwrap(), incarnation);
        let identity = Identity {
            node_id: 2,
            ..Identity::of_founder(1, incarnation, "plant\n7")
        };
        drop(again.open(identity.clone()).unwrap());
        assert!(!path.join("sluice.joining").exists());

        assert_eq!(lock(None).unwrap().identity(), Some(&identity));
        assert_eq!(lock(None).unwrap().doubt(), None);
        let other = lock(Some(3)).unwrap_err().to_string();
        assert!(other.contains("belongs to node 2"), "{other}");
        for node_id in [1, 2] {
            let single = DataDirectory::open(path, node_id).unwrap_err().to_string();
            assert!(single.contains("--seeds"), "{single}");
            assert!(inspect(path, Owner::Single(node_id)).is_err());
        }
    }
}
