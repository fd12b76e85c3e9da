//! The record that a module is working on, between its input and its output.

use kafka_lite::record_batch::{BatchError, Record, RecordHeader, RecordHeaders, decode_payload};
use kafka_lite::wall_clock::{ARRIVAL_HEADER, Arrival, SKEW_HEADER};

use crate::builtin::{Decision, Refusal};
use crate::definition::Place;
use crate::failure::{Failure, FailureKind};
use crate::input::{Input, Next, Unreadable};
use crate::limits::RECORD_OUTPUT_BYTES_MAX;
use crate::output::Output;

/// Headers that the broker relies on: the mirror's origin, gap and timestamp headers prevent loops
/// and duplicates, and `mqtt.delivery` identifies a QoS 2 publish after a crash.
const BROKER_HEADERS: [&[u8]; 5] = [b"_o", b"_gap", b"_ots", b"_clock", b"mqtt.delivery"];

/// Without this header a record is no MQTT message.
pub(crate) const MQTT_TOPIC_HEADER: &[u8] = b"mqtt.topic";

/// Headers that decide who receives an MQTT message, and for how long. On ingest they are restored
/// if a module drops the topic, because subscribers are served from what is stored.
const MQTT_DELIVERY_HEADERS: [&[u8]; 4] = [
    MQTT_TOPIC_HEADER,
    b"mqtt.qos",
    b"mqtt.retain",
    b"mqtt.expiry",
];

/// Headers that go with the timestamp, which every output takes from its input.
const ARRIVAL_HEADERS: [&[u8]; 2] = [ARRIVAL_HEADER, SKEW_HEADER];

/// How far the module is with the current record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// It has not heard of the record.
    Pending,
    /// It has the batch header.
    Announced,
    /// It has the record, and may write.
    Read,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Current {
    pub(super) offset: i64,
    pub(super) timestamp: i64,
    pub(super) stage: Stage,
    /// Number and size of the outputs of earlier records.
    outputs_before: usize,
    bytes_before: usize,
}

/// Why no record is offered although the input is not at its end.
#[derive(Debug)]
pub(crate) enum Interruption {
    Unreadable(Unreadable),
    Corrupt(BatchError),
}

#[derive(Debug, Default)]
pub(crate) struct Work {
    pub(crate) input: Input,
    pub(crate) output: Output,
    /// No further record is begun once the output has this size.
    pub(crate) output_bytes_max: usize,
    pub(crate) interruption: Option<Interruption>,
    /// Records that the module has finished, and their bytes.
    pub(crate) finished_count: u64,
    pub(crate) finished_bytes: usize,
    pub(super) current: Option<Current>,
    /// Payload of the current record.
    pub(super) payload: Vec<u8>,
    /// The input partition.
    pub(crate) partition: i32,
    /// The value that a built-in writes for the current record.
    buffer: Vec<u8>,
}

impl Work {
    pub(crate) fn new(input: Input, output_bytes_max: usize) -> Self {
        Self {
            input,
            output_bytes_max,
            ..Self::default()
        }
    }

    /// Makes the next record the current one, unless there is one; false if none is to be begun.
    pub(crate) fn advance(&mut self) -> bool {
        if self.current.is_some() {
            return true;
        }
        let is_full = self.output.size_bytes() >= self.output_bytes_max;
        if self.interruption.is_some() || is_full {
            return false;
        }
        match self.input.next(&mut self.payload) {
            Next::Record { offset, timestamp } => {
                self.current = Some(Current {
                    offset,
                    timestamp,
                    stage: Stage::Pending,
                    outputs_before: self.output.len(),
                    bytes_before: self.output.size_bytes(),
                });
            }
            Next::End => {}
            Next::Unreadable(batch) => self.interruption = Some(Interruption::Unreadable(batch)),
            Next::Corrupt(error) => self.interruption = Some(Interruption::Corrupt(error)),
        }
        self.current.is_some()
    }

    /// First offset that is not finished.
    pub(crate) fn next_offset(&self) -> i64 {
        let current = self.current.map(|current| current.offset);
        current.unwrap_or_else(|| self.input.next_offset())
    }

    /// Whether a module has heard of the current record.
    pub(crate) fn is_begun(&self) -> bool {
        self.current.is_some_and(|one| one.stage != Stage::Pending)
    }

