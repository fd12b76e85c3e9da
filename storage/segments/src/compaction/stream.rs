//! Batches of a closed segment one after the other, each with its CRC checked.

use bytes::Bytes;
use kafka_lite::record_batch::{BatchHeader, BatchView};

use crate::disk::Disk;
use crate::disk_pacer::DiskPacer;
use crate::limits::SCAN_WINDOW_BYTES;
use crate::segment::{SegmentError, SegmentReader};

/// Walks a segment in paced pieces of up to [`SCAN_WINDOW_BYTES`], or of one larger batch.
#[derive(Debug)]
pub(crate) struct BatchStream<'a, D: Disk> {
    reader: &'a SegmentReader<D>,
    pacer: &'a DiskPacer,
    position: u32,
    /// Smallest base offset of the next batch.
    offset_min: i64,
    bytes: Bytes,
}

impl<'a, D: Disk> BatchStream<'a, D> {
    pub(crate) fn new(reader: &'a SegmentReader<D>, pacer: &'a DiskPacer, position: u32) -> Self {
        Self {
            reader,
            pacer,
            position,
            offset_min: i64::MIN,
            bytes: Bytes::new(),
        }
    }

    /// Where the next batch begins.
    pub(crate) fn position(&self) -> u32 {
        self.position
    }

    /// The next batch with its position; `None` at the end of the segment.
    ///
    /// # Errors
    /// [`SegmentError::Corrupt`] for a header, an offset or a CRC that is wrong.
    pub(crate) async fn next(&mut self) -> Result<Option<(u32, Bytes)>, SegmentError> {
        if let Some(hole) = self.reader.hole_at(self.position) {
            (self.position, self.offset_min) = (hole.positions.end, hole.offsets.end);
            return Ok(Some((hole.positions.start, hole.placeholder())));
        }
        loop {
            let size = match self.whole_batch() {
                Some(size) => size,
                None if self.position >= self.reader.end_position() => return Ok(None),
                None => {
                    let _disk_turn = self.pacer.turn().await;
                    let size = match self.partial_batch() {
                        Some(size) => size,
                        None => self.reader.batch_size_at(self.position).await?,
                    };
                    let piece = self.pacer.limit_bytes(SCAN_WINDOW_BYTES as usize);
                    let wanted = u32::try_from(piece).unwrap_or(SCAN_WINDOW_BYTES).max(size);
                    self.bytes = self.reader.read(self.position, wanted).await?;
                    continue;
                }
            };
            let batch = self.bytes.split_to(size);
            let position = self.position;
            self.position += u32::try_from(size).unwrap_or(u32::MAX - position);
            let view = BatchView::new(&batch);
            let checked = view.and_then(|view| view.check_crc().map(|()| *view.header()));
            let header = checked.map_err(|error| {
                let expected = "a record batch with a valid CRC";
                self.reader.corrupt(position, expected, error.to_string())
            })?;
            // Offsets lie outside the CRC: a wrong one must not be copied for ever.
            self.reader
                .check_offsets(position, &header, self.offset_min)?;
            self.offset_min = header.next_offset();
            return Ok(Some((position, batch)));
        }
    }

    /// The size of the batch in which the last piece has ended. It saves a read in the next turn.
    fn partial_batch(&self) -> Option<u32> {
        let size = BatchHeader::decode(&self.bytes).ok()?.size_bytes;
        let left = self.reader.end_position() - self.position;
        u32::try_from(size).ok().filter(|size| *size <= left)
    }

    fn whole_batch(&self) -> Option<usize> {
        BatchView::new(&self.bytes)
            .ok()
            .map(|view| view.bytes().len())
    }
}
