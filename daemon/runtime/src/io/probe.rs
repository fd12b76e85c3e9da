//! What the file system under the data directory can do.
//!
//! What it is        direct and synchronous writes are tried on a file of our own, since flags that
//!                   a file system accepts do not tell whether a write then works. On a full disk,
//!                   direct reads of an existing file are tried instead.
//! Source            open(2) O_DIRECT and O_DSYNC; statx(2) STATX_DIOALIGN (Linux 6.1); Linux
//!                   commit 1308255bbf84 ("ext4: fix fsync(2) for nojournal mode", 2026-02-16).

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{AtFlags, OFlags, StatxFlags, statx};
use storage_segments::aligned_buffer::AlignedBuffer;

use super::blocking::{Flush, is_full};
use super::device::block_device;
use super::file_system::FileSystem;

/// Name of the file that is tried on; removed at once.
pub const PROBE_FILE_NAME: &str = "sluice.probe";

/// Files of the data directory that are read if the disk has no space for a new one.
const EXISTING_FILE_NAMES: [&str; 2] = ["sluice.meta", "sluice.identity"];

/// Alignments tried in bytes where the system does not tell.
const ALIGNMENTS_BYTES: [u32; 2] = [512, 4096];

/// Bytes of a timed write: a gateway's largest commit.
pub const TIMED_WRITE_BYTES: usize = 256 * 1024;

/// A disk that seems slow gets at least this many timed writes, and for at least this long.
const TIMED_WRITES_MIN: u32 = 3;
const TIMED_WRITES_TIME: Duration = Duration::from_millis(200);

/// How files are reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Abilities {
    /// O_DIRECT works together with O_DSYNC.
    pub direct: bool,
    /// What positions, lengths and memory of direct I/O must be multiples of, in bytes; 512 to
    /// 4,096.
    pub alignment_bytes: u32,
    /// What must be flushed so that the bytes are found again after a power cut.
    pub flush: Flush,
    /// It decides whether direct I/O is used for writes too.
    pub file_system: FileSystem,
}

/// Tries direct I/O in the directory. `allowed` is the operator's word: without it nothing is
/// tried.
///
/// # Errors
/// What the system says when a file cannot be created, written or removed there at all.
pub fn probe(directory: &Path, allowed: bool) -> io::Result<Abilities> {
    let path = directory.join(PROBE_FILE_NAME);
    // A plain write first: its failure is the operator's problem, not a missing ability.
    let written = File::create(&path).and_then(|file| file.write_all_at(&[0; 1], 0));
    let alignment_bytes = match &written {
        _ if !allowed => None,
        Ok(()) => direct_alignment(&path, write_works),
        Err(_) => (EXISTING_FILE_NAMES.iter())
            .find_map(|name| direct_alignment(&directory.join(name), read_works)),
    };
    let removed = std::fs::remove_file(&path);
    if !written.as_ref().is_err_and(is_full) {
        written.and(removed)?;
    }
    Ok(Abilities {
        direct: alignment_bytes.is_some(),
        alignment_bytes: alignment_bytes.unwrap_or(4096),
        flush: needed_flush(directory),
        file_system: FileSystem::of(directory),
    })
}

/// The shortest time of a durable overwrite of [`TIMED_WRITE_BYTES`] in the directory. Other work
/// can only lengthen a sample, so sampling ends at the first one below `fast`.
///
/// # Errors
/// What the system says, as on a full disk.
pub fn time_durable_write(directory: &Path, fast: Duration) -> io::Result<Duration> {
    let path = directory.join(PROBE_FILE_NAME);
    let file = File::create(&path)?;
    let shortest = shortest_write(&file, fast);
    std::fs::remove_file(&path)?;
    shortest
}

fn shortest_write(file: &File, fast: Duration) -> io::Result<Duration> {
    let bytes = vec![0xA5; TIMED_WRITE_BYTES];
    let (mut shortest, mut total) = (Duration::MAX, Duration::ZERO);
    let mut samples = 0;
    // The first write allocates the blocks.
    while shortest >= fast && (samples < TIMED_WRITES_MIN || total < TIMED_WRITES_TIME) {
        let started = Instant::now();
        file.write_all_at(&bytes, 0)?;
        file.sync_data()?;
        let took = started.elapsed();
        (shortest, total, samples) = (shortest.min(took), total + took, samples + 1);
    }
    Ok(shortest)
}

