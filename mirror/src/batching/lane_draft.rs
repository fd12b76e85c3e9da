//! The batch of one lane while it is being built: its size, and the form of each record.

use kafka_lite::producer::Watermark;
use kafka_lite::record_batch::{BatchHeader, Record, RecordHeader};
use kafka_lite::wall_clock::{
    ARRIVAL_HEADER, Arrival, CLOCK_SET_MS, ClockTag, Correction, SKEW_HEADER,
};
use mirror_policy::limits::{CLOCK_SLOW_MAX_MS, FUTURE_MAX_MS};
use mirror_state::origin::{
    GAP_HEADER, ORIGIN_HEADER, OriginWriter, TIMESTAMP_HEADER, UNVERIFIED_HEADER,
};
use mirror_state::schemas::{Binary, with_id};

use super::builder::Builder;
use super::{Batching, BuildFault, Built, Timestamps, correction_of};
use crate::device_time::CorrectedArrival;
use crate::selection::{Selected, select};
use crate::translation::Unknown;

/// See the module.
#[derive(Debug)]
pub(super) struct LaneDraft {
    pub(super) batching: Batching,
    pub(super) builder: Builder,
    /// Without the offsets, which all lanes of the draft have in common.
    pub(super) built: Built,
    /// It takes no further record, and this is its result.
    pub(super) fault: Option<BuildFault>,
    origin: OriginWriter,
    /// The key and the value with the centre's schema ids.
    translated: [Vec<u8>; 2],
    /// Rules with `time=` write to the source, or to a topic from which it is derived.
    pub(super) has_device_times: bool,
}

impl LaneDraft {
    pub(super) fn new(batching: Batching, builder: Builder) -> Self {
        Self {
            builder,
            built: Built {
                max_timestamp: -1,
                ..Built::default()
            },
            fault: None,
            origin: batching
                .site
                .origin_writer(&batching.topic, batching.source),
            translated: Default::default(),
            has_device_times: false,
            batching,
        }
    }

    /// What a record adds before compression.
    pub(super) fn size_of(&self, record: &Record<'_>) -> usize {
        record_bytes(record) + self.origin.record_overhead_bytes()
    }

    /// Whether a record of this size fits, even if it is incompressible.
    fn has_space(&mut self, size: usize) -> Result<bool, BuildFault> {
        let Some(limits) = self.batching.limits else {
            return Ok(true);
        };
        Ok(
            self.built.record_bytes.saturating_add(size) <= limits.record_bytes
                && self.builder.has_space(size, limits.batch_bytes)?,
        )
    }

    /// Takes one record; returns whether it fitted.
    pub(super) fn take_record(
        &mut self,
        batch: &BatchHeader,
        record: &Record<'_>,
        binary: &Binary,
    ) -> Result<bool, BuildFault> {
        let selected = select(&self.batching, batch, record);
        let Selected::Forward(headers) = selected else {
            self.built.loops += u64::from(matches!(selected, Selected::Loop));
            return Ok(true);
        };
        let size = self.size_of(record);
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
            return Ok(false);
        }
        let ids = match self
            .batching
            .translation
            .as_ref()
            .map(|translation| translation.translate(record, binary))
            .transpose()
        {
            Ok(ids) => ids.unwrap_or_default(),
            // The records before it need not wait for its schema.
            Err(Unknown::Mapping(..)) if self.batching.limits.is_some() && count > 0 => {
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
        self.built.record_bytes = self.built.record_bytes.saturating_add(size);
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
            self.built.record_bytes += added.key.len() + added.value.map_or(0, <[u8]>::len);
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

    /// The batch of the records that it has taken.
    pub(super) fn finish(&mut self) -> Result<Built, BuildFault> {
        if let Some(fault) = self.fault.take() {
            return Err(fault);
        }
        let mut built = self.built.clone();
        if built.records > 0 {
            built.batch = self.builder.finish()?;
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
