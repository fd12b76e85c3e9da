//! What the operator asks of the mirrors, on every shard of every node that is up.

use std::rc::Rc;

use bytes::Bytes;
use daemon_node::controller;
use daemon_node::peers::{self, Call};
use daemon_node::shard::Shard;
use kafka_lite::catalog::MIRROR_TOPIC;
use mirror_state::progress::StateRequest;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::base::limits::MIRROR_CONTROL_TIMEOUT;
use crate::base::state;
use crate::downlink::Downlinks;
use crate::forward::Forwarders;
use crate::forward::retry::{Retried, Retry};
use crate::link::connection::Host;
use crate::operator::report;

/// Asks for the reports of a node; they are the payload of the response.
#[derive(Clone, Serialize, Deserialize)]
struct Status;

impl Call for Status {
    const ID: u16 = 61;
    type Response = ();
}

/// Applies a pause that is stored, ahead of the next poll.
#[derive(Clone, Serialize, Deserialize)]
struct Pause {
    mirror: String,
    is_paused: bool,
}

impl Call for Pause {
    const ID: u16 = 62;
    type Response = ();
}

impl Call for Retry {
    const ID: u16 = 63;
    type Response = Result<Retried, String>;
}

/// Registers the handlers of the status and retry calls on this shard.
pub fn serve(shard: &Shard) {
    peers::serve(shard, |shard, _from, _: Status, _payload| async move {
        let mirrors = Value::from(report::of_node(&shard).await);
        ((), mirrors.to_string().into())
    });
    peers::serve(shard, |shard, _from, pause: Pause, _payload| async move {
        (pause_node(&shard, pause).await, Bytes::new())
    });
    peers::serve(shard, |shard, _from, retry: Retry, _payload| async move {
        (retry_node(&shard, retry).await, Bytes::new())
    });
}

/// The body of `GET /mirrors`.
pub async fn status(shard: &Rc<Shard>) -> Value {
    let own = report::of_node(shard).await;
    if !shard.is_clustered() {
        return report::with_list(json!({}), "mirrors", own);
    }
    let (mut nodes, mut missing) = (vec![(shard.node_id(), own)], Vec::new());
    for (node, response) in call_data_nodes(shard, Status).await {
        shard.yield_if_due().await;
        let payload = response.ok().map(|((), payload)| payload);
        match payload.and_then(|payload| serde_json::from_slice(&payload).ok()) {
            Some(mirrors) => nodes.push((node, mirrors)),
            None => missing.push(node),
        }
    }
    let mirrors = report::of_cluster(shard, nodes);
    report::with_list(json!({ "nodes_missing": missing }), "mirrors", mirrors)
}

/// Pauses or resumes a mirror; returns whether that is durable.
pub async fn set_paused(shard: &Rc<Shard>, mirror: &str, is_paused: bool) -> bool {
    // Right after a first start, the mirror may not have created the topic yet.
    let created = controller::ensure_internal_topic(shard, MIRROR_TOPIC);
    if created.await.is_err() {
        return false;
    }
    let mirror = mirror.to_owned();
    let request = StateRequest::SetPaused(mirror.clone(), is_paused);
    if state::request(shard, request).await.is_none() {
        return false;
    }
    let pause = Pause { mirror, is_paused };
    pause_node(shard, pause.clone()).await;
    peers::call_others(shard, pause, MIRROR_CONTROL_TIMEOUT).await;
    true
}

/// Queues dead letters wherever their topics are led.
///
/// # Errors
/// Why not, for the operator.
pub async fn retry(shard: &Rc<Shard>, retry: Retry) -> Result<Retried, String> {
    let mut retried = retry_node(shard, retry.clone()).await?;
    for (node, response) in call_data_nodes(shard, retry).await {
        match response {
            Ok((part, _)) => retried.extend(part.map_err(|why| format!("node {node}: {why}"))?),
            // A node that is down leads nothing.
            Err(_) if !peers::is_up(shard, node) => {}
            Err(error) => return Err(format!("node {node}: {error}")),
        }
    }
    Ok(retried)
}

/// Calls the other nodes, except for a witness, which has no mirrors.
async fn call_data_nodes<C: Call + Clone>(
    shard: &Rc<Shard>,
    request: C,
) -> Vec<(i32, Result<(C::Response, Bytes), peers::CallError>)> {
    let mut outcomes = peers::call_others(shard, request, MIRROR_CONTROL_TIMEOUT).await;
    outcomes.retain(|(node, _)| !shard.catalog().is_witness(*node));
    outcomes
}

async fn pause_node(shard: &Rc<Shard>, pause: Pause) {
    for target in 0..shard.shard_count() {
        let Pause { mirror, is_paused } = pause.clone();
        let applied = shard.call(target, move |there| {
            pause_shard(there, &mirror, is_paused);
        });
        applied.await;
    }
}

async fn retry_node(shard: &Rc<Shard>, retry: Retry) -> Result<Retried, String> {
    let mut retried = Retried::default();
    for target in 0..shard.shard_count() {
        let retry = retry.clone();
        let part = shard.call_async(target, |there| async move {
            Forwarders::of(&there).retry(&there, &retry).await
        });
        retried.extend(part.await?);
    }
    Ok(retried)
}

/// Stops a mirror on this shard or lets it go on.
pub(crate) fn pause_shard(shard: &Shard, name: &str, is_paused: bool) {
    let runners = Forwarders::of(shard).runners.borrow().clone();
    let runner = runners.iter().find(|runner| runner.config().name == name);
    if let Some(runner) = runner {
        runner.input(|mirror, now| mirror.handle_paused(now, is_paused));
    }
    let downlinks = Downlinks::of(shard).runners.borrow().clone();
    for downlink in downlinks.iter().filter(|one| one.config().name == name) {
        downlink.input(|downlink, now| downlink.handle_paused(now, is_paused));
    }
}
