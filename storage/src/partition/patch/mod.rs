//! Repairs a halted log in place: only its damaged segments are written again, from their intact
//! batches and those that the caller fetches.
//!
//! Invariants        1. a file is replaced only by a durable one that has all its intact batches.
//!                   2. a loss, or a doubt about the log's end, is durable before that.
//!                   3. indexes, terms and side entries stay as they are, so Raft sees a restart.
//!                   4. the log stays halted until one checkpoint lists all new segments. After a
//!                      crash, recovery either accepts the new files or halts the log again.

mod rewrite;

use std::ops::Range;

use storage_journal::options::OnCorruption;
use storage_journal::side_table::SideTable;
use storage_segments::disk::{Clock, Disk};
use storage_segments::error::Corrupt;
use storage_segments::notify::GateGuard;
use storage_segments::segment::{
    ClosedSegment, FileKind, Holding, IntactFile, SegmentFile, file_path, parse_file_name,
    remove_log_files,
};

use self::rewrite::Rewrite;
use crate::errors::{AppendError, ChangeError};
use crate::partition::producers::{ProducerReplay, encode_producers};
use crate::partition::repair::UNREACHABLE_MARK;
use crate::partition::segments::SegmentList;
use crate::partition::state::LogState;
use crate::partition::{IntactCache, PartitionLog};

/// Records that a log no longer has intact.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// Their offsets.
    pub offsets: Range<i64>,
    /// The term of them all.
    pub term: u32,
    /// They are already on record as lost.
    pub is_known_loss: bool,
}

/// A log whose files are repaired, and which is still halted.
pub struct Patch<D: Disk, C: Clock> {
    log: PartitionLog<D, C>,
    end_offset: i64,
    closed: Vec<ClosedSegment>,
    producers: ProducerReplay,
    _turn: GateGuard,
}

impl<D: Disk, C: Clock> std::fmt::Debug for Patch<D, C> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_tuple("Patch").field(&self.closed).finish()
    }
}

impl<D: Disk, C: Clock> PartitionLog<D, C> {
    /// Whether the log is halted, and has given up no segment for a copy.
    pub fn is_patchable(&self) -> bool {
        let state = self.log.state.borrow();
        matches!(state.failure, Some(AppendError::Halted(_)))
            && state.marked_end_offset != UNREACHABLE_MARK
    }

    /// Whether records that nobody has may become placeholders.
    pub fn may_lose_records(&self) -> bool {
        self.shared.options.on_corruption == OnCorruption::Continue
    }

    /// Halts the log, so that a repair replaces the placeholder at `offset`.
    pub fn halt_at_placeholder(&self, offset: i64) {
        let segment = self.log.state.borrow().segments.find(offset);
        let base_offset = segment.map_or(offset, |segment| segment.base_offset());
        let damage = Corrupt {
            file: file_path(&self.log.directory(), base_offset, FileKind::Log),
            position: 0,
            expected: format!("the record at offset {offset}, which another node has"),
            got: "a placeholder".to_owned(),
        };
        self.shared.halt_log(&self.log, damage);
    }

    /// Writes the damaged segments again. The log will reach at least `committed_end`. `fetch`
    /// returns the start of a gap: [`Holding::Missing`] gives those records up, and `None` ends the
    /// attempt.
    ///
    /// # Errors
    /// [`ChangeError::Closed`] if `fetch` has ended it or the log is not halted. After any error
    /// the log stays as it is, and the call may be repeated.
    pub async fn patch(
        &self,
        committed_end: i64,
        mut fetch: impl AsyncFnMut(Gap) -> Option<Holding>,
    ) -> Result<Patch<D, C>, ChangeError> {
        let turn = self.log.install_gate().enter().await;
        let damaged = self.prepare_patch().await?;
        let end_offset = self.end_after_patch(committed_end).await?;
        let (mut closed, mut producers) = (Vec::new(), self.known_producers()?);
        for file in self.segment_files().await? {
            let start = file.offsets.start.max(self.log_start_offset());
            let offsets = start..file.offsets.end.min(end_offset);
            if offsets.is_empty() {
                continue;
            }
            closed.push(match self.unchanged(&file, damaged).await? {
                Some(segment) => segment,
                None => {
                    let rewrite = Rewrite::open(self, file, &mut producers).await?;
                    rewrite.run(offsets, &mut fetch).await?
                }
            });
        }
        Ok(Patch {
            log: self.clone(),
            end_offset,
            closed,
            producers,
            _turn: turn,
        })
    }

