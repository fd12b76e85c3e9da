//! Joins the small batches that the broker has built for its clients into one Raft entry.
//!
//! Invariant: each record keeps its timestamp and its clock tag, and the records keep their order.

use kafka_lite::record_batch::{
    BatchBuilder, BatchHeader, BatchOptions, BatchView, BuildError, Compression, Record, Records,
    TimestampType,
};
use kafka_lite::wall_clock::ClockTag;

/// The records of several batches of one partition.
#[derive(Debug)]
pub struct JoinedBatch {
    builder: BatchBuilder,
    clock_tag: ClockTag,
    bytes_max: usize,
}

impl JoinedBatch {
    /// Whether the header of a batch says nothing that a joined batch would lose.
    #[must_use]
    pub fn is_joinable(header: &BatchHeader) -> bool {
        header.producer().is_none()
            && !header.is_transactional()
            && !header.is_control()
            && header.timestamp_type() == TimestampType::CreateTime
            && header.compression() == Ok(Compression::None)
            && header.last_offset_delta.checked_add(1) == Some(header.records_count)
    }

    /// An empty batch for records with this tag, of about `bytes_max` at most.
    #[must_use]
    pub fn new(clock_tag: ClockTag, bytes_max: usize) -> Self {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.set_clock_tag(clock_tag);
        Self {
            builder,
            clock_tag,
            bytes_max,
        }
    }

    /// Whether the records of a joinable batch may follow.
    #[must_use]
    pub fn accepts(&self, header: &BatchHeader) -> bool {
        header.clock_tag() == self.clock_tag
            && self.builder.uncompressed_bytes() + header.size_bytes <= self.bytes_max
    }

    /// Adds the records of a joinable batch. Returns the offset delta of the first one.
    ///
    /// # Panics
    /// Unless the batch is well-formed and [accepted](Self::accepts).
    pub fn add(&mut self, batch: &BatchView<'_>) -> i32 {
        let (header, first) = (batch.header(), self.builder.records_count());
        assert!(Self::is_joinable(header) && self.accepts(header));
        for (offset_delta, record) in (first..).zip(Records::new(header, batch.payload())) {
            let copied = record.map(|record| {
                self.builder.append_copy(&Record {
                    offset_delta,
                    ..record
                })
            });
            assert!(matches!(copied, Ok(Ok(()))), "the batch was checked");
        }
        first
    }

    /// The bytes of the batch.
    ///
    /// # Errors
    /// The batch exceeds the limits of the format.
    pub fn finish(self) -> Result<Vec<u8>, BuildError> {
        self.builder.finish()
    }
}

#[cfg(test)]
mod tests {
    use kafka_lite::record_batch::{BatchProducer, RecordHeader};

    use super::{
        BatchBuilder, BatchHeader, BatchOptions, BatchView, ClockTag, Compression, JoinedBatch,
        Records,
    };

    const TAG: ClockTag = ClockTag(3);

    fn batch(options: BatchOptions, tag: ClockTag, timestamps: &[i64]) -> Vec<u8> {
        let mut builder = BatchBuilder::new(options);
        builder.set_clock_tag(tag);
        for timestamp in timestamps {
            let text = timestamp.to_string();
            let (key, value) = (text.as_bytes(), Some(text.as_bytes()));
            let headers = [RecordHeader { key, value }];
            builder.append(*timestamp, value, None, &headers).unwrap();
        }
        builder.finish().unwrap()
    }

    fn plain(timestamps: &[i64]) -> Vec<u8> {
        batch(BatchOptions::default(), TAG, timestamps)
    }

    fn header(batch: &[u8]) -> BatchHeader {
        BatchHeader::decode(batch).unwrap()
    }

    #[test]
    fn joined_records_keep_their_time_their_tag_and_their_order() {
        let mut joined = JoinedBatch::new(TAG, 1000);
        let parts = [plain(&[500, 501]), plain(&[20]), plain(&[90_000, 7])];
        let firsts = parts.map(|part| joined.add(&BatchView::new(&part).unwrap()));
        assert_eq!(firsts, [0, 2, 3]);
        let bytes = joined.finish().unwrap();
        assert_eq!(bytes, plain(&[500, 501, 20, 90_000, 7]));
        let view = BatchView::new(&bytes).unwrap();
        let records = Records::new(view.header(), view.payload());
        let times = Vec::from_iter(records.map(|record| record.unwrap().timestamp));
        assert_eq!(times, [500, 501, 20, 90_000, 7]);
    }

    #[test]
    fn another_clock_period_or_too_many_bytes_need_a_new_batch() {
        let mut joined = JoinedBatch::new(TAG, 300);
        let other_period = batch(BatchOptions::default(), ClockTag(4), &[1]);
        assert!(!joined.accepts(&header(&other_period)));
        let part = plain(&[1]);
        while joined.accepts(&header(&part)) {
            joined.add(&BatchView::new(&part).unwrap());
        }
        assert!((200..=300).contains(&joined.finish().unwrap().len()));
    }

    #[test]
    fn a_batch_with_a_producer_a_codec_or_gaps_stays_as_it_is() {
        assert!(JoinedBatch::is_joinable(&header(&plain(&[1, 2]))));
        let producer = Some(BatchProducer {
            id: 1,
            epoch: 0,
            base_sequence: 0,
        });
        let (options, compression) = (BatchOptions::default(), Compression::Gzip);
        let with_producer = batch(
            BatchOptions {
                producer,
                ..options
            },
            TAG,
            &[1],
        );
        let compressed = batch(
            BatchOptions {
                compression,
                ..options
            },
            TAG,
            &[1],
        );
        let with_gap = BatchHeader {
            last_offset_delta: 1,
            ..header(&plain(&[1]))
        };
        for header in [header(&with_producer), header(&compressed), with_gap] {
            assert!(!JoinedBatch::is_joinable(&header), "{header:?}");
        }
    }
}
