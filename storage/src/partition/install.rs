//! Replacing a log with a copy from another node.
//!
//! What it is        the copy's batches are written as segments into the directory of the log's
//!                   next generation, bypassing the journal. A checkpoint that names that
//!                   generation is the switch. No file is renamed, so a reader or a compaction of
//!                   the old log never opens a file of the new one.
//! Invariants        1. the journal says that other directories may exist before one is created;
//!                   recovery removes every generation but the checkpoint's.
//!                   2. the staged segments are closed and durable before the switch.
//!                   3. term and vote survive the switch; the log's earlier journal entries do not.
//! Source            Raft §7; docs/formats/checkpoint.md "Installing a copy".

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use kafka_lite::record_batch::{BatchHeader, BatchView};
use storage_journal::checkpoint::{Checkpoint, ReplicaState};
use storage_journal::journal::format::JournalEntry;
use storage_journal::side_table::SideTable;
use storage_segments::disk::{Clock, Disk, DiskError, Operation};
use storage_segments::error::Corrupt;
use storage_segments::segment::{ClosedSegment, Durability, Segment, SegmentOptions};

use crate::engine::log_checkpoint;
use crate::errors::{AppendError, ChangeError};
use crate::partition::change::{remove_log_files, stopped_by};
use crate::partition::segments::SegmentList;
use crate::partition::state::LogState;
use crate::partition::{Manifest, PartitionLog};

/// A copy that is being received. Dropping it leaves the staging directory to
/// [`PartitionLog::remove_abandoned_install`], the next install or the next start.
pub struct Install<D: Disk, C: Clock> {
    log: PartitionLog<D, C>,
    directory: Rc<str>,
    /// Shared with the log's state while this is the log's current install.
    segments: Rc<RefCell<SegmentList<D>>>,
}

impl<D: Disk, C: Clock> std::fmt::Debug for Install<D, C> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut debug = formatter.debug_tuple("Install");
        debug.field(&self.directory).finish()
    }
}

impl<D: Disk, C: Clock> PartitionLog<D, C> {
    /// Begins an install with an empty staging directory; an earlier install is discarded, and its
    /// calls fail from now on. The log keeps working until [`Install::finish`]. A log that halted
    /// on corruption may be replaced too.
    ///
    /// # Errors
    /// The failure of the disk; [`ChangeError::Closed`] for a log that is deleted or has failed.
    pub async fn begin_install(&self) -> Result<Install<D, C>, ChangeError> {
        let _turn = self.log.install_gate().enter().await;
        self.check_replaceable()?;
        self.remove_other_directories().await?;
        self.check_replaceable()?;
        self.log.state.borrow_mut().replica.has_other_directories = true;
        self.journal_and_wait(&JournalEntry::Staging).await?;
        let segments = Rc::default();
        self.log.state.borrow_mut().staged = Some(Rc::clone(&segments));
        Ok(Install {
            log: self.clone(),
            directory: self.log.directory_of(self.log.generation() + 1),
            segments,
        })
    }

    /// Frees the disk space of an [`Install`] that was dropped, or whose cleanup failed.
    pub async fn remove_abandoned_install(&self) {
        let is_abandoned = || {
            let state = self.log.state.borrow();
            let is_unowned = |staged| Rc::strong_count(staged) == 1;
            state.replica.has_other_directories && state.staged.as_ref().is_none_or(is_unowned)
        };
        if is_abandoned() {
            let _turn = self.log.install_gate().enter().await;
            if is_abandoned() {
                self.clean_up_install().await;
            }
        }
    }

    pub(super) fn check_replaceable(&self) -> Result<(), ChangeError> {
        let is_usable = matches!(self.failure(), None | Some(AppendError::Halted(_)));
        match is_usable && self.shared.check_open().is_ok() && !self.shared.options.store_nothing {
            true => Ok(()),
            false => Err(ChangeError::Closed),
        }
    }

    /// Removes the staging directory and what is left of the previous generation. The caller holds
    /// the install gate.
    pub(super) async fn remove_other_directories(&self) -> Result<(), DiskError> {
        let (staged, replica) = {
            let mut state = self.log.state.borrow_mut();
            (state.staged.take(), state.replica)
        };
        if let Some(staged) = staged {
            let directory = self.log.directory_of(replica.generation + 1);
            self.remove_directory(&directory, staged.take()).await?;
        }
        for generation in replica.other_generations() {
            remove_log_files(&self.shared.disk, &self.log.directory_of(generation)).await?;
        }
        self.log.state.borrow_mut().replica.has_other_directories = false;
        Ok(())
    }

