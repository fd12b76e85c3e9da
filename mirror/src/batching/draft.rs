//! A target batch that is being built, from one read of the source or from several.
//!
//! A draft owns all that it needs, so the caller may fill it on another thread.

use kafka_lite::producer::Watermark;
use kafka_lite::record_batch::{
    BatchHeader, BatchOptions, BatchReadError, BatchView, DecompressLimits, Record, RecordHeader,
    StreamingBuilder,
};
use kafka_lite::wall_clock::{
    ARRIVAL_HEADER, Arrival, CLOCK_SET_MS, ClockTag, Correction, SKEW_HEADER,
};
use mirror_policy::limits::{BATCH_READS_MAX, CLOCK_SLOW_MAX_MS, FUTURE_MAX_MS};
use mirror_state::origin::{
    GAP_HEADER, ORIGIN_HEADER, OriginWriter, TIMESTAMP_HEADER, UNVERIFIED_HEADER,
};
use mirror_state::schemas::with_id;

use super::{Batching, BuildFault, Built, Timestamps, correction_of};
use crate::device_time::CorrectedArrival;
use crate::selection::{Selected, select};
use crate::translation::Unknown;

/// A batch is full when less than one in so many of its bytes are free.
const FREE_SHARE_MIN: usize = 32;

/// See the module.
#[derive(Debug)]
pub struct Draft {
    pub(crate) batching: Batching,
    builder: StreamingBuilder,
    reads: u32,
    built: Built,
    bytes: usize,
    /// Records of the range that were taken or skipped.
    visited: i64,
    origin: OriginWriter,
    /// The key and the value with the centre's schema ids.
    translated: [Vec<u8>; 2],
    /// Rules with `time=` write to the source, or to a topic from which it is derived.
    has_device_times: bool,
}

impl Draft {
    /// An empty batch.
    #[must_use]
    pub fn new(batching: Batching) -> Self {
        Self {
            reads: 0,
            builder: StreamingBuilder::new(BatchOptions {
                compression: batching.compression,
                ..BatchOptions::default()
            }),
            built: Built {
                end_offset: batching.first_offset,
                max_timestamp: -1,
                ..Built::default()
            },
            bytes: 0,
            visited: 0,
            origin: batching
                .site
                .origin_writer(&batching.topic, batching.source),
            translated: Default::default(),
            has_device_times: false,
            batching,
        }
    }

    /// Says that the source has times from `time=`. Elsewhere, a local arrival is only a copy.
    pub const fn expect_device_times(&mut self) {
        self.has_device_times = true;
    }

    /// Where the next read begins.
    pub(crate) const fn next_offset(&self) -> i64 {
        self.built.end_offset
    }

    /// Adds a read: whole source batches, one after the other. Returns the batch, unless it needs a
    /// further read. A read without new offsets ends it.
    ///
    /// # Errors
    /// [`BuildFault`]: a corrupt source, or a record that no batch can hold.
    pub fn add(&mut self, pieces: &[impl AsRef<[u8]>]) -> Result<Option<Built>, BuildFault> {
        let first_offset = self.next_offset();
        self.reads += 1;
        let may_continue = match self.take_pieces(pieces) {
            // The records before a corrupt batch need not wait for its repair.
            Err(BuildFault::Source(_)) if self.may_end_early() => false,
            result => result?,
        };
        if may_continue && self.next_offset() > first_offset && self.wants_read() {
            return Ok(None);
        }
        self.finish().map(Some)
    }

    const fn may_end_early(&self) -> bool {
        self.batching.limits.is_some() && self.built.records > 0
    }

    fn wants_read(&self) -> bool {
        let Some(limits) = self.batching.limits else {
            return true;
        };
        let with_next_read = |bytes: usize| bytes + bytes.div_euclid(self.reads as usize);
        let is_likely_to_fit = with_next_read(self.bytes) <= limits.record_bytes
            && with_next_read(self.builder.size_bytes()) <= limits.batch_bytes;
        self.built.records > 0
            && self.reads < BATCH_READS_MAX
            && self.bytes < limits.enough_bytes
            && (is_likely_to_fit || !limits.takes_whole_reads)
    }

