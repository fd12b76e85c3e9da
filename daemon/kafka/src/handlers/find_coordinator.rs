//! FindCoordinator: who serves a group or a transactional id.
//!
//! What it is        the leader of the key's partition of `__consumer_offsets` or
//!                   `__transaction_state`.
//! Source            Kafka 4.3 `KafkaApis.handleFindCoordinatorRequest`; FindCoordinator 0–3 one
//!                   key, from 4 many (KIP-699).

use std::rc::Rc;

use daemon_node::shard::Shard;
use daemon_node::{controller, route};
use daemon_runtime::task;
use kafka_coordinator::group::partition_for;
use kafka_lite::api::find_coordinator::{
    Coordinator, FindCoordinatorRequest, FindCoordinatorResponse,
};
use kafka_lite::catalog::{OFFSETS_TOPIC, PartitionAssignment, TRANSACTIONS_TOPIC};
use kafka_lite::error_code::ErrorCode;
use storage_segments::disk::Clock;

use super::cluster_view::{Broker, PartitionView, broker, live_nodes};
use super::partial_view::may_be_cut_off;
use super::{Reply, RequestContext, measured};
use crate::KafkaService;
use crate::connection::Connection;
use crate::limits::COORDINATOR_TIMEOUT;

/// Key types of the request.
const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;

/// Why there is no coordinator.
type Fault = (ErrorCode, &'static str);

/// Answers FindCoordinator.
pub(super) fn handle(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    let body: FindCoordinatorRequest<'_> = match request.decode(shard) {
        Ok(body) => body,
        Err(error) => return reply.close_undecodable(&error),
    };
    let topic = match state_topic(body.key_type) {
        Ok(topic) => topic,
        Err(fault) => return answer(shard, request, reply, Err(fault)),
    };
    // The topic is created for the first client that asks.
    let exists = controller::ensure_internal_topic(shard, topic);
    let made = task::timeout(COORDINATOR_TIMEOUT, exists);
    let (shard, kept) = (Rc::clone(shard), request.clone());
    request.connection.spawn(async move {
        let made = made.await.unwrap_or(Err(ErrorCode::RequestTimedOut));
        answer(
            &shard,
            &kept,
            reply,
            made.map(|()| topic).map_err(not_available),
        );
    });
}

fn answer(
    shard: &Rc<Shard>,
    request: &RequestContext,
    reply: Reply,
    topic: Result<&'static str, Fault>,
) {
    measured::answer(shard, request, reply, async move |shard, request| {
        let body: FindCoordinatorRequest<'_> = request.decode(shard)?;
        let keys: Vec<&str> = body.coordinator_keys.iter().map(AsRef::as_ref).collect();
        let locate = |key: &str| coordinator(shard, &request.connection, topic?, key);
        Ok(request.encode(&response(request.version, &body.key, &keys, locate)))
    });
}

fn coordinator(
    shard: &Shard,
    client: &Connection,
    topic: &str,
    key: &str,
) -> Result<Broker, Fault> {
    let catalog = shard.catalog();
    let leader = catalog.topic(topic).and_then(|topic| {
        let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
        let index = partition_for(key, count);
        let leader = route::leader(shard, topic, index);
        if leader.is_none() {
            close_if_cut_off(shard, client, topic.partition(index)?);
        }
        leader
    });
    leader
        .and_then(|leader| broker(shard, client, leader.node))
        .ok_or((
            ErrorCode::CoordinatorNotAvailable,
            "The coordinator's partition has no leader; retry later.",
        ))
}

/// Ends the connection after the response if this node has long been unable to see a coordinator
/// that the others may have. The client would otherwise keep asking here.
fn close_if_cut_off(shard: &Shard, client: &Connection, assignment: &PartitionAssignment) {
    let witnesses: Vec<i32> = shard.catalog().witnesses().collect();
    let view = PartitionView::new(assignment, route::Leadership::UNKNOWN, &live_nodes(shard))
        .without(&witnesses);
    let has_controller = controller::leader(shard).is_some();
    let partial_view = &shard.service::<KafkaService>().partial_view;
    if may_be_cut_off(view.replicas.len(), view.offline.len(), has_controller)
        && partial_view.handle_response(shard.clock().now())
    {
        client.stop_reading();
    }
}

