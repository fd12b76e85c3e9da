//! `GET /mqtt/topics` and the page's topic tree: the last message of each MQTT topic.
//!
//! The shard only copies a slice of its table at a time. The control thread filters and orders the
//! topics, and the shard then reads the last messages of those that are shown.
//!
//! Invariant         a topic is listed or counted only if the caller may subscribe to it.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use axum::extract::{Extension, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use daemon_mqtt::activity::{self, age_ms};
use daemon_node::shard::Shard;
use health::mqtt::Sensors;
use kafka_lite::order::CollectByInsert;
use mqtt_activity::{Activity, Client, Connections, Departure, Listed, Part, Topic};
use mqtt_wire::filter::{is_topic_filter, matches};
use security::access::ReadableTopics;
use tokio::sync::Semaphore;
use web::limits::{CLIENT_ROWS_MAX, ROWS_MAX};
use web::mqtt_tree::fold::{self, Line, Summary};
use web::mqtt_tree::{OfflineClient, OfflineClients, Report, TopicRow, first_in_order};
use web::query::{Query, TextSearch};

use super::Admin;
use super::access::Caller;
use super::page::{Refusal, Site};
use crate::limits::{
    MQTT_STATUS_CLIENTS_MAX, MQTT_TOPICS_MAX, MQTT_TOPICS_PER_TURN, MQTT_TOPICS_TIMEOUT,
    QUIET_COUNT_TIMEOUT,
};

/// One list is built at a time.
static TURN: Semaphore = Semaphore::const_new(1);

/// Which offline clients come with a list of topics.
#[derive(Clone, Copy)]
enum Offline {
    /// The first ones, up to this number.
    First(usize),
    /// Those that last published to the listed topics.
    Publishers,
}

/// One request for a list.
struct Listing {
    admin: Arc<Admin>,
    query: Query,
    readable: ReadableTopics,
}

/// With `unsorted`, the pages follow the order of the table, so that each costs only its own
/// topics. `topics_left_out` then says only whether more follow.
pub(super) async fn list(
    State(admin): State<Arc<Admin>>,
    Extension(site): Extension<Arc<Site>>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    uri: Uri,
) -> Result<Response, Refusal> {
    site.allow_contents(&caller, &headers)?;
    let query = Query::parse(uri.query().unwrap_or_default().as_bytes());
    if let Some(filter) = query.get("filter") {
        check_filter(filter)?;
    }
    let listing = Listing::new(admin, &caller, query)?;
    let report = in_turn(listing.json_page()).await?;
    let json = admin_api::to_json(&report);
    Ok(([(header::CONTENT_TYPE, "application/json")], json).into_response())
}

/// The lines of the page's tree, which are none in the order `quiet`, and the topics on the page.
pub(super) async fn tree(
    admin: Arc<Admin>,
    caller: &Caller,
    query: Query,
) -> Result<(Vec<Line>, Report), Refusal> {
    if let Some(filter) = query.get("filter").filter(|text| has_wildcard(text)) {
        check_filter(filter)?;
    }
    in_turn(Listing::new(admin, caller, query)?.tree()).await
}

/// Counts the caller's topics and the quiet ones among them; `None` if that takes too long.
pub(super) async fn count_sensors(admin: &Arc<Admin>, caller: &Caller) -> Option<Sensors> {
    let settings = admin.process.settings();
    if !settings.serves_mqtt() && settings.mqtt_bridges.is_empty() {
        return Some(Sensors::default());
    }
    let listing = Listing::new(Arc::clone(admin), caller, Query::default()).ok()?;
    let counted = tokio::time::timeout(QUIET_COUNT_TIMEOUT, in_turn(listing.count())).await;
    counted.ok()?.ok()
}

/// The partition and the offset of an MQTT topic's last message, if that is in the Kafka topic with
/// this id. `None` also if it takes too long.
pub(super) async fn last_position(
    admin: &Arc<Admin>,
    name: &str,
    topic_id: [u8; 16],
) -> Option<(i32, i64)> {
    let (admin, name) = (Arc::clone(admin), name.to_owned());
    let task = move |shard: Rc<Shard>| async move {
        Box::pin(activity::refresh(&shard)).await;
        let look_up = |tables: &Activity| tables.listed(&name, &|_| None);
        let topic = activity::inspect_topics(&shard, look_up).await?.topic;
        (topic.partition.topic_id == topic_id).then_some((topic.partition.partition, topic.offset))
    };
    let found = in_turn(async move { admin.control.run(activity::SHARD, task).await.ok() });
    tokio::time::timeout(QUIET_COUNT_TIMEOUT, found)
        .await
        .ok()?
        .ok()?
}