    /// As [`Self::remove_other_directories`], but a failure is only logged. A failed log keeps
    /// them: the checkpoint on the disk may name the staging directory.
    async fn clean_up_install(&self) {
        if self.check_replaceable().is_ok()
            && let Err(error) = self.remove_other_directories().await
        {
            self.warn_of_leftovers(&error);
        }
    }

    fn warn_of_leftovers(&self, error: &DiskError) {
        tracing::warn!(
            topic = %self.log.name, partition = self.log.key.partition, %error,
            "failed to remove the files left by a partition copy; retrying later"
        );
    }

    /// Makes `new` the log's state, durably; returns the old segments.
    pub(super) async fn switch_to(
        &self,
        mut new: LogState<D>,
    ) -> Result<SegmentList<D>, ChangeError> {
        let (shared, log) = (&self.shared, &self.log);
        let _no_checkpoint = shared.write_back_gate.enter().await;
        let _turn = log.gate.enter().await;
        self.check_replaceable()?;
        let _rewrite = log.begin_rewrite();
        let written = shared.checkpoint_with(false, |checkpoint| {
            new.replica.installed_commit = checkpoint.acknowledged;
            inherit(&mut new, &log.state.borrow());
            if let Some(old) = checkpoint.logs.iter_mut().find(|old| old.slot == log.slot) {
                *old = log_checkpoint(log, &new);
            }
        });
        match written.await {
            Ok(true) => {}
            Ok(false) => return Err(ChangeError::Closed),
            Err(error) => {
                // These come before the rename, so a damaged checkpoint need not confirm them.
                let is_unchanged = matches!(
                    &error,
                    DiskError::Full { operation: Operation::Open | Operation::Write, path, .. }
                        if path.ends_with(".new") || path.ends_with(".tmp")
                );
                let error = ChangeError::Disk(error);
                if !is_unchanged && !self.is_stored_generation().await {
                    // Either log may be the one that the next start finds.
                    let failure = stopped_by(&error);
                    shared.fail_log(log, failure.clone());
                    log.state.borrow_mut().failure = Some(failure);
                }
                return Err(error);
            }
        }
        let mut state = log.state.borrow_mut();
        inherit(&mut new, &state);
        let mut old = std::mem::replace(&mut *state, new);
        shared.remove_buffered(old.buffer.truncate_from(i64::MIN));
        shared.update_dirty(log.slot, &mut state);
        shared.producers.remove(old.producers.len());
        shared.producers.add(state.producers.len());
        shared.cache.borrow_mut().remove_log(log.slot);
        shared.read_points.borrow_mut().forget(log.slot);
        drop(state);
        shared.limit_producers();
        shared.limit_transactions();
        Ok(old.segments)
    }

    /// Whether the checkpoint on the disk certainly names the generation that is in use.
    async fn is_stored_generation(&self) -> bool {
        let Ok(stored) = Checkpoint::read(&self.shared.disk, &self.shared.options).await else {
            return false;
        };
        let mut logs = stored.iter().flat_map(|checkpoint| &checkpoint.logs);
        let stored = logs.find(|log| log.slot == self.log.slot);
        let replica = stored.and_then(|log| log.replica).unwrap_or_default();
        replica.generation == self.log.generation()
    }
}

/// Copies what an install does not replace.
fn inherit<D: Disk>(new: &mut LogState<D>, old: &LogState<D>) {
    new.config = old.config.clone();
    new.home = old.home;
    new.term = old.term;
    new.vote = old.vote;
    new.queued = old.queued;
    new.dirty_commit = old.dirty_commit;
}

impl<D: Disk, C: Clock> Install<D, C> {
    /// Offset after the last staged batch; 0 before the first.
    pub fn next_offset(&self) -> i64 {
        let segments = self.segments.borrow();
        let closed = segments.closed.last().map_or(0, |last| last.next_offset);
        let active = segments.active.as_ref();
        active.map_or(closed, |active| active.next_offset())
    }

