//! State of one log, owned by its shard.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;

use kafka_lite::producer::{ProducerTable, ProducerTableOptions};
use storage_journal::checkpoint::ReplicaState;
use storage_journal::options::LogConfig;
use storage_journal::side_table::SideTable;
use storage_segments::disk::Disk;
use storage_segments::log_key::LogKey;
use storage_segments::notify::Gate;
use storage_segments::segment::Segment;

use crate::errors::AppendError;
use crate::partition::append_buffer::AppendBuffer;
use crate::partition::durable::DurableUpTo;
use crate::partition::pack::PackCursor;
use crate::partition::segments::SegmentList;

/// One log: its fixed names and its state.
pub(crate) struct Log<D: Disk> {
    pub(crate) slot: u32,
    pub(crate) key: LogKey,
    pub(crate) name: Rc<str>,
    /// The directory and its generation.
    directory: RefCell<Option<(u32, Rc<str>)>>,
    /// Counts the starts and ends of truncations and installs; odd during one.
    rewrites: Cell<u32>,
    /// Held by whoever changes the staging directory; taken before any other gate.
    install_gate: OnceCell<Rc<Gate>>,
    /// Another node can replace this log, so every read from a segment is verified.
    pub(crate) is_repairable: Cell<bool>,
    /// Whether the log has no replica to repair from; `None` until its owner has said so.
    pub(crate) steps_over_damage: Cell<Option<bool>>,
    /// Indexes that the scrub has rewritten and the owner has not counted yet.
    pub(crate) repaired_indexes: Cell<u16>,
    pub(crate) packing: Cell<PackCursor>,
    /// Held by whoever changes the segments.
    pub(crate) gate: Rc<Gate>,
    pub(crate) state: RefCell<LogState<D>>,
}

/// What changes.
pub(crate) struct LogState<D: Disk> {
    pub(crate) config: LogConfig,
    /// Shard that was to create the log.
    pub(crate) home: u32,
    pub(crate) term: u32,
    pub(crate) vote: Option<i32>,
    pub(crate) side: SideTable,
    /// What checkpoints say instead of `side`, for a log whose files were damaged at the start.
    pub(crate) lasting_side: Option<SideTable>,
    /// Commit of the journal with the latest side entry: no batch after it goes to a segment
    /// before that commit is durable, since segments do not know side entries.
    pub(crate) last_side_commit: u64,
    pub(crate) log_start_offset: i64,
    /// The log start that a crash cannot take back: only segments below it are removed.
    pub(crate) durable_start_offset: i64,
    /// Offset of the next record (exclusive end of the log).
    pub(crate) log_end_offset: i64,
    /// Everything below is in segments, durably.
    pub(crate) segments_end_offset: i64,
    /// Position in the active segment that `segments_end_offset` stands for.
    pub(crate) segments_end_position: u32,
    /// Commit from which on the journal must stay because what recovery found in segments may not
    /// be durable there.
    pub(crate) unsynced_since: Option<u64>,
    /// Created in this life: its directory must be empty.
    pub(crate) is_fresh: bool,
    /// Everything below is written to segments, perhaps not yet durably.
    pub(crate) written_end_offset: i64,
    /// Writers go on up to here.
    pub(crate) write_goal: i64,
    /// The log waits in the queue of the segment writers, or one of them has it.
    pub(crate) queued: bool,
    pub(crate) segments: SegmentList<D>,
    pub(crate) buffer: AppendBuffer,
    pub(crate) durable: DurableUpTo,
    /// Key of the log in the engine's list of dirty logs.
    pub(crate) dirty_commit: Option<u64>,
    /// Commit of the last mark in the journal; 0 for none.
    pub(crate) noted_commit: u64,
    /// The segments were seen to hold everything below; less after a start is damage.
    pub(crate) marked_end_offset: i64,
    /// Log end offset when the files were last left as other programs read them.
    pub(crate) settled_end_offset: Option<i64>,
    /// Log end offset at the start after a crash that may have come before that.
    pub(crate) perhaps_settled_end_offset: Option<i64>,
    /// Compaction replaces closed segments that begin below, or has stopped halfway.
    pub(crate) switch_end: Option<i64>,
    /// Knows every batch below `log_end_offset`, durable or not.
    pub(crate) producers: ProducerTable,
    /// A durable checkpoint knows the producers of every batch below.
    pub(crate) producers_kept_to: i64,
    /// Large appends below this offset may use the reserve, because a marker waits for them.
    pub(crate) reserve_end_offset: i64,
    /// All appends may use the reserve, because a marker or a new leader waits for their commit.
    pub(crate) is_reserve_open: bool,
    pub(crate) failure: Option<AppendError>,
    pub(crate) replica: ReplicaState,
    /// The segments of the install in progress.
    pub(crate) staged: Option<Rc<RefCell<SegmentList<D>>>>,
}