fn has_wildcard(text: &str) -> bool {
    text.contains(['+', '#'])
}

fn check_filter(filter: &str) -> Result<(), Refusal> {
    is_topic_filter(filter).then_some(()).ok_or_else(|| {
        let reason = format!("“{filter}” is not an MQTT topic filter such as plant/+/temperature.");
        (StatusCode::BAD_REQUEST, reason)
    })
}

/// Builds a list in a task of its own, so that a client that leaves frees the turn no earlier.
async fn in_turn<T: Send + 'static>(
    build: impl Future<Output = Option<T>> + Send + 'static,
) -> Result<T, Refusal> {
    let built = async {
        let turn = TURN.acquire().await;
        let task = tokio::spawn(async move {
            let _turn = turn;
            build.await
        });
        task.await.ok()?
    };
    let built = tokio::time::timeout(MQTT_TOPICS_TIMEOUT, built).await;
    built.ok().flatten().ok_or_else(|| {
        let reason = "The broker is too busy to list the topics. Try again, or check its disk.";
        (StatusCode::SERVICE_UNAVAILABLE, reason.to_owned())
    })
}

/// The methods return `None` if the shard has stopped.
impl Listing {
    fn new(admin: Arc<Admin>, caller: &Caller, query: Query) -> Result<Self, Refusal> {
        if let Some(order) = query.get("order").filter(|order| *order != "quiet") {
            let reason = format!("The order must be “quiet”, not “{order}”.");
            return Err((StatusCode::BAD_REQUEST, reason));
        }
        Ok(Self {
            admin,
            query,
            readable: ReadableTopics::of(caller.access()),
        })
    }

    async fn json_page(self) -> Option<Report> {
        let (filter, after) = (self.query.get("filter"), self.query.text("after"));
        let is_wanted = |name: &str| filter.is_none_or(|filter| matches(filter, name));
        let is_unsorted = self.query.get("unsorted").is_some();
        let is_continued = is_unsorted && !after.is_empty();
        let mut report = match is_continued {
            true => Report::default(),
            false => self.refresh().await?,
        };
        let mut topics = match is_unsorted {
            true => self.select(after, MQTT_TOPICS_MAX + 1, &is_wanted).await?,
            false => self.select("", usize::MAX, &is_wanted).await?,
        };
        if !is_unsorted {
            let is_quiet_first = self.query.get("order").is_some();
            first_in_order(&mut topics, after, is_quiet_first, MQTT_TOPICS_MAX);
        }
        report.topics_left_out = topics.len().saturating_sub(MQTT_TOPICS_MAX);
        let first = topics.into_iter().take(MQTT_TOPICS_MAX);
        let names = first.map(|topic| topic.name).collect();
        let offline = match filter {
            None if !is_continued => Offline::First(MQTT_STATUS_CLIENTS_MAX),
            None => Offline::First(0),
            Some(_) => Offline::Publishers,
        };
        self.complete(report, names, offline).await
    }

    async fn tree(self) -> Option<(Vec<Line>, Report)> {
        let (filter, branch) = (self.query.text("filter"), self.query.text("branch"));
        let (search, is_filter) = (TextSearch::new(filter), has_wildcard(filter));
        let is_wanted = |name: &str| match is_filter {
            _ if !name.starts_with(branch) => false,
            true => matches(filter, name),
            false => search.finds(&[name]),
        };
        let mut report = self.refresh().await?;
        let mut topics = self.select("", usize::MAX, &is_wanted).await?;
        let (mut lines, mut names) = (Vec::new(), Vec::<Box<str>>::new());
        if self.query.get("order").is_some() {
            first_in_order(&mut topics, "", true, ROWS_MAX);
            report.topics_left_out = topics.len().saturating_sub(ROWS_MAX);
            names.extend(topics.into_iter().take(ROWS_MAX).map(|topic| topic.name));
        } else {
            lines = fold::lines(&topics, &self.query);
            names.extend(lines.iter().filter_map(Line::topic).map(Box::from));
            drop(topics);
        }
        let offline = match filter.is_empty() && branch.is_empty() {
            true => Offline::First(CLIENT_ROWS_MAX),
            false => Offline::Publishers,
        };
        Some((lines, self.complete(report, names, offline).await?))
    }

