//! Segments of one log after a start: what the checkpoint knows, what the files say.
//!
//! What it is        opens lazily what nobody wrote to; scans the tails of what the journal
//!                   mentions.
//! What it is not    it does not know the journal's batches; `recovery.rs` adds them after the
//!                   end.
//! Invariants        1. only batches with a right CRC that follow without gap, and whose term start
//!                   is known, count. 2. files are removed only when they lie wholly below the log
//!                   start or after a recorded cut.
//! Source            docs/formats/journal.md "Recovery".

mod continuation;
mod damage;
mod no_space;
mod switch;

use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use kafka_lite::record_batch::BatchHeader;
use storage_journal::options::{LogConfig, Options};
use storage_journal::side_table::SideTable;
use storage_segments::compaction::recover_interrupted;
use storage_segments::disk::{Disk, DiskError};
use storage_segments::error::Corrupt;
use storage_segments::segment::{
    ClosedSegment, KnownTail, Segment, SegmentError, SegmentOptions, SegmentStore, TailStop,
    remove_log_files,
};

use crate::engine::log_files::LogFiles;
use crate::engine::replay::ReplayedLog;
use crate::errors::OpenError;
use crate::partition::producers::ProducerReplay;
use crate::partition::segments::SegmentList;

/// The segments of a log and where they end.
pub(crate) struct FoundSegments<D: Disk> {
    pub(crate) segments: SegmentList<D>,
    /// Offset after the last good batch.
    pub(crate) end_offset: i64,
    /// Position of that end in the active segment.
    pub(crate) end_position: u32,
    /// Offset and position up to which the active segment is durable, when the rest may not be: all
    /// of that rest is in the journal too.
    pub(crate) durable: Option<(i64, u32)>,
    /// Bytes after what the checkpoint knows: the next start reads them again.
    pub(crate) scanned_bytes: u64,
    /// Batches were given up.
    pub(crate) was_cut: bool,
    /// The scan stopped at bytes that are no valid batch of this log: a torn write, or corruption.
    pub(crate) has_remnants: bool,
    /// Nothing shows that their write was unfinished, so it may have been acknowledged.
    pub(crate) may_be_corrupt: bool,
    pub(crate) damage: Option<Corrupt>,
    /// The first damage after which the log has continued.
    pub(crate) survived: Option<Corrupt>,
    /// The placeholders after `end_offset` for which the disk had no space.
    pub(crate) unwritten_placeholders: Vec<Bytes>,
    /// An estimate of the records in the offsets that are skipped as a precaution.
    pub(crate) uncertain_records: u64,
    /// The replayed side table, with the term starts that only the batches still show.
    pub(crate) side: SideTable,
    /// Of the closed segments that begin below, only the files know the sizes.
    pub(crate) unrecorded_end: Option<i64>,
    /// The producers of the checkpoint and of the batches that were scanned.
    pub(crate) producers: ProducerReplay,
}

/// Finds the segments of a log; `replayed` tells what checkpoint and journal know.
pub(crate) async fn recover_segments<D: Disk>(
    store: &SegmentStore<D>,
    replayed: &ReplayedLog,
    producers: ProducerReplay,
    options: &Options,
) -> Result<FoundSegments<D>, OpenError> {
    let is_cluster_member = options.is_cluster_member;
    let directory: Rc<str> = Rc::from(replayed.directory());
    // A crash or a failure may have interrupted the switch of a compaction.
    let finished = match replayed.compacted_end {
        _ if options.salvages() => switch::end_switch(store, &directory, replayed).await,
        Some(end) => recover_interrupted(store, &directory)
            .await
            .map(|_| Some(end)),
        None => Ok(None),
    };
    let compacted_end = finished.as_ref().ok().copied().flatten();
    let mut tails = Tails::new(store, directory, (replayed, compacted_end), producers);
    tails.salvages = options.salvages();
    let scanned = tails.recover(finished.map(drop), is_cluster_member).await;
    tails
        .files
        .mark_packed(store, &mut tails.found.segments.closed);
    match scanned.map_err(|error| error.unreadable_as_corrupt(is_cluster_member)) {
        Ok(()) => {}
        // The other logs go on, and a start that finds space continues this one.
        Err(SegmentError::Disk(DiskError::Full { .. })) if tails.found.survived.is_some() => {
            tails.found.damage = tails.found.survived.take();
        }
        Err(SegmentError::Disk(error)) => return Err(error.into()),
        Err(SegmentError::Replaced) => {}
        Err(SegmentError::Corrupt(damage)) => tails.found.damage = Some(damage),
        Err(
            SegmentError::Poisoned { file }
            | SegmentError::NoRoom { file, .. }
            | SegmentError::Refused { file, .. },
        ) => {
            tails.found.damage = Some(Corrupt {
                file,
                position: 0,
                expected: "a readable segment".to_owned(),
                got: "a segment that failed to open".to_owned(),
            });
        }
    }
    Ok(tails.found)
}

