//! The way of a transactional batch: through the verifier on its partition's shard.
//!
//! Source            KIP-890; the error codes are those of Kafka 4.3 `ReplicaManager`.

use std::rc::Rc;

use cluster::{GrantError, Writer};
use daemon_access::Session;
use daemon_node::append::{Location, append_request};
use daemon_node::shard::Shard;
use daemon_node_base::append::{AppendFault, AppendObserver, AppendRequest, AppendResult};
use daemon_runtime::task;
use kafka_coordinator::transaction::TransactionError;
use kafka_lite::api::produce::ProduceRequest;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::{BatchHeader, BatchView};
use security::access::Resource;
use security::acl::Operation;

use crate::transaction_service::verifier;

/// The first version of Produce whose clients know `TRANSACTION_ABORTABLE`.
const ABORTABLE_VERSION: i16 = 11;

/// The first version of Produce that adds its partitions to the transaction.
const IMPLICIT_ADDITION_VERSION: i16 = 12;

/// Whether the client may write under a transactional id.
pub(super) fn is_allowed(shard: &Rc<Shard>, session: &Session, id: &str) -> bool {
    let resource = Resource::transactional_id(id);
    if session.is_restricted() && !session.access(shard).allows(Operation::Write, resource) {
        session.report_denial(shard, "Produce", Operation::Write, resource);
        return false;
    }
    true
}

/// The header of a batch that needs a grant. The partition refuses a marker or a corrupt batch.
pub(super) fn header(batch: &[u8]) -> Option<BatchHeader> {
    let header = BatchHeader::decode(batch).ok();
    header.filter(|header| header.is_transactional() && !header.is_control())
}

/// Appends a batch once its partition has a grant; `outcomes` gets the result at `place`.
pub(super) fn append(
    shard: &Rc<Shard>,
    body: &ProduceRequest<'_>,
    header: &BatchHeader,
    (location, request): (Location, AppendRequest),
    (outcomes, place): (&Rc<dyn AppendObserver>, usize),
) {
    let Some(id) = &body.transactional_id else {
        return outcomes.handle_append(place, Err(without_id(&request.batch)));
    };
    let writer = Writer {
        transactional_id: id.to_string(),
        producer_id: header.producer_id,
        epoch: header.producer_epoch,
        adds_partition: request.api_version >= IMPLICIT_ADDITION_VERSION,
    };
    let applicant = (writer, Some(header.base_sequence));
    let result = shard.call_with(location.shard, move |there, answer| {
        let owner = Rc::clone(there);
        let done = move |result| answer.send(&owner, result);
        append_on_owner(there, location, applicant, request, done);
    });
    let outcomes = Rc::clone(outcomes);
    task::spawn(async move {
        outcomes.handle_append(place, result.await);
    });
}

fn without_id(batch: &[u8]) -> AppendFault {
    match BatchView::new(batch).is_ok_and(|batch| batch.check_crc().is_ok()) {
        true => AppendFault::with_message(
            ErrorCode::TransactionalIdAuthorizationFailed,
            "a transactional batch needs a transactional id in its request",
        ),
        false => AppendFault::code(ErrorCode::CorruptMessage),
    }
}

fn append_on_owner(
    shard: &Rc<Shard>,
    location: Location,
    applicant: (Writer, Option<i32>),
    mut request: AppendRequest,
    done: impl FnOnce(AppendResult) + 'static,
) {
    let Some(partition) = (shard.state().partitions()).get(location.topic_id, location.index)
    else {
        return done(Err(AppendFault::code(ErrorCode::NotLeaderOrFollower)));
    };
    let (owner, version) = (Rc::clone(shard), request.api_version);
    let (replica, topic) = (&partition.state_replica(), partition.topic());
    verifier(shard).with_grant(replica, topic, applicant, move |granted| {
        let permit = match granted {
            Ok(permit) => permit,
            Err(GrantError::Coordinator(error)) => return done(Err(fault_of(error, version))),
            Err(GrantError::Partition(refusal)) => {
                return done(Err(AppendFault::of_refusal(&refusal)));
            }
        };
        request.term = Some(permit.term);
        append_request(&owner, location, request, move |result| {
            permit.when_registered(move |registered| {
                let registered = registered.map_err(|error| fault_of(error, version));
                let result = result.map_err(|fault| for_version(fault, version));
                done(registered.and(result));
            });
        });
    });
}

/// Uses the codes after which a producer of this version can retry, or abort and continue.
fn for_version(mut fault: AppendFault, version: i16) -> AppendFault {
    if fault.error == ErrorCode::InvalidTxnState && version >= ABORTABLE_VERSION {
        fault.error = ErrorCode::TransactionAbortable;
    } else if fault.error == ErrorCode::ConcurrentTransactions {
        fault.error = ErrorCode::NotEnoughReplicas;
    }
    fault
}

fn fault_of(error: TransactionError, version: i16) -> AppendFault {
    let code = error.error_code(false);
    if error.is_retriable() {
        // The one code on which every client sends the batch again.
        let message = format!("failed to verify the transaction: {code}");
        AppendFault::with_message(ErrorCode::NotEnoughReplicas, message)
    } else if error == TransactionError::InvalidState {
        let message = "the partition was not added to the transaction";
        for_version(AppendFault::with_message(code, message), version)
    } else {
        AppendFault::code(code)
    }
}
