//! `/cluster/recovery`: GET describes a recovery on this node, and POST carries it out.

use std::rc::Rc;
use std::sync::Arc;

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use node::controller::{describe_recovery, recover};

use super::Admin;

pub(super) async fn describe(State(admin): State<Arc<Admin>>) -> Response {
    respond(&admin, false).await
}

pub(super) async fn carry_out(State(admin): State<Arc<Admin>>) -> Response {
    respond(&admin, true).await
}

async fn respond(admin: &Admin, is_carried_out: bool) -> Response {
    let report = admin.control.call(0, move |shard, answer| {
        let shard = Rc::clone(shard);
        drop(monoio::spawn(async move {
            let report = match is_carried_out {
                true => recover(&shard).await,
                false => describe_recovery(&shard).await,
            };
            // A recovery goes on when its client has left.
            drop(answer.send(report));
        }));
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
