//! `POST /mirrors/NAME/replay/TOPIC?offset=N|timestamp=MS[&partition=N][&dry_run=true]`

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use admin_api::mirrors::{CorrectedTime, Replayed, ReplayedPartition};
use axum::extract::{Path, State};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use daemon_mirror::replay::{self, Queued, Replay, ReplayStart};
use daemon_mirror::selection::select;
use daemon_node::shard::Shard;
use serde_json::json;

use super::Admin;
use super::mirrors::{Refusal, axum_json, check_known, failed};

const USAGE: &str = "expected offset=N|lost or timestamp=MS, and optionally partition=N and \
                     dry_run=true, each once and not negative\n";

#[derive(Clone, Copy)]
pub(super) struct Parameters {
    pub(super) from: ReplayStart,
    pub(super) partition: Option<i32>,
    pub(super) is_dry_run: bool,
}

impl Parameters {
    pub(super) fn parse(query: &str) -> Option<Self> {
        let (mut from, mut partition, mut dry_run) = (None, None, None);
        for pair in query.split('&') {
            let (name, value) = pair.split_once('=')?;
            let number = value.parse::<i64>().ok().filter(|number| *number >= 0);
            let is_repeated = match name {
                "offset" if value == "lost" => from.replace(ReplayStart::LOST).is_some(),
                "offset" => from.replace(ReplayStart::Offset(number?)).is_some(),
                "timestamp" => from.replace(ReplayStart::Timestamp(number?)).is_some(),
                "partition" => partition.replace(i32::try_from(number?).ok()?).is_some(),
                "dry_run" => dry_run.replace(value.parse().ok()?).is_some(),
                _ => return None,
            };
            if is_repeated {
                return None;
            }
        }
        Some(Self {
            from: from?,
            partition,
            is_dry_run: dry_run == Some(true),
        })
    }
}

/// `GET /time`, from which the commands count a relative time such as `-2h`.
pub(super) async fn corrected_time(State(admin): State<Arc<Admin>>) -> Response {
    let asked = admin.control.ask(0, |shard| shard.corrected_now_ms());
    match asked.await {
        Ok(now_ms) => axum_json(&json!(CorrectedTime { now_ms })),
        Err(no_answer) => failed(&no_answer),
    }
}

/// Sends the records of a topic again.
pub(super) async fn replay(
    State(admin): State<Arc<Admin>>,
    Path((name, topic)): Path<(String, String)>,
    uri: Uri,
) -> Response {
    let Some(parameters) = uri.query().and_then(Parameters::parse) else {
        return (StatusCode::BAD_REQUEST, USAGE).into_response();
    };
    let queued = admin.control.ask_async(0, move |shard| async move {
        let requests = plan(&shard, &name, &topic, parameters)?;
        let partitions = summarise(replay::queue(&shard, requests).await)?;
        Ok::<_, Refusal>(json!(Replayed {
            name,
            topic,
            partitions
        }))
    });
    match queued.await {
        Err(no_answer) => failed(&no_answer),
        Ok(Err(refusal)) => refusal.into_response(),
        Ok(Ok(body)) => axum_json(&body),
    }
}

fn plan(
    shard: &Rc<Shard>,
    mirror: &str,
    name: &str,
    parameters: Parameters,
) -> Result<Vec<Replay>, Refusal> {
    check_known(shard, mirror)?;
    let catalog = shard.catalog();
    let missing = |what: String| (StatusCode::NOT_FOUND, format!("there is no {what}\n"));
    let topic = (catalog.topic(name)).ok_or_else(|| missing(format!("topic {name}")))?;
    let settings = shard.settings();
    let mut mirrors = settings.mirrors.iter();
    if !mirrors.any(|one| one.name == mirror && select(shard, one, name).priority().is_some()) {
        let line = format!("mirror {mirror} does not forward topic {name}\n");
        return Err((StatusCode::CONFLICT, line));
    }
    if let Some(index) = (parameters.partition).filter(|one| topic.partition(*one).is_none()) {
        return Err(missing(format!("partition {index} of topic {name}")));
    }
    let request = |partition| Replay {
        mirror: mirror.to_owned(),
        topic_id: topic.topic_id,
        partition,
        from: parameters.from,
        is_dry_run: parameters.is_dry_run,
    };
    let all = (0..).take(topic.partitions.len());
    let wanted = all.filter(|index| parameters.partition.is_none_or(|only| only == *index));
    Ok(wanted.map(request).collect())
}

/// One object for each partition, or the partitions that failed.
fn summarise(
    outcomes: Vec<(i32, Result<Queued, String>)>,
) -> Result<Vec<ReplayedPartition>, Refusal> {
    let mut rows = Vec::new();
    let mut failures: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (partition, outcome) in outcomes {
        match outcome {
            Ok(queued) => rows.push(ReplayedPartition {
                partition,
                log_start_offset: queued.log_start_offset,
                first_offset: queued.first_offset,
                end_offset: queued.end_offset,
                records: queued.record_count(),
                bytes: queued.bytes,
            }),
            Err(reason) => failures
                .entry(reason)
                .or_default()
                .push(partition.to_string()),
        }
    }
    if failures.is_empty() {
        return Ok(rows);
    }
    let mut parts = Vec::new();
    for (reason, partitions) in failures {
        parts.push(format!(
            "failed for partition {}: {reason}",
            partitions.join(", ")
        ));
    }
    if !rows.is_empty() {
        parts.push(format!(
            "{} other partitions succeeded, so repeat it with --partition (partition=N)",
            rows.len()
        ));
    }
    let line = parts.join("; ") + "\n";
    Err((StatusCode::SERVICE_UNAVAILABLE, line))
}