    async fn count(self) -> Option<Sensors> {
        // Between two scans, the table is old enough for a working sensor to seem quiet.
        let report = self.refresh().await?;
        let report = self.complete(report, Vec::new(), Offline::First(0)).await?;
        let mut sensors = Sensors {
            is_upper_bound: report.unread_records > 0 || !report.silent_nodes.is_empty(),
            ..Sensors::default()
        };
        let mut after = Box::<str>::default();
        loop {
            let topics = self.select(&after, MQTT_TOPICS_PER_TURN, &|_| true).await?;
            if topics.is_empty() {
                return Some(sensors);
            }
            for topic in topics {
                sensors.topic_count += 1;
                sensors.quiet_count += u64::from(topic.is_quiet);
                after = topic.name;
            }
        }
    }

    /// Brings the table up to date, and returns an empty report that says how far that worked.
    async fn refresh(&self) -> Option<Report> {
        let task = |shard: Rc<Shard>| async move { Box::pin(activity::refresh(&shard)).await };
        let freshness = self.admin.control.run(activity::SHARD, task).await.ok()?;
        Some(Report {
            silent_nodes: freshness.silent_nodes,
            leaderless_partitions: freshness.leaderless_partitions,
            ..Report::default()
        })
    }

    /// The first wanted and readable topics after a name, in the order of their bytes.
    async fn select(
        &self,
        after: &str,
        count_max: usize,
        is_wanted: &(dyn Fn(&str) -> bool + Sync),
    ) -> Option<Vec<Summary>> {
        let (mut selected, mut next) = (Vec::new(), Some(Box::<str>::from(after)));
        let task = |shard: Rc<Shard>| async move {
            activity::inspect_topics(&shard, Activity::connections).await
        };
        let connections = Arc::new(self.admin.control.run(activity::SHARD, task).await.ok()?);
        while selected.len() < count_max {
            let connections = Arc::clone(&connections);
            let Some(after) = next.take() else { break };
            let task = move |shard: Rc<Shard>| async move {
                summaries(&shard, &connections, &after).await
            };
            let mut slice = self.admin.control.run(activity::SHARD, task).await.ok()?;
            next = slice.last().map(|last| last.name.clone());
            slice.retain(|topic| is_wanted(&topic.name) && self.readable.contains(&topic.name));
            selected.append(&mut slice);
        }
        selected.truncate(count_max);
        Some(selected)
    }

    /// Adds the topics with these names, and the offline clients.
    async fn complete(
        &self,
        mut report: Report,
        names: Vec<Box<str>>,
        offline: Offline,
    ) -> Option<Report> {
        let task = move |shard: Rc<Shard>| async move {
            report.topics = Box::pin(read_rows(&shard, &names)).await;
            let add = |tables: &Activity| add_clients(&shard, tables, &mut report, offline);
            // The refresh before the first page has ended the connections of earlier homes.
            activity::inspect_topics(&shard, add).await;
            report
        };
        self.admin.control.run(activity::SHARD, task).await.ok()
    }
}

/// Whether its last message came from a publish rule. Commands and desired values have no cadence.
pub(crate) fn is_command_topic(shard: &Shard, name: &str, topic: &Topic) -> bool {
    let settings = shard.settings();
    let catalog = shard.catalog();
    let stored_in = catalog.topic_by_id(&topic.partition.topic_id);
    stored_in.is_some_and(|stored_in| {
        settings.mqtt_publish_rules.rule(&stored_in.name).is_some()
            && !settings.mqtt_rules.may_route(&stored_in.name, name)
    })
}

/// The next slice of the table.
async fn summaries(shard: &Rc<Shard>, connections: &Connections, after: &str) -> Vec<Summary> {
    let summarize = |(name, topic): (&str, &Topic)| {
        let age_ms = age_ms(shard, topic.time_ms);
        Summary {
            name: name.into(),
            age_ms,
            is_quiet: connections.is_quiet(topic, age_ms) && !is_command_topic(shard, name, topic),
        }
    };
    let slice = |tables: &Activity| {
        let topics = tables.topics_after(after).take(MQTT_TOPICS_PER_TURN);
        Vec::from_iter(topics.map(summarize))
    };
    activity::inspect_topics(shard, slice).await
}

