//! The scan of a log's tail on a single node that continues after damage.
//!
//! A segment ends before its first damaged batch, and a [`Continuation`] takes all that follows. So
//! nothing is appended to a damaged file, and the next start finds an ordinary log.
//!
//! Source            docs/formats/journal.md "Damaged tails".

use std::ops::Range;

use storage_segments::disk::{Disk, DiskError};
use storage_segments::error::Corrupt;
use storage_segments::limits::{BATCH_BYTES_MIN, KEPT_FILE_BYTES_MAX, UNCERTAIN_OFFSETS_MAX};
use storage_segments::lost::keep_aside;
use storage_segments::segment::{
    ClosedSegment, Extent, Segment, SegmentError, Survey, remove_log_files,
};

use super::continuation::Continuation;
use super::{Tails, accept_term};
use crate::engine::recovered_logs::first_end;

impl<'a, D: Disk> Tails<'a, D> {
    /// Closes the checkpoint's active segment if its file is missing or short. Readers step over
    /// what it lacks, as in any closed segment.
    pub(super) fn close_short_active(&mut self, files: &[(i64, u64)]) {
        let checkpoint = &self.replayed.checkpoint;
        let Some((base_offset, size_bytes, max_timestamp)) = self.known_active() else {
            return;
        };
        let length = files.iter().find(|(base, _)| *base == base_offset);
        if length.map_or(0, |(_, length)| *length) < u64::from(size_bytes)
            && checkpoint.log_start_offset < checkpoint.segments_end_offset
            && !self.files.packed.contains_key(&base_offset)
        {
            let offsets = base_offset..checkpoint.segments_end_offset;
            let closed = self.adopt_unread(offsets, size_bytes.into());
            self.push_closed(ClosedSegment {
                max_timestamp,
                ..closed
            });
        }
    }

    /// Describes a closed segment without reading it, and counts it in the budget.
    pub(super) fn adopt_unread(&self, offsets: Range<i64>, length: u64) -> ClosedSegment {
        let closed = ClosedSegment {
            base_offset: offsets.start,
            next_offset: offsets.end,
            max_timestamp: None,
            size_bytes: u32::try_from(length).unwrap_or(u32::MAX),
            packed_bytes: 0,
        };
        self.store.adopt_closed(&closed);
        closed
    }

    pub(super) fn push_closed(&mut self, closed: ClosedSegment) {
        (self.found.end_offset, self.found.end_position) = (closed.next_offset, 0);
        self.found.segments.closed.push(closed);
    }

    /// Scans a file, which must reach the next one.
    pub(super) async fn scan_past_damage(
        &mut self,
        (base_offset, length): (i64, u64),
        next_base: Option<i64>,
    ) -> Result<(), SegmentError> {
        if base_offset > self.found.end_offset {
            self.fill_gaps(Some(base_offset)).await?;
        }
        self.begin_file(base_offset).await?;
        if self.files.packed.contains_key(&base_offset) {
            return Box::pin(self.scan_packed(base_offset)).await;
        }
        let limit = next_base.into_iter().chain(self.replayed.open_cut).min();
        let tail = self.known_tail(base_offset, length);
        let segment = self.open(base_offset, tail);
        let (is_journaled, unreadable) = match self.take_tail(&segment, tail, limit).await {
            Ok(is_journaled) => (is_journaled, None),
            Err(error) => (false, Some(error.damage().ok_or(error)?)),
        };
        self.found.end_offset = segment.next_offset();
        let is_short = segment.next_offset() < limit.unwrap_or_else(|| self.required_end());
        let is_doubtful = is_short || self.found.has_remnants || unreadable.is_some();
        if is_doubtful && Box::pin(self.salvage(&segment, length, limit, unreadable)).await? {
            return Ok(());
        }
        if self.found.has_remnants {
            // Later batches would make them look like damage.
            segment.cut_remnants().await?;
        }
        self.take_active(segment, tail, is_journaled).await
    }

    /// The offset that the log is known to have reached.
    fn required_end(&self) -> i64 {
        let snapshot_end = self.replayed.gaps.map(|_| self.found.producers.known_end());
        self.replayed
            .marked_end_offset
            .max(snapshot_end.unwrap_or(0))
            .max(self.planned_end)
    }

