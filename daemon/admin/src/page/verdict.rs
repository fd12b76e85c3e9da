//! Gathers the facts for the health checks.
//!
//! `GET /status`, the overview, the doctor, the fleet record and the other nodes all get their
//! verdict from here.

use std::rc::Rc;
use std::sync::Arc;

use axum::extract::{Extension, State};
use axum::http::Uri;
use axum::response::Response;
use daemon_config::Config;
use daemon_node::shard::control::NoAnswer;
use daemon_node::verdict::Scope;
use daemon_node_base::limits::SHARD_ANSWER_TIMEOUT;
use daemon_runtime::io::mount::{self, Mount};
use daemon_runtime::lock::lock;
use daemon_runtime::sys::memory::ResidentMemory;
use daemon_tier::TierStatus;
use futures_util::future::{OptionFuture, join, join_all, join3, join5};
use health::disk::{Disk, Tier, Volume};
use health::flows::{Flow, Flows, Topic};
use health::links::Mirror;
use health::logins::RefusedLogin;
use health::{Facts, Known, OpenAdmin, Process, Report, ShardFacts, SiteFacts};
use kafka_lite::wall_clock::WALL_CLOCK_PLAUSIBLE_MS;
use security::access::{ReadableTopics, Resource};
use security::acl::Operation;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use web::query::Query;

use super::limits::{START_POLL_INTERVAL, START_TIME, START_WAIT};
use super::questions::{Asker, NodeChecks};
use super::{history, views, wall_clock_ms};
use crate::access::Caller;
use crate::mirrors::axum_json;
use crate::{Admin, flows, process_info};

/// For the page: each mirror as in `GET /mirrors`, with its `month.bytes.max`.
type Mirrors = Vec<(Value, Option<u64>)>;

/// `GET /status`, and with `?flows=true` also the table of flows. The status is 200 whatever the
/// verdict.
pub(crate) async fn status(
    State(admin): State<Arc<Admin>>,
    Extension(caller): Extension<Caller>,
    uri: Uri,
) -> Response {
    let (mut facts, _) = gather_for(&admin, &caller).await;
    restrict(&mut facts, &caller);
    let mut report = facts.report();
    let query = Query::parse(uri.query().unwrap_or_default().as_bytes());
    if query.text("flows") == "true" {
        report.flows = Some(facts.flows.rows());
    }
    axum_json(&json!(report))
}

/// Removes the settings and the refused clients unless the caller may see them; returns whether it
/// may see the settings.
pub(super) fn restrict(facts: &mut Facts, caller: &Caller) -> bool {
    let is_allowed = caller.may_see_settings();
    if !is_allowed {
        facts.process.settings.clear();
        facts.flows.hides_names = true;
        health::refused_order::hide_reason(&mut facts.shards);
    }
    if !is_allowed || caller.is_anonymous_from_network() {
        facts.hide_clients();
    }
    let readable = ReadableTopics::of(caller.access());
    facts.flows.hide_topics(&|topic| match topic {
        Topic::Mqtt(name) => readable.contains(name),
        Topic::Kafka(name) => (caller.access()).allows(Operation::Describe, Resource::topic(name)),
        Topic::Hidden => false,
    });
    is_allowed
}

/// Serves the requests of the shards, for ever.
pub(crate) async fn serve_shards(admin: Arc<Admin>) {
    let Some(mut requests) = daemon_node::verdict::requests() else {
        return;
    };
    while let Some((scope, response)) = requests.recv().await {
        let admin = Arc::clone(&admin);
        tokio::spawn(async move {
            let (facts, _) = gather(&admin, scope).await;
            // The shard may have given up.
            let _gone: Result<(), _> = response.send(facts.report());
        });
    }
}

/// The facts of the site, with the number of quiet sensors among the caller's topics.
pub(super) async fn gather_for(admin: &Arc<Admin>, caller: &Caller) -> (Facts, Mirrors) {
    let counting = Box::pin(crate::mqtt_topics::count_sensors(admin, caller));
    let ((mut facts, mirrors), sensors) = join(
        Box::pin(gather_without_own_flows(admin, Scope::Site)),
        counting,
    )
    .await;
    if let Some(site) = &mut facts.site {
        site.sensors = sensors;
    }
    // The count has read the newest records, which the flows depend on too.
    Box::pin(add_own_flows(admin, &mut facts)).await;
    (facts, mirrors)
}

/// The facts of this node or of the site.
pub(super) async fn gather(admin: &Admin, scope: Scope) -> (Facts, Mirrors) {
    let (mut facts, mirrors) = Box::pin(gather_without_own_flows(admin, scope)).await;
    Box::pin(add_own_flows(admin, &mut facts)).await;
    (facts, mirrors)
}

