//! Packing of one log: which closed segment is next, and its turn to change files.
//!
//! What it is not    the decision that space is short (`DiskBudget`, asked by the owner).
//! Invariants        1. positions, offsets and bytes stay, so neither the journal nor a checkpoint
//!                   records it: the directory shows what is packed.
//!                   2. the directory's format is raised before the first file is created.
//!                   3. a segment has no packed file by the time that a truncation changes it.

use storage_segments::disk::{Clock, Disk};
use storage_segments::segment::{
    ClosedSegment, FileKind, NewFile, Packer, Progress, SegmentError, remove_packed_file,
};

use crate::errors::ChangeError;
use crate::partition::PartitionLog;

/// How far a log has been packed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PackCursor {
    /// Segments that begin below are packed, or not worth it.
    offset: i64,
    /// The value of `Log::rewrites` for which that holds.
    rewrites: u32,
    was_last_skipped: bool,
}

/// What became of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PackOutcome {
    /// It is packed.
    Packed,
    /// It is damaged or would shrink too little, and is not tried again before the next start.
    Skipped,
    /// It was removed or replaced meanwhile, or the log has stopped.
    Overtaken,
}

impl<D: Disk, C: Clock> PartitionLog<D, C> {
    /// The oldest closed segment that may be worth packing and ends at or below `end_offset`.
    pub fn next_to_pack(&self, end_offset: i64) -> Option<ClosedSegment> {
        let (state, cursor) = (self.log.state.borrow(), self.pack_cursor());
        let closed = &state.segments.closed;
        let first = closed.partition_point(|one| one.base_offset < cursor.offset);
        let is_wanted =
            |one: &&ClosedSegment| !one.is_packed() && one.next_offset > state.log_start_offset;
        let next = closed.get(first..)?.iter().find(is_wanted);
        let offset = next
            .or_else(|| closed.last())
            .map_or(0, |one| one.base_offset);
        let offset = offset.max(cursor.offset);
        self.log.packing.set(PackCursor { offset, ..cursor });
        next.filter(|one| one.next_offset <= end_offset).copied()
    }

    /// Bytes of the active segment that packing may shrink: 0 if the last segment was skipped.
    pub fn packable_active_bytes(&self) -> u64 {
        let state = self.log.state.borrow();
        let active = state.segments.active.as_ref();
        let active = active.filter(|_| !self.pack_cursor().was_last_skipped);
        active.map_or(0, |active| active.end_position().into())
    }

    /// Bytes of records on the disk and in the append buffer. Unlike [`Self::size_bytes`], it
    /// counts a packed segment by its file.
    pub fn stored_bytes(&self) -> u64 {
        let state = self.log.state.borrow();
        let closed = state.segments.closed.iter();
        let saved = closed.map(|one| u64::from(one.size_bytes).saturating_sub(one.stored_bytes()));
        self.size_bytes() - saved.sum::<u64>()
    }

    fn pack_cursor(&self) -> PackCursor {
        let (cursor, rewrites) = (self.log.packing.get(), self.log.rewrites());
        match cursor.rewrites == rewrites {
            true => cursor,
            false => PackCursor {
                rewrites,
                ..PackCursor::default()
            },
        }
    }

    /// Replaces the files of the segment from [`Self::next_to_pack`] with a packed one. One call
    /// for a log at a time; everything else goes on meanwhile.
    ///
    /// # Errors
    /// [`ChangeError::Disk`]: the segment stays as it is. [`ChangeError::Corrupt`] halts the log.
    pub async fn pack(&self, segment: ClosedSegment) -> Result<PackOutcome, ChangeError> {
        let seen = self.log.rewrites();
        let is_current = || {
            let state = self.log.state.borrow();
            let closed = &state.segments.closed;
            let place = closed.binary_search_by_key(&segment.base_offset, |one| one.base_offset);
            place.is_ok_and(|place| closed.get(place) == Some(&segment))
                && segment.next_offset > state.log_start_offset
                && state.failure.is_none()
                && !self.log.was_rewritten(seen)
                && !self.shared.closing.get()
        };
        let attempt = async || {
            let mut output = None;
            let result = self.try_pack(segment, &is_current, &mut output).await;
            if let Some(unfinished) = output {
                unfinished.discard().await;
            }
            result
        };
        let result = self.stepping_over(SegmentError::damage, attempt).await;
        let outcome = match result.map_err(|error| self.unreadable_as_corrupt(error)) {
            Ok(PackOutcome::Packed) => PackOutcome::Packed,
            Ok(PackOutcome::Skipped) if is_current() => PackOutcome::Skipped,
            Err(SegmentError::Corrupt(damage)) if is_current() => {
                self.halt_unless_stepping_over(&damage);
                return Err(damage.into());
            }
            Err(SegmentError::Disk(error)) if is_current() => return Err(error.into()),
            Ok(_) | Err(_) => return Ok(PackOutcome::Overtaken),
        };
        self.log.packing.set(PackCursor {
            offset: segment.base_offset + 1,
            rewrites: seen,
            was_last_skipped: outcome == PackOutcome::Skipped,
        });
        Ok(outcome)
    }

