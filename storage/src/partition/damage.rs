//! How a log without a replica to repair from steps over damage in its segments.
//!
//! An operation that meets damage has the segment surveyed, and runs again.
//!
//! Invariants        1. a loss is durably recorded before any reader steps over it.
//!                   2. a read error counts as damage only if it persists.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use kafka_lite::producer::batch_headers;
use kafka_lite::record_batch::patch_base_offset_and_leader_epoch;
use storage_journal::options::OnCorruption;
use storage_segments::disk::{Clock, Disk};
use storage_segments::error::Corrupt;
use storage_segments::limits::{
    KEPT_FILE_BYTES_MAX, LARGE_UNREADABLE_BYTES, LARGE_UNREADABLE_WAIT, SEGMENT_BLOCK_BYTES,
    SURVEY_AGE_MAX, SURVEY_PAUSES, SURVEYS_PER_READ_MAX, WHOLE_FILE_PAUSE,
};
use storage_segments::lost::{keep_aside, placeholder};
use storage_segments::permits::Permits;
use storage_segments::segment::{Extent, Hole, Survey, parse_file_name};

use crate::engine::EngineState;
use crate::errors::AppendError;
use crate::partition::segments::Readable;
use crate::partition::state::Log;
use crate::partition::{LogRead, PartitionLog};

/// What the logs of a shard share when they meet damage.
pub(crate) struct DamageState {
    /// One survey at a time, so that many readers of one segment cause a single one.
    turn: Permits,
    /// Surveys that readers have been given.
    applied: Cell<u64>,
    applied_at: Cell<Duration>,
    /// Since when large parts of segments have been unreadable, by slot and base offset.
    unreadable_since: RefCell<BTreeMap<(u32, i64), Duration>>,
    /// Damaged files that have cost no record.
    pub(crate) repairs: Cell<u64>,
    /// There is a loss that the site's list lacks.
    pub(crate) unlisted: storage_segments::notify::Changes,
}

impl Default for DamageState {
    fn default() -> Self {
        Self {
            turn: Permits::new(1),
            applied: Cell::new(0),
            applied_at: Cell::default(),
            unreadable_since: RefCell::default(),
            repairs: Cell::new(0),
            unlisted: storage_segments::notify::Changes::default(),
        }
    }
}

/// The attempts of one operation.
pub(super) struct Attempts {
    /// [`DamageState::applied`] before the latest one.
    applied: u64,
    count: u8,
    /// A survey has found no damage, so the device has returned wrong bytes or an error once.
    was_transient: bool,
}

impl<D: Disk, C: Clock> EngineState<D, C> {
    pub(crate) fn steps_over_damage(&self, log: &Log<D>) -> bool {
        let is_alone = log
            .steps_over_damage
            .get()
            .unwrap_or(!self.options.is_cluster_member);
        is_alone && self.options.on_corruption == OnCorruption::Continue
    }
}

impl<D: Disk, C: Clock> PartitionLog<D, C> {
    /// Whether damaged batches read as placeholders, instead of halting the log.
    pub fn steps_over_damage(&self) -> bool {
        self.shared.steps_over_damage(&self.log)
    }

    /// States whether the log has no replica to repair from, as on a single node. It has no effect
    /// with [`OnCorruption::Halt`].
    pub fn set_steps_over_damage(&self, steps_over: bool) {
        if self.log.steps_over_damage.replace(Some(steps_over)) == Some(true) && !steps_over {
            self.shared.store.forget_surveys(&self.log.directory());
        }
    }

    pub(super) fn halt_unless_stepping_over(&self, damage: &Corrupt) {
        if !self.steps_over_damage() {
            self.shared.halt_log(&self.log, damage.clone());
        }
    }

    /// Runs `operation` until it meets no damage that the log can step over.
    pub(super) async fn stepping_over<T, E>(
        &self,
        damage_of: fn(&E) -> Option<Corrupt>,
        mut operation: impl AsyncFnMut() -> Result<T, E>,
    ) -> Result<T, E> {
        let mut attempts = self.first_attempt();
        loop {
            match operation().await {
                Err(error)
                    if self.failure().is_none()
                        && self.step_over(damage_of(&error), &mut attempts).await => {}
                result => return result,
            }
        }
    }

    pub(super) fn first_attempt(&self) -> Attempts {
        Attempts {
            applied: self.shared.damage.applied.get(),
            count: 0,
            was_transient: false,
        }
    }

