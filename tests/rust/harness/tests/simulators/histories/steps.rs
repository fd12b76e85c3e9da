//! What each step of a history does.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use kafka_lite::producer::ProducerCheck;
use kafka_lite::record_batch::{BatchBuilder, BatchHeader, BatchOptions, BatchProducer};
use storage::{AppendError, ChangeError, CompactionRequest, Entry, PackOutcome, ReadError};
use storage_journal::side_table::SideKind;
use storage_segments::compaction::{
    CompactionFacts, CompactionPlan, CompactionRules, Pace, plan_compaction,
};
use storage_segments::disk::Clock;
use storage_segments::retention::{LogFacts, RetentionRules, WallClock, plan_retention};

use crate::histories::SimLog;
use crate::histories::history::{COMPACTED_LOG, Step, What};
use crate::histories::life::{PRODUCER_EXPIRATION, Process};
use crate::histories::model::Known;

thread_local! {
/// Segments that the histories of this test have packed.
pub(crate) static PACKED_COUNT: Cell<u64> = const { Cell::new(0) };
}

const WALL_CLOCK: WallClock = WallClock {
    now_ms: 5_000,
    is_synchronised: true,
};

/// A part of `start..end` in eighths.
fn place(start: i64, end: i64, eighths: i64) -> i64 {
    start + (((end - start) * eighths) >> 3)
}

impl Process {
    /// Does a step, or lets it be done beside the next ones.
    pub(crate) async fn take(self: Rc<Self>, step: Step) {
        if !step.is_beside {
            return self.perform(step).await;
        }
        let pending = &self.pending[step.log];
        pending.set(pending.get() + 1);
        self.clock.clone().spawn(async move {
            self.perform(step).await;
            let pending = &self.pending[step.log];
            pending.set(pending.get() - 1);
        });
    }

    /// Packs all closed segments of a log, also those that a truncation may still reach.
    pub(crate) async fn pack(self: Rc<Self>, number: usize) {
        if self.is_packing[number].replace(true) {
            return;
        }
        while let Some(log) = self.existing(number)
            && let Some(segment) = log.next_to_pack(i64::MAX)
        {
            let outcome = self.in_time("packing", log.pack(segment)).await;
            let is_overtaken = outcome == Ok(PackOutcome::Overtaken);
            PACKED_COUNT.set(PACKED_COUNT.get() + u64::from(outcome == Ok(PackOutcome::Packed)));
            if !self.check(outcome) || is_overtaken {
                break;
            }
        }
        self.is_packing[number].set(false);
    }

    async fn perform(
        &self,
        Step {
            log: number, what, ..
        }: Step,
    ) {
        match what {
            What::Append {
                batches,
                records,
                value_bytes,
            } => {
                for _ in 0..batches {
                    if let Err(error) = self.append(number, records, value_bytes).await {
                        return self.refuse(&error);
                    }
                }
            }
            What::StartTerm => {
                if let Err(error) = self.start_term(number) {
                    self.refuse(&error);
                }
            }
            What::Recreate => self.recreate(number).await,
            What::ExpireProducers => self.expire_producers().await,
            What::Pause { ms } => self.clock.sleep(std::time::Duration::from_millis(ms)).await,
            What::FillDisk { left_kib } => {
                self.was_full.set(true);
                self.disk.leave_room(Some(left_kib * 1024));
            }
            What::FreeDisk => self.free_disk(),
            What::DeleteRecords { .. }
            | What::Retain { .. }
            | What::Roll
            | What::CloseSegment
            | What::Settle
            | What::WriteBack
            | What::Checkpoint
            | What::Scrub
            | What::Read
            | What::Compact
            | What::Truncate { .. } => {
                if let Some(log) = self.existing(number) {
                    let changed = self
                        .in_time(&format!("{what:?}"), self.change(number, &log, what))
                        .await;
                    self.check(changed);
                }
            }
        }
    }

    /// What is done to a log that is there.
    async fn change(&self, number: usize, log: &SimLog, what: What) -> Result<(), ChangeError> {
        match what {
            What::DeleteRecords {
                eighths,
                is_boundary,
            } => {
                let end = self.model.logs[number].borrow().acknowledged_end;
                let offset = place(log.log_start_offset().min(end), end, eighths);
                let offset = match is_boundary {
                    true => self.model.logs[number].borrow().batch_start(offset),
                    false => offset,
                };
                self.move_start(number, log, offset).await
            }
            What::Retain { kib } => self.retain(number, log, kib * 1024).await,
            What::Roll => log.roll().await,
            What::CloseSegment => log.close_segment().await,
            What::Settle => log.settle().await.map(drop),
            What::WriteBack => log.write_back().await,
            What::Scrub => scrub(log).await,
            What::Read => read(log).await,
            What::Checkpoint => self.compact(number, log, true).await,
            What::Compact if number == COMPACTED_LOG => self.compact(number, log, false).await,
            What::Truncate { eighths } => self.truncate(number, log, eighths).await,
            What::Compact
            | What::Append { .. }
            | What::StartTerm
            | What::Recreate
            | What::ExpireProducers
            | What::Pause { .. }
            | What::FillDisk { .. }
            | What::FreeDisk => Ok(()),
        }
    }

