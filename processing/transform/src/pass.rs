//! One pass of a module over some batches: what it wrote, and what it could not process.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use kafka_lite::record_batch::{
    BatchBuilder, BatchError, BatchHeader, BatchProducer, BuildError, DecompressLimits, Record,
    RecordHeaders, field, set_producer,
};
use thiserror::Error;

use crate::failure::{Failure, FailureKind, Unavailable};
use crate::guest::{Interruption, Work};
use crate::input::{Input, Unreadable};
use crate::limits::{PASS_OUTPUT_BYTES, PASS_TIME};
use crate::output::Output;
use crate::processor::{Outcome, Processor, Progress, Turn};
use crate::stateful::PartitionState;

/// When a pass ends before its input does.
#[derive(Clone, Copy, Debug)]
pub struct PassOptions {
    /// Size of outputs and rejected records together after which no record is begun.
    pub output_bytes: usize,
    /// Guest time after which no record is begun.
    pub time: Duration,
    /// Whether the first rejected record ends it.
    pub stops_at_rejection: bool,
    /// Bound on a decompressed batch.
    pub decompress_limits: DecompressLimits,
}

impl Default for PassOptions {
    fn default() -> Self {
        Self {
            output_bytes: PASS_OUTPUT_BYTES,
            time: PASS_TIME,
            stops_at_rejection: false,
            decompress_limits: DecompressLimits::default(),
        }
    }
}

/// Why a pass cannot go on. What it has finished remains valid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum PassError {
    /// The module cannot run.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    /// The input is corrupt.
    #[error("failed to read the input: {0}")]
    Corrupt(#[from] BatchError),
}

/// A record that was given up.
#[derive(Clone, Copy, Debug)]
pub struct Rejection<'a> {
    /// The input record. For a batch that does not parse, its value is the whole batch. From
    /// `redact` and `keep` the value is empty.
    pub record: Record<'a>,
    /// Why.
    pub failure: &'a Failure,
}

/// A pass. One processor runs one pass at a time.
#[derive(Debug)]
pub struct Pass {
    work: Work,
    options: PassOptions,
    first_offset: i64,
    rejected: Output,
    failures: Vec<Failure>,
    /// The processor's busy time when the pass began.
    began: Option<Duration>,
}

impl Pass {
    /// A pass over the offsets `range` of `pieces`, each of which holds whole batches.
    #[must_use]
    pub fn new(pieces: Vec<Bytes>, range: Range<i64>, options: PassOptions) -> Self {
        let first_offset = range.start;
        let input = Input::new(pieces, range, options.decompress_limits);
        Self {
            work: Work::new(input, options.output_bytes),
            options,
            first_offset,
            rejected: Output::default(),
            failures: Vec::new(),
            began: None,
        }
    }

    /// A pass over what the previous transform of a chain has made of all offsets in `range`.
    #[must_use]
    pub fn over_outputs(batches: Vec<Bytes>, range: Range<i64>, options: PassOptions) -> Self {
        let mut pass = Self::new(batches, range, options);
        pass.work.input.is_complete = true;
        pass
    }

    /// Names the input partition. Built-ins keep the keys of partitions apart.
    pub fn set_partition(&mut self, partition: i32) {
        self.work.partition = partition;
    }

    /// Runs the module for one turn. Call it again after [`Progress::Yield`] only.
    ///
    /// # Errors
    /// [`PassError`].
    pub fn run(
        &mut self,
        processor: &mut Processor,
        turn: Turn<'_>,
    ) -> Result<Progress, PassError> {
        self.run_with_state(processor, None, turn)
    }

    /// As [`Self::run`]. `summary` and `alarm` need the state of the input partition.
    ///
    /// # Errors
    /// [`PassError`].
    pub fn run_with_state(
        &mut self,
        processor: &mut Processor,
        mut state: Option<&mut PartitionState>,
        turn: Turn<'_>,
    ) -> Result<Progress, PassError> {
        let began = *self.began.get_or_insert_with(|| {
            processor.begin();
            processor.counters.busy
        });
        if processor.counters.busy.saturating_sub(began) > self.options.time {
            self.work.output_bytes_max = 0;
        }
        let result = self.step(processor, state.as_deref_mut(), turn);
        if result != Ok(Progress::Yield) {
            self.work.input.close();
            self.work.output.set_clock_tags(&self.work.input.headers);
            self.count(processor);
            if let Some(state) = state {
                state.handle_read(self.work.next_offset());
                processor.counters.overflows += state.take_overflow_count();
            }
        }
        result
    }

