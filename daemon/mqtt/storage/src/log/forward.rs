//! Appends that name the home's term.
//!
//! Invariant: a batch that found no leader counts as unknown, like one that may still be committed.
//! Its connection closes and the client sends it again.

use std::rc::Rc;

use bytes::Bytes;
use daemon_node::append::{Location, append_request, own_request};
use daemon_node::peers::{FencedWriter, OnAccepted, Order, append_fenced};
use daemon_node::shard::Shard;
use daemon_node_base::append::{AppendFault, AppendRequest, AppendResult, Author};
use kafka_lite::error_code::ErrorCode;
use storage_journal::flush::Urgency;

use crate::base::partitions::PartitionRef;
use crate::base::role::{is_loaded, term};

/// Appends in a cluster, under the home's fence.
pub fn append(
    shard: &Rc<Shard>,
    place: PartitionRef,
    (author, order, on_accepted): (Author, Order, Option<OnAccepted>),
    batch: Bytes,
    urgency: Urgency,
    then: impl FnOnce(AppendResult) + 'static,
) {
    let then = |result: AppendResult| then(result.map_err(as_unknown_if_retriable));
    let Some(term) = term(shard) else {
        return then(Err(AppendFault::code(ErrorCode::NotLeaderOrFollower)));
    };
    append_fenced(
        shard,
        place.key(),
        FencedWriter {
            term,
            author,
            order,
            on_accepted,
        },
        batch,
        urgency,
        then,
    );
}

/// Appends to this node's replica of `__mqtt_sessions`, only in the term that is loaded.
pub fn append_sessions(
    shard: &Rc<Shard>,
    place: Option<Location>,
    (batch, urgency): (Vec<u8>, Urgency),
    then: impl FnOnce(AppendResult) + 'static,
) {
    let Some(place) = place.filter(|_| is_loaded(shard)) else {
        return then(Err(AppendFault::code(ErrorCode::NotLeaderOrFollower)));
    };
    let request = AppendRequest {
        term: term(shard),
        urgency,
        ..own_request(shard, Author::Broker, batch)
    };
    append_request(shard, place, request, then);
}

fn as_unknown_if_retriable(fault: AppendFault) -> AppendFault {
    if !fault.is_unknown && fault.error != ErrorCode::NotLeaderOrFollower {
        return fault;
    }
    let cause = fault.message.unwrap_or_else(|| fault.error.name().into());
    AppendFault {
        is_unknown: true,
        ..AppendFault::with_message(ErrorCode::RequestTimedOut, cause)
    }
}
