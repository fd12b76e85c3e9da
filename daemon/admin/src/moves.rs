//! Drain, remove, rebalance and transfer over admin HTTP.
//!
//! POST starts an operation, and GET on the same path says how much of it remains.

use std::rc::Rc;
use std::sync::Arc;

use admin_api::moves::Progress;
use axum::Router;
use axum::extract::{Path, State};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, get, on};
use cluster::control::Operation;
use daemon_node::controller::{self, OperationError};
use daemon_node::shard::Shard;
use daemon_node::{peers, route};
use daemon_runtime::task;
use kafka_lite::catalog::{Availability, Topic};
use serde_json::{Value, json};

use super::Admin;
use super::mirrors::{axum_json, failed};

/// Moves that `/cluster/moves` lists; it counts all.
const LISTED_MOVES_MAX: usize = 1_000;

/// The routes of this module.
pub(super) fn routes() -> Router<Arc<Admin>> {
    let both = MethodFilter::GET.or(MethodFilter::POST);
    Router::new()
        .route("/cluster/moves", get(list))
        .route("/cluster/rebalance", on(both, rebalance))
        .route("/cluster/nodes/{id}/drain", on(both, drain))
        .route("/cluster/nodes/{id}/undrain", on(both, undrain))
        .route("/cluster/nodes/{id}/remove", on(both, remove))
        .route("/cluster/nodes/{id}/lead/{topic}", on(both, lead_topic))
        .route(
            "/cluster/nodes/{id}/lead/{topic}/{partition}",
            on(both, lead_partition),
        )
}

async fn rebalance(State(admin): State<Arc<Admin>>, method: Method) -> Response {
    handle(&admin, method, Operation::Rebalance).await
}

async fn drain(State(admin): State<Arc<Admin>>, method: Method, Path(id): Path<i32>) -> Response {
    handle(&admin, method, Operation::Drain(id)).await
}

async fn undrain(State(admin): State<Arc<Admin>>, method: Method, Path(id): Path<i32>) -> Response {
    handle(&admin, method, Operation::Undrain(id)).await
}

async fn remove(State(admin): State<Arc<Admin>>, method: Method, Path(id): Path<i32>) -> Response {
    handle(&admin, method, Operation::Remove(id)).await
}

async fn lead_topic(
    State(admin): State<Arc<Admin>>,
    method: Method,
    Path((to, topic)): Path<(i32, String)>,
) -> Response {
    let operation = Operation::Transfer {
        topic,
        partition: None,
        to,
    };
    handle(&admin, method, operation).await
}

async fn lead_partition(
    State(admin): State<Arc<Admin>>,
    method: Method,
    Path((to, topic, partition)): Path<(i32, String, i32)>,
) -> Response {
    let operation = Operation::Transfer {
        topic,
        partition: Some(partition),
        to,
    };
    handle(&admin, method, operation).await
}

async fn handle(admin: &Admin, method: Method, operation: Operation) -> Response {
    on_first_shard(admin, async move |shard: Rc<Shard>| {
        if method == Method::POST {
            let staying = controller::operate(&shard, operation.clone())
                .await?
                .staying;
            return Ok(json!({"remaining": remaining(&shard, &operation), "staying": staying}));
        }
        let progress = controller::copy_progress(&shard).await;
        let catalog = shard.catalog();
        let nodes = catalog.staying_nodes();
        let down: Vec<i32> = nodes.filter(|node| !peers::is_up(&shard, *node)).collect();
        Ok(json!(Progress {
            remaining: remaining(&shard, &operation) as u64,
            copied_bytes: progress.copied_bytes,
            total_bytes: progress.total_bytes,
            nodes_down: down,
        }))
    })
    .await
}

/// The partitions that an operation still waits for; at least 1 until it is complete.
fn remaining(shard: &Shard, operation: &Operation) -> usize {
    let catalog = shard.catalog();
    let is_pending = |topic: &Topic, index: i32| {
        let (moving, leader) = (topic.moving(index), route::leader(shard, topic, index));
        match operation {
            Operation::Undrain(_) | Operation::Rebalance => moving.is_some(),
            Operation::Drain(node) | Operation::Remove(node) => {
                let is_active = |id: i32| catalog.availability(id) == Availability::Active;
                let mut leaving = moving.into_iter().flat_map(|one| &one.leaving);
                let is_held = topic.holders(index).any(|one| one.node_id == *node);
                leaving.any(|one| one.node_id == *node)
                    || is_held
                        && topic.holders(index).any(|one| is_active(one.node_id))
                        && leader.is_none_or(|leader| leader.node == *node)
            }
            Operation::Transfer {
                topic: name,
                partition,
                to,
            } => {
                *topic.name == **name
                    && partition.is_none_or(|wanted| wanted == index)
                    && (moving.is_some() || leader.is_none_or(|leader| leader.node != *to))
            }
        }
    };
    let pending = catalog.topics().map(|topic| {
        let indexes = (0..).take(topic.partitions.len());
        indexes.filter(|index| is_pending(topic, *index)).count()
    });
    let is_listed =
        matches!(operation, Operation::Remove(node) if catalog.nodes().contains_key(node));
    pending.sum::<usize>().max(usize::from(is_listed))
}

/// `GET /cluster/moves`
async fn list(State(admin): State<Arc<Admin>>) -> Response {
    on_first_shard(&admin, async |shard: Rc<Shard>| {
        let progress = controller::copy_progress(&shard).await;
        let catalog = shard.catalog();
        let moves = catalog.topics_by_name().into_iter().flat_map(|topic| {
            topic.moves().map(move |(index, moving)| {
                let from: Vec<i32> = moving.from.iter().map(|one| one.node_id).collect();
                let to = topic.partition(index).map(|target| target.node_ids());
                json!({"topic": &*topic.name, "partition": index, "from": from, "to": to})
            })
        });
        let moves: Vec<Value> = moves.take(LISTED_MOVES_MAX).collect();
        Ok(json!({
            "moving": catalog.moves_count(),
            "copied_bytes": progress.copied_bytes,
            "total_bytes": progress.total_bytes,
            "moves": moves,
        }))
    })
    .await
}

async fn on_first_shard(
    admin: &Admin,
    task: impl AsyncFnOnce(Rc<Shard>) -> Result<Value, OperationError> + Send + 'static,
) -> Response {
    let result = admin.control.call(0, |shard, answer| {
        let shard = Rc::clone(shard);
        task::spawn(async move {
            // The client may have left.
            drop(answer.send(task(shard).await));
        });
    });
    result.await.map_or_else(|error| failed(&error), respond)
}

fn respond(result: Result<Value, OperationError>) -> Response {
    let (status, reason) = match result {
        Ok(value) => return axum_json(&value),
        Err(OperationError::Refused(reason)) => {
            (StatusCode::CONFLICT, format!("refused: {reason}"))
        }
        Err(OperationError::Unavailable(code)) => {
            let reason = controller::explain(code).unwrap_or_else(|| code.name());
            (StatusCode::SERVICE_UNAVAILABLE, reason.to_owned())
        }
    };
    (status, reason + "\n").into_response()
}
