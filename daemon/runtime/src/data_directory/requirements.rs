//! Refuses a directory whose marker names a required feature that this release lacks.
//!
//! Layout            docs/formats/data-directory.md "Required features"

use std::path::Path;

use super::identity::{check_features, checked_body};
use super::{DataDirectoryError, MARKER, MARKER_COPY, read_small_file, refuse_other_kinds};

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

    use crate::data_directory::{
        DataDirectory, Identity, LockedDirectory, Owner, set_required_features,
    };
    use crate::test_directory::TestDirectory;

    #[test]
    fn an_unknown_name_is_refused() {
        let directory = TestDirectory::new("required");
        let path = directory.path();
        drop(DataDirectory::open(path, 1).unwrap());
        set_required_features(path, &["first".to_owned(), "second".to_owned()]).unwrap();
        for name in ["sluice.meta", "sluice.identity"] {
            let text = fs::read_to_string(path.join(name)).unwrap();
            assert!(
                text.contains("\nformat=3+extended-rules+first+second\n"),
                "{text}"
            );
            assert!(Identity::decode(&text).is_err());
        }
        let error = DataDirectory::open(path, 1).unwrap_err().to_string();
        assert!(error.contains("does not have (first, second)"), "{error}");
    }

    #[test]
    fn every_marker_names_the_feature_that_older_releases_refuse() {
        let directory = TestDirectory::new("required");
        let path = directory.path();
        let marker = || fs::read_to_string(path.join("sluice.meta")).unwrap();
        drop(DataDirectory::open(path, 1).unwrap());
        assert!(marker().contains("\nformat=3+extended-rules\n"));
        let locked = LockedDirectory::take(path, Owner::Member(None)).unwrap();
        let founder = locked.identity().unwrap().clone().into_founder("site");
        drop(locked.open(founder).unwrap());
        set_required_features(path, &[]).unwrap();
        assert!(marker().contains("\nformat=4+extended-rules\n"));
    }
}
