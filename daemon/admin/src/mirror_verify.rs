//! The routes behind `sluice mirror verify`.
//!
//! `GET /mirrors/NAME/verify` lists the forwarded topics. `/mirrors/NAME/verify/TOPIC/PARTITION`
//! takes a [`Request`] as its body. A run begins with a POST, so that only who may change the
//! cluster can use the link, and its many reads are GETs, which leave no audit records.

use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use daemon_config::mirror::MirrorConfig;
use daemon_mirror::selection::select;
use daemon_mirror::verify::{self, Verify};
use mirror::verify::Request;
use mirror_policy::topic_names::DEAD_LETTER_SUFFIX;
use serde_json::json;

use super::Admin;
use super::mirrors::{Refusal, axum_json, check_known, failed};

pub(super) fn routes() -> Router<Arc<Admin>> {
    Router::new()
        .route("/mirrors/{name}/verify", get(topics))
        .route(
            "/mirrors/{name}/verify/{topic}/{partition}",
            get(step).post(step),
        )
}

async fn topics(State(admin): State<Arc<Admin>>, Path(name): Path<String>) -> Response {
    let listed = admin.control.ask_async(0, move |shard| async move {
        check_known(&shard, &name)?;
        let (catalog, mut topics) = (shard.catalog(), Vec::new());
        let settings = shard.settings();
        let config = settings.mirrors.iter().find(|one| one.name == name);
        if let Some(missing) = config.and_then(MirrorConfig::missing_keys) {
            let line = format!("{}; {}\n", missing.fault, missing.advice);
            return Err((StatusCode::CONFLICT, line));
        }
        for topic in catalog.topics() {
            if config.is_some_and(|one| select(&shard, one, &topic.name).priority().is_some()) {
                let letters = catalog.topic(&format!("{}{DEAD_LETTER_SUFFIX}", topic.name));
                topics.push(json!([
                    &*topic.name,
                    topic.partitions.len(),
                    letters.is_some()
                ]));
            }
        }
        Ok::<_, Refusal>(json!(topics))
    });
    match listed.await {
        Err(no_answer) => failed(&no_answer),
        Ok(listed) => listed.map(|topics| axum_json(&topics)).into_response(),
    }
}

async fn step(
    State(admin): State<Arc<Admin>>,
    Path((mirror, topic, partition)): Path<(String, String, i32)>,
    method: Method,
    body: Bytes,
) -> Response {
    match serde_json::from_slice::<Request>(&body) {
        Err(error) => {
            return (StatusCode::BAD_REQUEST, format!("invalid step: {error}\n")).into_response();
        }
        Ok(request) if request.is_change() && method != Method::POST => {
            return (StatusCode::METHOD_NOT_ALLOWED, "this step needs POST\n").into_response();
        }
        Ok(_) => {}
    }
    let done = admin.control.ask_async(0, move |shard| async move {
        check_known(&shard, &mirror)?;
        let catalog = shard.catalog();
        let found = catalog
            .topic(&topic)
            .filter(|one| one.partition(partition).is_some());
        let line = format!("there is no partition {partition} of topic {topic}\n");
        let topic_id = found.ok_or((StatusCode::NOT_FOUND, line))?.topic_id;
        let call = Verify {
            mirror,
            topic_id,
            partition,
        };
        Ok::<_, Refusal>(verify::step(&shard, call, body).await)
    });
    match done.await {
        Err(no_answer) => failed(&no_answer),
        Ok(done) => done
            .map(|body| ([(header::CONTENT_TYPE, "application/json")], body))
            .into_response(),
    }
}
