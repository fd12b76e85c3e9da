//! The segments of one log, oldest first, the active one last.
//!
//! What it is        the list and the lookups over it.
//! What it is not    a writer (`engine/write.rs`) nor a remover.
//! Invariants        1. base offsets rise; each closed segment ends at or before the next begins.

use std::rc::Rc;

use storage_segments::disk::Disk;
use storage_segments::segment::{
    ClosedSegment, Segment, SegmentError, SegmentReader, SegmentStore,
};

use crate::partition::state::Log;

/// The list.
pub(crate) struct SegmentList<D: Disk> {
    pub(crate) closed: Vec<ClosedSegment>,
    pub(crate) active: Option<Rc<Segment<D>>>,
}

impl<D: Disk> Default for SegmentList<D> {
    fn default() -> Self {
        Self {
            closed: Vec::new(),
            active: None,
        }
    }
}

/// A segment to read from.
pub(crate) enum Readable<D: Disk> {
    Closed(ClosedSegment),
    Active(Rc<Segment<D>>),
}

impl<D: Disk> SegmentList<D> {
    /// The segment that holds `offset`, or the first one after it.
    pub(crate) fn find(&self, offset: i64) -> Option<Readable<D>> {
        let place = self
            .closed
            .partition_point(|closed| closed.next_offset <= offset);
        if let Some(closed) = self.closed.get(place) {
            return Some(Readable::Closed(*closed));
        }
        self.active
            .as_ref()
            .filter(|active| active.next_offset() > offset)
            .map(|active| Readable::Active(Rc::clone(active)))
    }

    /// The last segment whose base offset is below `offset`.
    pub(crate) fn last_starting_below(&self, offset: i64) -> Option<Readable<D>> {
        let active = self.active.as_ref().map(Rc::clone).map(Readable::Active);
        let closed = self.closed.iter().copied().map(Readable::Closed);
        let mut all = closed.chain(active);
        all.rfind(|segment| segment.base_offset() < offset)
    }

    /// Bytes of all segments.
    pub(crate) fn size_bytes(&self) -> u64 {
        let closed: u64 = self
            .closed
            .iter()
            .map(|closed| u64::from(closed.size_bytes))
            .sum();
        let active = self.active.as_ref();
        closed + active.map_or(0, |active| u64::from(active.end_position()))
    }

    /// The oldest closed segment if it lies wholly below `offset`.
    pub(crate) fn first_below(&self, offset: i64) -> Option<ClosedSegment> {
        let first = self.closed.first().copied();
        first.filter(|closed| closed.next_offset <= offset)
    }
}

impl<D: Disk> Readable<D> {
    /// A reader of this segment of `log`. Call it in the instant in which the segment was found.
    pub(crate) async fn reader(
        &self,
        store: &SegmentStore<D>,
        log: &Log<D>,
    ) -> Result<SegmentReader<D>, SegmentError> {
        match self {
            Self::Closed(closed) => store.reader(&log.directory(), closed).await,
            Self::Active(active) => active.reader().await,
        }
    }

    /// Offset after the last batch (exclusive).
    pub(crate) fn next_offset(&self) -> i64 {
        match self {
            Self::Closed(closed) => closed.next_offset,
            Self::Active(active) => active.next_offset(),
        }
    }

    /// Base offset of the segment.
    pub(crate) fn base_offset(&self) -> i64 {
        match self {
            Self::Closed(closed) => closed.base_offset,
            Self::Active(active) => active.base_offset(),
        }
    }

    /// Largest timestamp inside, ms since 1970.
    pub(crate) fn max_timestamp(&self) -> Option<i64> {
        match self {
            Self::Closed(closed) => closed.max_timestamp,
            Self::Active(active) => active.max_timestamp(),
        }
    }
}
