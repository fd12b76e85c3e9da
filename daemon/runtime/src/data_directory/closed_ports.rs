//! `sluice.ports-closed`, the mark of a node that has run without its ports that have no login.
//!
//! 0.8.0 deletes the marker's line about those ports. It leaves this file, so the upgrade that
//! follows a rollback closes them again.

use std::io;
use std::path::Path;

use super::{is_present, new_file};
use crate::io::blocking::sync_directory;

pub(super) const PORTS_CLOSED: &str = "sluice.ports-closed";

/// Whether the directory has the mark.
pub fn is_marked_ports_closed(root: &Path) -> bool {
    is_present(&root.join(PORTS_CLOSED))
}

/// Creates the mark, unless it exists. Blocks.
///
/// # Errors
/// The file system's.
pub fn mark_ports_closed(root: &Path) -> io::Result<()> {
    if is_marked_ports_closed(root) {
        return Ok(());
    }
    new_file(&root.join(PORTS_CLOSED))?.sync_all()?;
    sync_directory(root)
}
