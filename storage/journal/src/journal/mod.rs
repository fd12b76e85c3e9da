//! The journal: one durable write acknowledges every log of the shard.
//!
//! What it is        collects entries, forms commits (group commit), writes them into the ring and
//!                   releases their completions in order.
//! What it is not    it does not know what entries mean, nor when a file may be reused (`engine`
//!                   says so).
//! Invariants        1. commits are numbered without gaps and released in the order of their
//!                   numbers.
//!                   2. after a failed write nothing more is released (the journal is poisoned).
//!                   3. entries of one commit keep the order in which they were added.
//! Source            docs/formats/journal.md.
//! Reading order     `commit.rs` (forming), `scheduler.rs`, `writer.rs`, `release.rs`,
//!                   `ring_keeper.rs`; then `format.rs`, `mask.rs`, `ring.rs`, `scan.rs`.

mod announced;
mod appends;
mod commit;
mod compression;
mod correct;
pub mod format;
pub mod head;
mod mask;
mod release;
pub mod ring;
mod ring_keeper;
mod salvage_reader;
pub mod scan;
mod scheduler;
pub mod survivors;
mod unused;
mod writer;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::time::Duration;

use storage_segments::aligned_buffer::AlignedBuffer;
use storage_segments::disk::{Clock, Disk, DiskError};
use storage_segments::disk_pacer::DiskPacer;
use storage_segments::limits;
use storage_segments::notify::Changes;

pub use announced::Collector;
pub use appends::appends_in;
pub use release::{CommitSink, Release};
pub use ring_keeper::{RING_MODE, create_ring_file, renew_ring_file, ring_path, zero_piece};

use crate::flush::FlushBudget;
use crate::journal::announced::Announced;
use crate::journal::commit::Commit;
use crate::journal::compression::Compressor;
use crate::journal::release::InFlight;
use crate::journal::ring::{ReplayPoint, Ring};
use crate::journal::scheduler::CommitScheduler;
use crate::options::CommitInterval;

/// Where the journal stands after recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalStart {
    pub next_number: u64,
    pub previous_crc: u32,
    pub incarnation: u64,
}

/// Fixed properties of a journal.
#[derive(Clone, Debug)]
pub struct JournalShape {
    pub shard: u32,
    pub directory: String,
    pub block_bytes: u32,
    pub commit_bytes: u32,
    pub commit_interval: CommitInterval,
    pub ring_file_bytes: u64,
    pub store_nothing: bool,
    /// Flushes have a budget.
    pub is_flash: bool,
    /// Appends also come from other nodes.
    pub is_cluster_member: bool,
}

/// Counters of the journal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JournalStats {
    /// Durable writes finished.
    pub commits: u64,
    /// Those that exceeded the flush budget for a client that waits for each acknowledgement.
    pub prompt_commits: u64,
    /// Bytes written by commits, padding included.
    pub bytes: u64,
    /// Bytes of entries inside them.
    pub entry_bytes: u64,
    /// Sum of the times from a commit's start to its end.
    pub commit_time: Duration,
    /// Longest of them.
    pub commit_time_maximum: Duration,
}

#[derive(Debug)]
struct State<F> {
    open: Commit,
    announced: Announced,
    collector: Option<Collector>,
    sealed: VecDeque<Commit>,
    in_flight: VecDeque<InFlight>,
    /// Number of the commit that is written next.
    next_number: u64,
    previous_crc: u32,
    /// Last commit released.
    acknowledged: u64,
    ring: Ring<F>,
    spare_buffers: Vec<AlignedBuffer>,
    spare_releases: Vec<Vec<Release>>,
    scheduler: CommitScheduler,
    /// Only on flash.
    budget: Option<FlushBudget>,
    compressor: Compressor,
    /// The size of the ring from which large commits are compressed.
    compressed_ring_bytes: u64,
    /// When a commit with record batches began last.
    last_batches_at: Option<Duration>,
    poisoned: Option<DiskError>,
    stopping: bool,
    stats: JournalStats,
}

/// The journal of one shard.
#[derive(Debug)]
pub struct Journal<D: Disk, C: Clock> {
    disk: D,
    clock: C,
    shape: JournalShape,
    incarnation: u64,
    state: RefCell<State<D::File>>,
    /// Something is there to write, or the journal stops.
    work: Changes,
    /// A commit was released, or the journal is poisoned.
    released: Changes,
    /// The ring has changed: zeros, files, or freed commits.
    pub ring_changed: Changes,
    /// Keeps background work out of the way of commits.
    pub pacer: DiskPacer,
    commit_hook: Cell<Option<fn(Duration)>>,
    /// When it was told last that the ring cannot grow.
    growth_told_at: Cell<Option<Duration>>,
}

