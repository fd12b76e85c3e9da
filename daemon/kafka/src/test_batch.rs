//! Record batches for tests.

use bytes::Bytes;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions};

/// A batch of one record.
pub(crate) fn batch(base_offset: i64) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        base_offset,
        ..BatchOptions::default()
    });
    builder.append(1, None, Some(b"value"), &[]).unwrap();
    Bytes::from(builder.finish().unwrap())
}
