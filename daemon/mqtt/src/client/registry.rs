//! Session take-over: [`mqtt::store::Registry`] on the shard that owns the client identifier.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::{Arc, LazyLock};

use daemon_mqtt_storage::state::owner::{Holder, owner_of};
use daemon_mqtt_storage::state::{StoredState, sessions};
use daemon_node::shard::{CallAnswer, Shard};
use daemon_runtime::task;
use mqtt::session::Session;
use mqtt::store::Granted;
use security::access::Access;
use security::acl::ANONYMOUS;
use storage_segments::disk::Clock;

use crate::client::ClientState;
use crate::client::connection::MqttConnection;

/// Stands for a user in a [`Holder`]. The hash has a secret key, so no name can be chosen to match.
pub(crate) fn user_key(user: &str) -> u64 {
    static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    HASHER.hash_one(user)
}

/// Whether the identifier belongs to somebody whom this client must not replace. At a site that no
/// longer has logins, the sessions of its former users are free.
pub(crate) async fn is_reserved(
    shard: &Rc<Shard>,
    connection: &MqttConnection,
    client_id: &Arc<str>,
) -> bool {
    if let Some(user) = connection.session.user() {
        return is_foreign(shard, client_id, user).await;
    }
    !connection.has_login(shard)
        && matches!(connection.session.access(shard), Access::NoAdministration)
        && belongs_to_login(shard, client_id).await
}

/// Whether a client with a login is connected with the identifier, or has stored a session.
async fn belongs_to_login(shard: &Rc<Shard>, client_id: &Arc<str>) -> bool {
    let (owner, client_id) = (owner_of(shard, client_id), Arc::clone(client_id));
    let checked = shard.call_async(owner, |there| async move {
        sessions::wait_until_loaded(&there).await;
        let has_login = |session: &Session| match &session.user {
            Some(user) => user != ANONYMOUS,
            None => session.password_user.is_some() && there.config().mqtt_password_file.is_some(),
        };
        let store = StoredState::of(&there).sessions.store.borrow();
        let stored = store.session(&client_id);
        let holders = ClientState::of(&there)
            .registry
            .borrow()
            .claimants(&client_id);
        holders.iter().any(|holder| holder.has_login)
            || stored.is_some_and(|session| {
                has_login(session) && !session.is_expired(there.expiry_clock())
            })
    });
    checked.await
}

/// Whether somebody other than this user is connected with the identifier, or has stored a session
/// under it. A stored session without a user is free for those who log in, so that a client can
/// move to a secured listener. So is what an anonymous client holds, or anybody could lock a sensor
/// out.
async fn is_foreign(shard: &Rc<Shard>, client_id: &Arc<str>, user: &Arc<str>) -> bool {
    let (owner, has_sessions) = (owner_of(shard, client_id), sessions::exist(shard));
    let (client_id, user) = (Arc::clone(client_id), Arc::clone(user));
    let checked = shard.call_with(owner, move |there, answer| {
        let there = Rc::clone(there);
        task::spawn(async move {
            let stored = match has_sessions {
                true => sessions::user_of(&there, &client_id).await,
                false => None,
            };
            let holder = ClientState::of(&there).registry.borrow().holder(&client_id);
            let own = [&*user, ANONYMOUS];
            let is_trusted =
                |one: &Session| one.user.is_none() && !one.is_expired(there.expiry_clock());
            let store = &StoredState::of(&there).sessions.store;
            let needs_login = store.borrow().session(&client_id).is_some_and(is_trusted);
            let is_foreign = needs_login && &*user == ANONYMOUS
                || stored.is_some_and(|stored| !own.contains(&&*stored))
                || holder.is_some_and(|holder| {
                    !own.map(|one| Some(user_key(one))).contains(&holder.user)
                });
            answer.send(&there, is_foreign);
        });
    });
    checked.await
}

/// The connections that hold the identifier, or wait for it.
pub(crate) async fn claimants(shard: &Rc<Shard>, client_id: &Arc<str>) -> Vec<Holder> {
    let name = Arc::clone(client_id);
    let claimants = shard.call(owner_of(shard, client_id), move |there| {
        let registry = &ClientState::of(there).registry;
        registry.borrow().claimants(&name)
    });
    claimants.await
}

/// Whether one of these connections is alive.
pub(crate) async fn is_any_alive(shard: &Rc<Shard>, holders: &[Holder]) -> bool {
    for &holder in holders {
        let is_alive = shard.call(holder.shard, move |there| {
            let connection = ClientState::of(there).connection(holder.connection);
            connection.is_some_and(|connection| connection.is_alive())
        });
        if is_alive.await {
            return true;
        }
    }
    false
}

/// Notes that a client at `address` is about to replace an open connection.
pub(crate) fn count_takeover(shard: &Rc<Shard>, client_id: Arc<str>, address: IpAddr) {
    shard.send(owner_of(shard, &client_id), move |there| {
        let mut takeovers = ClientState::of(there).takeovers.borrow_mut();
        if takeovers.handle_takeover(there.clock().now(), &client_id, address) {
            tracing::warn!(
                ?client_id, %address,
                "MQTT clients keep disconnecting each other; give each device its own client id"
            );
        }
    });
}

/// Gives the identifier to `holder` when it is free; one who has it is sent away.
pub(crate) fn acquire(
    shard: &Rc<Shard>,
    client_id: Arc<str>,
    holder: Holder,
    answer: CallAnswer<()>,
) {
    let registry = &ClientState::of(shard).registry;
    let granted = registry.borrow_mut().acquire(client_id, holder, answer);
    carry_out(shard, granted);
}

/// The holder is closed, or has stopped waiting.
pub(crate) fn release(shard: &Rc<Shard>, client_id: &str, holder: Holder) {
    let registry = &ClientState::of(shard).registry;
    let granted = registry.borrow_mut().release(client_id, holder);
    carry_out(shard, granted);
}

fn carry_out(shard: &Rc<Shard>, granted: Granted<Holder, CallAnswer<()>>) {
    if let Some(answer) = granted.wake {
        answer.send(shard, ());
    }
    let Some(holder) = granted.evict else { return };
    shard.send(holder.shard, move |there| {
        if let Some(connection) = ClientState::of(there).connection(holder.connection) {
            connection.handle_takeover(there);
        }
    });
}
