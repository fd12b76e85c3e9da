//! DescribeClientQuotas: the quotas whose entities match a filter.
//!
//! Versions          1 flexible.
//! Source            Apache Kafka 4.1, `DescribeClientQuotasRequest` and its response; KIP-546.

use super::table::{api, structs};
use crate::error_code::ErrorCode;
use crate::primitive::{Float64, Text};

api! {
    DescribeClientQuotas, accepted 0..=1, advertised from 0, flexible from 1,
    DescribeClientQuotasRequest<'a>, DescribeClientQuotasResponse<'a>
}

structs! {
    /// A DescribeClientQuotas request.
    struct DescribeClientQuotasRequest<'a> {
        components: Vec<QuotaComponent<'a>>, 0..;
        /// Whether entities with further parts are left out.
        strict: bool, 0..;
    }

    /// The condition on one part of an entity.
    struct QuotaComponent<'a> {
        entity_type: Text<'a>, 0..;
        /// 0 this name, 1 the default, 2 any.
        match_type: i8, 0..;
        name: Option<Text<'a>>, 0.., null 0..;
    }

    /// A DescribeClientQuotas response.
    struct DescribeClientQuotasResponse<'a> {
        /// Milliseconds for which the broker will not read from this client; 0 is none.
        throttle_time_ms: i32, 0..;
        error_code: ErrorCode, 0..;
        error_message: Option<Text<'a>>, 0.., null 0..;
        entries: Option<Vec<QuotaEntry<'a>>>, 0.., null 0..;
    }

    /// The quotas of one entity.
    struct QuotaEntry<'a> {
        entity: Vec<EntityPart<'a>>, 0..;
        values: Vec<QuotaValue<'a>>, 0..;
    }

    /// The user or the client id of an entity.
    struct EntityPart<'a> {
        entity_type: Text<'a>, 0..;
        /// `None` is the default.
        entity_name: Option<Text<'a>>, 0.., null 0..;
    }

    /// One quota.
    struct QuotaValue<'a> {
        key: Text<'a>, 0..;
        value: Float64, 0..;
    }
}