struct Tails<'a, D: Disk> {
    store: &'a SegmentStore<D>,
    directory: Rc<str>,
    replayed: &'a ReplayedLog,
    /// Closed segments that begin below may have been compacted since the checkpoint.
    compacted_end: Option<i64>,
    /// The log continues after damage.
    salvages: bool,
    /// The end offset of a continuation for which the disk had no space.
    planned_end: i64,
    files: LogFiles,
    found: FoundSegments<D>,
}

impl<'a, D: Disk> Tails<'a, D> {
    fn new(
        store: &'a SegmentStore<D>,
        directory: Rc<str>,
        (replayed, compacted_end): (&'a ReplayedLog, Option<i64>),
        producers: ProducerReplay,
    ) -> Self {
        let checkpoint = &replayed.checkpoint;
        // What was compacted after the checkpoint only the files know.
        let files_end = compacted_end.unwrap_or(i64::MIN);
        // What was cut after the checkpoint may have reached into what it lists.
        let cut = replayed.lowest_cut().unwrap_or(i64::MAX);
        let closed: Vec<ClosedSegment> = checkpoint
            .closed
            .iter()
            .copied()
            .map(ClosedSegment::from)
            .filter(|closed| closed.next_offset > checkpoint.log_start_offset)
            .filter(|closed| closed.next_offset <= cut)
            .filter(|closed| closed.base_offset >= files_end)
            .collect();
        for segment in &closed {
            store.adopt_closed(segment);
        }
        let end_offset = closed
            .last()
            .map_or(checkpoint.log_start_offset, |last| last.next_offset);
        Self {
            store,
            directory,
            replayed,
            compacted_end,
            salvages: false,
            planned_end: 0,
            files: LogFiles::default(),
            found: FoundSegments {
                segments: SegmentList {
                    closed,
                    active: None,
                },
                end_offset,
                end_position: 0,
                durable: None,
                scanned_bytes: 0,
                was_cut: false,
                has_remnants: false,
                may_be_corrupt: false,
                damage: None,
                survived: None,
                unwritten_placeholders: Vec::new(),
                uncertain_records: replayed.gaps.map_or(0, |gaps| gaps.uncertain_records),
                side: checkpoint.side.clone(),
                unrecorded_end: replayed.compacted_end,
                producers,
            },
        }
    }

    /// `finished` says whether an interrupted compaction has been completed.
    async fn recover(
        &mut self,
        finished: Result<(), SegmentError>,
        is_cluster_member: bool,
    ) -> Result<(), SegmentError> {
        let checkpoint = &self.replayed.checkpoint;
        if self.replayed.asks_files() {
            finished?;
            self.list_files().await?;
            return self.scan().await;
        }
        let has_files = !checkpoint.closed.is_empty() || checkpoint.active.is_some();
        let listed = match has_files {
            true => self.list_files().await,
            false => Ok(()),
        };
        // The journal does not mention a log whose segment was only closed and packed.
        let active = checkpoint.active.map(|(base_offset, _, _)| base_offset);
        if active.is_some_and(|base_offset| self.files.packed.contains_key(&base_offset)) {
            return self.scan().await;
        }
        self.open_untouched();
        listed?;
        // The checkpoint of a member may be from before the log was first replicated.
        let is_replica = is_cluster_member || self.replayed.checkpoint.replica.is_some();
        // A replica must not vote or lead with records that it no longer has.
        if has_files && is_replica && !self.salvages {
            self.check_known_files(&self.files.lengths.clone());
        }
        Ok(())
    }

    async fn list_files(&mut self) -> Result<(), SegmentError> {
        let known = &self.found.segments.closed;
        self.files = LogFiles::list(self.store, &self.directory, known, self.salvages).await?;
        Ok(())
    }

    /// Takes the checkpoint's word: nothing was written since.
    fn open_untouched(&mut self) {
        let checkpoint = &self.replayed.checkpoint;
        self.found.end_offset = checkpoint.segments_end_offset.max(self.found.end_offset);
        let Some((base_offset, end_position, max_timestamp)) = checkpoint.active else {
            return;
        };
        let tail = KnownTail {
            end_position,
            next_offset: checkpoint.segments_end_offset,
            max_timestamp,
            // Longer than the end: a write that was never acknowledged may have left bytes there.
            file_length_bytes: u64::from(end_position) + 1,
        };
        self.found.end_position = end_position;
        self.found.segments.active = Some(Rc::new(self.open(base_offset, tail)));
    }

    fn open(&self, base_offset: i64, tail: KnownTail) -> Segment<D> {
        let options = SegmentOptions {
            segment_bytes: LogConfig::default().segment_bytes,
        };
        Segment::open(self.store, &self.directory, base_offset, options, tail)
    }

    async fn scan(&mut self) -> Result<(), SegmentError> {
        let compacted_end = self.compacted_end;
        let files = self.files.lengths.clone();
        let recorded = self.take_recorded(&files);
        match self.salvages {
            true => self.close_short_active(&files),
            false => self.check_known_files(&files),
        }
        let start = self.replayed.checkpoint.log_start_offset;
        for place in 0..files.len() {
            let Some((base_offset, length)) = files.get(place).copied() else {
                break;
            };
            let next_base = files.get(place + 1).map(|(base, _)| *base);
            let listed = self.found.segments.closed.iter();
            if listed
                .map(|closed| closed.base_offset)
                .any(|base| base == base_offset)
            {
                continue;
            }
            // Below the log start, or after a cut that the journal has: its removal had been
            // decided.
            let below_start = next_base.is_some_and(|next| next <= start);
            let behind_cut = self.replayed.open_cut.is_some_and(|cut| base_offset >= cut);
            // A source of which an interrupted switch has kept no record.
            let is_replaced = recorded.contains(&base_offset);
            if is_replaced && self.found.damage.is_some() {
                continue;
            }
            if below_start || behind_cut || is_replaced {
                self.store.forget(&self.directory, base_offset);
                remove_log_files(self.store.disk(), &self.directory, base_offset).await?;
                continue;
            }
            if compacted_end.is_some_and(|end| base_offset < end) {
                self.take_compacted(base_offset, length, next_base).await?;
            } else if self.salvages {
                self.scan_past_damage((base_offset, length), next_base)
                    .await?;
            } else {
                self.scan_file(base_offset, length).await?;
            }
        }
        if self.found.end_offset < start {
            // The journal alone had what was deleted: the next segment begins at the log start.
            self.close_active().await?;
        }
        if self.salvages {
            self.fill_gaps(None).await?;
        }
        self.found.was_cut |= self.replayed.open_cut.is_some();
        Ok(())
    }

    /// Lists the segments that the journal's latest switch has recorded, and returns their offsets.
    fn take_recorded(&mut self, files: &[(i64, u64)]) -> Range<i64> {
        let Some((switch, end)) = self.replayed.switch.as_ref().zip(self.compacted_end) else {
            return 0..0;
        };
        let start_offset = self.replayed.checkpoint.log_start_offset;
        let mut recorded = switch.expected(files, start_offset);
        if self.salvages && switch.lacks_output(files) {
            recorded.clone_from(&switch.before);
            recorded.retain(|segment| segment.next_offset > start_offset);
        }
        let recorded_end = switch.end_offset();
        let start = recorded.first().map_or(recorded_end, |one| one.base_offset);
        for segment in &recorded {
            self.store.adopt_closed(segment);
        }
        self.found.end_offset = self.found.end_offset.max(recorded_end);
        self.found.unrecorded_end = Some(end).filter(|end| *end > recorded_end);
        self.found.segments.closed.splice(..0, recorded);
        start..recorded_end
    }

    /// A closed segment as compaction left it: its batches have gaps, and it ends where the next
    /// one begins.
    async fn take_compacted(
        &mut self,
        base_offset: i64,
        file_length_bytes: u64,
        next_base: Option<i64>,
    ) -> Result<(), SegmentError> {
        let size = u32::try_from(file_length_bytes).unwrap_or(u32::MAX);
        let recover = self
            .store
            .recover_closed(&self.directory, base_offset, size);
        let mut closed = match recover.await {
            Err(error) if self.salvages && error.damage().is_some() => {
                // After lost commits, a truncated active segment passes for a compacted one.
                let known_end = self.replayed.checkpoint.segments_end_offset;
                let last_end = self.compacted_end.unwrap_or(base_offset).max(known_end);
                self.adopt_unread(
                    base_offset..next_base.unwrap_or(last_end),
                    file_length_bytes,
                )
            }
            closed => closed?,
        };
        if let Some(next_base) = next_base.filter(|_| self.salvages) {
            // No CRC covers the offset of its last batch.
            closed.next_offset = next_base;
        }
        closed.next_offset = next_base
            .unwrap_or(self.replayed.replica.installed_end_offset)
            .max(closed.next_offset);
        self.found.end_offset = self.found.end_offset.max(closed.next_offset);
        // In order at once, because a later segment may end the scan.
        let listed = &mut self.found.segments.closed;
        let position = listed.partition_point(|one| one.base_offset < base_offset);
        listed.insert(position, closed);
        Ok(())
    }

    /// Files that the checkpoint names must be there and be long enough.
    fn check_known_files(&mut self, files: &[(i64, u64)]) {
        let checkpoint = &self.replayed.checkpoint;
        // Closed since, and removed: all that the checkpoint knows of it is below the log start.
        let may_be_gone = checkpoint.log_start_offset >= checkpoint.segments_end_offset;
        let active = self
            .known_active()
            .filter(|_| !may_be_gone)
            .map(|(base, position, _)| (base, position, false));
        // A longer closed segment is a version from before its compaction, or before it was closed.
        let is_exact = checkpoint.replica.is_some();
        let closed = self.found.segments.closed.iter();
        let known = closed.map(|closed| (closed.base_offset, closed.size_bytes, is_exact));
        let mut damage = None;
        for (base_offset, size, is_exact) in known.chain(active) {
            let found = files.iter().find(|(base, _)| *base == base_offset);
            let length = found.map(|(_, length)| *length);
            let is_long = is_exact && length > Some(u64::from(size));
            if is_long || size > 0 && length.is_none_or(|length| length < u64::from(size)) {
                damage.get_or_insert_with(|| Corrupt {
                    file: self.files.path(&self.directory, base_offset),
                    position: length.unwrap_or(0),
                    expected: match is_long {
                        true => format!("a file of {size} bytes"),
                        false => format!("a file of at least {size} bytes"),
                    },
                    got: length
                        .map_or_else(|| "no file".to_owned(), |length| format!("{length} bytes")),
                });
            }
        }
        self.found.damage = damage;
    }

    /// The checkpoint's active segment, unless a later cut, damage, or a roll and compaction has
    /// made its figures wrong.
    fn known_active(&self) -> Option<(i64, u32, Option<i64>)> {
        let checkpoint = &self.replayed.checkpoint;
        let intact = self
            .replayed
            .lowest_cut()
            .is_none_or(|cut| cut >= checkpoint.segments_end_offset);
        let compacted_end = self.compacted_end.unwrap_or(i64::MIN);
        checkpoint
            .active
            .filter(|(base_offset, _, _)| *base_offset >= compacted_end)
            .filter(|_| intact && self.found.damage.is_none())
    }

    /// Checks that a file continues the log, and closes the one before it.
    async fn begin_file(&mut self, base_offset: i64) -> Result<(), SegmentError> {
        let end = self.found.end_offset;
        let first = self.found.segments.closed.is_empty() && self.found.segments.active.is_none();
        // The first segment may begin below the log start offset.
        if base_offset != end && !(first && base_offset < end) {
            return Err(self.gap(base_offset));
        }
        self.close_active().await
    }

    async fn scan_file(
        &mut self,
        base_offset: i64,
        file_length_bytes: u64,
    ) -> Result<(), SegmentError> {
        self.begin_file(base_offset).await?;
        let tail = self.known_tail(base_offset, file_length_bytes);
        let segment = self.open(base_offset, tail);
        let is_journaled = self.take_tail(&segment, tail, None).await?;
        if self.files.packed.contains_key(&base_offset) {
            return self.take_packed(&segment, file_length_bytes);
        }
        self.take_active(segment, tail, is_journaled).await
    }

    async fn take_active(
        &mut self,
        segment: Segment<D>,
        tail: KnownTail,
        is_journaled: bool,
    ) -> Result<(), SegmentError> {
        self.make_growth_durable(&segment, tail, is_journaled)
            .await?;
        self.found.end_position = segment.end_position();
        self.found.segments.active = Some(Rc::new(segment));
        Ok(())
    }

    /// A packed segment was closed and durable, so the scan must have reached its end.
    fn take_packed(&mut self, segment: &Segment<D>, size_bytes: u64) -> Result<(), SegmentError> {
        let closed = segment.closed_facts();
        if u64::from(closed.size_bytes) != size_bytes {
            return Err(self.broken_packed(segment, closed.size_bytes));
        }
        self.found.end_position = 0;
        self.found.segments.closed.push(closed);
        Ok(())
    }

    fn broken_packed(&self, segment: &Segment<D>, position: u32) -> SegmentError {
        SegmentError::Corrupt(Corrupt {
            file: self.files.path(&self.directory, segment.base_offset()),
            position: position.into(),
            expected: "a batch that continues the log".to_owned(),
            got: "another one".to_owned(),
        })
    }

    /// What the checkpoint says of the file; nothing unless it is the active segment.
    fn known_tail(&self, base_offset: i64, file_length_bytes: u64) -> KnownTail {
        let known = self
            .known_active()
            .filter(|(base, _, _)| *base == base_offset);
        KnownTail {
            end_position: known.map_or(0, |(_, position, _)| position),
            next_offset: known.map_or(base_offset, |_| {
                self.replayed.checkpoint.segments_end_offset
            }),
            max_timestamp: known.and_then(|(_, _, timestamp)| timestamp),
            file_length_bytes,
        }
    }

    /// Takes the batches after what is known, up to the first that was cut or is of a term that
    /// nobody knows; says whether the journal has all that were found. The next segment begins
    /// at `limit`.
    async fn take_tail(
        &mut self,
        segment: &Segment<D>,
        tail: KnownTail,
        limit: Option<i64>,
    ) -> Result<bool, SegmentError> {
        let (replayed, salvages, side) = (self.replayed, self.salvages, &mut self.found.side);
        let limit = limit.unwrap_or(i64::MAX);
        let cut = self.replayed.open_cut.unwrap_or(i64::MAX);
        let candidates = &self.replayed.candidates;
        let mut bad: Option<(u32, i64)> = None;
        let mut is_journaled = true;
        let producers = &mut self.found.producers;
        let epoch = side.term_at_offset(tail.next_offset - 1).unwrap_or(0);
        let epoch = i32::try_from(epoch).unwrap_or(i32::MAX);
        let scan = segment
            .scan_tail_while(epoch, |position, header, control| {
                let known_term = accept_term(side, replayed, header);
                let fits = known_term && header.last_offset() < limit;
                if salvages && !fits && header.last_offset() < cut {
                    return false;
                }
                is_journaled &= candidates.contains_key(&header.base_offset);
                if bad.is_none() && (!known_term || header.last_offset() >= cut) {
                    bad = Some((position, header.base_offset));
                }
                if bad.is_none() {
                    producers.handle_batch(header, control);
                }
                true
            })
            .await?;
        self.found.end_offset = scan.next_offset;
        let is_clean_end = matches!(scan.stop, TailStop::EndOfFile | TailStop::Zeroes);
        self.found.has_remnants = match bad {
            Some((_, offset)) => offset < cut,
            None => !is_clean_end && scan.next_offset < cut.min(limit),
        };
        self.found.may_be_corrupt = self.found.has_remnants
            && (bad.is_some() || !segment.is_tail_unfinished().await.unwrap_or(false));
        if let Some((position, offset)) = bad {
            if self.files.packed.contains_key(&segment.base_offset()) {
                return Err(self.broken_packed(segment, position));
            }
            segment.truncate(position, offset).await?;
            self.found.end_offset = offset;
            self.found.was_cut = true;
        }
        Ok(is_journaled)
    }

    /// A segment that grew since the checkpoint: its new batches are flushed, now or with the next
    /// write-back.
    async fn make_growth_durable(
        &mut self,
        segment: &Segment<D>,
        tail: KnownTail,
        is_journaled: bool,
    ) -> Result<(), SegmentError> {
        // The process may have died between write and sync: before anybody is told of a batch that
        // the journal does not have, it is made durable. The others may wait for the next
        // write-back.
        let grown_bytes = segment.end_position().saturating_sub(tail.end_position);
        self.found.scanned_bytes += u64::from(grown_bytes);
        let grew = grown_bytes > 0;
        self.found.durable =
            (grew && is_journaled).then_some((tail.next_offset, tail.end_position));
        if grew && !is_journaled {
            segment.sync().await?;
        }
        Ok(())
    }

    /// A segment with a successor was complete: it is closed as it had been.
    async fn close_active(&mut self) -> Result<(), SegmentError> {
        let Some(active) = self.found.segments.active.take() else {
            return Ok(());
        };
        self.found.durable = None;
        if active.end_position() == 0 {
            // The log may go on at its base offset: with another segment of the same name.
            return active.remove().await;
        }
        let closed = match active.roll().await {
            Err(error) if self.salvages && error.damage().is_some() => {
                active.roll_damaged().await?
            }
            // Readers rebuild a missing index in memory.
            Err(SegmentError::Disk(DiskError::Full { .. })) => active.roll_without_index().await?,
            closed => closed?,
        };
        self.found.segments.closed.push(closed);
        Ok(())
    }

    fn gap(&self, base_offset: i64) -> SegmentError {
        SegmentError::Corrupt(Corrupt {
            file: self.files.path(&self.directory, base_offset),
            position: 0,
            expected: format!("a segment that begins at offset {}", self.found.end_offset),
            got: format!("one that begins at {base_offset}"),
        })
    }
}

fn unknown_tail(base_offset: i64, file_length_bytes: u64) -> KnownTail {
    KnownTail {
        end_position: 0,
        next_offset: base_offset,
        max_timestamp: None,
        file_length_bytes,
    }
}

/// Whether a stored batch has the term of its offsets. If commits are lost, it may begin one.
fn accept_term(side: &mut SideTable, replayed: &ReplayedLog, header: &BatchHeader) -> bool {
    let term = u32::try_from(header.partition_leader_epoch).unwrap_or(0);
    if replayed.gaps.is_some() && term <= replayed.checkpoint.term {
        side.restore_term(term, header.base_offset);
    }
    // Below the log start the side table may lack a batch's term, and a hole has none of its own.
    header.last_offset() < replayed.checkpoint.log_start_offset
        || header.is_placeholder()
        || is_term_known(side, header.base_offset, term)
}

/// Whether the side table knows that the record at `offset` is of `term`: a batch whose term start
/// is not durable was never acknowledged.
fn is_term_known(side: &SideTable, offset: i64, term: u32) -> bool {
    side.term_at_offset(offset)
        .is_none_or(|known| known == term)
}
