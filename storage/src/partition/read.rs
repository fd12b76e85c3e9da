//! Reading a log: batches from an offset.
//!
//! What it is        append buffer first, then cache, then segments.
//! What it is not    a bound by the high watermark: the caller brings it; nor the search by
//!                   timestamp (`timestamps`).
//! Invariants        1. what is returned is whole batches without gap, but for what compaction
//!                   removed. 2. an offset below the log's end gives a record or an error.
//! Source            Kafka Fetch.

use std::rc::Rc;

use bytes::Bytes;
use storage_segments::disk::{Clock, Disk, DiskError, Operation};
use storage_segments::error::Corrupt;
use storage_segments::limits;
use storage_segments::segment::{BatchWish, ReadBatches, SegmentError, SegmentReader};

use crate::errors::{AppendError, ReadError};
use crate::partition::segments::Readable;
use crate::partition::{LogRead, PartitionLog, join_parts};
use crate::read_points::ReadPoint;

/// Where a record is.
enum Place<D: Disk> {
    Buffer,
    Segment(Readable<D>),
    End,
}

/// What a segment gave.
enum Segmented {
    Found(Bytes, i64),
    /// Nothing at or above the offset.
    Nothing,
    /// The first batch is larger than what was asked for.
    TooLarge,
    /// Compaction has put another segment in its place, or its survey has expired.
    Replaced,
}

impl<D: Disk, C: Clock> PartitionLog<D, C> {
    /// Reads the whole batches that hold offsets of `offset..end_offset`, up to `max_bytes`; the
    /// first one whatever its size if `at_least_one`. The first and the last batch may reach beyond
    /// the range. The pieces, one after the other, are the batches.
    ///
    /// # Errors
    /// [`ReadError::OutOfRange`] when `offset` is below the log start offset or above the log end
    /// offset; [`ReadError::Disk`]; [`ReadError::Corrupt`] halts the log, unless it
    /// [steps over damage](Self::steps_over_damage).
    pub async fn read(
        &self,
        offset: i64,
        end_offset: i64,
        max_bytes: usize,
        at_least_one: bool,
    ) -> Result<Vec<Bytes>, ReadError> {
        let read = self.read_on(offset, end_offset, max_bytes, at_least_one);
        Ok(read.await?.pieces)
    }

