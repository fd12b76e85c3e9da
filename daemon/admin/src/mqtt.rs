//! MQTT over admin HTTP: who is connected, and what the rules did.
//!
//! What it is        `GET /mqtt`; JSON. In a cluster the home node supplies it.
//! Invariants        1. an answer shows a bounded number of clients and of groups that share a
//!                      subscription, and says how many others there are.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use bytes::Bytes;
use daemon_bridge::{BridgeStatus, BridgeTask};
use daemon_mqtt::shares::ShareStatus;
use daemon_mqtt::status::{ClientStatus, MqttStatus};
use daemon_mqtt::{MqttService, home};
use daemon_mqtt_storage::base::limits::MQTT_STATUS_TIMEOUT;
use daemon_mqtt_storage::base::metrics::Totals;
use daemon_node::peers::{self, Call};
use daemon_node::readers;
use daemon_node::shard::Shard;
use daemon_node::shard::control::NoAnswer;
use daemon_node_base::ShardId;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use storage_policy::readers::{ReaderKind, Report};
use web::limits::ROWS_MAX;
use web::query::TextSearch;

use super::Admin;
use super::mirrors::{axum_json, failed};
use crate::limits::{MQTT_STATUS_CLIENTS_MAX, MQTT_STATUS_SHARES_MAX};

/// Asks the home node for its status; the payload of the response is the JSON.
#[derive(Serialize, Deserialize)]
struct HomeStatus;

impl Call for HomeStatus {
    const ID: u16 = 66;
    type Response = ();
}

/// Everything about the listener.
pub(super) async fn status(State(admin): State<Arc<Admin>>) -> Response {
    match report(&admin).await {
        Ok(status) => axum_json(&status),
        Err(no_answer) => failed(&no_answer),
    }
}

/// The body of `GET /mqtt`.
pub(super) async fn report(admin: &Admin) -> Result<Value, NoAnswer> {
    let bridges = admin.bridges.all();
    let asked = admin.control.ask_async(0, |shard| async move {
        match ask_home(&shard).await {
            Some(status) => status,
            None => own_status(&shard, &bridges).await,
        }
    });
    asked.await
}

/// Lets the other nodes of a cluster ask for this one's status, and for its part of the page.
/// Starts the history and the verdict, which the fleet record needs without a listener too.
///
/// # Errors
/// A shard did not respond.
pub async fn serve_mqtt_status(admin: &Arc<Admin>) -> Result<(), NoAnswer> {
    super::page::start(admin);
    for id in admin.control.shards() {
        let bridges = Arc::clone(&admin.bridges);
        let registered = admin.control.execute(id, move |shard| {
            super::page::serve(shard);
            peers::serve(shard, move |shard, _from, _: HomeStatus, _payload| {
                let bridges = bridges.all();
                async move {
                    let status = own_status(&shard, &bridges).await;
                    ((), Bytes::from(status.to_string()))
                }
            });
        });
        registered.await?;
    }
    Ok(())
}

/// `None` unless another node is the home and responds.
async fn ask_home(shard: &Rc<Shard>) -> Option<Value> {
    let node = home::node(shard).filter(|node| *node != shard.node_id())?;
    let called = peers::call(shard, node, HomeStatus, Bytes::new(), MQTT_STATUS_TIMEOUT);
    serde_json::from_slice(&called.await.ok()?.1).ok()
}

async fn own_status(shard: &Rc<Shard>, bridges: &[Arc<BridgeTask>]) -> Value {
    let mut parts = Vec::new();
    let mut clients = MQTT_STATUS_CLIENTS_MAX;
    let mut shares = MQTT_STATUS_SHARES_MAX;
    for id in 0..shard.shard_count() {
        let part = shard.call(id, move |there| {
            let service = there.service::<MqttService>();
            service.status(there, clients, shares)
        });
        let part = part.await;
        clients -= part.clients.len().min(clients);
        shares -= part.shares.len().min(shares);
        parts.push((id, part));
    }
    let readers = match shard
        .settings()
        .mqtt_bridges
        .iter()
        .any(|one| one.forward.is_enabled())
    {
        true => readers::of_cluster(shard).await,
        false => Report::default(),
    };
    let offline = super::mqtt_topics::offline_clients(shard, TextSearch::default(), ROWS_MAX).await;
    shard.yield_if_due().await;
    let mut status = status_json(parts, bridges, &readers);
    if let Some(fields) = status.as_object_mut() {
        fields.insert("offline".to_owned(), json!(offline));
    }
    if let Some(fields) = status.as_object_mut().filter(|_| shard.is_clustered()) {
        let home_node = daemon_mqtt_storage::base::role::is_here(shard).then(|| shard.node_id());
        fields.insert("home_node".to_owned(), json!(home_node));
        // Another node is asked for its own status only if the home has not responded.
        if let Some(node) = home::node(shard).filter(|node| *node != shard.node_id()) {
            fields.insert("silent_home_node".to_owned(), json!(node));
        }
    }
    status
}

