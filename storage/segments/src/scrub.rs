//! Scrub: segments are read again to find damage before a reader does.
//!
//! What it is        one bounded step at a time: CRC and offset order of each batch, and that the
//!                   batches end exactly where the segment does.
//! What it is not    a repair (peers) nor a scheduler: the owner calls it at its own pace.
//! Invariants        1. a step reads little more than it was told. 2. damage is reported with file
//!                   and position. 3. steps go by offsets, which outlive compaction and restarts.
//! Why               flash can corrupt data at rest, which no read would notice until it is needed.

use kafka_lite::record_batch::BatchHeader;

use crate::disk::Disk;
use crate::disk_pacer::DiskPacer;
use crate::limits::SCAN_WINDOW_BYTES;
use crate::segment::{SegmentError, SegmentReader};

/// What a step did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubStep {
    /// Where the next step goes on.
    pub next_offset: i64,
    /// Bytes read and found sound.
    pub bytes: u32,
}

/// Reads about `bytes_max` bytes of a segment from the batch that holds `offset`, at least that.
/// `check` gets the position and the header of each valid batch. On a slow disk it reads in pieces.
///
/// # Errors
/// [`SegmentError::Corrupt`], [`SegmentError::Disk`].
pub async fn scrub_step<D: Disk>(
    reader: &SegmentReader<D>,
    pacer: &DiskPacer,
    offset: i64,
    bytes_max: u32,
    mut check: impl FnMut(u32, &BatchHeader) -> Result<(), SegmentError>,
) -> Result<ScrubStep, SegmentError> {
    let mut disk_turn = pacer.turn().await;
    let first = reader.lookup(offset).await?;
    let start = first.map_or_else(|| reader.end_position(), |(position, _)| position);
    let piece_bytes = pacer.limit_bytes(SCAN_WINDOW_BYTES as usize);
    let piece_bytes = u32::try_from(piece_bytes).unwrap_or(SCAN_WINDOW_BYTES);
    let mut window = reader.window(piece_bytes);
    let mut piece_start = start;
    let (mut position, mut next_offset) = (start, 0);
    while let Some(header) = window.header_at(position, reader.end_position()).await? {
        // Also of the batch after the step: no CRC covers the offset at which the next one begins.
        reader.check_offsets(position, &header, next_offset)?;
        let bytes = position - start;
        if bytes >= bytes_max.max(1) {
            return Ok(ScrubStep { next_offset, bytes });
        }
        if position - piece_start >= piece_bytes {
            drop(disk_turn);
            disk_turn = pacer.turn().await;
            piece_start = position;
        }
        reader.check_crc(&mut window, position, &header).await?;
        check(position, &header)?;
        position = position.saturating_add(u32::try_from(header.size_bytes).unwrap_or(u32::MAX));
        next_offset = header.next_offset();
    }
    Ok(ScrubStep {
        next_offset: reader.next_offset(),
        bytes: position - start,
    })
}

#[cfg(test)]
mod tests {
    use super::scrub_step;
    use crate::disk_budget::DiskBudget;
    use crate::segment::{
        ClosedSegment, Durability, Segment, SegmentError, SegmentOptions, SegmentStore,
        StoreOptions,
    };
    use crate::testing::batches::{headers, plain_batch};
    use crate::testing::{MemoryDisk, block_on};
    use std::rc::Rc;

    const LOG: &str = "logs/t-0/00000000000000000100.log";

    fn written() -> (MemoryDisk, SegmentStore<MemoryDisk>, Rc<str>, ClosedSegment) {
        let disk = MemoryDisk::new();
        let options = StoreOptions::default();
        let store = SegmentStore::new(disk.clone(), DiskBudget::new(None), options);
        let directory: Rc<str> = Rc::from("logs/t-0");
        let options = SegmentOptions {
            segment_bytes: 1 << 20,
        };
        let segment = block_on(Segment::create(&store, &directory, 100, options)).unwrap();
        for number in 0..50 {
            let batch = plain_batch(100 + number * 2, 2, 5000, 1);
            block_on(segment.append(&[batch], Durability::OnSync)).unwrap();
        }
        let closed = block_on(segment.roll()).unwrap();
        (disk, store, directory, closed)
    }

    fn scrub_all(
        store: &SegmentStore<MemoryDisk>,
        directory: &Rc<str>,
        closed: &ClosedSegment,
    ) -> Result<(u32, u32), SegmentError> {
        let reader = block_on(store.reader(directory, closed))?;
        let (mut offset, mut steps, mut bytes) = (closed.base_offset, 0, 0);
        while offset < closed.next_offset {
            let step = scrub_step(&reader, store.pacer(), offset, 30_000, |_, _| Ok(()));
            let step = block_on(step)?;
            assert!(step.bytes > 0 && step.bytes < 60_000);
            (offset, steps, bytes) = (step.next_offset, steps + 1, bytes + step.bytes);
        }
        Ok((steps, bytes))
    }

    #[test]
    fn a_sound_segment_is_read_in_bounded_steps() {
        let (_, store, directory, closed) = written();
        let (steps, bytes) = scrub_all(&store, &directory, &closed).unwrap();
        assert_eq!(bytes, closed.size_bytes);
        assert!(steps > 10);
    }

    #[test]
    fn every_flipped_bit_is_found_and_named() {
        let (disk, store, directory, closed) = written();
        let sound = disk.content(LOG).unwrap();
        let batches = headers(&sound);
        let base_offsets = batches.iter().map(|(start, _)| *start as usize + 7);
        for at in (0..sound.len()).step_by(4999).chain(base_offsets) {
            let mut bytes = sound.clone();
            bytes[at] ^= 0x10;
            disk.set_content(LOG, &bytes);
            store.forget(&directory, 100);
            let error = scrub_all(&store, &directory, &closed).unwrap_err();
            let SegmentError::Corrupt(corrupt) = error else {
                panic!("{error:?}");
            };
            let damaged = batches
                .iter()
                .rev()
                .find(|(start, _)| *start as usize <= at)
                .unwrap();
            assert_eq!(corrupt.file, LOG);
            assert!(
                corrupt.position >= u64::from(damaged.0),
                "{corrupt} at {at}"
            );
        }
    }
}