    /// Continues the log after the end of `segment`. Returns whether it has closed the segment.
    async fn salvage(
        &mut self,
        segment: &Segment<D>,
        length: u64,
        limit: Option<i64>,
        unreadable: Option<Corrupt>,
    ) -> Result<bool, SegmentError> {
        let (position, offset) = (segment.end_position(), segment.next_offset());
        let file_bytes = u32::try_from(length).unwrap_or(u32::MAX).max(position);
        let extent = Extent {
            positions: position..file_bytes,
            offsets: offset..i64::MAX,
        };
        let survey = self
            .store
            .survey(&self.directory, segment.base_offset(), extent.clone());
        let survey = survey.await?;
        let runs = self.valid_runs(&survey, extent.clone(), limit).await?;
        let mut plan = self.plan((offset, Some(position)), limit, runs);
        let first_end = survey
            .holes()
            .first()
            .map_or(file_bytes, |hole| hole.positions.end);
        let is_torn = survey.is_torn(position..first_end, file_bytes).await;
        let records = offset.abs_diff(segment.base_offset());
        let record_bytes = u64::from(position).checked_div(records);
        let record_bytes = record_bytes.unwrap_or_else(|| BATCH_BYTES_MIN.into());
        self.plan_gaps(&mut plan, Some((&survey, file_bytes, record_bytes)))
            .await;
        let must_close = unreadable.is_some();
        if must_close || !is_torn || plan.has_placeholders() {
            self.keep_holes(&survey).await;
            let damage = unreadable.unwrap_or_else(|| missing(survey.path(), offset));
            self.found.survived.get_or_insert_with(|| Corrupt {
                position: position.into(),
                ..damage
            });
        }
        if position > 0 {
            // A killed process may have left it unsynced.
            segment.sync().await?;
        }
        let written = plan
            .write((self.store.disk(), &self.directory), Some(&survey))
            .await;
        if matches!(written, Err(SegmentError::Disk(DiskError::Full { .. }))) {
            Box::pin(self.close_in_place(segment, &plan, extent)).await?;
            return Ok(true);
        }
        let written = written?;
        if written.is_none() && !must_close {
            return Ok(false);
        }
        self.found.has_remnants = false;
        match (position, written) {
            // The continuation has replaced its file.
            (0, Some(_)) => self.store.budget().give_back(length),
            (0, None) => segment.remove().await?,
            _ => self.push_closed(segment.roll_damaged().await?),
        }
        self.take_continuation(&plan, written).await.map(|()| true)
    }

    /// The valid batches of `extent` that can belong to this log.
    async fn valid_runs(
        &mut self,
        survey: &Survey<D>,
        extent: Extent,
        limit: Option<i64>,
    ) -> Result<Vec<Extent>, SegmentError> {
        let (replayed, side) = (self.replayed, &mut self.found.side);
        let mut runs: Vec<Extent> = Vec::new();
        let mut end = (extent.positions.start, extent.offsets.start);
        let visited = survey.visit_batches(extent.positions, |positions, header| {
            let offsets = header.base_offset..header.next_offset();
            // No CRC covers a base offset. Only a compaction whose entry is lost leaves such a gap.
            let jumps = positions.start == end.0 && offsets.start != end.1;
            if jumps && replayed.gaps.is_none()
                || limit.is_some_and(|limit| offsets.end > limit)
                || !accept_term(side, replayed, header)
            {
                return;
            }
            let follows = (positions.start, offsets.start) == end;
            end = (positions.end, offsets.end);
            match runs.last_mut().filter(|_| follows) {
                Some(run) => (run.positions.end, run.offsets.end) = end,
                None => runs.push(Extent { positions, offsets }),
            }
        });
        visited.await?;
        Ok(runs)
    }

