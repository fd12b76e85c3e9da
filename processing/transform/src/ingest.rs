//! Transforming a produced batch before it is stored.
//!
//! The result keeps the offset range and the producer fields of the original, with gaps where
//! records were dropped. The producer's sequences and the offsets that it is told stay right.

use bytes::Bytes;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::{
    AppendRules, BatchHeader, DecompressLimits, ProduceFault, RecordWalk, TimestampBounds,
    TimestampType, check_produced,
};

use crate::pass::{Pass, PassOptions};

/// What becomes of a produced batch.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Append this instead, with gaps allowed.
    Append(Vec<u8>),
    /// Every record was dropped, and no producer sequence has to be stored.
    Dropped,
    /// Nothing is stored.
    Refused {
        /// The error for the producer.
        code: ErrorCode,
        /// The record that is to blame, from 0.
        record_number: Option<i32>,
        /// Why. It does not quote the module, so it can be logged.
        cause: String,
    },
}

/// One produced batch on its way through a chain of transforms.
#[derive(Debug)]
pub struct Ingest {
    /// Run it until it is done, then call [`Ingest::next_transform`] or [`Ingest::finish`].
    pub pass: Pass,
    options: PassOptions,
    header: BatchHeader,
}

impl Ingest {
    /// Checks what the rewritten batch would no longer show. The rules of the topic are checked on
    /// the result, when it is appended.
    ///
    /// # Errors
    /// The batch is invalid on any topic.
    pub fn new(
        batch: Bytes,
        api_version: i16,
        decompress_limits: DecompressLimits,
    ) -> Result<Self, ProduceFault> {
        let rules = AppendRules {
            api_version,
            max_message_bytes: usize::MAX,
            // Timestamps are not judged with this type.
            timestamp_type: TimestampType::LogAppendTime,
            timestamp_bounds: TimestampBounds {
                now_ms: 0,
                before_max_ms: i64::MAX,
                after_max_ms: i64::MAX,
            },
            is_compacted: false,
            record_walk: RecordWalk::HeaderOnly,
            decompress_limits,
            allows_gaps: false,
        };
        let header = check_produced(&batch, &rules)?.header;
        let options = PassOptions {
            output_bytes: decompress_limits.output_bytes_max,
            time: std::time::Duration::MAX,
            stops_at_rejection: true,
            decompress_limits,
        };
        let pass = Pass::new(vec![batch], 0..header.next_offset(), options);
        Ok(Self {
            pass,
            options,
            header,
        })
    }

    /// Replaces the finished pass by one over its outputs.
    ///
    /// # Errors
    /// The refusal by the transform that has just run.
    pub fn next_transform(&mut self) -> Result<(), Verdict> {
        let batch = self.rewrite(None)?;
        self.pass = Pass::over_outputs(vec![batch.into()], self.pass.range(), self.options);
        Ok(())
    }

    /// Decides after the last pass is done.
    #[must_use]
    pub fn finish(&self) -> Verdict {
        match self.rewrite(Some(&self.header)) {
            Err(refusal) => refusal,
            Ok(_) if self.pass.output().is_empty() && self.header.producer().is_none() => {
                Verdict::Dropped
            }
            Ok(batch) => Verdict::Append(batch),
        }
    }

    fn rewrite(&self, model: Option<&BatchHeader>) -> Result<Vec<u8>, Verdict> {
        if let Some(rejection) = self.pass.rejections().next() {
            return Err(Verdict::Refused {
                code: ErrorCode::InvalidRecord,
                record_number: i32::try_from(rejection.record.offset).ok(),
                cause: rejection.failure.cause.clone(),
            });
        }
        // Producers respond to this code with smaller batches.
        let too_large = || Verdict::Refused {
            code: ErrorCode::MessageTooLarge,
            record_number: None,
            cause: "the transformed batch is too large".to_owned(),
        };
        if self.pass.range().end < self.header.next_offset() {
            return Err(too_large());
        }
        let rewritten = self.pass.rewrite(model).ok();
        let batch = rewritten.and_then(|mut batches| batches.pop());
        batch.ok_or_else(too_large)
    }
}
