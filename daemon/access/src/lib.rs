//! Logins, ACLs, quotas and the audit trail, as all front ends use them.
//!
//! What it is        the wiring of the `security` core: threads, clocks and the audit topic.
//! Invariants        1. a client of an authenticated listener has no rights until it has logged in.
//!                   2. a connection keeps no index of the ACLs, so that idle connections do not
//!                      keep old ones alive.
//! Reading order     [`listener`], [`entrance`], [`admission`], [`session`], [`client`], [`audit`].

pub mod admission;
pub mod audit;
mod chain;
mod client;
pub mod entrance;
pub mod inflow;
pub mod limits;
pub mod listener;
pub mod loopback;
mod password;
pub mod proof;
pub mod refused_logins;
mod session;
pub mod ticket;
mod users;

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::{Arc, LazyLock, Mutex};

use daemon_node::shard::Shard;
use daemon_node::shard::service::Service;
use daemon_node_base::admission::Admission;
use daemon_runtime::lock::lock;
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use kafka_lite::catalog::CatalogSnapshot;
use security::access::AclIndex;
use security::{acl, revocation, user};
use tokio::sync::watch;

pub use self::chain::ClientChain;
pub use self::client::Client;
pub use self::listener::Listener;
use self::password::Hashers;
pub use self::session::{Session, throttled_times};

/// An index of the ACLs, with the version of the catalog at which they last changed.
type VersionedIndex = Option<(u64, Arc<AclIndex>)>;

/// The index that a shard has built last; the others share it.
static NEWEST_INDEX: Mutex<VersionedIndex> = Mutex::new(None);

/// Signals to the control thread that shard 0 may have learnt of revoked logins.
static REVOCATIONS: LazyLock<watch::Sender<()>> = LazyLock::new(|| watch::Sender::new(()));

/// What access control keeps on one shard.
pub struct AccessService {
    index: RefCell<VersionedIndex>,
    has_registry: bool,
    admission: Arc<Admission>,
    /// The slots of TLS handshakes. Their places are in `admission`.
    handshakes: Arc<Admission>,
    /// The turns at the thread for ordinary passwords.
    hashes: Arc<Admission>,
    hashers: Hashers,
    sockets: inflow::Sockets,
    shard: OnceCell<Weak<Shard>>,
    /// The version of the catalog at which users or disconnects last changed.
    users_changed_at: Cell<u64>,
    /// Wakes the writer of the audit topic, on shard 0.
    audit_pending: Notify,
}

impl AccessService {
    /// A service without clients.
    pub fn new(shard: &Shard) -> Rc<Self> {
        Rc::new(Self {
            index: RefCell::default(),
            has_registry: shard.config().serves_schemas(),
            admission: admission::of_shard(shard.shard_count()),
            handshakes: admission::handshakes_of_shard(shard),
            hashes: Admission::new(&limits::LOGIN_QUEUE, limits::HASHES_MAX, 1),
            hashers: Hashers::default(),
            sockets: inflow::Sockets::default(),
            shard: OnceCell::new(),
            users_changed_at: Cell::new(0),
            audit_pending: Notify::default(),
        })
    }

    /// The access rules of this catalog.
    pub fn index(&self, catalog: &CatalogSnapshot) -> Arc<AclIndex> {
        let version = catalog.entries_changed_at(acl::SPACE);
        let current = |kept: &VersionedIndex| {
            let kept = kept.as_ref().filter(|(at, _)| *at == version);
            kept.map(|(_, index)| Arc::clone(index))
        };
        if let Some(index) = current(&self.index.borrow()) {
            return index;
        }
        let newest = lock(&NEWEST_INDEX).clone();
        let index = current(&newest).unwrap_or_else(|| {
            let previous = newest.as_ref().map(|(_, index)| &**index);
            Arc::new(AclIndex::of(catalog, self.has_registry, previous))
        });
        *lock(&NEWEST_INDEX) = Some((version, Arc::clone(&index)));
        self.index.replace(Some((version, Arc::clone(&index))));
        index
    }
}

impl Service for AccessService {
    fn handle_catalog_changed(&self) {
        let Some(shard) = self.shard.get().and_then(Weak::upgrade) else {
            return;
        };
        proof::update(&shard);
        let changed_at = |space| shard.catalog().entries_changed_at(space);
        let version = changed_at(user::SPACE).max(changed_at(revocation::SPACE));
        if self.users_changed_at.replace(version) != version {
            close_revoked_connections(&shard);
        }
    }

    fn start(&self, shard: &Rc<Shard>) {
        self.shard.get_or_init(|| Rc::downgrade(shard));
        proof::update(shard);
        // As the MQTT home, a node serves the logins of other nodes' listeners.
        let config = shard.config();
        if config.listeners.is_empty() && !config.has_audit_trail() && !shard.is_clustered() {
            return;
        }
        limits::register();
        self.hashers.start(shard);
        if shard.id() == 0 && (config.has_audit_trail() || shard.is_clustered()) {
            task::spawn(audit::write_records(Rc::clone(shard)));
        }
    }
}

/// Closes every connection of this shard whose [`Client::is_revoked`].
pub fn close_revoked_connections(shard: &Rc<Shard>) {
    for service in shard.services() {
        service.handle_rights_changed(shard);
    }
    if shard.id() == 0 {
        REVOCATIONS.send_replace(());
    }
}

/// Changes whenever a connection of the control thread has to ask shard 0 whether it is revoked.
pub fn watch_revocations() -> watch::Receiver<()> {
    REVOCATIONS.subscribe()
}
