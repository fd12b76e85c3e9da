//! From CONNECT to CONNACK, and what is left to do when a connection ends.
//!
//! Invariants        1. an identifier is held before its session is opened, and let go after it is
//!                      saved: nobody sees a session half done.

use std::rc::Rc;
use std::sync::Arc;

use daemon_config::pool::{Kind, prices};
use daemon_mqtt_storage::base::limits::{MQTT_COMMIT_WAIT, MQTT_TAKEOVER_PAUSE};
use daemon_mqtt_storage::base::{BaseState, refusals, role, stall};
use daemon_mqtt_storage::state::owner::{Holder, owner_of};
use daemon_mqtt_storage::state::{StoredState, sessions};
use daemon_node::controller;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use kafka_lite::catalog::MQTT_SESSIONS_TOPIC;
use mqtt::connection::OpenedSession;
use mqtt::gaps::Gaps;
use mqtt::ordering::closing::{self, Closed};
use mqtt::session::Session;
use mqtt::store::{Kept, Resumed};
use mqtt_wire::message::Message;
use mqtt_wire::packet::Connect;
use mqtt_wire::reason::ReasonCode;
use security::acl::Operation;
use storage_journal::flush::Urgency;
use storage_policy::losses::Cause;
use tracing::debug;

use crate::client::connection::MqttConnection;
use crate::client::successor::Successor;
use crate::client::turns::{run_in_turn, turn_size};
use crate::client::{ClientState, member, registry, users, wills};
use crate::routing::router::offline;

/// A session that was opened.
pub(crate) struct Opened {
    pub(crate) client_id: Arc<str>,
    pub(crate) opened: OpenedSession,
    pub(crate) session: Session,
    pub(crate) gaps: Gaps,
    /// See [`Resumed::is_stored`].
    was_stored: bool,
}

/// Opens the session of a CONNECT; the connection hears of it.
pub(crate) fn start(shard: &Rc<Shard>, connection: &Rc<MqttConnection>, mut connect: Box<Connect>) {
    let (shard, connection) = (Rc::clone(shard), Rc::clone(connection));
    task::spawn(async move {
        let has_will = connect.will.is_some();
        let stores_session = connect.session_expiry_seconds > 0 || has_will;
        let (urgency, opening) = connection.publishes.cadence.begin_connect(
            &shard,
            connection.peer().ip(),
            stores_session,
        );
        connection.session_urgency.set(urgency);
        if !shard.pool().ledger().offers_topic_aliases() {
            connection.core.borrow_mut().offer_no_aliases();
        }
        let requested_expiry = connect.session_expiry_seconds;
        let opened = open(&shard, &connection, &mut connect).await;
        match opening {
            Some(write) if !has_will && opened.as_ref().is_ok_and(|it| it.was_stored) => {
                write.leave_unanswered();
            }
            answered => drop(answered),
        }
        if !connection.is_closed() {
            connection.handle_opened(&shard, &connect, opened);
        } else if let Ok(opened) = opened {
            Box::pin(abandon(&shard, &connection, &connect, opened)).await;
        }
        if connect.session_expiry_seconds != requested_expiry {
            // Its next CONNACK says that there is no session, and it subscribes again.
            let recovered = async {
                stall::wait_for_end(&shard).await;
                task::timeout(MQTT_COMMIT_WAIT, connection.publishes.appends.ended()).await
            };
            if connection
                .unless_closed(Box::pin(recovered))
                .await
                .is_some()
            {
                connection.end(&shard, ReasonCode::ServerUnavailable);
            }
        }
    });
}

/// The client is gone before its session was open.
async fn abandon(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    connect: &Connect,
    opened: Opened,
) {
    connection
        .expiry_seconds
        .set(connect.session_expiry_seconds);
    let (client_id, unused) = (opened.client_id, Some(opened.session));
    closing::finish(Ended {
        shard,
        connection,
        client_id,
        unused,
    })
    .await;
}

