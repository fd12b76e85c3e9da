//! One round of compaction over a log.
//!
//! What it is        find the records that the dirty part replaces (`scan`); then rewrite the
//!                   segments that have some, group by group, oldest first.
//! Invariants        memory is the map with the superseded offsets, one output buffer, one read
//!                   window and one decompressed batch.
//! Source            Kafka 4.3 `Cleaner.doClean`, `groupSegmentsBySize`.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use kafka_lite::producer::{AbortedSet, AbortedTransaction};
use kafka_lite::record_batch::{BatchError, BatchHeader, BatchView};

use super::expiry::Horizons;
use super::filter::{Filter, Outcome};
use super::key_map::KeyMap;
use super::pace::Pace;
use super::plan::{CompactionPlan, CompactionRules};
use super::scan::find_superseded;
use super::stream::BatchStream;
use super::superseded::Superseded;
use super::swap::{SegmentSwitch, switch};
use super::writer::CleanedWriter;
use crate::disk::{Clock, Disk, DiskError, Operation, Shortage};
use crate::retention::WallClock;
use crate::segment::{
    ClosedSegment, FileKind, SegmentError, SegmentReader, SegmentStore, file_path,
};

/// One round.
#[derive(Debug)]
pub struct CompactionJob<'a> {
    /// All closed segments of the log, in the order of their base offsets.
    pub closed: &'a [ClosedSegment],
    /// From [`super::plan_compaction`].
    pub plan: CompactionPlan,
    /// The topic's configuration.
    pub rules: CompactionRules,
    /// The time of the round.
    pub clock: WallClock,
    /// Memory in bytes. A quarter is for superseded offsets, the rest for the key map: 24 per slot,
    /// three quarters of the slots are used.
    pub map_bytes: usize,
    /// The output may stand in the reserve of the disk until it replaces its sources.
    pub uses_reserve: bool,
    /// Last data offset of each live producer id; that batch stays, if need be empty.
    pub active_producers: &'a BTreeMap<i64, i64>,
    /// Aborted transactions that overlap the dirty part; the clean part has no such records left.
    pub aborted: &'a [AbortedTransaction],
}

/// What a round did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionFigures {
    /// Where the next round starts: everything before is clean.
    pub first_dirty_offset: i64,
    /// Bytes of the segments rewritten, before and after.
    pub bytes_before: u64,
    /// See above.
    pub bytes_after: u64,
    /// Records read and kept in the segments rewritten.
    pub records_read: u64,
    /// See above.
    pub records_kept: u64,
    /// The owner's list changed under the round (retention); what was switched stays.
    pub was_stopped: bool,
    /// The map filled before the planned end: another round is due at once.
    pub map_was_full: bool,
    /// When the tombstones and markers that it has kept need a round; `None` if that is unknown.
    pub expiry_ms: Option<i64>,
}

