//! The disk of one shard: [`storage_segments::disk::Disk`] over io_uring or over helper threads.
//!
//! What it is        the choice between the two ways, the flags a file is opened with, and the
//!                   counters.
//! What it is not    a cache or a scheduler.
//! Invariants        1. opening, lengths, names and directories always go through a helper thread:
//!                      monoio has no operation for them, and they may block for long.
//!                   2. a finished write to a durable file is on stable storage: O_DIRECT with
//!                      O_DSYNC where that is proven to flush the device, otherwise a buffered
//!                      write followed by fdatasync.
//!                   3. a file whose sync failed refuses every further write and sync (fsync is
//!                      never retried).

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use rustix::fs::OFlags;
use storage_segments::aligned_buffer::AlignedBuffer;
use storage_segments::disk::{
    DirectoryEntry, Disk, DiskError, OpenMode, Operation, Resize, Returned,
};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::blocking::{self, disk_error, offset_of};
use super::disk_ring::RingFile;
use super::disk_thread::ThreadFile;
use super::file_system::FileSystem;
use super::helper_thread::Helper;
use super::probe::Abilities;
use crate::data_directory::Progress;
use crate::limits::{FLASH_PAGE_BYTES, PAGE_CACHE_TIME, READ_RETRY_INTERVAL, READ_RETRY_TIME};
use crate::metrics::histogram::Histogram;
use crate::metrics::{Collector, Family, Kind};
use crate::sys::memory::prefer_huge_pages;
use crate::task;

/// Files are spread over this many flush locks by their path, so all handles of a file share one.
const FLUSH_LOCK_COUNT: usize = 64;

/// How the data of files is read and written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileDriver {
    /// Through the shard's ring.
    Ring,
    /// Through helper threads, since epoll knows no files.
    Thread,
}

impl FileDriver {
    /// The runtime driver that goes with it, for people.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ring => "io_uring",
            Self::Thread => "epoll",
        }
    }
}

/// The disk of one shard; clones share it.
#[derive(Clone, Debug)]
pub struct FileDisk {
    inner: Rc<Inner>,
}

#[derive(Debug)]
struct Inner {
    root: Arc<Path>,
    driver: FileDriver,
    abilities: Abilities,
    helper: Helper,
    counters: DiskCounters,
    /// Semaphores with one permit, which they grant in the order of the requests.
    flush_locks: [Semaphore; FLUSH_LOCK_COUNT],
    retries_reads: Cell<bool>,
    first_read_error_at: Cell<Option<Instant>>,
}

/// An open file; clones share it, the last one closes it.
#[derive(Clone, Debug)]
pub struct DiskFile {
    inner: Rc<OpenFile>,
}

#[derive(Debug)]
struct OpenFile {
    path: String,
    data: FileData,
    /// Multiple that reads end at, for direct I/O.
    alignment: Option<usize>,
    /// A finished write is on stable storage.
    durable: bool,
    /// A write is followed by fdatasync.
    sync_after_write: bool,
    poisoned: Cell<bool>,
    /// Bytes that the last counted flash page still takes. A flush wastes them.
    page_free_bytes: Cell<u64>,
    /// The last write that was counted and not flushed, if it went to the page cache.
    cached_write: Cell<Option<Write>>,
}

#[derive(Clone, Copy, Debug)]
struct Write {
    position: u64,
    length: usize,
    time: Instant,
}

impl OpenFile {
    /// Notes a write; returns whether it only replaces one that is still in the page cache.
    fn replaces_cached(&self, write: Write) -> bool {
        let is_replaced = |earlier: Write| {
            earlier.position == write.position
                && earlier.length >= write.length
                && write.time < earlier.time + PAGE_CACHE_TIME
        };
        let replaces = self.cached_write.get().is_some_and(is_replaced);
        if !replaces && !self.durable && self.alignment.is_none() {
            self.cached_write.set(Some(write));
        }
        replaces
    }
}

#[derive(Debug)]
enum FileData {
    Ring(RingFile),
    Thread(ThreadFile),
}

impl FileData {
    fn duplicate(&self) -> io::Result<File> {
        match self {
            Self::Ring(data) => data.duplicate(),
            Self::Thread(data) => data.duplicate(),
        }
    }
}

