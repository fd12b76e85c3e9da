//! One pass over a range of the source, in one read or several, that builds a batch for each lane.
//!
//! A draft owns all that it needs, so the caller may fill it on another thread.
//!
//! Invariants        1. its batches cover the same offsets, so the first that is full ends all.
//!                   2. a lane gets the records that a draft of its own would take from that range.
//!                   3. the fault of one lane stops no other.

use kafka_lite::record_batch::{BatchHeader, BatchReadError, BatchView, DecompressLimits, Record};
use mirror_policy::limits::{BATCH_READS_MAX, READ_BYTES_MAX, READ_BYTES_MIN};
use mirror_state::schemas::Binary;

use super::builder::Builder;
use super::lane_draft::LaneDraft;
use super::{Batching, BuildFault, Built, lane_of};

/// The result for each lane of a draft, by ascending numbers.
pub type Drafted = Vec<Result<Built, BuildFault>>;

/// What the batches of several lanes may take together.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SharedLimit {
    /// Bytes after compression.
    pub(crate) batch_bytes: usize,
    /// By which factor buffered records are expected to shrink.
    pub(crate) density: usize,
}

impl SharedLimit {
    fn expected_bytes(self, builder: &Builder) -> usize {
        match builder.is_buffered() {
            true => builder.size_bytes().div_ceil(self.density),
            false => builder.size_bytes(),
        }
    }
}

/// See the module.
#[derive(Debug)]
pub struct Draft {
    /// By ascending numbers.
    lanes: Vec<LaneDraft>,
    /// `None` for a single lane.
    shared_limit: Option<SharedLimit>,
    /// What counts against that limit.
    shared_bytes: usize,
    is_rebuild: bool,
    first_offset: i64,
    /// Where the next read begins.
    pub(crate) next_offset: i64,
    pub(crate) end_offset: i64,
    /// Records of the range that were taken or skipped.
    visited: i64,
    has_records: bool,
    ends_at_loss: bool,
    reads: usize,
    /// Bytes of those reads.
    source_bytes: usize,
    /// The keys and values of the next read whose schema ids are not to be translated.
    pub(crate) binary: Binary,
}

impl Draft {
    /// An empty batch for one lane.
    #[must_use]
    pub fn new(batching: Batching) -> Self {
        let builder = Builder::streaming(batching.compression);
        Self {
            shared_limit: None,
            shared_bytes: 0,
            is_rebuild: batching.limits.is_none(),
            first_offset: batching.first_offset,
            next_offset: batching.first_offset,
            end_offset: batching.end_offset,
            visited: 0,
            has_records: false,
            ends_at_loss: false,
            reads: 0,
            source_bytes: 0,
            binary: Binary::new(),
            lanes: vec![LaneDraft::new(batching, builder)],
        }
    }

    /// Adds another lane of the source before the first read, unless its range does not match.
    pub(crate) fn join(&mut self, batching: Batching, limit: SharedLimit) {
        let has_other_end = self.is_rebuild && batching.end_offset != self.end_offset;
        if batching.first_offset != self.first_offset || has_other_end {
            return;
        }
        self.end_offset = self.end_offset.min(batching.end_offset);
        let builder = Builder::buffered(batching.compression);
        self.shared_limit = Some(limit);
        self.shared_bytes += limit.expected_bytes(&builder);
        let index = (self.lanes).partition_point(|lane| lane.batching.lane < batching.lane);
        self.lanes.insert(index, LaneDraft::new(batching, builder));
    }

    /// Says that the source has times from `time=`. Elsewhere, a local arrival is only a copy.
    pub fn expect_device_times(&mut self) {
        for lane in &mut self.lanes {
            lane.has_device_times = true;
        }
    }

    pub(crate) const fn is_rebuild(&self) -> bool {
        self.is_rebuild
    }

    pub(crate) fn batchings_mut(&mut self) -> impl Iterator<Item = &mut Batching> {
        self.lanes.iter_mut().map(|lane| &mut lane.batching)
    }

    /// In the order of [`Drafted`].
    pub(crate) fn into_batchings(self) -> impl Iterator<Item = Batching> {
        self.lanes.into_iter().map(|lane| lane.batching)
    }

    /// Adds a read: whole source batches, one after the other. Returns the batches, unless they
    /// need a further read. A read without new offsets ends them.
    pub fn add(&mut self, pieces: &[impl AsRef<[u8]>]) -> Option<Drafted> {
        let first_offset = self.next_offset;
        self.reads += 1;
        self.source_bytes += (pieces.iter().map(|piece| piece.as_ref().len())).sum::<usize>();
        match self.take_pieces(pieces) {
            Ok(true) if self.next_offset > first_offset && self.wants_read() => return None,
            // The records before a corrupt batch need not wait for its repair.
            Err(error) if self.is_rebuild || !self.has_records => {
                for lane in &mut self.lanes {
                    lane.fault.get_or_insert_with(|| error.clone().into());
                }
            }
            Ok(_) | Err(_) => {}
        }
        let finished = self.lanes.iter_mut().map(|lane| {
            Ok(Built {
                end_offset: self.next_offset,
                holes: self.next_offset - self.first_offset - self.visited,
                ends_at_loss: self.ends_at_loss,
                ..lane.finish()?
            })
        });
        Some(finished.collect())
    }

