//! The filters of ListTransactions.

use kafka_lite::api::list_transactions::ListTransactionsRequest;
use kafka_lite::error_code::ErrorCode;

use super::limits::PATTERN_BYTES_MAX;
use super::state::{Status, Transaction};
use crate::name_pattern::NamePattern;

/// Selects transactional ids.
#[derive(Clone, Debug)]
pub struct Filter {
    states: Vec<String>,
    producer_ids: Vec<i64>,
    /// Only transactions that began before this time, in ms since 1970.
    started_before_ms: Option<i64>,
    pattern: Option<NamePattern>,
}

impl Filter {
    /// The filters of a request.
    ///
    /// # Errors
    /// `INVALID_REGULAR_EXPRESSION`.
    pub fn new(request: &ListTransactionsRequest<'_>, now_ms: i64) -> Result<Self, ErrorCode> {
        let pattern = request.transactional_id_pattern.as_deref();
        let pattern = pattern.filter(|one| !one.is_empty()).map(compile);
        let duration_ms = request.duration_filter;
        Ok(Self {
            states: (request.state_filters.iter().map(ToString::to_string)).collect(),
            producer_ids: request.producer_id_filters.clone(),
            started_before_ms: (duration_ms >= 0).then(|| now_ms.saturating_sub(duration_ms)),
            pattern: pattern.transpose()?,
        })
    }

    /// Whether the pattern has taken too much work, so that matches may have been missed.
    #[must_use]
    pub fn is_exhausted(&self) -> bool {
        self.pattern.as_ref().is_some_and(NamePattern::is_exhausted)
    }

    /// Whether an id passes all filters.
    #[must_use]
    pub fn matches(&self, id: &str, transaction: &Transaction) -> bool {
        let began_before = |before_ms| {
            transaction.status != Status::Empty && transaction.start_timestamp_ms < before_ms
        };
        (self.states.is_empty()
            || self
                .states
                .iter()
                .any(|one| one == transaction.state_name()))
            && (self.producer_ids.is_empty()
                || self.producer_ids.contains(&transaction.producer.id))
            && self.started_before_ms.is_none_or(began_before)
            && self.pattern.as_ref().is_none_or(|one| one.is_match(id))
    }
}

/// A pattern matches whole ids.
fn compile(pattern: &str) -> Result<NamePattern, ErrorCode> {
    let whole =
        (pattern.len() <= PATTERN_BYTES_MAX).then(|| NamePattern::new(pattern, true, 1 << 20).ok());
    whole.flatten().ok_or(ErrorCode::InvalidRegularExpression)
}