/// Completes the flows, of which the facts have those of the other nodes, and the moves of rules.
async fn add_own_flows(admin: &Admin, facts: &mut Facts) {
    let others = std::mem::take(&mut facts.flows.all);
    if facts.silent_shards.is_empty() {
        let has_moves = facts.shards.iter().any(|shard| !shard.moves.is_empty());
        let site = flows::site::gather(admin, has_moves).await;
        facts.confirm_moves(&site);
        let mut all = flows::with_subscribers(admin, &site).await;
        if facts.site.is_some() {
            all.extend(others);
            all = flows::judge(all, site).await;
        }
        facts.flows.all = all;
    }
}

/// Asks everyone at once. What does not come in time is unknown.
async fn gather_without_own_flows(admin: &Admin, scope: Scope) -> (Facts, Mirrors) {
    let _late: Result<(), _> = timeout(START_WAIT, wait_for_services(admin)).await;
    let tier =
        (admin.control).ask_async(0, |shard| async move { daemon_tier::status(&shard).await });
    let site = OptionFuture::from((scope == Scope::Site).then(|| Box::pin(gather_site(admin))));
    let check = Arc::clone(&admin.check_next_start);
    let probes = join(
        measure_volume(&admin.process.config),
        probe(move || check()),
    );
    let ((shards, silent_shards), samples, (volume, start_refusal), tier, site) =
        join5(ask_shards(admin), admin.samples(), probes, tier, site).await;
    let (site, mirrors, flows) = match site {
        Some((site, mirrors, flows)) => (Some(site), mirrors, flows),
        None => (None, Mirrors::new(), Flows::default()),
    };
    // Every replica keeps the unmirrored records, whichever node forwards them.
    let lags = site.iter().flat_map(|site| &site.mirrors).flatten();
    let own_lag = health::watch::lag_bytes(&history::readings(&samples));
    let disk = volume.as_ref().ok().map(|volume| Disk {
        usable_bytes: volume.free_bytes.saturating_sub(volume.reserve_bytes),
        segment_bytes: admin.process.disk_use.bytes(),
        bytes_max: (admin.process.disk_use).limit_bytes(admin.process.config.storage_bytes_max),
        lag_bytes: lags.map(|one| one.lag_bytes).fold(own_lag, u64::max),
        saved_bytes: shards.iter().map(|one| one.storage.saved_bytes).sum(),
        tier: tier.as_ref().ok().and_then(tier_bytes),
    });
    let facts = Facts {
        watch: history::watch(admin, &samples),
        process: describe_process(admin),
        shards,
        silent_shards,
        start_refusal,
        volume,
        disk,
        tier: known(tier).map(|status| status.problems()),
        flows,
        site,
    };
    (facts, mirrors)
}

/// Mirrors load their state after the broker has become ready.
async fn wait_for_services(admin: &Admin) {
    let is_starting = |one: &ShardFacts| !one.forwarding.not_started.is_empty();
    while process_info::uptime() < START_TIME && ask_shards(admin).await.0.iter().any(is_starting) {
        sleep(START_POLL_INTERVAL).await;
    }
}

/// The facts of the shards that respond, and the others.
async fn ask_shards(admin: &Admin) -> (Vec<ShardFacts>, Vec<u16>) {
    let ask = |id| admin.control.ask_async(id, daemon_node::health::facts);
    let (mut shards, mut silent) = (Vec::new(), Vec::new());
    for response in join_all(admin.control.shards().map(ask)).await {
        match response {
            Ok(facts) => shards.push(facts),
            Err(NoAnswer { shard }) => silent.push(shard),
        }
    }
    for repair in shards.iter_mut().filter_map(|one| one.repair.as_mut()) {
        // Deleting them is the advice, and needs no restart.
        let root = &admin.process.config.data_dir;
        (repair.kept_directories).retain(|name| root.join(name).try_exists().unwrap_or(true));
    }
    (shards, silent)
}

fn describe_process(admin: &Admin) -> Process {
    let (settings, now_ms) = (process_info::settings().clone(), wall_clock_ms());
    let settings = (settings.into_iter()).map(|one| (one.key, one.effective.unwrap_or(one.value)));
    let settings = Vec::from_iter(settings);
    let absent = settings.iter().filter(|(key, address)| {
        key.rsplit('.').next() == Some("listen")
            && address
                .parse()
                .is_ok_and(|one| daemon_node::peers::is_absent(&one))
    });
    let is_awaiting_orders = admin.process.site.is_awaiting_orders();
    Process {
        absent_listeners: absent.map(|(key, _)| key.clone()).collect(),
        host: daemon_config::machine_name(),
        uptime: history::uptime(admin),
        now_ms,
        is_clock_unset: now_ms < WALL_CLOCK_PLAUSIBLE_MS,
        settings,
        settings_problem: admin.process.settings_problem(),
        orders: admin.orders.facts(is_awaiting_orders),
        copy: lock(&admin.bundle_problems.copy).clone(),
        missing_ports: lock(&admin.bundle_problems.missing_ports).clone(),
        bundle: admin.bundle_problems.facts(),
        open_admin: open_admin(&admin.process.config),
        discards_records: admin.discards_records,
        driver: admin.driver.name(),
        card: crate::flash::card(&admin.process),
        resident_bytes: ResidentMemory::default().bytes().unwrap_or(0),
        files: Vec::from_iter(lock(&admin.files).iter().map(|one| lock(one).clone())),
        refused_logins: refused_logins(),
        hides_clients: false,
    }
}

