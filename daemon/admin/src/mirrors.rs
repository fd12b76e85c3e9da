//! Mirrors over admin HTTP: what they do, pausing them, and retrying dead letters.
//!
//! What it is        `GET /mirrors`, `POST /mirrors/NAME/pause`, `POST /mirrors/NAME/resume`,
//!                   `POST /mirrors/NAME/retry[/TOPIC][?force=true]`; JSON.
//! Invariants        1. a pause is durable before it is answered.

use std::rc::Rc;
use std::sync::Arc;

use admin_api::mirrors::{self as api, Paused, RetriedTopic};
use axum::extract::{Path, State};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use daemon_mirror::control;
use daemon_mirror::retry::{Queued, Retried, Retry};
use daemon_node::shard::Shard;
use daemon_node::shard::control::{Control, NoAnswer};
use kafka_lite::order::StableSort;
use mirror_policy::topic_names::DEAD_LETTER_SUFFIX;
use serde_json::{Value, json};

use super::Admin;

/// An HTTP status and a line.
pub(super) type Refusal = (StatusCode, String);

/// Everything about all mirrors, of all nodes.
pub(super) async fn status(State(admin): State<Arc<Admin>>) -> Response {
    let status = |shard| async move { control::status(&shard).await };
    match admin.control.ask_async(0, status).await {
        Ok(mirrors) => axum_json(&mirrors),
        Err(no_answer) => failed(&no_answer),
    }
}

/// Stops a mirror.
pub(super) async fn pause(admin: State<Arc<Admin>>, name: Path<String>) -> Response {
    set_paused(admin, name, true).await
}

/// Lets a mirror go on.
pub(super) async fn resume(admin: State<Arc<Admin>>, name: Path<String>) -> Response {
    set_paused(admin, name, false).await
}

/// Sends all dead letters of a mirror again.
pub(super) async fn retry(
    State(admin): State<Arc<Admin>>,
    Path(name): Path<String>,
    uri: Uri,
) -> Response {
    queue_retry(&admin.control, &name, None, &uri).await
}

/// Sends the dead letters of one topic again.
pub(super) async fn retry_topic(
    State(admin): State<Arc<Admin>>,
    Path((name, topic)): Path<(String, String)>,
    uri: Uri,
) -> Response {
    queue_retry(&admin.control, &name, Some(topic), &uri).await
}

async fn queue_retry(control: &Control, name: &str, topic: Option<String>, uri: &Uri) -> Response {
    let is_forced = match uri.query() {
        None | Some("" | "force=false") => false,
        Some("force=true") => true,
        Some(_) => {
            let line = "the only parameter is force=true or force=false\n";
            return (StatusCode::BAD_REQUEST, line).into_response();
        }
    };
    let retry = Retry {
        mirror: name.to_owned(),
        topic,
        is_forced,
    };
    let retried = control.ask_async(0, |shard| async move { retry_on(&shard, retry).await });
    let (mut topics, mut refused) = match retried.await {
        Err(no_answer) => return failed(&no_answer),
        Ok(Err(refusal)) => return refusal.into_response(),
        Ok(Ok(retried)) => (retried.queued, retried.refused),
    };
    if !refused.is_empty() {
        refused.stable_sort();
        let others: i64 = topics.iter().map(|(_, records)| records).sum();
        let line = format!(
            "dead letters of compacted topics were not queued, because they would overwrite newer \
             values of their keys: {}; use --force (?force=true) to send them anyway; queued from \
             other topics: {others}\n",
            refused.join(", ")
        );
        return (StatusCode::CONFLICT, line).into_response();
    }
    topics.stable_sort();
    let row = |(topic, records): Queued| RetriedTopic { topic, records };
    let (name, topics) = (name.to_owned(), topics.into_iter().map(row).collect());
    axum_json(&json!(api::Retried { name, topics }))
}

async fn retry_on(shard: &Rc<Shard>, retry: Retry) -> Result<Retried, Refusal> {
    check_known(shard, &retry.mirror)?;
    if let Some(topic) = &retry.topic {
        let source = topic.strip_suffix(DEAD_LETTER_SUFFIX).unwrap_or(topic);
        let letters = format!("{source}{DEAD_LETTER_SUFFIX}");
        if shard.catalog().topic(&letters).is_none() {
            return Err((
                StatusCode::NOT_FOUND,
                format!("there is no topic {letters}\n"),
            ));
        }
    }
    let unavailable = |reason| (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n"));
    control::retry(shard, retry).await.map_err(unavailable)
}

pub(super) fn check_known(shard: &Shard, name: &str) -> Result<(), Refusal> {
    let settings = shard.settings();
    if settings.mirrors.iter().any(|one| one.name == name) {
        return Ok(());
    }
    let names = settings.mirrors.iter().map(|mirror| mirror.name.clone());
    let choices = daemon_config::hint::choices("mirrors", names);
    Err((
        StatusCode::NOT_FOUND,
        format!("there is no mirror {name}; {choices}\n"),
    ))
}

async fn set_paused(
    State(admin): State<Arc<Admin>>,
    Path(name): Path<String>,
    is_paused: bool,
) -> Response {
    let mirror = name.clone();
    let written = admin.control.ask_async(0, move |shard| async move {
        check_known(&shard, &mirror)?;
        let line = "failed to store the change\n".to_owned();
        let is_durable = control::set_paused(&shard, &mirror, is_paused).await;
        is_durable
            .then_some(())
            .ok_or((StatusCode::SERVICE_UNAVAILABLE, line))
    });
    match written.await {
        Err(no_answer) => failed(&no_answer),
        Ok(Err(refusal)) => refusal.into_response(),
        Ok(Ok(())) => axum_json(&json!(Paused {
            name,
            paused: is_paused
        })),
    }
}

pub(super) fn axum_json(value: &Value) -> Response {
    let kind = [(axum::http::header::CONTENT_TYPE, "application/json")];
    (kind, format!("{value}\n")).into_response()
}

pub(super) fn failed(no_answer: &NoAnswer) -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, format!("{no_answer}\n")).into_response()
}
