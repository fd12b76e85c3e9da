//! The web page: its routes, the checks of each request, and the facts that `web` renders.
//!
//! Invariants        1. [`protect`] and the guard of [`super::access`] cover every route.
//!                   2. few pages are built at once, and a client that leaves frees no turn early.
//! Reading order     [`views`], [`questions`], [`verdict`], [`health`], [`records`], [`actions`].

mod actions;
mod clients;
mod commands;
mod download;
mod health;
mod history;
mod limits;
mod logins;
mod plots;
mod questions;
mod records;
mod retained;
mod rights;
mod tabs;
mod verdict;
mod views;
mod warnings;

use std::net::SocketAddr;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use axum::middleware::Next;
use axum::response::{Html, IntoResponse, Response};
use axum::routing::{get, post};
use daemon_access::Listener;
use daemon_config::Config;
use daemon_config::listener::ListenerProtocol;
use daemon_node::shard::control::NoAnswer;
use daemon_node::shard::{Process, Shard};
use kafka_lite::catalog::{CatalogSnapshot, Topic};
use security::access::Resource;
use security::acl::Operation;
use tokio::sync::Semaphore;
use web::guard::{CONTENT_SECURITY_POLICY, Exposure, OPEN_LISTENER, Source};
use web::pages::Context;
use web::query::Query;

pub(super) use self::commands::routes as command_routes;
pub(crate) use self::history::{flash_life, uptime};
use self::limits::{PAGES_MAX, SEARCHES_MAX};
use self::questions::Asker;
pub(super) use self::questions::serve;
use self::rights::VisitorRights;
pub(super) use self::verdict::status;
pub(super) use self::views::partition_ends;
pub use self::warnings::keep_warning;
pub(super) use self::warnings::log;
use super::Admin;
use super::access::Caller;

static PAGES: Semaphore = Semaphore::const_new(PAGES_MAX);
static SEARCHES: Semaphore = Semaphore::const_new(SEARCHES_MAX);

/// An HTTP status and a sentence.
pub(super) type Refusal = (StatusCode, String);

/// How one listener is reached.
pub(super) struct Site {
    exposure: Exposure,
    /// The host names that are known to mean this machine.
    own_names: Vec<String>,
    /// The node serves `kafka.listen`, where every local user can read the records anyway.
    has_open_kafka_port: bool,
}

/// One request for a page.
struct Visit {
    admin: Arc<Admin>,
    caller: Caller,
    context: Context,
}

#[derive(Clone, Copy)]
enum View {
    Overview,
    Topics,
    Topic,
    Records,
    Record,
    Groups,
    Group,
    Mqtt,
    MqttClient,
    MqttTopics,
    Retained,
    Users,
    Acls,
    RefusedLogins,
    Mirrors,
    Transforms,
    Logs,
    Cluster,
    Losses,
    Doctor,
}

const VIEWS: [(&str, View); 20] = [
    ("/", View::Overview),
    ("/ui/topics", View::Topics),
    ("/ui/topic", View::Topic),
    ("/ui/records", View::Records),
    ("/ui/record", View::Record),
    ("/ui/groups", View::Groups),
    ("/ui/group", View::Group),
    ("/ui/mqtt", View::Mqtt),
    ("/ui/mqtt/topics", View::MqttTopics),
    ("/ui/mqtt/client", View::MqttClient),
    ("/ui/mqtt/retained", View::Retained),
    ("/ui/users", View::Users),
    ("/ui/acls", View::Acls),
    ("/ui/refused-logins", View::RefusedLogins),
    ("/ui/mirrors", View::Mirrors),
    ("/ui/transforms", View::Transforms),
    ("/ui/logs", View::Logs),
    ("/ui/cluster", View::Cluster),
    ("/ui/losses", View::Losses),
    ("/ui/doctor", View::Doctor),
];

