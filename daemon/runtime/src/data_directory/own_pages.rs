//! Keeps a file and its second copy out of one flash page.
//!
//! Their writers reserve whole pages. This rewrites the files that have none: those of an earlier
//! release, of a restored backup, or from a time when the disk was full.
//!
//! Layout            docs/formats/second-copies.md "Flash pages"

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use tracing::warn;

use super::{JOURNALS, MARKER, MARKER_COPY, MARKER_NEW, new_file};
use crate::clock_files::{FIRST, SECOND};
use crate::io::blocking::{is_full, reserve_own_pages, sync_directory};
use crate::limits::FLASH_PAGE_BYTES;

/// A longer file is not read into memory. It has few pages that another file could share.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// Rewrites the files that need it. What fails is left to the next start.
pub(super) fn separate_copies(root: &Path) {
    let temporary = root.join(MARKER_NEW);
    for path in copied_files(root) {
        let Ok(metadata) = fs::symlink_metadata(&path) else {
            continue;
        };
        let has_own_pages = metadata.blocks() << 9 >= metadata.len() + FLASH_PAGE_BYTES;
        if has_own_pages || !metadata.is_file() || metadata.len() > FILE_BYTES_MAX {
            continue;
        }
        let rewritten = rewrite(&path, metadata.len(), &temporary);
        drop(fs::remove_file(&temporary));
        match rewritten {
            Ok(true) => {}
            Ok(false) => return,
            Err(error) if is_full(&error) => return,
            Err(error) => {
                let file = path.strip_prefix(root).unwrap_or(&path).display();
                warn!(%file, %error, "failed to move a file into flash pages of its own");
            }
        }
    }
}

fn copied_files(root: &Path) -> Vec<PathBuf> {
    let names = [MARKER, MARKER_COPY, FIRST, SECOND, "sluice.catalog"];
    let mut paths = Vec::from(names.map(|name| root.join(name)));
    let journals = root.join(JOURNALS);
    paths.extend(["layout", "layout.tmp"].map(|name| journals.join(name)));
    for shard in fs::read_dir(journals).into_iter().flatten().flatten() {
        paths.extend(["checkpoint", "checkpoint.tmp"].map(|name| shard.path().join(name)));
    }
    paths
}

/// Replaces a file by an equal one. Returns false if no pages can be reserved.
fn rewrite(path: &Path, bytes: u64, temporary: &Path) -> io::Result<bool> {
    let mut file = new_file(temporary)?;
    file.set_len(0)?;
    if !reserve_own_pages(&file, bytes) {
        return Ok(false);
    }
    // Not `io::copy`, with which the new file could share the blocks of the old one.
    file.write_all(&fs::read(path)?)?;
    file.sync_all()?;
    fs::rename(temporary, path)?;
    path.parent().map_or(Ok(()), sync_directory)?;
    Ok(true)
}
