//! What all segments of a shard share: the disk, the buffers, the budget, open files and indexes of
//! closed segments.
//!
//! What it is        the bounds. A closed segment costs [`ClosedSegment`] (40 bytes) until it is
//!                   read.
//! What it is not    the list of segments of a log: the partition log has that.
//! Invariants        1. at most `open_files_max` handles of closed segments. 2. cached indexes stay
//!                   in their bytes.

use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use crate::disk::{Disk, DiskError, OpenMode};
use crate::disk_budget::DiskBudget;
use crate::disk_pacer::DiskPacer;
use crate::index::{ActiveIndexes, SegmentIndex};
use crate::limits::{BLOCK_CACHE_BYTES_MIN, HOLES_PER_OPEN_FILE, REMEMBERED_HOLES_MAX};
use crate::lru::Lru;
use crate::permits::{Permit, Permits};
use crate::segment::error::SegmentError;
use crate::segment::index_file::{load_index, note_batches, remove_index_files, write_index_files};
use crate::segment::pack::remove_packed_file;
use crate::segment::packed::{BlockCache, PackedFile};
use crate::segment::path::{FileKind, file_path};
use crate::segment::reader::SegmentReader;
use crate::segment::source::Source;
use crate::segment::staging::StagingPool;
use crate::segment::survey::Survey;

/// Bounds of a [`SegmentStore`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreOptions {
    /// Size of one staging buffer in bytes, a multiple of 4,096; the largest single write.
    pub staging_buffer_bytes: u32,
    /// Staging buffers: bulk writes in flight on the shard. Who finds none waits.
    pub staging_buffer_count: usize,
    /// Open handles of segments that are only read; the one used longest ago is closed.
    pub open_files_max: u64,
    /// Memory for indexes of closed segments in bytes; the one used longest ago is forgotten.
    /// Those of active segments have as much, and get sparser.
    pub index_cache_bytes: u64,
    /// Kafka's `index.interval.bytes`.
    pub index_interval_bytes: u32,
    /// Memory for unpacked blocks of packed segments in bytes.
    pub block_cache_bytes: u64,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            staging_buffer_bytes: 256 * 1024,
            staging_buffer_count: 4,
            open_files_max: 512,
            index_cache_bytes: 1024 * 1024,
            index_interval_bytes: 4096,
            block_cache_bytes: BLOCK_CACHE_BYTES_MIN,
        }
    }
}

/// What memory knows of a closed segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClosedSegment {
    /// First offset that may be inside, inclusive; names the files.
    pub base_offset: i64,
    /// Offset after the last batch, exclusive.
    pub next_offset: i64,
    /// Largest timestamp of all batches, ms since 1970; `None` without records that have one.
    pub max_timestamp: Option<i64>,
    /// Bytes of the batches: the length of the log file, unless the segment is packed.
    pub size_bytes: u32,
    /// Length of the packed file that has replaced the log file; 0 if there is none.
    pub packed_bytes: u32,
}

impl ClosedSegment {
    /// Whether its batches are in a packed file.
    pub fn is_packed(&self) -> bool {
        self.packed_bytes > 0
    }

    /// Bytes that it takes on the disk.
    pub fn stored_bytes(&self) -> u64 {
        u64::from(match self.is_packed() {
            true => self.packed_bytes,
            false => self.size_bytes,
        })
    }
}

const _: () = assert!(size_of::<ClosedSegment>() <= 48);

/// Key of a segment in the caches.
type SegmentKey = (Rc<str>, i64);

struct Shared<D: Disk> {
    disk: D,
    options: StoreOptions,
    staging: StagingPool,
    budget: DiskBudget,
    pacer: DiskPacer,
    files: RefCell<Lru<SegmentKey, Source<D>>>,
    /// Damaged segments with their holes.
    surveyed: RefCell<Lru<SegmentKey, Source<D>>>,
    blocks: Rc<BlockCache>,
    indexes: RefCell<Lru<SegmentKey, Rc<RefCell<SegmentIndex>>>>,
    active_indexes: RefCell<ActiveIndexes>,
    switches: RefCell<Switches>,
    switch_turn: Permits,
}

