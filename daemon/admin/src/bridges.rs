//! `POST /mqtt/bridges/NAME/retry[/TOPIC]` and `POST /mqtt/bridges/NAME/replay[/TOPIC]`, the latter
//! with the parameters of a mirror's replay.

use std::collections::BTreeMap;
use std::sync::Arc;

use admin_api::bridges::Resent;
use axum::Router;
use axum::extract::{Path, State};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use daemon_bridge::{Resend, ResendError, Start};
use daemon_mirror::replay::ReplayStart;
use serde_json::json;

use super::Admin;
use super::mirror_replay::Parameters;
use super::mirrors::{axum_json, failed};

const USAGE: &str = "expected offset=N or timestamp=MS, and optionally partition=N and \
                     dry_run=true, each once and not negative; a partition or an offset above 0 \
                     needs a topic\n";

type Names = Path<BTreeMap<String, String>>;

pub(super) fn routes() -> Router<Arc<Admin>> {
    Router::new()
        .route("/mqtt/bridges/{name}/retry", post(retry))
        .route("/mqtt/bridges/{name}/retry/{topic}", post(retry))
        .route("/mqtt/bridges/{name}/replay", post(replay))
        .route("/mqtt/bridges/{name}/replay/{topic}", post(replay))
}

fn request(Path(mut names): Names) -> Resend {
    Resend {
        bridge: names.remove("name").unwrap_or_default(),
        topic: names.remove("topic"),
        partition: None,
        from: None,
        is_dry_run: false,
    }
}

async fn retry(State(admin): State<Arc<Admin>>, names: Names, uri: Uri) -> Response {
    if uri.query().is_some_and(|query| !query.is_empty()) {
        return (StatusCode::BAD_REQUEST, "a retry has no parameters\n").into_response();
    }
    submit(&admin, request(names)).await
}

async fn replay(State(admin): State<Arc<Admin>>, names: Names, uri: Uri) -> Response {
    let request = request(names);
    let parsed = uri
        .query()
        .and_then(Parameters::parse)
        .and_then(|parameters| {
            let Parameters {
                from,
                partition,
                is_dry_run,
            } = parameters;
            let from = match from {
                ReplayStart::LOST => return None,
                ReplayStart::Offset(offset) => Start::Offset(offset),
                ReplayStart::Timestamp(ms) => Start::Timestamp(ms),
            };
            let needs_topic = partition.is_some() || matches!(from, Start::Offset(1..));
            (request.topic.is_some() || !needs_topic).then_some(Resend {
                partition,
                from: Some(from),
                is_dry_run,
                ..request
            })
        });
    match parsed {
        Some(request) => submit(&admin, request).await,
        None => (StatusCode::BAD_REQUEST, USAGE).into_response(),
    }
}

async fn submit(admin: &Admin, request: Resend) -> Response {
    let name = request.bridge.clone();
    let (status, reason) = match admin
        .control
        .ask_async(0, |shard| request.submit(shard))
        .await
    {
        Err(no_answer) => return failed(&no_answer),
        Ok(Ok(partitions)) => return axum_json(&json!(Resent { name, partitions })),
        Ok(Err(ResendError::NotFound(reason))) => (StatusCode::NOT_FOUND, reason),
        Ok(Err(ResendError::Unavailable(reason))) => (StatusCode::SERVICE_UNAVAILABLE, reason),
    };
    (status, reason + "\n").into_response()
}