    /// As [`PartitionLog::read`], and tells where to go on.
    ///
    /// # Errors
    /// Those of [`PartitionLog::read`].
    pub async fn read_on(
        &self,
        offset: i64,
        end_offset: i64,
        max_bytes: usize,
        at_least_one: bool,
    ) -> Result<LogRead, ReadError> {
        let mut attempts = self.first_attempt();
        loop {
            let seen = self.log.rewrites();
            match self
                .try_read((offset, end_offset), max_bytes, at_least_one, seen)
                .await
            {
                Ok(Some(found)) => return self.without_damage(self.up_to_placeholder(found)),
                Ok(None) => self.log.wait_for_rewrite().await,
                Err(error) if self.step_over(error.damage(), &mut attempts).await => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// `None` when a truncation or an install overlapped a read of segments.
    async fn try_read(
        &self,
        (offset, end_offset): (i64, i64),
        max_bytes: usize,
        at_least_one: bool,
        seen: u32,
    ) -> Result<Option<LogRead>, ReadError> {
        let mut found = LogRead::default();
        let (mut next, mut left, mut forced) = (offset, max_bytes, at_least_one);
        self.check_range(offset)?;
        while next < end_offset && (left > 0 || forced) {
            let readable = match self.place_of(next)? {
                Place::Buffer => {
                    let state = self.log.state.borrow();
                    let range = (next, end_offset);
                    state.buffer.read(range, left, forced, &mut found.pieces);
                    found.next_offset = None;
                    break;
                }
                Place::End => break,
                Place::Segment(readable) => readable,
            };
            let read = self.read_segment(&readable, (next, end_offset), left, forced);
            let read = read.await;
            if self.log.was_rewritten(seen) {
                return Ok(None);
            }
            let (bytes, after) = match read? {
                Segmented::Found(bytes, after) => (bytes, after),
                Segmented::TooLarge => break,
                Segmented::Replaced => continue,
                // Nothing at or above the offset in this segment: compaction emptied its end.
                Segmented::Nothing => {
                    self.check_emptied(&readable, next, end_offset)?;
                    next = readable.next_offset().max(next);
                    continue;
                }
            };
            if bytes.len() > left && !forced {
                break;
            }
            left = left.saturating_sub(bytes.len());
            forced = false;
            next = after;
            found.next_offset = Some(after);
            found.pieces.push(bytes);
        }
        Ok(Some(found))
    }

    /// A halted log gives what lies before a changed batch, and an error for that one.
    fn without_damage(&self, mut found: LogRead) -> Result<LogRead, ReadError> {
        let Some(AppendError::Halted(damage)) = self.failure() else {
            return Ok(found);
        };
        found.pieces = join_parts(found.pieces);
        match found.bytes_before_damage() {
            None => Ok(found),
            Some(0) => Err(damage.into()),
            Some(bytes) => Ok(found.take_front(bytes, false)),
        }
    }

    /// Checks that the batch which holds `offset` claims no offset of the one after it: for a
    /// reader that passes over a batch whose CRC is wrong, which covers the last offset.
    ///
    /// # Errors
    /// Those of [`PartitionLog::read`].
    pub async fn check_extent(&self, offset: i64) -> Result<(), ReadError> {
        loop {
            let seen = self.log.rewrites();
            let Place::Segment(readable) = self.place_of(offset)? else {
                return Ok(());
            };
            if let Some(reader) = self.reader(&readable, true).await? {
                return self.checked(seen, reader.check_extent(offset).await);
            }
        }
    }

    /// Has the next reads of this log go to the disk: what an earlier one got was wrong.
    pub fn forget_cached(&self) {
        self.shared.cache.borrow_mut().remove_log(self.log.slot);
    }

    /// Whether the records from `offset` on are still in the append buffer.
    pub fn is_buffered(&self, offset: i64) -> bool {
        let start_offset = self.log.state.borrow().buffer.start_offset();
        start_offset.is_some_and(|start_offset| offset >= start_offset)
    }

    /// Where the record at `offset` is. Offsets below the end that neither a segment nor the buffer
    /// has are gone: whoever waits for them must be told.
    fn place_of(&self, offset: i64) -> Result<Place<D>, ReadError> {
        self.check_range(offset)?;
        let missing = {
            let state = self.log.state.borrow();
            if self.is_buffered(offset) {
                return Ok(Place::Buffer);
            }
            if offset >= state.log_end_offset {
                return Ok(Place::End);
            }
            if let Some(readable) = state.segments.find(offset) {
                return Ok(Place::Segment(readable));
            }
            match &state.failure {
                Some(AppendError::Closed) => return Ok(Place::End),
                Some(AppendError::Poisoned(error)) => return Err(error.clone().into()),
                Some(AppendError::Halted(damage)) => return Err(damage.clone().into()),
                Some(AppendError::NoRoom | AppendError::DiskFull | AppendError::Malformed(_))
                | None => Corrupt {
                    file: self.log.directory().to_string(),
                    position: 0,
                    expected: format!("records up to offset {}", state.log_end_offset),
                    got: format!("no segment with offset {offset}"),
                },
            }
        };
        self.shared.halt_log(&self.log, missing.clone());
        Err(missing.into())
    }

    /// Compaction keeps the last batch of what it rewrites: a segment that claims the end of the
    /// log and has nothing from `offset` on is damaged; whoever reads there would wait for ever.
    /// Only an installed copy may end with a hole.
    fn check_emptied(
        &self,
        readable: &Readable<D>,
        offset: i64,
        end_offset: i64,
    ) -> Result<(), ReadError> {
        let (after, log_end) = (readable.next_offset(), self.log_end_offset());
        let installed_end = self.log.state.borrow().replica.installed_end_offset;
        if after < log_end || end_offset < log_end || after <= installed_end {
            return Ok(());
        }
        let missing = Corrupt {
            file: self.log.directory().to_string(),
            position: 0,
            expected: format!("records up to offset {log_end}"),
            got: format!("a segment without records from offset {offset}"),
        };
        self.shared.halt_log(&self.log, missing.clone());
        Err(missing.into())
    }

    fn check_range(&self, offset: i64) -> Result<(), ReadError> {
        let state = self.log.state.borrow();
        if offset < state.log_start_offset || offset > state.log_end_offset {
            return Err(ReadError::OutOfRange {
                offset,
                start: state.log_start_offset,
                end: state.log_end_offset,
            });
        }
        Ok(())
    }

    /// Batches of one segment or of the cache, and the offset after them.
    async fn read_segment(
        &self,
        readable: &Readable<D>,
        (offset, end_offset): (i64, i64),
        max_bytes: usize,
        at_least_one: bool,
    ) -> Result<Segmented, ReadError> {
        if let Some((bytes, after)) = self.read_cache(offset, end_offset, max_bytes) {
            return Ok(Segmented::Found(bytes, after));
        }
        let bytes_max = u32::try_from(max_bytes.max(1)).unwrap_or(u32::MAX);
        let bytes_max = bytes_max.min(limits::READ_BYTES_MAX);
        let mut wish = BatchWish {
            at_least_one,
            ..BatchWish::new(offset, bytes_max, end_offset)
        };
        if self.starts_with_too_much(readable, &mut wish) {
            return Ok(Segmented::TooLarge);
        }
        let changes = self.shared.read_points.borrow().changes();
        let seen = self.log.rewrites();
        let needs_index = wish.position.is_none() && offset > readable.base_offset();
        let Some(reader) = self.reader(readable, needs_index).await? else {
            return Ok(Segmented::Replaced);
        };
        // There may be a gap before the segment.
        let first = offset.max(readable.base_offset());
        if let Some(hole) = reader
            .holes()
            .iter()
            .find(|hole| hole.offsets.contains(&first) && first < end_offset)
        {
            if self.expire_survey(readable.base_offset()) {
                return Ok(Segmented::Replaced);
            }
            let (bytes, after) = self.placeholder_of(hole, offset..end_offset);
            return Ok(Segmented::Found(bytes, after));
        }
        let read = self.checked(seen, reader.read_batches(wish).await)?;
        let is_verified = self.is_repairable() || self.steps_over_damage();
        if is_verified && read.as_ref().is_none_or(|read| read.base_offset > offset) {
            self.checked(seen, Box::pin(reader.check_gap(offset)).await)?;
        }
        let Some(mut batches) = read else {
            return Ok(Segmented::Nothing);
        };
        if is_verified {
            self.checked(seen, self.verify_read(&reader, &wish, &batches).await)?;
        }
        if self.steps_over_damage() {
            batches.bytes = self.with_known_epochs(batches.bytes);
        }
        // Its reader takes less than a batch at a time, so it will come back for the rest.
        let is_paged = batches.bytes.len() > max_bytes;
        self.remember(readable, &batches, changes, is_paged);
        if batches.bytes.is_empty() {
            return Ok(Segmented::TooLarge);
        }
        Ok(Segmented::Found(batches.bytes, batches.next_offset))
    }

    /// Looks up where an earlier read ended; whether the batch there is known to be too large.
    fn starts_with_too_much(&self, readable: &Readable<D>, wish: &mut BatchWish) -> bool {
        let mut points = self.shared.read_points.borrow_mut();
        let point = points.find(self.log.slot, wish.offset);
        let base_offset = readable.base_offset();
        let Some(point) = point.filter(|point| point.segment_base_offset == base_offset) else {
            return false;
        };
        wish.position = Some(point.position);
        let is_too_much = point.batch_bytes > wish.bytes_max;
        if is_too_much && wish.at_least_one {
            // One read instead of two.
            wish.bytes_max = point.batch_bytes;
        }
        is_too_much && !wish.at_least_one
    }

    /// Keeps what was read for others, and where the next read begins, unless positions have
    /// changed since the read began.
    fn remember(
        &self,
        readable: &Readable<D>,
        batches: &ReadBatches,
        changes: u64,
        is_paged: bool,
    ) {
        let mut points = self.shared.read_points.borrow_mut();
        if points.changes() != changes {
            return;
        }
        let length = u32::try_from(batches.bytes.len()).unwrap_or(u32::MAX);
        let point = ReadPoint {
            segment_base_offset: readable.base_offset(),
            position: batches.position.saturating_add(length),
            batch_bytes: batches.next_batch_bytes,
        };
        let (slot, after) = (self.log.slot, batches.next_offset);
        points.note(slot, after, point);
        let bytes = batches.bytes.clone();
        let mut cache = self.shared.cache.borrow_mut();
        match is_paged {
            true => cache.insert_paged(slot, batches.base_offset, after, bytes),
            false => cache.insert(slot, batches.base_offset, after, bytes),
        }
    }

    fn read_cache(&self, offset: i64, end_offset: i64, max_bytes: usize) -> Option<(Bytes, i64)> {
        let mut cache = self.shared.cache.borrow_mut();
        let found = cache.read(self.log.slot, offset, max_bytes.max(1), end_offset)?;
        // One part at a time: the caller's loop asks for the next.
        let first = found.parts.into_iter().next()?;
        let mut rest: &[u8] = &first;
        let mut after = found.base_offset;
        while let Ok(header) = kafka_lite::record_batch::BatchHeader::decode(rest) {
            after = header.next_offset();
            rest = rest.get(header.size_bytes..).unwrap_or_default();
        }
        (after > offset).then_some((first, after))
    }

    /// A reader; `None` when compaction, a truncation or an install has changed the segment
    /// meanwhile.
    pub(crate) async fn reader(
        &self,
        readable: &Readable<D>,
        needs_index: bool,
    ) -> Result<Option<SegmentReader<D>>, ReadError> {
        let seen = self.log.rewrites();
        let made = match readable {
            Readable::Active(active) if !needs_index => active.reader_without_index().await,
            Readable::Active(_) | Readable::Closed(_) => {
                readable.reader(&self.shared.store, &self.log).await
            }
        };
        if self.log.was_rewritten(seen) {
            self.log.wait_for_rewrite().await;
            return Ok(None);
        }
        match made {
            Err(SegmentError::Replaced) => Ok(None),
            Err(SegmentError::Disk(DiskError::NotFound { path, .. })) if self.is_lost(readable) => {
                self.checked(seen, Err(missing_segment(path)))
            }
            other => self.checked(seen, other).map(Some),
        }
    }

    /// Whether a replica has lost records if this segment has no file: it halts then, so that
    /// another one leads. Retention, compaction and deletion remove files too.
    pub(super) fn is_lost(&self, readable: &Readable<D>) -> bool {
        let state = self.log.state.borrow();
        let is_listed = match readable {
            Readable::Closed(closed) => state.segments.closed.contains(closed),
            Readable::Active(segment) => {
                let active = state.segments.active.as_ref();
                active.is_some_and(|active| Rc::ptr_eq(active, segment))
            }
        };
        let is_kept = readable.next_offset() > state.log_start_offset;
        is_listed && is_kept && state.failure.is_none() && state.is_replicated()
    }

    /// Turns a segment's error into the caller's; damage halts the log, unless the log was
    /// rewritten since `seen`.
    pub(crate) fn checked<T>(
        &self,
        seen: u32,
        result: Result<T, SegmentError>,
    ) -> Result<T, ReadError> {
        result.map_err(|error| match self.unreadable_as_corrupt(error) {
            SegmentError::Corrupt(damage) if self.log.was_rewritten(seen) => {
                ReadError::Disk(refused(damage.file))
            }
            SegmentError::Corrupt(damage) => {
                // A failed flush may have dropped bytes of the file, which the journal still has.
                if let Some(AppendError::Poisoned(error)) = self.failure() {
                    return ReadError::Disk(error);
                }
                self.halt_unless_stepping_over(&damage);
                ReadError::Corrupt(damage)
            }
            SegmentError::Disk(error) => ReadError::Disk(error),
            SegmentError::Replaced => ReadError::Disk(refused(String::new())),
            SegmentError::Poisoned { file }
            | SegmentError::NoRoom { file, .. }
            | SegmentError::Refused { file, .. } => ReadError::Disk(refused(file)),
        })
    }
}

pub(super) fn missing_segment(path: String) -> SegmentError {
    SegmentError::Corrupt(Corrupt {
        file: path,
        position: 0,
        expected: "a segment".to_owned(),
        got: "no file".to_owned(),
    })
}

fn refused(path: String) -> DiskError {
    DiskError::Io {
        operation: Operation::Read,
        path,
        code: None,
        reason: "the segment is unavailable".to_owned(),
    }
}
