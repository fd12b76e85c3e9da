//! `sluice.renewal` and its second copy: the files that the centre has renewed, as named entries.
//!
//! Layout            docs/formats/site.md

use std::io::{self, ErrorKind};
use std::path::Path;

use super::settings::{SettingsEntries, encode, read_entries};
use super::{is_present, replace_file};

pub(super) const RENEWAL: &str = "sluice.renewal";
pub(super) const RENEWAL_COPY: &str = "sluice.renewal.copy";

/// In the order of writing, so the first intact one is the newest.
const COPIES: [&str; 2] = [RENEWAL, RENEWAL_COPY];

/// The entries; `None` if the node has never been renewed.
///
/// # Errors
/// No copy is intact.
pub fn read_renewal(root: &Path) -> io::Result<Option<SettingsEntries>> {
    let entries = COPIES.iter().find_map(|name| read_entries(root, name));
    if entries.is_none() && COPIES.iter().any(|name| is_present(&root.join(name))) {
        return Err(ErrorKind::InvalidData.into());
    }
    Ok(entries)
}

/// Replaces each copy that does not have these entries. Blocks.
///
/// # Errors
/// The file system's.
pub fn write_renewal(root: &Path, entries: &SettingsEntries) -> io::Result<()> {
    for name in COPIES {
        if read_entries(root, name).as_ref() != Some(entries) {
            replace_file(root, name, encode(entries))?;
        }
    }
    Ok(())
}