/// What a shard did to its disk.
#[derive(Debug, Default)]
pub struct DiskCounters {
    /// What the file system adds to each flush, in whole flash pages.
    flush_overhead_bytes: u64,
    bytes_written: Cell<u64>,
    bytes_programmed: Cell<u64>,
    bytes_read: Cell<u64>,
    writes: Cell<u64>,
    reads: Cell<u64>,
    operations: Cell<u64>,
    failures: Cell<u64>,
    durable_write_seconds: Histogram,
    sync_seconds: Histogram,
}

impl FileDisk {
    /// The disk under `root`, with what probing found there.
    pub fn new(root: PathBuf, driver: FileDriver, abilities: Abilities, helper: Helper) -> Self {
        let overhead_bytes = abilities.file_system.flush_overhead_bytes();
        Self {
            inner: Rc::new(Inner {
                root: root.into(),
                driver,
                abilities,
                helper,
                counters: DiskCounters {
                    flush_overhead_bytes: overhead_bytes.next_multiple_of(FLASH_PAGE_BYTES),
                    ..DiskCounters::default()
                },
                flush_locks: std::array::from_fn(|_| Semaphore::new(1)),
                retries_reads: Cell::new(false),
                first_read_error_at: Cell::new(None),
            }),
        }
    }

    /// The data directory, for files that a helper thread reads and writes.
    pub fn root(&self) -> Arc<Path> {
        Arc::clone(&self.inner.root)
    }

    /// How the data of files is read and written.
    pub fn driver(&self) -> FileDriver {
        self.inner.driver
    }

    /// Whether a failed read or open is repeated, until [`READ_RETRY_TIME`] after the first
    /// failure. Recovery discards what it cannot read, so it has to outlast a reset of the device.
    pub fn set_retries_reads(&self, retries: bool) {
        self.inner.retries_reads.set(retries);
    }

    /// Waits for the next attempt after `error`; returns whether there is one.
    async fn wait_for_retry(&self, error: &DiskError) -> bool {
        let is_unreadable = matches!(error, DiskError::Io { .. }) && error.damage().is_some();
        if !is_unreadable || !self.inner.retries_reads.get() {
            return false;
        }
        let since = self.inner.first_read_error_at.get().unwrap_or_else(|| {
            tracing::warn!(%error, wait = ?READ_RETRY_TIME, "recovery failed to read; retrying");
            Instant::now()
        });
        self.inner.first_read_error_at.set(Some(since));
        let retries = since.elapsed() < READ_RETRY_TIME;
        if retries {
            // Boxed, so that it does not enlarge the future of every read.
            Box::pin(task::sleep(READ_RETRY_INTERVAL)).await;
        }
        retries
    }

    /// What the file system can do.
    pub fn abilities(&self) -> Abilities {
        self.inner.abilities
    }

    /// The number of operations that have ended, also with an error.
    pub fn completed_operations(&self) -> u64 {
        self.inner.counters.operations.get()
    }

    /// Adds the counters of this disk.
    pub fn collect(&self, collector: &mut Collector) {
        self.inner.counters.collect(collector);
    }

    /// Free bytes for data, and all bytes, of the file system.
    ///
    /// # Errors
    /// What the system says.
    pub async fn space(&self) -> Result<(u64, u64), DiskError> {
        self.call(Operation::Other("measure"), ".", blocking::space)
            .await
    }

    /// Whether `path` leads to the directory of this disk; see [`blocking::leads_to`].
    ///
    /// # Errors
    /// What the system says.
    pub async fn is_at(&self, path: PathBuf) -> Result<bool, DiskError> {
        let look = move |root: &Path| blocking::leads_to(&path, root);
        self.call(Operation::Other("stat"), ".", look).await
    }

    /// When a file was last written, ms since 1970, rounded up to a second.
    ///
    /// # Errors
    /// What the system says.
    pub async fn modified_ms(&self, path: &str) -> Result<i64, DiskError> {
        let file = PathBuf::from(path);
        let look = move |root: &Path| root.join(file).metadata();
        let seconds = self
            .call(Operation::Other("stat"), path, look)
            .await?
            .mtime();
        Ok(seconds.saturating_add(1).saturating_mul(1_000))
    }

    /// Reads a cluster member's progress; `None` if the file is missing, corrupt or unreadable.
    pub async fn load_progress(&self) -> Option<Progress> {
        let root = Arc::clone(&self.inner.root);
        self.inner.helper.run(move || Progress::load(&root)).await
    }