/// Segments that compaction replaces while readers are being made.
#[derive(Debug, Default)]
struct Switches {
    /// Being replaced now.
    running: BTreeSet<SegmentKey>,
    /// Replaced since there last was no reader in the making, each with the `count` after that.
    done: BTreeMap<SegmentKey, u64>,
    /// Switches that have ended.
    count: u64,
    /// Readers in the making.
    readers: usize,
}

/// The segments of one shard; clones share it.
pub struct SegmentStore<D: Disk>(Rc<Shared<D>>);

impl<D: Disk> Clone for SegmentStore<D> {
    fn clone(&self) -> Self {
        Self(Rc::clone(&self.0))
    }
}

impl<D: Disk> std::fmt::Debug for SegmentStore<D> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_tuple("SegmentStore")
            .field(&self.0.options)
            .finish()
    }
}

impl<D: Disk> SegmentStore<D> {
    /// A store on `disk` that takes space from `budget`.
    pub fn new(disk: D, budget: DiskBudget, options: StoreOptions) -> Self {
        Self::with_pacer(disk, budget, options, DiskPacer::new())
    }

    /// The same for a store whose background work shares the disk with a journal.
    pub fn with_pacer(
        disk: D,
        budget: DiskBudget,
        options: StoreOptions,
        pacer: DiskPacer,
    ) -> Self {
        let buffer_bytes = (options.staging_buffer_bytes as usize)
            .next_multiple_of(4096)
            .max(8192);
        Self(Rc::new(Shared {
            disk,
            options,
            staging: StagingPool::new(buffer_bytes, options.staging_buffer_count),
            budget,
            pacer,
            files: RefCell::new(Lru::new(options.open_files_max.max(1))),
            surveyed: RefCell::new(Lru::new(REMEMBERED_HOLES_MAX)),
            blocks: Rc::new(BlockCache::new(options.block_cache_bytes)),
            indexes: RefCell::new(Lru::new(options.index_cache_bytes)),
            active_indexes: RefCell::new(ActiveIndexes::new(
                options.index_cache_bytes,
                options.index_interval_bytes,
            )),
            switches: RefCell::default(),
            switch_turn: Permits::new(1),
        }))
    }

    /// A reader of a closed segment; its file and index are opened now unless they are cached.
    ///
    /// Take `segment` out of the log's list in the same instant (no await between).
    ///
    /// # Errors
    /// [`SegmentError::Replaced`]: compaction replaced the segment meanwhile, look it up again.
    /// [`SegmentError::Disk`]; [`SegmentError::Corrupt`] when the index had to be rebuilt and the
    /// log is damaged.
    pub async fn reader(
        &self,
        directory: &Rc<str>,
        segment: &ClosedSegment,
    ) -> Result<SegmentReader<D>, SegmentError> {
        let key = (Rc::clone(directory), segment.base_offset);
        let opening = Opening::new(self);
        if self.0.switches.borrow().running.contains(&key) {
            drop(self.0.switch_turn.acquire().await);
            return Err(SegmentError::Replaced);
        }
        let opened = self.open_reader(directory, segment, &opening).await;
        if opening.was_replaced(&key) {
            self.forget(directory, segment.base_offset);
            return Err(SegmentError::Replaced);
        }
        opened
    }

    async fn open_reader(
        &self,
        directory: &Rc<str>,
        segment: &ClosedSegment,
        opening: &Opening<'_, D>,
    ) -> Result<SegmentReader<D>, SegmentError> {
        let source = self.open_source(directory, segment.base_offset).await?;
        let key = (Rc::clone(directory), segment.base_offset);
        if opening.was_replaced(&key) {
            // The cache may have the old file now. It must lose it before another reader runs.
            return Err(SegmentError::Replaced);
        }
        let packed_size = source.packed.as_ref().map(|packed| packed.size_bytes());
        if let Some(size) = packed_size.filter(|size| *size != segment.size_bytes) {
            let expected = format!("{} bytes of batches", segment.size_bytes);
            return Err(source.corrupt(0, &expected, size.to_string()));
        }
        let cached = self.0.indexes.borrow_mut().get(&key).map(Rc::clone);
        let index = match cached {
            Some(index) => index,
            None => {
                let interval = self.0.options.index_interval_bytes;
                let loaded = load_index(&source, segment.size_bytes, interval).await?;
                let bytes = loaded.index.memory_bytes();
                let index = Rc::new(RefCell::new(loaded.index));
                self.0
                    .indexes
                    .borrow_mut()
                    .insert(key, Rc::clone(&index), bytes);
                index
            }
        };
        let ends = (segment.size_bytes, segment.next_offset);
        Ok(SegmentReader::new(source, ends, index))
    }

