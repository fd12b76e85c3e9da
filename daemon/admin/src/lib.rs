//! The control thread: admin HTTP, and questions to the shards.
//!
//! What it is        a tokio runtime of one thread for what is neither hot nor small. It talks to
//!                   shards through the same rings as they do among themselves.
//! Invariants        1. a shard that does not answer within `SHARD_ANSWER_TIMEOUT` counts as not
//!                      healthy; nobody waits for it longer. 2. no other web site changes
//!                      anything: outside of [`page`], a POST that has an `Origin` is refused.

mod access;
mod bridges;
mod bundle_users;
mod cluster;
pub mod cluster_secret;
pub mod degraded;
mod flash;
mod flows;
mod group_lag;
mod limits;
mod listener;
mod local_socket;
mod losses;
mod mirror_commands;
mod mirror_replay;
mod mirror_request;
mod mirror_verify;
mod mirrors;
mod moves;
mod mqtt;
mod mqtt_topics;
mod orders;
mod page;
pub mod process_info;
mod readers;
mod recovery;
mod site;
mod tier;
mod transforms;
mod transport;
mod usage;

use std::future::IntoFuture;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::extract::connect_info::IntoMakeServiceWithConnectInfo;
use axum::extract::{Extension, Request, State};
use axum::http::{Method, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use daemon_access::Listener;
use daemon_bridge::Bridges;
use daemon_config::Config;
use daemon_config::local_socket::CLIENT_ADDRESS;
use daemon_node::shard::control::Control;
use daemon_node::shard::{Process, Shard};
use daemon_runtime::io::disk::FileDriver;
use daemon_runtime::lock::lock;
use daemon_runtime::metrics::{Collector, Family, Kind, Sample, prometheus};
use daemon_runtime::sys::memory::ResidentMemory;
use health::Finding;
use health::certificates::Files;
use tracing::{error, warn};

pub use self::bundle_users::{BundleProblems, import_bundle_users};
use self::listener::{AdminListener, Peer};
pub use self::local_socket::{HttpClients, LocalSocket};
pub use self::mqtt::serve_mqtt_status;
pub use self::orders::{OrderStatus, OwnFiles, take_orders};
pub use self::page::keep_warning;

/// What the admin routes work with.
pub struct Admin {
    /// What all shards share.
    pub process: Arc<Process>,
    /// The way to the shards.
    pub control: Arc<Control>,
    /// `storage.discard`
    pub discards_records: bool,
    /// How the shards reach files.
    pub driver: FileDriver,
    /// The bridges to other MQTT brokers.
    pub bridges: Arc<Bridges>,
    /// The state of the files of each listener and uplink.
    pub files: Mutex<Vec<Arc<Mutex<Files>>>>,
    /// How the node takes orders from the centre.
    pub orders: OrderStatus,
    /// What is wrong with the node's bundle.
    pub bundle_problems: BundleProblems,
    /// A change of the cluster secret.
    pub cluster_secret: cluster_secret::SecretChange,
    /// Finds what a start would find wrong with the configuration and its files. It blocks.
    pub check_next_start: Arc<dyn Fn() -> Option<health::node::StartProblem> + Send + Sync>,
    /// Runs the probes of `sluice doctor`, given `/config`, `/mirrors` and the verdict. It blocks.
    pub doctor:
        fn(Config, process_info::Description, serde_json::Value, Vec<Finding>) -> Vec<Finding>,
}

impl Admin {
    /// The numbers of all shards that answer.
    async fn samples(&self) -> Vec<Sample> {
        let mut process = Collector::new(None);
        let mut samples = Vec::new();
        let mut silent = 0;
        let ask = |id| self.control.ask_async(id, Shard::samples);
        for response in futures_util::future::join_all(self.control.shards().map(ask)).await {
            match response {
                Ok(mut of_shard) => samples.append(&mut of_shard),
                Err(no_answer) => {
                    warn!(%no_answer, "shard did not return its metrics");
                    silent += 1;
                }
            }
        }
        let mut lags = storage_policy::readers::Report::default();
        if !self.bridges.all().is_empty() && silent == 0 {
            let of_node = |shard| async move { daemon_node::readers::of_node(&shard).await };
            lags = self.control.ask_async(0, of_node).await.unwrap_or_default();
        }
        for bridge in self.bridges.all() {
            bridge.collect(&mut process, &lags);
        }
        self.orders.collect(&mut process);
        daemon_node_base::limit_events::collect(&mut process);
        process.number(&DISCARD, &[], u64::from(self.discards_records));
        process_info::collect(&mut process, false);
        process.number(&SILENT, &[], silent);
        process.number(&DRIVER, &[("driver", self.driver.name())], 1);
        if let Some(bytes) = ResidentMemory::default().bytes() {
            process.number(&RESIDENT, &[], bytes);
        }
        #[cfg(feature = "count-allocations")]
        add_allocations(&mut process);
        samples.append(&mut process.into_samples());
        samples
    }
}

/// Serves admin HTTP; called inside the control runtime, and only when all shards are open.
///
/// # Errors
/// What the system says about the listener.
pub fn start(socket: TcpListener, listener: Arc<Listener>, admin: &Arc<Admin>) -> io::Result<()> {
    socket.set_nonblocking(true)?;
    let routes = guarded_routes(&listener, socket.local_addr()?, admin);
    let served = Some((listener, Arc::clone(&admin.control)));
    let listener = AdminListener::new(tokio::net::TcpListener::from_std(socket)?, served);
    tokio::spawn(report_failure(axum::serve(listener, routes)));
    Ok(())
}

/// Serves admin HTTP on the [`LocalSocket`], under the same conditions as [`start`].
pub fn serve_local_clients(clients: HttpClients, admin: &Arc<Admin>) {
    let routes = guarded_routes(&Listener::keyed("admin.listen"), CLIENT_ADDRESS, admin);
    tokio::spawn(report_failure(axum::serve(clients, routes)));
}

async fn report_failure(server: impl IntoFuture<Output = io::Result<()>>) {
    if let Err(error) = server.await {
        error!(%error, "admin HTTP server failed");
    }
}

/// All routes of a listener that is `bound` to this address.
fn guarded_routes(
    listener: &Arc<Listener>,
    bound: SocketAddr,
    admin: &Arc<Admin>,
) -> IntoMakeServiceWithConnectInfo<Router, Peer> {
    process_info::set_cluster_id(&admin.process.identity.cluster_id);
    let site = page::Site::new(listener, bound, &admin.process);
    let guard = access::Guard::new(Arc::clone(listener), admin, site.is_open());
    let routes = api_routes()
        // A layer covers only the routes above it.
        .layer(middleware::from_fn_with_state(
            Arc::clone(&guard),
            access::guard,
        ))
        .layer(middleware::from_fn(refuse_pages));
    page::routes()
        .layer(middleware::from_fn_with_state(guard, access::guard))
        .layer(middleware::from_fn_with_state(
            Arc::clone(&site),
            page::protect,
        ))
        .merge(routes)
        .layer(Extension(site))
        .with_state(Arc::clone(admin))
        .into_make_service_with_connect_info::<Peer>()
}

/// The routes without the web page and without any guard.
fn api_routes() -> Router<Arc<Admin>> {
    Router::new()
        .route("/healthz", get(health))
        .route("/readyz", get(readiness))
        .route("/metrics", get(metrics))
        .route("/status", get(page::status))
        .route("/config", get(process_info::configuration))
        .route("/cluster", get(cluster::status))
        .merge(moves::routes())
        .route(
            "/cluster/recovery",
            get(recovery::describe).post(recovery::carry_out),
        )
        .route(
            "/cluster/nodes/{id}/abandon",
            get(recovery::abandon).post(recovery::abandon),
        )
        .route("/tier", get(tier::status))
        .route("/tier/claim", get(tier::claim).post(tier::claim))
        .route("/tier/flush", get(tier::flush).post(tier::flush))
        .merge(site::routes())
        .route("/log", get(page::log))
        .route("/losses", get(losses::list))
        .route("/mqtt", get(mqtt::status))
        .route("/mqtt/topics", get(mqtt_topics::list))
        .merge(page::command_routes())
        .merge(bridges::routes())
        .route("/mirrors", get(mirrors::status))
        .route("/time", get(mirror_replay::corrected_time))
        .route("/readers", get(readers::list))
        .route("/readers/{kind}/{name}/forget", post(readers::forget))
        .merge(mirror_verify::routes())
        .route("/mirrors/{name}/commands", get(mirror_commands::list))
        .route(
            "/mirrors/{name}/commands/{decision}",
            post(mirror_commands::decide),
        )
        .route("/mirrors/{name}/pause", post(mirrors::pause))
        .route("/mirrors/{name}/resume", post(mirrors::resume))
        .route("/mirrors/{name}/retry", post(mirrors::retry))
        .route("/mirrors/{name}/retry/{topic}", post(mirrors::retry_topic))
        .route(
            "/mirrors/{name}/replay/{topic}",
            post(mirror_replay::replay),
        )
        .route(
            "/mirrors/{name}/request/{topic}",
            post(mirror_request::request),
        )
        .route(
            "/transforms",
            get(transforms::list).post(transforms::deploy),
        )
        .route("/transforms/{name}/logs", get(transforms::logs))
        .route("/transforms/{name}/pause", post(transforms::pause))
        .route("/transforms/{name}/resume", post(transforms::resume))
        .route("/transforms/{name}/delete", post(transforms::delete))
}

/// Browsers let any page post to this machine, and say which one it was.
async fn refuse_pages(
    Extension(site): Extension<Arc<page::Site>>,
    request: Request,
    next: Next,
) -> Response {
    // Some monitors name themselves as browsers do.
    let is_monitoring = ["/healthz", "/readyz", "/metrics"].contains(&request.uri().path());
    if !is_monitoring && let Err(refusal) = site.allow_browser(request.headers()) {
        return refusal.into_response();
    }
    if request.method() == Method::POST && request.headers().contains_key(header::ORIGIN) {
        return (
            StatusCode::FORBIDDEN,
            "requests from web pages (with an Origin header) are refused\n",
        )
            .into_response();
    }
    next.run(request).await
}

/// Healthy means that every shard answers.
async fn health(State(admin): State<Arc<Admin>>) -> Response {
    answer(admin.control.ask_all(|_| None).await)
}

/// Ready means that every shard answers and takes records; HTTP starts after recovery.
async fn readiness(State(admin): State<Arc<Admin>>) -> Response {
    let trouble = admin.control.ask_all(daemon_node::health::trouble).await;
    // An update that has made a key unreadable must not count as good.
    let of_listener = || {
        lock(&admin.files)
            .iter()
            .find_map(|one| lock(one).listener_problem())
    };
    answer(trouble.or_else(of_listener))
}

fn answer(trouble: Option<String>) -> Response {
    match trouble {
        None => "ok\n".into_response(),
        Some(line) => (StatusCode::SERVICE_UNAVAILABLE, line + "\n").into_response(),
    }
}

async fn metrics(
    State(admin): State<Arc<Admin>>,
    Extension(caller): Extension<access::Caller>,
) -> Response {
    let rights = caller.access().clone();
    let lags = admin
        .control
        .ask_async(0, move |shard| group_lag::samples(shard, rights));
    // A silent shard is reported by the other samples.
    let flows = Box::pin(flows::samples(&admin, &caller));
    let usage = Box::pin(usage::samples(&admin, &caller));
    let (mut samples, lags, flows, usage) =
        futures_util::future::join4(admin.samples(), lags, flows, usage).await;
    samples.extend(flows);
    samples.extend(usage);
    samples.extend(lags.unwrap_or_default());
    if let Some(life) = page::flash_life(&admin) {
        let mut collector = Collector::new(None);
        flash::collect(&life, &mut collector);
        samples.extend(collector.into_samples());
    }
    let text = prometheus::render(&samples);
    ([(header::CONTENT_TYPE, prometheus::CONTENT_TYPE)], text).into_response()
}

#[cfg(feature = "count-allocations")]
fn add_allocations(collector: &mut Collector) {
    let (count, bytes) = daemon_runtime::sys::counting_allocator::counted();
    collector.number(&ALLOCATIONS, &[], count);
    collector.number(&ALLOCATED, &[], bytes);
}

#[cfg(feature = "count-allocations")]
static ALLOCATIONS: Family = Family {
    name: "sluice_allocations_total",
    help: "Allocations of the process (only in a build that counts them).",
    kind: Kind::Counter,
};
#[cfg(feature = "count-allocations")]
static ALLOCATED: Family = Family {
    name: "sluice_allocated_bytes_total",
    help: "Bytes allocated (only in a build that counts them).",
    kind: Kind::Counter,
};
static SILENT: Family = Family {
    name: "sluice_shards_silent",
    help: "Shards that did not respond before the metrics timeout.",
    kind: Kind::Gauge,
};
static RESIDENT: Family = Family {
    name: "sluice_resident_memory_bytes",
    help: "Resident memory of the process.",
    kind: Kind::Gauge,
};
static DISCARD: Family = Family {
    name: "sluice_storage_discard",
    help: "1 if storage.discard is on: records are acknowledged and not stored.",
    kind: Kind::Gauge,
};
static DRIVER: Family = Family {
    name: "sluice_io_driver",
    help: "1 for the I/O driver in use.",
    kind: Kind::Gauge,
};
