//! A listener while the broker runs: its certificates, and its advertised addresses.
//!
//! Invariants        1. files that cannot be loaded leave the earlier certificates in force. New
//!                      revocations apply even then.
//!                   2. a reload affects only later connections, except by what it revokes.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use daemon_config::listener::{Authentication, ListenerConfig, ListenerProtocol};
use daemon_config::tls::server::ServerTls;
use daemon_config::{HostPort, machine_name};
use daemon_node::controller;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use rustls::ServerConfig;
use security::crl::{CertificateId, Revocations};
use tracing::debug;

use super::limits::RETRY_PAUSE;
use super::lock;

/// The space of the catalog in which `NODE/LISTENER` has the address that the node advertises.
const SPACE: &str = "listeners";

/// The `[[listener]]` tables of this node.
static TABLES: Mutex<Vec<Weak<Listener>>> = Mutex::new(Vec::new());

/// One listener.
#[derive(Debug)]
pub struct Listener {
    /// What the operator wants.
    pub config: ListenerConfig,
    /// The address that Kafka clients are sent to. Only a `[[listener]]` has one here.
    pub advertised: Option<HostPort>,
    tls: Mutex<Option<ServerTls>>,
    /// Counts the changes of the revocations in `tls`; at 0 nothing is revoked.
    revocations_version: AtomicU64,
    has_loaded: AtomicBool,
}

impl Listener {
    /// A listener that has a key of its own, such as `kafka.listen`: no TLS and no ACLs.
    pub fn keyed(key: &str) -> Arc<Self> {
        let config = ListenerConfig {
            name: key.to_owned(),
            authentication: Some(Authentication::None),
            ..ListenerConfig::default()
        };
        Arc::new(Self::new(config, None))
    }

    /// A `[[listener]]` of another node, as far as the checks of its clients need it.
    pub fn of_other_node(name: &str, authentication: Authentication) -> Arc<Self> {
        let config = ListenerConfig {
            name: name.to_owned(),
            authentication: Some(authentication),
            ..ListenerConfig::default()
        };
        let address = config.listen.clone();
        Arc::new(Self::new(config, Some(address)))
    }

    /// A `[[listener]]` that is bound to this address. It refuses all clients until its TLS files
    /// can be used.
    ///
    /// # Errors
    /// What the TLS library says.
    pub fn of_table(config: &ListenerConfig, bound: SocketAddr) -> Result<Arc<Self>, String> {
        let mut advertised = config.advertise.clone().unwrap_or_else(|| HostPort {
            host: match bound.ip().is_unspecified() {
                true => machine_name(),
                false => config.listen.host.clone(),
            },
            port: 0,
        });
        if advertised.port == 0 {
            advertised.port = bound.port();
        }
        let listener = Arc::new(Self::new(config.clone(), Some(advertised)));
        *lock(&listener.tls) = config.has_tls().then(ServerTls::refusing).transpose()?;
        // The watch of the files reports a failure.
        drop(listener.reload());
        lock(&TABLES).push(Arc::downgrade(&listener));
        Ok(listener)
    }

    fn new(config: ListenerConfig, advertised: Option<HostPort>) -> Self {
        Self {
            config,
            advertised,
            tls: Mutex::default(),
            revocations_version: AtomicU64::new(0),
            has_loaded: AtomicBool::new(false),
        }
    }

    /// Whether it is a `[[listener]]`.
    pub fn is_table(&self) -> bool {
        self.advertised.is_some()
    }

    /// Whether its clients log in with a user name and a password.
    pub fn takes_passwords(&self) -> bool {
        self.config.authentication == Some(Authentication::Sasl) || self.config.admits_anonymous()
    }

    /// The certificates for a new connection; `None` without TLS.
    pub fn tls(&self) -> Option<Arc<ServerConfig>> {
        lock(&self.tls).as_ref().map(|tls| Arc::clone(&tls.config))
    }

    /// Whether its TLS files have been usable at any time since the start.
    pub fn has_loaded(&self) -> bool {
        self.has_loaded.load(Ordering::Relaxed)
    }

    /// The client certificates that it refuses.
    pub fn revocations(&self) -> Arc<Revocations> {
        let tls = lock(&self.tls);
        tls.as_ref()
            .map(|tls| Arc::clone(&tls.revocations))
            .unwrap_or_default()
    }

    pub(super) fn revocations_version(&self) -> u64 {
        self.revocations_version.load(Ordering::Acquire)
    }

