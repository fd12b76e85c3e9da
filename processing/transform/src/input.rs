//! The records of stored batches, one at a time, for as long as a module takes.
//!
//! Invariants        1. offsets rise, whatever the batches say: the records of a compressed batch
//!                   are not checked when it is produced. 2. at most one batch is decompressed.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use kafka_lite::record_batch::{
    BatchError, BatchHeader, BatchView, Compression, DecompressLimits, Records, decompress,
    encode_payload,
};
use kafka_lite::wall_clock::ClockTag;

/// What comes next.
#[derive(Debug)]
pub(crate) enum Next {
    /// A record, whose payload was written to the caller's buffer.
    Record { offset: i64, timestamp: i64 },
    /// No record is left.
    End,
    /// The rest of a batch does not parse. It has been passed over.
    Unreadable(Unreadable),
    /// A batch has changed since it was stored. It stays the next one.
    Corrupt(BatchError),
}

/// A batch that is intact, but whose producer wrote something else than records.
#[derive(Debug)]
pub(crate) struct Unreadable {
    /// First offset that was not read.
    pub(crate) offset: i64,
    pub(crate) timestamp: i64,
    pub(crate) batch: Bytes,
    pub(crate) reason: String,
}

/// The batch that is being read.
#[derive(Debug)]
struct OpenBatch {
    /// Its `records_count` is that of `rest`.
    header: BatchHeader,
    whole: Bytes,
    rest: Bytes,
    /// The least offset that the next record may have.
    offset_min: i64,
}

/// A reader of a range of offsets.
#[derive(Debug, Default)]
pub(crate) struct Input {
    /// Each holds whole batches.
    pieces: VecDeque<Bytes>,
    /// The offsets that are still to be read.
    range: Range<i64>,
    limits: DecompressLimits,
    open: Option<OpenBatch>,
    /// Whether the range is known to have no records after the last piece.
    pub(crate) is_complete: bool,
    /// The headers of the batches that were opened.
    pub(crate) headers: Vec<BatchHeader>,
}

impl Input {
    pub(crate) fn new(pieces: Vec<Bytes>, range: Range<i64>, limits: DecompressLimits) -> Self {
        Self {
            pieces: pieces.into(),
            range,
            limits,
            ..Self::default()
        }
    }

    /// First offset that has not been read or passed over.
    pub(crate) fn next_offset(&self) -> i64 {
        self.range.start
    }

    /// The clock tag of the last record that was read.
    pub(crate) fn clock_tag(&self) -> ClockTag {
        let last = self.headers.last();
        last.map_or(ClockTag::NONE, |header| header.clock_tag())
    }

    /// Frees the batches.
    pub(crate) fn close(&mut self) {
        self.pieces.clear();
        self.open = None;
    }

    /// Reads the next record into `payload`.
    pub(crate) fn next(&mut self, payload: &mut Vec<u8>) -> Next {
        while !self.range.is_empty() {
            let next = match self.open.is_some() {
                true => self.next_of_batch(payload),
                false => self.open_batch(),
            };
            if let Some(next) = next {
                return next;
            }
        }
        Next::End
    }

    /// `None` when the caller is to go on.
    fn open_batch(&mut self) -> Option<Next> {
        let Some(piece) = self.pieces.front_mut() else {
            if self.is_complete {
                self.range.start = self.range.end;
            }
            return Some(Next::End);
        };
        if piece.is_empty() {
            self.pieces.pop_front();
            return None;
        }
        let checked = BatchView::new(piece).and_then(|view| view.check_crc().map(|()| view));
        let (header, payload) = match checked {
            Ok(view) => (*view.header(), piece.slice_ref(view.payload())),
            Err(error) => return Some(Next::Corrupt(error)),
        };
        let whole = piece.split_to(header.size_bytes);
        if header.next_offset() <= self.range.start {
            return None;
        }
        if header.base_offset >= self.range.end {
            self.range.start = self.range.end;
            return None;
        }
        self.headers.push(header);
        if header.is_control() {
            self.pass_over(&header);
            return None;
        }
        match self.decompressed(&header, payload) {
            Ok(rest) => {
                self.open = Some(OpenBatch {
                    header,
                    whole,
                    rest,
                    offset_min: header.base_offset,
                });
                None
            }
            Err(reason) => Some(self.unreadable(&header, whole, reason)),
        }
    }

    fn decompressed(&self, header: &BatchHeader, payload: Bytes) -> Result<Bytes, String> {
        let codec = header.compression().map_err(|error| error.to_string())?;
        if codec == Compression::None {
            return Ok(payload);
        }
        let mut records = Vec::new();
        decompress(codec, &payload, &self.limits, &mut records)
            .map_err(|error| error.to_string())?;
        Ok(records.into())
    }

    /// `None` when the caller is to go on.
    fn next_of_batch(&mut self, payload: &mut Vec<u8>) -> Option<Next> {
        let open = self.open.as_mut()?;
        let header = open.header;
        let mut records = Records::new(&header, &open.rest);
        let record = match records.next() {
            None => {
                self.pass_over(&header);
                return None;
            }
            Some(Ok(record))
                if !(open.offset_min..header.next_offset()).contains(&record.offset) =>
            {
                Err("offset delta")
            }
            Some(record) => record.map_err(|error| error.field),
        };
        let record = match record {
            Ok(record) => record,
            Err(field) => {
                let (whole, reason) = (
                    open.whole.clone(),
                    format!("a record has an invalid {field}"),
                );
                return Some(self.unreadable(&header, whole, reason));
            }
        };
        let (offset, timestamp) = (record.offset, record.timestamp);
        let is_wanted = self.range.contains(&offset);
        if is_wanted {
            payload.clear();
            encode_payload(payload, record.key, record.value, record.headers);
        }
        let read_bytes = open.rest.len() - records.rest().len();
        bytes::Buf::advance(&mut open.rest, read_bytes);
        open.header.records_count -= 1;
        open.offset_min = offset + 1;
        self.range.start = (offset + 1).clamp(self.range.start, self.range.end);
        is_wanted.then_some(Next::Record { offset, timestamp })
    }

    fn unreadable(&mut self, header: &BatchHeader, batch: Bytes, reason: String) -> Next {
        let offset = self.range.start.max(header.base_offset);
        self.pass_over(header);
        Next::Unreadable(Unreadable {
            offset: offset.min(header.last_offset()),
            timestamp: header.max_timestamp,
            batch,
            reason,
        })
    }

    fn pass_over(&mut self, header: &BatchHeader) {
        self.open = None;
        self.range.start = header.next_offset().clamp(self.range.start, self.range.end);
    }
}