    /// Stages whole batches in rising offsets; holes are allowed. Leading batches that are staged
    /// already are skipped, so a call that met a full disk may be repeated.
    ///
    /// # Errors
    /// [`ChangeError::Corrupt`]: the bytes are not such batches, or a CRC is wrong; none of them
    /// is staged. [`ChangeError::Disk`], also for a full disk or budget. [`ChangeError::Closed`]:
    /// the log is gone or has begun another install. No error affects the old log.
    pub async fn append(&mut self, batches: Bytes) -> Result<(), ChangeError> {
        let gate = Rc::clone(self.log.log.install_gate());
        let _turn = gate.enter().await;
        self.check_current()?;
        let headers = self.check_batches(&batches)?;
        let (mut rest, staged_end) = (batches, self.next_offset());
        let staged = headers.partition_point(|header| header.next_offset() <= staged_end);
        let (staged, mut headers) = headers.split_at(staged);
        drop(rest.split_to(size_of_batches(staged)));
        while let Some(first) = headers.first() {
            let segment = self.active_segment(first.base_offset).await?;
            let (now, later) = headers.split_at(self.count_fitting(&segment, headers));
            if now.is_empty() {
                self.close_active().await?;
                continue;
            }
            segment.set_uses_reserve(self.log.log.uses_reserve());
            segment.set_beside_small(self.log.shared.journal.serves_small_appends());
            let piece = rest.split_to(size_of_batches(now));
            segment.append(&[piece], Durability::OnSync).await?;
            headers = later;
        }
        Ok(())
    }

    /// Replaces the log with the staged batches and `manifest`; durable when it returns. Slot,
    /// handles, term and vote stay. Everything in the new log counts as persisted and committed,
    /// without an event. The caller appends nothing to the log meanwhile.
    ///
    /// # Errors
    /// As [`Install::append`]; the install is discarded and the old log keeps working. Only if the
    /// disk fails so that it is unknown which log the next start finds does the log stop.
    pub async fn finish(self, manifest: &Manifest) -> Result<(), ChangeError> {
        let log = &self.log;
        let _turn = log.log.install_gate().enter().await;
        self.check_current()?;
        let old_directory = log.log.directory();
        let switched = match self.installed_state(manifest).await {
            Ok(state) => log.switch_to(state).await,
            Err(error) => Err(error),
        };
        let old_segments = match switched {
            Ok(old_segments) => old_segments,
            Err(error) => {
                log.clean_up_install().await;
                return Err(error);
            }
        };
        match log.remove_directory(&old_directory, old_segments).await {
            Ok(()) => log.log.state.borrow_mut().replica.has_other_directories = false,
            Err(error) => log.warn_of_leftovers(&error),
        }
        if let Err(ChangeError::Disk(error)) = log.remove_below_start().await {
            log.warn_of_leftovers(&error);
        }
        Ok(())
    }

    /// Removes the staging directory.
    pub async fn discard(self) {
        let _turn = self.log.log.install_gate().enter().await;
        if self.check_current().is_ok() {
            self.log.clean_up_install().await;
        }
    }

    fn check_current(&self) -> Result<(), ChangeError> {
        self.log.check_replaceable()?;
        match &self.log.log.state.borrow().staged {
            Some(staged) if Rc::ptr_eq(staged, &self.segments) => Ok(()),
            Some(_) | None => Err(ChangeError::Closed),
        }
    }

    /// The headers of `bytes`, which must be sound batches that continue the staged ones.
    fn check_batches(&self, bytes: &[u8]) -> Result<Vec<BatchHeader>, Corrupt> {
        let (mut rest, mut headers) = (bytes, Vec::new());
        let (staged_end, mut next_offset) = (self.next_offset(), 0);
        while !rest.is_empty() {
            let invalid = |expected: &str, got: String| Corrupt {
                position: (bytes.len() - rest.len()) as u64,
                ..self.invalid(expected, got)
            };
            let (batch, later) = BatchView::split_first(rest)
                .map_err(|error| invalid("a record batch", error.to_string()))?
                .ok_or_else(|| invalid("a record batch", "a truncated one".to_owned()))?;
            let checked = batch.check_crc();
            checked.map_err(|error| invalid("a matching CRC", error.to_string()))?;
            let header = *batch.header();
            let (base, delta) = (header.base_offset, header.last_offset_delta);
            let end = base.checked_add(i64::from(delta) + 1);
            let follows =
                |end: &i64| base >= next_offset && (base >= staged_end || *end <= staged_end);
            let Some(end) = end.filter(|end| delta >= 0 && follows(end)) else {
                let got = format!("base offset {base} and last offset delta {delta}");
                return Err(invalid("rising offsets", got));
            };
            headers.push(header);
            (next_offset, rest) = (end, later);
        }
        Ok(headers)
    }

    fn invalid(&self, expected: &str, got: String) -> Corrupt {
        Corrupt {
            file: format!("the copy received for {}", self.directory),
            position: 0,
            expected: expected.to_owned(),
            got,
        }
    }

