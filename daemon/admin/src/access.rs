//! Who may use the admin routes of a listener, and the audit of what they change.
//!
//! One layer guards every route, so a new one cannot be forgotten. Reading needs Describe on the
//! cluster, `/config` DescribeConfigs, and every other method Alter. A route that reads or writes
//! topics asks its [`Caller`] in addition.
//!
//! Invariants        1. only `/healthz` and `/readyz` need no login.
//!                   2. on a listener without authentication no read waits for a shard.
//!                   3. with authentication, a change is authorized by the rules that a majority
//!                      has confirmed, and fails if they change before its body has arrived.
//!                   4. all rights come from `security::proof`, also those of orders.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};

use axum::body::{Body, Bytes};
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use daemon_access::entrance::{MTLS, NO_COMMON_NAME};
use daemon_access::limits::CHANGE_WITHOUT_QUORUM;
use daemon_access::{Client, Listener, Session};
use daemon_node::controller;
use daemon_node::shard::Shard;
use daemon_node::shard::control::Control;
use daemon_runtime::task;
use fleet::Order;
use futures_util::{StreamExt, stream};
use security::access::{Access, Resource};
use security::acl::Operation;
use security::kafka::changes::UNKNOWN;
use security::limits::LOGIN_FRAME_BYTES_MAX;

use super::Admin;
use super::listener::Peer;

/// The routes for probes, which cannot log in and learn only whether the broker is well.
const PUBLIC_PATHS: [&str; 2] = ["/healthz", "/readyz"];

const NO_QUORUM: &str = "this node cannot reach a majority of the cluster, so its secured \
    listeners take no changes; to recover or promote it, use admin.listen on its machine\n";

const NO_REMOTE_CHANGES: &str = "this listener has no login, and takes no changes from other \
    machines (admin.remote.changes = false); run the command on the gateway, with sudo if any \
    listener has a login, or use an admin listener with a login\n";

const NO_PROOF: &str = "; this gateway has logins, so run the command on it with sudo, or log in \
    at an admin listener that has authentication";

/// The state of the layer of one listener.
pub(super) struct Guard {
    listener: Arc<Listener>,
    control: Arc<Control>,
    /// Other machines reach it without a login, and `admin.remote.changes` is false.
    is_read_only: bool,
}

/// The client of a request, as an extension of that request.
#[derive(Clone)]
pub(crate) struct Caller {
    client: Client,
    access: Access,
    control: Arc<Control>,
    /// It has proved that it runs on this machine.
    pub(crate) is_on_local_socket: bool,
    /// Method and path.
    request: String,
    /// What the audit record of a change says instead of the query.
    pub(crate) detail: Arc<OnceLock<String>>,
}

/// A change in progress. It is recorded when this is dropped, even if its client has left.
struct PendingChange {
    caller: Caller,
    query: String,
    result: String,
}

/// What a request offers as proof.
enum Proof {
    Password(String, Vec<u8>),
    Certificate(Option<String>),
}

impl Guard {
    pub(super) fn new(listener: Arc<Listener>, admin: &Admin, is_open: bool) -> Arc<Self> {
        Arc::new(Self {
            listener,
            control: Arc::clone(&admin.control),
            is_read_only: is_open && !admin.process.config.admin_allows_remote_changes,
        })
    }

    /// The client with its rights; `None` if it has not proved who it is.
    async fn log_in(&self, peer: &Peer, client: Client, proof: Proof) -> Option<(Client, Access)> {
        // The login and its penalty go on when the client hangs up, and count until they end.
        let standing = peer.standing().clone();
        let control = Arc::clone(&self.control);
        let login = tokio::spawn(async move {
            let _standing = standing;
            let checked = control.call(0, move |shard, answer| {
                let shard = Rc::clone(shard);
                task::spawn(async move {
                    // The asker may have given up.
                    drop(answer.send(check(&shard, Session::new(client), proof).await));
                });
            });
            checked.await.ok()?
        });
        let known = login.await.ok()??;
        peer.admit().await;
        Some(known)
    }

    /// Records that an operation on the cluster is denied, and returns the response.
    fn refuse(&self, caller: &Caller, operation: Operation) -> (StatusCode, String) {
        if !self.is_read_only {
            return caller.deny(operation, Resource::CLUSTER.to_string());
        }
        caller.report(|shard, client, request| client.report_remote_change(shard, request));
        (StatusCode::FORBIDDEN, NO_REMOTE_CHANGES.to_owned())
    }

    /// Why the listener serves nobody yet.
    async fn waiting_reason(&self) -> Option<String> {
        if !self.listener.config.authenticates() {
            return None;
        }
        let asked = self
            .control
            .ask(0, |shard| controller::secured_listeners_wait(shard));
        match asked.await {
            Ok(reason) => reason.map(|reason| format!("{reason}\n")),
            Err(no_answer) => Some(format!("{no_answer}\n")),
        }
    }