    /// Stores a cluster member's progress. The caller runs one such call at a time.
    ///
    /// # Errors
    /// What the system says.
    pub async fn store_progress(&self, progress: Progress) -> io::Result<()> {
        let root = Arc::clone(&self.inner.root);
        self.inner.counters.count_metadata();
        self.inner.helper.run(move || progress.store(&root)).await
    }

    /// Runs a blocking system call on the helper.
    async fn call<T: Send + 'static>(
        &self,
        operation: Operation,
        path: &str,
        call: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, DiskError> {
        let root = Arc::clone(&self.inner.root);
        let result = self.inner.helper.run(move || call(&root)).await;
        self.counted(result.map_err(|error| disk_error(operation, path, &error)))
    }

    /// The same for a call that changes names and lists the directories in which it did.
    async fn change_names<T: Send + 'static>(
        &self,
        operation: Operation,
        path: &str,
        call: impl FnOnce(&Path, &mut Vec<File>) -> io::Result<T> + Send + 'static,
    ) -> Result<T, DiskError> {
        let root = Arc::clone(&self.inner.root);
        let helper = &self.inner.helper;
        self.inner.counters.count_metadata();
        let result = helper
            .change_names(move |changed| call(&root, changed))
            .await;
        self.counted(result.map_err(|error| disk_error(operation, path, &error)))
    }

    fn counted<T>(&self, result: Result<T, DiskError>) -> Result<T, DiskError> {
        self.inner.counters.operations.update(|count| count + 1);
        if matches!(result, Err(DiskError::Full { .. } | DiskError::Io { .. })) {
            let failures = &self.inner.counters.failures;
            failures.set(failures.get() + 1);
        }
        result
    }

    /// Waits until no other flush of the file is in progress, if the file system needs that.
    async fn lock_for_flush(&self, file: &OpenFile) -> Option<SemaphorePermit<'_>> {
        if !self.inner.abilities.file_system.needs_conservative_writes() {
            return None;
        }
        let index = crc32c::crc32c(file.path.as_bytes()) as usize % FLUSH_LOCK_COUNT;
        self.inner.flush_locks.get(index)?.acquire().await.ok()
    }

    async fn write_data(
        &self,
        file: &DiskFile,
        position: u64,
        buffer: AlignedBuffer,
    ) -> Returned<()> {
        let file = &file.inner;
        let (mut result, buffer) = match &file.data {
            FileData::Ring(data) => data.write(position, buffer).await,
            FileData::Thread(data) => data.write(&self.inner.helper, position, buffer).await,
        };
        if result.is_ok() && file.sync_after_write {
            result = self.sync_data(file).await;
        }
        (
            result.map_err(|error| disk_error(Operation::Write, &file.path, &error)),
            buffer,
        )
    }

    async fn sync_data(&self, file: &OpenFile) -> io::Result<()> {
        if self.inner.abilities.file_system == FileSystem::Ext4SkippingFlushes
            && let Ok(duplicate) = file.data.duplicate()
        {
            // A failure here is no reason to stop the broker: the write has usually done the same.
            let mark = move || drop(blocking::mark_inode_dirty(&duplicate));
            self.inner.helper.run(mark).await;
        }
        let flush = self.inner.abilities.flush;
        let synced = match &file.data {
            FileData::Ring(data) => data.sync(flush).await,
            FileData::Thread(data) => data.sync(&self.inner.helper, flush).await,
        };
        if synced.is_err() {
            file.poisoned.set(true);
        }
        synced
    }
}

impl Disk for FileDisk {
    type File = DiskFile;

    fn alignment_bytes(&self) -> u32 {
        self.inner.abilities.alignment_bytes
    }

    fn prepare_memory(&self, memory: &mut [u8]) {
        prefer_huge_pages(memory);
    }

    fn compute<T: Send + 'static>(
        &self,
        work_bytes: usize,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> {
        self.inner.helper.compute(work_bytes, job)
    }

