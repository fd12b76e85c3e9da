//! AlterClientQuotas: sets and removes quotas.
//!
//! Versions          1 flexible.
//! Source            Apache Kafka 4.1, `AlterClientQuotasRequest` and its response; KIP-546.

use super::describe_client_quotas::EntityPart;
use super::table::{api, structs};
use crate::error_code::ErrorCode;
use crate::primitive::{Float64, Text};

api! {
    AlterClientQuotas, accepted 0..=1, advertised from 0, flexible from 1,
    AlterClientQuotasRequest<'a>, AlterClientQuotasResponse<'a>
}

structs! {
    /// An AlterClientQuotas request.
    struct AlterClientQuotasRequest<'a> {
        entries: Vec<QuotaChange<'a>>, 0..;
        validate_only: bool, 0..;
    }

    /// The changes to one entity.
    struct QuotaChange<'a> {
        entity: Vec<EntityPart<'a>>, 0..;
        ops: Vec<QuotaOperation<'a>>, 0..;
    }

    /// The change of one quota.
    struct QuotaOperation<'a> {
        key: Text<'a>, 0..;
        /// Ignored with `remove`.
        value: Float64, 0..;
        remove: bool, 0..;
    }

    /// An AlterClientQuotas response.
    struct AlterClientQuotasResponse<'a> {
        /// Milliseconds for which the broker will not read from this client; 0 is none.
        throttle_time_ms: i32, 0..;
        entries: Vec<QuotaChangeResult<'a>>, 0..;
    }

    /// Outcome for one entity.
    struct QuotaChangeResult<'a> {
        error_code: ErrorCode, 0..;
        error_message: Option<Text<'a>>, 0.., null 0..;
        entity: Vec<EntityPart<'a>>, 0..;
    }
}
