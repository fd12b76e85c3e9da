//! What the buttons of the page do. The response is one sentence in plain text.
//!
//! The URL names the mirror, transform, client or topic, so that the audit trail has the name.

use std::rc::Rc;
use std::sync::Arc;

use admin_api::mirrors::Retried;
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{Extension, Path, State};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use daemon_node::ingest::DISCARDED_OFFSET;
use daemon_node::peers;
use daemon_node_base::append::Author;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions, RecordHeader};
use security::acl::Operation;
use web::guard::OPEN_LISTENER;
use web::limits::FORM_BYTES_MAX;
use web::query::Query;

use super::questions::Asker;
use super::{Admin, Caller, Refusal, Site, Visit, clients, health, invalid, not_found, retained};
use crate::{mirrors, transforms};

/// `POST /ui/actions/ACTION`. The guard has checked the right to alter the cluster.
pub(super) async fn handle(
    State(admin): State<Arc<Admin>>,
    Path(action): Path<String>,
    Extension(site): Extension<Arc<Site>>,
    Extension(caller): Extension<Caller>,
    uri: Uri,
    body: Body,
) -> Response {
    let mut visit = Visit::new(admin, &site, caller, &uri);
    let (status, sentence) = match run(&mut visit, &action, body).await {
        Ok(sentence) => (StatusCode::OK, sentence),
        Err(refusal) => refusal,
    };
    (status, format!("{}\n", sentence.trim_end())).into_response()
}

async fn run(visit: &mut Visit, action: &str, body: Body) -> Result<String, Refusal> {
    if visit.context.is_open {
        return Err((StatusCode::FORBIDDEN, OPEN_LISTENER.to_owned()));
    }
    let name = visit.context.query.text("name").to_owned();
    let (admin, path) = (State(Arc::clone(&visit.admin)), Path(name.clone()));
    let (response, outcome) = match action {
        "pause-mirror" => (mirrors::pause(admin, path).await, "paused"),
        "resume-mirror" => (mirrors::resume(admin, path).await, "resumed"),
        "pause-transform" => (transforms::pause(admin, path).await, "paused"),
        "resume-transform" => (transforms::resume(admin, path).await, "resumed"),
        "retry-mirror" => {
            let body = result_of(mirrors::retry(admin, path, Uri::default()).await).await?;
            let queued: Retried = serde_json::from_slice(&body).map_err(unknown_result)?;
            let count: i64 = queued.topics.iter().map(|topic| topic.records).sum();
            return Ok(format!("Dead letters queued for {name}: {count}."));
        }
        "disconnect-client" => {
            return Ok(match clients::disconnect(visit, &name).await? {
                true => format!("{name} is disconnected. It may connect again."),
                false => format!("{name} is not connected."),
            });
        }
        "delete-retained" => {
            retained::delete(visit, &name).await?;
            return Ok(format!("The retained message of {name} is deleted."));
        }
        "produce" => return produce(visit, body).await,
        "doctor" => {
            health::run_doctor(&visit.admin).await;
            return Ok("The checks have started.".to_owned());
        }
        _ => return Err(not_found("action", action)),
    };
    result_of(response)
        .await
        .map(|_| format!("{name} is {outcome}."))
}

fn unknown_result(error: impl std::fmt::Display) -> Refusal {
    let message = format!("The result is unknown, because the response is invalid: {error}.");
    (StatusCode::INTERNAL_SERVER_ERROR, message)
}

/// The body of another admin route, or its refusal.
async fn result_of(response: Response) -> Result<Bytes, Refusal> {
    let status = response.status();
    let body = to_bytes(response.into_body(), usize::MAX)
        .await
        .map_err(unknown_result)?;
    match status.is_success() {
        true => Ok(body),
        false => Err((status, String::from_utf8_lossy(&body).into_owned())),
    }
}

async fn produce(visit: &mut Visit, body: Body) -> Result<String, Refusal> {
    let topic = visit.topic(Operation::Write)?;
    let body = to_bytes(body, FORM_BYTES_MAX).await.map_err(|error| {
        invalid(format!(
            "The form, which may have {FORM_BYTES_MAX} bytes, was not read: {error}."
        ))
    })?;
    let form = Query::parse(&body);
    let partition: i32 = form.number("partition").map_err(invalid)?.unwrap_or(0);
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let (key, value) = (
        form.get("key").map(str::as_bytes),
        form.text("value").as_bytes(),
    );
    // The page of a sensor lists the records that have its topic in this header.
    let sensor = visit.context.query.get("mqtt").map(|name| RecordHeader {
        key: b"mqtt.topic",
        value: Some(name.as_bytes()),
    });
    let built = builder.append(visit.context.now_ms, key, Some(value), sensor.as_slice());
    let batch = built
        .and_then(|()| builder.finish())
        .map_err(|error| invalid(error.to_string()))?;
    let appended = visit
        .gather(move |asker| append(asker, topic, partition, batch))
        .await;
    let unknown = "The record is not acknowledged yet, and may still be stored.";
    appended.map_err(|(status, _)| (status, unknown.to_owned()))?
}

/// Like a producer's record, it passes the transforms on ingest.
async fn append(
    asker: Rc<Asker>,
    name: String,
    partition: i32,
    batch: Vec<u8>,
) -> Result<String, Refusal> {
    let catalog = asker.shard.catalog();
    let topic = catalog
        .topic(&name)
        .ok_or_else(|| not_found("topic", &name))?;
    if topic.is_internal() {
        return Err(invalid(format!("Only the broker writes to {name}.")));
    }
    topic
        .partition(partition)
        .ok_or_else(|| not_found("partition", &format!("{name}-{partition}")))?;
    match peers::append_to_leader(
        &asker.shard,
        topic,
        partition,
        Author::Producer,
        batch,
        storage_journal::flush::Urgency::Prompt,
    )
    .await
    {
        Ok(appended) if appended.base_offset == DISCARDED_OFFSET => {
            Ok("The record was accepted, and discarded on ingest.".to_owned())
        }
        Ok(appended) => Ok(format!(
            "Stored in partition {partition} at offset {}.",
            appended.base_offset
        )),
        Err(fault) => {
            let outcome = if fault.is_unknown {
                "may not be stored"
            } else {
                "was refused"
            };
            let reason = fault
                .message
                .as_deref()
                .unwrap_or_else(|| fault.error.name());
            Err((
                StatusCode::CONFLICT,
                format!("The record {outcome}: {reason}."),
            ))
        }
    }
}
