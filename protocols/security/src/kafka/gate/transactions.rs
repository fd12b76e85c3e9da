//! The APIs that name transactional ids.

use kafka_lite::api::Response;
use kafka_lite::api::add_offsets_to_txn::AddOffsetsToTxnRequest;
use kafka_lite::api::add_partitions_to_txn::AddPartitionsToTxnRequest;
use kafka_lite::api::describe_transactions::DescribeTransactionsRequest;
use kafka_lite::api::write_txn_markers::WriteTxnMarkersRequest;
use kafka_lite::error_code::ErrorCode;

use super::{CLUSTER_DENIED, GROUP_DENIED, Gate, TOPIC_DENIED, TRANSACTION_DENIED, Verdict, owned};
use crate::access::Resource;
use crate::acl::Operation::{Alter, ClusterAction, Describe, Read, Write};

impl Gate<'_> {
    /// One denied topic refuses all, as in Kafka.
    pub(super) fn add_partitions_to_txn(
        &mut self,
        body: &AddPartitionsToTxnRequest<'_>,
    ) -> Verdict {
        if self.denies(Write, Resource::transactional_id(&body.transactional_id)) {
            let response = body.respond(|_, _| TRANSACTION_DENIED);
            return Verdict::Refuse(Response::AddPartitionsToTxn(response));
        }
        let topics = body.topics.iter();
        let denied = topics.filter(|topic| self.denies(Write, Resource::topic(&topic.name)));
        if denied.count() == 0 {
            return Verdict::Pass;
        }
        let code = |name: &str, _| match self.access.allows(Write, Resource::topic(name)) {
            true => ErrorCode::OperationNotAttempted,
            false => TOPIC_DENIED,
        };
        Verdict::Refuse(Response::AddPartitionsToTxn(body.respond(code)))
    }

    pub(super) fn add_offsets_to_txn(&mut self, body: &AddOffsetsToTxnRequest<'_>) -> Verdict {
        let error_code = if self.denies(Write, Resource::transactional_id(&body.transactional_id)) {
            TRANSACTION_DENIED
        } else if self.denies(Read, Resource::group(&body.group_id)) {
            GROUP_DENIED
        } else {
            return Verdict::Pass;
        };
        let response = with!(add_offsets_to_txn::AddOffsetsToTxnResponse { error_code });
        Verdict::Refuse(Response::AddOffsetsToTxn(response))
    }

    pub(super) fn end_txn(&mut self, id: &str) -> Verdict {
        self.require(Write, Resource::transactional_id(id), || {
            Response::EndTxn(with!(end_txn::EndTxnResponse {
                error_code: TRANSACTION_DENIED
            }))
        })
    }

    pub(super) fn write_txn_markers(&mut self, body: &WriteTxnMarkersRequest<'_>) -> Verdict {
        if self.access.allows(ClusterAction, Resource::CLUSTER) {
            return Verdict::Pass;
        }
        self.require(Alter, Resource::CLUSTER, || {
            Response::WriteTxnMarkers(body.refuse(CLUSTER_DENIED))
        })
    }

    pub(super) fn describe_transactions(
        &mut self,
        body: &mut DescribeTransactionsRequest<'_>,
    ) -> Verdict {
        let denied = self.remove(&mut body.transactional_ids, |gate, id| {
            let is_denied = gate.denies(Describe, Resource::transactional_id(id));
            is_denied.then(|| {
                with!(describe_transactions::TransactionState {
                    transactional_id: owned(id),
                    error_code: TRANSACTION_DENIED,
                })
            })
        });
        let access = self.access.clone();
        amend!(DescribeTransactions, |response| {
            for state in &mut response.transaction_states {
                (state.topics).retain(|one| access.allows(Describe, Resource::topic(&one.topic)));
            }
            response.transaction_states.extend(denied);
        })
    }

    pub(super) fn list_transactions(&self) -> Verdict {
        let access = self.access.clone();
        let is_visible = move |id: &str| access.allows(Describe, Resource::transactional_id(id));
        amend!(ListTransactions, |response| {
            (response.transaction_states).retain(|one| is_visible(&one.transactional_id));
        })
    }
}
