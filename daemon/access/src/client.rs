//! Who is at the other end of a connection, what it may do, and its entries in the audit trail.

use std::fmt::{self, Display};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};

use daemon_config::limits::TRIAL_TOPIC;
use daemon_node::shard::Shard;
use daemon_runtime::stream::refusal::explain_to_server;
use daemon_runtime::stream::tls_error;
use security::access::Access;
use security::acl::{ANONYMOUS, Operation};
use security::audit::{Event, Kind, shorten};
use security::partition_quota::Creator;
use security::proof::{Policy, Proof, decide};
use security::revocation::Grant;

use super::limits::{ACCESS_DENIED, LOGIN_FAILED, TLS_HANDSHAKE};
use super::{AccessService, ClientChain, Listener, audit};

/// A client. It can be sent between threads; its methods run on a shard.
#[derive(Clone)]
pub struct Client {
    /// Where it connected.
    pub listener: Arc<Listener>,
    /// From where.
    pub peer: SocketAddr,
    user: OnceLock<Arc<str>>,
    /// See [`Proof::Owner`].
    is_owner: bool,
    /// The client id of its CONNECT, for the list of refused logins.
    pub mqtt_client_id: OnceLock<Arc<str>>,
    /// What its login depends on.
    pub(super) grant: OnceLock<Grant>,
    /// The certificates that it has presented.
    pub(super) chain: OnceLock<Arc<ClientChain>>,
    /// Set when the node that relays it has found its certificate revoked.
    revoked_elsewhere: OnceLock<()>,
    /// Set when it has used the client id of `sluice doctor`.
    pub doctor: OnceLock<()>,
}

/// Leaves the credentials out.
impl fmt::Debug for Client {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?} at {}", self.name(), self.peer)
    }
}

impl Client {
    /// A client that has not logged in.
    pub fn new(listener: Arc<Listener>, peer: SocketAddr) -> Self {
        let user = OnceLock::new();
        let peer = super::loopback::client_address(&listener.config.listen, peer);
        Self {
            listener,
            peer,
            user,
            is_owner: false,
            mqtt_client_id: OnceLock::new(),
            grant: OnceLock::new(),
            chain: OnceLock::new(),
            revoked_elsewhere: OnceLock::new(),
            doctor: OnceLock::new(),
        }
    }

    /// A client that has proved to another node to be this user.
    pub fn logged_in(listener: Arc<Listener>, peer: SocketAddr, user: &str) -> Self {
        Self {
            listener,
            peer,
            user: OnceLock::from(Arc::<str>::from(user)),
            is_owner: false,
            mqtt_client_id: OnceLock::new(),
            grant: OnceLock::new(),
            chain: OnceLock::new(),
            revoked_elsewhere: OnceLock::new(),
            doctor: OnceLock::new(),
        }
    }

    /// Adds the [`Client::certificate_fingerprints`] that another node has sent.
    #[must_use]
    pub fn with_certificates(mut self, fingerprints: &[[u8; 32]]) -> Self {
        if let Some(chain) = ClientChain::of_fingerprints(fingerprints) {
            self.chain = OnceLock::from(Arc::new(chain));
        }
        self
    }

    /// Says whether it has the [`Proof::Owner`].
    #[must_use]
    pub fn with_owner_proof(self, is_owner: bool) -> Self {
        Self { is_owner, ..self }
    }

    /// Whether it has the [`Proof::Owner`].
    pub const fn is_owner(&self) -> bool {
        self.is_owner
    }

    /// Whether ACLs apply to it.
    pub fn is_restricted(&self) -> bool {
        self.listener.config.authenticates()
    }

    /// The name that it has proved.
    pub fn user(&self) -> Option<&Arc<str>> {
        self.user.get()
    }

    /// Its name in quotas and in the audit trail.
    pub(crate) fn name(&self) -> &str {
        self.user.get().map_or(ANONYMOUS, |user| user)
    }

    /// Whether it has presented a certificate.
    pub fn has_certificate(&self) -> bool {
        self.chain.get().is_some()
    }

    /// What a revocation list identifies its certificates by.
    pub fn certificate_fingerprints(&self) -> Vec<[u8; 32]> {
        self.chain
            .get()
            .map_or_else(Vec::new, |chain| chain.fingerprints())
    }

    /// The node that relays it has found its certificate revoked.
    pub fn revoke(&self) {
        self.revoked_elsewhere.get_or_init(|| ());
    }

    /// Whether its login has ended: the password was changed or deleted, the certificate revoked,
    /// or the user disconnected.
    pub fn is_revoked(&self, shard: &Shard) -> bool {
        let is_listed = |chain: &Arc<ClientChain>| chain.is_revoked(&self.listener);
        if self.chain.get().is_some_and(is_listed) || self.revoked_elsewhere.get().is_some() {
            return true;
        }
        match (self.user(), self.grant.get()) {
            (Some(name), Some(grant)) => grant.is_revoked(&shard.catalog(), name),
            (Some(_), None) => self.listener.takes_passwords(),
            (None, _) => false,
        }
    }

    /// Whether its user has been disconnected or deleted since the login, which ends sessions too.
    pub fn is_disconnected(&self, shard: &Shard) -> bool {
        let login = self.user().zip(self.grant.get());
        login.is_some_and(|(name, grant)| grant.is_disconnected(&shard.catalog(), name))
    }

    /// Its rights now. The result must not be kept.
    pub fn access(&self, shard: &Shard) -> Access {
        match self.is_restricted() {
            true => decide(Proof::Login(self.rights_of_login(shard)), policy(false)),
            false => self.access_without_login(false),
        }
    }