/// Checks the user name and the password, and reports a refusal.
async fn check_login(
    shard: &Rc<Shard>,
    connection: &MqttConnection,
    connect: &Connect,
) -> Result<(), ReasonCode> {
    let clients = ClientState::of(shard);
    let claimed_id = &connection.session.mqtt_client_id;
    claimed_id.get_or_init(|| Arc::clone(&connect.client_id));
    let checked = match connection.session.listener.is_table() {
        true => connection.log_in(shard, connect).await,
        false => clients.login.check(shard, connection, connect).await,
    };
    if let Err(reason) = checked {
        // Who left before the check was not refused.
        if reason != ReasonCode::Unspecified {
            BaseState::of(shard).metrics.count_login_refused();
        }
        // A `[[listener]]` has reported it.
        if reason != ReasonCode::Unspecified && !connection.session.listener.is_table() {
            let (client_id, peer) = (&connect.client_id, connection.peer());
            refusals::LOGIN.reached(format_args!("client {client_id:?} at {peer}: {reason:?}"));
            let user = connect.user_name.as_deref();
            let cause = match user {
                None => "no user name",
                Some(_) if reason == ReasonCode::ServerUnavailable => "the check is unavailable",
                Some(_) => "wrong user name or password",
            };
            connection.session.list_refusal(shard, user, cause);
        }
    }
    checked
}

/// Thousands of clients may wait here for their turn, so each other step is boxed.
async fn open(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    connect: &mut Connect,
) -> Result<Opened, ReasonCode> {
    let client_id = Box::pin(admit(shard, connection, connect)).await?;
    let turn = ClientState::of(shard)
        .turns
        .opening
        .reserve(turn_size(shard));
    let turn = connection.unless_closed(turn).await;
    let turn = turn.ok_or(ReasonCode::Unspecified)?;
    let opened = Box::pin(open_admitted(shard, connection, connect, client_id));
    run_in_turn(turn, opened).await
}

/// Checks the login, the rights and the quota of a client, and returns its identifier.
async fn admit(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    connect: &Connect,
) -> Result<Arc<str>, ReasonCode> {
    check_login(shard, connection, connect).await?;
    connection.user.replace(connect.user_name.clone());
    let is_assigned = connect.client_id.is_empty();
    let client_id: Arc<str> = if is_assigned {
        format!("auto-{}", uuid::Uuid::new_v4().simple()).into()
    } else {
        Arc::clone(&connect.client_id)
    };
    users::check_client(shard, connection, &client_id, connect).await?;
    if !is_assigned && registry::is_reserved(shard, connection, &client_id).await {
        let resource = format!("MqttSession:{client_id}");
        connection
            .session
            .report_denial(shard, "CONNECT", Operation::Read, resource);
        let cause = "its client id belongs to another user";
        connection
            .session
            .list_refusal(shard, connection.user().as_deref(), cause);
        return Err(ReasonCode::NotAuthorized);
    }
    connection
        .wait_for_quota(shard, &client_id, connect)
        .await?;
    Ok(client_id)
}

async fn open_admitted(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    connect: &mut Connect,
    client_id: Arc<str>,
) -> Result<Opened, ReasonCode> {
    let is_assigned = connect.client_id.is_empty();
    let earlier = registry::claimants(shard, &client_id).await;
    let resumed = if earlier.is_empty() {
        acquire(shard, connection, &client_id).await?;
        let resumed = open_session(shard, connection, &client_id, connect).await;
        resumed.inspect_err(|_| release(shard, connection, Arc::clone(&client_id)))?
    } else {
        Box::pin(take_over(shard, connection, &earlier, connect)).await?
    };
    Ok(Opened {
        opened: OpenedSession {
            is_present: resumed.is_present,
            received_ids: resumed.received_ids,
            assigned_client_id: is_assigned.then(|| Arc::clone(&client_id)),
        },
        session: resumed.session,
        gaps: resumed.gaps,
        was_stored: resumed.is_stored,
        client_id,
    })
}