    /// Leaves a file that it has not published in `output`.
    async fn try_pack(
        &self,
        segment: ClosedSegment,
        is_current: &impl Fn() -> bool,
        output: &mut Option<NewFile<D>>,
    ) -> Result<PackOutcome, SegmentError> {
        if !is_current() {
            return Ok(PackOutcome::Overtaken);
        }
        let (store, directory) = (&self.shared.store, self.log.directory());
        let reader = store.reader(&directory, &segment).await?;
        if !reader.holes().is_empty() {
            return Ok(PackOutcome::Skipped);
        }
        let mut packer = Packer::new(store, &reader);
        let mut progress = packer.step().await?;
        if progress == Progress::NotWorthwhile {
            return Ok(PackOutcome::Skipped);
        }
        // Without the gate, this could create the directory of a deleted log again.
        let turn = self.log.gate.enter().await;
        if !is_current() {
            return Ok(PackOutcome::Overtaken);
        }
        let file = NewFile::create(store, &directory, segment.base_offset, FileKind::NewPacked);
        let file = output.insert(file.await?);
        drop(turn);
        while progress == Progress::More && is_current() {
            packer.write(file).await?;
            progress = packer.step().await?;
        }
        match progress {
            Progress::Done => {}
            Progress::More => return Ok(PackOutcome::Overtaken),
            Progress::NotWorthwhile => return Ok(PackOutcome::Skipped),
        }
        let packed_bytes = packer.finish(file).await?;
        let _turn = self.log.gate.enter().await;
        if !is_current() {
            return Ok(PackOutcome::Overtaken);
        }
        file.publish(FileKind::Packed).await?;
        *output = None;
        let _no_readers = store.begin_switch(&directory, &[segment]).await;
        if let Err(error) = store.remove_unpacked(&directory, segment.base_offset).await {
            // Readers use whichever file is there, and the next start keeps one.
            tracing::warn!(%error, "failed to remove a segment that is packed");
        }
        self.set_packed_bytes(segment, packed_bytes);
        Ok(PackOutcome::Packed)
    }

    fn set_packed_bytes(&self, segment: ClosedSegment, packed_bytes: u32) {
        let closed = &mut self.log.state.borrow_mut().segments.closed;
        if let Some(listed) = closed.iter_mut().find(|listed| **listed == segment) {
            self.shared.store.set_packed_bytes(listed, packed_bytes);
        }
    }

    /// Gives the closed segment in which the log is about to end its log file back. The caller
    /// holds the gate.
    pub(super) async fn unpack_for_cut(&self, end_offset: i64) -> Result<(), SegmentError> {
        let is_cut = |one: &&ClosedSegment| one.base_offset < end_offset;
        let segment = {
            let state = self.log.state.borrow();
            state.segments.closed.iter().rfind(is_cut).copied()
        };
        let Some(segment) = segment.filter(|one| one.next_offset > end_offset) else {
            return Ok(());
        };
        let (store, directory) = (&self.shared.store, self.log.directory());
        if segment.is_packed() {
            store.unpack(&directory, &segment).await?;
            drop(store.begin_switch(&directory, &[segment]).await);
            self.set_packed_bytes(segment, 0);
        }
        // Also of an unpacked one: a rename that failed may have happened.
        Ok(remove_packed_file(store.disk(), &directory, segment.base_offset).await?)
    }
}
