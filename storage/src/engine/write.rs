//! Writing append buffers into segments.
//!
//! What it is        the one path from memory to segments, for large appends (durable when written)
//!                   and for write-back (durable after a sync).
//! What it is not    a decision about when: `write_back.rs` and the append path set the goal.
//! Invariants        1. one writer per log (the log's gate). 2. no batch is written before the side
//!                   entries in front of it are durable in the journal. 3. batches go in offset
//!                   order. 4. a segment is created when the journal durably mentions its log.
//! Why               large appends skip the journal, so that their bytes are written only once.

use std::rc::Rc;

use bytes::Bytes;
use storage_segments::disk::{Clock, Disk, DiskError, Operation, Shortage};
use storage_segments::error::Corrupt;
use storage_segments::limits;
use storage_segments::notify::run_first;
use storage_segments::segment::{
    ClosedSegment, Durability, FileKind, Segment, SegmentError, SegmentOptions, parse_file_name,
};

use crate::engine::EngineState;
use crate::errors::AppendError;
use crate::partition::state::{Log, LogState};

/// What a writer does next.
enum Step {
    Done,
    WaitCommit(u64),
    Roll,
    Create(i64),
    Write {
        pieces: Vec<Bytes>,
        bytes: usize,
        end_offset: i64,
    },
}

impl<D: Disk, C: Clock> EngineState<D, C> {
    /// Writes the log's batches up to its goal at this moment: what comes meanwhile does not keep
    /// the others waiting who want the log or its writer.
    ///
    /// # Errors
    /// [`SegmentError`]; what was not written stays in the append buffer.
    pub(crate) async fn write_log(
        &self,
        log: &Rc<Log<D>>,
        durability: Durability,
    ) -> Result<(), SegmentError> {
        let _turn = log.gate.enter().await;
        if self.lost_commits.get().is_some() && log.state.borrow().is_fresh {
            self.check_no_segments(&log.directory()).await?;
        }
        let goal = log.state.borrow().write_goal;
        loop {
            let step = self.next_step(&log.state.borrow(), goal);
            match step {
                Step::Done => return Ok(()),
                Step::WaitCommit(number) => self.journal.wait_released(number).await?,
                Step::Roll => self.roll_active(log).await?,
                Step::Create(base_offset) => self.create_segment(log, base_offset).await?,
                Step::Write {
                    pieces,
                    bytes,
                    end_offset,
                } => {
                    let Some(segment) = active_of(log) else {
                        return Ok(());
                    };
                    if self.steps_over_damage(log) && !self.check_tail(log, &segment).await? {
                        continue;
                    }
                    segment.set_uses_reserve(log.writes_to_reserve());
                    segment.set_awaited(log.state.borrow().queued);
                    // The acknowledgement of a large append must not wait for write-back's syncs.
                    let direct_offset = log.state.borrow().buffer.first_direct_offset();
                    let durability = match direct_offset.is_some_and(|offset| offset < end_offset) {
                        true => Durability::OnWrite,
                        false => durability,
                    };
                    let synced = durability == Durability::OnWrite;
                    let beside_small = synced && self.journal.serves_small_appends();
                    segment.set_beside_small(beside_small);
                    let _bulk_turn = if beside_small {
                        Some(self.bulk_turn.acquire().await)
                    } else {
                        None
                    };
                    segment.append(&pieces, durability).await?;
                    log.state.borrow_mut().written_end_offset = end_offset;
                    if synced {
                        self.head.track(log.slot);
                        self.note_synced(log, end_offset, segment.durable_position());
                    }
                    self.note_segment_bytes(bytes);
                }
            }
        }
    }

    /// Creates the segment that the next write of the log needs, if it has none.
    ///
    /// # Errors
    /// [`SegmentError`].
    pub(crate) async fn create_first_segment(&self, log: &Rc<Log<D>>) -> Result<(), SegmentError> {
        if active_of(log).is_some() {
            return Ok(());
        }
        let _turn = log.gate.enter().await;
        let step = {
            let state = log.state.borrow();
            self.next_step(&state, state.write_goal)
        };
        match step {
            Step::Create(base_offset) => self.create_segment(log, base_offset).await,
            Step::Done | Step::WaitCommit(_) | Step::Roll | Step::Write { .. } => Ok(()),
        }
    }

