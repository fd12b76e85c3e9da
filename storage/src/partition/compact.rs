//! Compaction of one log: the round runs beside appends and reads, each switch has its turn.
//!
//! What it is        the owner of the list of segments, as `compaction` needs it.
//! What it is not    the decision that a round is due (`plan_compaction`, asked by the owner).
//! Invariants        1. before a switch the journal says that files may differ from the checkpoint.
//!                   2. no checkpoint is taken between that entry and the new list.
//!                   3. a switch that stops halfway stops the log; the next start finishes it.

use std::collections::BTreeMap;

use kafka_lite::order::CollectByInsert;
use kafka_lite::producer::{AbortedTransaction, ProducerTable};
use storage_journal::journal::format::JournalEntry;
use storage_segments::compaction::{
    CompactionFigures, CompactionJob, CompactionPlan, CompactionRules, Pace, SegmentSwitch,
    SwitchRecord, compact_log, remove_unfinished,
};
use storage_segments::disk::{Clock, Disk, DiskError, Operation};
use storage_segments::limits::COMPACTION_ABORTED_MAX;
use storage_segments::notify::GateGuard;
use storage_segments::retention::WallClock;
use storage_segments::segment::{ClosedSegment, SegmentError};

use crate::errors::{AppendError, ChangeError, ReadError};
use crate::partition::PartitionLog;
use crate::partition::change::remove_log_files;

/// What a round needs beside the log.
#[derive(Debug)]
pub struct CompactionRequest<'a> {
    /// From `plan_compaction` over [`PartitionLog::segments`].
    pub plan: CompactionPlan,
    /// The topic's configuration.
    pub rules: CompactionRules,
    /// The time of the round.
    pub clock: WallClock,
    /// Memory for the key map in bytes.
    pub map_bytes: usize,
    /// From [`PartitionLog::aborted_for_compaction`].
    pub aborted: &'a [AbortedTransaction],
}

impl<D: Disk, C: Clock> PartitionLog<D, C> {
    /// The aborted transactions that a round needs. The plan ends earlier if there are many.
    ///
    /// # Errors
    /// Those of [`PartitionLog::read`].
    pub async fn aborted_for_compaction(
        &self,
        plan: &mut CompactionPlan,
    ) -> Result<Vec<AbortedTransaction>, ReadError> {
        let dirty = plan.first_dirty_offset.max(self.log_start_offset())..plan.end_offset;
        let found = self.aborted_transactions(dirty, COMPACTION_ABORTED_MAX);
        let (aborted, end_offset) = found.await?;
        plan.end_offset = end_offset;
        Ok(aborted)
    }

    /// Runs one round of compaction over the closed segments. One round of a log at a time.
    ///
    /// Appends, reads and retention go on meanwhile; a round that retention, packing or an install
    /// overtakes stops early.
    ///
    /// # Errors
    /// [`ChangeError::Disk`]: what was switched stays, the rest is for a later round;
    /// [`ChangeError::Corrupt`] halts the log, unless it steps over damage.
    pub async fn compact(
        &self,
        request: CompactionRequest<'_>,
        pace: &mut Pace<C>,
    ) -> Result<CompactionFigures, ChangeError> {
        // A round deletes what it steps over, so it relies on no earlier survey.
        self.shared.store.forget_surveys(&self.log.directory());
        let round = async || self.try_compact(&request, pace).await;
        self.stepping_over(ChangeError::damage, round).await
    }

    async fn try_compact(
        &self,
        request: &CompactionRequest<'_>,
        pace: &mut Pace<C>,
    ) -> Result<CompactionFigures, ChangeError> {
        let (generation, directory) = (self.log.generation(), self.log.directory());
        let is_replaced = || self.log.generation() != generation;
        let stopped = CompactionFigures {
            first_dirty_offset: request.plan.first_dirty_offset,
            was_stopped: true,
            ..CompactionFigures::default()
        };
        remove_unfinished(&self.shared.disk, &directory).await?;
        let active_producers = self.checkpoint_producers(request.plan.end_offset).await?;
        if is_replaced() {
            return Ok(stopped);
        }
        let closed = self.segments().closed;
        let job = CompactionJob {
            closed: &closed,
            plan: request.plan,
            rules: request.rules,
            clock: request.clock,
            map_bytes: request.map_bytes,
            uses_reserve: self.log.uses_reserve(),
            active_producers: &active_producers,
            aborted: request.aborted,
        };
        let turns = Turns {
            log: self,
            generation,
        };
        let store = &self.shared.store;
        let result = compact_log(store, &directory, &job, pace, &turns).await;
        if is_replaced() {
            // The round may have created the directory again after the install removed it.
            let _turn = self.log.install_gate().enter().await;
            remove_log_files(&self.shared.disk, &directory).await?;
            return Ok(stopped);
        }
        if self.is_repairable() && self.segments().closed != closed {
            // Recovery believes the files after a switch whose record was too large to journal.
            let _turn = self.shared.write_back_gate.enter().await;
            if let Err(error) = self.shared.checkpoint(false).await {
                tracing::debug!(%error, "failed to checkpoint after a compaction");
            }
        }
        let error = match result {
            Ok(figures) => return Ok(figures),
            Err(error) => error,
        };
        let is_halfway = self.log.state.borrow().switch_end.is_some();
        if let SegmentError::Corrupt(damage) = &error
            && (is_halfway || !self.steps_over_damage())
        {
            self.shared.halt_log(&self.log, damage.clone());
        } else if is_halfway {
            self.shared.fail_log(&self.log, halfway(&error));
        } else if pace.is_stopped() || self.was_overtaken(&closed, &error) {
            return Ok(stopped);
        }
        Err(error.into())
    }
}

