//! Cuts a body into parts. Each has one batch for each of its partitions, within the topic's limit.
//!
//! Invariant         the cuts depend only on the text, the URL and the topic, so that a retry with
//!                   an idempotency key has the same parts.

use kafka_lite::record_batch::RecordHeader;

use crate::batches::{Batches, Collector, Context, Echo, NewRecord};
use crate::json::Json;
use crate::limits::{
    BODY_BYTES_MAX, ELEMENT_BYTES_MAX, ENVELOPE_RECORDS_MAX, PARTS_MAX, PIECE_BYTES, STEP_BYTES,
    STORED_BYTES_MAX,
};
use crate::list::List;
use crate::render::Encoding;
use crate::route::{Format, Syntax, Write};
use crate::spool::Body;
use crate::window::Window;
use crate::{Refusal, body, influx};

/// The parts of one request.
pub struct Parts<'a> {
    write: &'a Write,
    context: Context<'a>,
    body: &'a Body,
    headers: Vec<RecordHeader<'a>>,
    window: Window<'a>,
    /// The shape of a value that is being split.
    list: Option<List>,
    /// The part that the last step has left unfinished.
    unfinished: Option<Collector<'a>>,
    /// The bytes of text before the current part.
    part_start: usize,
    /// Elements of an envelope that have been added.
    element_count: usize,
    part_count: u32,
    record_count: usize,
    batch_bytes: usize,
    /// The fault of the first InfluxDB line that was left out, and the number of such lines.
    dropped: Option<(Refusal, usize)>,
    is_done: bool,
}

/// What a step has reached.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Step,
    Part,
    Body,
}

impl End {
    const fn of_part(is_last: bool) -> Self {
        if is_last { Self::Body } else { Self::Part }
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
        let item_bytes_max = match write.format {
            Format::Ndjson | Format::Influx(_) => BODY_BYTES_MAX,
            Format::Envelope(_) | Format::Divisible(_) if body.is_gzip => ELEMENT_BYTES_MAX,
            Format::Envelope(_) | Format::Divisible(_) | Format::Plain | Format::Record => {
                body.bytes.len()
            }
        };
        Self {
            write,
            context,
            body,
            headers: headers.collect(),
            window: Window::new(body, item_bytes_max),
            list: None,
            unfinished: None,
            part_start: 0,
            element_count: 0,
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

    /// Bytes of text that have been parsed, after gzip.
    #[must_use]
    pub const fn parsed_bytes(&self) -> usize {
        self.window.consumed_bytes
    }

    /// Records in the parts so far.
    #[must_use]
    pub const fn record_count(&self) -> usize {
        self.record_count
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
        loop {
            if let Some(part) = self.step()? {
                return Ok(part);
            }
        }
    }

    /// Whether a part may take several steps.
    #[must_use]
    pub fn has_steps(&self) -> bool {
        self.body.is_gzip || self.body.bytes.len() >= STEP_BYTES
    }

    /// Parses about [`STEP_BYTES`] more, and returns the next part if that completes it.
    ///
    /// # Errors
    /// As [`Self::next_part`].
    pub fn step(&mut self) -> Result<Option<Batches>, Refusal> {
        debug_assert!(!self.is_done);
        let unfinished = self.unfinished.take();
        if unfinished.is_none() {
            self.begin_part()?;
        }
        let mut collector = unfinished.unwrap_or_else(|| Collector::new(self.write, self.context));
        let mut echo = Echo::default();
        let end = match self.write.format {
            Format::Plain => End::of_part(self.add_value(&self.body.bytes, &mut collector)?),
            Format::Divisible(syntax) => End::of_part(self.add_piece(syntax, &mut collector)?),
            Format::Record => {
                echo = body::record(
                    Json::parse(body::text(&self.body.bytes)?)?,
                    self.context,
                    &mut collector,
                )?;
                End::Body
            }
            Format::Envelope(encoding) => self.add_elements(encoding, &mut collector)?,
            Format::Ndjson | Format::Influx(_) => self.add_lines(&mut collector)?,
        };
        if end == End::Step {
            self.unfinished = Some(collector);
            return Ok(None);
        }
        self.is_done = end == End::Body;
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
        Ok(Some(part))
    }

    fn begin_part(&mut self) -> Result<(), Refusal> {
        self.part_start = self.window.consumed_bytes;
        match self.write.format {
            Format::Envelope(_) if self.part_count == 0 => body::begin_envelope(&mut self.window),
            Format::Ndjson | Format::Influx(_) => self.window.skip_byte_order_mark(),
            Format::Envelope(_) | Format::Plain | Format::Divisible(_) | Format::Record => Ok(()),
        }
    }

    fn record<'b>(&'b self, key: Option<&'b [u8]>, value: &'b [u8]) -> NewRecord<'b> {
        NewRecord {
            key,
            value: Some(value),
            headers: &self.headers,
            ..NewRecord::default()
        }
    }