    /// The rights of a client once this node has all committed changes; `None` if it is cut off.
    async fn confirm_rights(&self, client: Client) -> Option<Access> {
        let confirmed = self.control.call(0, move |shard, answer| {
            let shard = Rc::clone(shard);
            task::spawn(async move {
                let caught_up = controller::catch_up(&shard).await;
                if caught_up.is_err() {
                    CHANGE_WITHOUT_QUORUM.reached(format_args!("client {}", client.peer));
                }
                // The asker may have given up.
                drop(answer.send(caught_up.ok().map(|()| client.access(&shard))));
            });
        });
        confirmed.await.ok()?
    }
}

async fn check(shard: &Rc<Shard>, session: Session, proof: Proof) -> Option<(Client, Access)> {
    match proof {
        Proof::Password(user, password) => {
            if session.begin_login(shard).await {
                session.log_in(shard, &user, password).await;
            }
        }
        Proof::Certificate(Some(user)) => session.accept(shard, &user, MTLS),
        Proof::Certificate(None) => session.reject(shard, None, MTLS, NO_COMMON_NAME).await,
    }
    session.user()?;
    Some((Client::clone(&session), session.access(shard)))
}

/// The user and password of an `Authorization: Basic` header.
fn password_of(headers: &HeaderMap) -> Option<Proof> {
    let (scheme, encoded) = headers
        .get(header::AUTHORIZATION)?
        .to_str()
        .ok()?
        .split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") || encoded.len() > LOGIN_FRAME_BYTES_MAX {
        return None;
    }
    let decoded = BASE64.decode(encoded.trim()).ok()?;
    let mut parts = decoded.splitn(2, |byte| *byte == b':');
    let user = std::str::from_utf8(parts.next()?).ok()?;
    Some(Proof::Password(user.to_owned(), parts.next()?.to_vec()))
}

/// The layer around all routes.
pub(super) async fn guard(
    State(guard): State<Arc<Guard>>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    request: Request,
    next: Next,
) -> Response {
    let mut response = serve(Arc::clone(&guard), peer.clone(), request, next).await;
    if !guard.listener.config.authenticates()
        && let Some(Ok(socket)) = daemon_access::proof::announcement().map(HeaderValue::try_from)
    {
        (response.headers_mut()).insert(daemon_config::local_socket::HEADER, socket);
    }
    // A browser keeps six idle connections, so three browsers would make all other clients wait.
    if peer.is_crowded() {
        let close = HeaderValue::from_static("close");
        response.headers_mut().insert(header::CONNECTION, close);
    }
    response
}

async fn serve(guard: Arc<Guard>, peer: Peer, mut request: Request, next: Next) -> Response {
    let (path, is_read) = (request.uri().path().to_owned(), request.method().is_safe());
    if !guard.listener.config.authenticates() {
        peer.admit().await;
    }
    if is_read && PUBLIC_PATHS.contains(&path.as_str()) {
        return next.run(request).await;
    }
    if let Some(line) = guard.waiting_reason().await {
        return (StatusCode::SERVICE_UNAVAILABLE, line).into_response();
    }
    let client = Client::new(Arc::clone(&guard.listener), peer.address);
    let client = client.with_owner_proof(peer.is_owner);
    let proof = match guard.listener.takes_passwords() {
        true => password_of(request.headers()),
        false => Some(Proof::Certificate(peer.common_name.get().cloned())),
    };
    let known = match proof {
        _ if !client.is_restricted() => {
            let access = client.access_without_login(guard.is_read_only);
            Some((client, access))
        }
        Some(proof) => guard.log_in(&peer, client, proof).await,
        None => None,
    };
    let Some((client, access)) = known else {
        let challenge = [(
            header::WWW_AUTHENTICATE,
            "Basic realm=\"Sluice\", charset=\"UTF-8\"",
        )];
        let line = "this listener needs a valid user name and password, or a client certificate\n";
        return (StatusCode::UNAUTHORIZED, challenge, line).into_response();
    };
    *peer.last_login() = client.is_restricted().then(|| client.clone());
    let mut caller = Caller {
        client,
        access,
        control: Arc::clone(&guard.control),
        is_on_local_socket: peer.is_on_local_socket,
        request: format!("{} {path}", request.method()),
        detail: Arc::default(),
    };
    if !is_read && caller.client.is_restricted() {
        let Some(access) = guard.confirm_rights(caller.client.clone()).await else {
            return (StatusCode::SERVICE_UNAVAILABLE, NO_QUORUM).into_response();
        };
        caller.access = access;
        request = request.map(|body| caller.clone().check_at_end(body));
    }
    let operation = match is_read {
        true if path == "/config" => Operation::DescribeConfigs,
        true => Operation::Describe,
        false => Operation::Alter,
    };
    if !caller.access.allows(operation, Resource::CLUSTER) {
        return guard.refuse(&caller, operation).into_response();
    }
    let mut change = (!is_read).then(|| PendingChange {
        caller: caller.clone(),
        query: request.uri().query().unwrap_or_default().to_owned(),
        result: UNKNOWN.to_owned(),
    });
    request.extensions_mut().insert(caller);
    let response = next.run(request).await;
    if let Some(change) = &mut change {
        change.result = response.status().as_u16().to_string();
    }
    response
}

