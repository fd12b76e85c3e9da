//! Writing outputs and dead letters exactly once.
//!
//! Every batch carries a watermark: the input offset up to which this writer's records are in the
//! partition. The partition's leader appends an [`Offer`] only if it begins at or above the stored
//! watermark, and otherwise reports that watermark. A transform can therefore replay its input
//! from any checkpoint, and a deposed leader that is still writing does no harm.
//!
//! Invariants        1. a writer offers a batch only after all its earlier ones are committed.
//!                   2. the records of one input are in one batch. 3. dead letters are committed
//!                   before the outputs of later inputs: a replay that succeeded where the first
//!                   run failed would otherwise leave the record nowhere.

use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;
use kafka_lite::producer::Watermark;
use kafka_lite::record_batch::{
    BatchBuilder, BatchOptions, BuildError, Record, RecordHeader, set_producer,
};

use crate::limits::BATCH_BYTES;
use crate::module::ModuleHash;
use crate::output::Output;
use crate::pass::Pass;

/// Header of a dead letter with the name of the transform. Mirrors do not forward what has it.
pub(crate) const TRANSFORM_HEADER: &[u8] = b"_transform";

/// Header of a dead letter with `TOPIC/PARTITION/OFFSET` of the input record.
const SOURCE_HEADER: &[u8] = b"_source";

/// Header of a dead letter with the cause.
const ERROR_HEADER: &[u8] = b"_error";

/// One input partition of one transform.
#[derive(Clone, Copy, Debug)]
pub struct Source<'a> {
    /// Name of the transform.
    pub transform: &'a str,
    /// [`crate::Deployment::id`].
    pub id: u64,
    /// Name of the input topic.
    pub topic: &'a str,
    /// Its id.
    pub topic_id: Uuid,
    /// The partition.
    pub partition: i32,
    /// The timestamp of dead letters, ms since 1970. Retention would soon delete an old one.
    pub now_ms: i64,
}

/// What a source writes. Each stream has its own watermarks, because each rises on its own.
#[derive(Clone, Copy, Debug)]
pub enum Stream<'a> {
    /// The module's outputs.
    Outputs,
    /// Dead letters of inputs that the module failed on.
    Rejected,
    /// Dead letters of outputs that this topic refused.
    RefusedBy(&'a str),
    /// The births that the built-in `sparkplug` has read.
    Births,
    /// The outputs of the built-in `summary`, whose watermarks are no input offsets.
    Summaries,
    /// Dead letters of summaries that their topic refused.
    RefusedSummaries,
}

impl Source<'_> {
    /// The producer id of a stream. It is stored, so this must never change.
    #[must_use]
    pub fn producer_id(&self, stream: Stream<'_>) -> i64 {
        let (kind, topic) = match stream {
            Stream::Outputs => (0, ""),
            Stream::Rejected => (1, ""),
            Stream::RefusedBy(topic) => (2, topic),
            Stream::Births => (3, ""),
            Stream::Summaries => (4, ""),
            Stream::RefusedSummaries => (5, ""),
        };
        let parts: [&[u8]; 5] = [
            &self.id.to_be_bytes(),
            &self.topic_id.0,
            &self.partition.to_be_bytes(),
            &[kind],
            topic.as_bytes(),
        ];
        Watermark::producer_id(ModuleHash::of(&parts.concat()).prefix())
    }

    /// The dead letters of a pass.
    #[must_use]
    pub fn dead_letters(&self, pass: &Pass) -> Output {
        let mut letters = Output::default();
        for rejection in pass.rejections() {
            let error = rejection.failure.to_string();
            let record = &rejection.record;
            self.add_letter(&mut letters, (record, record.offset), &error);
        }
        letters
    }

    fn add_letter(&self, letters: &mut Output, (record, offset): (&Record<'_>, i64), error: &str) {
        let source = format!("{}/{}/{offset}", self.topic, self.partition);
        let added = [
            (TRANSFORM_HEADER, self.transform),
            (SOURCE_HEADER, &source),
            (ERROR_HEADER, error),
        ];
        let added = added.map(|(key, value)| RecordHeader {
            key,
            value: Some(value.as_bytes()),
        });
        let record = Record {
            timestamp: self.now_ms,
            ..*record
        };
        let headers: Vec<RecordHeader<'_>> = record.headers.collect();
        letters.push_record(0, &record, headers.into_iter().chain(added));
    }
}

/// A batch for the leader of an output partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offer {
    /// The writer.
    pub producer_id: i64,
    /// Offset of the first input that has a record in the batch.
    pub first_offset: i64,
    /// The batch, with its watermark.
    pub batch: Vec<u8>,
}

/// What the leader does with an offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// Append it, before any other offer of this writer is looked at.
    Append,
    /// The outputs of the inputs below this offset are committed already.
    Covered(i64),
    /// They are in the log, but not committed yet: the writer must ask again.
    Pending,
}

/// Compares an offer with the writer's watermark in the output partition.
#[must_use]
pub fn admit(first_offset: i64, stored: Option<Watermark>, high_watermark: i64) -> Admission {
    match stored.filter(|stored| stored.input_offset > first_offset) {
        None => Admission::Append,
        Some(stored) if stored.last_offset >= high_watermark => Admission::Pending,
        Some(stored) => Admission::Covered(stored.input_offset),
    }
}

/// Whether an error is about the records themselves, so that sending them again cannot help.
#[must_use]
pub fn is_about_records(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::MessageTooLarge
            | ErrorCode::RecordListTooLarge
            | ErrorCode::InvalidRecord
            | ErrorCode::InvalidTimestamp
    )
}