    fn plan(
        &self,
        start: (i64, Option<u32>),
        limit: Option<i64>,
        runs: Vec<Extent>,
    ) -> Continuation<'a> {
        Continuation::new(
            start,
            limit,
            runs,
            &self.replayed.candidates,
            &self.found.side,
        )
    }

    /// Steps over each gap up to the first one that a crash can explain. `file` is the damaged
    /// segment, with its length and the average size of its records.
    async fn plan_gaps(
        &mut self,
        plan: &mut Continuation<'a>,
        file: Option<(&Survey<D>, u32, u64)>,
    ) {
        let mut required = plan.limit.unwrap_or_else(|| self.required_end());
        // Otherwise the journal has every batch that was acknowledged.
        let file = file.filter(|_| self.replayed.may_have_large_batches);
        while !plan.is_complete() {
            let (next, mut damaged_offsets) = (plan.end_offset(), 0);
            if let Some((survey, file_bytes, record_bytes)) = file
                && let Some(positions) = plan.gap_positions(file_bytes)
                && !survey.is_torn(positions.clone(), file_bytes).await
            {
                let (offsets, records) = survey.offsets_max(positions, record_bytes).await;
                damaged_offsets = offsets.clamp(1, UNCERTAIN_OFFSETS_MAX);
                if plan.next_stored().is_none() {
                    self.found.uncertain_records += records;
                }
            }
            if damaged_offsets > 0 {
                // The journal may fill a part of the gap, after which the damage goes on.
                required = required.max(plan.next_stored().unwrap_or(next + damaged_offsets));
            }
            if required <= next {
                return;
            }
            plan.skip_to(plan.gap_end().unwrap_or(required));
        }
    }

    /// Continues the log where no file does: up to `limit`, or else past every offset that it may
    /// have assigned.
    pub(super) async fn fill_gaps(&mut self, limit: Option<i64>) -> Result<(), SegmentError> {
        let replayed = self.replayed;
        let gaps = replayed
            .gaps
            .filter(|_| limit.is_none())
            .unwrap_or_default();
        let offset = first_end(
            &replayed.checkpoint,
            self.found.end_offset,
            &replayed.candidates,
        );
        if offset >= limit.unwrap_or_else(|| self.required_end()) && gaps.uncertain_offsets == 0 {
            return Ok(());
        }
        let mut plan = self.plan((offset, None), limit, Vec::new());
        Box::pin(self.plan_gaps(&mut plan, None)).await;
        plan.skip_to(plan.end_offset() + gaps.uncertain_offsets);
        if limit.is_none() && !plan.has_placeholders() {
            return Ok(());
        }
        let damage = missing(self.files.path(&self.directory, offset), offset);
        self.found.survived.get_or_insert(damage);
        self.close_active().await?;
        let written = Box::pin(plan.write((self.store.disk(), &self.directory), None)).await;
        if matches!(written, Err(SegmentError::Disk(DiskError::Full { .. }))) {
            self.continue_without_file(&plan);
            return Ok(());
        }
        Box::pin(self.take_continuation(&plan, written?)).await
    }

    async fn take_continuation(
        &mut self,
        plan: &Continuation<'a>,
        length: Option<u64>,
    ) -> Result<(), SegmentError> {
        let (base_offset, Some(length)) = (plan.base_offset, length) else {
            return Ok(());
        };
        self.store.forget(&self.directory, base_offset);
        let tail = super::unknown_tail(base_offset, length);
        let segment = self.open(base_offset, tail);
        if let Err(error) = self.take_tail(&segment, tail, None).await {
            error.damage().ok_or(error)?;
        }
        if segment.next_offset() == plan.end_offset() {
            return self.take_active(segment, tail, false).await;
        }
        // The device does not return the new file either.
        self.found
            .producers
            .handle_loss(segment.next_offset()..plan.end_offset());
        self.store.budget().give_back(length);
        self.push_closed(self.adopt_unread(base_offset..plan.end_offset(), length));
        Ok(())
    }

    /// A packed file stays as it is, and its holes read as placeholders.
    async fn scan_packed(&mut self, base_offset: i64) -> Result<(), SegmentError> {
        let (survey, size_bytes) = self
            .store
            .survey_packed(&self.directory, base_offset)
            .await?;
        if size_bytes == 0 || survey.has_corrections() || !survey.holes().is_empty() {
            self.keep_holes(&survey).await;
            self.found
                .survived
                .get_or_insert_with(|| missing(survey.path(), base_offset));
            self.store.apply_survey(&survey);
        }
        if size_bytes == 0 {
            self.files.packed.remove(&base_offset);
            self.store.forget(&self.directory, base_offset);
            return Ok(remove_log_files(self.store.disk(), &self.directory, base_offset).await?);
        }
        let tail = super::unknown_tail(base_offset, size_bytes.into());
        let segment = self.open(base_offset, tail);
        self.take_tail(&segment, tail, None).await?;
        self.take_packed(&segment, size_bytes.into())
    }

    async fn keep_holes(&self, survey: &Survey<D>) {
        for hole in survey.holes() {
            let (position, mut bytes) = survey.bytes_of(hole, KEPT_FILE_BYTES_MAX).await;
            while bytes.pop_if(|byte| *byte == 0).is_some() {}
            keep_aside(self.store.disk(), &survey.path(), position.into(), &bytes).await;
        }
    }
}

pub(super) fn missing(file: String, offset: i64) -> Corrupt {
    Corrupt {
        file,
        position: 0,
        expected: format!("valid record batches from offset {offset} on"),
        got: "corrupt or missing data".to_owned(),
    }
}
