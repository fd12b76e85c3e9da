//! ListTransactions and DescribeTransactions: no transactional id is authorised, so none has a
//! state.
//!
//! Source            Kafka 4.3 `TransactionCoordinator.handleListTransactions` and
//!                   `handleDescribeTransactions`.

use std::rc::Rc;

use kafka_lite::api::describe_transactions::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, TransactionState,
};
use kafka_lite::api::list_transactions::{ListTransactionsRequest, ListTransactionsResponse};
use kafka_lite::error_code::ErrorCode;
use node::shard::Shard;

use super::measured::{self, Built};
use super::{Reply, RequestContext};

/// The states that a transaction of Kafka can have.
const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Dead",
    "PrepareEpochFence",
];

/// Answers ListTransactions.
pub(super) fn list(shard: &Shard, request: &RequestContext, reply: Reply) {
    let body: ListTransactionsRequest<'_> = match request.decode(shard) {
        Ok(body) => body,
        Err(error) => return reply.close_undecodable(&error),
    };
    reply.send(&listed(&body));
}

fn listed<'a>(body: &ListTransactionsRequest<'a>) -> ListTransactionsResponse<'a> {
    let unknown = body
        .state_filters
        .iter()
        .filter(|state| !STATES.contains(&&***state));
    ListTransactionsResponse {
        unknown_state_filters: unknown.cloned().collect(),
        ..ListTransactionsResponse::default()
    }
}

/// Answers DescribeTransactions.
pub(super) fn describe(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    measured::answer(shard, request, reply, async |shard, request| {
        build_descriptions(shard, request)
    });
}

fn build_descriptions(shard: &Rc<Shard>, request: &RequestContext) -> Built {
    let body: DescribeTransactionsRequest<'_> = request.decode(shard)?;
    let states = body
        .transactional_ids
        .into_iter()
        .map(|transactional_id| TransactionState {
            error_code: ErrorCode::TransactionalIdNotFound,
            transactional_id,
            ..TransactionState::default()
        });
    Ok(request.encode(&DescribeTransactionsResponse {
        transaction_states: states.collect(),
        ..DescribeTransactionsResponse::default()
    }))
}

#[cfg(test)]
mod tests {
    use kafka_lite::api::list_transactions::ListTransactionsRequest;
    use kafka_lite::primitive::Text;

    use super::listed;

    #[test]
    fn filters_that_name_no_state_are_told() {
        let body = ListTransactionsRequest {
            state_filters: vec!["Ongoing".into(), "Sleeping".into()],
            ..ListTransactionsRequest::default()
        };
        assert_eq!(
            listed(&body).unknown_state_filters,
            [Text::from("Sleeping")]
        );
    }
}
