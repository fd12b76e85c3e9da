//! What a user holds in MQTT: its connections, client identifiers and stored sessions.
//!
//! Invariants        1. a session from before its user's disconnect is never resumed by a user.
//!                      The catalog says so, which outlasts a crash and a change of the home.
//!                   2. only sessions without a connection are deleted here. A connection deletes
//!                      its own when it ends.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::RawFd;
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard};

use daemon_access::{Client, Listener};
use daemon_config::listener::Authentication;
use daemon_mqtt_storage::base::{refusals, role};
use daemon_mqtt_storage::state::owner::owner_of;
use daemon_mqtt_storage::state::{StoredState, sessions};
use daemon_node::shard::{ConnectionId, Protocol, Shard};
use daemon_runtime::lock::lock;
use daemon_runtime::sys::socket;
use daemon_runtime::task;
use kafka_lite::order::CollectByInsert;
use mqtt::limits::{SESSION_ABANDONED_MS, SESSIONS_KEPT};
use mqtt::session::Session;
use mqtt_wire::packet::Connect;
use mqtt_wire::reason::ReasonCode;
use security::acl::Operation;
use security::revocation::is_disconnected;
use security::user::default_share;
use storage_policy::losses::Cause;
use tracing::info;

use crate::client::ClientState;
use crate::client::connection::MqttConnection;
use crate::routing::router::offline;

/// Users and client identifiers whose first session is being opened.
static OPENING: Mutex<BTreeSet<(Arc<str>, Arc<str>)>> = Mutex::new(BTreeSet::new());

/// The state of one shard.
#[derive(Default)]
pub(crate) struct Users {
    /// Clients with a certificate that this node relays to the home, with their sockets.
    relayed: RefCell<BTreeMap<ConnectionId, (Client, RawFd)>>,
    /// Users that had sessions and no MQTT right at the last sweep.
    without_rights: RefCell<BTreeSet<String>>,
}

/// Counts a new session against its user's limit until the session is in the store.
pub(crate) struct Opening((Arc<str>, Arc<str>));

impl Drop for Opening {
    fn drop(&mut self) {
        opening().remove(&self.0);
    }
}

fn opening() -> MutexGuard<'static, BTreeSet<(Arc<str>, Arc<str>)>> {
    lock(&OPENING)
}

/// Keeps a relayed client within reach of [`handle_rights_changed`]. It must be dropped before
/// the socket can be reused.
pub(crate) struct Relayed(Rc<ClientState>, ConnectionId);

impl Relayed {
    /// `None` for a client without a certificate, whose login only the home can revoke.
    pub(crate) fn new(shard: &Shard, id: ConnectionId, client: &Client, fd: RawFd) -> Option<Self> {
        if !client.has_certificate() {
            return None;
        }
        if client.is_revoked(shard) {
            socket::shut_down(fd);
        }
        let clients = Rc::clone(ClientState::of(shard));
        let entry = (client.clone(), fd);
        clients.users.relayed.borrow_mut().insert(id, entry);
        Some(Self(clients, id))
    }

    /// The client, if its login is revoked.
    pub(crate) fn revoked_client(&self, shard: &Shard) -> Option<Client> {
        let relayed = self.0.users.relayed.borrow();
        let (client, _) = relayed.get(&self.1)?;
        client.is_revoked(shard).then(|| client.clone())
    }
}

impl Drop for Relayed {
    fn drop(&mut self) {
        self.0.users.relayed.borrow_mut().remove(&self.1);
    }
}

/// Ends the connection of a client that the node which relays it has found revoked.
pub(crate) fn handle_revoked_elsewhere(
    shard: &Rc<Shard>,
    address: &str,
    certificates: &[[u8; 32]],
) {
    let address = address.parse::<SocketAddr>().ok();
    for connection in ClientState::of(shard).connections() {
        let client = &connection.session;
        if Some(client.peer) == address && client.certificate_fingerprints() == certificates {
            client.revoke();
            if !connection.is_closed() {
                connection.end(shard, ReasonCode::NotAuthorized);
            }
        }
    }
}

