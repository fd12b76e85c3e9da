//! The second copy of the marker.
//!
//! Invariants        1. an intact marker, also one of a later release, always wins.
//!                   2. a single node's copy is removed before the marker becomes a member's, and
//!                      is ignored where an older release has converted the directory.
//!                   3. a member's copy counts only beside a progress of the same incarnation.
//! Layout            docs/formats/second-copies.md

use std::path::Path;
use std::{fs, io};

use storage_segments::error::Corrupt;
use tracing::warn;

use super::identity::corruption;
use super::set_aside::ignore_missing;
use super::{
    DataDirectoryError, Identity, MARKER, MARKER_COPY, PROGRESS, Progress, failed, is_present,
    is_unreadable, read_small_file, replace_file,
};

/// Files which show that the directory is being emptied.
const SUPERSEDING: [&str; 2] = ["sluice.meta.corrupt", "sluice.meta.unused"];

/// The text of the marker, or that of its copy if the marker is damaged or missing.
pub(super) fn read_marker(root: &Path) -> io::Result<Option<String>> {
    let marker = read_small_file(&root.join(MARKER));
    let copy = fault_of(&marker).and_then(|_| usable_copy(root));
    copy.map_or(marker, |text| Ok(Some(text)))
}

pub(super) fn usable_copy(root: &Path) -> Option<String> {
    // Opening a FIFO would wait for ever.
    let path = Some(root.join(MARKER_COPY)).filter(|path| path.is_file())?;
    let text = read_small_file(&path).ok()??;
    let is_superseded = SUPERSEDING.iter().any(|name| is_present(&root.join(name)));
    let identity = Identity::decode(&text).ok()?;
    let is_current = match identity.founder {
        Some(_) => Progress::load(root)?.incarnation == Some(identity.incarnation),
        None => !is_present(&root.join(PROGRESS)),
    };
    (is_current && !is_superseded).then_some(text)
}

/// Completes a sentence that begins with the name of a damaged or missing file.
fn fault_of(read: &io::Result<Option<String>>) -> Option<String> {
    match read {
        Ok(Some(text)) => corruption(text).map(str::to_owned),
        Ok(None) => Some("is missing".to_owned()),
        Err(error) => is_unreadable(error).then(|| format!("cannot be read: {error}")),
    }
}

/// Refuses a single node's directory whose marker a start would restore from its copy.
///
/// # Errors
/// What is wrong with the marker.
pub fn require_intact_marker(path: &Path) -> Result<(), DataDirectoryError> {
    let marker = path.join(MARKER);
    let is_member = is_present(&path.join(PROGRESS));
    if is_member || usable_copy(path).is_none() || marker.exists() && !marker.is_file() {
        return Ok(());
    }
    let text = read_small_file(&marker).map_err(failed(path, "read sluice.meta"))?;
    let path = path.to_owned();
    fault_of(&Ok(text)).map_or(Ok(()), |reason| {
        Err(DataDirectoryError::Marker { path, reason })
    })
}

/// Restores the marker or updates its copy; returns the damage that it has repaired. One intact
/// file is enough to run, so a full disk only leaves the work to the next start.
pub(super) fn synchronise(root: &Path, identity: &Identity) -> Option<Corrupt> {
    let (text, mut repaired) = (identity.encode(), None);
    for name in [MARKER, MARKER_COPY] {
        let found = read_small_file(&root.join(name));
        if matches!(&found, Ok(Some(found)) if *found == text) {
            continue;
        }
        let is_first_copy = name == MARKER_COPY && matches!(found, Ok(None));
        if let Err(error) = replace_file(root, name, &text) {
            warn!(%error, "failed to write {name}; the marker has no current second copy");
        } else if let Some(fault) = fault_of(&found).filter(|_| !is_first_copy) {
            repaired = Some(Corrupt {
                file: name.to_owned(),
                position: 0,
                expected: "a valid marker".to_owned(),
                got: format!("a file that {fault}"),
            });
        }
    }
    repaired
}

/// Removes the copy; the caller syncs the directory.
pub(super) fn remove(root: &Path) -> io::Result<()> {
    ignore_missing(fs::remove_file(root.join(MARKER_COPY)))
}
