//! Logins, ACLs, quotas and the audit trail, as all front ends use them.
//!
//! What it is        the wiring of the `security` core: threads, clocks and the audit topic.
//! Invariants        1. a client of an authenticated listener has no rights until it has logged in.
//!                   2. a connection keeps no index of the ACLs, so that idle connections do not
//!                      keep old ones alive.
//! Reading order     [`listener`], [`entrance`], [`admission`], [`session`], [`client`], [`audit`].

pub mod admission;
pub mod audit;
mod client;
pub mod entrance;
pub mod limits;
pub mod listener;
mod session;
pub mod ticket;

use std::cell::{OnceCell, RefCell};
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kafka_lite::catalog::CatalogSnapshot;
use node::admission::Admission;
use node::shard::Shard;
use node::shard::service::Service;
use runtime::io::helper_thread::Helper;
use runtime::notify::Notify;
use security::access::AclIndex;
use security::acl;
use security::user::Credential;
use tracing::error;

pub use self::client::Client;
pub use self::listener::Listener;
pub use self::session::Session;

/// An index of the ACLs, with the version of the catalog at which they last changed.
type VersionedIndex = Option<(u64, Arc<AclIndex>)>;

/// The index that a shard has built last; the others share it.
static NEWEST_INDEX: Mutex<VersionedIndex> = Mutex::new(None);

/// What access control keeps on one shard.
pub struct AccessService {
    index: RefCell<VersionedIndex>,
    admission: Arc<Admission>,
    /// The thread that hashes passwords.
    hasher: OnceCell<Helper>,
    /// Wakes the writer of the audit topic, on shard 0.
    audit_pending: Notify,
}

impl AccessService {
    /// A service without clients.
    pub fn new(shard: &Shard) -> Rc<Self> {
        Rc::new(Self {
            index: RefCell::default(),
            admission: admission::of_shard(shard.shard_count()),
            hasher: OnceCell::new(),
            audit_pending: Notify::default(),
        })
    }

    fn index(&self, catalog: &CatalogSnapshot) -> Arc<AclIndex> {
        let version = catalog.entries_changed_at(acl::SPACE);
        let current = |kept: &VersionedIndex| {
            let kept = kept.as_ref().filter(|(at, _)| *at == version);
            kept.map(|(_, index)| Arc::clone(index))
        };
        if let Some(index) = current(&self.index.borrow()) {
            return index;
        }
        let shared = current(&lock(&NEWEST_INDEX));
        let index = shared.unwrap_or_else(|| Arc::new(AclIndex::of(catalog)));
        *lock(&NEWEST_INDEX) = Some((version, Arc::clone(&index)));
        self.index.replace(Some((version, Arc::clone(&index))));
        index
    }
}

impl Service for AccessService {
    fn start(&self, shard: &Rc<Shard>) {
        // As the MQTT home, a node serves the logins of other nodes' listeners.
        if shard.config().listeners.is_empty() && !shard.is_clustered() {
            return;
        }
        limits::register();
        match shard.new_helper("password", 1) {
            Ok(helper) => drop(self.hasher.set(helper)),
            Err(error) => error!(%error, "failed to start the password thread; logins will fail"),
        }
        if shard.id() == 0 && (shard.config().has_authentication() || shard.is_clustered()) {
            drop(monoio::spawn(audit::write_records(Rc::clone(shard))));
        }
    }
}

/// Whether this is the user's password. It takes as long for an unknown user.
pub async fn verify_password(shard: &Shard, user: &str, password: Vec<u8>) -> bool {
    let credential = Credential::find(&shard.catalog(), user, None);
    match shard.service::<AccessService>().hasher.get() {
        Some(hasher) => hasher.run(move || credential.verify(&password)).await,
        None => false,
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