impl Site {
    pub(super) fn new(listener: &Listener, bound: SocketAddr, process: &Process) -> Arc<Self> {
        let exposure = match bound.ip().to_canonical().is_loopback() {
            _ if listener.config.authenticates() => Exposure::Authenticated,
            true => Exposure::Loopback,
            false => Exposure::Network,
        };
        Arc::new(Self {
            exposure,
            has_open_kafka_port: process.config.kafka_listen.is_some()
                && !process.config.is_witness,
            own_names: process.host_names(),
        })
    }

    /// Whether other machines reach it without a login.
    pub(super) fn is_open(&self) -> bool {
        self.exposure == Exposure::Network
    }

    /// Whether this caller gets no contents of records, no users and no actions.
    fn hides_contents(&self, caller: &Caller) -> bool {
        match self.exposure {
            _ if caller.is_on_local_socket => false,
            Exposure::Authenticated => false,
            Exposure::Loopback => daemon_access::proof::has_logins() && !self.has_open_kafka_port,
            Exposure::Network => true,
        }
    }

    /// Refuses DNS rebinding on the JSON routes. Only browsers are checked, so that other clients
    /// may use any name.
    ///
    /// Errors: the response that refuses the request.
    pub(super) fn allow_browser(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        let text = |name| {
            headers
                .get::<header::HeaderName>(name)
                .map(|value| value.to_str().unwrap_or("Mozilla/"))
        };
        let is_browser = source(headers).is_browser(
            true,
            text(header::USER_AGENT),
            text(header::ACCEPT_LANGUAGE),
        );
        match source(headers).check_host(self.exposure, &self.own_names) {
            Err(reason) if is_browser => Err((StatusCode::FORBIDDEN, reason + "\n")),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// For a route outside the page that may return the contents of records.
    ///
    /// Errors: the response that refuses the request.
    pub(super) fn allow_contents(
        &self,
        caller: &Caller,
        headers: &HeaderMap,
    ) -> Result<(), Refusal> {
        if caller.is_on_local_socket {
            return Ok(());
        }
        let checked = match self.hides_contents(caller) {
            true => Err(OPEN_LISTENER.to_owned()),
            false => source(headers).check_host(self.exposure, &self.own_names),
        };
        checked.map_err(|reason| (StatusCode::FORBIDDEN, reason + "\n"))
    }
}

/// The name and the URL of the first admin listener that has a login.
fn login_listener(config: &Config) -> Option<(String, String)> {
    let listener = config.listeners.iter().find(|listener| {
        listener.protocol == ListenerProtocol::Admin && listener.authenticates()
    })?;
    let mut address = listener.listen.clone();
    if daemon_config::cluster::is_unspecified(&address) {
        address.host = daemon_config::machine_name();
    }
    let scheme = listener.certificate.as_ref().map_or("http", |_| "https");
    Some((listener.name.clone(), format!("{scheme}://{address}/")))
}

fn source(headers: &HeaderMap) -> Source<'_> {
    // A value that is not text matches nothing that is allowed.
    let text = |name: &str| {
        headers
            .get(name)
            .map(|value| value.to_str().unwrap_or("?.?"))
    };
    Source {
        host: text("host"),
        origin: text("origin"),
        site: text("sec-fetch-site"),
        mode: text("sec-fetch-mode"),
    }
}

/// Starts the sampling of the metrics and flows, and serves the shards' requests for the verdict.
pub(super) fn start(admin: &Arc<Admin>) {
    tokio::spawn(history::sample(Arc::clone(admin)));
    tokio::spawn(crate::flows::marks::keep(Arc::clone(admin)));
    tokio::spawn(verdict::serve_shards(Arc::clone(admin)));
}

fn wall_clock_ms() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    i64::try_from(now.unwrap_or_default().as_millis()).unwrap_or(i64::MAX)
}

