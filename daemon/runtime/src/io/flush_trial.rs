//! The doctor's trial writes: how long each takes, and whether it flushes the device.
//!
//! They overwrite blocks with the journal's flags and I/O driver, because a file system may flush
//! for one kind of write and not for another.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{Mode, OFlags};
use storage_segments::aligned_buffer::AlignedBuffer;

use super::blocking::{self, Flush, offset_of};
use super::disk_ring::RingFile;
use super::file_system::FileSystem;
use super::probe::needed_flush;
use super::write_cache::WriteCaches;

/// The file needs a name: btrfs and f2fs flush an unlinked file differently.
pub const TRIAL_FILE_NAME: &str = "sluice.trial";

const BLOCK_BYTES: usize = 4096;

/// Writes of one block, unless they take longer than [`TRIAL_TIME_MAX`] in all.
const WRITE_COUNT: usize = 15;
const TRIAL_TIME_MAX: Duration = Duration::from_secs(3);

/// The outcome of one durable write.
#[derive(Clone, Copy, Debug)]
pub struct TrialWrite {
    /// Including its flush.
    pub duration: Duration,
    /// Whether the device completed a flush meanwhile; `None` if the kernel does not show that.
    pub is_device_flushed: Option<bool>,
}

/// The file of a trial. Dropping it removes the file.
#[derive(Debug)]
pub struct FlushTrial {
    path: PathBuf,
    file: File,
}

impl FlushTrial {
    /// Creates the file, in place of one that an interrupted trial has left.
    ///
    /// # Errors
    /// The system's error.
    pub fn create(directory: &Path) -> io::Result<Self> {
        let owner = directory.metadata()?;
        let path = directory.join(TRIAL_FILE_NAME);
        // If an old file stays, the creation fails.
        drop(fs::remove_file(&path));
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(0o600);
        let file = options.open(&path)?;
        // Root must leave no file of its own in a data directory. For other users this may fail.
        drop(fchown(&file, Some(owner.uid()), Some(owner.gid())));
        Ok(Self { path, file })
    }

    /// Makes the writes. `allows_direct_io` is `storage.direct.io`.
    ///
    /// # Errors
    /// The system's error.
    pub fn run(&self, caches: &WriteCaches, allows_direct_io: bool) -> io::Result<Vec<TrialWrite>> {
        let zeros = vec![0; WRITE_COUNT * BLOCK_BYTES];
        self.file.write_all_at(&zeros, 0)?;
        self.file.sync_all()?;

        let flush = needed_flush(&self.path);
        // The kernel does not count writes with FUA, so such a disk gets explicit flushes.
        let is_direct = allows_direct_io
            && !FileSystem::of(&self.path).needs_conservative_writes()
            && !caches.support_fua();
        if is_direct && let Some(file) = self.reopen_for_direct_io(flush) {
            return measure(&file, None, caches);
        }
        measure(&self.file, Some(flush), caches)
    }

    fn reopen_for_direct_io(&self, flush: Flush) -> Option<File> {
        // Not by its name, which the owner of the directory could point at another file.
        let link = format!("/proc/self/fd/{}", self.file.as_raw_fd());
        let flags = OFlags::WRONLY | OFlags::CLOEXEC | OFlags::DIRECT | flush.flag();
        let descriptor = rustix::fs::open(link, flags, Mode::empty()).ok()?;
        Some(descriptor.into())
    }
}

impl Drop for FlushTrial {
    fn drop(&mut self) {
        drop(fs::remove_file(&self.path));
    }
}

/// `flush` follows each write; it is `None` for a file whose writes are synchronous.
fn measure(file: &File, flush: Option<Flush>, caches: &WriteCaches) -> io::Result<Vec<TrialWrite>> {
    let builder = monoio::RuntimeBuilder::<monoio::FusionDriver>::new();
    let mut runtime = builder.enable_timer().build()?;
    let deadline = Instant::now() + TRIAL_TIME_MAX;
    let mut writes = Vec::new();
    for index in 0..WRITE_COUNT {
        let count_before = caches.flush_count();
        let started = Instant::now();
        runtime.block_on(write_block(file, offset_of(index * BLOCK_BYTES), flush))?;
        let duration = started.elapsed();
        let counts = count_before.zip(caches.flush_count());
        writes.push(TrialWrite {
            duration,
            is_device_flushed: counts.map(|(before, after)| after != before),
        });
        if Instant::now() >= deadline {
            break;
        }
    }
    Ok(writes)
}

async fn write_block(file: &File, position: u64, flush: Option<Flush>) -> io::Result<()> {
    let mut block = AlignedBuffer::with_capacity(BLOCK_BYTES);
    block.set_len(BLOCK_BYTES);
    block.as_mut_slice().fill(0x5A);
    if monoio::utils::is_legacy() {
        blocking::write(file, position, &block)?;
        return flush.map_or(Ok(()), |flush| flush.sync(file));
    }
    let file = RingFile::new(file.try_clone()?)?;
    file.write(position, block).await.0?;
    match flush {
        Some(flush) => file.sync(flush).await,
        None => Ok(()),
    }
}