    async fn open(&self, path: &str, mode: OpenMode) -> Result<DiskFile, DiskError> {
        let file_system = self.inner.abilities.file_system;
        let needs_page_cache = mode.write && file_system.needs_conservative_writes();
        let direct = mode.direct && self.inner.abilities.direct && !needs_page_cache;
        let synchronous = mode.durable && direct;
        let mut flags = OFlags::empty();
        flags.set(OFlags::DIRECT, direct);
        flags.set(self.inner.abilities.flush.flag(), synchronous);
        let name = path.to_owned();
        let open = move |root: &Path, changed: &mut Vec<File>| {
            blocking::open(root, &name, mode, flags, changed)
        };
        // What is there already does not wait for names that others change.
        let file = if mode.create {
            self.change_names(Operation::Open, path, open).await?
        } else {
            loop {
                let open = open.clone();
                match self
                    .call(Operation::Open, path, move |root| {
                        open(root, &mut Vec::new())
                    })
                    .await
                {
                    Err(error) if self.wait_for_retry(&error).await => {}
                    result => break result?,
                }
            }
        };
        let data = match self.inner.driver {
            FileDriver::Ring => FileData::Ring(
                RingFile::new(file).map_err(|error| disk_error(Operation::Open, path, &error))?,
            ),
            FileDriver::Thread => FileData::Thread(ThreadFile::new(file)),
        };
        let alignment = usize::try_from(self.inner.abilities.alignment_bytes).unwrap_or(4096);
        Ok(DiskFile {
            inner: Rc::new(OpenFile {
                path: path.to_owned(),
                data,
                alignment: direct.then_some(alignment),
                durable: mode.durable,
                sync_after_write: mode.durable && !synchronous,
                poisoned: Cell::new(false),
                page_free_bytes: Cell::new(0),
                cached_write: Cell::new(None),
            }),
        })
    }

    async fn read(
        &self,
        file: &DiskFile,
        position: u64,
        mut buffer: AlignedBuffer,
        length_bytes: u32,
    ) -> Returned<u32> {
        let file = &file.inner;
        let length = usize::try_from(length_bytes)
            .unwrap_or(usize::MAX)
            .min(buffer.capacity());
        let result = loop {
            let (result, returned) = match &file.data {
                FileData::Ring(data) => data.read(position, buffer, length, file.alignment).await,
                FileData::Thread(data) => {
                    let helper = &self.inner.helper;
                    data.read(helper, position, buffer, length, file.alignment)
                        .await
                }
            };
            buffer = returned;
            match result.map_err(|error| disk_error(Operation::Read, &file.path, &error)) {
                Err(error) if self.wait_for_retry(&error).await => {}
                result => break result,
            }
        };
        if let Ok(count) = result {
            self.inner.counters.count_read(count);
        }
        let count = self
            .counted(result)
            .map(|count| u32::try_from(count).unwrap_or(u32::MAX));
        (count, buffer)
    }

    async fn write(&self, file: &DiskFile, position: u64, buffer: AlignedBuffer) -> Returned<()> {
        let _permit = if file.inner.sync_after_write {
            self.lock_for_flush(&file.inner).await
        } else {
            None
        };
        if file.inner.poisoned.get() {
            return (Err(poisoned(Operation::Write, &file.inner.path)), buffer);
        }
        let started = Instant::now();
        let (result, buffer) = self.write_data(file, position, buffer).await;
        if result.is_ok() {
            let write = Write {
                position,
                length: buffer.len(),
                time: started,
            };
            self.inner.counters.count_write(&file.inner, write);
            if file.inner.durable {
                let seconds = &self.inner.counters.durable_write_seconds;
                seconds.record(started.elapsed());
            }
        }
        (self.counted(result), buffer)
    }

    async fn sync(&self, file: &DiskFile) -> Result<(), DiskError> {
        let file = &file.inner;
        let _permit = self.lock_for_flush(file).await;
        if file.poisoned.get() {
            return Err(poisoned(Operation::Other("sync"), &file.path));
        }
        let started = Instant::now();
        let synced = self.sync_data(file).await;
        file.page_free_bytes.set(0);
        file.cached_write.set(None);
        self.inner.counters.count_metadata();
        self.inner.counters.sync_seconds.record(started.elapsed());
        self.counted(
            synced.map_err(|error| disk_error(Operation::Other("sync"), &file.path, &error)),
        )
    }

    async fn resize(&self, file: &DiskFile, how: Resize) -> Result<(), DiskError> {
        let file = &file.inner;
        let duplicate = file.data.duplicate();
        let duplicate = duplicate
            .map_err(|error| disk_error(Operation::Other("resize"), &file.path, &error))?;
        self.call(Operation::Other("resize"), &file.path, move |_root| {
            blocking::resize(&duplicate, how)
        })
        .await
    }

    async fn reserve_own_pages(&self, file: &DiskFile, bytes: u64) {
        if let Ok(file) = file.inner.data.duplicate() {
            let reserve = move || blocking::reserve_own_pages(&file, bytes);
            self.inner.helper.run(reserve).await;
        }
    }