/// Ends the connections whose login is revoked, and deletes the sessions of disconnected users.
pub(crate) fn handle_rights_changed(shard: &Rc<Shard>) {
    let clients = ClientState::of(shard);
    for connection in clients.connections() {
        if !connection.is_closed() && connection.session.is_revoked(shard) {
            connection.end(shard, ReasonCode::NotAuthorized);
        }
    }
    for (client, descriptor) in clients.users.relayed.borrow().values() {
        if client.is_revoked(shard) {
            socket::shut_down(*descriptor);
        }
    }
    let shard = Rc::clone(shard);
    task::spawn(async move {
        delete_sessions(&shard, &BTreeSet::new()).await;
    });
}

/// Runs periodically. A user loses its sessions when two sweeps in a row find it without any right,
/// so that replacing its ACLs loses no message.
pub(crate) async fn sweep(shard: &Rc<Shard>) {
    let clients = ClientState::of(shard);
    let mut found: BTreeSet<String> = {
        let store = StoredState::of(shard).sessions.store.borrow();
        let users = store.sessions().filter_map(|(_, one)| one.user.as_deref());
        let users: BTreeSet<&str> = users.collect_by_insert();
        users.into_iter().map(str::to_owned).collect()
    };
    found.retain(|user| lacks_rights(shard, user));
    let earlier = clients.users.without_rights.replace(found.clone());
    delete_sessions(shard, &(&found & &earlier)).await;
}

/// A node without an authenticated listener may lack `super.users`, so it does not judge.
fn lacks_rights(shard: &Shard, user: &str) -> bool {
    let listener = Listener::of_other_node("", Authentication::Mtls);
    let client = Client::logged_in(listener, SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)), user);
    shard.config().has_authentication() && !client.access(shard).has_mqtt_rights()
}

/// Deletes this shard's sessions from before a disconnect, and those of `users`.
async fn delete_sessions(shard: &Rc<Shard>, users: &BTreeSet<String>) {
    if !role::is_loaded(shard) {
        return;
    }
    sessions::wait_until_loaded(shard).await;
    let void: Vec<Arc<str>> = {
        let store = StoredState::of(shard).sessions.store.borrow();
        let void = (store.sessions())
            .filter(|(_, session)| is_void(shard, session, |user| users.contains(user)));
        void.map(|(client_id, _)| Arc::clone(client_id)).collect()
    };
    let deletions: Vec<_> = void.into_iter().map(|one| delete(shard, one)).collect();
    if !deletions.is_empty() {
        let sessions = deletions.len();
        info!(
            sessions,
            "deleting MQTT sessions of users that were disconnected or have no rights"
        );
    }
    for deleted in deletions {
        deleted.await;
    }
}

fn is_void(shard: &Shard, session: &Session, lacks_rights: impl Fn(&str) -> bool) -> bool {
    let is_void = |user| {
        is_disconnected(&shard.catalog(), user, session.catalog_version) || lacks_rights(user)
    };
    session.ended_at_ms.is_some() && session.user.as_deref().is_some_and(is_void)
}

/// Deletes a session of this shard at once; the future waits for the commit.
fn delete(shard: &Rc<Shard>, client_id: Arc<str>) -> impl Future<Output = ()> + use<> {
    let store = &StoredState::of(shard).sessions.store;
    if let Some(session) = store.borrow().session(&client_id) {
        offline::record_backlog(shard, &client_id, session, Cause::Forgotten);
    }
    let deleted = sessions::change(shard, client_id, |store, client_id| {
        store.save(client_id, Session::default())
    });
    // After a failure the session is loaded and deleted again at the next start.
    async move {
        let _is_committed: bool = deleted.await;
    }
}

/// Checks a client that has logged in, before it takes its identifier. Frees the identifier of a
/// session that its user may no longer hold.
pub(crate) async fn check_client(
    shard: &Rc<Shard>,
    connection: &MqttConnection,
    client_id: &Arc<str>,
    connect: &Connect,
) -> Result<(), ReasonCode> {
    let client = &connection.session;
    let Some(user) = client.user() else {
        return Ok(());
    };
    if client.is_revoked(shard) {
        return Err(ReasonCode::NotAuthorized);
    }
    if connect.session_expiry_seconds > 0 && !client.access(shard).has_mqtt_rights() {
        let resource = format!("MqttSession:{client_id}");
        client.report_denial(shard, "CONNECT persistent", Operation::Read, resource);
        return Err(ReasonCode::NotAuthorized);
    }
    if connect.client_id.is_empty() || !sessions::exist(shard) {
        return Ok(());
    }
    let (user, id) = (Arc::clone(user), Arc::clone(client_id));
    let freed = shard.call_async(owner_of(shard, client_id), move |there| async move {
        sessions::wait_until_loaded(&there).await;
        let is_free = |owner: &str| *owner != *user && lacks_rights(&there, owner);
        let store = &StoredState::of(&there).sessions.store;
        let must_go =
            (store.borrow().session(&id)).is_some_and(|one| is_void(&there, one, is_free));
        if must_go {
            delete(&there, id).await;
        }
    });
    freed.await;
    Ok(())
}

