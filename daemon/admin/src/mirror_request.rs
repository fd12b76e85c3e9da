//! `POST /mirrors/NAME/request/TOPIC?from=MS&to=MS[&key=KEY][&dry_run=true][&force=true]`
//!
//! It copies a past interval of a topic into `TOPIC.requested`, which the mirror forwards.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use admin_api::mirror_request::{Requested, RequestedPartition, Stage, UNFORCED_BYTES_MAX};
use axum::body::Bytes;
use axum::extract::{Extension, Path, State};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use daemon_mirror::selection::{TopicSelection, select};
use daemon_node::shard::Shard;
use daemon_site::ledger::Ticket;
use daemon_transform::request::{PartitionRequest, RequestError, Scanned};
use kafka_lite::catalog::{Topic, is_internal};
use mirror_policy::topic_names::{DEAD_LETTER_SUFFIX, REQUESTED_SUFFIX};
use security::access::Resource;
use security::acl::Operation;
use serde_json::json;
use storage_segments::disk::Clock;
use transform::request::Selection;

use super::Admin;
use super::access::Caller;
use super::limits::REQUEST_STEP_TIME;
use super::mirrors::{Refusal, axum_json, check_known, failed};

const USAGE: &str = "expected from=MS and a later to=MS, and optionally key=KEY, dry_run=true and \
                     force=true, each once\n";

/// An older node would forward the copies without the redactions of their topic.
const PROTOCOL_VERSION: u16 = 4;

#[derive(Clone)]
struct Request {
    mirror: String,
    topic: String,
    selection: Selection,
    is_dry_run: bool,
    is_forced: bool,
}

/// Does the next part of a request. An order has no client that would continue it, and no time
/// limit, so it does all.
pub(super) async fn request(
    State(admin): State<Arc<Admin>>,
    Extension(caller): Extension<Caller>,
    order: Option<Extension<Ticket>>,
    Path((mirror, topic)): Path<(String, String)>,
    uri: Uri,
    body: Bytes,
) -> Response {
    let Some(request) = Request::parse(mirror, topic, uri.query().unwrap_or_default()) else {
        return (StatusCode::BAD_REQUEST, USAGE).into_response();
    };
    if let Err(denial) = request.authorize(&caller) {
        return denial.into_response();
    }
    let state = (!body.is_empty()).then(|| serde_json::from_slice(&body));
    let Ok(mut state) = state.transpose() else {
        let line = "the body must be empty, or the previous response\n";
        return (StatusCode::BAD_REQUEST, line).into_response();
    };
    loop {
        let request = request.clone();
        let step = move |shard| async move { Box::pin(request.step(&shard, state)).await };
        match admin.control.run(0, step).await {
            Err(no_answer) => return failed(&no_answer),
            Ok(Err(refusal)) => return refusal.into_response(),
            Ok(Ok(next)) if order.is_some() && next.stage != Stage::Done => state = Some(next),
            Ok(Ok(next)) => return axum_json(&json!(next)),
        }
    }
}