/// Runs one round; `owner` replaces sources by their output in its list, group by group.
///
/// A reader that was made before keeps the old file; one that is being made fails with
/// [`SegmentError::Replaced`] and looks the segment up again.
///
/// # Errors
/// [`SegmentError::Corrupt`] for a damaged batch: nothing of its group changed.
/// [`SegmentError::Disk`]: groups already switched stay so; see [`super::recover_interrupted`] for
/// the rest. [`SegmentError::Replaced`] after [`Pace::stop_when`].
pub async fn compact_log<D: Disk, C: Clock>(
    store: &SegmentStore<D>,
    directory: &Rc<str>,
    job: &CompactionJob<'_>,
    pace: &mut Pace<C>,
    owner: &impl SegmentSwitch,
) -> Result<CompactionFigures, SegmentError> {
    let superseded_bytes = job.map_bytes >> 2;
    let filter = Filter {
        map: KeyMap::new(job.map_bytes - superseded_bytes),
        superseded: Superseded::new(superseded_bytes),
        end_offset: job.plan.end_offset,
        clock: job.clock,
        delete_retention_ms: job.rules.delete_retention_ms,
        active_producers: job.active_producers.clone(),
        aborted: AbortedSet::new(job.aborted),
        with_batches: BTreeSet::new(),
        horizons: Horizons::default(),
        unreadable_seen: false,
        records_read: 0,
        records_kept: 0,
        scratch: Vec::new(),
    };
    let mut filter = MovableFilter(Some(Box::new(filter)));
    let end_offset = find_superseded(store, directory, job, &mut filter, pace).await?;
    filter.get().end_offset = end_offset;
    let mut figures = CompactionFigures {
        first_dirty_offset: end_offset,
        map_was_full: end_offset < job.plan.end_offset,
        ..CompactionFigures::default()
    };
    let sources = job
        .closed
        .iter()
        .take_while(|segment| segment.base_offset < end_offset)
        .count();
    let mut rest = job.closed.get(..sources).unwrap_or_default();
    // As small as segments are closed for the byte budget.
    let segment_bytes = job.rules.segment_bytes;
    let segment_bytes = segment_bytes.min(store.budget().segment_bytes_max());
    while !rest.is_empty() {
        let (group, later) = rest.split_at(group_length(rest, segment_bytes));
        rest = later;
        let bytes: u64 = group
            .iter()
            .map(|segment| u64::from(segment.size_bytes))
            .sum();
        let group = Group {
            store,
            directory,
            sources: group,
            bytes,
            uses_reserve: job.uses_reserve,
        };
        let Some(bytes_after) = group.compact(&mut filter, pace, owner).await? else {
            figures.first_dirty_offset = job.plan.first_dirty_offset;
            figures.was_stopped = true;
            break;
        };
        figures.bytes_before += bytes;
        figures.bytes_after += bytes_after;
    }
    let filter = filter.get();
    figures.expiry_ms = filter.horizons.next_round_ms(&job.rules, job.clock);
    figures.records_read = filter.records_read;
    figures.records_kept = filter.records_kept;
    Ok(figures)
}

/// The filter of a round, which moves to another thread for a large batch.
pub(super) struct MovableFilter(Option<Box<Filter>>);

impl MovableFilter {
    #[expect(
        clippy::expect_used,
        reason = "the round waits until the filter is back"
    )]
    pub(super) fn get(&mut self) -> &mut Filter {
        self.0.as_mut().expect("the filter is on this thread")
    }

    pub(super) async fn run<T: Send + 'static>(
        &mut self,
        disk: &impl Disk,
        batch: &Bytes,
        work: fn(&mut Filter, &BatchView<'_>) -> T,
    ) -> Result<T, BatchError> {
        let work_bytes = BatchHeader::decode(batch)?.estimated_record_bytes();
        let mut moved = Self(self.0.take());
        let batch = batch.clone();
        let job = move || {
            let result = BatchView::new(&batch).map(|view| work(moved.get(), &view));
            (moved, result)
        };
        let (returned, result) = disk.compute(work_bytes, job).await;
        *self = returned;
        result
    }
}

/// Ends the round when its owner wants that; the groups that are switched stay.
pub(super) fn check_not_stopped<C: Clock>(pace: &Pace<C>) -> Result<(), SegmentError> {
    match pace.is_stopped() {
        true => Err(SegmentError::Replaced),
        false => Ok(()),
    }
}

/// How many segments go into the next output: as many as fit `segment.bytes`, at least one.
fn group_length(segments: &[ClosedSegment], segment_bytes: u32) -> usize {
    let base = segments.first().map_or(0, |first| first.base_offset);
    let mut bytes = 0_u64;
    let fits = |segment: &&ClosedSegment| {
        bytes += u64::from(segment.size_bytes);
        let offsets = segment.next_offset.saturating_sub(base);
        bytes <= u64::from(segment_bytes) && i32::try_from(offsets).is_ok()
    };
    segments.iter().take_while(fits).count().max(1)
}

/// Neighbouring segments that become one.
struct Group<'a, D: Disk> {
    store: &'a SegmentStore<D>,
    directory: &'a Rc<str>,
    sources: &'a [ClosedSegment],
    bytes: u64,
    uses_reserve: bool,
}

