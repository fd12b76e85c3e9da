//! `sluice.read-only`, the mark of a directory that rehearses a restore.

use std::io;
use std::path::Path;

use super::{is_present, replace_file};

pub(super) const READ_ONLY: &str = "sluice.read-only";

/// Marks the directory.
///
/// # Errors
/// The file system's.
pub fn mark_read_only(root: &Path) -> io::Result<()> {
    let text = "While this file exists, the broker uploads and forwards nothing.\n";
    replace_file(root, READ_ONLY, text)
}

/// Whether the directory has the mark.
pub fn is_marked_read_only(root: &Path) -> bool {
    is_present(&root.join(READ_ONLY))
}