    /// Returns the base offset of the segment that has halted the log, if it was a segment.
    async fn prepare_patch(&self) -> Result<Option<i64>, ChangeError> {
        self.check_replaceable()?;
        let Some(AppendError::Halted(damage)) = self.failure().filter(|_| self.is_patchable())
        else {
            return Err(ChangeError::Closed);
        };
        self.remove_other_directories().await?;
        let entries = self.shared.disk.list(&self.log.directory()).await?;
        let mut names = entries
            .iter()
            .filter_map(|entry| parse_file_name(&entry.name));
        let is_fresh = self.log.state.borrow().is_fresh;
        if names.any(|(_, kind)| is_fresh || kind == FileKind::Swap) {
            // Files that a new log has not written, or a compaction that stopped halfway.
            return Err(damage.into());
        }
        self.log.state.borrow_mut().is_fresh = false;
        let _turn = self.log.gate.enter().await;
        let is_end_known = self.log.state.borrow().lasting_side.is_none();
        if is_end_known && let Err(error) = self.shared.roll_active(&self.log).await {
            tracing::debug!(%error, "cannot close the active segment; it is written again");
        }
        let name = damage.file.rsplit('/').next().and_then(parse_file_name);
        Ok(name.map(|(base_offset, _)| base_offset))
    }

    /// The closed segment of a file that need not be written again.
    async fn unchanged(
        &self,
        file: &SegmentFile,
        damaged: Option<i64>,
    ) -> Result<Option<ClosedSegment>, ChangeError> {
        let (store, base_offset) = (&self.shared.store, file.offsets.start);
        let is_damaged = match damaged {
            _ if file.size_bytes.is_none() => true,
            Some(damaged) => damaged == base_offset,
            None => IntactFile::open(store, file.clone()).await?.has_holes(),
        };
        let state = self.log.state.borrow();
        let mut closed = state.segments.closed.iter().copied();
        Ok(closed.find(|one| one.base_offset == base_offset && !is_damaged))
    }

    /// The end of all that the log may have acknowledged.
    async fn end_after_patch(&self, committed_end: i64) -> Result<i64, ChangeError> {
        let known_end = {
            let state = self.log.state.borrow();
            let buffered = state
                .buffer
                .iter()
                .last()
                .map_or(0, |last| last.last_offset + 1);
            let flushed = state
                .side
                .offset_of_index(state.durable.released_index() + 1);
            let end = committed_end
                .max(buffered)
                .max(flushed)
                .max(state.written_end_offset);
            if state.lasting_side.is_none() {
                return Ok(end.min(state.log_end_offset));
            }
            end.max(state.marked_end_offset)
        };
        // A segment with a successor was complete.
        let mut files = self.segment_files().await?.into_iter();
        let last = files.rfind(|file| file.found.is_some());
        let known_end = known_end.max(last.map_or(0, |file| file.offsets.start));
        let (end, is_certain) = self.follow_tail(known_end).await?;
        let was_stopped_cleanly = self.log.state.borrow().settled_end_offset == Some(end);
        if !is_certain && !was_stopped_cleanly {
            self.shared.suspect_halted_end(&self.log);
        }
        Ok(end)
    }

    /// Follows the intact batches from `end` on, where recovery may not have come. Also returns
    /// whether the log certainly ends after them: its last batch is intact, so is the last one that
    /// the segments are known to have had, and nothing follows.
    async fn follow_tail(&self, mut end: i64) -> Result<(i64, bool), ChangeError> {
        let (mut cache, start) = (IntactCache::default(), self.log_start_offset());
        let mut read = async |offset: i64| match self.term_run(offset) {
            Some((term, limit)) => self.read_intact(&mut cache, offset..limit, term).await,
            None => Ok(Holding::Missing(offset + 1)),
        };
        while let Holding::Batches(_, next_offset) = read(end).await? {
            end = next_offset;
        }
        // The last batch may come from the journal, which lacks the large batches of a cut segment.
        let segments_end = self.log.state.borrow().marked_end_offset;
        let mut is_certain = true;
        for offset in [segments_end, end] {
            is_certain &=
                offset <= start || matches!(read(offset - 1).await?, Holding::Batches(..));
        }
        for file in self.segment_files().await? {
            if file.offsets.end > end {
                let mut file = IntactFile::open(&self.shared.store, file).await?;
                is_certain &= !file.continues_after(end).await?;
            }
        }
        let has_later_entry = |side: &SideTable| side.entries().iter().any(|one| one.offset > end);
        Ok((
            end,
            is_certain && !self.with_stored_side_table(has_later_entry),
        ))
    }