    fn segment_bytes(&self) -> u32 {
        self.log.shared.segment_bytes(&self.log.log.state.borrow())
    }

    /// How many of the batches fit into the segment; at least one if it is empty.
    fn count_fitting(&self, segment: &Segment<D>, headers: &[BatchHeader]) -> usize {
        let (mut end, limit) = (
            segment.end_position() as usize,
            self.segment_bytes() as usize,
        );
        let fits = |header: &&BatchHeader| {
            let is_first = end == 0;
            end += header.size_bytes;
            // An index has 31 bits for an offset.
            let relative = i32::try_from(header.last_offset() - segment.base_offset());
            is_first || end <= limit && relative.is_ok()
        };
        headers.iter().take_while(fits).count()
    }

    /// The segment that is written to; a new one begins at `base_offset`.
    async fn active_segment(&self, base_offset: i64) -> Result<Rc<Segment<D>>, ChangeError> {
        if let Some(active) = self.segments.borrow().active.clone() {
            return Ok(active);
        }
        let options = SegmentOptions {
            segment_bytes: self.segment_bytes(),
        };
        let store = &self.log.shared.store;
        let segment = Rc::new(Segment::create(store, &self.directory, base_offset, options).await?);
        self.segments.borrow_mut().active = Some(Rc::clone(&segment));
        Ok(segment)
    }

    async fn close_active(&self) -> Result<(), ChangeError> {
        let active = self.segments.borrow().active.clone();
        if let Some(active) = active {
            let closed = active.roll().await?;
            let mut segments = self.segments.borrow_mut();
            segments.closed.push(closed);
            segments.active = None;
        }
        Ok(())
    }

    /// Makes the staged segments durable. As after a compaction, each ends where the next begins,
    /// and the last one at the end of the log.
    async fn close_segments(&self, manifest: &Manifest) -> Result<Vec<ClosedSegment>, ChangeError> {
        let (start, end) = (manifest.log_start_offset(), manifest.end_offset());
        // An append that failed may have left an empty segment.
        let active_base = self
            .segments
            .borrow()
            .active
            .as_ref()
            .map(|active| active.base_offset());
        if self.next_offset() > end || active_base == Some(end) {
            let expected = format!("batches below offset {end}");
            let got = format!("batches up to offset {}", self.next_offset());
            return Err(self.invalid(&expected, got).into());
        }
        if start < end && self.segments.borrow().closed.is_empty() {
            // A copy without batches is one empty segment.
            self.active_segment(start).await?;
        }
        self.close_active().await?;
        let (mut closed, mut next_offset) = (self.segments.borrow().closed.clone(), end);
        for segment in closed.iter_mut().rev() {
            segment.next_offset = next_offset;
            next_offset = segment.base_offset;
        }
        Ok(closed)
    }

    async fn installed_state(&self, manifest: &Manifest) -> Result<LogState<D>, ChangeError> {
        let closed = self.close_segments(manifest).await?;
        let shared = &self.log.shared;
        let producers = manifest
            .producers(shared.options.producer_options(), shared.producer_now_ms())
            .map_err(|error| self.invalid("a valid manifest", error.to_string()))?;
        let (end, last_index) = (manifest.end_offset(), manifest.last_index());
        let (side, start) = (manifest.side_table().clone(), manifest.log_start_offset());
        Ok(LogState {
            producers,
            replica: ReplicaState {
                commit_index: last_index,
                dense_mark: last_index + 1,
                generation: self.log.generation() + 1,
                installed_commit: 0,
                installed_end_offset: end,
                has_other_directories: true,
            },
            ..LogState::of_closed(closed, side, start..end)
        })
    }
}

impl<D: Disk> LogState<D> {
    /// A log whose `offsets` are all durable, in `closed` segments.
    pub(super) fn of_closed(
        closed: Vec<ClosedSegment>,
        side: SideTable,
        offsets: Range<i64>,
    ) -> Self {
        let Range { start, end } = offsets;
        let mut state = Self {
            side,
            log_start_offset: start,
            durable_start_offset: start,
            log_end_offset: end,
            segments_end_offset: end,
            written_end_offset: end,
            write_goal: end,
            marked_end_offset: end,
            settled_end_offset: Some(end),
            segments: SegmentList {
                closed,
                active: None,
            },
            producers_kept_to: end,
            ..Self::default()
        };
        let last_index = state.next_index() - 1;
        state.durable.set_released(last_index);
        state
    }
}

fn size_of_batches(headers: &[BatchHeader]) -> usize {
    headers.iter().map(|header| header.size_bytes).sum()
}