impl<D: Disk> Group<'_, D> {
    /// Writes the output and switches to it; returns its size, `None` when the owner stopped it.
    /// A group of one that would not change stays, and nothing is written.
    async fn compact<C: Clock>(
        &self,
        filter: &mut MovableFilter,
        pace: &mut Pace<C>,
        owner: &impl SegmentSwitch,
    ) -> Result<Option<u64>, SegmentError> {
        let Some(first) = self.sources.first() else {
            return Ok(Some(0));
        };
        let budget = self.store.budget();
        if !budget.take_scratch(self.bytes, self.uses_reserve) {
            let path = file_path(self.directory, first.base_offset, FileKind::Cleaned);
            return Err(DiskError::Full {
                shortage: Shortage::AboveReserve,
                operation: Operation::Other("compact"),
                path,
            }
            .into());
        }
        let result = self.write_and_switch(filter, pace, owner).await;
        budget.give_back_scratch(self.bytes);
        if !matches!(result, Ok(Some(_))) {
            // A leftover would be removed at the next start; now is better, but not needed.
            let path = file_path(self.directory, first.base_offset, FileKind::Cleaned);
            if let Err(error) = self.store.disk().remove(&path).await {
                tracing::debug!(%error, "interrupted compaction left no output to remove");
            }
        }
        result
    }

    async fn write_and_switch<C: Clock>(
        &self,
        filter: &mut MovableFilter,
        pace: &mut Pace<C>,
        owner: &impl SegmentSwitch,
    ) -> Result<Option<u64>, SegmentError> {
        let mut writer = None;
        for source in self.sources {
            self.copy(source, filter, &mut writer, pace).await?;
        }
        let Some(writer) = writer else {
            return Ok(Some(self.bytes));
        };
        let cleaned = writer.finish().await?;
        let size = u64::from(cleaned.size_bytes);
        let log = (self.store, self.directory);
        let owner = (owner, filter.get().end_offset);
        let is_switched = switch(log, self.sources, cleaned, pace, owner).await?;
        Ok(is_switched.then_some(size))
    }

    /// Adds what stays of a source to the output, which begins to exist with the first change.
    async fn copy<C: Clock>(
        &self,
        source: &ClosedSegment,
        filter: &mut MovableFilter,
        output: &mut Option<CleanedWriter<D>>,
        pace: &mut Pace<C>,
    ) -> Result<(), SegmentError> {
        let reader = self.store.reader(self.directory, source).await?;
        if output.is_none() && (self.sources.len() > 1 || !reader.holes().is_empty()) {
            *output = Some(self.begin_output(source, &reader, 0, pace).await?);
        }
        let mut stream = BatchStream::new(&reader, self.store.pacer(), 0);
        while let Some((position, bytes)) = stream.next().await? {
            let transfers = if output.is_some() { 2 } else { 1 };
            pace.spend(bytes.len() as u64 * transfers).await;
            check_not_stopped(pace)?;
            let outcome = filter.run(self.store.disk(), &bytes, Filter::apply).await;
            let outcome = outcome.map_err(|error| not_a_batch(&reader, position, &error))?;
            let writer = match output {
                Some(writer) => writer,
                None if outcome == Outcome::Verbatim => continue,
                None => output.insert(self.begin_output(source, &reader, position, pace).await?),
            };
            let kept = match outcome {
                Outcome::Verbatim => bytes,
                Outcome::Rewritten(bytes) => bytes,
                Outcome::Dropped => continue,
            };
            let header = BatchHeader::decode(&kept);
            let header = header.map_err(|error| not_a_batch(&reader, position, &error))?;
            writer.append(&header, &kept).await?;
        }
        Ok(())
    }

    /// Creates the output with the batches that the first source has before `end_position`.
    async fn begin_output<C: Clock>(
        &self,
        first: &ClosedSegment,
        reader: &SegmentReader<D>,
        end_position: u32,
        pace: &mut Pace<C>,
    ) -> Result<CleanedWriter<D>, SegmentError> {
        let mut writer =
            CleanedWriter::create(self.store, self.directory, first.base_offset).await?;
        let mut stream = BatchStream::new(reader, self.store.pacer(), 0);
        while stream.position() < end_position
            && let Some((position, bytes)) = stream.next().await?
        {
            pace.spend(bytes.len() as u64 * 2).await;
            check_not_stopped(pace)?;
            let header = BatchHeader::decode(&bytes);
            let header = header.map_err(|error| not_a_batch(reader, position, &error))?;
            writer.append(&header, &bytes).await?;
        }
        Ok(writer)
    }
}

fn not_a_batch<D: Disk>(
    reader: &SegmentReader<D>,
    position: u32,
    error: &BatchError,
) -> SegmentError {
    reader.corrupt(position, "a record batch", error.to_string())
}