    fn step(
        &mut self,
        processor: &mut Processor,
        state: Option<&mut PartitionState>,
        turn: Turn<'_>,
    ) -> Result<Progress, PassError> {
        let outcome = match self.work.advance() {
            true => processor.run(&mut self.work, state, turn)?,
            false => Outcome::Drained,
        };
        let hides_value = processor.hides_rejected_values();
        let failure = match outcome {
            Outcome::Yield => return Ok(Progress::Yield),
            Outcome::Rejected(failure) => {
                if let Some(mut record) = self.work.reject() {
                    record.value = if hides_value { Some(&[]) } else { record.value };
                    self.rejected.push_record(0, &record, record.headers);
                }
                failure
            }
            Outcome::Drained => match self.work.interruption.take() {
                None => return Ok(Progress::Done),
                Some(Interruption::Corrupt(error)) => return Err(error.into()),
                Some(Interruption::Unreadable(batch)) => self.reject_batch(&batch, hides_value),
            },
        };
        self.failures.push(failure);
        let left_bytes = (self.options.output_bytes).saturating_sub(self.rejected.size_bytes());
        self.work.output_bytes_max = self.work.output_bytes_max.min(left_bytes);
        Ok(match self.options.stops_at_rejection {
            true => Progress::Done,
            false => Progress::Yield,
        })
    }

    fn reject_batch(&mut self, batch: &Unreadable, hides_value: bool) -> Failure {
        let record = Record {
            offset: batch.offset,
            offset_delta: 0,
            timestamp: batch.timestamp,
            key: None,
            value: Some(if hides_value { &[] } else { &batch.batch[..] }),
            headers: RecordHeaders::default(),
        };
        self.rejected.push_record(0, &record, record.headers);
        let cause = format!("the record batch cannot be read: {}", batch.reason);
        Failure::new(FailureKind::Interface, cause)
    }

    fn count(&self, processor: &mut Processor) {
        let number = |value: usize| u64::try_from(value).unwrap_or(u64::MAX);
        let counters = &mut processor.counters;
        counters.read_records += self.work.finished_count;
        counters.read_bytes += number(self.work.finished_bytes);
        counters.written_records += number(self.work.output.len());
        counters.written_bytes += number(self.work.output.payload_bytes());
        counters.rejected_records += number(self.failures.len());
    }

    /// The offsets that are done: written, dropped, rejected, or without a record.
    #[must_use]
    pub fn range(&self) -> Range<i64> {
        self.first_offset..self.work.next_offset()
    }

    /// What the module wrote.
    #[must_use]
    pub fn output(&self) -> &Output {
        &self.work.output
    }

    /// Memory of the outputs and the rejected records.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.work.output.size_bytes() + self.rejected.size_bytes()
    }

    /// The records that were given up, in order.
    pub fn rejections(&self) -> impl Iterator<Item = Rejection<'_>> {
        let both = self.rejected.iter().zip(&self.failures);
        both.map(|(rejected, failure)| Rejection {
            record: rejected.record,
            failure,
        })
    }

    /// The input batches with each record replaced by its output, for a module that writes at most
    /// one. They keep their offsets and producer fields, like batches after compaction. They are
    /// compressed like `model`, or else not at all.
    pub(crate) fn rewrite(&self, model: Option<&BatchHeader>) -> Result<Vec<Vec<u8>>, BuildError> {
        let done = self.range();
        let mut outputs = self.work.output.iter().map(|one| one.record).peekable();
        let headers = self.work.input.headers.iter();
        let begun = headers.filter(|header| header.base_offset.max(done.start) < done.end);
        let rewrite = |header: &BatchHeader| {
            let base_offset = header.base_offset.max(done.start);
            let end_offset = header.next_offset().min(done.end);
            let delta = |offset| i32::try_from(offset - base_offset).unwrap_or(i32::MAX);
            let codec = model.map_or(0, |model| model.attributes & field::ATTRIBUTE_CODEC_MASK);
            let mut builder = BatchBuilder::rewrite(&BatchHeader {
                base_offset,
                last_offset_delta: delta(end_offset - 1),
                attributes: (header.attributes & !field::ATTRIBUTE_CODEC_MASK) | codec,
                ..*header
            })?;
            while let Some(mut record) = outputs.next_if(|record| record.offset < end_offset) {
                record.offset_delta = delta(record.offset);
                builder.append_copy(&record)?;
            }
            let mut batch = builder.finish()?;
            if header.is_placeholder() {
                // The mirror must still tell lost records from dropped ones.
                let mark = BatchProducer {
                    id: header.producer_id,
                    epoch: header.producer_epoch,
                    base_sequence: header.base_sequence,
                };
                set_producer(&mut batch, mark)?;
            }
            Ok(batch)
        };
        begun.map(rewrite).collect()
    }
}