impl Request {
    fn parse(mirror: String, topic: String, query: &str) -> Option<Self> {
        let (mut from_ms, mut to_ms, mut key) = (None, None, None);
        let (mut dry_run, mut force) = (None, None);
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            let is_repeated = match &*name {
                "from" => from_ms.replace(value.parse::<i64>().ok()?).is_some(),
                "to" => to_ms.replace(value.parse::<i64>().ok()?).is_some(),
                "key" => key.replace(value.into_owned()).is_some(),
                "dry_run" => dry_run.replace(value.parse().ok()?).is_some(),
                "force" => force.replace(value.parse().ok()?).is_some(),
                _ => return None,
            };
            if is_repeated {
                return None;
            }
        }
        let selection = Selection {
            times_ms: Some(from_ms?..to_ms?).filter(|times| !times.is_empty())?,
            key,
            selects_key: mqtt_wire::filter::selects_key,
        };
        Some(Self {
            mirror,
            topic,
            selection,
            is_dry_run: dry_run == Some(true),
            is_forced: force == Some(true),
        })
    }

    fn target(&self) -> String {
        format!("{}{REQUESTED_SUFFIX}", self.topic)
    }

    fn authorize(&self, caller: &Caller) -> Result<(), Refusal> {
        caller.require(Operation::Read, Resource::topic(&self.topic))?;
        caller.require(Operation::Write, Resource::topic(&self.target()))
    }

    /// Returns the topic, if its records may be copied.
    fn check(&self, shard: &Shard) -> Result<Arc<Topic>, Refusal> {
        let (mirror, name, target) = (&self.mirror, &self.topic, self.target());
        check_known(shard, mirror)?;
        let topic = shard.catalog().topic(name).cloned();
        let topic =
            topic.ok_or_else(|| (StatusCode::NOT_FOUND, format!("there is no topic {name}\n")))?;
        let refuse = |reason: String| Err((StatusCode::CONFLICT, reason + "\n"));
        let is_copy = name.ends_with(DEAD_LETTER_SUFFIX) || name.ends_with(REQUESTED_SUFFIX);
        if is_internal(name) || is_copy {
            return refuse(format!(
                "topic {name} cannot be requested: it is internal, or holds dead letters or \
                 requested records"
            ));
        }
        let settings = shard.settings();
        for config in settings.mirrors.iter().filter(|it| it.name == *mirror) {
            if let TopicSelection::LeftOut(kind) = select(shard, config, name) {
                return refuse(format!(
                    "mirror {mirror} leaves out topic {name} ({})",
                    kind.description()
                ));
            }
            if config.priority_of(&target).is_none() {
                let remedy = match config.keeps_local(&target) {
                    true => "its local.topics must not match that name",
                    false => "add that name to its `topics`",
                };
                return refuse(format!(
                    "mirror {mirror} does not forward topic {target}; {remedy}"
                ));
            }
        }
        if !shard.all_members_support(PROTOCOL_VERSION) {
            return refuse("a node runs release 0.8; upgrade all nodes first".to_owned());
        }
        Ok(topic)
    }

    /// Works for about [`REQUEST_STEP_TIME`].
    async fn step(
        &self,
        shard: &Rc<Shard>,
        state: Option<Requested>,
    ) -> Result<Requested, Refusal> {
        let deadline = shard.clock().now() + REQUEST_STEP_TIME;
        let topic = self.check(shard)?;
        let mut state = match state {
            Some(state) => state,
            None => self.begin(shard, &topic).await?,
        };
        while state.stage != Stage::Done && shard.clock().now() < deadline {
            let is_copying = state.stage == Stage::Copying;
            match state.next_partition() {
                Some(row) => {
                    let request = self.of_partition(shard, &topic, row.partition);
                    let advanced = self.advance(&request, row, is_copying, deadline).await;
                    advanced.map_err(|error| self.refusal(request.partition, &error))?;
                }
                None => state.begin_next_stage(self.is_dry_run),
            }
            if state.bytes() > UNFORCED_BYTES_MAX && !self.is_dry_run && !self.is_forced {
                let line = format!(
                    "nothing is copied, because the records take more than {} MiB; --dry-run \
                     gives their size, and --force (force=true) copies them\n",
                    UNFORCED_BYTES_MAX >> 20
                );
                return Err((StatusCode::CONFLICT, line));
            }
        }
        Ok(state)
    }

    async fn begin(&self, shard: &Rc<Shard>, topic: &Topic) -> Result<Requested, Refusal> {
        let mut partitions = Vec::new();
        for partition in (0..).take(topic.partitions.len()) {
            let located = self.of_partition(shard, topic, partition).locate().await;
            let (remaining, may_lack_start) =
                located.map_err(|error| self.refusal(partition, &error))?;
            partitions.push(RequestedPartition {
                partition,
                may_lack_start,
                remaining,
                ..RequestedPartition::default()
            });
        }
        Ok(Requested {
            target: self.target(),
            stage: Stage::Measuring,
            partitions,
        })
    }

    async fn advance(
        &self,
        request: &PartitionRequest<'_>,
        row: &mut RequestedPartition,
        is_copying: bool,
        deadline: Duration,
    ) -> Result<(), RequestError> {
        let target = (is_copying && !self.is_dry_run).then(|| self.target());
        let scanned = request.scan(row.remaining.clone(), target.as_deref(), deadline);
        let Scanned {
            found,
            copied_records,
            next_offset,
        } = scanned.await?;
        row.remaining.start = next_offset;
        row.may_lack_start &= !found.has_earlier_record;
        if is_copying {
            row.add_copied(found.records, copied_records);
        } else if let Some(offsets) = found.offsets {
            row.add_measured(offsets, found.records, found.bytes);
        }
        Ok(())
    }

    const fn of_partition<'a>(
        &'a self,
        shard: &'a Rc<Shard>,
        topic: &'a Topic,
        partition: i32,
    ) -> PartitionRequest<'a> {
        PartitionRequest {
            shard,
            topic,
            partition,
            selection: &self.selection,
        }
    }

    fn refusal(&self, partition: i32, error: &RequestError) -> Refusal {
        let status = match error {
            RequestError::Refused(..) => StatusCode::CONFLICT,
            RequestError::Unavailable(_) | RequestError::Corrupt(..) => {
                StatusCode::SERVICE_UNAVAILABLE
            }
        };
        let line = format!(
            "the request for {}-{partition} failed: {error}; repeating it with the same times \
             copies nothing twice\n",
            self.topic
        );
        (status, line)
    }
}