    fn add_value(&self, value: &[u8], collector: &mut Collector<'_>) -> Result<bool, Refusal> {
        collector.add(&self.record(self.write.key.as_deref(), value))
    }

    /// Adds the whole body if it fits a record, or else its next piece. False if some is left.
    fn add_piece(
        &mut self,
        syntax: Syntax,
        collector: &mut Collector<'_>,
    ) -> Result<bool, Refusal> {
        let may_fit = self.part_count == 0 && !self.body.is_gzip;
        if may_fit && self.add_value(&self.body.bytes, collector).is_ok() {
            return Ok(true);
        }
        let (piece, is_last) = self.next_piece(syntax).map_err(|refusal| {
            let place = "the body is too large for one record (see the topic's max.message.bytes) \
                         and cannot be split";
            match self.window.is_corrupt {
                true => refusal,
                false => Refusal::new(413, refusal.message).at(place),
            }
        })?;
        let is_added = self.add_value(&piece, collector)?;
        assert!(is_added, "the first record of a part fits");
        Ok(is_last)
    }

    fn next_piece(&mut self, syntax: Syntax) -> Result<(Vec<u8>, bool), Refusal> {
        let list = match self.list.take() {
            Some(list) => list,
            None => List::begin(&mut self.window, syntax)?,
        };
        let bytes_max = PIECE_BYTES.min(self.context.batch_bytes_max >> 1);
        (self.list.insert(list)).next_piece(&mut self.window, bytes_max)
    }

    fn add_elements(
        &mut self,
        encoding: Encoding,
        collector: &mut Collector<'_>,
    ) -> Result<End, Refusal> {
        let step_end = self.window.consumed_bytes + STEP_BYTES;
        for number in self.element_count + 1..=ENVELOPE_RECORDS_MAX {
            if self.window.consumed_bytes >= step_end {
                return Ok(End::Step);
            }
            let placed = |refusal: Refusal| refusal.at(format_args!("record {number}"));
            let element = self.window.value().map_err(placed)?;
            if !body::envelope_record(element, encoding, collector).map_err(placed)? {
                return Ok(End::Part);
            }
            self.element_count = number;
            let length = element.0.len();
            self.window.advance(length);
            if !self.window.has_next(b']').map_err(placed)? {
                return body::end_envelope(&mut self.window).map(|()| End::Body);
            }
        }
        let message = format!("a request may have {ENVELOPE_RECORDS_MAX} records");
        Err(Refusal::new(413, message))
    }

    fn add_lines(&mut self, collector: &mut Collector<'_>) -> Result<End, Refusal> {
        let is_influx = matches!(self.write.format, Format::Influx(_));
        let end = self.part_start + BODY_BYTES_MAX;
        let step_end = self.window.consumed_bytes + STEP_BYTES;
        loop {
            self.window.fill()?;
            let (rest, number) = (self.window.rest(), self.window.line);
            if rest.is_empty() || self.window.consumed_bytes >= end {
                return Ok(End::of_part(rest.is_empty()));
            }
            if self.window.consumed_bytes >= step_end {
                return Ok(End::Step);
            }
            let (length, added) = if is_influx {
                let (length, line) = influx::next_line(rest);
                let add = |line: influx::Line<'_>| {
                    collector.add(&self.record(Some(line.series), line.text))
                };
                let line = line.map_err(Refusal::malformed);
                (length, line.and_then(|line| line.map_or(Ok(true), add)))
            } else {
                let (length, line) = body::next_json_line(rest);
                let add = |line| self.add_value(line, collector);
                (length, line.and_then(|line| line.map_or(Ok(true), add)))
            };
            self.window.check_length("a line", length)?;
            let placed = |refusal: Refusal| refusal.at(format_args!("line {number}"));
            match added {
                Ok(true) => {}
                Ok(false) => return Ok(End::Part),
                Err(refusal) if is_influx => {
                    self.dropped.get_or_insert_with(|| (placed(refusal), 0)).1 += 1
                }
                Err(refusal) => return Err(placed(refusal)),
            }
            self.window.advance(length);
        }
    }
}