fn open_admin(config: &Config) -> Option<OpenAdmin> {
    let rights = match config.admin_allows_remote_changes && !daemon_access::proof::has_logins() {
        true => OpenAdmin::Changeable,
        false => OpenAdmin::ReadOnly,
    };
    config.has_open_admin_listener().then_some(rights)
}

fn refused_logins() -> Vec<RefusedLogin> {
    let entries = daemon_access::refused_logins::entries().into_iter();
    let logins = entries.map(|entry| RefusedLogin {
        address: entry.attempt.address.to_string(),
        client_id: entry.attempt.client_id,
        user: entry.attempt.user,
        listener: entry.attempt.listener,
        reason: entry.attempt.reason,
        count: entry.count,
        last_ms: entry.last_ms,
    });
    logins.collect()
}

async fn gather_site(admin: &Admin) -> (SiteFacts, Mirrors, Flows) {
    let transforms = admin.control.ask_async(0, |shard| async move {
        daemon_transform::status::list(&shard).await
    });
    let nodes = (admin.control).ask_async(0, |shard| ask_nodes(Asker::new(shard, Vec::new())));
    let (mqtt, transforms, nodes) = join3(crate::mqtt::report(admin), transforms, nodes).await;
    let responded = known(nodes.as_ref().map(|_| ()));
    let nodes = nodes.unwrap_or_default();
    let decoded = nodes.mirrors.iter().map(|(status, cap)| {
        let mut mirror: Mirror = decode(status)?;
        mirror.month_bytes_max = *cap;
        Ok(mirror)
    });
    let site = SiteFacts {
        mqtt: known(mqtt).and_then(|body| decode(&body)),
        mirrors: responded.and_then(|()| decoded.collect()),
        sensors: None,
        transforms: known(transforms).and_then(|body| decode(&body)),
        nodes: nodes.reports,
        silent_nodes: nodes.silent_nodes,
    };
    (site, nodes.mirrors, nodes.flows)
}

/// What the nodes have responded.
#[derive(Default)]
struct NodeResponses {
    /// Of all nodes.
    mirrors: Mirrors,
    /// Of the other nodes.
    reports: Vec<(i32, Report)>,
    /// Of the other nodes, not summed yet.
    flows: Flows,
    silent_nodes: Vec<i32>,
}

async fn ask_nodes(asker: Rc<Asker>) -> NodeResponses {
    let mirrors = views::find_mirrors(Rc::clone(&asker));
    let (mirrors, texts) = join(mirrors, asker.ask_others(NodeChecks)).await;
    let mut responses = NodeResponses {
        mirrors,
        ..NodeResponses::default()
    };
    for (node, text) in texts {
        let body: Option<Value> = text.and_then(|text| serde_json::from_str(&text).ok());
        let body = body.unwrap_or_default();
        let Ok(report) = decode(&body) else {
            asker.add_silent_node(node);
            continue;
        };
        responses.reports.push((node, report));
        if let Some(flows) = body.get("node_flows").and_then(Value::as_array) {
            let decoded = flows.iter().filter_map(|flow| decode::<Flow>(flow).ok());
            responses.flows.all.extend(decoded);
        }
    }
    responses.silent_nodes = asker.silent_nodes();
    responses
}

async fn measure_volume(config: &Config) -> Known<Volume> {
    let (directory, reserve) = (config.data_dir.clone(), config.storage_reserve_bytes);
    let measure = move || {
        let space = known(mount::space(&directory, reserve))?;
        Ok(Volume {
            total_bytes: space.total_bytes,
            free_bytes: space.free_bytes,
            reserve_bytes: space.reserve_bytes(),
            volatile: Mount::of(&directory).and_then(|one| one.volatile_storage()),
        })
    };
    probe(measure).await?
}

/// Runs a function that blocks on the file system, which may hang.
async fn probe<T: Send + 'static>(function: impl FnOnce() -> T + Send + 'static) -> Known<T> {
    let finished = timeout(SHARD_ANSWER_TIMEOUT, spawn_blocking(function)).await;
    known(finished.map_err(|_| "the file system does not respond")?)
}

fn tier_bytes(status: &TierStatus) -> Option<Tier> {
    let partitions = || status.partitions.iter();
    (!status.partitions.is_empty()).then(|| Tier {
        remote_bytes: partitions().map(|one| one.remote_bytes).sum(),
        pending_bytes: partitions().map(|one| one.pending_bytes).sum(),
    })
}

fn known<T>(result: Result<T, impl ToString>) -> Known<T> {
    result.map_err(|error| error.to_string())
}

fn decode<T: DeserializeOwned>(body: &Value) -> Known<T> {
    known(T::deserialize(body))
}