    fn wants_read(&self) -> bool {
        let first = self.lanes.first();
        let Some((lane, limits)) = first.and_then(|lane| Some((lane, lane.batching.limits?)))
        else {
            return true;
        };
        if self.reads >= BATCH_READS_MAX {
            return false;
        }
        if !self.has_records {
            return !limits.takes_whole_reads && self.source_bytes < READ_BYTES_MAX >> 1;
        }
        let with_next_read = |bytes: usize| bytes + bytes.div_euclid(self.reads);
        let is_likely_to_fit = with_next_read(lane.built.record_bytes) <= limits.record_bytes
            && with_next_read(lane.builder.size_bytes()) <= limits.batch_bytes;
        (self.shared_limit.is_some() || lane.built.record_bytes < limits.enough_bytes)
            && (is_likely_to_fit || !limits.takes_whole_reads)
    }

    /// The bytes of the source that are likely to fill the draft, judged by its reads so far.
    pub(crate) fn missing_source_bytes(&self) -> usize {
        let until_full = |(used, limit): (usize, usize)| {
            // On a 32-bit machine, the product would not fit.
            let free = (self.source_bytes as u64).saturating_mul(limit.saturating_sub(used) as u64);
            usize::try_from(free.checked_div(used as u64)?).ok()
        };
        let own = self.lanes.iter().filter_map(|lane| {
            let limits = lane.batching.limits?;
            let records = usize::try_from(lane.built.records).unwrap_or(0);
            Some([
                (lane.built.record_bytes, limits.record_bytes),
                (lane.builder.size_bytes(), limits.batch_bytes),
                (records, lane.batching.records_max),
            ])
        });
        let shared = (self.shared_limit).map(|limit| (self.shared_bytes, limit.batch_bytes));
        let bytes = match self.has_records {
            true => own.flatten().chain(shared).filter_map(until_full).min(),
            false => Some(self.source_bytes.saturating_mul(4)),
        };
        // With a margin, so that this read is likely to be the last.
        let bytes = bytes.unwrap_or(READ_BYTES_MAX);
        bytes.saturating_add(READ_BYTES_MIN).min(READ_BYTES_MAX)
    }

    /// Returns whether more may follow.
    fn take_pieces(&mut self, pieces: &[impl AsRef<[u8]>]) -> Result<bool, BatchReadError> {
        let mut scratch = Vec::new();
        for piece in pieces {
            let mut rest = piece.as_ref();
            while let Some((view, after)) = BatchView::split_first(rest)? {
                rest = after;
                if !self.take_batch(&view, &mut scratch)? {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Takes what is wanted of a source batch; returns whether more may follow.
    fn take_batch(
        &mut self,
        view: &BatchView<'_>,
        scratch: &mut Vec<u8>,
    ) -> Result<bool, BatchReadError> {
        let header = view.header();
        let first_offset = self.next_offset;
        if header.next_offset() <= first_offset {
            return Ok(true);
        }
        if header.base_offset >= self.end_offset {
            return Ok(false);
        }
        view.check_crc()?;
        if header.is_placeholder() {
            self.next_offset = first_offset.max(header.base_offset);
            self.ends_at_loss = true;
            return Ok(false);
        }
        if !header.is_control() {
            for record in view.records(&DecompressLimits::default(), scratch)? {
                let record = record?;
                if record.offset < first_offset {
                    continue;
                }
                if record.offset >= self.end_offset {
                    break;
                }
                if !self.take_record(header, &record) {
                    return Ok(false);
                }
                self.next_offset = record.offset.saturating_add(1);
                self.visited += 1;
            }
        }
        // Offsets after the last record that compaction took away are covered too.
        self.next_offset = header.next_offset().min(self.end_offset);
        Ok(self.next_offset < self.end_offset)
    }

    /// The index of the only lane that may want a record.
    fn index_of(&self, record: &Record<'_>) -> Option<usize> {
        if self.shared_limit.is_none() {
            return Some(0);
        }
        let batching = &self.lanes.first()?.batching;
        let (_, count) = batching.lane?;
        let wanted = Some((lane_of(record.key, &batching.source, count), count));
        let found = (self.lanes).binary_search_by_key(&wanted, |lane| lane.batching.lane);
        found.ok()
    }

    /// Gives a record to its lane; returns false if the draft ends before it.
    fn take_record(&mut self, batch: &BatchHeader, record: &Record<'_>) -> bool {
        let found = self.index_of(record);
        let Some((index, lane)) = found.and_then(|index| Some((index, self.lanes.get_mut(index)?)))
        else {
            return true;
        };
        if lane.fault.is_some() {
            return true;
        }
        let counted_bytes = |lane: &LaneDraft| {
            (self.shared_limit).map_or(0, |limit| limit.expected_bytes(&lane.builder))
        };
        let bytes_before = counted_bytes(lane);
        let is_over =
            |limit: SharedLimit| self.shared_bytes + lane.size_of(record) > limit.batch_bytes;
        if self.has_records && self.shared_limit.is_some_and(is_over) {
            if !self.is_rebuild {
                return false;
            }
            if lane.builder.is_buffered() {
                // An intent cannot end early. The lane gets no result, and reads again.
                self.shared_bytes = self.shared_bytes.saturating_sub(bytes_before);
                self.lanes.remove(index);
                return true;
            }
        }
        let taken = lane.take_record(batch, record, &self.binary);
        self.shared_bytes = (self.shared_bytes + counted_bytes(lane)).saturating_sub(bytes_before);
        self.has_records |= lane.built.records > 0;
        match taken {
            Ok(is_taken) => is_taken,
            Err(fault) => {
                lane.fault = Some(fault);
                self.lanes.iter().any(|lane| lane.fault.is_none())
            }
        }
    }
}
