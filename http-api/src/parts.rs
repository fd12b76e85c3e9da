//! Cuts a body into parts. Each has one batch for each of its partitions, within the topic's limit.
//!
//! Invariant         the cuts depend only on the text, the URL and the topic, so that a retry with
//!                   an idempotency key has the same parts.

use std::borrow::Cow;
use std::io::Read;

use flate2::bufread::MultiGzDecoder;
use kafka_lite::record_batch::RecordHeader;

use crate::batches::{Batches, Collector, Context, Echo, NewRecord};
use crate::json::Json;
use crate::limits::{
    BODY_BYTES_MAX, INFLATE_STEP_BYTES, LINES_BYTES_MAX, PARTS_MAX, STORED_BYTES_MAX,
};
use crate::render::Encoding;
use crate::route::{Format, Write};
use crate::spool::{Body, invalid_gzip};
use crate::{Refusal, body, influx};

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// The parts of one request.
pub struct Parts<'a> {
    write: &'a Write,
    context: Context<'a>,
    body: &'a [u8],
    headers: Vec<RecordHeader<'a>>,
    lines: Window<'a>,
    /// The records of an envelope.
    elements: Vec<Json<'a>>,
    /// Lines or elements before the next part.
    position: usize,
    part_count: u32,
    record_count: usize,
    batch_bytes: usize,
    /// The fault of the first InfluxDB line that was left out, and the number of such lines.
    dropped: Option<(Refusal, usize)>,
    is_done: bool,
}

/// The text from the next line on, as far as a line can reach.
struct Window<'a> {
    text: Cow<'a, [u8]>,
    start: usize,
    /// `None` once `text` has the end.
    decoder: Option<Box<MultiGzDecoder<&'a [u8]>>>,
    consumed_bytes: usize,
}

impl Window<'_> {
    fn fill(&mut self) -> Result<(), Refusal> {
        if self.rest().len() <= BODY_BYTES_MAX
            && let Some(decoder) = &mut self.decoder
        {
            let text = self.text.to_mut();
            text.drain(..std::mem::take(&mut self.start));
            let wanted = BODY_BYTES_MAX + INFLATE_STEP_BYTES - text.len();
            text.reserve_exact(wanted);
            if decoder
                .take(wanted as u64)
                .read_to_end(text)
                .map_err(invalid_gzip)?
                < wanted
            {
                self.decoder = None;
            }
        }
        if self.consumed_bytes > LINES_BYTES_MAX {
            return Err(Refusal::new(
                413,
                format!("after gzip: a body may have {LINES_BYTES_MAX} bytes"),
            ));
        }
        Ok(())
    }

    fn rest(&self) -> &[u8] {
        let rest = self.text.get(self.start..).unwrap_or_default();
        rest.get(..=BODY_BYTES_MAX).unwrap_or(rest)
    }

    /// Returns the number of line breaks that it has passed.
    fn advance(&mut self, length: usize) -> usize {
        let breaks = self
            .rest()
            .iter()
            .take(length)
            .filter(|byte| **byte == b'\n')
            .count();
        self.start += length;
        self.consumed_bytes += length;
        breaks
    }
}

impl<'a> Parts<'a> {
    /// Begins at the first part.
    #[must_use]
    pub fn new(write: &'a Write, body: &'a Body, context: Context<'a>) -> Self {
        let headers = write.headers.iter().map(|(name, value)| RecordHeader {
            key: name.as_bytes(),
            value: Some(value),
        });
        Self {
            write,
            context,
            body: &body.bytes,
            headers: headers.collect(),
            lines: Window {
                text: if body.is_gzip {
                    Cow::default()
                } else {
                    Cow::from(&body.bytes)
                },
                start: 0,
                decoder: body
                    .is_gzip
                    .then(|| Box::new(MultiGzDecoder::new(&*body.bytes))),
                consumed_bytes: 0,
            },
            elements: Vec::new(),
            position: 0,
            part_count: 0,
            record_count: 0,
            batch_bytes: 0,
            dropped: None,
            is_done: false,
        }
    }

    /// Whether the last part has been returned.
    #[must_use]
    pub const fn is_done(&self) -> bool {
        self.is_done
    }

    /// Bytes of lines that have been read, after gzip.
    #[must_use]
    pub const fn line_bytes(&self) -> usize {
        self.lines.consumed_bytes
    }

    /// InfluxDB's error for lines that were left out. Telegraf looks for its first words.
    #[must_use]
    pub fn partial_write(&self) -> Option<Refusal> {
        let (first, count) = self.dropped.as_ref()?;
        let (cause, stored) = (&first.message, self.record_count);
        Some(Refusal::malformed(format!(
            "partial write: {cause}; stored={stored} dropped={count}"
        )))
    }