/// All routes of the page, without their layers.
pub(super) fn routes() -> Router<Arc<Admin>> {
    let mut router = Router::new()
        .route("/ui/actions/{action}", post(actions::handle))
        .route("/ui/records.csv", get(download::handle));
    for (path, view) in VIEWS {
        router = router.route(path, get(handle).layer(Extension(view)));
    }
    for (path, kind, content) in web::ASSETS {
        let headers = [
            (header::CONTENT_TYPE, kind),
            (header::CACHE_CONTROL, "private, max-age=300"),
        ];
        router = router.route(path, get(move || std::future::ready((headers, content))));
    }
    router
}

/// The layer that keeps other web sites out. It comes before the login.
pub(super) async fn protect(
    State(site): State<Arc<Site>>,
    request: Request,
    next: Next,
) -> Response {
    let checked = {
        let source = source(request.headers());
        let host = source.check_host(site.exposure, &site.own_names);
        host.and_then(|()| source.check_site(request.method().is_safe()))
    };
    let mut response = match checked {
        Ok(()) => next.run(request).await,
        Err(reason) => (StatusCode::FORBIDDEN, reason + "\n").into_response(),
    };
    for (name, value) in [
        ("content-security-policy", CONTENT_SECURITY_POLICY),
        ("x-content-type-options", "nosniff"),
        ("cross-origin-resource-policy", "same-origin"),
        // With `no-referrer`, a browser would post with `Origin: null`.
        ("referrer-policy", "same-origin"),
        ("cache-control", "no-store"),
        // A browser would keep up to six of the few connections of this listener.
        ("connection", "close"),
    ] {
        response
            .headers_mut()
            .entry(name)
            .or_insert(HeaderValue::from_static(value));
    }
    response
}

async fn handle(
    State(admin): State<Arc<Admin>>,
    Extension(view): Extension<View>,
    Extension(site): Extension<Arc<Site>>,
    Extension(caller): Extension<Caller>,
    uri: Uri,
) -> Response {
    let turn = match matches!(view, View::Records | View::Record | View::Retained) {
        true => SEARCHES.acquire().await,
        false => PAGES.acquire().await,
    };
    let mut visit = Visit::new(admin, &site, caller, &uri);
    let built = tokio::spawn(async move {
        let _turn = turn;
        match visit.render(view).await {
            Ok(page) => Html(page).into_response(),
            Err((status, reason)) => {
                let title = status.canonical_reason().unwrap_or("Error");
                (status, Html(visit.context.error(title, &reason))).into_response()
            }
        }
    });
    built
        .await
        .unwrap_or_else(|_stopping| StatusCode::SERVICE_UNAVAILABLE.into_response())
}

impl Visit {
    fn new(admin: Arc<Admin>, site: &Site, caller: Caller, uri: &Uri) -> Self {
        let config = &admin.process.config;
        let is_open = site.hides_contents(&caller);
        let may_alter = caller.access().allows(Operation::Alter, Resource::CLUSTER);
        let context = Context {
            host: daemon_config::machine_name(),
            node: i32::try_from(config.node_id)
                .ok()
                .filter(|_| config.cluster.is_some()),
            now_ms: wall_clock_ms(),
            corrected_now_ms: wall_clock_ms(),
            query: Query::parse(uri.query().unwrap_or_default().as_bytes()),
            may_act: !is_open && may_alter,
            exposure: Some(site.exposure),
            login_listener: login_listener(config),
            rights: None,
            is_open,
            allows_remote_changes: may_alter,
            unused: Vec::new(),
            silent_nodes: Vec::new(),
        };
        Self {
            admin,
            caller,
            context,
        }
    }

    /// Finds the tabs and the links that a page offers to this visitor.
    async fn prepare_links(&mut self) {
        let control = &self.admin.control;
        let asked = control.ask(0, |shard| (tabs::unused_features(shard), shard.catalog()));
        let (unused, catalog) = asked.await.ok().unzip();
        self.context.unused = unused.unwrap_or_default();
        self.context.rights = Some(Arc::new(VisitorRights {
            access: self.caller.access().clone(),
            is_open: self.context.is_open,
            catalog,
        }));
    }

