//! `sluice.access`: the users and ACLs of a gateway before it has read its copy at the centre.
//!
//! What differs from them was changed since, and outranks that copy. The file names its directory,
//! because the changes before a backup was taken may be older than the copy.
//!
//! Layout            docs/formats/site-copy.md

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

use super::set_aside::ignore_missing;
use super::settings::{SettingsEntries, encode, read_entries};
use super::{directory_id, replace_file};

pub(super) const ACCESS_BASE: &str = "sluice.access";

const DIRECTORY_ENTRY: &str = "directory";

/// Entries of the catalog, by space and key.
type Entries = BTreeMap<(String, String), Vec<u8>>;

fn directory_value(root: &Path) -> Vec<u8> {
    directory_id(root).map(u64::to_le_bytes).concat()
}

/// The entries; `None` if the file is missing or corrupt, or was copied with its directory.
pub fn read_access_base(root: &Path) -> Option<Entries> {
    let mut stored = read_entries(root, ACCESS_BASE)?;
    if stored.remove(DIRECTORY_ENTRY)? != directory_value(root) {
        return None;
    }
    let entries = stored.into_iter().map(|(name, value)| {
        let (space, key) = name.split_once(' ')?;
        Some(((space.to_owned(), key.to_owned()), value))
    });
    entries.collect()
}

/// Replaces the file. Blocks.
///
/// # Errors
/// The file system's.
pub fn write_access_base(root: &Path, entries: &Entries) -> io::Result<()> {
    let mut stored = SettingsEntries::new();
    stored.insert(DIRECTORY_ENTRY.to_owned(), directory_value(root));
    for ((space, key), value) in entries {
        stored.insert(format!("{space} {key}"), value.clone());
    }
    replace_file(root, ACCESS_BASE, encode(&stored))
}

/// Removes the file, if it exists. Blocks.
///
/// # Errors
/// The file system's.
pub fn remove_access_base(root: &Path) -> io::Result<()> {
    ignore_missing(fs::remove_file(root.join(ACCESS_BASE)))
}