/// The records of an [`Output`] for one topic, on their way to one partition.
#[derive(Debug)]
pub struct Delivery<'a> {
    output: &'a Output,
    topic: usize,
    producer_id: i64,
    /// First input whose records are not delivered.
    next_offset: i64,
    /// Inputs in one batch: halved after a refusal, doubled after a success.
    inputs_max: usize,
    /// Number of inputs in the last offer, and the offset after them.
    offered: (usize, i64),
    /// Inputs in the offers that the leader has appended.
    committed_inputs: usize,
    stops_when_covered: bool,
    /// The watermark at which it has stopped.
    stopped_at: Option<i64>,
}

impl<'a> Delivery<'a> {
    /// A delivery of which nothing is done.
    #[must_use]
    pub fn new(output: &'a Output, topic: usize, producer_id: i64) -> Self {
        Self {
            output,
            topic,
            producer_id,
            next_offset: i64::MIN,
            inputs_max: usize::MAX,
            offered: (0, i64::MIN),
            committed_inputs: 0,
            stops_when_covered: false,
            stopped_at: None,
        }
    }

    /// Offers nothing after [`Admission::Covered`]. That is for a filter whose later decisions
    /// assume that its earlier outputs are the stored ones, which a replay does not guarantee.
    pub fn stop_when_covered(&mut self) {
        self.stops_when_covered = true;
    }

    /// The watermark from which the input must be transformed again, with an empty state.
    #[must_use]
    pub fn stopped_at(&self) -> Option<i64> {
        self.stopped_at
    }

    /// The number of inputs whose records it has written, without those below the watermark.
    #[must_use]
    pub fn committed_inputs(&self) -> usize {
        self.committed_inputs
    }

    fn undelivered(&self) -> impl Iterator<Item = Record<'a>> + use<'a> {
        let (records, topic) = (self.output.from(self.next_offset), self.topic);
        records.filter_map(move |one| (one.topic == topic).then_some(one.record))
    }

    /// The next batch; `None` when everything is delivered. Until one of the `handle_*` functions
    /// is called, it is the same batch.
    ///
    /// # Errors
    /// [`BuildError`], which the limits on outputs rule out.
    pub fn poll_offer(&mut self) -> Result<Option<Offer>, BuildError> {
        if self.stopped_at.is_some() {
            return Ok(None);
        }
        let mut records = self.undelivered().peekable();
        let Some(first_offset) = records.peek().map(|first| first.offset) else {
            return Ok(None);
        };
        let mut builder = BatchBuilder::new(BatchOptions::default());
        let tag = self.output.clock_tag(first_offset);
        builder.set_clock_tag(tag);
        let (mut inputs, mut end_offset) = (0, first_offset);
        for mut record in records {
            if record.offset >= end_offset {
                let is_full =
                    inputs >= self.inputs_max || builder.uncompressed_bytes() >= BATCH_BYTES;
                if is_full || self.output.clock_tag(record.offset) != tag {
                    break;
                }
                (inputs, end_offset) = (inputs + 1, record.offset + 1);
            }
            record.offset_delta = builder.records_count();
            builder.append_copy(&record)?;
        }
        let fields = Watermark::fields(self.producer_id, end_offset, builder.records_count());
        let mut batch = builder.finish()?;
        set_producer(&mut batch, fields)?;
        self.offered = (inputs, end_offset);
        Ok(Some(Offer {
            producer_id: self.producer_id,
            first_offset,
            batch,
        }))
    }

    /// The last offer is committed.
    pub fn handle_committed(&mut self) {
        self.next_offset = self.offered.1;
        self.committed_inputs += self.offered.0;
        self.inputs_max = self.inputs_max.saturating_mul(2);
    }

    /// The leader reported [`Admission::Covered`].
    pub fn handle_covered(&mut self, watermark: i64) {
        self.next_offset = self.next_offset.max(watermark);
        self.stopped_at = self.stops_when_covered.then_some(watermark);
    }

    /// The topic refused the records of the last offer. Once that was a single input, returns its
    /// dead letters, which must be committed before the next offer.
    pub fn handle_refused(&mut self, source: &Source<'_>, error: &str) -> Option<Output> {
        let mut letters = Output::default();
        for record in self.take_refused()? {
            let offset = self.output.input_offset(&record);
            source.add_letter(&mut letters, (&record, offset), error);
        }
        Some(letters)
    }

    /// The dead-letter topic refused the last offer. Once that was a single input, returns a letter
    /// to commit in its place: it has `_source` as its key, an empty value and the added headers.
    pub fn handle_refused_letter(&mut self) -> Option<Output> {
        let letter = *self.take_refused()?.first()?;
        let added = letter
            .headers
            .skip(letter.headers.count_left().saturating_sub(3));
        let source = added.clone().find(|header| header.key == SOURCE_HEADER);
        let record = Record {
            key: source.and_then(|header| header.value),
            value: Some(&[]),
            ..letter
        };
        let mut stub = Output::default();
        stub.push_record(0, &record, added);
        Some(stub)
    }

    /// Halves the next offer; gives up the records of the last one if it had a single input.
    pub fn take_refused(&mut self) -> Option<Vec<Record<'a>>> {
        let (inputs, end_offset) = self.offered;
        self.inputs_max = (inputs >> 1).max(1);
        if inputs > 1 {
            return None;
        }
        let refused = self.undelivered().take_while(|one| one.offset < end_offset);
        self.next_offset = end_offset;
        Some(refused.collect())
    }
}