    /// Handles the `damage` that has failed an operation; returns whether to run that again.
    pub(super) async fn step_over(&self, damage: Option<Corrupt>, attempts: &mut Attempts) -> bool {
        let Some(damage) = damage.filter(|_| self.steps_over_damage()) else {
            return false;
        };
        let state = &self.shared.damage;
        let _turn = state.turn.acquire().await;
        let may_succeed = attempts.applied != state.applied.get()
            // Boxed, so that it does not enlarge the future of every read.
            || Box::pin(self.apply_survey(&damage)).await.is_some()
            || !std::mem::replace(&mut attempts.was_transient, true);
        (attempts.applied, attempts.count) = (state.applied.get(), attempts.count + 1);
        may_succeed && attempts.count < SURVEYS_PER_READ_MAX
    }

    /// Surveys the segment of `damage`, records its losses and lets readers step over them. `None`
    /// if nothing has changed.
    async fn apply_survey(&self, damage: &Corrupt) -> Option<()> {
        let (base_offset, _) = parse_file_name(damage.file.rsplit('/').next()?)?;
        let (store, directory) = (&self.shared.store, self.log.directory());
        let (extent, seen) = (self.extent_of(base_offset)?, self.log.rewrites());
        let was_replaced = store.watch_switches(&directory, base_offset);
        let is_current = || {
            !was_replaced()
                && !self.log.was_rewritten(seen)
                && self.extent_of(base_offset).is_some()
        };
        let survey = self
            .confirmed_survey(extent)
            .await
            .filter(|_| is_current())?;
        if survey.holes().is_empty() {
            survey
                .has_corrections()
                .then(|| self.shared.record_repair(damage))?;
        } else {
            self.record_holes(&survey, damage).await;
            self.shared.journal.flush().await.ok()?;
        }
        is_current().then(|| store.apply_survey(&survey))?;
        self.shared.read_points.borrow_mut().forget(self.log.slot);
        self.shared.damage.applied.update(|count| count + 1);
        self.shared.damage.applied_at.set(self.shared.clock.now());
        Some(())
    }

    /// Forgets the holes of a segment unless a survey has just ended, and returns whether it did.
    /// Their blocks may be readable again.
    pub(super) fn expire_survey(&self, base_offset: i64) -> bool {
        let age = self.shared.clock.now() - self.shared.damage.applied_at.get();
        if age > SURVEY_AGE_MAX {
            self.shared.store.forget(&self.log.directory(), base_offset);
        }
        age > SURVEY_AGE_MAX
    }

    /// The batches of a segment that the log still needs.
    fn extent_of(&self, base_offset: i64) -> Option<Extent> {
        let state = self.log.state.borrow();
        let segment = state
            .segments
            .find(base_offset.max(state.log_start_offset))?;
        let size_bytes = match &segment {
            Readable::Closed(closed) => closed.size_bytes,
            Readable::Active(active) => active.end_position(),
        };
        let is_open = matches!(state.failure, None | Some(AppendError::Halted(_)));
        (is_open && segment.base_offset() == base_offset).then(|| Extent {
            positions: 0..size_bytes,
            offsets: base_offset..segment.next_offset(),
        })
    }

    /// A survey whose read errors have persisted. If they would cost much, reads fail for a while
    /// first: a device that is briefly away must not make readers skip whole segments.
    async fn confirmed_survey(&self, extent: Extent) -> Option<Survey<D>> {
        let (shared, directory) = (&self.shared, self.log.directory());
        let (key, now) = ((self.log.slot, extent.offsets.start), shared.clock.now());
        let waited = {
            let mut unreadable = shared.damage.unreadable_since.borrow_mut();
            unreadable.retain(|_, since| now - *since < LARGE_UNREADABLE_WAIT * 60);
            unreadable.get(&key).map(|since| now - *since)
        };
        if waited.is_some_and(|waited| waited < LARGE_UNREADABLE_WAIT) {
            return None;
        }
        let (mut pauses, mut last_pause) = (SURVEY_PAUSES.into_iter(), Some(WHOLE_FILE_PAUSE));
        loop {
            let survey = shared
                .store
                .survey(&directory, key.1, extent.clone())
                .await
                .ok()?;
            let new_bytes: usize = self
                .new_holes(&survey)
                .map(|hole| hole.positions.len())
                .sum();
            if !survey.has_read_errors || new_bytes == 0 {
                return Some(survey);
            }
            if new_bytes > LARGE_UNREADABLE_BYTES && waited.is_none() {
                tracing::warn!(
                    file = survey.path(), bytes = new_bytes, wait = ?LARGE_UNREADABLE_WAIT,
                    "much of a segment is unreadable; it is skipped if that persists"
                );
                shared.damage.unreadable_since.borrow_mut().insert(key, now);
                return None;
            }
            let is_whole_file =
                new_bytes == extent.positions.len() && extent.positions.end > SEGMENT_BLOCK_BYTES;
            match pauses
                .next()
                .or_else(|| last_pause.take_if(|_| is_whole_file))
            {
                Some(pause) => shared.clock.sleep(pause).await,
                None => return Some(survey),
            }
        }
    }