    /// The module asks for the next batch, so it is done with the record that it has read.
    pub(super) fn finish_record(&mut self) -> Result<(), Failure> {
        match self.current.map(|current| current.stage) {
            None | Some(Stage::Pending) => {}
            Some(Stage::Announced) => {
                let cause = "the module asked for the next batch without reading the record";
                return Err(Failure::new(FailureKind::Interface, cause));
            }
            Some(Stage::Read) => {
                self.current = None;
                self.finished_count += 1;
                self.finished_bytes += self.payload.len();
            }
        }
        Ok(())
    }

    /// Drops the outputs of the current record, which is offered again.
    pub(crate) fn rewind(&mut self) {
        if let Some(current) = &mut self.current {
            current.stage = Stage::Pending;
            self.output.truncate(current.outputs_before);
        }
    }

    /// Gives up the current record and returns it.
    pub(crate) fn reject(&mut self) -> Option<Record<'_>> {
        let current = self.current.take()?;
        Some(Record {
            offset: current.offset,
            timestamp: current.timestamp,
            ..decode_payload(&self.payload).ok()?
        })
    }

    /// Lets a built-in decide on the current record. Returns the size of the record, which is then
    /// finished, or why it is to be rejected.
    pub(crate) fn apply(
        &mut self,
        decide: impl FnOnce(&Record<'_>, &mut Vec<u8>) -> Decision,
    ) -> Result<usize, Refusal> {
        // The input encodes only valid payloads.
        if let (Some(current), Ok(mut record)) = (self.current, decode_payload(&self.payload)) {
            (record.offset, record.timestamp) = (current.offset, current.timestamp);
            self.buffer.clear();
            match decide(&record, &mut self.buffer) {
                Decision::Pass => {
                    (self.output).push(record.offset, record.timestamp, 0, &self.payload)
                }
                Decision::Replace => {
                    record.value = Some(&self.buffer);
                    self.output.push_record(0, &record, record.headers);
                }
                Decision::Drop => {}
                Decision::Reject(refusal) => return Err(refusal),
            }
        }
        self.current = None;
        self.finished_count += 1;
        self.finished_bytes += self.payload.len();
        Ok(self.payload.len())
    }

    /// Takes a record that the module wrote for `current`.
    pub(super) fn write(
        &mut self,
        current: &Current,
        (topic, place): (usize, Place),
        payload: &[u8],
    ) -> Result<(), Failure> {
        let is_in_place = place != Place::Topic;
        let written_bytes = self.output.size_bytes() - current.bytes_before + payload.len();
        if written_bytes > self.payload.len() + RECORD_OUTPUT_BYTES_MAX {
            let cause = format!(
                "the module wrote over {RECORD_OUTPUT_BYTES_MAX} bytes more than the record has"
            );
            return Err(Failure::new(FailureKind::Output, cause));
        }
        if is_in_place && self.output.len() > current.outputs_before {
            let cause = "the module wrote a second record; on ingest and on a mirror a record can \
                         be changed or dropped, not multiplied";
            return Err(Failure::new(FailureKind::Output, cause));
        }
        let written = decode_payload(payload).map_err(|field| {
            let cause = format!("the module wrote a record with an invalid {field}");
            Failure::new(FailureKind::Interface, cause)
        })?;
        let input = decode_payload(&self.payload).ok().map(|record| Record {
            timestamp: current.timestamp,
            ..record
        });
        let original = input.map(|record| record.headers).unwrap_or_default();
        let has_topic = |mut all: RecordHeaders<'_>| all.any(|one| one.key == MQTT_TOPIC_HEADER);
        let restores = place == Place::Ingest && has_topic(original) && !has_topic(written.headers);
        let is_brokers = |header: &RecordHeader<'_>| {
            ARRIVAL_HEADERS.contains(&header.key)
                || (is_in_place && BROKER_HEADERS.contains(&header.key))
                || (restores && MQTT_DELIVERY_HEADERS.contains(&header.key))
        };
        if original.filter(is_brokers).count() == 0 {
            self.output
                .push(current.offset, current.timestamp, topic, payload);
            return Ok(());
        }
        let record = Record {
            offset: current.offset,
            timestamp: current.timestamp,
            ..written
        };
        let own = written.headers.filter(|header| !is_brokers(header));
        // Without the input's origin header, another site's clock would pass for this one's.
        let inherits = is_in_place || input.is_some_and(|input| Arrival::of(&input).is_some());
        let kept = original.filter(|header| inherits && is_brokers(header));
        self.output.push_record(topic, &record, own.chain(kept));
        Ok(())
    }
}
