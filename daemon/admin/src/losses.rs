//! `GET /losses`

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde_json::json;

use super::Admin;
use crate::mirrors::axum_json;

/// The loss list of the whole site.
pub(super) async fn list(State(admin): State<Arc<Admin>>) -> Response {
    match admin
        .control
        .ask(0, |shard| daemon_node::losses::report(shard))
        .await
    {
        Ok(report) => axum_json(&json!(report)),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")).into_response(),
    }
}
