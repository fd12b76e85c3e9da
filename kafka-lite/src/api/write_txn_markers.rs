//! WriteTxnMarkers: an operator aborts a hanging transaction in a partition (KIP-664).
//!
//! Versions          1 only, flexible.
//! Source            Apache Kafka 4.1, `WriteTxnMarkersRequest`, `WriteTxnMarkersResponse`.

use super::add_partitions_to_txn::{TopicRequest, TopicResult};
use super::table::{api, structs};
use crate::error_code::ErrorCode;

api! {
    WriteTxnMarkers, accepted 1..=1, advertised from 1, flexible from 1,
    WriteTxnMarkersRequest<'a>, WriteTxnMarkersResponse<'a>
}

structs! {
    /// A WriteTxnMarkers request.
    struct WriteTxnMarkersRequest<'a> {
        markers: Vec<WritableMarker<'a>>, 0..;
    }

    /// One marker and its partitions.
    struct WritableMarker<'a> {
        producer_id: i64, 0..;
        producer_epoch: i16, 0..;
        /// False aborts.
        committed: bool, 0..;
        topics: Vec<TopicRequest<'a>>, 0..;
        coordinator_epoch: i32, 0..;
    }

    /// A WriteTxnMarkers response.
    struct WriteTxnMarkersResponse<'a> {
        markers: Vec<MarkerResult<'a>>, 0..;
    }

    /// The results for one marker.
    struct MarkerResult<'a> {
        producer_id: i64, 0..;
        topics: Vec<TopicResult<'a>>, 0..;
    }
}

impl WriteTxnMarkersRequest<'_> {
    /// The response with the same error for every partition.
    #[must_use]
    pub fn refuse(&self, code: ErrorCode) -> WriteTxnMarkersResponse<'static> {
        let markers = self.markers.iter().map(|marker| MarkerResult {
            producer_id: marker.producer_id,
            topics: (marker.topics.iter().map(|one| one.respond(|_| code))).collect(),
        });
        WriteTxnMarkersResponse {
            markers: markers.collect(),
        }
    }
}
