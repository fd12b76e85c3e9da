//! `GET /mqtt/topics`: the last message of each MQTT topic, and the clients that have left.
//!
//! Invariant         a topic is listed or counted only if the caller may subscribe to it.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use axum::extract::{Extension, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use mqtt::activity::{Activity, Departure, Listed, Part, Selection};
use mqtt_server::activity::{self, age_ms};
use node::shard::Shard;
use security::access::Access;
use security::acl::Operation;
use tokio::sync::Semaphore;
use web::limits::ROWS_MAX;
use web::mqtt_tree::{OfflineClient, OfflineClients, Report, TopicRow};
use web::query::Query;

use super::Admin;
use super::access::Caller;
use super::page::{Refusal, Site};
use crate::limits::{MQTT_STATUS_CLIENTS_MAX, MQTT_TOPICS_MAX, MQTT_TOPICS_TIMEOUT};

/// One list is built at a time.
static TURN: Semaphore = Semaphore::const_new(1);

pub(super) async fn list(
    State(admin): State<Arc<Admin>>,
    Extension(site): Extension<Arc<Site>>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    uri: Uri,
) -> Result<Response, Refusal> {
    site.allow_contents(&headers)?;
    let query = Query::parse(uri.query().unwrap_or_default().as_bytes());
    let report = report(&admin, &caller, &query, MQTT_TOPICS_MAX).await?;
    let json = serde_json::to_string(&report).unwrap_or_default();
    Ok(([(header::CONTENT_TYPE, "application/json")], json).into_response())
}

/// The list that the parameters `filter`, `after` and `order` ask for.
pub(super) async fn report(
    admin: &Admin,
    caller: &Caller,
    query: &Query,
    count_max: usize,
) -> Result<Report, Refusal> {
    let (filter, order) = (query.get("filter"), query.get("order"));
    if let Some(filter) = filter.filter(|one| !mqtt::filter::is_topic_filter(one)) {
        let reason = format!("“{filter}” is not an MQTT topic filter such as plant/+/temperature.");
        return Err((StatusCode::BAD_REQUEST, reason));
    }
    if let Some(order) = order.filter(|order| *order != "quiet") {
        return Err((
            StatusCode::BAD_REQUEST,
            format!("The order must be “quiet”, not “{order}”."),
        ));
    }
    let selection = Selection {
        filter: filter.map(str::to_owned),
        after: query.get("after").map(str::to_owned),
        is_quiet_first: order.is_some(),
        count_max,
    };
    let access = caller.access().clone();
    let gathered = async {
        let turn = TURN.acquire().await;
        let task = move |shard: Rc<Shard>| async move {
            let _turn = turn;
            Box::pin(gather(&shard, &selection, &access)).await
        };
        admin.control.run(activity::SHARD, task).await.ok()
    };
    let gathered = tokio::time::timeout(MQTT_TOPICS_TIMEOUT, gathered).await;
    gathered.ok().flatten().ok_or_else(|| {
        let reason = "The broker is too busy to list the topics. Try again, or check its disk.";
        (StatusCode::SERVICE_UNAVAILABLE, reason.to_owned())
    })
}

async fn gather(shard: &Rc<Shard>, selection: &Selection, access: &Access) -> Report {
    let freshness = activity::refresh(shard).await;
    let is_visible = |topic: &str| access.allows_mqtt(Operation::Read, "", topic);
    let list = |tables: &Activity| {
        let listed = tables.list(selection, &is_visible, &|time_ms| age_ms(shard, time_ms));
        (listed, tables.unread_records())
    };
    let ((listed, topics_left_out), unread_records) = activity::inspect(shard, list).await;
    let mut topics = Vec::from_iter(listed.iter().map(|one| row(shard, one)));
    activity::read_last_messages(shard, &listed, &mut |index, record| match (
        topics.get_mut(index),
        record,
    ) {
        (Some(row), Some(record)) => row.set_record(record),
        (Some(row), None) => row.value_missing = Some("no longer stored".to_owned()),
        (None, _) => {}
    })
    .await;
    let complete = |tables: &Activity| {
        for row in &mut topics {
            let client = row.client_id.as_ref().and_then(|id| tables.client(id));
            row.client_left = client.and_then(|one| Some(one.departure?.text().to_owned()));
        }
        let publishers =
            BTreeSet::from_iter(topics.iter().filter_map(|row| row.client_id.as_deref()));
        let is_wanted = |id: &str| selection.filter.is_none() || publishers.contains(id);
        Report {
            offline: offline(shard, tables, &is_wanted, MQTT_STATUS_CLIENTS_MAX),
            topics,
            topics_left_out,
            topics_full_at_ms: tables.full_at_ms(Part::Topics),
            unread_records,
            silent_nodes: freshness.silent_nodes,
            leaderless_partitions: freshness.leaderless_partitions,
        }
    };
    activity::inspect(shard, complete).await
}

fn row(shard: &Shard, listed: &Listed) -> TopicRow {
    let (topic, catalog) = (&listed.topic, shard.catalog());
    let stored_in = catalog.topic_by_id(&topic.partition.topic_id);
    let missing = match topic.offset < listed.extent.local_start {
        true => "only in the bucket",
        false => "not readable now",
    };
    TopicRow {
        topic: listed.name.clone(),
        value_missing: Some(missing.to_owned()),
        time_ms: topic.time_ms,
        age_ms: listed.age_ms,
        messages_per_minute: topic.cadence.rate(listed.age_ms),
        interval_ms: topic.cadence.interval_ms(),
        quiet: topic.cadence.is_quiet(listed.age_ms),
        kafka_topic: stored_in
            .map(|one| one.name.to_string())
            .unwrap_or_default(),
        partition: topic.partition.partition,
        offset: topic.offset,
        ..TopicRow::default()
    }
}

/// The offline clients for `GET /mqtt`, from any shard. They are few, because every verdict asks.
pub(super) async fn offline_clients(shard: &Rc<Shard>) -> OfflineClients {
    let listed = shard.call_async(activity::SHARD, |there| async move {
        activity::inspect(&there, |tables| {
            offline(&there, tables, &|_| true, ROWS_MAX)
        })
        .await
    });
    listed.await
}

fn offline(
    shard: &Shard,
    tables: &Activity,
    is_wanted: &dyn Fn(&str) -> bool,
    count_max: usize,
) -> OfflineClients {
    let mut all = tables.offline_clients();
    all.retain(|(id, _)| is_wanted(id));
    let clients = all
        .iter()
        .take(count_max)
        .map(|(id, client)| OfflineClient {
            client_id: (*id).to_owned(),
            user: client.user.as_deref().map(str::to_owned),
            address: client.address.to_string(),
            left_at_ms: client.time_ms,
            age_ms: age_ms(shard, client.time_ms),
            reason: client.departure.map_or("", Departure::text).to_owned(),
        });
    OfflineClients {
        clients: clients.collect(),
        left_out: all.len().saturating_sub(count_max),
        full_at_ms: tables.full_at_ms(Part::Clients),
    }
}
