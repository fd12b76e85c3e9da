//! `GET /tier`, `/tier/claim` and `/tier/flush`.
//!
//! A POST starts a command. While that runs the status is 202, and a GET waits for it again.

use std::sync::Arc;

use axum::extract::State;
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use daemon_tier::JobResult;
use serde_json::{Value, json};

use super::Admin;
use crate::mirrors::axum_json;

/// This node's view of the tier, with the partitions that it leads.
pub(super) async fn status(State(admin): State<Arc<Admin>>) -> Response {
    let status = admin
        .control
        .ask_async(0, |shard| async move { daemon_tier::status(&shard).await });
    match status.await {
        Ok(status) => axum_json(&json!(status)),
        Err(no_answer) => unavailable(no_answer),
    }
}

/// Takes the site over from whoever has claimed it, or with `?site=NAME` continues under that name.
pub(super) async fn claim(State(admin): State<Arc<Admin>>, method: Method, uri: Uri) -> Response {
    let site = match uri.query().map(|query| query.strip_prefix("site=")) {
        Some(None) => return (StatusCode::BAD_REQUEST, "expected site=NAME\n").into_response(),
        site => site.flatten().map(str::to_owned),
    };
    let claimed = admin.control.ask_async(0, move |shard| {
        daemon_tier::claim(shard, method == Method::POST, site)
    });
    claimed
        .await
        .map_or_else(unavailable, |result| respond(result, |done| json!(done)))
}

/// Uploads all that is committed in the cluster, and the state.
pub(super) async fn flush(State(admin): State<Arc<Admin>>, method: Method) -> Response {
    let flushed = admin.control.ask_async(0, move |shard| {
        daemon_tier::flush(shard, method == Method::POST)
    });
    flushed
        .await
        .map_or_else(unavailable, |result| respond(result, |done| json!(done)))
}

fn respond<T>(result: JobResult<T>, to_json: fn(T) -> Value) -> Response {
    match result {
        Some(Ok(done)) => axum_json(&to_json(done)),
        Some(Err(reason)) => unavailable(reason),
        None => (
            StatusCode::ACCEPTED,
            axum_json(&json!({ "is_running": true })),
        )
            .into_response(),
    }
}

fn unavailable(reason: impl std::fmt::Display) -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")).into_response()
}
