//! The files of a cluster's member beside the marker: `sluice.joining` and `sluice.progress`.
//!
//! Layout            docs/formats/data-directory.md

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use uuid::Uuid;

use super::identity::{checked_body, with_checksum};
use super::{JOINING, MARKER_NEW, PROGRESS, PROGRESS_NEW, read_small_file, replace_file};

/// How far a member has come. Both numbers only rise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Starts as a member of the cluster; stored before the catalog records them.
    pub starts: u64,
    /// The controller's log is committed up to this offset, exclusive.
    pub controller_offset: i64,
    /// The operator has made this node a cluster of its own, and that is not complete.
    pub is_recovering: bool,
}

impl Progress {
    /// Reads the file under `root`. A missing file counts as zeros; `None` if it is corrupt.
    ///
    /// # Errors
    /// What the system says.
    pub fn load(root: &Path) -> io::Result<Option<Self>> {
        let text = read_small_file(&root.join(PROGRESS))?;
        Ok(text.map_or_else(|| Some(Self::default()), |text| Self::decode(&text)))
    }

    /// Replaces the file under `root`, durably.
    ///
    /// # Errors
    /// What the system says; the old content stays.
    pub fn store(self, root: &Path) -> io::Result<()> {
        let Self {
            starts,
            controller_offset,
            is_recovering,
        } = self;
        let recovering = if is_recovering {
            "recovering=true\n"
        } else {
            ""
        };
        let body = format!("starts={starts}\ncontroller.offset={controller_offset}\n{recovering}");
        replace_file(root, PROGRESS_NEW, PROGRESS, &with_checksum(&body))
    }

    fn decode(text: &str) -> Option<Self> {
        let mut lines = checked_body(text).ok()?.lines();
        let mut field = |name: &str| lines.next()?.strip_prefix(name);
        Some(Self {
            starts: field("starts=")?.parse().ok()?,
            controller_offset: field("controller.offset=")?.parse().ok()?,
            is_recovering: field("recovering=") == Some("true"),
        })
    }
}

/// The incarnation under which an empty directory asks for admission. It is stored first, so that a
/// request that is repeated after a crash does not admit a second node.
pub(super) fn joining_incarnation(root: &Path) -> io::Result<Uuid> {
    let stored = read_small_file(&root.join(JOINING))?;
    if let Some(incarnation) = stored.and_then(|text| text.trim_end().parse().ok()) {
        return Ok(incarnation);
    }
    let incarnation = Uuid::new_v4();
    replace_file(root, MARKER_NEW, JOINING, &format!("{incarnation}\n"))?;
    Ok(incarnation)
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
    use super::Progress;
    use crate::data_directory::{DataDirectory, Identity, LockedDirectory, Owner, inspect};
    use crate::test_directory::TestDirectory;

    #[test]
    fn progress_is_stored_and_corruption_is_detected() {
        let directory = TestDirectory::new("progress");
        let (root, file) = (directory.path(), directory.path().join("sluice.progress"));
        assert_eq!(Progress::load(root).unwrap(), Some(Progress::default()));
        let progress = Progress {
            starts: 3,
            controller_offset: 17,
            is_recovering: true,
        };
        progress.store(root).unwrap();
        assert_eq!(Progress::load(root).unwrap(), Some(progress));
        let text = std::fs::read_to_string(&file).unwrap();
        std::fs::write(&file, text.replace("=17", "=18")).unwrap();
        assert_eq!(Progress::load(root).unwrap(), None);
    }

    #[test]
    fn a_joiner_keeps_its_incarnation_and_then_never_opens_as_a_single_node() {
        let directory = TestDirectory::new("joining");
        let path = directory.path();
        let lock = |node_id| LockedDirectory::take(path, Owner::Member(node_id));
        let incarnation = lock(None).unwrap().joining_incarnation().unwrap();
        let again = lock(None).unwrap();
        assert_eq!(again.identity(), None);
        assert_eq!(again.joining_incarnation().unwrap(), incarnation);
        let identity = Identity {
            node_id: 2,
            ..Identity::of_founder(1, incarnation, "plant\n7")
        };
        drop(again.open(identity.clone()).unwrap());
        assert!(!path.join("sluice.joining").exists());

        assert_eq!(lock(None).unwrap().identity(), Some(&identity));
        let other = lock(Some(3)).unwrap_err().to_string();
        assert!(other.contains("belongs to node 2"), "{other}");
        for node_id in [1, 2] {
            let single = DataDirectory::open(path, node_id).unwrap_err().to_string();
            assert!(single.contains("--seeds"), "{single}");
            assert!(inspect(path, Owner::Single(node_id)).is_err());
        }
    }
}