/// What must be flushed on the file system of a file or directory.
///
/// On ext4 without a journal `O_DSYNC` and `fdatasync` leave out the length of a file and which of
/// its blocks are written, in kernels from before February 2026. Where the journal cannot be told
/// everything is flushed.
pub fn needed_flush(path: &Path) -> Flush {
    let suffices = match FileSystem::of(path) {
        FileSystem::Ext4 => has_journal(path),
        FileSystem::Ext2 | FileSystem::Ext4SkippingFlushes | FileSystem::Unknown => false,
        FileSystem::Xfs | FileSystem::Btrfs | FileSystem::Other => true,
    };
    if suffices { Flush::Data } else { Flush::Inode }
}

/// Whether the ext4 file system of the path is known to have a journal.
pub(super) fn has_journal(path: &Path) -> bool {
    let place = block_device(path).unwrap_or_default();
    let name = place.file_name().unwrap_or_default();
    let task = Path::new("/sys/fs/ext4").join(name).join("journal_task");
    std::fs::read_to_string(task).is_ok_and(|task| task.trim() != "<none>")
}

/// The alignment with which direct I/O works; `None` when it does not.
fn direct_alignment(path: &Path, works: fn(&File, u32) -> bool) -> Option<u32> {
    let flags = OFlags::DIRECT | Flush::Data.flag();
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .custom_flags(i32::try_from(flags.bits()).ok()?)
        .open(path)
        .ok()?;
    told_alignment(&file)
        .into_iter()
        .chain(ALIGNMENTS_BYTES)
        .find(|alignment| works(&file, *alignment))
}

/// What the kernel says, if it says something usable.
fn told_alignment(file: &File) -> Option<u32> {
    let answer = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN).ok()?;
    if answer.stx_mask & StatxFlags::DIOALIGN.bits() == 0 {
        return None;
    }
    let alignment = answer
        .stx_dio_offset_align
        .max(answer.stx_dio_mem_align)
        .max(512);
    (alignment.is_power_of_two() && alignment <= 4096).then_some(alignment)
}

/// Whether a read of this size returns the start of the file.
fn read_works(file: &File, alignment_bytes: u32) -> bool {
    let mut block = AlignedBuffer::with_capacity(alignment_bytes as usize);
    block.set_len(alignment_bytes as usize);
    file.read_at(block.as_mut_slice(), 0)
        .is_ok_and(|count| count > 0)
}

/// Whether one block of this size, at the second such block, can be written and read back.
fn write_works(file: &File, alignment_bytes: u32) -> bool {
    let Ok(length) = usize::try_from(alignment_bytes) else {
        return false;
    };
    let mut block = AlignedBuffer::with_capacity(length);
    block.extend_from_slice(&vec![0xA5; length]);
    let position = u64::from(alignment_bytes);
    if file.write_all_at(block.as_slice(), position).is_err() {
        return false;
    }
    block.as_mut_slice().fill(0);
    let read = file.read_exact_at(block.as_mut_slice(), position);
    read.is_ok() && block.as_slice().iter().all(|byte| *byte == 0xA5)
}

#[cfg(test)]
mod tests {
    use super::{Abilities, PROBE_FILE_NAME, probe};
    use crate::test_directory::TestDirectory;

    #[test]
    fn a_probe_leaves_nothing_behind_and_obeys_the_operator() {
        let directory = TestDirectory::new("probe");
        let abilities = probe(directory.path(), true).unwrap();
        assert!(abilities.alignment_bytes.is_power_of_two());
        assert!((512..=4096).contains(&abilities.alignment_bytes));
        let forbidden = Abilities {
            direct: false,
            alignment_bytes: 4096,
            ..abilities
        };
        assert_eq!(probe(directory.path(), false).unwrap(), forbidden);
        assert!(!directory.path().join(PROBE_FILE_NAME).exists());
    }

    #[test]
    fn a_directory_that_does_not_exist_is_an_error() {
        let directory = TestDirectory::new("probe-missing");
        probe(&directory.path().join("missing"), true).unwrap_err();
    }
}