    /// Parses the next part.
    ///
    /// # Errors
    /// 400, 404 for a partition, or 413, with the line or the record.
    pub fn next_part(&mut self) -> Result<Batches, Refusal> {
        debug_assert!(!self.is_done);
        let (mut collector, mut echo) = (Collector::new(self.write, self.context), Echo::default());
        self.is_done = match self.write.format {
            Format::Plain => collector.add(&self.record(self.write.key.as_deref(), self.body))?,
            Format::Record => {
                echo = body::record(
                    Json::parse(body::text(self.body)?)?,
                    self.context,
                    &mut collector,
                )?;
                true
            }
            Format::Envelope(encoding) => self.add_elements(encoding, &mut collector)?,
            Format::Ndjson | Format::Influx(_) => self.add_lines(&mut collector)?,
        };
        let part = collector.finish(echo, self.part_count, self.is_done)?;
        self.part_count += 1;
        self.record_count += part.records.len();
        self.batch_bytes += part.batches.values().map(Vec::len).sum::<usize>();
        if self.part_count > PARTS_MAX || self.batch_bytes > STORED_BYTES_MAX {
            return Err(Refusal::new(
                413,
                format!(
                    "the records with their keys exceed {STORED_BYTES_MAX} bytes or \
                     {PARTS_MAX} batches"
                ),
            ));
        }
        if self.is_done && self.record_count == 0 {
            match self.dropped.take() {
                Some((first, _)) => return Err(first),
                // InfluxDB's clients flush empty buffers.
                None if matches!(self.write.format, Format::Influx(_)) => {}
                None => return Err(Refusal::malformed("the body has no records")),
            }
        }
        Ok(part)
    }

    fn record<'b>(&'b self, key: Option<&'b [u8]>, value: &'b [u8]) -> NewRecord<'b> {
        NewRecord {
            key,
            value: Some(value),
            headers: &self.headers,
            ..NewRecord::default()
        }
    }

    /// False if some are left.
    fn add_elements(
        &mut self,
        encoding: Encoding,
        collector: &mut Collector<'_>,
    ) -> Result<bool, Refusal> {
        if self.part_count == 0 {
            self.elements = body::envelope(self.body)?;
        }
        while let Some(element) = self.elements.get(self.position) {
            let added = body::envelope_record(*element, encoding, collector);
            if !added.map_err(|one| one.at(format_args!("record {}", self.position + 1)))? {
                return Ok(false);
            }
            self.position += 1;
        }
        Ok(true)
    }

    /// False if some are left.
    fn add_lines(&mut self, collector: &mut Collector<'_>) -> Result<bool, Refusal> {
        let is_influx = matches!(self.write.format, Format::Influx(_));
        let end = self.lines.consumed_bytes + BODY_BYTES_MAX;
        loop {
            self.lines.fill()?;
            let (rest, number) = (self.lines.rest(), self.position + 1);
            if rest.is_empty() || self.lines.consumed_bytes >= end {
                return Ok(rest.is_empty());
            }
            let (length, added) =
                if self.lines.consumed_bytes == 0 && rest.starts_with(BYTE_ORDER_MARK) {
                    (BYTE_ORDER_MARK.len(), Ok(true))
                } else if is_influx {
                    let (length, line) = influx::next_line(rest);
                    let add = |line: influx::Line<'_>| {
                        collector.add(&self.record(Some(line.series), line.text))
                    };
                    (
                        length,
                        line.map_err(Refusal::malformed)
                            .and_then(|line| line.map_or(Ok(true), add)),
                    )
                } else {
                    let (length, line) = body::next_json_line(rest);
                    let add = |line| collector.add(&self.record(self.write.key.as_deref(), line));
                    (length, line.and_then(|line| line.map_or(Ok(true), add)))
                };
            let placed = |refusal: Refusal| refusal.at(format_args!("line {number}"));
            if length > BODY_BYTES_MAX {
                return Err(placed(Refusal::new(
                    413,
                    format!("a line may have {BODY_BYTES_MAX} bytes"),
                )));
            }
            match added {
                Ok(true) => {}
                Ok(false) => return Ok(false),
                Err(refusal) if is_influx => {
                    self.dropped.get_or_insert_with(|| (placed(refusal), 0)).1 += 1
                }
                Err(refusal) => return Err(placed(refusal)),
            }
            self.position += self.lines.advance(length);
        }
    }
}