    /// Returns whether more may follow.
    fn take_pieces(&mut self, pieces: &[impl AsRef<[u8]>]) -> Result<bool, BuildFault> {
        let mut scratch = Vec::new();
        for piece in pieces {
            let mut rest = piece.as_ref();
            while let Some((view, after)) =
                BatchView::split_first(rest).map_err(BatchReadError::from)?
            {
                rest = after;
                if !self.take_batch(&view, &mut scratch)? {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Whether a record of this size fits, even if it is incompressible.
    fn has_space(&mut self, size: usize) -> Result<bool, BuildFault> {
        let Some(limits) = self.batching.limits else {
            return Ok(true);
        };
        if self.bytes.saturating_add(size) > limits.record_bytes {
            return Ok(false);
        }
        let fits = |builder: &StreamingBuilder| builder.size_bytes() + size <= limits.batch_bytes;
        let may_shrink = self.builder.pending_bytes() * FREE_SHARE_MIN > limits.batch_bytes;
        if !fits(&self.builder) && may_shrink {
            self.builder.compress_pending()?;
        }
        Ok(fits(&self.builder))
    }

    /// Takes what is wanted of a source batch; returns whether more may follow.
    fn take_batch(
        &mut self,
        view: &BatchView<'_>,
        scratch: &mut Vec<u8>,
    ) -> Result<bool, BuildFault> {
        let header = view.header();
        let next_offset = header.next_offset();
        let first_offset = self.next_offset();
        if next_offset <= first_offset {
            return Ok(true);
        }
        if header.base_offset >= self.batching.end_offset {
            return Ok(false);
        }
        view.check_crc().map_err(BatchReadError::from)?;
        if header.is_placeholder() {
            self.built.end_offset = self.built.end_offset.max(header.base_offset);
            self.built.ends_at_loss = true;
            return Ok(false);
        }
        if !header.is_control() {
            for record in view.records(&DecompressLimits::default(), scratch)? {
                let record = record.map_err(BatchReadError::from)?;
                if record.offset < first_offset {
                    continue;
                }
                if record.offset >= self.batching.end_offset {
                    break;
                }
                if !self.take_record(header, &record)? {
                    return Ok(false);
                }
                self.visited += 1;
            }
        }
        // Offsets after the last record that compaction took away are covered too.
        self.built.end_offset = next_offset.min(self.batching.end_offset);
        Ok(self.built.end_offset < self.batching.end_offset)
    }

    /// Takes one record; returns whether it fitted.
    fn take_record(
        &mut self,
        batch: &BatchHeader,
        record: &Record<'_>,
    ) -> Result<bool, BuildFault> {
        let selected = select(&self.batching, batch, record);
        let Selected::Forward(headers) = selected else {
            self.built.loops += u64::from(matches!(selected, Selected::Loop));
            self.built.end_offset = record.offset.saturating_add(1);
            return Ok(true);
        };
        let size = record_bytes(record) + self.origin.record_overhead_bytes();
        let count = usize::try_from(self.built.records).unwrap_or(usize::MAX);
        let is_over = !self.has_space(size)?;
        let correction = correction_of(
            &self.batching.corrections,
            batch.clock_tag(),
            record.timestamp,
        );
        let arrival = self.arrival_of(batch, record);
        let evidence = arrival.map_or(correction, |arrival| arrival.correction);
        let would_wait = self.batching.ends_before_pending
            && self.built.pending_ms.is_none()
            && matches!(evidence, Correction::Pending(_));
        if count >= self.batching.records_max || ((is_over || would_wait) && count > 0) {
            self.built.is_full = true;
            return Ok(false);
        }
        let ids = match self
            .batching
            .translation
            .as_ref()
            .map(|translation| translation.translate(record))
            .transpose()
        {
            Ok(ids) => ids.unwrap_or_default(),
            // The records before it need not wait for its schema.
            Err(Unknown::Mapping(..)) if self.may_end_early() => {
                self.built.is_full = true;
                return Ok(false);
            }
            Err(unknown) => return Err(BuildFault::Schema(unknown)),
        };
        if matches!(evidence, Correction::Pending(_)) {
            let time_ms =
                arrival.map_or_else(|| correction.apply(record.timestamp), |it| it.time_ms);
            self.built.pending_ms.get_or_insert(time_ms);
        }
        self.append(record, (correction, arrival), headers, ids)?;
        self.bytes = self.bytes.saturating_add(size);
        self.built.end_offset = record.offset.saturating_add(1);
        Ok(true)
    }

    /// `None` unless the timestamp is a device's. A Kafka producer may have copied the header.
    fn arrival_of(&self, batch: &BatchHeader, record: &Record<'_>) -> Option<CorrectedArrival> {
        if batch.clock_tag() != ClockTag::NONE {
            return None;
        }
        let arrival = Arrival::of(record)?;
        let is_of_broker = batch.producer().is_none() || Watermark::is_transform(batch.producer_id);
        let is_of_device =
            matches!(arrival, Arrival::Forwarded(_)) || (self.has_device_times && is_of_broker);
        is_of_device.then(|| CorrectedArrival::new(arrival, &self.batching.corrections))
    }

    fn append(
        &mut self,
        record: &Record<'_>,
        (correction, arrival): (Correction, Option<CorrectedArrival>),
        headers: Vec<RecordHeader<'_>>,
        [key_id, value_id]: [Option<i32>; 2],
    ) -> Result<(), BuildFault> {
        let device_time = arrival.and_then(|arrival| self.device_time(record.timestamp, arrival));
        let (timestamp, is_marked) =
            device_time.unwrap_or_else(|| self.outgoing_time(record.timestamp, correction));
        let arrival_ms = arrival.and_then(|arrival| arrival.for_centre_ms(timestamp));
        let arrival_texts = arrival_ms
            .map(|ms| [ms, timestamp.saturating_sub(ms)].map(|number| number.to_string()));
        let format = self.batching.site.header_format();
        let gap = self.gap();
        let mut headers: Vec<RecordHeader<'_>> = headers;
        let converted = format.convert(&headers);
        converted.apply(&mut headers);
        if arrival.is_some() {
            // That of an earlier mirror may no longer fit.
            headers.retain(|header| header.key != SKEW_HEADER);
        }
        let own_count = headers.len();
        if let Some([arrival, skew]) = &arrival_texts {
            for stored in headers
                .iter_mut()
                .filter(|header| header.key == ARRIVAL_HEADER)
            {
                stored.value = Some(arrival.as_bytes());
            }
            headers.push(header(SKEW_HEADER, skew.as_bytes()));
        }
        let original;
        if timestamp != record.timestamp {
            original = format.timestamp(record.timestamp);
            headers.push(header(TIMESTAMP_HEADER, &original));
        }
        if is_marked {
            self.built.marked += 1;
            let mark = header(UNVERIFIED_HEADER.0, UNVERIFIED_HEADER.1);
            if !headers.contains(&mark) {
                headers.push(mark);
            }
        }
        if let Some(gap) = &gap {
            headers.push(header(GAP_HEADER, gap));
        }
        for added in headers.iter().skip(own_count) {
            self.bytes += added.key.len() + added.value.map_or(0, <[u8]>::len);
        }
        headers.push(header(ORIGIN_HEADER, self.origin.value(record.offset)));
        let [key, value] = &mut self.translated;
        let (key, value) = (
            with_id(record.key, key_id, key),
            with_id(record.value, value_id, value),
        );
        self.builder.append(timestamp, key, value, &headers)?;
        self.built.records += 1;
        self.built.max_timestamp = self.built.max_timestamp.max(timestamp);
        Ok(())
    }

    /// As [`Self::outgoing_time`] for a device's time; `None` if there is nothing to judge it by.
    fn device_time(&self, device_ms: i64, arrival: CorrectedArrival) -> Option<(i64, bool)> {
        let (wanted_ms, is_marked) = arrival.judge(device_ms, self.batching.confirmed_now_ms)?;
        let present_ms = self.batching.timestamps.present_ms();
        let replacement = |time_ms| self.batching.refused_times.replacement(time_ms, present_ms);
        let Some(replacement_ms) = replacement(wanted_ms) else {
            return Some((wanted_ms, is_marked));
        };
        let accepted_arrival_ms = arrival
            .confirmed_ms()
            .filter(|ms| replacement(*ms).is_none());
        Some((accepted_arrival_ms.unwrap_or(replacement_ms), true))
    }

    /// The timestamp for the centre, and whether it is marked.
    fn outgoing_time(&self, stored_ms: i64, correction: Correction) -> (i64, bool) {
        let rule = self.batching.timestamps;
        let corrected_ms = correction.apply(stored_ms);
        let is_corrected = corrected_ms != stored_ms && rule != Timestamps::Omit;
        let wanted_ms = if is_corrected {
            corrected_ms
        } else {
            self.timestamp(stored_ms)
        };
        if let Some(replacement_ms) = self
            .batching
            .refused_times
            .replacement(wanted_ms, rule.present_ms())
        {
            return (replacement_ms, true);
        }
        let is_time_of_forwarding =
            wanted_ms != corrected_ms && rule.present_ms() == Some(wanted_ms);
        (wanted_ms, correction.is_marked() || is_time_of_forwarding)
    }

    /// The gap marker, for the first record.
    fn gap(&self) -> Option<Vec<u8>> {
        let start = self
            .batching
            .gap_start
            .filter(|_| self.built.records == 0)?;
        let format = self.batching.site.header_format();
        Some(format.gap(start, self.batching.first_offset))
    }

    fn timestamp(&self, timestamp: i64) -> i64 {
        let shift_ms = self.batching.shift_ms;
        let (built_ms, unset_shift_ms, kept_ms) = match self.batching.timestamps {
            Timestamps::Keep => return timestamp,
            Timestamps::Omit => return -1,
            Timestamps::Clamp(built_ms) => (built_ms, shift_ms, FUTURE_MAX_MS),
            Timestamps::KeepAhead(built_ms) => (built_ms, shift_ms, CLOCK_SLOW_MAX_MS),
            Timestamps::Shift(period) if period.contains(timestamp) => {
                return timestamp.saturating_add(shift_ms);
            }
            Timestamps::Shift(period) => (
                period.end_ms().saturating_add(shift_ms),
                0,
                CLOCK_SLOW_MAX_MS,
            ),
        };
        let (corrected, ahead_max_ms) = match timestamp {
            // None at all, or a clock that was set.
            -1 | CLOCK_SET_MS.. => (timestamp, kept_ms),
            _ if unset_shift_ms == 0 => return built_ms,
            _ => (timestamp.saturating_add(unset_shift_ms), FUTURE_MAX_MS),
        };
        if corrected > built_ms.saturating_add(ahead_max_ms) {
            return built_ms;
        }
        corrected
    }

    fn finish(&mut self) -> Result<Built, BuildFault> {
        let mut built = self.built.clone();
        built.holes = built.end_offset - self.batching.first_offset - self.visited;
        if built.records > 0 {
            let empty = StreamingBuilder::new(BatchOptions::default());
            built.batch = std::mem::replace(&mut self.builder, empty).finish()?;
            built.record_bytes = self.bytes;
        }
        Ok(built)
    }
}

fn header<'a>(key: &'a [u8], value: &'a [u8]) -> RecordHeader<'a> {
    RecordHeader {
        key,
        value: Some(value),
    }
}

fn record_bytes(record: &Record<'_>) -> usize {
    let length = |slice: Option<&[u8]>| slice.map_or(0, <[u8]>::len);
    let headers: usize = record
        .headers
        .map(|header| header.key.len() + length(header.value))
        .sum();
    length(record.key) + length(record.value) + headers
}
