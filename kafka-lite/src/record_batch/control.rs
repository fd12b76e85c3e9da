//! The record inside a transaction marker.
//!
//! Layout            key: version (i16, 0), type (i16: 0 abort, 1 commit). Value: version (i16, 0),
//!                   coordinator epoch (i32).
//! Source            Kafka 4.3 `ControlRecordType`, `EndTransactionMarker`.

use super::builder::{BatchBuilder, BatchOptions};
use super::header::BatchProducer;
use super::record::Records;
use super::view::BatchView;

/// What a transaction marker says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ControlRecord {
    /// The transaction was committed, not aborted.
    pub is_commit: bool,
    /// Epoch of the coordinator that decided it.
    pub coordinator_epoch: i32,
}

impl ControlRecord {
    /// Reads the batch at the start of `batch`; `None` unless it is a marker with its record.
    #[must_use]
    pub fn decode(batch: &[u8]) -> Option<Self> {
        let batch = BatchView::new(batch).ok()?;
        if !batch.header().is_control() {
            return None;
        }
        let record = Records::new(batch.header(), batch.payload()).next()?.ok()?;
        let is_commit = match record.key?.get(2..4)? {
            [0, 0] => false,
            [0, 1] => true,
            _ => return None,
        };
        let epoch = record.value?.get(2..)?.first_chunk()?;
        Some(Self {
            is_commit,
            coordinator_epoch: i32::from_be_bytes(*epoch),
        })
    }

    /// Builds the marker of a producer; `now_ms` is its timestamp.
    #[must_use]
    #[expect(clippy::expect_used, reason = "one small uncompressed record fits")]
    #[expect(clippy::missing_panics_doc, reason = "it cannot panic")]
    pub fn to_batch(self, producer_id: i64, epoch: i16, now_ms: i64) -> Vec<u8> {
        let mut builder = BatchBuilder::new(BatchOptions {
            producer: Some(BatchProducer {
                id: producer_id,
                epoch,
                base_sequence: -1,
            }),
            is_transactional: true,
            is_control: true,
            ..BatchOptions::default()
        });
        let key = [0, 0, 0, u8::from(self.is_commit)];
        let value = [&[0, 0][..], &self.coordinator_epoch.to_be_bytes()].concat();
        let appended = builder.append(now_ms, Some(&key), Some(&value), &[]);
        let batch = appended.and_then(|()| builder.finish());
        batch.expect("a marker fits into a batch")
    }
}
