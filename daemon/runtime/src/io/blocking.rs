//! The disk operations as plain blocking system calls, for a helper thread.
//!
//! What it is        open with durable creation, lengths, names and directories; on epoll reads and
//!                   writes as well.
//! Invariants        1. a call that creates, renames or removes a name adds its directory to a list
//!                      before it does: the caller syncs them, after a failure too.
//!                   2. a failed sync is never tried again on the same file; callers poison the
//!                      file.
//! Source            docs/internals/decisions/crate-interfaces.md; fsync(2) on directories.

use std::collections::BTreeSet;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Instant;

use kafka_lite::order::StableSort;
use rustix::fs::{
    Advice, FallocateFlags, FlockOperation, OFlags, Timespec, Timestamps, UTIME_NOW, UTIME_OMIT,
    fadvise, fallocate, flock, futimens,
};
use rustix::io::Errno;
use storage_segments::aligned_buffer::{AlignedBuffer, MEMORY_ALIGNMENT_BYTES};
use storage_segments::disk::{DirectoryEntry, DiskError, OpenMode, Operation, Resize, Shortage};

use crate::limits::{
    EARLIER_WRITERS_PAUSE, EARLIER_WRITERS_TIMEOUT, FLASH_PAGE_BYTES, OWN_PAGES_UNIT_BYTES,
};

/// Mode of directories that we make: for the owner only.
const DIRECTORY_MODE: u32 = 0o700;

/// Mode of files that we make: for the owner only.
const FILE_MODE: u32 = 0o600;

/// Zeros that are written at once where a file system cannot reserve.
const ZEROS_BYTES: usize = 64 * 1024;

/// Words for an error of the system.
pub fn disk_error(operation: Operation, path: &str, error: &io::Error) -> DiskError {
    let path = path.to_owned();
    let kind = error.kind();
    let code = error.raw_os_error().map(Errno::from_raw_os_error);
    let shortage = match (kind, code) {
        (ErrorKind::StorageFull | ErrorKind::QuotaExceeded, _) => Some(Shortage::Device),
        (ErrorKind::FileTooLarge, _) => Some(Shortage::FileSize),
        (_, Some(Errno::MFILE | Errno::NFILE)) => Some(Shortage::OpenFiles),
        _ => None,
    };
    if let Some(shortage) = shortage {
        return DiskError::Full {
            shortage,
            operation,
            path,
        };
    }
    if kind == ErrorKind::NotFound {
        return DiskError::NotFound { operation, path };
    }
    DiskError::Io {
        operation,
        path,
        code: error.raw_os_error(),
        reason: error.to_string(),
    }
}

/// Free bytes for an unprivileged process, and all bytes, of the file system under `root`.
///
/// # Errors
/// What the system says.
pub fn space(root: &Path) -> io::Result<(u64, u64)> {
    let figures = rustix::fs::statvfs(root)?;
    let bytes = |blocks: u64| blocks.saturating_mul(figures.f_frsize);
    Ok((bytes(figures.f_bavail), bytes(figures.f_blocks)))
}