    fn write_bytes_max(&self) -> usize {
        match self.journal.serves_small_appends() {
            true => limits::WRITE_BYTES_BESIDE_SMALL,
            false => limits::WRITE_BYTES_MAX,
        }
    }

    fn next_step(&self, state: &LogState<D>, goal: i64) -> Step {
        // A cut lowers the log's own.
        let (written, goal) = (state.written_end_offset, goal.min(state.write_goal));
        if state.failure.is_some() || written >= goal {
            return Step::Done;
        }
        if state.last_side_commit > self.journal.acknowledged() {
            return Step::WaitCommit(state.last_side_commit);
        }
        let Some(first_bytes) = state.buffer.first_batch_bytes(written) else {
            return Step::Done;
        };
        let Some(active) = &state.segments.active else {
            // A start that does not look at the log would go on in the segment before.
            let mention = state.buffer.oldest_commit().unwrap_or(state.noted_commit);
            if mention > self.journal.acknowledged() {
                return Step::WaitCommit(mention);
            }
            return Step::Create(written.max(state.buffer.start_offset().unwrap_or(written)));
        };
        let limit = self.segment_bytes(state) as usize;
        let used = active.end_position() as usize;
        if used > 0 && used + first_bytes > limit || state.is_active_deleted() {
            return Step::Roll;
        }
        let room = limit.saturating_sub(used).min(self.write_bytes_max());
        // An index has 31 bits for an offset: the segment ends where they do.
        let offsets_end = active.base_offset().saturating_add(1 << 31);
        let range = (written, goal.min(offsets_end));
        let (pieces, bytes, end_offset) = state.buffer.collect(range, room);
        if pieces.is_empty() {
            return match used > 0 && goal > offsets_end {
                true => Step::Roll,
                false => Step::Done,
            };
        }
        Step::Write {
            pieces,
            bytes,
            end_offset,
        }
    }

    /// Bytes at which a log's segments are closed.
    pub(crate) fn segment_bytes(&self, state: &LogState<D>) -> u32 {
        let most = self.store.budget().segment_bytes_max();
        state.config.segment_bytes.min(most)
    }

    async fn create_segment(&self, log: &Rc<Log<D>>, base_offset: i64) -> Result<(), SegmentError> {
        let options = SegmentOptions {
            segment_bytes: self.segment_bytes(&log.state.borrow()),
        };
        let directory = &log.directory();
        if log.state.borrow().is_fresh {
            self.check_no_segments(directory).await?;
            log.state.borrow_mut().is_fresh = false;
        }
        let segment = Segment::create(&self.store, directory, base_offset, options).await?;
        let mut state = log.state.borrow_mut();
        state.segments.active = Some(Rc::new(segment));
        state.segments_end_position = 0;
        Ok(())
    }

    /// A log that was created in this life has no segments: files in its directory are somebody's
    /// records, and are not taken over.
    async fn check_no_segments(&self, directory: &str) -> Result<(), SegmentError> {
        for entry in self.disk.list(directory).await? {
            let is_log = matches!(
                parse_file_name(&entry.name),
                Some((_, FileKind::Log | FileKind::Packed))
            );
            if self.options.salvages() && parse_file_name(&entry.name).is_some() {
                let file = format!("{directory}/{}", entry.name);
                let kept = format!("{}/{file}", storage_segments::lost::DAMAGED_DIRECTORY);
                tracing::error!(
                    file,
                    kept,
                    "the journal has lost the log of this file; set it aside"
                );
                self.disk.rename(&file, &kept).await?;
            } else if is_log && entry.length_bytes > 0 {
                return Err(SegmentError::Corrupt(Corrupt {
                    file: format!("{directory}/{}", entry.name),
                    position: 0,
                    expected: "no segment in a newly created log".to_owned(),
                    got: format!("{} bytes that are in no checkpoint", entry.length_bytes),
                }));
            }
        }
        Ok(())
    }

    /// Closes the active segment; the next write creates a new one. The caller holds the gate.
    pub(crate) async fn roll_active(&self, log: &Rc<Log<D>>) -> Result<(), SegmentError> {
        let Some(segment) = active_of(log) else {
            return Ok(());
        };
        if segment.end_position() == 0 {
            return Ok(());
        }
        let is_deleted = log.state.borrow().is_active_deleted();
        let rolled = match is_deleted {
            true => segment.roll_without_index().await,
            false => segment.roll().await,
        };
        match rolled {
            Ok(closed) => self.list_as_closed(log, closed),
            Err(error) => self.close_damaged(log, &segment, error).await?,
        }
        Ok(())
    }