    /// The offsets of a hole that were not deleted anyway.
    fn lost_in(&self, hole: &Hole) -> Range<i64> {
        hole.offsets.start.max(self.log_start_offset())..hole.offsets.end
    }

    fn new_holes<'a>(&'a self, survey: &'a Survey<D>) -> impl Iterator<Item = &'a Hole> {
        let known = self.shared.loss_list(self.log.key);
        survey
            .holes()
            .iter()
            .filter(move |hole| known.unlisted(&self.lost_in(hole)) > 0)
    }

    async fn record_holes(&self, survey: &Survey<D>, cause: &Corrupt) {
        for hole in self.new_holes(survey) {
            let (position, bytes) = survey.bytes_of(hole, KEPT_FILE_BYTES_MAX).await;
            let damage = Corrupt {
                file: survey.path(),
                position: position.into(),
                expected: format!("{} bytes of valid record batches", hole.positions.len()),
                got: match bytes.is_empty() {
                    true => cause.got.clone(),
                    false if survey.has_read_errors => "read errors".to_owned(),
                    false => "a wrong header or CRC".to_owned(),
                },
            };
            keep_aside(&self.shared.disk, &damage.file, damage.position, &bytes).await;
            self.record_loss(self.lost_in(hole), &damage);
            // One list at a time, so that many holes do not fill the journal's queue.
            drop(self.shared.journal.flush().await);
        }
    }

    /// The placeholder for the part of a hole within `wanted`, and the offset after it. Like every
    /// batch, it spans no side entry.
    pub(super) fn placeholder_of(&self, hole: &Hole, wanted: Range<i64>) -> (Bytes, i64) {
        let start = hole.offsets.start.max(wanted.start);
        self.with_side_table(|side| {
            let next_entry = side.entries().iter().find(|entry| entry.offset > start);
            let end = next_entry.map_or(i64::MAX, |entry| entry.offset);
            let end = end.min(hole.offsets.end).min(wanted.end);
            let term = side.term_at_offset(start).unwrap_or(hole.term);
            (placeholder(start..end, term), end)
        })
    }

    /// Gives verified batches the leader epochs of the side table, since no CRC covers that field.
    pub(super) fn with_known_epochs(&self, batches: Bytes) -> Bytes {
        let state = self.log.state.borrow();
        let (mut corrected, mut position) = (None, 0);
        for header in batch_headers(std::slice::from_ref(&batches)) {
            let term = state
                .side
                .term_at_offset(header.base_offset.max(state.log_start_offset));
            if let Some(epoch) = term.and_then(|term| i32::try_from(term).ok())
                && epoch != header.partition_leader_epoch
                && let Some(batch) = corrected
                    .get_or_insert_with(|| batches.to_vec())
                    .get_mut(position..)
            {
                let patched = patch_base_offset_and_leader_epoch(batch, header.base_offset, epoch);
                assert!(patched.is_ok(), "the header is whole");
            }
            position += header.size_bytes;
        }
        corrected.map_or(batches, Bytes::from)
    }

    /// Ends a read of transactions after its first placeholder. That may replace an abort marker,
    /// without which a consumer would drop the producer's later records in the same response.
    pub(super) fn up_to_placeholder(&self, mut found: LogRead) -> LogRead {
        if !self.has_transactions() {
            return found;
        }
        let mut bytes = 0;
        let has_placeholder = batch_headers(&found.pieces).any(|header| {
            bytes += header.size_bytes;
            header.is_placeholder()
        });
        match has_placeholder {
            true => found.take_front(bytes, true),
            false => found,
        }
    }
}