    /// What an append may be refused for.
    fn refuse(&self, error: &AppendError) {
        match error {
            AppendError::Poisoned(_) => self.end(error),
            AppendError::NoRoom | AppendError::DiskFull if self.was_full.get() => {}
            AppendError::NoRoom
            | AppendError::DiskFull
            | AppendError::Halted(_)
            | AppendError::Closed
            | AppendError::Malformed(_) => panic!("an append is refused: {error}"),
        }
    }

    async fn append(
        &self,
        number: usize,
        records: usize,
        value_bytes: usize,
    ) -> Result<(), AppendError> {
        let log = self.log(number);
        if self.model.logs[number].borrow().needs_term {
            self.start_term(number)?;
        }
        let bytes = self.batch(records, value_bytes, log.log_end_offset());
        self.in_time("an append", log.wait_room(bytes.len()))
            .await?;
        let header = BatchHeader::decode(&bytes).expect("a batch");
        assert_eq!(log.check_producer(&header), ProducerCheck::Append);
        let appended = log.append(Entry::Batch {
            bytes: bytes.clone(),
            first_index: log.next_index(),
            term: log
                .with_side_table(|side| side.last_term())
                .expect("a term"),
        })?;
        let mut known = self.model.logs[number].borrow_mut();
        known.note_sent(appended.base_offset, bytes);
        let end = appended.log_end_offset;
        known.end_of_index.insert(appended.last_index, end);
        Ok(())
    }

    /// Records that are like no other; the one producer of each log counts as the log does.
    fn batch(&self, records: usize, value_bytes: usize, offset: i64) -> Bytes {
        let mut builder = BatchBuilder::new(BatchOptions {
            producer: Some(BatchProducer {
                id: 7,
                epoch: 0,
                base_sequence: i32::try_from(offset).expect("few records"),
            }),
            ..BatchOptions::default()
        });
        for _ in 0..records {
            let number = self.record_next.get();
            self.record_next.set(number + 1);
            let mut value = format!("{number} ").into_bytes();
            value.resize(value_bytes.max(value.len()), b'x');
            let key = [u8::try_from(number % 5).expect("small")];
            let added = builder.append(1_000, Some(&key), Some(&value), &[]);
            added.expect("fits");
        }
        builder.finish().expect("builds").into()
    }

    fn start_term(&self, number: usize) -> Result<(), AppendError> {
        let log = self.log(number);
        let last = log.with_side_table(|side| side.last_term());
        let term = log.hard_state().0.max(last.unwrap_or(0)) + 1;
        let engine = self.home(number);
        engine.journal_hard_state(log.slot(), term, Some(0));
        let appended = log.append(Entry::Side {
            index: log.next_index(),
            term,
            kind: SideKind::TermStart,
            payload: Bytes::new(),
        })?;
        let mut known = self.model.logs[number].borrow_mut();
        known.needs_term = false;
        let end = appended.log_end_offset;
        known.end_of_index.insert(appended.last_index, end);
        Ok(())
    }

    /// Moves the log start below what is acknowledged.
    async fn move_start(
        &self,
        number: usize,
        log: &SimLog,
        offset: i64,
    ) -> Result<(), ChangeError> {
        {
            let mut known = self.model.logs[number].borrow_mut();
            known.start.1 = known.start.1.max(offset);
            known.committed_end = known.committed_end.max(known.acknowledged_end);
        }
        log.set_log_start_offset(offset).await?;
        let mut known = self.model.logs[number].borrow_mut();
        known.start.0 = known.start.0.max(offset);
        Ok(())
    }

    async fn retain(&self, number: usize, log: &SimLog, bytes: u64) -> Result<(), ChangeError> {
        let segments = log.segments();
        let start = log.log_start_offset();
        let closed_end = segments.closed.last().map(|last| last.next_offset);
        let active = segments.active;
        let facts = LogFacts {
            closed: &segments.closed,
            active_base_offset: active
                .map(|one| one.base_offset)
                .or(closed_end)
                .unwrap_or(start),
            active_size_bytes: segments.buffered_bytes
                + active.map_or(0, |one| u64::from(one.size_bytes)),
            active,
            active_max_timestamp: None,
            log_start_offset: start,
            high_watermark: self.model.logs[number].borrow().acknowledged_end,
            hold_from: None,
        };
        let rules = RetentionRules {
            delete: true,
            retention_ms: None,
            retention_bytes: Some(bytes),
        };
        let plan = plan_retention(&facts, &rules, WALL_CLOCK);
        self.move_start(number, log, plan.log_start_offset).await
    }

