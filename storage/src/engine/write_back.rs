//! Write-back: append buffers go to segments, then a checkpoint frees the oldest file of the ring.
//!
//! What it is        one worker that starts when the ring is half full, when append buffers are,
//!                   when much went to segments, or at the end; many logs together, then their
//!                   syncs, then the checkpoint. A log whose own buffer is full is written alone
//!                   and without a checkpoint: it must not set the pace of a thousand quiet ones.
//! What it is not    on the way of any acknowledgement.
//! Invariants        1. a ring file is freed only after a durable checkpoint that does not need it.
//!                   2. a log with a large append under way is mentioned by what is replayed.
//! Source            docs/formats/checkpoint.md.

use std::rc::Rc;
use std::time::Duration;

use storage_journal::checkpoint::{Checkpoint, Halted, LogCheckpoint};
use storage_journal::journal::format::JournalEntry;
use storage_journal::journal::ring::{ReplayPoint, Ring};
use storage_segments::disk::{Clock, Disk, DiskError};
use storage_segments::disk_pacer::Backlog;
use storage_segments::limits;
use storage_segments::notify::run_all;
use storage_segments::segment::{Durability, SegmentError};

use crate::engine::EngineState;
use crate::partition::producers::encode_producers;
use crate::partition::state::{Log, LogState};

/// Logs that a stop writes between two looks at the clock.
const FINISH_LOGS: usize = 128;

impl<D: Disk, C: Clock> EngineState<D, C> {
    /// Runs write-back until the engine stops.
    pub(crate) async fn run_write_back(&self) {
        loop {
            let seen = self.write_back.seen();
            if self.stopped() {
                return;
            }
            let Some(commit) = self.write_back_goal() else {
                if self.full_logs.borrow().is_empty() {
                    self.write_back.after(seen).await;
                } else {
                    self.write_full_logs().await;
                }
                continue;
            };
            let before = self.backlog();
            if let Err(error) = self.write_back_to(commit).await {
                if let DiskError::Full { shortage, .. } = error {
                    self.note_full(shortage);
                } else {
                    tracing::error!(%error, "write-back failed");
                }
            } else if !self.disk_full.get() && self.has_space_again() {
                let had_shortage = self.end_shortage();
                if had_shortage {
                    self.journal.ring_changed.notify();
                }
                // What a stopped log leaves in the ring is no reason to try for ever, nor is an
                // append that finds too little space again as soon as it is told to look.
                let is_done = !had_shortage && self.write_back_goal().is_none();
                if self.backlog() != before || is_done {
                    continue;
                }
            }
            self.pause_full().await;
        }
    }

    /// Writes back the logs whose append buffer has reached its size, and no other.
    async fn write_full_logs(&self) {
        let _turn = self.write_back_gate.enter().await;
        self.write_and_sync(&self.take_full_logs()).await;
    }

    /// Without those that were noted while they were written, and are not full any more.
    fn take_full_logs(&self) -> Vec<Rc<Log<D>>> {
        let noted = self.full_logs.take().into_iter();
        noted
            .filter_map(|slot| self.log(slot))
            .filter(|log| log.state.borrow().buffer.bytes() > self.options.log_buffer_bytes)
            .collect()
    }

    /// What write-back makes smaller: bytes in append buffers, and where the journal must start.
    fn backlog(&self) -> (usize, u64) {
        (self.buffered().0, self.replay_from.get())
    }

    /// Up to which commit logs are to be written back now; `None` when there is no need.
    pub(crate) fn write_back_goal(&self) -> Option<u64> {
        if self.options.store_nothing || self.closing.get() {
            return None;
        }
        let ring_goal = self.journal.with_ring(|ring| {
            let half_used = ring.is_half_used();
            ring.oldest_used_last_commit().filter(|_| half_used)
        });
        let (buffered, _) = self.buffered();
        let memory_short = buffered > self.buffered_bytes_wanted();
        let memory_goal = memory_short.then(|| {
            let acknowledged = self.journal.acknowledged();
            let oldest = self.dirty.borrow().first().map_or(0, |(commit, _)| *commit);
            // The older half of what is there.
            oldest + (acknowledged.saturating_sub(oldest) >> 1)
        });
        // A full disk is tried again even when nothing else asks for it, since appends wait for
        // that, and all logs are: what uses the reserve must not stay behind what cannot go.
        if self.shortages.is_any() {
            return Some(self.journal.acknowledged());
        }
        // A checkpoint alone: nothing has to be written for it.
        let checkpoint = self.is_checkpoint_due().then_some(0);
        ring_goal.max(memory_goal).or(checkpoint)
    }