impl<D: Disk, C: Clock> PartitionLog<D, C> {
    /// Whether retention has removed, or packing has replaced, a segment that the round was about
    /// to read.
    fn was_overtaken(&self, closed: &[ClosedSegment], error: &SegmentError) -> bool {
        let start = self.log_start_offset();
        let is_removed = closed.iter().any(|segment| segment.next_offset <= start);
        let is_missing = matches!(error, SegmentError::Disk(DiskError::NotFound { .. }));
        is_removed && is_missing || matches!(error, SegmentError::Replaced)
    }

    /// The last offset of each producer. A rewritten segment no longer has every batch of a
    /// producer's window, so the window must stand in a checkpoint before.
    async fn checkpoint_producers(&self, end: i64) -> Result<BTreeMap<i64, i64>, ChangeError> {
        let last_offsets = self.last_committed_offsets(end).await?;
        if self.with_producers(ProducerTable::is_empty) {
            return Ok(last_offsets);
        }
        let _turn = self.shared.write_back_gate.enter().await;
        self.shared.checkpoint(false).await?;
        Ok(last_offsets)
    }

    /// Where each producer's last committed batch ends; all below `end` are committed. A truncation
    /// may remove the later ones, and the producer's sequence is then rebuilt from that batch.
    async fn last_committed_offsets(&self, end: i64) -> Result<BTreeMap<i64, i64>, ChangeError> {
        if self.log.state.borrow().replica.commit_index == 0 {
            // Without peers nothing is truncated.
            return Ok(self.with_producers(|table| table.last_offsets().collect_by_insert()));
        }
        self.log.wait_for_rewrite().await;
        let (seen, next_index) = (self.log.rewrites(), self.commit_index() + 1);
        let end = end.max(self.with_side_table(|table| table.offset_of_index(next_index)));
        let mut producers = self.with_producers(ProducerTable::clone);
        let lost = producers.lost_by_truncation(end);
        producers.handle_truncated(end);
        let found = self.shared.find_last_batches(&self.log, lost, end).await;
        if self.log.was_rewritten(seen) {
            return Err(ChangeError::Closed);
        }
        let found = found?.into_iter();
        let found = found.map(|header| (header.producer_id, header.last_offset()));
        Ok(producers.last_offsets().chain(found).collect_by_insert())
    }
}

fn halfway(error: &SegmentError) -> AppendError {
    AppendError::Poisoned(DiskError::Io {
        operation: Operation::Other("replace segments"),
        path: "with compacted ones".to_owned(),
        code: None,
        reason: error.to_string(),
    })
}

/// Gives each switch its turn.
struct Turns<'a, D: Disk, C: Clock> {
    log: &'a PartitionLog<D, C>,
    /// The generation of the log that the round reads.
    generation: u32,
}

impl<D: Disk, C: Clock> SegmentSwitch for Turns<'_, D, C> {
    type Turn = (GateGuard, GateGuard);

    async fn begin(
        &self,
        sources: &[ClosedSegment],
        output: ClosedSegment,
        end_offset: i64,
    ) -> Result<Option<Self::Turn>, SegmentError> {
        let checkpoints = self.log.shared.write_back_gate.enter().await;
        let segments = self.log.log.gate.enter().await;
        let is_listed = {
            let state = self.log.log.state.borrow();
            sources
                .iter()
                .all(|source| state.segments.closed.contains(source))
        };
        if !is_listed || self.log.log.generation() != self.generation {
            return Ok(None);
        }
        let journal = &self.log.shared.journal;
        let mut before = self.log.segments().closed;
        before.retain(|segment| segment.base_offset < end_offset);
        let mut switch = SwitchRecord { output, before }.encode();
        if switch.len() > (self.log.shared.options.commit_bytes >> 2) as usize {
            switch.clear();
        }
        let entry = JournalEntry::Compacted {
            end_offset,
            switch: &switch,
        };
        let number = match journal.add(self.log.log.slot, &entry, None, true) {
            Ok(number) => number,
            Err(_) => journal.open_number(),
        };
        journal.wait_released(number).await?;
        Ok(Some((checkpoints, segments)))
    }

    fn handle_first_step(&self, end_offset: i64) {
        self.log.log.state.borrow_mut().switch_end = Some(end_offset);
    }

    fn finish(&self, turn: Self::Turn, sources: &[ClosedSegment], output: ClosedSegment) {
        let mut state = self.log.log.state.borrow_mut();
        let closed = &mut state.segments.closed;
        let first = sources.first().map(|source| source.base_offset);
        if let Some(at) = closed
            .iter()
            .position(|listed| Some(listed.base_offset) == first)
        {
            let end = (at + sources.len()).min(closed.len());
            closed.splice(at..end, [output]).for_each(drop);
        }
        state.switch_end = None;
        drop(state);
        // Readers shall see what is on the disk now.
        self.log
            .shared
            .cache
            .borrow_mut()
            .remove_log(self.log.log.slot);
        let shared = &self.log.shared;
        shared.read_points.borrow_mut().forget(self.log.log.slot);
        drop(turn);
    }
}