async fn read_rows(shard: &Rc<Shard>, names: &[Box<str>]) -> Vec<TopicRow> {
    let look_up = |tables: &Activity| {
        let age = |time_ms| age_ms(shard, time_ms);
        Vec::from_iter(names.iter().filter_map(|name| tables.listed(name, &age)))
    };
    let listed = activity::inspect_topics(shard, look_up).await;
    let connections = activity::inspect_topics(shard, Activity::connections).await;
    let mut topics = Vec::from_iter(listed.iter().map(|topic| row(shard, &connections, topic)));
    activity::read_last_messages(shard, &listed, &mut |index, record| match (
        topics.get_mut(index),
        record,
    ) {
        (Some(row), Some(record)) => row.set_record(record),
        (Some(row), None) => row.value_missing = Some("no longer stored".to_owned()),
        (None, _) => {}
    })
    .await;
    topics
}

fn add_clients(shard: &Shard, tables: &Activity, report: &mut Report, offline: Offline) {
    for row in &mut report.topics {
        let client = row.client_id.as_ref().and_then(|id| tables.client(id));
        row.client_left = client.and_then(|client| Some(client.departure?.text().to_owned()));
    }
    let (clients, count_max) = match offline {
        Offline::First(0) => (Vec::new(), 0),
        Offline::First(count_max) => (tables.offline_clients(), count_max),
        Offline::Publishers => {
            let left = report.topics.iter().filter(|row| row.client_left.is_some());
            let ids: BTreeSet<&str> = left
                .filter_map(|row| row.client_id.as_deref())
                .collect_by_insert();
            let clients = ids
                .into_iter()
                .filter_map(|id| Some((id, tables.client(id)?)));
            let mut clients = Vec::from_iter(clients);
            Client::sort_by_departure(&mut clients);
            (clients, MQTT_STATUS_CLIENTS_MAX)
        }
    };
    report.offline = describe_offline(shard, tables, &clients, count_max);
    report.topics_full_at_ms = tables.full_at_ms(Part::Topics);
    report.unread_records = tables.unread_records();
}

fn row(shard: &Shard, connections: &Connections, listed: &Listed) -> TopicRow {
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
        quiet: connections.is_quiet(topic, listed.age_ms)
            && !is_command_topic(shard, &listed.name, topic),
        kafka_topic: stored_in
            .map(|one| one.name.to_string())
            .unwrap_or_default(),
        partition: topic.partition.partition,
        offset: topic.offset,
        ..TopicRow::default()
    }
}

/// The first offline clients that a search finds. Any shard may ask.
pub(super) async fn offline_clients(
    shard: &Rc<Shard>,
    search: TextSearch,
    count_max: usize,
) -> OfflineClients {
    let listed = shard.call_async(activity::SHARD, move |there| async move {
        activity::inspect(&there, |tables| {
            let mut clients = tables.offline_clients();
            clients.retain(|(id, client)| {
                let user = client.user.as_deref().unwrap_or_default();
                search.is_empty() || search.finds(&[*id, user, &address_text(client.address)])
            });
            describe_offline(&there, tables, &clients, count_max)
        })
        .await
    });
    listed.await
}

/// The last departure of a client that is offline; to be called on the shard of the tables.
pub(super) async fn departure(shard: &Rc<Shard>, client_id: &str) -> Option<OfflineClient> {
    activity::inspect(shard, |tables| {
        let client = tables.client(client_id)?;
        (client.departure).map(|_| offline_client(shard, client_id, client))
    })
    .await
}

/// An IPv4 client of an IPv6 socket is shown with its IPv4 address.
pub(super) fn address_text(address: SocketAddr) -> String {
    SocketAddr::new(address.ip().to_canonical(), address.port()).to_string()
}

fn offline_client(shard: &Shard, client_id: &str, client: &Client) -> OfflineClient {
    OfflineClient {
        client_id: client_id.to_owned(),
        user: client.user.as_deref().map(str::to_owned),
        address: address_text(client.address),
        left_at_ms: client.time_ms,
        age_ms: age_ms(shard, client.time_ms),
        reason: client.departure.map_or("", Departure::text).to_owned(),
    }
}

fn describe_offline(
    shard: &Shard,
    tables: &Activity,
    clients: &[(&str, &Client)],
    count_max: usize,
) -> OfflineClients {
    let first = clients.iter().take(count_max);
    OfflineClients {
        clients: Vec::from_iter(first.map(|(id, client)| offline_client(shard, id, client))),
        left_out: clients.len().saturating_sub(count_max),
        full_at_ms: tables.full_at_ms(Part::Clients),
    }
}