/// Checks the limits of the user once the connection holds its identifier, so that a client at a
/// limit can still replace its own connection. The result is kept until the session is open.
pub(crate) async fn check_limits(
    shard: &Rc<Shard>,
    connection: &MqttConnection,
    client_id: &Arc<str>,
    connect: &Connect,
) -> Result<Option<Opening>, ReasonCode> {
    if !connection.session.count_connection(shard, Protocol::Mqtt) {
        return Err(ReasonCode::QuotaExceeded);
    }
    let is_persistent = connect.session_expiry_seconds > 0;
    let Some(user) = connection.session.user().filter(|_| is_persistent) else {
        return Ok(None);
    };
    let key = (Arc::clone(user), Arc::clone(client_id));
    let others: Arc<BTreeSet<Arc<str>>> = {
        let mut opening = opening();
        let from = opening.range((Arc::clone(user), Arc::<str>::from(""))..);
        let own = from.take_while(|(name, _)| name == user);
        let others = own.map(|(_, id)| Arc::clone(id)).collect();
        opening.insert(key.clone());
        Arc::new(others)
    };
    let place = Opening(key);
    let Some(limit) = exceeded_limit(shard, &place.0, &others).await else {
        return Ok(Some(place));
    };
    refusals::SESSIONS_PER_USER.reached(format_args!(
        "user {user:?}, client {client_id:?}, limit {limit}"
    ));
    Err(ReasonCode::QuotaExceeded)
}

/// The limit that a session with this identifier would exceed. `others` are being opened too.
async fn exceeded_limit(
    shard: &Rc<Shard>,
    (user, client_id): &(Arc<str>, Arc<str>),
    others: &Arc<BTreeSet<Arc<str>>>,
) -> Option<u64> {
    let owner = owner_of(shard, client_id);
    let (name, id) = (Arc::clone(user), Arc::clone(client_id));
    let total = shard.call_async(owner, move |there| async move {
        sessions::wait_until_loaded(&there).await;
        let store = StoredState::of(&there).sessions.store.borrow();
        let is_own = store.session(&id).and_then(|one| one.user.as_deref()) == Some(&*name);
        (!is_own).then(|| store.count() as u64)
    });
    let total = total.await?;
    let count_on = |target| {
        let (user, others) = (Arc::clone(user), Arc::clone(others));
        shard.call(target, move |there| {
            let store = StoredState::of(there).sessions.store.borrow();
            let own = (store.sessions())
                .filter(|(id, one)| one.user.as_deref() == Some(&*user) && !others.contains(*id));
            own.count() as u64
        })
    };
    let Some(limit) = shard.config().mqtt_sessions_per_user_max else {
        // The default is a share of the sessions that the owner shard keeps in any case.
        let total_max = SESSIONS_KEPT as u64;
        if total < default_share(total_max, 0) {
            return None;
        }
        let name = Arc::clone(user);
        let counts = shard.call(owner, move |there| count_in_use(there, &name));
        let (count, of_others) = counts.await;
        let limit = default_share(total_max, of_others);
        return (count >= limit).then_some(limit);
    };
    let mut count = others.len() as u64;
    for target in 0..shard.shard_count() {
        count += count_on(target).await;
    }
    (count >= limit).then_some(limit)
}

/// This shard's sessions of the user, and of all others. Abandoned ones take nobody's share,
/// because a full store replaces them.
fn count_in_use(shard: &Shard, user: &str) -> (u64, u64) {
    let store = StoredState::of(shard).sessions.store.borrow();
    let (mut own, mut others) = (0, 0);
    for (_, session) in store.sessions() {
        let offline_ms = (session.ended_at_ms).and_then(|ms| shard.expiry_clock().age_ms(ms));
        let count = u64::from(offline_ms < Some(SESSION_ABANDONED_MS));
        match session.user.as_deref() == Some(user) {
            true => own += count,
            false => others += count,
        }
    }
    (own, others)
}