/// Opens a session whose identifier the `earlier` connections hold or wait for.
async fn take_over(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    earlier: &[Holder],
    connect: &mut Connect,
) -> Result<Resumed, ReasonCode> {
    let client_id = &Arc::clone(&connect.client_id);
    let successor = Successor::new(shard, connection, connect);
    if registry::is_any_alive(shard, earlier).await {
        if shard.is_clustered() {
            task::sleep(MQTT_TAKEOVER_PAUSE).await;
        }
        // An attempt that was held up must not evict the connection that has replaced it.
        if !connection.is_alive() {
            return Err(ReasonCode::ServerUnavailable);
        }
        registry::count_takeover(shard, Arc::clone(client_id), connection.peer().ip());
    }
    let acquired = successor.acquire(acquire(shard, connection, client_id));
    acquired.await.inspect_err(|_| successor.handle_failed())?;
    let opened = successor.open(open_session(shard, connection, client_id, connect));
    let resumed = opened.await;
    if resumed.is_err() || connection.is_closed() {
        successor.handle_failed();
    }
    resumed.inspect_err(|_| release(shard, connection, Arc::clone(client_id)))
}

/// Opens the session and registers the will, once the connection holds the identifier.
async fn open_session(
    shard: &Rc<Shard>,
    connection: &MqttConnection,
    client_id: &Arc<str>,
    connect: &mut Connect,
) -> Result<Resumed, ReasonCode> {
    if let Some(will) = &connect.will {
        let Message {
            topic,
            payload,
            properties,
            ..
        } = &will.message;
        let property_bytes = properties.as_ref().map_or(0, |it| it.size_bytes());
        let bytes = topic.len() + payload.len() + property_bytes;
        let bytes = prices::MQTT_WILL_BYTES + 3 * bytes as u64;
        let charge = shard.pool().charge(Kind::MqttClients, bytes);
        connection.will_memory.set(Some(charge));
    }
    let opening = users::check_limits(shard, connection, client_id, connect).await?;
    let resumed = resume(shard, connection, client_id, connect).await?;
    drop(opening);
    wills::connect(shard, connection, client_id, connect, resumed.is_present).await;
    Ok(resumed)
}

/// Waits until the client identifier belongs to the connection; one whose client gives up before
/// that waits no longer.
async fn acquire(
    shard: &Rc<Shard>,
    connection: &MqttConnection,
    client_id: &Arc<str>,
) -> Result<(), ReasonCode> {
    if connection.is_closed() {
        return Err(ReasonCode::Unspecified);
    }
    let holder = connection.holder(shard);
    let name = Arc::clone(client_id);
    let acquired = shard.call_with(owner_of(shard, client_id), move |there, answer| {
        registry::acquire(there, name, holder, answer);
    });
    if connection.unless_closed(acquired).await.is_none() {
        release(shard, connection, Arc::clone(client_id));
        return Err(ReasonCode::Unspecified);
    }
    Ok(())
}

/// Gets the session from its owner; a client that needs none, on a broker that has none, gets an
/// empty one at once. So does any client if a stalled disk keeps the first session from being
/// stored; its expiry is then set to 0.
async fn resume(
    shard: &Rc<Shard>,
    connection: &MqttConnection,
    client_id: &Arc<str>,
    connect: &mut Connect,
) -> Result<Resumed, ReasonCode> {
    let (is_clean, expiry) = (connect.clean_start, connect.session_expiry_seconds);
    if expiry > 0 {
        let making = controller::ensure_internal_topic(shard, MQTT_SESSIONS_TOPIC);
        let Some(made) = stall::unless_stalled(shard, making).await else {
            connect.session_expiry_seconds = 0;
            return Ok(Resumed::default());
        };
        made.map_err(|_| ReasonCode::ServerUnavailable)?;
    } else if !sessions::exist(shard) {
        return Ok(Resumed::default());
    }
    let owner = owner_of(shard, client_id);
    let (client_id, user) = (Arc::clone(client_id), connection.session.user().cloned());
    let (urgency, password_user) = (
        connection.session_urgency.get(),
        connection.password_user(shard),
    );
    let resumed = shard.call_with(owner, move |there, answer| {
        let there = Rc::clone(there);
        task::spawn(async move {
            if is_clean {
                let login = [user.as_deref(), password_user.as_deref()];
                record_foreign_backlog(&there, &client_id, login).await;
            }
            let client = (&client_id, user.as_deref());
            let resumed = sessions::open(&there, client, is_clean, expiry, urgency).await;
            answer.send(&there, resumed);
        });
    });
    resumed.await.map_err(|code| {
        debug!(?code, "failed to open an MQTT session");
        ReasonCode::ServerUnavailable
    })
}