    /// The client as the creator of partitions.
    pub fn creator(&self, shard: &Shard) -> Creator {
        let partitions_max = shard.config().max_partitions_per_user;
        let user = self.user().filter(|_| self.is_restricted());
        Creator::new(&self.access(shard), user, partitions_max)
    }

    /// Its rights on a listener without authentication, which need no shard. For the argument, see
    /// [`Policy`].
    ///
    /// # Panics
    /// If its listener authenticates.
    pub fn access_without_login(&self, is_read_only_port: bool) -> Access {
        assert!(!self.is_restricted(), "its listener has no login");
        let proof = match self.is_owner {
            true => Proof::Owner,
            false => Proof::None,
        };
        decide(proof, policy(is_read_only_port))
    }

    fn rights_of_login(&self, shard: &Shard) -> Access {
        let catalog = shard.catalog();
        let Some(user) = self.user().filter(|_| !self.is_revoked(shard)) else {
            return Access::Nothing;
        };
        if shard
            .config()
            .super_users
            .iter()
            .any(|name| **name == **user)
        {
            return Access::Everything;
        }
        Access::ByRules {
            index: shard.service::<AccessService>().index(&catalog),
            user: Arc::clone(user),
            address: self.peer.ip(),
        }
    }

    /// It has proved to be this user.
    pub(super) fn handle_login(&self, shard: &Rc<Shard>, user: &str, mechanism: &str) {
        self.user.get_or_init(|| user.into());
        self.record(shard, Kind::Login, Some(user), &[("mechanism", mechanism)]);
    }

    /// It has failed to prove the name that it claimed.
    pub(super) fn report_failure(
        &self,
        shard: &Rc<Shard>,
        user: Option<&str>,
        mechanism: &str,
        reason: &str,
    ) {
        let (peer, listener) = (self.peer, &self.listener.config.name);
        let name = shorten(user.unwrap_or_default());
        LOGIN_FAILED.reached(format_args!(
            "client {peer} on {listener}: {reason}; user {name:?}"
        ));
        self.list_refusal(shard, user, reason);
        self.record(
            shard,
            Kind::LoginFailed,
            user,
            &[("mechanism", mechanism), ("reason", reason)],
        );
    }

    /// Its TLS handshake has failed. A client that just leaves, such as a port probe, is no event.
    pub fn report_handshake(&self, shard: &Rc<Shard>, error: &io::Error) {
        let reason = match tls_error(error) {
            Some(cause) => explain_to_server(cause),
            None if error.kind() == io::ErrorKind::TimedOut => error.to_string(),
            None => return,
        };
        let (peer, listener) = (self.peer, &self.listener.config.name);
        TLS_HANDSHAKE.reached(format_args!("client {peer} on {listener}: {reason}"));
        self.list_refusal(shard, None, &format!("TLS: {reason}"));
        self.record(
            shard,
            Kind::LoginFailed,
            None,
            &[("mechanism", "TLS"), ("reason", reason.as_str())],
        );
    }

    /// An operation was denied. `request` is the Kafka API, the MQTT packet or the HTTP route.
    pub fn report_denial(
        &self,
        shard: &Rc<Shard>,
        request: &str,
        operation: Operation,
        resource: impl Display,
    ) {
        let (resource, operation) = (resource.to_string(), operation.name());
        let (user, peer) = (self.name(), self.peer);
        let detail = format!("user {user:?} at {peer}: {operation} on {resource:?}");
        // A probe is counted and audited, but the advice to allow it would be wrong.
        if self.doctor.get().is_some() || resource.strip_prefix("Topic:") == Some(TRIAL_TOPIC) {
            ACCESS_DENIED.count_with_example(&detail);
        } else {
            if self.listener.config.protocol != daemon_config::listener::ListenerProtocol::Admin {
                super::limits::CLIENT_DENIED.count_with_example(&detail);
            }
            ACCESS_DENIED.reached(detail);
        }
        let fields = [
            ("request", request),
            ("operation", operation),
            ("resource", resource.as_str()),
        ];
        self.record(shard, Kind::Denied, Some(user), &fields);
    }

    /// `admin.remote.changes` has refused its request. No ACL would allow it.
    pub fn report_remote_change(&self, shard: &Rc<Shard>, request: &str) {
        let fields = [
            ("request", request),
            ("operation", Operation::Alter.name()),
            ("resource", "admin.remote.changes"),
        ];
        self.record(shard, Kind::Denied, Some(self.name()), &fields);
    }

    /// It has asked for an administrative change. `fields` are resource, detail and result.
    pub fn report_change(
        &self,
        shard: &Rc<Shard>,
        request: &str,
        [resource, detail, result]: [&str; 3],
    ) {
        let fields = [
            ("request", request),
            ("resource", resource),
            ("detail", detail),
            ("result", result),
        ];
        let is_of_topic = resource.starts_with("Topic:") || resource.starts_with("Group:");
        let kind = if is_of_topic {
            Kind::TopicChange
        } else {
            Kind::Change
        };
        self.record(shard, kind, Some(self.name()), &fields);
    }

    /// Adds an event of this client to the audit trail.
    pub fn record(
        &self,
        shard: &Rc<Shard>,
        kind: Kind,
        user: Option<&str>,
        fields: &[(&'static str, &str)],
    ) {
        let (listener, peer) = (self.listener.config.name.as_str(), self.peer);
        audit::record(
            shard,
            &Event {
                kind,
                listener,
                peer,
                user,
                fields,
            },
        );
    }
}

fn policy(is_read_only_port: bool) -> Policy {
    Policy {
        has_logins: super::proof::has_logins(),
        is_read_only_port,
    }
}