fn status_json(
    parts: Vec<(ShardId, MqttStatus)>,
    bridges: &[Arc<BridgeTask>],
    readers: &Report,
) -> Value {
    let all = || parts.iter().map(|(_, part)| part);
    let total = |of: fn(&Totals) -> u64| -> u64 { all().map(|part| of(&part.totals)).sum() };
    let sum = |of: fn(&MqttStatus) -> usize| -> usize { all().map(of).sum() };
    let mut rules: BTreeMap<usize, (&str, u64)> = BTreeMap::new();
    for part in all() {
        for (number, (rule, count)) in part.rules.iter().enumerate() {
            rules.entry(number).or_insert((rule, 0)).1 += count;
        }
    }
    let rules: Vec<Value> = rules
        .values()
        .map(|(rule, messages)| json!({ "rule": rule, "messages": messages }))
        .collect();
    let shown = sum(|part| part.clients.len());
    let connections = sum(|part| part.connections);
    let clients: Vec<Value> = parts
        .iter()
        .flat_map(|(shard, part)| {
            part.clients
                .iter()
                .map(|client| client_json(*shard, client))
        })
        .collect();
    let shares = all().flat_map(|part| part.shares.iter().map(share_json));
    let shares: Vec<Value> = shares.collect();
    let shares_left_out = sum(|part| part.share_count).saturating_sub(shares.len());
    let bridges = bridges.iter();
    let bridges: Vec<Value> = bridges
        .map(|one| bridge_json(&one.status(), readers))
        .collect();
    json!({
        "connections": connections,
        "connections_opened": total(|totals| totals.opened),
        "logins_refused": total(|totals| totals.logins_refused),
        "sessions": sum(|part| part.sessions),
        "retained_messages": sum(|part| part.retained_messages),
        "publishes_qos_0": total(|totals| totals.publishes[0]),
        "publishes_qos_1": total(|totals| totals.publishes[1]),
        "publishes_qos_2": total(|totals| totals.publishes[2]),
        "publishes_dropped": total(|totals| totals.dropped),
        "publishes_not_stored": total(|totals| totals.not_stored),
        "live_delivery": all().any(|part| part.has_live_delivery),
        "publishes_refused": total(|totals| totals.refused),
        "deliveries": total(|totals| totals.delivered),
        "deliveries_expired": total(|totals| totals.expired),
        "rules": rules,
        "bridges": bridges,
        "shared_subscriptions": shares,
        "shared_subscriptions_left_out": shares_left_out,
        "clients": clients,
        "clients_left_out": connections.saturating_sub(shown),
    })
}

fn bridge_json(bridge: &BridgeStatus, readers: &Report) -> Value {
    let lag = readers.lag(ReaderKind::Bridge, &bridge.name);
    json!({
        "name": bridge.name,
        "address": bridge.address,
        "client_id": bridge.client_id,
        "state": bridge.state,
        "protocol": bridge.protocol,
        "error": bridge.error,
        "notice": bridge.notice,
        "skipped": bridge.counts.skipped,
        "received": bridge.counts.received,
        "stored": bridge.counts.stored,
        "acknowledged": bridge.counts.acknowledged,
        "unacknowledged": bridge.unacknowledged,
        "reconnects": bridge.counts.connects.saturating_sub(1),
        "sessions_lost": bridge.counts.sessions_lost.saturating_sub(1),
        "subscribes": bridge.is_subscribing,
        "forward": bridge.forward.as_ref().map(|forward| json!({
            "messages": forward.counts.messages,
            "bytes": forward.counts.bytes,
            "lag_records": lag.records,
            "lag_seconds": lag.age_seconds,
            "in_flight": forward.in_flight,
            "dead_letters": forward.counts.dead_letters,
            "missing_records": forward.counts.missing_records,
            "loops": forward.counts.loops,
            "expired": forward.counts.expired,
            "dropped": forward.counts.dropped,
            "unretried_dead_letters": bridge.unretried_letters,
            "denied_topics": forward.denied_topics,
            "throttled_topics": forward.throttled_topics,
            "fault": forward.fault,
        })),
    })
}

fn share_json(share: &ShareStatus) -> Value {
    json!({
        "group": share.group,
        "filter": share.filter,
        "connected": share.connected,
        "away": share.away,
        "unacknowledged": share.unacknowledged,
        "returned": share.returned,
    })
}

fn client_json(shard: ShardId, client: &ClientStatus) -> Value {
    json!({
        "client_id": client.client_id,
        "user": client.user,
        "address": client.address,
        "version": client.version,
        "shard": shard,
        "connected_seconds": client.connected_seconds,
        "session_expiry_seconds": client.session_expiry_seconds,
        "subscriptions": client.subscriptions,
        "waiting_publishes": client.waiting_publishes,
        "unacknowledged": client.unacknowledged,
    })
}
