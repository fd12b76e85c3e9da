//! Watermarks: producer fields that carry an offset of another partition instead of a sequence.
//!
//! A transform marks each batch that it writes with how far it has read its input. The mark is
//! then replicated, snapshotted and truncated with the batch, like any producer's last sequence.
//! An HTTP device marks its batches with its counter in the same way. Producer ids from 2^61 are
//! those of devices, and from 2^62 those of transforms; the controller never hands them out.
//!
//! Layout: the epoch is bits 31 to 45 of the offset, and the batch's last sequence bits 0 to 30.

use super::ProducerTable;
use crate::record_batch::BatchProducer;

const FIRST_DEVICE_ID: i64 = 1 << 61;
const FIRST_ID: i64 = 1 << 62;
const SEQUENCE_BITS: u32 = 31;
const SEQUENCE_MASK: i64 = (1 << SEQUENCE_BITS) - 1;

/// The watermark in the last batch of a writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Watermark {
    /// Every output of the inputs below this offset is in the log.
    pub input_offset: i64,
    /// Offset of the last record of that batch in this log.
    pub last_offset: i64,
}

impl Watermark {
    /// The highest offset or counter that fits the producer fields.
    pub const OFFSET_MAX: i64 = (1 << 46) - 1;

    /// The producer id of the HTTP device with this hash.
    #[must_use]
    pub const fn device_id(hash: u64) -> i64 {
        FIRST_DEVICE_ID | (hash >> 3).cast_signed()
    }

    /// The producer id of the writer with this hash.
    #[must_use]
    pub const fn producer_id(hash: u64) -> i64 {
        FIRST_ID | (hash >> 2).cast_signed()
    }

    /// Whether the batches of this producer carry watermarks.
    #[must_use]
    pub const fn is_producer(producer_id: i64) -> bool {
        producer_id >= FIRST_DEVICE_ID
    }

    /// Whether this producer is a transform. No client can use such an id.
    #[must_use]
    pub const fn is_transform(producer_id: i64) -> bool {
        producer_id >= FIRST_ID
    }

    /// The producer fields of a batch of `records_count` records that ends at `input_offset`.
    #[must_use]
    pub fn fields(producer_id: i64, input_offset: i64, records_count: i32) -> BatchProducer {
        let base_sequence = (input_offset - i64::from(records_count) + 1) & SEQUENCE_MASK;
        BatchProducer {
            id: producer_id,
            epoch: i16::try_from(input_offset >> SEQUENCE_BITS).unwrap_or(i16::MAX),
            base_sequence: i32::try_from(base_sequence).unwrap_or(0),
        }
    }
}

impl ProducerTable {
    /// The offset at which the last batch of a producer begins.
    #[must_use]
    pub fn last_base_offset(&self, producer_id: i64) -> Option<i64> {
        Some(
            self.entries
                .get(&producer_id)?
                .batches()
                .last()?
                .base_offset,
        )
    }

    /// The HTTP devices: the time of the last append, its offset, and the producer id.
    pub fn devices(&self) -> impl Iterator<Item = (i64, i64, i64)> {
        let devices = self.entries.range(FIRST_DEVICE_ID..FIRST_ID);
        devices.map(|(id, entry)| {
            let base_offset = entry.batches().last().map_or(-1, |last| last.base_offset);
            (entry.last_append_ms, base_offset, *id)
        })
    }

    /// Forgets one of the [`ProducerTable::devices`].
    pub fn evict_device(&mut self, producer_id: i64) {
        self.entries.remove(&producer_id);
    }

    /// Forgets Kafka's producers. Watermarks stay: one that is too low refuses nothing.
    pub fn forget_sequences(&mut self) {
        self.entries.retain(|id, _| Watermark::is_producer(*id));
    }

    /// The watermark of a writer; `None` if it has not written or is forgotten.
    #[must_use]
    pub fn watermark(&self, producer_id: i64) -> Option<Watermark> {
        let entry = self.entries.get(&producer_id)?;
        let last = entry.batches().last()?;
        Some(Watermark {
            input_offset: (i64::from(entry.epoch) << SEQUENCE_BITS) | i64::from(last.last_sequence),
            last_offset: last.base_offset + i64::from(last.last_offset_delta),
        })
    }
}