/// Whether `path` leads to the directory `root`, or to another one or none.
///
/// # Errors
/// What the system says when that cannot be told.
pub fn leads_to(path: &Path, root: &Path) -> io::Result<bool> {
    let ours = rustix::fs::stat(root)?;
    match rustix::fs::stat(path) {
        Ok(found) => Ok((found.st_dev, found.st_ino) == (ours.st_dev, ours.st_ino)),
        Err(Errno::NOENT) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// What a flush makes durable beside the bytes of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flush {
    /// The way to them: `O_DSYNC`, `fdatasync`.
    Data,
    /// All that is known of the file, its times too: `O_SYNC`, `fsync`. With a journal of the file
    /// system that is a transaction for each write: 12 KiB more, and a second flush.
    Inode,
}

impl Flush {
    /// The flag of open(2) with which each write is flushed.
    pub const fn flag(self) -> OFlags {
        match self {
            // The constant of that name in `rustix` 1.1 is `O_SYNC` on Linux.
            Self::Data => OFlags::from_bits_retain(libc::O_DSYNC.cast_unsigned()),
            Self::Inode => OFlags::SYNC,
        }
    }

    /// Flushes the file.
    ///
    /// # Errors
    /// What the system says.
    pub fn sync(self, file: &File) -> io::Result<()> {
        match self {
            Self::Data => file.sync_data(),
            Self::Inode => file.sync_all(),
        }
    }
}

/// Opens a file; `flags` are added to what the mode asks for.
///
/// # Errors
/// What the system says.
pub fn open(
    root: &Path,
    path: &str,
    mode: OpenMode,
    flags: OFlags,
    changed: &mut Vec<File>,
) -> io::Result<File> {
    let full = root.join(path);
    let mut options = OpenOptions::new();
    options
        .read(true)
        .write(mode.write)
        .mode(FILE_MODE)
        .custom_flags(i32::try_from(flags.bits()).unwrap_or(0));
    match options.open(&full) {
        Err(error) if mode.create && error.kind() == ErrorKind::NotFound => {}
        Ok(file) if mode.durable && mode.write => {
            hold(&file, &full)?;
            // Recovery and the scrub must read the disk, also without direct I/O. After a failed
            // flush, the page cache may hold bytes that the disk lacks.
            let _advised: Result<(), Errno> = fadvise(&file, 0, None, Advice::DontNeed);
            return Ok(file);
        }
        other => return other,
    }
    let directory = parent_of(root, &full);
    create_directories(root, directory, changed)?;
    // Opened first, here and below: without a descriptor for it nothing has changed.
    changed.push(File::open(directory)?);
    let created = options.write(true).create(true).open(&full)?;
    if mode.durable {
        hold(&created, &full)?;
    }
    Ok(created)
}

/// Files under the root that this process has marked; one list for all shards, since a shard may
/// open another's.
static HELD: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

/// Marks the file as written by this process, once the writes of a killed one are over.
///
/// An io_uring outlives its process: what was on the way to the disk at `kill -9` still gets there
/// and would land on what the next process writes. Each open description that durable writes go
/// through holds a shared lock, and the kernel lets go of it with the last write that uses it. The
/// first time a process opens the file it waits for the exclusive lock, then shares it.
fn hold(file: &File, path: &Path) -> io::Result<()> {
    let mut held = HELD.lock().unwrap_or_else(PoisonError::into_inner);
    if held.insert(path.to_owned()) {
        wait_for_earlier_writers(file)?;
    }
    Ok(flock(file, FlockOperation::LockShared)?)
}

/// The mark goes with the file, to its new name or away.
fn move_mark(from: &Path, to: Option<&Path>) {
    let mut held = HELD.lock().unwrap_or_else(PoisonError::into_inner);
    if held.remove(from)
        && let Some(to) = to
    {
        held.insert(to.to_owned());
    }
}

fn wait_for_earlier_writers(file: &File) -> io::Result<()> {
    let deadline = Instant::now() + EARLIER_WRITERS_TIMEOUT;
    loop {
        match flock(file, FlockOperation::NonBlockingLockExclusive) {
            Err(error) if error == Errno::WOULDBLOCK && Instant::now() < deadline => {
                thread::sleep(EARLIER_WRITERS_PAUSE);
            }
            other => return other.map_err(Into::into),
        }
    }
}

/// Reads until `length` bytes are there or the file ends, and returns the count.
///
/// # Errors
/// What the system says.
pub fn read(
    file: &File,
    position: u64,
    buffer: &mut AlignedBuffer,
    length: usize,
    alignment: Option<usize>,
) -> io::Result<usize> {
    buffer.set_len(length);
    let mut done = 0;
    while let Some(rest) = buffer.as_mut_slice().get_mut(done..)
        && !rest.is_empty()
    {
        match file.read_at(rest, position + offset_of(done)) {
            Ok(0) => break,
            Ok(count) => done += count,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => {
                buffer.set_len(0);
                return Err(error);
            }
        }
        if ends_inside_block(done, alignment) {
            break;
        }
    }
    buffer.set_len(done);
    Ok(done)
}

/// Writes the whole buffer.
///
/// # Errors
/// What the system says.
pub fn write(file: &File, position: u64, buffer: &AlignedBuffer) -> io::Result<()> {
    file.write_all_at(buffer.as_slice(), position)
}

/// Changes the length of a file or reserves its blocks.
///
/// # Errors
/// What the system says. Where the file system cannot reserve, zeros are written instead.
pub fn resize(file: &File, how: Resize) -> io::Result<()> {
    match how {
        Resize::SetLength(length) => file.set_len(length),
        Resize::Reserve(length) => match fallocate(file, FallocateFlags::empty(), 0, length) {
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => write_zeros_up_to(file, length),
            other => Ok(other?),
        },
    }
}

/// Reserves whole flash pages for the first `bytes` of an empty file, without changing its length.
/// Returns whether the file system has done so.
pub fn reserve_own_pages(file: &File, bytes: u64) -> bool {
    // The extra page keeps the next file away even if the blocks are not aligned.
    let reserved = (bytes + FLASH_PAGE_BYTES).next_multiple_of(OWN_PAGES_UNIT_BYTES);
    let is_reserved = fallocate(file, FallocateFlags::KEEP_SIZE, 0, reserved).is_ok()
        && (file.metadata()).is_ok_and(|found| found.len() == 0 && found.blocks() << 9 >= reserved);
    if !is_reserved {
        // A nearly full disk needs those blocks for the other copy.
        drop(file.set_len(0));
    }
    is_reserved
}

/// Makes the inode of a file dirty, by setting its access time. Only the file's owner may do that.
///
/// # Errors
/// The system's error.
pub fn mark_inode_dirty(file: &File) -> io::Result<()> {
    let special = |tv_nsec| Timespec { tv_sec: 0, tv_nsec };
    let times = Timestamps {
        last_access: special(UTIME_NOW),
        last_modification: special(UTIME_OMIT),
    };
    Ok(futimens(file, &times)?)
}

/// Whether an error says that the disk has no free block or no free inode.
pub fn is_full(error: &io::Error) -> bool {
    [ErrorKind::StorageFull, ErrorKind::QuotaExceeded].contains(&error.kind())
}

/// Renames over an existing name.
///
/// # Errors
/// What the system says.
pub fn rename(root: &Path, from: &str, to: &str, changed: &mut Vec<File>) -> io::Result<()> {
    let (from, to) = (root.join(from), root.join(to));
    let (source, target) = (parent_of(root, &from), parent_of(root, &to));
    create_directories(root, target, changed)?;
    changed.push(File::open(target)?);
    if source != target {
        changed.push(File::open(source)?);
    }
    std::fs::rename(&from, &to)?;
    move_mark(&from, Some(&to));
    Ok(())
}

/// Removes a file or an empty directory.
///
/// # Errors
/// What the system says.
pub fn remove(root: &Path, path: &str, changed: &mut Vec<File>) -> io::Result<()> {
    let full = root.join(path);
    let is_directory = std::fs::symlink_metadata(&full)?.is_dir();
    changed.push(File::open(parent_of(root, &full))?);
    if is_directory {
        std::fs::remove_dir(&full)?;
    } else {
        std::fs::remove_file(&full)?;
        move_mark(&full, None);
    }
    Ok(())
}

/// Lists a directory in the order of names; a missing one is empty. Names that are not UTF-8 are
/// none of ours and are left out.
///
/// # Errors
/// What the system says.
pub fn list(root: &Path, directory: &str) -> io::Result<Vec<DirectoryEntry>> {
    let entries = match std::fs::read_dir(root.join(directory)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    let mut all = Vec::new();
    for entry in entries {
        let entry = entry?;
        let Ok(name) = entry.file_name().into_string() else {
            continue;
        };
        let metadata = match entry.metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            other => other?,
        };
        let is_directory = metadata.is_dir();
        let length_bytes = if is_directory { 0 } else { metadata.len() };
        all.push(DirectoryEntry {
            name,
            length_bytes,
            is_directory,
        });
    }
    all.stable_sort();
    Ok(all)
}

/// Makes the names inside a directory durable.
///
/// # Errors
/// What the system says.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Whether a direct read ended inside a block, which happens only at the end of the file.
pub fn ends_inside_block(done: usize, alignment: Option<usize>) -> bool {
    alignment.is_some_and(|alignment| !done.is_multiple_of(alignment))
}

/// A memory length as a distance in a file.
pub fn offset_of(length: usize) -> u64 {
    u64::try_from(length).unwrap_or(u64::MAX)
}

fn parent_of<'a>(root: &'a Path, path: &'a Path) -> &'a Path {
    path.parent().unwrap_or(root)
}

/// Makes the missing directories from the root down, and lists those in which one was made.
fn create_directories(root: &Path, directory: &Path, changed: &mut Vec<File>) -> io::Result<()> {
    if directory == root || directory.is_dir() {
        return Ok(());
    }
    let parent = parent_of(root, directory);
    create_directories(root, parent, changed)?;
    changed.push(File::open(parent)?);
    match DirBuilder::new().mode(DIRECTORY_MODE).create(directory) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

/// Extends a file to `length` bytes, all of them written. The file may be open for direct I/O:
/// whole blocks are written, and what goes beyond `length` is cut.
fn write_zeros_up_to(file: &File, length: u64) -> io::Result<()> {
    let end = file.metadata()?.len();
    if end >= length {
        return Ok(());
    }
    let mut zeros = AlignedBuffer::with_capacity(ZEROS_BYTES);
    let block = offset_of(MEMORY_ALIGNMENT_BYTES);
    // The file has the rest of its last block already.
    let mut position = end.next_multiple_of(block);
    file.set_len(position.min(length))?;
    while position < length {
        let rest = (length - position).next_multiple_of(block);
        zeros.set_len(usize::try_from(rest).map_or(ZEROS_BYTES, |rest| rest.min(ZEROS_BYTES)));
        write(file, position, &zeros)?;
        position += offset_of(zeros.len());
    }
    file.set_len(length)
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::sync::mpsc;
    use std::time::Duration;

    use rustix::fs::{FlockOperation, OFlags, flock};
    use storage_segments::disk::OpenMode;

    use super::{HELD, open, remove, rename, write_zeros_up_to};
    use crate::test_directory::TestDirectory;

    const DURABLE: OpenMode = OpenMode {
        write: true,
        create: true,
        durable: true,
        direct: false,
    };

    /// What a killed process's ring holds on to: an open description with its shared lock.
    fn earlier_writer(directory: &TestDirectory) -> File {
        let file = File::create(directory.path().join("ring")).unwrap();
        flock(&file, FlockOperation::LockShared).unwrap();
        file
    }

    #[test]
    fn a_durable_file_is_not_opened_before_the_writes_of_a_killed_process_are_over() {
        let directory = TestDirectory::new("fence");
        let earlier = earlier_writer(&directory);
        let root = directory.path().to_owned();
        let (sender, opened) = mpsc::channel();
        let opening = std::thread::spawn(move || {
            let file = open(&root, "ring", DURABLE, OFlags::empty(), &mut Vec::new());
            sender.send(()).unwrap();
            file
        });
        let early = opened.recv_timeout(Duration::from_millis(100));
        assert!(
            early.is_err(),
            "it was opened below a write that is under way"
        );
        drop(earlier);
        opened.recv_timeout(Duration::from_secs(10)).unwrap();
        let first = opening.join().unwrap().unwrap();
        // This process knows its own descriptions and does not wait for them.
        let second = open(
            directory.path(),
            "ring",
            DURABLE,
            OFlags::empty(),
            &mut Vec::new(),
        )
        .unwrap();
        drop((first, second));
    }

    #[test]
    fn a_file_that_is_only_read_waits_for_nobody() {
        let directory = TestDirectory::new("fence-read");
        let _earlier = earlier_writer(&directory);
        let mode = OpenMode {
            write: false,
            create: false,
            durable: true,
            direct: false,
        };
        open(
            directory.path(),
            "ring",
            mode,
            OFlags::empty(),
            &mut Vec::new(),
        )
        .unwrap();
    }

    #[test]
    fn a_file_that_is_gone_is_not_remembered() {
        let directory = TestDirectory::new("marks");
        let root = directory.path();
        let is_held = |name: &str| HELD.lock().unwrap().contains(&root.join(name));
        drop(open(root, "one", DURABLE, OFlags::empty(), &mut Vec::new()).unwrap());
        rename(root, "one", "two", &mut Vec::new()).unwrap();
        assert!(is_held("two") && !is_held("one"));
        remove(root, "two", &mut Vec::new()).unwrap();
        assert!(!is_held("two"));
    }

    #[test]
    fn zeros_are_written_behind_what_a_file_has_where_nothing_can_be_reserved() {
        let directory = TestDirectory::new("zeros");
        let path = directory.path().join("segment");
        for (before, length) in [(0, 5_000), (1_000, 200_001), (4_096, 4_097), (9_000, 100)] {
            std::fs::write(&path, vec![7; before]).unwrap();
            let file = open(
                directory.path(),
                "segment",
                DURABLE,
                OFlags::DIRECT,
                &mut Vec::new(),
            )
            .unwrap();
            write_zeros_up_to(&file, length).unwrap();
            let mut expected = vec![7; before];
            expected.resize(before.max(usize::try_from(length).unwrap()), 0);
            assert!(
                std::fs::read(&path).unwrap() == expected,
                "{before} {length}"
            );
        }
    }
}
