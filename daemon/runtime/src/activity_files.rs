//! The files of the tables of `sluice mqtt topics`. All calls block, and none flushes.
//!
//! Layout            docs/formats/mqtt-activity.md

use std::fs::{DirBuilder, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use crate::clock_files::open;

/// Their directory in the data directory.
pub const DIRECTORY: &str = "activity";

fn path(root: &Path, table: &str, number: u64) -> PathBuf {
    root.join(format!("{DIRECTORY}/{table}.{number}"))
}

/// The readable start of each file of a table. Leaves out those that were never written.
pub fn load(root: &Path, table: &str, bytes_max: u64) -> Vec<Vec<u8>> {
    let read = |number| {
        let mut bytes = Vec::new();
        let file = open(&path(root, table, number), OpenOptions::new().read(true));
        match file.and_then(|file| file.take(bytes_max).read_to_end(&mut bytes)) {
            Ok(0) => None,
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Ok(_) | Err(_) => Some(bytes),
        }
    };
    (0..2).filter_map(read).collect()
}

/// Overwrites a file in place. A rename, or truncating it first, would make ext4 write it at once.
///
/// # Errors
/// The system's error.
pub fn store(root: &Path, table: &str, number: u64, bytes: &[u8]) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(root.join(DIRECTORY)) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
        Ok(()) | Err(_) => {}
    }
    let mut options = OpenOptions::new();
    let mut file = open(
        &path(root, table, number),
        options.write(true).create(true).truncate(false),
    )?;
    file.write_all(bytes)?;
    file.set_len(bytes.len() as u64)
}