/// Lists what waits in the session of another user, which a clean start is about to erase. `login`
/// has the client's names on a `[[listener]]` and in the password file.
async fn record_foreign_backlog(shard: &Rc<Shard>, client_id: &str, login: [Option<&str>; 2]) {
    sessions::wait_until_loaded(shard).await;
    let store = StoredState::of(shard).sessions.store.borrow();
    let is_foreign = |session: &&Session| {
        [session.user.as_deref(), session.password_user.as_deref()] != login
            && !session.is_expired(shard.expiry_clock())
    };
    if let Some(session) = store.session(client_id).filter(is_foreign) {
        offline::record_backlog(shard, client_id, session, Cause::Forgotten);
    }
}

/// The bytes of further subscriptions that can be stored for the session.
pub(crate) async fn free_bytes(shard: &Rc<Shard>, connection: &MqttConnection) -> usize {
    if connection.expiry_seconds.get() == 0 {
        return usize::MAX;
    }
    let client_id = connection.client_id();
    let free_bytes = shard.call(owner_of(shard, &client_id), move |there| {
        let available_bytes = (there.pool().ledger()).free_bytes_for_existing(Kind::Sessions);
        let available_bytes = usize::try_from(available_bytes);
        let store = StoredState::of(there).sessions.store.borrow();
        store.free_bytes(&client_id, available_bytes.unwrap_or(usize::MAX))
    });
    free_bytes.await
}

/// Keeps the session as it is now; false when it could not be stored. At the end of the connection
/// that is left to [`finish`]: the next one may have the session already.
pub(crate) async fn save_now(shard: &Rc<Shard>, connection: &Rc<MqttConnection>) -> bool {
    save_with(shard, connection, Urgency::Prompt).await
}

/// As [`save_now`], for a change that may wait for other appends on flash.
pub(crate) async fn save_with(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    urgency: Urgency,
) -> bool {
    let deliveries = connection.deliveries_if_any();
    let has_ended = deliveries.is_some_and(|deliveries| deliveries.has_ended());
    if has_ended || connection.expiry_seconds.get() == 0 {
        return true;
    }
    save(shard, connection, None, urgency).await
}

async fn save(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    ended_at_ms: Option<i64>,
    urgency: Urgency,
) -> bool {
    let mut session = Session {
        expiry_seconds: connection.expiry_seconds.get(),
        ended_at_ms,
        catalog_version: shard.catalog().version(),
        user: connection.session.user().map(|user| String::from(&**user)),
        password_user: connection.password_user(shard),
        ..Session::default()
    };
    let forget_snapshot = || {
        if let Some(deliveries) = connection.deliveries_if_any() {
            deliveries.subscriptions.borrow_mut().forget_snapshot();
        }
    };
    let is_forgotten = connection.session.is_disconnected(shard);
    if is_forgotten || ended_at_ms.is_some() {
        forget_snapshot();
    }
    let kept = connection
        .deliveries_if_any()
        .map_or_else(Kept::default, |deliveries| {
            deliveries.snapshot(&mut session)
        });
    if is_forgotten {
        offline::record_backlog(shard, &connection.client_id(), &session, Cause::Forgotten);
        session.expiry_seconds = 0;
    }
    let is_saved = save_session(shard, &connection.client_id(), kept, session, urgency).await;
    if !is_saved {
        forget_snapshot();
    }
    is_saved
}

/// Has the owner keep a session, or forget one that does not outlive its connection. The session
/// lacks the `kept` subscriptions, which the owner has.
async fn save_session(
    shard: &Rc<Shard>,
    client_id: &Arc<str>,
    kept: Kept,
    mut session: Session,
    urgency: Urgency,
) -> bool {
    let client_id = Arc::clone(client_id);
    let stored_max = ClientState::of(shard).shared_window.stored_max();
    let saved = shard.call_async(owner_of(shard, &client_id), move |there| {
        let committed = role::is_loaded(&there).then(|| {
            let mut store = StoredState::of(&there).sessions.store.borrow_mut();
            // Otherwise clients that never return would keep the shared window from all others.
            if store.shared_window_count() > stored_max {
                session.release_shared_window();
            }
            let change = store.save_rest(&client_id, kept, session)?;
            drop(store);
            // Boxed, because the task would otherwise have space for six copies of it.
            Some(Box::pin(sessions::commit_unless_stalled(
                &there, change, urgency,
            )))
        });
        async move { committed.flatten()?.await.ok() }
    });
    saved.await.is_some()
}