    /// Finds out about a closed segment of which only the name and the length are known (no
    /// checkpoint has it).
    ///
    /// Counts its bytes in the budget. Missing or damaged index files are written anew.
    /// Cost: the index files and the last few KiB of the log; the whole log when an index is
    /// missing.
    ///
    /// # Errors
    /// [`SegmentError::Corrupt`] when the headers do not lead exactly to `size_bytes`.
    pub async fn recover_closed(
        &self,
        directory: &Rc<str>,
        base_offset: i64,
        size_bytes: u32,
    ) -> Result<ClosedSegment, SegmentError> {
        let source = self.open_source(directory, base_offset).await?;
        let interval = self.0.options.index_interval_bytes;
        let mut loaded = load_index(&source, size_bytes, interval).await?;
        if loaded.index.is_rebuilt {
            loaded.index.note_largest_timestamp();
            match write_index_files(&self.0.disk, directory, &loaded.index).await {
                // Readers rebuild a missing index in memory.
                Ok(()) | Err(DiskError::Full { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.0.budget.adopt(u64::from(size_bytes));
        Ok(ClosedSegment {
            base_offset,
            next_offset: loaded.next_offset,
            max_timestamp: loaded.index.max_timestamp(),
            size_bytes,
            packed_bytes: 0,
        })
    }

    /// Counts a closed segment that a checkpoint knows in the budget, without touching the disk.
    pub fn adopt_closed(&self, segment: &ClosedSegment) {
        self.0.budget.adopt(segment.stored_bytes());
    }

    /// Removes a closed segment durably: indexes first, so that a crash leaves a log without index
    /// and never the reverse.
    ///
    /// # Errors
    /// [`DiskError`]; the removal may be tried again.
    pub async fn remove_closed(
        &self,
        directory: &Rc<str>,
        segment: &ClosedSegment,
    ) -> Result<(), DiskError> {
        let spare = self.0.budget.spare();
        // An open file keeps its blocks from other programs while the removal is flushed.
        let opened = match spare.wants_space() {
            true => Some(Box::pin(self.open_source(directory, segment.base_offset)).await),
            false => None,
        };
        self.forget(directory, segment.base_offset);
        remove_log_files(&self.0.disk, directory, segment.base_offset).await?;
        // Somebody may have opened it meanwhile; it would keep its blocks.
        self.forget(directory, segment.base_offset);
        self.0.budget.give_back(segment.stored_bytes());
        if let Some(opened) = opened {
            drop(opened);
            Box::pin(spare.keep(&self.0.disk, segment.stored_bytes())).await;
        }
        Ok(())
    }

    /// Frees up to `bytes` of the spare file for an allocation that follows at once.
    pub async fn release_spare(&self, bytes: u64) {
        self.0.budget.spare().release(&self.0.disk, bytes).await;
    }

    /// Drops the cached handle and index of a segment whose files changed (compaction, removal).
    pub fn forget(&self, directory: &Rc<str>, base_offset: i64) {
        let key = (Rc::clone(directory), base_offset);
        self.0.files.borrow_mut().remove(&key);
        self.0.indexes.borrow_mut().remove(&key);
        self.0.surveyed.borrow_mut().remove(&key);
    }

    /// Lets new readers of a segment step over its holes, until [`Self::forget`].
    pub fn apply_survey(&self, survey: &Survey<D>) {
        let source = survey.source.clone();
        self.forget(&source.directory, source.base_offset);
        let footer_bytes = source.packed.as_ref().map_or(0, |one| one.memory_bytes());
        let file_cost = source.file().map_or(8, |_| HOLES_PER_OPEN_FILE);
        let cost = source.holes().len() as u64 + file_cost + (footer_bytes >> 5);
        let key = (Rc::clone(&source.directory), source.base_offset);
        self.0.surveyed.borrow_mut().insert(key, source, cost);
    }

    pub(super) fn surveyed(&self, directory: &Rc<str>, base_offset: i64) -> Option<Source<D>> {
        let key = (Rc::clone(directory), base_offset);
        self.0.surveyed.borrow_mut().get(&key).cloned()
    }

    /// Lets new readers of a log fail on its damage again.
    pub fn forget_surveys(&self, directory: &Rc<str>) {
        let all = (Rc::clone(directory), 0)..(Rc::clone(directory), i64::MAX);
        self.0.surveyed.borrow_mut().remove_range(all);
    }

    /// A function that says whether compaction or packing has replaced the segment since this call.
    pub fn watch_switches(&self, directory: &Rc<str>, base_offset: i64) -> impl Fn() -> bool {
        let (opening, key) = (Opening::new(self), (Rc::clone(directory), base_offset));
        move || opening.was_replaced(&key)
    }

    pub(super) fn block_cache(&self) -> &Rc<BlockCache> {
        &self.0.blocks
    }

    /// The budget that segments take space from.
    pub fn budget(&self) -> &DiskBudget {
        &self.0.budget
    }

    /// The disk.
    pub fn disk(&self) -> &D {
        &self.0.disk
    }

    /// Handles of closed segments open now.
    pub fn open_file_count(&self) -> usize {
        self.0.files.borrow().len()
    }

    /// Bytes of cached indexes now, and the most there ever were.
    pub fn index_cache_bytes(&self) -> (u64, u64) {
        let indexes = self.0.indexes.borrow();
        (indexes.cost(), indexes.cost_max())
    }

    pub fn pacer(&self) -> &DiskPacer {
        &self.0.pacer
    }

    pub(crate) fn staging(&self) -> &StagingPool {
        &self.0.staging
    }

    pub(super) fn active_indexes(&self) -> RefMut<'_, ActiveIndexes> {
        self.0.active_indexes.borrow_mut()
    }

    pub(crate) fn index_interval_bytes(&self) -> u32 {
        self.0.options.index_interval_bytes
    }

    /// Keeps new readers of these segments away until the result is dropped; one switch at a time.
    pub async fn begin_switch(
        &self,
        directory: &Rc<str>,
        segments: &[ClosedSegment],
    ) -> SwitchTurn<D> {
        let permit = self.0.switch_turn.acquire().await;
        let keys: Vec<SegmentKey> = segments
            .iter()
            .map(|segment| (Rc::clone(directory), segment.base_offset))
            .collect();
        self.0
            .switches
            .borrow_mut()
            .running
            .extend(keys.iter().cloned());
        SwitchTurn {
            store: self.clone(),
            keys,
            _permit: permit,
        }
    }

    /// Opens the log file of a segment, or else its packed file.
    pub(crate) async fn open_source(
        &self,
        directory: &Rc<str>,
        base_offset: i64,
    ) -> Result<Source<D>, SegmentError> {
        if let Some(surveyed) = self.surveyed(directory, base_offset) {
            return Ok(surveyed);
        }
        let key = (Rc::clone(directory), base_offset);
        if let Some(cached) = self.0.files.borrow_mut().get(&key) {
            return Ok(cached.clone());
        }
        let source = match self.open_file(directory, base_offset, FileKind::Log).await {
            Err(missing @ DiskError::NotFound { .. }) => {
                match Box::pin(self.open_packed(directory, base_offset, FileKind::Packed)).await {
                    Err(SegmentError::Disk(DiskError::NotFound { .. })) => Err(missing.into()),
                    other => other,
                }?
            }
            other => other?,
        };
        // Each 4 KiB of a footer count as a handle, which bounds their memory.
        let footer_bytes = source.packed.as_ref().map_or(0, |one| one.memory_bytes());
        let mut files = self.0.files.borrow_mut();
        files.insert(key, source.clone(), 1 + (footer_bytes >> 12));
        Ok(source)
    }

    /// Opens a file in the packed format, and does not cache it.
    pub async fn open_packed(
        &self,
        directory: &Rc<str>,
        base_offset: i64,
        kind: FileKind,
    ) -> Result<Source<D>, SegmentError> {
        let mut source = self.open_file(directory, base_offset, kind).await?;
        source.packed = Some(Rc::new(PackedFile::open(&source, &self.0.blocks).await?));
        Ok(source)
    }

    pub(super) async fn open_file(
        &self,
        directory: &Rc<str>,
        base_offset: i64,
        kind: FileKind,
    ) -> Result<Source<D>, DiskError> {
        let path = file_path(directory, base_offset, kind);
        let file = Some(self.0.disk.open(&path, READ_DIRECT).await?);
        Ok(Source::new(
            &self.0.disk,
            file,
            directory,
            base_offset,
            kind,
        ))
    }

    /// Records that a counted segment now has a packed file of this length, or none.
    pub fn set_packed_bytes(&self, segment: &mut ClosedSegment, packed_bytes: u32) {
        let before = segment.stored_bytes();
        segment.packed_bytes = packed_bytes;
        self.0.budget.replace(before, segment.stored_bytes());
    }

    /// Bytes of unpacked blocks in memory.
    pub fn block_cache_bytes(&self) -> u64 {
        self.0.blocks.bytes()
    }
}

/// A switch in progress.
pub struct SwitchTurn<D: Disk> {
    store: SegmentStore<D>,
    keys: Vec<SegmentKey>,
    _permit: Permit,
}

impl<D: Disk> Drop for SwitchTurn<D> {
    fn drop(&mut self) {
        let mut switches = self.store.0.switches.borrow_mut();
        switches.count += 1;
        let count = switches.count;
        for key in self.keys.drain(..) {
            self.store.forget(&key.0, key.1);
            switches.running.remove(&key);
            if switches.readers > 0 {
                switches.done.insert(key, count);
            }
        }
    }
}

/// A reader in the making.
struct Opening<'a, D: Disk> {
    store: &'a SegmentStore<D>,
    /// Switches that had ended when it began. Those do not concern it: readers that retry would
    /// otherwise keep failing each other for as long as their attempts overlap.
    seen: u64,
}

impl<'a, D: Disk> Opening<'a, D> {
    fn new(store: &'a SegmentStore<D>) -> Self {
        let mut switches = store.0.switches.borrow_mut();
        switches.readers += 1;
        let seen = switches.count;
        Self { store, seen }
    }

    fn was_replaced(&self, key: &SegmentKey) -> bool {
        let switches = self.store.0.switches.borrow();
        let ended_at = switches.done.get(key);
        switches.running.contains(key) || ended_at.is_some_and(|count| *count > self.seen)
    }
}

impl<D: Disk> Drop for Opening<'_, D> {
    fn drop(&mut self) {
        let mut switches = self.store.0.switches.borrow_mut();
        switches.readers -= 1;
        if switches.readers == 0 {
            switches.done.clear();
        }
    }
}

/// How segments are read.
pub(crate) const READ_DIRECT: OpenMode = OpenMode {
    create: false,
    write: false,
    durable: false,
    direct: true,
};

/// Removes the files of a segment durably, the log last.
pub async fn remove_log_files<D: Disk>(
    disk: &D,
    directory: &str,
    base_offset: i64,
) -> Result<(), DiskError> {
    remove_all_but_log(disk, directory, base_offset).await?;
    remove_if_there(disk, &file_path(directory, base_offset, FileKind::Log)).await
}

/// Removes the index files and the packed file of a segment durably.
pub(crate) async fn remove_all_but_log<D: Disk>(
    disk: &D,
    directory: &str,
    base_offset: i64,
) -> Result<(), DiskError> {
    remove_index_files(disk, directory, base_offset).await?;
    remove_packed_file(disk, directory, base_offset).await
}

/// Walks all headers of a file of batches and returns the offset after the last one.
pub async fn note_all_batches<D: Disk>(
    store: &SegmentStore<D>,
    directory: &Rc<str>,
    base_offset: i64,
    kind: FileKind,
    size_bytes: u32,
) -> Result<i64, SegmentError> {
    let source = store.open_file(directory, base_offset, kind).await?;
    let mut index = SegmentIndex::new(base_offset, store.index_interval_bytes());
    note_batches(&source, &mut index, 0, size_bytes).await
}

/// Removes a file; that it is gone already is no error.
pub async fn remove_if_there<D: Disk>(disk: &D, path: &str) -> Result<(), DiskError> {
    match disk.remove(path).await {
        Err(DiskError::NotFound { .. }) => Ok(()),
        result => result,
    }
}