    /// Whether the next write can continue the last block of the active segment. If it cannot, the
    /// segment is closed.
    async fn check_tail(
        &self,
        log: &Rc<Log<D>>,
        segment: &Segment<D>,
    ) -> Result<bool, SegmentError> {
        match segment.load_tail().await {
            Ok(()) => Ok(true),
            Err(error) => self
                .close_damaged(log, segment, error.into())
                .await
                .map(|()| false),
        }
    }

    /// Closes the active segment without reading it, if `error` is damage that the log steps over.
    /// Its readers and the scrub find what is lost. The caller holds the gate.
    pub(crate) async fn close_damaged(
        &self,
        log: &Rc<Log<D>>,
        segment: &Segment<D>,
        error: SegmentError,
    ) -> Result<(), SegmentError> {
        let may_close = self.steps_over_damage(log) && segment.end_position() > 0;
        let Some(damage) = error.damage().filter(|_| may_close) else {
            return Err(error);
        };
        tracing::warn!(%damage, "the active segment is damaged; continuing in a new one");
        self.list_as_closed(log, Box::pin(segment.roll_damaged()).await?);
        Ok(())
    }

    fn list_as_closed(&self, log: &Rc<Log<D>>, closed: ClosedSegment) {
        self.note_synced(log, closed.next_offset, closed.size_bytes);
        let mut state = log.state.borrow_mut();
        state.segments.closed.push(closed);
        state.segments.active = None;
        state.segments_end_position = 0;
    }

    /// Makes what was written to the log's segments durable.
    ///
    /// # Errors
    /// [`SegmentError`]; the segment is poisoned then.
    pub(crate) async fn sync_log(&self, log: &Rc<Log<D>>) -> Result<(), SegmentError> {
        let _turn = log.gate.enter().await;
        let end_offset = {
            let state = log.state.borrow();
            let is_wanted =
                state.failure.is_none() && state.written_end_offset > state.segments_end_offset;
            // What a start found holds the ring back until it is synced, whatever came of the log.
            if !is_wanted && state.unsynced_since.is_none() {
                return Ok(());
            }
            state.written_end_offset
        };
        let Some(segment) = active_of(log) else {
            let mut state = log.state.borrow_mut();
            state.unsynced_since = None;
            self.update_dirty(log.slot, &mut state);
            return Ok(());
        };
        segment.set_awaited(log.state.borrow().queued);
        segment.sync().await?;
        self.note_synced(log, end_offset, segment.durable_position());
        if log.state.borrow().buffer.bytes() == 0 {
            segment.rest();
        } else {
            self.keep_open(log.slot);
        }
        Ok(())
    }

    /// Leaves the files of a log open that was just written, and closes those of the log that was
    /// written longest ago when it is one too many: two files each, half of them for reading too.
    fn keep_open(&self, slot: u32) {
        let oldest = {
            let mut written = self.written_lately.borrow_mut();
            written.retain(|other| *other != slot);
            written.push_back(slot);
            let is_one_too_many = written.len() as u64 * 2 > self.options.open_files.max(2);
            if is_one_too_many {
                written.pop_front()
            } else {
                None
            }
        };
        let log = oldest.and_then(|slot| self.logs.borrow().get(&slot).map(Rc::clone));
        if let Some(segment) = log.and_then(|log| active_of(&log)) {
            segment.rest();
        }
    }

    /// Everything below `end_offset` is durable in segments: frees memory, releases, forgets.
    fn note_synced(&self, log: &Rc<Log<D>>, end_offset: i64, position: u32) {
        let released = {
            let mut state = log.state.borrow_mut();
            state.segments_end_offset = end_offset;
            state.segments_end_position = position;
            state.unsynced_since = None;
            state.marked_end_offset = state.marked_end_offset.max(end_offset);
            let freed = state.buffer.remove_below(end_offset);
            self.remove_buffered(freed);
            self.update_dirty(log.slot, &mut state);
            let last_index = state.last_index_below(end_offset);
            state.durable.handle_segment(last_index)
        };
        if let Some((last_index, term)) = released {
            self.events.handle_persisted(log.slot, last_index, term);
        }
    }

