//! Keeps a file and its second copy out of one flash page.
//!
//! Their writers reserve whole pages. This rewrites the files that have none: those of an earlier
//! release, of a restored backup, or from a time when the disk was full.
//!
//! Layout            docs/formats/second-copies.md "Flash pages"

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use tracing::warn;

use super::files::{EACH_SHARD, OwnPages, STATE_FILES};
use super::set_aside::ignore_missing;
use super::{JOURNALS, MARKER_NEW};
use crate::atomic_file;
use crate::io::blocking::{is_full, reserve_own_pages};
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
        match rewrite(&path, metadata.len(), &temporary) {
            Ok(()) => {}
            Err(error) if is_full(&error) || error.kind() == ErrorKind::Unsupported => return,
            Err(error) => {
                let file = path.strip_prefix(root).unwrap_or(&path).display();
                warn!(%file, %error, "failed to move a file into flash pages of its own");
            }
        }
    }
}

fn copied_files(root: &Path) -> Vec<PathBuf> {
    let files = STATE_FILES
        .iter()
        .filter(|file| file.own_pages == OwnPages::Always);
    let mut paths = Vec::new();
    for name in files.flat_map(|file| file.name_and_copy()) {
        if !name.contains(EACH_SHARD) {
            paths.push(root.join(name));
            continue;
        }
        let journals = fs::read_dir(root.join(JOURNALS)).into_iter().flatten();
        for shard in journals.flatten() {
            paths.push(root.join(name.replace(EACH_SHARD, &shard.file_name().to_string_lossy())));
        }
    }
    paths
}

/// Replaces a file by an equal one. Fails with `Unsupported` if no pages can be reserved.
fn rewrite(path: &Path, bytes: u64, temporary: &Path) -> io::Result<()> {
    ignore_missing(fs::remove_file(temporary))?;
    atomic_file::replace(path, temporary, |file| {
        if !reserve_own_pages(file, bytes) {
            return Err(ErrorKind::Unsupported.into());
        }
        // Not `io::copy`, with which the new file could share the blocks of the old one.
        file.write_all(&fs::read(path)?)
    })
}
