//! AddOffsetsToTxn: a version 1 producer names a group before it commits offsets for it.
//!
//! Versions          2 PRODUCER_FENCED; 3 flexible; 4 TRANSACTION_ABORTABLE.
//! Source            Apache Kafka 4.1, `AddOffsetsToTxnRequest`, `AddOffsetsToTxnResponse`.

use super::table::{api, structs};
use crate::error_code::ErrorCode;
use crate::primitive::Text;

api! {
    AddOffsetsToTxn, accepted 0..=4, advertised from 0, flexible from 3,
    AddOffsetsToTxnRequest<'a>, AddOffsetsToTxnResponse
}

structs! {
    /// An AddOffsetsToTxn request.
    struct AddOffsetsToTxnRequest<'a> {
        transactional_id: Text<'a>, 0..;
        producer_id: i64, 0..;
        producer_epoch: i16, 0..;
        group_id: Text<'a>, 0..;
    }

    /// An AddOffsetsToTxn response.
    struct AddOffsetsToTxnResponse {
        /// Milliseconds for which the broker will not read from this client; 0 is none.
        throttle_time_ms: i32, 0..;
        error_code: ErrorCode, 0..;
    }
}
