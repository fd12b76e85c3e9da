//! `sluice.awaiting-orders`, the mark of a new directory that has not read its orders yet.

use std::path::Path;
use std::{fs, io};

use super::set_aside::ignore_missing;
use super::{is_present, new_file};
use crate::io::blocking::sync_directory;

pub(super) const AWAITING_ORDERS: &str = "sluice.awaiting-orders";

/// Whether the directory has the mark.
pub fn is_marked_awaiting_orders(root: &Path) -> bool {
    is_present(&root.join(AWAITING_ORDERS))
}

/// Creates or removes the mark. Blocks.
///
/// # Errors
/// The file system's.
pub fn mark_awaiting_orders(root: &Path, is_awaiting: bool) -> io::Result<()> {
    let file = root.join(AWAITING_ORDERS);
    match is_awaiting {
        true => new_file(&file)?.sync_all()?,
        false => ignore_missing(fs::remove_file(file))?,
    }
    sync_directory(root)
}