    async fn render(&mut self, view: View) -> Result<String, Refusal> {
        history::handle_visit();
        self.prepare_links().await;
        let asked = self.admin.control.ask(0, |shard| shard.corrected_now_ms());
        if let Ok(now_ms) = asked.await {
            self.context.corrected_now_ms = now_ms;
        }
        match view {
            View::Overview => health::overview(self).await,
            View::Topics => views::topics(self).await,
            View::Topic => views::topic(self).await,
            View::Records => records::browser(self).await,
            View::Record => records::single(self).await,
            View::Groups => views::groups(self).await,
            View::Group => views::group(self).await,
            View::Mqtt => views::mqtt(self).await,
            View::MqttTopics => Ok(views::mqtt_topics(self).await),
            View::MqttClient => clients::client(self).await,
            View::Retained => retained::single(self).await,
            View::Users => logins::users(self).await,
            View::Acls => logins::acls(self).await,
            View::RefusedLogins => logins::refused(self).await,
            View::Mirrors => views::mirrors(self).await,
            View::Transforms => views::transforms(self).await,
            View::Logs => views::logs(self).await,
            View::Cluster => views::cluster(self).await,
            View::Losses => views::losses(self).await,
            View::Doctor => health::doctor(self).await,
        }
    }

    /// Runs `task` on shard 0, and notes the nodes that did not respond to it.
    async fn gather<T, F>(
        &mut self,
        task: impl FnOnce(Rc<Asker>) -> F + Send + 'static,
    ) -> Result<T, Refusal>
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
    {
        let silent = self.context.silent_nodes.clone();
        let asked = self
            .admin
            .control
            .ask_async(0, move |shard: Rc<Shard>| async move {
                let asker = Asker::new(shard, silent);
                let result = task(Rc::clone(&asker)).await;
                (result, asker.silent_nodes())
            });
        let (result, silent) = asked.await.map_err(unavailable)?;
        self.context.silent_nodes = silent;
        Ok(result)
    }

    async fn catalog(&self) -> Result<Arc<CatalogSnapshot>, Refusal> {
        let asked = self.admin.control.ask(0, |shard| shard.catalog());
        asked.await.map_err(unavailable)
    }

    /// The topic of the URL, if the user may apply `operation` to it.
    fn topic(&self, operation: Operation) -> Result<String, Refusal> {
        let name = self.context.query.text("topic");
        self.caller.require(operation, Resource::topic(name))?;
        Ok(name.to_owned())
    }

    /// Whether the user may see the contents of a topic.
    fn require_contents(&self, topic: &str) -> Result<(), Refusal> {
        if self.context.is_open {
            return Err((StatusCode::FORBIDDEN, OPEN_LISTENER.to_owned()));
        }
        self.caller.require(Operation::Read, Resource::topic(topic))
    }
}

fn unavailable(no_answer: NoAnswer) -> Refusal {
    let reason = format!("The broker is not well: {no_answer}. Read its log, and check the disk.");
    (StatusCode::SERVICE_UNAVAILABLE, reason)
}

fn not_found(kind: &str, name: &str) -> Refusal {
    (
        StatusCode::NOT_FOUND,
        format!("There is no {kind} “{name}”."),
    )
}

/// The partitions of a topic that a form selects: this one, or all.
fn selected_partitions(topic: &Topic, index: Option<i32>) -> Result<Range<i32>, Refusal> {
    let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
    match index {
        None => Ok(0..count),
        Some(index) if index < count => Ok(index..index + 1),
        Some(index) => Err(invalid(format!(
            "There is no partition {index}. The last one of this topic is {}.",
            count - 1
        ))),
    }
}

fn invalid(reason: String) -> Refusal {
    (StatusCode::BAD_REQUEST, reason)
}