/// The connection has ended: its will, its session, its identifier.
pub(crate) async fn finish(shard: &Rc<Shard>, connection: &Rc<MqttConnection>) {
    let client_id = connection.client_id();
    if client_id.is_empty() {
        return;
    }
    if let Some(deliveries) = connection.deliveries_if_any() {
        crate::client::deliver::settle(shard, connection, &deliveries).await;
        deliveries.end();
    }
    closing::finish(Ended {
        shard,
        connection,
        client_id,
        unused: None,
    })
    .await;
}

struct Ended<'a> {
    shard: &'a Rc<Shard>,
    connection: &'a Rc<MqttConnection>,
    client_id: Arc<str>,
    /// The session of a client that has left before its CONNACK.
    unused: Option<Session>,
}

impl Closed for Ended<'_> {
    async fn exact_steps_ended(&self) {
        if let Some(exact) = self.connection.publishes.exact_if_any() {
            exact.steps.ended().await;
        }
    }

    fn return_intents(&self) {
        if let Some(exact) = self.connection.publishes.exact_if_any() {
            sessions::return_intents(self.shard, &self.client_id, exact.intents.take());
        }
    }

    async fn save_session(&mut self) {
        let (shard, connection) = (self.shard, self.connection);
        let Some(mut session) = self.unused.take() else {
            return save_at_end(shard, connection, &self.client_id).await;
        };
        if connection.expiry_seconds.get() > 0 {
            session.ended_at_ms = Some(shard.wall_clock_ms());
            if connection.session.is_disconnected(shard) {
                offline::record_backlog(shard, &self.client_id, &session, Cause::Forgotten);
                session.expiry_seconds = 0;
            }
            // If it cannot be stored, the session has no end until its client comes again.
            let _saved: bool = save_session(
                shard,
                &self.client_id,
                Kept::default(),
                session,
                Urgency::Prompt,
            )
            .await;
        }
    }

    fn take_will(&self) -> Option<bool> {
        let (connection, topic) = (
            self.connection,
            self.connection.will_topic.borrow().clone()?,
        );
        Some(
            connection.leaves_will()
                && connection.may_publish(self.shard, "will", &self.client_id, &topic),
        )
    }

    async fn appends_ended(&self) {
        wills::follow_messages(self.shard, self.connection, &self.client_id).await;
    }

    fn is_stopping(&self) -> bool {
        BaseState::of(self.shard).stopping.get()
    }

    async fn end_will(&self, is_due: bool) {
        wills::disconnect(self.shard, self.connection, &self.client_id, is_due).await;
    }

    fn release(self) {
        release(self.shard, self.connection, self.client_id);
    }
}

async fn save_at_end(shard: &Rc<Shard>, connection: &Rc<MqttConnection>, client_id: &str) {
    let kept = connection.expiry_seconds.get();
    let expiry = connection.closing_expiry().unwrap_or(kept);
    if let Some(deliveries) = connection.deliveries_if_any() {
        member::end(shard, &deliveries, kept > 0 && expiry > 0).await;
    }
    if kept > 0 {
        let now_ms = shard.wall_clock_ms();
        connection.expiry_seconds.set(expiry);
        let is_saved = save(
            shard,
            connection,
            Some(now_ms),
            connection.session_urgency.get(),
        )
        .await;
        debug!(client = ?client_id, is_saved, "MQTT session saved");
    }
}

fn release(shard: &Rc<Shard>, connection: &MqttConnection, client_id: Arc<str>) {
    connection.session.release_connection();
    let holder = connection.holder(shard);
    let owner = owner_of(shard, &client_id);
    shard.send(owner, move |there| {
        registry::release(there, &client_id, holder)
    });
}