    /// Tells the pacer how urgent write-back is.
    pub(crate) fn update_pacing(&self) {
        let (buffered, budget) = (self.buffered().0, self.buffer_budget_bytes.get());
        let is_ring_short = self
            .journal
            .with_ring(|ring| ring.free_bytes() + ring.growth_bytes() < ring.total_bytes() >> 2);
        let is_urgent = is_ring_short || self.closing.get() || self.shortages.is_any();
        let backlog = if is_urgent || buffered > budget - (budget >> 3) {
            Backlog::Critical
        } else if self.is_write_back_lagging() {
            Backlog::High
        } else {
            Backlog::Low
        };
        let pacer = &self.journal.pacer;
        pacer.set_backlog(backlog);
        pacer.set_dirty_logs(self.dirty.borrow().len(), budget.saturating_sub(buffered));
    }

    /// Whether the append buffers have grown well beyond the size at which write-back starts.
    fn is_write_back_lagging(&self) -> bool {
        let budget = self.buffer_budget_bytes.get();
        let high_bytes = self.buffered_bytes_wanted() + (budget >> 2);
        self.buffered().0 > high_bytes.min(budget - (budget >> 3) - (budget >> 4))
    }

    /// Bytes in append buffers that write-back leaves alone: half of what there may be, and three
    /// quarters where they fill slowly, since each log then costs the same blocks less often.
    fn buffered_bytes_wanted(&self) -> usize {
        let half = self.buffer_budget_bytes.get() >> 1;
        let age = self.clock.now().saturating_sub(self.written_back_at.get());
        if age < limits::SLOW_FILL_TIME {
            half
        } else {
            half + (half >> 1)
        }
    }

    /// Writes back every log whose oldest entry is in commit `commit` or before, and those that
    /// are full, and checkpoints.
    ///
    /// # Errors
    /// The failure of the checkpoint; failures of single logs stop those logs.
    pub(crate) async fn write_back_to(&self, commit: u64) -> Result<(), DiskError> {
        let _turn = self.write_back_gate.enter().await;
        let mut logs = self.take_full_logs();
        logs.retain(|log| log.state.borrow().dirty_commit > Some(commit));
        logs.extend(self.dirty_logs(commit));
        self.set_disk_full(false);
        self.write_and_sync(&logs).await;
        self.written_back_at.set(self.clock.now());
        if self.closing.get() {
            return Ok(());
        }
        let has_carried = self.carry_forward(commit);
        if self.frees_something() {
            self.checkpoint(false).await?;
        }
        if !self.journal.with_ring(Ring::is_half_used) {
            self.free_after_carry_bytes.set(u64::MAX);
        } else if has_carried {
            let free_bytes = self.journal.with_ring(Ring::free_bytes);
            self.free_after_carry_bytes.set(free_bytes);
        }
        Ok(())
    }

    /// Whether a checkpoint would let the journal start later than the last one; on a full disk
    /// it is not written for less.
    fn frees_something(&self) -> bool {
        let oldest = self.dirty.borrow().first().map(|(commit, _)| *commit);
        let point = self.journal.replay_point(oldest.unwrap_or(u64::MAX), false);
        !self.shortages.is_any() || point.is_some_and(|point| point.number > self.replay_from.get())
    }

    fn dirty_logs(&self, commit: u64) -> Vec<Rc<Log<D>>> {
        let dirty = self.dirty.borrow();
        let slots = dirty.range(..=(commit, u32::MAX)).map(|(_, slot)| *slot);
        slots.filter_map(|slot| self.log(slot)).collect()
    }

