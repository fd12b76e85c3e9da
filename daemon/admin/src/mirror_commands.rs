//! `GET /mirrors/NAME/commands`, and `POST /mirrors/NAME/commands/deliver` or `discard`.

use std::sync::Arc;

use admin_api::mirrors::{Decision, HeldCommands};
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use daemon_mirror::commands::held;
use serde_json::json;

use super::Admin;
use super::mirrors::{Refusal, axum_json, check_known, failed};

pub(super) async fn list(State(admin): State<Arc<Admin>>, Path(name): Path<String>) -> Response {
    respond(&admin, name, None).await
}

pub(super) async fn decide(
    State(admin): State<Arc<Admin>>,
    Path((name, decision)): Path<(String, Decision)>,
) -> Response {
    respond(&admin, name, Some(decision)).await
}

async fn respond(admin: &Admin, name: String, decision: Option<Decision>) -> Response {
    let decided = admin.control.ask_async(0, move |shard| async move {
        let unavailable = |reason| (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n"));
        let partitions = held::decide(&shard, &name, decision)
            .await
            .map_err(unavailable)?;
        // Held commands outlast their mirror.
        if partitions.is_empty() {
            check_known(&shard, &name)?;
        }
        Ok::<_, Refusal>(HeldCommands { name, partitions })
    });
    match decided.await {
        Ok(Ok(commands)) => axum_json(&json!(commands)),
        Ok(Err(refusal)) => refusal.into_response(),
        Err(no_answer) => failed(&no_answer),
    }
}
