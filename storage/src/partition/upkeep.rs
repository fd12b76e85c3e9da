//! What housekeeping asks of one log: close a segment, settle an idle one, read it again.
//!
//! What it is not    the decision when (`retention`, the owner's timers).
//! Invariants        1. nothing here changes a record or an offset.

use std::rc::Rc;

use kafka_lite::record_batch::BatchHeader;
use storage_segments::disk::{Clock, Disk, DiskError};
use storage_segments::scrub::{ScrubStep, scrub_step};
use storage_segments::segment::{Durability, SegmentError};

use crate::engine::EngineState;
use crate::errors::{AppendError, ChangeError};
use crate::partition::PartitionLog;
use crate::partition::read::missing_segment;
use crate::partition::segments::Readable;
use crate::partition::state::Log;

impl<D: Disk, C: Clock> PartitionLog<D, C> {
    /// Writes the append buffer back and closes the active segment (`segment.ms`, retention of an
    /// idle log).
    ///
    /// # Errors
    /// [`ChangeError`]; the log stays as it is, or stops when its files are in doubt.
    pub async fn roll(&self) -> Result<(), ChangeError> {
        self.write_back().await?;
        let _turn = self.log.gate.enter().await;
        self.stop_if_poisoned(self.shared.roll_active(&self.log).await)
    }

    /// Closes the active segment as it is; what is in the append buffer goes into the next one. It
    /// takes no space, so that it can be done when there is none.
    ///
    /// # Errors
    /// [`ChangeError`]; the log stays as it is, or stops when its files are in doubt.
    pub async fn close_segment(&self) -> Result<(), ChangeError> {
        let _turn = self.log.gate.enter().await;
        self.stop_if_poisoned(self.shared.roll_active(&self.log).await)
    }

    /// Leaves the files of an idle log as other programs read them: everything is in segments, the
    /// preallocated rest is given back, the indexes are written. Returns whether there was anything
    /// to do. Appends may follow.
    ///
    /// # Errors
    /// [`ChangeError`]; a log whose files are in doubt has stopped.
    pub async fn settle(&self) -> Result<bool, ChangeError> {
        if !self.shared.is_unsettled(&self.log) {
            return Ok(false);
        }
        self.write_back().await?;
        self.stop_if_poisoned(self.shared.settle_log(&self.log).await)?;
        Ok(true)
    }

    /// Writes the append buffer to segments, durably.
    ///
    /// # Errors
    /// [`ChangeError`]; what was not written stays in the buffer.
    pub async fn write_back(&self) -> Result<(), ChangeError> {
        let shared = &self.shared;
        {
            let mut state = self.log.state.borrow_mut();
            state.write_goal = state.log_end_offset;
        }
        self.stop_if_poisoned(shared.write_log(&self.log, Durability::OnSync).await)?;
        self.stop_if_poisoned(shared.sync_log(&self.log).await)
    }

    /// After a failed flush the file may lack what was written, which readers would take for
    /// corruption.
    fn stop_if_poisoned(&self, result: Result<(), SegmentError>) -> Result<(), ChangeError> {
        let active = self.log.state.borrow().segments.active.clone();
        if let Err(SegmentError::Disk(error)) = &result
            && active.is_some_and(|segment| segment.is_poisoned())
        {
            let failure = AppendError::Poisoned(error.clone());
            self.shared.fail_log(&self.log, failure);
        }
        Ok(result?)
    }

    /// Call before each step of background work that would read or write `bytes_max` bytes. While
    /// producers commit to a slow disk, it waits for a gap between their commits and returns a
    /// smaller size for the step. Otherwise it returns `bytes_max` at once.
    pub async fn pace_background(&self, bytes_max: usize) -> usize {
        let pacer = self.shared.store.pacer();
        drop(pacer.turn().await);
        pacer.limit_bytes(bytes_max)
    }

    /// Reads about `bytes_max` bytes again from the batch that holds `offset`, or from the log's
    /// start if that is later; `None` when no segment has any more. Damage halts the log, unless
    /// it [steps over damage](Self::steps_over_damage).
    ///
    /// # Errors
    /// [`ChangeError::Corrupt`], [`ChangeError::Disk`].
    pub async fn scrub_step(
        &self,
        offset: i64,
        bytes_max: u32,
    ) -> Result<Option<ScrubStep>, ChangeError> {
        let step = self.verify_step(offset, bytes_max).await;
        if let Err(ChangeError::Corrupt(damage)) = &step {
            self.halt_unless_stepping_over(damage);
        }
        step
    }