impl<D: Disk> Default for LogState<D> {
    fn default() -> Self {
        Self {
            config: LogConfig::default(),
            home: 0,
            term: 0,
            vote: None,
            side: SideTable::default(),
            lasting_side: None,
            last_side_commit: 0,
            log_start_offset: 0,
            durable_start_offset: 0,
            log_end_offset: 0,
            segments_end_offset: 0,
            segments_end_position: 0,
            unsynced_since: None,
            is_fresh: false,
            written_end_offset: 0,
            write_goal: 0,
            queued: false,
            segments: SegmentList::default(),
            buffer: AppendBuffer::default(),
            durable: DurableUpTo::default(),
            dirty_commit: None,
            noted_commit: 0,
            marked_end_offset: 0,
            settled_end_offset: None,
            perhaps_settled_end_offset: None,
            switch_end: None,
            producers: ProducerTable::new(ProducerTableOptions::default()),
            producers_kept_to: 0,
            reserve_end_offset: 0,
            is_reserve_open: false,
            failure: None,
            replica: ReplicaState::default(),
            staged: None,
        }
    }
}

impl<D: Disk> Log<D> {
    pub(crate) fn new(slot: u32, key: LogKey, name: &str, state: LogState<D>) -> Self {
        Self {
            slot,
            key,
            name: Rc::from(name),
            directory: RefCell::new(None),
            rewrites: Cell::new(0),
            install_gate: OnceCell::new(),
            is_repairable: Cell::new(false),
            steps_over_damage: Cell::new(None),
            repaired_indexes: Cell::new(0),
            packing: Cell::default(),
            gate: Rc::new(Gate::default()),
            state: RefCell::new(state),
        }
    }

    /// [`LogConfig::uses_reserve`].
    pub(crate) fn uses_reserve(&self) -> bool {
        self.state.borrow().config.uses_reserve
    }

    /// Whether the next write to a segment may use the reserve.
    pub(crate) fn writes_to_reserve(&self) -> bool {
        let state = self.state.borrow();
        let direct = state.buffer.first_direct_offset();
        state.config.uses_reserve
            || direct
                .is_some_and(|offset| state.is_reserve_open || offset < state.reserve_end_offset)
    }

    /// Number of installs so far.
    pub(crate) fn generation(&self) -> u32 {
        self.state.borrow().replica.generation
    }

    /// The directory of the log's segments; an install changes it.
    pub(crate) fn directory(&self) -> Rc<str> {
        let generation = self.generation();
        let mut cached = self.directory.borrow_mut();
        cached.take_if(|(of, _)| *of != generation);
        let (_, directory) =
            cached.get_or_insert_with(|| (generation, self.directory_of(generation)));
        Rc::clone(directory)
    }

    /// The directory of a generation.
    pub(crate) fn directory_of(&self, generation: u32) -> Rc<str> {
        Rc::from(self.key.directory_of_generation(&self.name, generation))
    }

    pub(crate) fn install_gate(&self) -> &Rc<Gate> {
        self.install_gate.get_or_init(Rc::default)
    }

    /// The value to pass to [`Log::was_rewritten`] after an await.
    pub(crate) fn rewrites(&self) -> u32 {
        self.rewrites.get()
    }

    /// Whether a truncation or an install overlapped the time since `seen` was taken. What a
    /// reader found in the files in that time, errors included, says nothing about the log.
    pub(crate) fn was_rewritten(&self, seen: u32) -> bool {
        self.rewrites.get() != seen || seen & 1 == 1
    }

    /// Marks a truncation or an install until the result is dropped. The caller holds the gate.
    pub(crate) fn begin_rewrite(&self) -> Rewrite<'_> {
        self.rewrites.update(|count| count.wrapping_add(1));
        Rewrite(&self.rewrites)
    }

    /// Waits until no truncation or install is changing the log.
    pub(crate) async fn wait_for_rewrite(&self) {
        if self.was_rewritten(self.rewrites()) {
            drop(self.gate.enter().await);
        }
    }
}

/// A truncation or an install in progress.
pub(crate) struct Rewrite<'a>(&'a Cell<u32>);

impl Drop for Rewrite<'_> {
    fn drop(&mut self) {
        self.0.update(|count| count.wrapping_add(1));
    }
}

impl<D: Disk> LogState<D> {
    /// Whether an append may use the reserve.
    pub(crate) fn appends_to_reserve(&self) -> bool {
        self.config.uses_reserve || self.is_reserve_open
    }

    /// Whether the log holds state that only replication gives it.
    pub(crate) fn is_replicated(&self) -> bool {
        self.replica != ReplicaState::default()
    }

    /// Prunes the side table. Entries that are not persisted stay: a crash may take them, and then
    /// the ones before them are in force again.
    pub(crate) fn prune_side_table(&mut self) {
        let persisted_end = self.durable.released_index() + 1;
        let dense_index = self.replica.dense_mark.min(persisted_end);
        self.side.prune(dense_index, self.durable_start_offset);
    }

    /// Index of the next entry.
    pub(crate) fn next_index(&self) -> u64 {
        u64::try_from(self.log_end_offset).unwrap_or(0) + 1 + self.side.count()
    }

    /// Whether the active segment has records, and all of them are deleted for good. Not in a log
    /// that has stopped: its file may hold more than is known of it.
    pub(crate) fn is_active_deleted(&self) -> bool {
        let is_deleted = |active: &Segment<D>| {
            active.end_position() > 0 && active.next_offset() <= self.durable_start_offset
        };
        self.failure.is_none() && self.segments.active.as_deref().is_some_and(is_deleted)
    }

    /// Index of the last entry whose offset is below `end_offset`, or 0.
    pub(crate) fn last_index_below(&self, end_offset: i64) -> u64 {
        if end_offset <= 0 {
            return 0;
        }
        self.side.index_of_offset(end_offset - 1)
    }
}