    async fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        let (source, target) = (from.to_owned(), to.to_owned());
        self.change_names(Operation::Other("rename"), from, move |root, changed| {
            blocking::rename(root, &source, &target, changed)
        })
        .await
    }

    async fn remove(&self, path: &str) -> Result<(), DiskError> {
        let name = path.to_owned();
        self.change_names(Operation::Other("remove"), path, move |root, changed| {
            blocking::remove(root, &name, changed)
        })
        .await
    }

    async fn list(&self, directory: &str) -> Result<Vec<DirectoryEntry>, DiskError> {
        let name = directory.to_owned();
        self.call(Operation::Other("list"), directory, move |root| {
            blocking::list(root, &name)
        })
        .await
    }
}

impl DiskCounters {
    fn count_write(&self, file: &OpenFile, write: Write) {
        self.writes.set(self.writes.get() + 1);
        if file.replaces_cached(write) {
            return;
        }
        let length = write.length;
        let bytes = self.bytes_written.get() + offset_of(length);
        self.bytes_written.set(bytes);
        let (length, free) = (offset_of(length), file.page_free_bytes.get());
        let programmed = length
            .saturating_sub(free)
            .next_multiple_of(FLASH_PAGE_BYTES);
        self.bytes_programmed
            .set(self.bytes_programmed.get() + programmed);
        if file.durable {
            self.bytes_programmed
                .update(|bytes| bytes + self.flush_overhead_bytes);
        } else {
            file.page_free_bytes.set(free + programmed - length);
        }
    }

    /// Counts flash pages for what the file system writes to make a length or a name durable.
    fn count_metadata(&self) {
        let metadata_bytes = self.flush_overhead_bytes.max(FLASH_PAGE_BYTES);
        self.bytes_programmed.update(|bytes| bytes + metadata_bytes);
    }

    fn count_read(&self, length: usize) {
        self.reads.set(self.reads.get() + 1);
        self.bytes_read
            .set(self.bytes_read.get() + offset_of(length));
    }

    fn collect(&self, collector: &mut Collector) {
        collector.number(&BYTES_WRITTEN, &[], self.bytes_written.get());
        collector.number(&BYTES_PROGRAMMED, &[], self.bytes_programmed.get());
        collector.number(&BYTES_READ, &[], self.bytes_read.get());
        collector.number(&WRITES, &[], self.writes.get());
        collector.number(&READS, &[], self.reads.get());
        collector.number(&FAILURES, &[], self.failures.get());
        collector.histogram(&DURABLE_WRITE, &[], self.durable_write_seconds.snapshot());
        collector.histogram(&SYNC, &[], self.sync_seconds.snapshot());
    }
}

fn poisoned(operation: Operation, path: &str) -> DiskError {
    DiskError::Io {
        operation,
        path: path.to_owned(),
        code: None,
        reason: "an earlier flush of this file failed; its content is unknown".to_owned(),
    }
}

static BYTES_WRITTEN: Family = Family {
    name: "sluice_disk_written_bytes_total",
    help: "Bytes written to files of the data directory, without overwrites in the page cache.",
    kind: Kind::Counter,
};
static BYTES_PROGRAMMED: Family = Family {
    name: "sluice_disk_programmed_bytes_total",
    help: "Estimate of what flash programs for the writes: whole pages of 16 KiB for each flush.",
    kind: Kind::Counter,
};
static BYTES_READ: Family = Family {
    name: "sluice_disk_read_bytes_total",
    help: "Bytes read from files of the data directory.",
    kind: Kind::Counter,
};
static WRITES: Family = Family {
    name: "sluice_disk_writes_total",
    help: "Writes to files of the data directory.",
    kind: Kind::Counter,
};
static READS: Family = Family {
    name: "sluice_disk_reads_total",
    help: "Reads from files of the data directory.",
    kind: Kind::Counter,
};
static FAILURES: Family = Family {
    name: "sluice_disk_failures_total",
    help: "Disk operations that failed, a full disk included.",
    kind: Kind::Counter,
};
static DURABLE_WRITE: Family = Family {
    name: "sluice_disk_durable_write_seconds",
    help: "Latency of a synchronous (durable) write.",
    kind: Kind::Histogram,
};
static SYNC: Family = Family {
    name: "sluice_disk_sync_seconds",
    help: "Latency of a file flush.",
    kind: Kind::Histogram,
};