    /// Runs a segment writer: takes logs with large appends from the queue until the engine stops.
    pub(crate) async fn run_segment_writer(&self) {
        loop {
            let seen = self.write_queue_changed.seen();
            let next = self.write_queue.borrow_mut().pop_front();
            let Some(log) = next else {
                if self.stopped() {
                    return;
                }
                self.write_queue_changed.after(seen).await;
                continue;
            };
            let (goal, seen) = (log.state.borrow().write_goal, log.rewrites());
            self.write_until_done(&log).await;
            let mut state = log.state.borrow_mut();
            state.queued = false;
            // One writer has a log at a time: what came meanwhile waits behind the other logs.
            // After a truncation or an install, new appends may end below the earlier goal.
            let has_more = state.write_goal > goal || log.rewrites() != seen;
            if has_more && state.failure.is_none() {
                self.queue_write(&log, &mut state);
            }
        }
    }

    /// Writes a log's large appends; a full disk is tried again, any other failure stops the log.
    async fn write_until_done(&self, log: &Rc<Log<D>>) {
        loop {
            let uses_reserve = log.writes_to_reserve();
            let result = self.write_log(log, Durability::OnWrite).await;
            self.keep_open(log.slot);
            let is_blocked = matches!(result, Err(SegmentError::Disk(DiskError::Full { .. })));
            self.set_blocked(log.slot, is_blocked);
            match result {
                // What went into the reserve tells nothing of the room that is left for data.
                Ok(()) if uses_reserve => return,
                Ok(()) => {
                    if self.has_space_again() {
                        self.end_shortage();
                    } else if self.blocked_logs.borrow().is_empty() {
                        // Told when an append is refused for it.
                        let now = self.clock.now();
                        self.shortages.begin(Shortage::AboveReserve, now);
                    }
                    return self.set_disk_full(false);
                }
                Err(error) => {
                    if !self.survives(log, error) || self.stopped() {
                        return;
                    }
                    if is_blocked && !uses_reserve {
                        self.note_arrival(0);
                    }
                    self.pause_full().await;
                }
            }
        }
    }

    /// Records whether a log's large append waits for space.
    fn set_blocked(&self, slot: u32, is_blocked: bool) {
        if is_blocked {
            self.blocked_logs.borrow_mut().insert(slot);
        } else if self.blocked_logs.borrow_mut().remove(&slot) {
            // Write-back pauses while any log is blocked.
            self.space_freed.notify();
        }
    }

    /// Waits before a write that met a full disk is tried again, less when space was freed.
    pub(crate) async fn pause_full(&self) {
        let freed = self.space_freed.after(self.space_freed.seen());
        run_first(self.clock.sleep(limits::DISK_FULL_PAUSE), freed).await;
        if self.shortages.current() == Some(Shortage::Device) {
            self.store.release_spare(limits::SPARE_METADATA_BYTES).await;
        }
    }

    /// Whether the write may be tried again; otherwise the log is stopped.
    pub(crate) fn survives(&self, log: &Rc<Log<D>>, error: SegmentError) -> bool {
        let failure = match error {
            SegmentError::Disk(DiskError::Full { shortage, .. }) => {
                self.note_full(shortage);
                return true;
            }
            SegmentError::Disk(error) => AppendError::Poisoned(error),
            SegmentError::Corrupt(damage) => AppendError::Halted(damage),
            SegmentError::Replaced => return true,
            SegmentError::Poisoned { file }
            | SegmentError::NoRoom { file, .. }
            | SegmentError::Refused { file, .. } => AppendError::Poisoned(DiskError::Io {
                operation: Operation::Other("append"),
                path: file,
                code: None,
                reason: "the segment rejected the append".to_owned(),
            }),
        };
        tracing::error!(
            topic = %log.name, partition = log.key.partition, %failure,
            "log failed and accepts no more appends"
        );
        self.fail_log(log, failure);
        false
    }

    /// Queues a log for the segment writers.
    pub(crate) fn queue_write(&self, log: &Rc<Log<D>>, state: &mut LogState<D>) {
        if let Some(segment) = &state.segments.active {
            // Write-back may hold the log's gate.
            segment.set_awaited(true);
        }
        if !state.queued {
            state.queued = true;
            self.write_queue.borrow_mut().push_back(Rc::clone(log));
        }
        self.write_queue_changed.notify();
    }
}

fn active_of<D: Disk>(log: &Log<D>) -> Option<Rc<Segment<D>>> {
    log.state.borrow().segments.active.as_ref().map(Rc::clone)
}
