//! EndTxn: commits or aborts a transaction.
//!
//! Versions          2 PRODUCER_FENCED; 3 flexible; 4 TRANSACTION_ABORTABLE; 5 transaction version
//!                   2: the response has the next epoch (KIP-890).
//! Source            Apache Kafka 4.1, `EndTxnRequest`, `EndTxnResponse`.

use super::table::{api, structs};
use crate::error_code::ErrorCode;
use crate::primitive::Text;

api! {
    EndTxn, accepted 0..=5, advertised from 0, flexible from 3,
    EndTxnRequest<'a>, EndTxnResponse
}

structs! {
    /// An EndTxn request.
    struct EndTxnRequest<'a> {
        transactional_id: Text<'a>, 0..;
        producer_id: i64, 0..;
        producer_epoch: i16, 0..;
        /// False aborts.
        committed: bool, 0..;
    }

    /// An EndTxn response.
    struct EndTxnResponse {
        /// Milliseconds for which the broker will not read from this client; 0 is none.
        throttle_time_ms: i32, 0..;
        error_code: ErrorCode, 0..;
        producer_id: i64, 5.., default -1;
        producer_epoch: i16, 5.., default -1;
    }
}
