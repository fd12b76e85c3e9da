//! `GET /cluster`: the members and the health of the cluster, as JSON.

use std::sync::Arc;

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use daemon_node::peers::status::report;

use super::Admin;

/// The status is 200 also for an unhealthy cluster: the body says what is wrong.
pub(super) async fn status(State(admin): State<Arc<Admin>>) -> Response {
    let report = admin.control.ask(0, |shard| report(shard)).await;
    let report = report.map_err(|no_answer| no_answer.to_string());
    match report.and_then(|one| serde_json::to_string(&one).map_err(|error| error.to_string())) {
        Ok(json) => ([(header::CONTENT_TYPE, "application/json")], json + "\n").into_response(),
        Err(line) => (StatusCode::SERVICE_UNAVAILABLE, line + "\n").into_response(),
    }
}