impl Caller {
    /// Whether it calls from another machine without a login.
    pub(crate) fn is_anonymous_from_network(&self) -> bool {
        self.client.user().is_none() && !self.client.peer.ip().to_canonical().is_loopback()
    }

    /// Whether it may see the settings, and so the names of rules, filters and patterns.
    pub(crate) fn may_see_settings(&self) -> bool {
        self.access
            .allows(Operation::DescribeConfigs, Resource::CLUSTER)
    }

    /// The signer of an order. No ACL applies, because orders can call only a fixed list of routes.
    pub(super) fn of_order(control: &Arc<Control>, signer: &str, order: &Order) -> Self {
        let (listener, nowhere) = (Listener::keyed("fleet"), SocketAddr::from(([0_u8; 4], 0)));
        let client = Client::logged_in(listener, nowhere, signer).with_owner_proof(true);
        Self {
            access: client.access_without_login(false),
            client,
            control: Arc::clone(control),
            is_on_local_socket: false,
            request: format!("{} {}", order.method, order.path),
            detail: Arc::default(),
        }
    }

    /// Adds an order to the audit trail, also one that only reads.
    pub(super) fn report_order(&self, order: &Order, status: u16) {
        let changes = self.detail.get().map(|detail| format!(", {detail}"));
        let detail = format!("order {}{}", order.serial, changes.unwrap_or_default());
        self.report(move |shard, client, request| {
            let (resource, result) = (Resource::CLUSTER.to_string(), status.to_string());
            client.report_change(shard, request, [&resource, &detail, &result]);
        });
    }

    /// The name with which it has logged in.
    pub(super) fn user(&self) -> Option<&str> {
        self.client.user().map(|name| &**name)
    }

    /// Its rights, for a list that leaves out what it may not see.
    pub(super) const fn access(&self) -> &Access {
        &self.access
    }

    /// Checks one operation, and records a denial.
    ///
    /// Errors: the response that refuses the request.
    pub(crate) fn require(
        &self,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), (StatusCode, String)> {
        if self.access.allows(operation, resource) {
            return Ok(());
        }
        Err(self.deny(operation, resource.to_string()))
    }

    /// Records a denial, and returns the response that refuses the request.
    pub(crate) fn deny(&self, operation: Operation, resource: String) -> (StatusCode, String) {
        let remedy = match self.client.is_restricted() {
            true => "",
            false => NO_PROOF,
        };
        let line = format!(
            "not authorized: this needs {} on {resource}{remedy}\n",
            operation.name()
        );
        self.report(move |shard, client, request| {
            client.report_denial(shard, request, operation, resource);
        });
        (StatusCode::FORBIDDEN, line)
    }

    /// A body that ends with an error if the rights have changed while it arrived.
    fn check_at_end(self, body: Body) -> Body {
        let end = stream::once(async move {
            let client = self.client;
            match self.control.ask(0, move |shard| client.access(shard)).await {
                Ok(access) if access.is_unchanged(&self.access) => Ok(Bytes::new()),
                Ok(_) | Err(_) => Err(axum::Error::new("users or ACLs have changed; try again")),
            }
        });
        Body::from_stream(body.into_data_stream().chain(end))
    }

    fn report(&self, report: impl FnOnce(&Rc<Shard>, &Client, &str) + Send + 'static) {
        let (client, request) = (self.client.clone(), self.request.clone());
        on_shard(&self.control, move |shard| report(shard, &client, &request));
    }
}

/// Runs `report` on shard 0 without waiting for it.
pub(super) fn on_shard(control: &Arc<Control>, report: impl FnOnce(&Rc<Shard>) + Send + 'static) {
    let control = Arc::clone(control);
    // There is no runtime while the process ends.
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        drop(runtime.spawn(async move { control.ask(0, report).await }));
    }
}

impl Drop for PendingChange {
    fn drop(&mut self) {
        let detail = self.caller.detail.get().unwrap_or(&self.query).clone();
        let result = std::mem::take(&mut self.result);
        self.caller.report(move |shard, client, request| {
            client.report_change(
                shard,
                request,
                [&Resource::CLUSTER.to_string(), &detail, &result],
            );
        });
    }
}