    fn known_producers(&self) -> Result<ProducerReplay, Corrupt> {
        let (shared, state) = (&self.shared, self.log.state.borrow());
        let snapshot = encode_producers(&state.producers, state.log_end_offset);
        let (options, now_ms) = (shared.options.producer_options(), shared.producer_now_ms());
        ProducerReplay::new(&snapshot, None, options, now_ms).map_err(|error| Corrupt {
            file: self.log.name.to_string(),
            position: 0,
            expected: "a valid producer snapshot".to_owned(),
            got: error.to_string(),
        })
    }

    /// The state of this log with other segments, which reach `end`.
    fn patched_state(&self, mut closed: Vec<ClosedSegment>, end: i64) -> LogState<D> {
        let old = self.log.state.borrow();
        closed.retain(|one| one.next_offset > old.log_start_offset);
        let mut side = old.lasting_side.as_ref().unwrap_or(&old.side).clone();
        side.truncate_from(side.index_of_offset(end));
        let mut state = LogState::of_closed(closed, side, old.log_start_offset..end);
        state.replica = old.replica;
        // Recovery has lowered it to the end of the halted log.
        state.replica.dense_mark = old.replica.dense_mark.max(after_pruned(&state.side));
        state.replica.installed_end_offset = end;
        state
    }
}

/// The index after the last side entry whose predecessor was pruned; 0 without one.
fn after_pruned(side: &SideTable) -> u64 {
    let mut pairs = side.entries().iter().zip(side.entries().iter().skip(1));
    let last =
        pairs.rfind(|(one, next)| next.index - one.index > next.offset.abs_diff(one.offset) + 1);
    last.map_or(0, |(_, next)| next.index + 1)
}

impl<D: Disk, C: Clock> Patch<D, C> {
    /// Lets the log work again. All of it counts as persisted, without an event.
    ///
    /// # Errors
    /// The failure of the disk; the log stays halted.
    pub async fn finish(self) -> Result<(), ChangeError> {
        let (log, store, directory) = (&self.log, &self.log.shared.store, self.log.directory());
        // The log start and any suspicion justify the removals.
        log.shared.journal.flush().await?;
        self.remove_unused_files().await?;
        let mut state = log.patched_state(self.closed, self.end_offset);
        let lost_producers;
        (state.producers, lost_producers) = self.producers.finish(self.end_offset);
        let new = state.segments.closed.clone();
        let SegmentList { closed, active } = log.switch_to(state).await?;
        store
            .budget()
            .give_back(closed.iter().map(ClosedSegment::stored_bytes).sum());
        active.inspect(|active| active.release());
        for segment in &new {
            store.forget(&directory, segment.base_offset);
            store.adopt_closed(segment);
        }
        if let Err(error) = log.shared.rebuild_producers(&log.log, lost_producers).await {
            tracing::warn!(%error, "failed to rebuild idempotent producers from the log");
        }
        Ok(())
    }

    /// Those below the log start, after the end, or left by a compaction.
    async fn remove_unused_files(&self) -> Result<(), ChangeError> {
        let (shared, directory) = (&self.log.shared, self.log.directory());
        for entry in shared.disk.list(&directory).await? {
            if let Some((base, FileKind::Log | FileKind::Packed)) = parse_file_name(&entry.name)
                && self
                    .closed
                    .binary_search_by_key(&base, |one| one.base_offset)
                    .is_err()
            {
                shared.store.forget(&directory, base);
                remove_log_files(&shared.disk, &directory, base).await?;
            }
        }
        Ok(())
    }
}