    /// Writes many logs to their ends, then syncs them, so that one transaction of the file system
    /// serves all; as many at once as descriptors are left. Ends when the engine stops: a stop has
    /// its own time.
    async fn write_and_sync(&self, logs: &[Rc<Log<D>>]) {
        for log in logs {
            let mut state = log.state.borrow_mut();
            state.write_goal = state.log_end_offset;
        }
        let at_once = usize::try_from(self.options.open_files).unwrap_or(usize::MAX);
        for some in logs.chunks(at_once.max(16)) {
            self.write_and_sync_some(some, || self.closing.get()).await;
        }
    }

    /// The same, as far as the time of a stop permits: what is left is in the journal.
    async fn write_and_sync_in_time(&self, logs: &[Rc<Log<D>>], time_max: Duration) {
        let deadline = self.clock.now().saturating_add(time_max);
        let is_over = || self.clock.now() >= deadline;
        for some in logs.chunks(FINISH_LOGS) {
            self.write_and_sync_some(some, is_over).await;
        }
    }

    /// Begins with no log, and no sync, once `is_over`. First files are made many at a time: else
    /// each new partition is a transaction of the file system.
    async fn write_and_sync_some(&self, logs: &[Rc<Log<D>>], is_over: impl Fn() -> bool) {
        let width = self.options.segment_writers;
        let create = async |log: &Rc<Log<D>>| self.create_first_segment(log).await;
        let write = async |log: &Rc<Log<D>>| {
            // A paced round takes seconds, and what has arrived meanwhile needs no further seek.
            if self.journal.pacer.is_disk_contended() {
                let mut state = log.state.borrow_mut();
                state.write_goal = state.log_end_offset;
            }
            self.write_log(log, Durability::OnSync).await
        };
        let sync = async |log: &Rc<Log<D>>| self.sync_log(log).await;
        self.for_each(logs, limits::CREATED_AT_ONCE, &is_over, create)
            .await;
        let mut unwritten = logs;
        while !unwritten.is_empty() {
            let (mut count, mut bytes) = (0, 0);
            let group = unwritten.iter().take_while(|log| {
                if count > 0 && self.is_early_sync_due(bytes) {
                    return false;
                }
                count += 1;
                bytes += log.state.borrow().buffer.bytes();
                true
            });
            self.for_each(group.fuse(), width, &is_over, &write).await;
            let (written, rest) = unwritten.split_at(count);
            self.for_each(written, width, &is_over, &sync).await;
            unwritten = rest;
        }
    }

    /// Whether logs with `written_bytes` are synced before the others are written. Only a sync
    /// frees memory, and on a slow disk appends would otherwise stall until the round ends.
    fn is_early_sync_due(&self, written_bytes: usize) -> bool {
        written_bytes >= self.buffer_budget_bytes.get() >> 4
            && self.is_write_back_lagging()
            && self.journal.pacer.is_disk_contended()
            && !self.closing.get()
    }

