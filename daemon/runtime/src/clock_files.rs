//! Reads and writes the two copies of a single node's clock history. All calls block.
//!
//! The copies are overwritten in place, one after the other. So a power cut leaves one intact, and
//! a full disk does not prevent a save.

use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use crate::io::blocking::{reserve_own_pages, sync_directory};

/// The name of the first copy.
pub const FIRST: &str = "sluice.clock";

/// The name of the second copy.
pub const SECOND: &str = "sluice.clock.copy";

/// Whole pages are written, so that the kernel need not read a block that may be unreadable.
const PAGE_BYTES: usize = 4096;

/// Enough for the marks of 50,000 busy logs. Of a longer file, only the history is used.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The readable start of each copy. Leaves out those that were never written.
pub fn load(root: &Path) -> Vec<Vec<u8>> {
    let read = |name: &str| {
        let mut bytes = Vec::new();
        let file = open(&root.join(name), OpenOptions::new().read(true));
        match file.and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)) {
            Ok(0) => None,
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Ok(_) | Err(_) => Some(bytes),
        }
    };
    [FIRST, SECOND].into_iter().filter_map(read).collect()
}

/// Writes and flushes both copies. The caller runs one such call at a time.
///
/// # Errors
/// The first failure, with the file's name. The other copy is written all the same.
pub fn store(root: &Path, mut bytes: Vec<u8>) -> io::Result<()> {
    bytes.resize(bytes.len().next_multiple_of(PAGE_BYTES), 0);
    let [first, second] = [FIRST, SECOND].map(|name| {
        overwrite(root, name, &bytes).map_err(|error| io::Error::other(format!("{name}: {error}")))
    });
    first.and(second)
}

fn overwrite(root: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let mut options = OpenOptions::new();
    let file = open(
        &root.join(name),
        options.write(true).create(true).truncate(false),
    )?;
    let is_new = file.metadata()?.len() == 0;
    if is_new {
        reserve_own_pages(&file, bytes.len() as u64);
    }
    // The start of a short write is valid by itself, so it is flushed too.
    let written = file.write_all_at(bytes, 0);
    file.sync_data()?;
    if is_new {
        sync_directory(root)?;
    }
    written
}

/// Neither follows a link nor waits for a FIFO.
pub(crate) fn open(path: &Path, options: &mut OpenOptions) -> io::Result<File> {
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    options.mode(0o600).custom_flags(flags).open(path)
}
