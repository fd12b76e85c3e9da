//! `sluice.addresses`: the addresses that worked last. Without it a node depends on its names.
//!
//! Layout            docs/formats/data-directory.md

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use super::identity::{checked_body, with_checksum};
use super::replace_file;

pub(super) const ADDRESSES: &str = "sluice.addresses";

const TITLE: &str = "sluice addresses\n";

/// Bytes that are read: more than a full address book with the longest names.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// The lines of the file; none if there is no file.
///
/// # Errors
/// The file is unreadable or corrupt.
pub fn read_addresses(root: &Path) -> io::Result<String> {
    let path = root.join(ADDRESSES);
    if !path.is_file() {
        return Ok(String::new());
    }
    let mut text = String::new();
    File::open(path)?
        .take(FILE_BYTES_MAX)
        .read_to_string(&mut text)?;
    let lines = checked_body(&text).and_then(|body| body.strip_prefix(TITLE).ok_or("has no title"));
    let corrupt = |reason| io::Error::new(ErrorKind::InvalidData, format!("the file {reason}"));
    lines.map(str::to_owned).map_err(corrupt)
}

/// Replaces the file atomically, unless it has these lines already. Blocks.
///
/// # Errors
/// The system's error.
pub fn write_addresses(root: &Path, lines: &str) -> io::Result<()> {
    if read_addresses(root).is_ok_and(|stored| stored == lines) {
        return Ok(());
    }
    replace_file(root, ADDRESSES, with_checksum(&format!("{TITLE}{lines}")))
}