/// The topic whose leaders coordinate keys of a type.
fn state_topic(key_type: i8) -> Result<&'static str, Fault> {
    match key_type {
        GROUP => Ok(OFFSETS_TOPIC),
        TRANSACTION => Ok(TRANSACTIONS_TOPIC),
        _ => Err((
            ErrorCode::InvalidRequest,
            "Only groups and transactions have coordinators on this broker.",
        )),
    }
}

/// Clients ask again; the topic may be made by then.
fn not_available(_reason: ErrorCode) -> Fault {
    (
        ErrorCode::CoordinatorNotAvailable,
        "Failed to create the coordinator's topic; retry later.",
    )
}

/// Versions below 4 ask for `key`, later ones for `keys`.
fn response<'a>(
    version: i16,
    key: &'a str,
    keys: &[&'a str],
    locate: impl Fn(&str) -> Result<Broker, Fault>,
) -> FindCoordinatorResponse<'a> {
    let find = |key: &'a str| match locate(key) {
        Ok(broker) => Coordinator {
            key: key.into(),
            node_id: broker.node_id,
            host: broker.host.into(),
            port: broker.port,
            error_code: ErrorCode::None,
            error_message: None,
        },
        Err((error_code, message)) => Coordinator {
            key: key.into(),
            node_id: -1,
            host: "".into(),
            port: -1,
            error_code,
            error_message: Some(message.into()),
        },
    };
    if version < 4 {
        let found = find(key);
        return FindCoordinatorResponse {
            error_code: found.error_code,
            error_message: found.error_message,
            node_id: found.node_id,
            host: found.host,
            port: found.port,
            ..FindCoordinatorResponse::default()
        };
    }
    FindCoordinatorResponse {
        coordinators: keys.iter().copied().map(find).collect(),
        ..FindCoordinatorResponse::default()
    }
}

#[cfg(test)]
mod tests {
    use kafka_lite::error_code::ErrorCode;

    use super::{Broker, response, state_topic};

    fn own() -> Broker {
        Broker {
            node_id: 3,
            host: "gateway".to_owned(),
            port: 9092,
            rack: None,
        }
    }

    #[test]
    fn version_3_has_one_answer_and_version_4_one_per_key() {
        let locate = |key: &str| {
            Ok(Broker {
                node_id: if key == "a" { 3 } else { 4 },
                ..own()
            })
        };
        let one = response(3, "a", &[], locate);
        assert_eq!(
            (one.node_id, one.host.as_ref(), one.port),
            (3, "gateway", 9092)
        );
        assert!(one.coordinators.is_empty());
        let many = response(4, "", &["a", "b"], locate);
        let found: Vec<_> = many
            .coordinators
            .iter()
            .map(|one| (one.key.as_ref(), one.node_id))
            .collect();
        assert_eq!(found, [("a", 3), ("b", 4)]);
    }

    #[test]
    fn share_groups_have_no_coordinator() {
        let refuse = |_: &str| Err(state_topic(2).unwrap_err());
        let code = |key_type| state_topic(key_type).err().map(|(code, _)| code);
        assert_eq!(code(0), None);
        assert_eq!(code(1), None);
        assert_eq!(code(2), Some(ErrorCode::InvalidRequest));
        assert_eq!(code(-7), Some(ErrorCode::InvalidRequest));
        let refused = response(4, "", &["a"], refuse);
        assert_eq!(refused.coordinators[0].node_id, -1);
        assert!(refused.coordinators[0].error_message.is_some());
        let refused = response(0, "a", &[], refuse);
        assert_eq!((refused.node_id, refused.port), (-1, -1));
        assert_eq!(refused.error_code, ErrorCode::InvalidRequest);
    }
}