    /// Does `operation` with all logs, `width` at a time; a failure is the log's own.
    async fn for_each<'a>(
        &self,
        logs: impl IntoIterator<Item = &'a Rc<Log<D>>>,
        width: usize,
        is_over: &impl Fn() -> bool,
        operation: impl AsyncFn(&Rc<Log<D>>) -> Result<(), SegmentError>,
    ) {
        let operation = &operation;
        let all = logs.into_iter().map(|log| async move {
            if !is_over()
                && let Err(error) = operation(log).await
            {
                let _again_later = self.survives(log, error);
            }
        });
        run_all(all, width).await;
    }

    /// Journals again what cannot be written back (a full disk, a stopped log), so that the ring's
    /// oldest file becomes free all the same and no acknowledged record is lost. Whether it did.
    ///
    /// Once a sixteenth of the ring was written since the last time, and not before: on a full
    /// disk the same records would go round the ring without end. And only when that file ends with
    /// commit `tried` or before: what write-back has not come to is the next round's.
    fn carry_forward(&self, tried: u64) -> bool {
        let oldest = self.journal.with_ring(|ring| {
            let grain_bytes = ring.total_bytes() >> 4;
            let is_used = ring.free_bytes() + grain_bytes <= self.free_after_carry_bytes.get();
            let oldest = ring.oldest_used_last_commit();
            oldest.filter(|_| ring.is_half_used() && is_used)
        });
        let Some(commit) = oldest.filter(|commit| *commit <= tried && self.can_carry(*commit))
        else {
            return false;
        };
        for log in self.dirty_logs(commit) {
            let mut state = log.state.borrow_mut();
            let state = &mut *state;
            for batch in state
                .buffer
                .iter_mut()
                .filter(|batch| batch.commit <= commit)
            {
                let entry = JournalEntry::Append {
                    first_index: state.side.index_of_offset(batch.base_offset),
                    batches: &batch.bytes,
                };
                self.journal.end_append();
                if let Ok(number) = self.journal.add(log.slot, &entry, None, true) {
                    batch.commit = number;
                }
            }
            self.update_dirty(log.slot, state);
        }
        true
    }

    /// Whether a part of the ring is left when everything up to `commit` has been carried forward:
    /// less than any append leaves, or a ring that appends have filled would stay full.
    fn can_carry(&self, commit: u64) -> bool {
        let logs = self.dirty_logs(commit);
        let bytes: usize = logs
            .iter()
            .map(|log| log.state.borrow().buffer.bytes_up_to(commit))
            .sum();
        self.journal.with_ring(|ring| {
            let reserve = ring.total_bytes() >> 5;
            ring.free_bytes() >= reserve + bytes as u64 + (bytes as u64 >> 3)
        })
    }

    /// Writes a checkpoint and frees what it covers.
    ///
    /// # Errors
    /// The failure of the disk; the old checkpoint stays.
    pub(crate) async fn checkpoint(&self, clean: bool) -> Result<(), DiskError> {
        self.checkpoint_with(clean, |_| {}).await.map(drop)
    }

    /// As [`EngineState::checkpoint`]; `edit` may change the state before it is written. Returns
    /// whether there was anything to write.
    ///
    /// # Errors
    /// The failure of the disk.
    pub(crate) async fn checkpoint_with(
        &self,
        clean: bool,
        edit: impl FnOnce(&mut Checkpoint),
    ) -> Result<bool, DiskError> {
        if let Some(error) = self.failed_cut.borrow().clone() {
            return Err(error);
        }
        self.mark_large_appends();
        // Those marks, entries carried forward, and side entries that only memory has, must be
        // durable first.
        self.journal.flush().await?;
        let known_bytes = self.unchecked_bytes.get();
        let known_buffer_bytes = self.unchecked_buffer_bytes.get();
        let Some(mut checkpoint) = self.build_checkpoint(clean) else {
            return Ok(false);
        };
        edit(&mut checkpoint);
        let kept = self.ends_with_producers();
        self.next_replay_from.set(checkpoint.replay_from);
        let files = Checkpoint::files(&self.disk, &self.options);
        let bytes = files.write(&checkpoint).await?;
        self.checkpoint_bytes
            .set(self.checkpoint_bytes.get() + bytes);
        self.last_checkpoint_bytes.set(bytes);
        self.unchecked_bytes
            .set(self.unchecked_bytes.get() - known_bytes);
        self.unchecked_buffer_bytes
            .update(|bytes| bytes - known_buffer_bytes);
        self.advance_head(&checkpoint);
        self.replay_from.set(checkpoint.replay_from);
        self.journal.free_below(checkpoint.replay_from);
        for (log, end_offset) in kept {
            log.state.borrow_mut().producers_kept_to = end_offset;
        }
        Ok(true)
    }

    /// The logs that have producers, and how far those know them.
    fn ends_with_producers(&self) -> Vec<(Rc<Log<D>>, i64)> {
        let logs = self.logs.borrow();
        let ends = logs.values().filter_map(|log| {
            let state = log.state.borrow();
            let has_producers = !state.producers.is_empty();
            has_producers.then(|| (Rc::clone(log), state.log_end_offset))
        });
        ends.collect()
    }

    /// Sees to it that a start knows the producers of the batches below `offset` although these are
    /// about to go: a client whose answer was lost sends the last ones again.
    ///
    /// A checkpoint that fails is told and changes nothing: room must be made on a full disk.
    pub(crate) async fn keep_producers(&self, log: &Log<D>, offset: i64) {
        let is_kept = || {
            let state = log.state.borrow();
            state.producers.is_empty() || state.producers_kept_to >= offset
        };
        if is_kept() || self.options.store_nothing {
            return;
        }
        let _turn = self.write_back_gate.enter().await;
        if is_kept() {
            return;
        }
        if let Err(error) = self.checkpoint(false).await
            && !self.journal_producers(log)
        {
            tracing::warn!(
                topic = %log.name, %error,
                "failed to checkpoint producer state; a crash now would lose idempotent producer \
                 sequences"
            );
        }
    }

    /// Queues the producers of a replicated log in the journal, whose files need no new space.
    /// Returns whether they fit. They are durable before any later entry, such as the log start.
    fn journal_producers(&self, log: &Log<D>) -> bool {
        let mut state = log.state.borrow_mut();
        let snapshot = encode_producers(&state.producers, state.log_end_offset);
        // The last thirty-second of the ring is for terms, votes and log starts.
        let has_space = |ring: &Ring<D::File>| {
            ring.free_bytes() >= (ring.total_bytes() >> 5) + snapshot.len() as u64
        };
        let fits = snapshot.len() <= (self.options.commit_bytes >> 1) as usize
            && self.journal.with_ring(has_space);
        if !fits || !state.is_replicated() {
            return false;
        }
        let entry = JournalEntry::Producers {
            snapshot: &snapshot,
        };
        self.journal.end_append();
        let is_added = self.journal.add(log.slot, &entry, None, true).is_ok();
        if is_added {
            state.producers_kept_to = state.log_end_offset;
        }
        is_added
    }

    /// Mentions again, in a commit that the checkpoint leaves to the replay, every log that has a
    /// large append under way: it may be acknowledged after the checkpoint without another entry.
    /// A mark that is late enough stays: a full disk lets no checkpoint pass, however often.
    fn mark_large_appends(&self) {
        let oldest = self.dirty.borrow().first().map(|(commit, _)| *commit);
        let point = self.journal.replay_point(oldest.unwrap_or(u64::MAX), false);
        let replay_from = point.map_or(0, |point| point.number);
        for log in self.logs.borrow().values() {
            let mut state = log.state.borrow_mut();
            let is_under_way = state.buffer.first_direct_offset().is_some();
            if !is_under_way || state.noted_commit >= replay_from {
                continue;
            }
            let entry = JournalEntry::Mark {
                end_offset: state.segments_end_offset,
            };
            self.journal.end_append();
            // Without room for it the mark before holds the checkpoint back.
            if let Ok(number) = self.journal.add(log.slot, &entry, None, true) {
                state.noted_commit = number;
            }
        }
    }

    /// First commit that must be replayed for what is not in segments yet; `None` for nothing.
    fn oldest_needed(&self) -> Option<u64> {
        let dirty = self.dirty.borrow().first().map(|(commit, _)| *commit);
        let logs = self.logs.borrow();
        let marks = logs.values().filter_map(|log| {
            let state = log.state.borrow();
            let is_under_way = state.buffer.first_direct_offset().is_some();
            is_under_way.then_some(state.noted_commit)
        });
        dirty.into_iter().chain(marks).min()
    }

    fn build_checkpoint(&self, clean: bool) -> Option<Checkpoint> {
        let oldest = self.oldest_needed();
        let point = self
            .journal
            .replay_point(oldest.unwrap_or(u64::MAX), clean && oldest.is_none())?;
        Some(self.checkpoint_at(point, clean))
    }

    /// The present state, as a checkpoint whose replay begins at `point`.
    pub(super) fn checkpoint_at(&self, point: ReplayPoint, clean: bool) -> Checkpoint {
        let logs = self.logs.borrow();
        Checkpoint {
            shard: self.options.shard,
            incarnation: self.journal.incarnation(),
            replay_from: point.number,
            previous_crc: point.previous_crc,
            file_index: point.file_index,
            position: point.position,
            acknowledged: self.journal.acknowledged(),
            next_slot: self.next_slot.get(),
            producer_time_ms: self.producers.now_ms(self.clock.now()),
            clean: clean && !logs.values().any(|log| self.is_unsettled(log)),
            logs: logs
                .values()
                .map(|log| log_checkpoint(log, &log.state.borrow()))
                .collect(),
            cursors: self
                .cursors
                .borrow()
                .iter()
                .map(|(key, value)| (key.clone(), value.clone()))
                .collect(),
        }
    }

    /// Makes everything durable in segments, as far as `time_max` permits, and in a last
    /// checkpoint.
    ///
    /// # Errors
    /// The failure of the disk; what was acknowledged is in the journal.
    pub(crate) async fn finish(&self, time_max: Duration) -> Result<(), DiskError> {
        let _turn = self.write_back_gate.enter().await;
        self.journal.flush().await?;
        if self.options.store_nothing {
            return Ok(());
        }
        let all: Vec<Rc<Log<D>>> = self.logs.borrow().values().map(Rc::clone).collect();
        self.write_to_end(&all, time_max).await;
        self.checkpoint(true).await
    }

    /// Writes these logs back completely, as far as `time_max` permits, and settles their files.
    pub(super) async fn write_to_end(&self, all: &[Rc<Log<D>>], time_max: Duration) {
        for log in all {
            let mut state = log.state.borrow_mut();
            state.write_goal = state.log_end_offset;
        }
        self.write_and_sync_in_time(all, time_max).await;
        // Before the checkpoint, which tells the next start whether anything is left to settle.
        self.settle_all(all).await;
    }

    /// Leaves the files as other programs read them, as far as time permits: nothing depends on it.
    async fn settle_all(&self, logs: &[Rc<Log<D>>]) {
        let deadline = self.clock.now() + limits::SETTLE_TIME_MAX;
        let unsettled = logs.iter().filter(|log| self.is_unsettled(log));
        let settles = unsettled.map(|log| async move {
            if self.clock.now() >= deadline {
                return;
            }
            if let Err(error) = self.settle_log(log).await {
                tracing::warn!(
                    topic = %log.name, %error,
                    "failed to release a segment's preallocated space"
                );
            }
        });
        run_all(settles, self.options.segment_writers).await;
    }
}

/// What a checkpoint holds of `log` when it has this state.
pub(crate) fn log_checkpoint<D: Disk>(log: &Log<D>, state: &LogState<D>) -> LogCheckpoint {
    let segments = &state.segments;
    let side = state.lasting_side.as_ref().unwrap_or(&state.side);
    LogCheckpoint {
        slot: log.slot,
        key: log.key,
        name: log.name.to_string(),
        home: state.home,
        term: state.term,
        vote: state.vote,
        side: side.clone(),
        log_start_offset: state.log_start_offset,
        segments_end_offset: state.segments_end_offset,
        marked_end_offset: state.marked_end_offset,
        closed: segments.closed.iter().map(Into::into).collect(),
        active: segments.active.as_ref().map(|active| {
            let tail = (state.segments_end_position, active.max_timestamp());
            (active.base_offset(), tail.0, tail.1)
        }),
        halted: match state.switch_end {
            Some(end_offset) => Halted::InSwitch { end_offset },
            None if state.failure.is_some() => Halted::Yes,
            None => Halted::No,
        },
        producers: encode_producers(&state.producers, state.log_end_offset),
        replica: (state.is_replicated() || !side.fits_version_1()).then_some(state.replica),
    }
}
