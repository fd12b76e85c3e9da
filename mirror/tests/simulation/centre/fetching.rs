//! Fetch responses of hosted services: empty although records exist, or without producer ids.

use kafka_lite::api::fetch::{FetchRequest, FetchResponse};
use kafka_lite::primitive::RecordData;
use kafka_lite::record_batch::{BatchProducer, set_producer};

use super::Centre;

/// How a centre's fetch responses differ from those of a plain Kafka broker.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Fetching {
    /// Records are returned only to a fetch that waits this long, as with tiered storage.
    pub(crate) store_ms: i32,
    /// All fetches are throttled before this wall-clock time, ms.
    pub(crate) throttled_until_ms: i64,
    /// Fetched batches have no producer id.
    pub(crate) hides_producers: bool,
}

impl Centre {
    pub(super) fn alter_fetched(
        &mut self,
        request: &FetchRequest<'_>,
        response: &mut FetchResponse<'static>,
    ) {
        let partition = &mut response.responses[0].partitions[0];
        if self.now_ms < self.fetching.throttled_until_ms {
            // Each service has its own form of an empty response.
            partition.records = Some(RecordData::Pieces(Vec::new()));
            match self.random.below(5) {
                0 => partition.records = None,
                1 => partition.high_watermark = -1,
                2 => response.throttle_time_ms = 500,
                3 => response.responses.clear(),
                _ => {}
            }
        } else if request.max_wait_ms < self.fetching.store_ms {
            partition.records = Some(RecordData::Pieces(Vec::new()));
        } else if self.fetching.hides_producers
            && let Some(RecordData::Pieces(batches)) = &mut partition.records
        {
            for batch in batches {
                let mut bytes = batch.to_vec();
                let nobody = BatchProducer {
                    id: -1,
                    epoch: -1,
                    base_sequence: -1,
                };
                set_producer(&mut bytes, nobody).expect("a batch");
                *batch = bytes.into();
            }
        }
    }
}