    /// As [`PartitionLog::scrub_step`], but the log goes on whatever is found.
    ///
    /// # Errors
    /// The same.
    pub async fn verify_step(
        &self,
        offset: i64,
        bytes_max: u32,
    ) -> Result<Option<ScrubStep>, ChangeError> {
        let start = self.log_start_offset();
        let segment = self.log.state.borrow().segments.find(offset.max(start));
        if let Some(Readable::Closed(closed)) = segment
            && (self.scrubs_indexes() || closed.is_packed())
            && offset <= closed.base_offset.max(start)
        {
            // So that the index and the blocks come from the disk, and holes are tried again.
            self.shared
                .store
                .forget(&self.log.directory(), closed.base_offset);
        }
        let step = async || self.confirmed_scrub_step(offset, bytes_max).await;
        self.stepping_over(ChangeError::damage, step).await
    }

    fn scrubs_indexes(&self) -> bool {
        self.is_repairable() || self.steps_over_damage()
    }

    async fn confirmed_scrub_step(
        &self,
        offset: i64,
        bytes_max: u32,
    ) -> Result<Option<ScrubStep>, ChangeError> {
        if let Ok(step) = self.try_scrub_step(offset, bytes_max, false).await {
            return Ok(step);
        }
        // What was cut, removed or compacted while it was read is no damage: once more, at rest.
        let _turn = self.log.gate.enter().await;
        let step = self.try_scrub_step(offset, bytes_max, true).await;
        Ok(step.map_err(|error| self.unreadable_as_corrupt(error))?)
    }

    async fn try_scrub_step(
        &self,
        offset: i64,
        bytes_max: u32,
        has_gate: bool,
    ) -> Result<Option<ScrubStep>, SegmentError> {
        let (store, offset) = (&self.shared.store, offset.max(self.log_start_offset()));
        let segment = self.log.state.borrow().segments.find(offset);
        let Some(segment) = segment else {
            return Ok(None);
        };
        let closed = match &segment {
            Readable::Closed(closed) if self.scrubs_indexes() => Some(*closed),
            Readable::Closed(_) | Readable::Active(_) => None,
        };
        let reader = match segment.reader(store, &self.log).await {
            Err(SegmentError::Disk(DiskError::NotFound { path, .. })) if self.is_lost(&segment) => {
                return Err(missing_segment(path));
            }
            other => other?,
        };
        let mut batches = Vec::new();
        let check = |position: u32, header: &BatchHeader| {
            if closed.is_some() {
                batches.push((position, *header));
            }
            self.verify_epoch(&reader, position, header)
        };
        let step = scrub_step(&reader, store.pacer(), offset, bytes_max, check).await?;
        if let Some(closed) = closed.filter(|_| !has_gate && !reader.index_agrees(&batches)) {
            self.repair_index(closed).await;
        }
        Ok(Some(step))
    }
}

impl<D: Disk, C: Clock> EngineState<D, C> {
    /// Whether something was written to the log's files since they were last settled.
    pub(crate) fn is_unsettled(&self, log: &Log<D>) -> bool {
        let state = log.state.borrow();
        state.failure.is_none() && state.settled_end_offset != Some(state.log_end_offset)
    }

    /// Settles the active segment of a log whose append buffer is written back.
    ///
    /// # Errors
    /// The failure of the segment, which has stopped the log unless the disk is full.
    pub(crate) async fn settle_log(&self, log: &Rc<Log<D>>) -> Result<(), SegmentError> {
        let _turn = log.gate.enter().await;
        let (active, end_offset, perhaps_settled) = {
            let state = log.state.borrow();
            let active = state.segments.active.as_ref().map(Rc::clone);
            let perhaps_settled = state.perhaps_settled_end_offset;
            (active, state.written_end_offset, perhaps_settled)
        };
        // After a crash most logs are as they should be: that is seen without a write.
        let is_unwritten = perhaps_settled == Some(end_offset);
        if let Some(active) = active
            && !(is_unwritten && active.has_no_rest().await?)
        {
            match active.settle().await {
                Ok(()) => active.rest(),
                Err(error) => self.close_damaged(log, &active, error).await?,
            }
        }
        log.state.borrow_mut().settled_end_offset = Some(end_offset);
        Ok(())
    }
}
