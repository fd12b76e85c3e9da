//! Finds the records that the dirty part of a log replaces.
//!
//! The key map takes the keys of the dirty part. Whenever it is full, one read of the log so far
//! notes the offsets that those keys replace, and the map begins again. So a table that is larger
//! than the map is read several times, but written once.

use std::rc::Rc;

use kafka_lite::record_batch::{BatchView, DecompressLimits};

use super::filter::Filter;
use super::pace::Pace;
use super::round::{CompactionJob, MovableFilter, check_not_stopped};
use super::stream::BatchStream;
use crate::disk::{Clock, Disk};
use crate::limits::COMPACTION_MAP_FILLS_MAX;
use crate::segment::{ClosedSegment, SegmentError, SegmentStore};

/// How far the keys in the map reach, exclusive.
enum Filled {
    /// To the last batch of the plan.
    Completely(i64),
    /// The next batch has not fitted.
    Partly(i64),
}

/// Returns the end of the round, exclusive. Below it, the filter knows every replaced record.
pub(super) async fn find_superseded<D: Disk, C: Clock>(
    store: &SegmentStore<D>,
    directory: &Rc<str>,
    job: &CompactionJob<'_>,
    filter: &mut MovableFilter,
    pace: &mut Pace<C>,
) -> Result<i64, SegmentError> {
    let mut scan = Scan {
        store,
        directory,
        job,
        filter,
        pace,
    };
    let mut filled = scan.fill_map(job.plan.first_dirty_offset).await?;
    for _ in 1..COMPACTION_MAP_FILLS_MAX {
        let Filled::Partly(end_offset) = filled else {
            break;
        };
        scan.note_superseded(end_offset).await?;
        if scan.filter.get().superseded.has_overflowed() {
            // The map still knows the offsets that did not fit.
            break;
        }
        scan.filter.get().map.clear();
        filled = scan.fill_map(end_offset).await?;
    }
    let (Filled::Completely(end_offset) | Filled::Partly(end_offset)) = filled;
    Ok(end_offset)
}

struct Scan<'a, D: Disk, C: Clock> {
    store: &'a SegmentStore<D>,
    directory: &'a Rc<str>,
    job: &'a CompactionJob<'a>,
    filter: &'a mut MovableFilter,
    pace: &'a mut Pace<C>,
}

impl<D: Disk, C: Clock> Scan<'_, D, C> {
    /// Notes the keys of the dirty part from an offset on.
    async fn fill_map(&mut self, start_offset: i64) -> Result<Filled, SegmentError> {
        let (store, end_offset) = (self.store, self.job.plan.end_offset);
        let is_dirty = |segment: &&ClosedSegment| {
            segment.next_offset > start_offset && segment.base_offset < end_offset
        };
        let mut has_warned = false;
        for segment in self.job.closed.iter().filter(is_dirty) {
            let reader = store.reader(self.directory, segment).await?;
            let start = reader.lookup(start_offset).await?;
            let position = start.map_or(segment.size_bytes, |(position, _)| position);
            let mut stream = BatchStream::new(&reader, store.pacer(), position);
            while let Some((_, bytes)) = stream.next().await? {
                let Ok(batch) = BatchView::new(&bytes) else {
                    continue;
                };
                let header = batch.header();
                if header.next_offset() > end_offset {
                    return Ok(Filled::Completely(header.base_offset.min(end_offset)));
                }
                let filter = self.filter.get();
                let count = usize::try_from(header.records_count).unwrap_or(usize::MAX);
                let fits = filter.map.reserve(count);
                if !fits && count <= filter.map.batch_records_max() {
                    return Ok(Filled::Partly(header.base_offset));
                }
                if !fits && !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(
                        directory = %self.directory,
                        offset = header.base_offset,
                        records = count,
                        "a batch has too many records to be compacted; lower the producer's batch size"
                    );
                }
                if fits && !header.is_control() && filter.aborted.find(header).is_none() {
                    // The batch has just been parsed, so this cannot fail.
                    _ = self.filter.run(store.disk(), &bytes, note_keys).await;
                }
                self.pace.spend(bytes.len() as u64).await;
                check_not_stopped(self.pace)?;
            }
        }
        Ok(Filled::Completely(end_offset))
    }

    /// Notes the offsets below `end_offset` that the keys in the map replace, as far as they fit.
    async fn note_superseded(&mut self, end_offset: i64) -> Result<(), SegmentError> {
        let store = self.store;
        for segment in self.job.closed {
            if segment.base_offset >= end_offset {
                break;
            }
            let reader = store.reader(self.directory, segment).await?;
            let mut stream = BatchStream::new(&reader, store.pacer(), 0);
            while let Some((_, bytes)) = stream.next().await? {
                let Ok(batch) = BatchView::new(&bytes) else {
                    continue;
                };
                let has_overflowed = self.filter.get().superseded.has_overflowed();
                if has_overflowed || batch.header().base_offset >= end_offset {
                    return Ok(());
                }
                if !batch.header().is_control() {
                    _ = self.filter.run(store.disk(), &bytes, note_offsets).await;
                }
                self.pace.spend(bytes.len() as u64).await;
                check_not_stopped(self.pace)?;
            }
        }
        Ok(())
    }
}

/// Notes the keys of one batch; of a batch that does not parse, those before the fault are right
/// all the same.
fn note_keys(filter: &mut Filter, batch: &BatchView<'_>) {
    let Ok(records) = batch.records(&DecompressLimits::default(), &mut filter.scratch) else {
        return;
    };
    for record in records.flatten() {
        if let Some(key) = record.key {
            filter.map.put(key, record.offset);
        }
    }
}

/// Notes the records of one batch whose key has a later record in the map.
fn note_offsets(filter: &mut Filter, batch: &BatchView<'_>) {
    let Ok(records) = batch.records(&DecompressLimits::default(), &mut filter.scratch) else {
        return;
    };
    for record in records.flatten() {
        if let Some(key) = record.key
            && filter.map.has_later(key, record.offset)
        {
            filter.superseded.insert(record.offset);
        }
    }
}
