//! `GET /readers` and `POST /readers/KIND/NAME/forget[?topic=TOPIC]`

use std::sync::Arc;

use admin_api::readers::{self as api, Forgotten, ForgottenTopic, Readers};
use axum::extract::{Path, State};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use daemon_node::readers::{self, ForgetError};
use serde_json::json;
use storage_policy::readers::{Reader, ReaderKind, Summary};

use super::Admin;
use super::mirrors::{axum_json, failed};

/// The readers of all nodes.
pub(super) async fn list(State(admin): State<Arc<Admin>>) -> Response {
    let report = |shard| async move { readers::of_cluster(&shard).await };
    match admin.control.ask_async(0, report).await {
        Ok(report) => axum_json(&json!(Readers {
            readers: report.readers.iter().map(describe).collect(),
            unloaded: report
                .unloaded
                .iter()
                .map(|kind| kind.name().to_owned())
                .collect(),
            nodes_missing: report.nodes_missing,
        })),
        Err(no_answer) => failed(&no_answer),
    }
}

fn describe(summary: &Summary) -> api::Reader {
    api::Reader {
        kind: summary.reader.kind.name().to_owned(),
        name: summary.reader.name.to_string(),
        partitions: summary.partitions,
        lag_records: summary.lag.records,
        lag_bytes: summary.lag.bytes,
        oldest_age_seconds: summary.lag.age_seconds,
        orphaned_topics: summary.orphaned_topics.iter().cloned().collect(),
        orphaned_records: summary.orphaned_records,
    }
}

/// Ends the holds of a reader whose settings are gone.
pub(super) async fn forget(
    State(admin): State<Arc<Admin>>,
    Path((kind, name)): Path<(ReaderKind, String)>,
    uri: Uri,
) -> Response {
    let topic = match uri.query().map(|query| query.strip_prefix("topic=")) {
        None => None,
        Some(Some(topic)) if !topic.is_empty() && !topic.contains('&') => Some(topic.to_owned()),
        Some(_) => {
            return (
                StatusCode::BAD_REQUEST,
                "the only parameter is topic=TOPIC\n",
            )
                .into_response();
        }
    };
    let reader = Reader::new(kind, &name);
    let forget = |shard| async move { readers::forget(&shard, &reader, topic).await };
    match admin.control.ask_async(0, forget).await {
        Ok(Ok(topics)) => {
            let row = |(topic, undelivered_records)| ForgottenTopic {
                topic,
                undelivered_records,
            };
            let (kind, topics) = (
                kind.name().to_owned(),
                topics.into_iter().map(row).collect(),
            );
            axum_json(&json!(Forgotten { kind, name, topics }))
        }
        Ok(Err(error)) => {
            let status = match error {
                ForgetError::NoPosition(..) => StatusCode::NOT_FOUND,
                ForgetError::Selected(..) => StatusCode::CONFLICT,
                ForgetError::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
            };
            (status, format!("{error}\n")).into_response()
        }
        Err(no_answer) => failed(&no_answer),
    }
}
