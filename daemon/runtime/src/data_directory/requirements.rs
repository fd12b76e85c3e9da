//! Stores which required features are in use, and refuses a directory that names an unknown one.
//!
//! Layout            docs/formats/data-directory.md "Required features"

use std::io;
use std::path::Path;

use super::barrier::set_required_features;
use super::features::Requirement;
use super::identity::{check_features, checked_body};
use super::rollback::refuse_rollback;
use super::{DataDirectoryError, MARKER, MARKER_COPY, read_small_file, refuse_other_kinds};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// A required feature that is in use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeatureUse {
    /// The feature.
    pub requirement: Requirement,
    /// What a release without it would do; it completes "this release".
    pub harm: String,
}

/// Makes exactly those releases refuse the directory that lack one of these features. Blocks.
///
/// # Errors
/// The file system's.
pub fn store_requirements(root: &Path, uses: &[FeatureUse]) -> io::Result<()> {
    let mut names = Vec::new();
    let mut harms = Vec::new();
    for FeatureUse { requirement, harm } in uses {
        if requirement.is_named_in_marker() {
            names.push(requirement.name.to_owned());
        } else {
            harms.push(harm);
        }
    }
    // Release 0.3.0 prints this line, and appends the advice to delete the file.
    let line = harms.first().map(|harm| {
        format!(
            "this release {harm}. Start {VERSION} again, remove the cause, and then roll back. Do \
             not delete the file: only {VERSION} can check this"
        )
    });
    let guarded = refuse_rollback(root, line.as_deref());
    set_required_features(root, &names).and(guarded)
}

/// Checks the marker, or else its copy, without a write. It must precede every repair: the files of
/// an unknown feature may look like damage.
///
/// # Errors
/// The directory requires a feature that this release lacks, or a name of ours is no regular file.
pub fn require_known_features(path: &Path) -> Result<(), DataDirectoryError> {
    refuse_other_kinds(path)?;
    for name in [MARKER, MARKER_COPY] {
        if let Ok(Some(text)) = read_small_file(&path.join(name))
            && checked_body(&text).is_ok()
        {
            let path = path.to_owned();
            return check_features(&text)
                .map_err(|reason| DataDirectoryError::Marker { path, reason });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{FeatureUse, store_requirements};
    use crate::data_directory::features::{Condition, Requirement};
    use crate::data_directory::{DataDirectory, Identity, LockedDirectory, Owner, raise_format};
    use crate::test_directory::TestDirectory;

    fn used(name: &'static str, release: [u16; 3]) -> FeatureUse {
        FeatureUse {
            requirement: Requirement {
                name,
                release,
                condition: Condition::HeldTopic,
            },
            harm: "would fail".to_owned(),
        }
    }

    #[test]
    fn only_features_after_0_4_are_named_and_an_unknown_name_is_refused() {
        let directory = TestDirectory::new("required");
        let path = directory.path();
        drop(DataDirectory::open(path, 1).unwrap());
        let uses = [
            used("old", [0, 4, 0]),
            used("first", [0, 5, 0]),
            used("second", [1, 0, 0]),
        ];
        store_requirements(path, &uses).unwrap();
        assert!(path.join("sluice.refused").exists());
        for name in ["sluice.meta", "sluice.identity"] {
            let text = fs::read_to_string(path.join(name)).unwrap();
            assert!(text.contains("\nformat=1+first+second\n"), "{text}");
            assert!(Identity::decode(&text).is_err());
        }
        let error = DataDirectory::open(path, 1).unwrap_err().to_string();
        assert!(error.contains("does not have (first, second)"), "{error}");
    }

    #[test]
    fn a_name_outlasts_other_changes_of_the_marker_and_ends_with_its_use() {
        let directory = TestDirectory::new("required");
        let path = directory.path();
        let marker = || fs::read_to_string(path.join("sluice.meta")).unwrap();
        drop(DataDirectory::open(path, 1).unwrap());
        store_requirements(path, &[used("held-topics", [0, 5, 0])]).unwrap();
        raise_format(path).unwrap();
        let locked = LockedDirectory::take(path, Owner::Member(None)).unwrap();
        let founder = locked.identity().unwrap().clone().into_founder("site");
        drop(locked.open(founder).unwrap());
        assert!(marker().contains("\nformat=4+held-topics\n"));
        store_requirements(path, &[]).unwrap();
        assert!(marker().contains("\nformat=4\n"));
    }
}
