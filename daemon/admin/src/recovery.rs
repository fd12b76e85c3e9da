//! `/cluster/recovery`: GET describes a recovery on this node, and POST carries it out.
//! `/cluster/nodes/{id}/abandon`: GET checks that a node can be given up, and POST does that.

use std::rc::Rc;
use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use daemon_node::controller::{describe_recovery, recover};
use daemon_runtime::task;

use super::Admin;

pub(super) async fn describe(State(admin): State<Arc<Admin>>) -> Response {
    respond(&admin, false).await
}

pub(super) async fn carry_out(State(admin): State<Arc<Admin>>) -> Response {
    respond(&admin, true).await
}

pub(super) async fn abandon(
    State(admin): State<Arc<Admin>>,
    method: Method,
    Path(id): Path<i32>,
) -> Response {
    let outcome = admin.control.call(0, move |shard, answer| {
        drop(answer.send(daemon_node::abandon_node(shard, id, method != Method::POST)));
    });
    match outcome.await {
        Ok(Ok(())) => "ok\n".into_response(),
        Ok(Err(reason)) => (StatusCode::CONFLICT, reason + "\n").into_response(),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")).into_response(),
    }
}

async fn respond(admin: &Admin, is_carried_out: bool) -> Response {
    let report = admin.control.call(0, move |shard, answer| {
        let shard = Rc::clone(shard);
        task::spawn(async move {
            let report = match is_carried_out {
                true => recover(&shard).await,
                false => describe_recovery(&shard).await,
            };
            // A recovery goes on when its client has left.
            drop(answer.send(report));
        });
    });
    match report.await {
        Ok(Ok(report)) => {
            let json = serde_json::json!(report).to_string();
            ([(header::CONTENT_TYPE, "application/json")], json + "\n").into_response()
        }
        Ok(Err(reason)) => (StatusCode::CONFLICT, reason + "\n").into_response(),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")).into_response(),
    }
}
