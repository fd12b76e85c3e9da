//! Turns copy-on-write off for a data directory on btrfs, as `chattr +C` does.
//!
//! On a full disk, the broker stores its progress by overwriting blocks that it already has. With
//! copy-on-write, even that needs free space. New files inherit the attribute from their directory.
//! A file with data cannot get it, so existing journal files are replaced by copies.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;

use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};
use storage_journal::journal::scan::ring_index;
use tracing::warn;

use super::file_system::FileSystem;
use super::probe::PROBE_FILE_NAME;
use crate::atomic_file;

/// The directories of the log engine, the most important first.
const ENGINE_DIRECTORIES: [&str; 3] = ["journal", "heads", "logs"];

const COPY_BUFFER_BYTES: usize = 256 << 10;

/// Converts a locked data directory before its shards start. The next start repeats what fails.
pub fn disable(root: &Path) {
    if FileSystem::of(root) != FileSystem::Btrfs {
        return;
    }
    let temporary = root.join(PROBE_FILE_NAME);
    if let Err(error) = convert(root, &temporary) {
        warn!(%error, "failed to turn copy-on-write off; a full disk can stop the broker");
    }
}

fn convert(root: &Path, temporary: &Path) -> io::Result<()> {
    set_attribute(&File::open(root)?)?;
    for name in ENGINE_DIRECTORIES {
        convert_tree(&root.join(name), temporary)?;
    }
    Ok(())
}

fn convert_tree(directory: &Path, temporary: &Path) -> io::Result<()> {
    match File::open(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        opened => set_attribute(&opened?)?,
    }
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let path = entry.path();
        let is_journal = entry.file_name().to_str().and_then(ring_index).is_some();
        if entry.file_type()?.is_dir() {
            convert_tree(&path, temporary)?;
        } else if is_journal && !ioctl_getflags(File::open(&path)?)?.contains(IFlags::NOCOW) {
            atomic_file::replace(&path, temporary, |file| copy_content(&path, file))?;
        }
    }
    Ok(())
}

fn set_attribute(directory: &File) -> io::Result<()> {
    let flags = ioctl_getflags(directory)?;
    if !flags.contains(IFlags::NOCOW) {
        // btrfs refuses the attribute if the old or the new flags ask for compression.
        let uncompressed = flags - IFlags::COMPRESSED;
        if uncompressed != flags {
            ioctl_setflags(directory, uncompressed)?;
        }
        ioctl_setflags(directory, uncompressed | IFlags::NOCOW)?;
    }
    Ok(())
}

/// Not `io::copy`, with which the new file could share the blocks of the old one.
fn copy_content(from: &Path, target: &mut File) -> io::Result<()> {
    let mut source = File::open(from)?;
    let mut buffer = vec![0; COPY_BUFFER_BYTES];
    loop {
        let length = source.read(&mut buffer)?;
        if length == 0 {
            return Ok(());
        }
        target.write_all(buffer.split_at(length).0)?;
    }
}