    /// A round of compaction. It begins with a checkpoint, and that is all of it where there is
    /// nothing to compact.
    async fn compact(
        &self,
        number: usize,
        log: &SimLog,
        is_checkpoint: bool,
    ) -> Result<(), ChangeError> {
        let rules = CompactionRules {
            min_cleanable_dirty_ratio: 0.0,
            min_compaction_lag_ms: 0,
            max_compaction_lag_ms: u64::MAX,
            delete_retention_ms: 1_000,
            segment_bytes: 40 * 1024,
        };
        let end_offset = {
            let mut known = self.model.logs[number].borrow_mut();
            known.committed_end = known.committed_end.max(known.acknowledged_end);
            known.acknowledged_end
        };
        let facts = CompactionFacts {
            closed: &log.segments().closed,
            first_dirty_offset: 0,
            end_offset,
            earliest_dirty_timestamp: None,
        };
        let nothing = CompactionPlan {
            first_dirty_offset: 0,
            end_offset: 0,
            dirty_ratio: 0.0,
        };
        let plan = match is_checkpoint {
            true => Some(nothing),
            false => plan_compaction(&facts, &rules, WALL_CLOCK),
        };
        let Some(plan) = plan.filter(|_| !self.is_compacting[number].replace(true)) else {
            return Ok(());
        };
        let request = CompactionRequest {
            plan,
            rules,
            clock: WALL_CLOCK,
            map_bytes: 10_000,
            aborted: &[],
        };
        let mut pace = Pace::new(self.clock.clone(), 0);
        let result = log.compact(request, &mut pace).await;
        self.is_compacting[number].set(false);
        result.map(drop)
    }

    async fn truncate(&self, number: usize, log: &SimLog, eighths: i64) -> Result<(), ChangeError> {
        self.wait_pending(number).await;
        let end = log.log_end_offset();
        let (from_index, cut) = {
            let mut known = self.model.logs[number].borrow_mut();
            let lowest = known.committed_end.max(log.log_start_offset()).min(end);
            let offset = place(lowest, end, eighths);
            known.cut = known.batch_start(offset).max(lowest);
            if offset == end {
                known.cut = i64::MAX;
                return Ok(());
            }
            let index = log.with_side_table(|side| side.index_of_offset(offset));
            (index, known.cut)
        };
        log.truncate_from(from_index).await?;
        assert_eq!(log.log_end_offset(), cut, "whole batches are cut");
        self.model.logs[number].borrow_mut().cut(cut);
        Ok(())
    }

    /// Deletes the topic, and the next step makes it anew with another id.
    async fn recreate(&self, number: usize) {
        self.wait_pending(number).await;
        let Some(log) = self.existing(number) else {
            return;
        };
        let generation = self.model.logs[number].borrow().generation + 1;
        *self.model.logs[number].borrow_mut() = Known::new(number, generation);
        let engine = self.home(number);
        if self.check(
            self.in_time("a deletion", engine.delete_log(log.key()))
                .await,
        ) {
            self.model.note_deleted(log.key());
        }
    }

    async fn expire_producers(&self) {
        self.clock.sleep(PRODUCER_EXPIRATION * 2).await;
        for engine in self.engines() {
            engine.expire_producers();
        }
        self.model.forget_producers();
    }
}

async fn scrub(log: &SimLog) -> Result<(), ChangeError> {
    let mut offset = 0;
    while let Some(step) = log.scrub_step(offset, 8_192).await? {
        offset = step.next_offset;
    }
    Ok(())
}

/// Reads beside whatever else is done; what it reads is compared when the log is at rest.
async fn read(log: &SimLog) -> Result<(), ChangeError> {
    let mut next = log.log_start_offset();
    while next < log.log_end_offset() {
        match log.read_on(next, i64::MAX, 10_000, true).await {
            Ok(read) if read.pieces.is_empty() => break,
            Ok(read) => match read.next_offset {
                Some(after) => next = after,
                None => break,
            },
            // The start has moved, or the end after a cut.
            Err(ReadError::OutOfRange { .. }) => break,
            Err(ReadError::Disk(error)) => return Err(error.into()),
            Err(ReadError::Corrupt(damage)) => return Err(damage.into()),
        }
    }
    Ok(())
}