impl<D: Disk, C: Clock> Journal<D, C> {
    /// A journal that goes on where recovery (or nothing) left it.
    pub fn new(
        disk: D,
        clock: C,
        shape: JournalShape,
        start: JournalStart,
        ring: Ring<D::File>,
    ) -> Self {
        let capacity = commit_capacity(&shape);
        let is_flash = shape.is_flash && !shape.store_nothing;
        Self {
            disk,
            clock,
            incarnation: start.incarnation,
            state: RefCell::new(State {
                open: Commit::new(AlignedBuffer::with_capacity(capacity), Vec::new()),
                announced: Announced::default(),
                collector: None,
                sealed: VecDeque::new(),
                in_flight: VecDeque::new(),
                next_number: start.next_number,
                previous_crc: start.previous_crc,
                acknowledged: start.next_number.saturating_sub(1),
                ring,
                spare_buffers: Vec::new(),
                spare_releases: Vec::new(),
                scheduler: CommitScheduler::new(shape.commit_interval),
                budget: is_flash.then(|| FlushBudget::new(shape.is_cluster_member)),
                compressor: Compressor::default(),
                compressed_ring_bytes: u64::MAX,
                last_batches_at: None,
                poisoned: None,
                stopping: false,
                stats: JournalStats::default(),
            }),
            shape,
            work: Changes::default(),
            released: Changes::default(),
            ring_changed: Changes::default(),
            pacer: DiskPacer::new(),
            commit_hook: Cell::new(None),
            growth_told_at: Cell::new(None),
        }
    }

    /// Number that an entry added now would get; everything up to it counts for
    /// [`Journal::wait_released`].
    pub fn open_number(&self) -> u64 {
        self.state.borrow().open_number()
    }

    /// Last commit that is released.
    pub fn acknowledged(&self) -> u64 {
        self.state.borrow().acknowledged
    }

    /// The failure that stopped the journal.
    pub fn poisoned(&self) -> Option<DiskError> {
        self.state.borrow().poisoned.clone()
    }

    /// Lets the writers end once everything added so far is written.
    pub fn stop(&self) {
        self.state.borrow_mut().stopping = true;
        self.work.notify();
        self.ring_changed.notify();
    }

    /// Whether small appends came lately, so that somebody gains when large ones hold back.
    pub fn serves_small_appends(&self) -> bool {
        let last = self.state.borrow().last_batches_at;
        last.is_some_and(|at| self.clock.now().saturating_sub(at) < limits::SMALL_APPENDS_LATELY)
    }

    /// Calls `read` with the ring.
    pub fn with_ring<T>(&self, read: impl FnOnce(&Ring<D::File>) -> T) -> T {
        read(&self.state.borrow().ring)
    }

    /// Forgets the commits below `number`: a checkpoint covers them.
    pub fn free_below(&self, number: u64) {
        self.state.borrow_mut().ring.free_below(number);
        self.ring_changed.notify();
    }

    /// As [`Ring::skip_to`]; no log needs a commit before the point.
    pub fn skip_to(&self, point: ReplayPoint) {
        self.state.borrow_mut().ring.skip_to(point);
    }

    /// Where a replay begins that must meet commit `number` and everything not yet released;
    /// exactly at the next commit when `clean` and nothing is in flight.
    pub fn replay_point(&self, number: u64, clean: bool) -> Option<ReplayPoint> {
        let state = self.state.borrow();
        let idle = state.in_flight.is_empty() && state.sealed.is_empty();
        if clean && idle && number > state.acknowledged {
            let (file_index, position) = state.ring.position();
            return Some(ReplayPoint {
                number: state.next_number,
                previous_crc: state.previous_crc,
                file_index,
                position,
            });
        }
        state.ring.replay_point(number.min(state.acknowledged + 1))
    }

    /// Life of the engine that writes.
    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// Counters since the start.
    pub fn stats(&self) -> JournalStats {
        self.state.borrow().stats
    }

    /// Commits that wait or are in flight.
    pub fn depth(&self) -> usize {
        let state = self.state.borrow();
        state.sealed.len() + state.in_flight.len() + usize::from(state.open.entries > 0)
    }

    /// Whether a commit is in flight or due; an open one that nobody waits for is neither.
    pub fn has_due_commits(&self) -> bool {
        let state = self.state.borrow();
        !state.sealed.is_empty() || !state.in_flight.is_empty() || state.open.is_urgent
    }

    /// Bytes of memory that the journal holds.
    pub fn memory_bytes(&self) -> usize {
        let state = self.state.borrow();
        let buffers = 1 + state.sealed.len() + state.in_flight.len() + state.spare_buffers.len();
        buffers * commit_capacity(&self.shape) + state.compressor.memory_bytes()
    }

    /// Compresses large commits once the ring has `ring_bytes`.
    pub fn compress_from(&self, ring_bytes: u64) {
        self.state.borrow_mut().compressed_ring_bytes = ring_bytes;
    }

    /// Sets a function that is told the duration of each commit.
    pub fn set_commit_hook(&self, hook: fn(Duration)) {
        self.commit_hook.set(Some(hook));
    }

    /// Whether the journal stops.
    pub(crate) fn is_stopping(&self) -> bool {
        let state = self.state.borrow();
        state.stopping || state.poisoned.is_some()
    }
}

impl<F> State<F> {
    fn open_number(&self) -> u64 {
        self.next_number + self.sealed.len() as u64
    }
}

/// Bytes of the longest commit with its padding.
pub fn commit_capacity(shape: &JournalShape) -> usize {
    // The padding of the last block must fit after the longest commit.
    (shape.commit_bytes + shape.block_bytes) as usize
}
