//! Keeps older releases from starting while they would do harm.
//!
//! Release 0.3.0 refuses a directory that has `sluice.refused`, and prints that file.
//! This release ignores the file while the empty `sluice.no-rollback` stands beside it, so damage
//! to the text cannot stop a start.
//!
//! Invariant         `sluice.no-rollback` is created first and removed last.

use std::path::Path;
use std::sync::Mutex;
use std::{fs, io};

use super::set_aside::ignore_missing;
use super::{REFUSED, is_present, new_file, read_small_file, replace_file};
use crate::io::blocking::sync_directory;
use crate::lock::lock;

pub(super) const NO_ROLLBACK: &str = "sluice.no-rollback";

/// Held during a change of either file.
pub(super) static CHANGING: Mutex<()> = Mutex::new(());

/// Whether `sluice.refused`, if it exists, is meant only for older releases.
pub fn is_rollback_refused(root: &Path) -> bool {
    is_present(&root.join(NO_ROLLBACK))
}

/// Makes older releases refuse the directory with this line, or accept it again. A directory that
/// every release refuses stays as it is. Blocks.
///
/// # Errors
/// The file system's.
pub(super) fn refuse_rollback(root: &Path, reason: Option<&str>) -> io::Result<()> {
    let (_turn, refused) = (lock(&CHANGING), root.join(REFUSED));
    if is_present(&refused) && !is_rollback_refused(root) {
        return Ok(());
    }
    let Some(text) = reason.map(|reason| format!("{reason}\n")) else {
        ignore_missing(fs::remove_file(refused))?;
        sync_directory(root)?;
        ignore_missing(fs::remove_file(root.join(NO_ROLLBACK)))?;
        return sync_directory(root);
    };
    if read_small_file(&refused).ok().flatten().as_ref() == Some(&text) {
        return Ok(());
    }
    new_file(&root.join(NO_ROLLBACK))?.sync_all()?;
    sync_directory(root)?;
    replace_file(root, REFUSED, &text)
}