    /// Reads the TLS files again. Returns whether the revocations have changed, and what is wrong
    /// with the files.
    pub fn reload(&self) -> (bool, Result<(), String>) {
        let (tls, result) = match self.config.load_tls() {
            Ok(tls) => (tls, Ok(())),
            Err(reason) => {
                let previous = lock(&self.tls).clone();
                let tls = previous.map(|tls| tls.with_new_revocations(&self.config));
                (tls, Err(reason.to_string()))
            }
        };
        let before = self.revocations();
        *lock(&self.tls) = tls;
        self.has_loaded.fetch_or(result.is_ok(), Ordering::Relaxed);
        let is_changed = self.revocations() != before;
        self.revocations_version
            .fetch_add(u64::from(is_changed), Ordering::Release);
        (is_changed, result)
    }

    /// The address of a node for this listener's clients. `keyed` is that of its `kafka.listen`.
    /// `None` if the node has no listener of this name.
    pub fn address_of(&self, shard: &Shard, node_id: i32, keyed: HostPort) -> Option<HostPort> {
        match &self.advertised {
            None => Some(keyed),
            Some(own) if node_id == shard.node_id() => Some(own.clone()),
            Some(_) => {
                let catalog = shard.catalog();
                let stored = catalog.entry(SPACE, &format!("{node_id}/{}", self.config.name))?;
                std::str::from_utf8(stored).ok()?.parse().ok()
            }
        }
    }
}

/// Whether a listener of this node revokes any of these certificates.
pub fn is_any_revoked(fingerprints: &[[u8; 32]]) -> bool {
    let ids = Vec::from_iter(fingerprints.iter().map(CertificateId::from_bytes));
    let tables = lock(&TABLES);
    let mut listeners = tables.iter().filter_map(Weak::upgrade);
    listeners.any(|one| one.revocations().contains_any(&ids))
}

/// The name and the advertised address of each Kafka `[[listener]]` of a node.
pub fn kafka_addresses(shard: &Shard, node_id: i32) -> Vec<(String, HostPort)> {
    if node_id == shard.node_id() {
        let tables = Vec::from_iter(lock(&TABLES).iter().filter_map(Weak::upgrade));
        let kafka = tables
            .iter()
            .filter(|table| table.config.protocol == ListenerProtocol::Kafka);
        return kafka
            .filter_map(|table| Some((table.config.name.clone(), table.advertised.clone()?)))
            .collect();
    }
    let (catalog, prefix) = (shard.catalog(), format!("{node_id}/"));
    let published = catalog.entries(SPACE).filter_map(|(key, address)| {
        let name = key.strip_prefix(&prefix)?.to_owned();
        Some((name, std::str::from_utf8(address).ok()?.parse().ok()?))
    });
    published.collect()
}

/// Tells the other nodes of a cluster the addresses of this node's Kafka listeners.
pub async fn publish_addresses(shard: Rc<Shard>, listeners: Vec<Arc<Listener>>) {
    let prefix = format!("{}/", shard.node_id());
    let kafka = listeners
        .iter()
        .filter(|one| one.config.protocol == ListenerProtocol::Kafka);
    let wanted = kafka.filter_map(|one| {
        let address = one.advertised.as_ref()?.to_string();
        Some((
            format!("{prefix}{}", one.config.name),
            Some(address.into_bytes()),
        ))
    });
    let wanted: Vec<(String, Option<Vec<u8>>)> = wanted.collect();
    loop {
        let (prefix, wanted) = (prefix.clone(), wanted.clone());
        let changed = controller::change(&shard, move |catalog, context| {
            let view = catalog.view();
            let layers = view.layers(context.node_id, &context.static_configs);
            let mut planner = context.planner(catalog, layers);
            let is_stale =
                |key: &&str| key.starts_with(&prefix) && wanted.iter().all(|(one, _)| one != *key);
            let stale = view.entries(SPACE).map(|(key, _)| key).filter(is_stale);
            let edits = stale
                .map(|key| (key.to_owned(), None))
                .chain(wanted.iter().cloned());
            let edits = edits.filter(|(key, value)| view.entry(SPACE, key) != value.as_deref());
            let commands: Result<Vec<_>, _> = edits
                .map(|(key, value)| planner.set_entry(SPACE, &key, value))
                .collect();
            commands.map_or_else(
                |fault| (Vec::new(), Err(fault.error_code)),
                |commands| (commands, Ok(())),
            )
        });
        match changed.await.and_then(|planned| planned) {
            Ok(()) => return,
            Err(code) => debug!(
                error = code.name(),
                "failed to publish the listeners; retrying"
            ),
        }
        task::sleep(RETRY_PAUSE).await;
    }
}
