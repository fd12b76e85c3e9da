//! Last wills: the calls between shards, the writes and the timer around [`Wills`].
//!
//! The shard that owns a client identifier keeps its will, and stores it in `__mqtt_sessions`.
//! The order of the writes is that of [`mqtt::ordering::wills`].

mod publish;
mod stored;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use backpressure::memory_budget::MemoryBudget;
use daemon_mqtt_storage::base::limits::{MQTT_WILL_SEARCHES_MAX, MQTT_WILLS_AT_ONCE};
use daemon_mqtt_storage::base::{live_setting, now_ms, refusals, stall};
use daemon_mqtt_storage::state::host::ShardHost;
use daemon_mqtt_storage::state::owner::owner_of;
use daemon_mqtt_storage::state::sessions;
use daemon_node::shard::Shard;
use daemon_runtime::notify::{Notify, Step};
use daemon_runtime::task;
use mqtt::ordering::wills::{Connecting, WillHost, replace};
use mqtt::session::SessionFormatError;
use mqtt::store::{Change, WillTask, Wills};
use mqtt::will::{LastWill, LoginKind, WillUser};
use mqtt_wire::packet::Connect;
use security::revocation;

use crate::client::ClientState;
use crate::client::connection::MqttConnection;
use crate::intake::batcher;
use crate::routing::live;

/// The wills of one owner shard.
pub(crate) struct WillService {
    table: RefCell<Wills>,
    /// The table has changed.
    changed: Notify,
    /// The shard is open.
    started: Step,
    /// Attempts and writes that are running.
    running: Cell<usize>,
    /// Counts searches in a log, not bytes.
    searches: Rc<MemoryBudget>,
}

impl Default for WillService {
    fn default() -> Self {
        Self {
            table: RefCell::default(),
            changed: Notify::default(),
            started: Step::default(),
            running: Cell::new(0),
            searches: MemoryBudget::new("will searches", MQTT_WILL_SEARCHES_MAX),
        }
    }
}

impl WillService {
    pub(crate) fn is_idle(&self) -> bool {
        self.running.get() == 0
    }

    fn may_start(&self) -> bool {
        self.running.get() < MQTT_WILLS_AT_ONCE
    }
}

fn wills(shard: &Shard) -> &WillService {
    &ClientState::of(shard).wills
}

fn update<T>(shard: &Shard, change: impl FnOnce(&mut Wills) -> T) -> T {
    let result = change(&mut wills(shard).table.borrow_mut());
    wills(shard).changed.notify();
    result
}

/// Applies a record of `__mqtt_sessions`.
pub(crate) fn load(
    shard: &Shard,
    client_id: &str,
    value: Option<&[u8]>,
) -> Result<(), SessionFormatError> {
    wills(shard).table.borrow_mut().load(client_id, value)
}

/// Forgets the wills of a load that was not completed.
pub(crate) fn unload(shard: &Shard) {
    update(shard, Wills::unload);
}

/// Clients can connect from now on.
pub(crate) fn begin_grace(shard: &Shard) {
    let grace_ms = shard.config().mqtt_will_grace_ms;
    update(shard, |table| table.begin_grace(now_ms(shard), grace_ms));
}

/// This node is no longer the home. The next one has the stored wills.
pub(crate) fn resign(shard: &Shard) {
    update(shard, |table| *table = Wills::default());
}

/// Before a stop, so that the next start publishes no will a second time.
pub(crate) fn delete_published(shard: &Rc<Shard>) {
    write(shard, &update(shard, Wills::delete_published));
}

/// Replaces the client's previous will with that of its CONNECT. It holds its identifier.
pub(crate) async fn connect(
    shard: &Rc<Shard>,
    connection: &MqttConnection,
    client_id: &Arc<str>,
    connect: &Connect,
    resumes_session: bool,
) {
    // As with Mosquitto, a denied will does not keep its client out. It is dropped here, so that it
    // takes no space and cannot cancel or expedite the will of another client.
    let is_allowed = |will: &LastWill| {
        connection.may_publish(shard, "CONNECT will", client_id, &will.message.topic)
    };
    let will = last_will(shard, connection, connect).filter(is_allowed);
    let will = will.map(Arc::new);
    let topic = will.as_ref().map(|will| Arc::clone(&will.message.topic));
    connection.will_topic.replace(topic);
    let (name, user) = (Arc::clone(client_id), connection.proven_user(shard));
    let urgency = connection.session_urgency.get();
    let replaced = shard.call_async(owner_of(shard, client_id), move |there| async move {
        let stored = match &will {
            Some(will) => Box::pin(stored::form_of(&there, &name, will)).await,
            None => None,
        };
        let client = Connecting {
            client_id: &name,
            user: user.as_deref(),
            resumes_session,
            will,
            stored,
        };
        let host = ShardHost(there, urgency);
        if let Err(code) = replace(&host, &OwnerShard(&host.0), client).await {
            refusals::WILL_UNSTORED.reached(format_args!("client {name:?}: {}", code.name()));
        }
    });
    replaced.await;
}

fn last_will(shard: &Shard, connection: &MqttConnection, connect: &Connect) -> Option<LastWill> {
    let will = connect.will.as_ref()?;
    let mut message = will.message.clone();
    let history = daemon_mqtt_storage::log::rules::history(shard);
    history
        .rules()
        .incoming
        .remove_forged_properties(&mut message);
    let listener = &connection.session.listener;
    // An anonymous client is judged like one with a certificate: by the ACLs of its name.
    let has_password = listener.takes_passwords() && !connection.is_anonymous(connect);
    let login = match (listener.is_table(), has_password) {
        (false, _) => LoginKind::PasswordFile,
        (true, true) => LoginKind::Password,
        (true, false) => LoginKind::Certificate,
    };
    let user = connection.proven_user(shard).map(|name| WillUser {
        name: name.to_string(),
        login,
        address: connection.peer().ip(),
        valid_since: revocation::valid_since(&shard.catalog(), &name),
        credentials: match login {
            LoginKind::Password => {
                Vec::from_iter(revocation::password_fingerprint(&shard.catalog(), &name))
            }
            LoginKind::Certificate => connection.session.certificate_fingerprints(),
            LoginKind::PasswordFile => Vec::new(),
        },
    });
    Some(LastWill {
        message,
        delay_seconds: will.delay_seconds.min(connect.session_expiry_seconds),
        user: user.map(Box::new),
        transformed: None,
    })
}

/// The shard that owns a client identifier.
struct OwnerShard<'a>(&'a Rc<Shard>);

impl WillHost for OwnerShard<'_> {
    fn now_ms(&self) -> u64 {
        now_ms(self.0)
    }

    fn update_wills<T>(&self, change: impl FnOnce(&mut Wills) -> T) -> T {
        update(self.0, change)
    }

    async fn until_wills(&self, condition: impl Fn(&Wills) -> bool) {
        let WillService { table, changed, .. } = wills(self.0);
        changed.until(|| condition(&table.borrow())).await;
    }

    async fn cancel_renamed(&self, will: Arc<LastWill>, patience_ms: u64) {
        if !cancel_renamed(self.0, &will).await {
            publish_similar(self.0, &will, patience_ms).await;
        }
    }

    async fn search_permit(&self) -> impl Sized {
        wills(self.0).searches.reserve(1).await
    }
}

/// Many clients take a random identifier for each connection, and are known by their will alone.
/// Returns whether the client's earlier will was identified.
async fn cancel_renamed(shard: &Rc<Shard>, will: &Arc<LastWill>) -> bool {
    let mut similar = Vec::new();
    for id in 0..shard.shard_count() {
        let will = Arc::clone(will);
        let found = shard.call(id, move |there| {
            let Some(change) = update(there, |table| table.cancel_equal(&will)) else {
                return Some(wills(there).table.borrow().retained_like(&will));
            };
            write(there, &change);
            None
        });
        match found.await {
            Some(client_ids) => similar.extend(client_ids),
            None => return true,
        }
    }
    // A payload with a timestamp differs in each connection.
    if let [client_id] = similar.as_slice() {
        let name = Arc::clone(client_id);
        let cancelled = shard.call(owner_of(shard, client_id), move |there| {
            write(there, &update(there, |table| table.cancel_loaded(&name)));
        });
        cancelled.await;
    }
    similar.len() == 1
}

/// Publishes the loaded wills that may be this client's, before it can announce itself.
async fn publish_similar(shard: &Rc<Shard>, will: &Arc<LastWill>, patience_ms: u64) {
    for id in 0..shard.shard_count() {
        let will = Arc::clone(will);
        let published = shard.call_async(id, move |there| async move {
            let deadline_ms = now_ms(&there) + patience_ms;
            update(&there, |table| table.expedite_similar(&will, deadline_ms));
            let WillService { table, changed, .. } = wills(&there);
            changed
                .until(|| !table.borrow().is_similar_due(&will))
                .await;
        });
        published.await;
    }
}

/// Waits until the will of a closed connection cannot overtake its messages. With live delivery,
/// it is enough that they are ahead of it on the way to their partitions.
pub(crate) async fn follow_messages(
    shard: &Rc<Shard>,
    connection: &MqttConnection,
    client_id: &str,
) {
    if connection.publishes.appends.is_idle() {
        return;
    }
    let is_owner = owner_of(shard, client_id) == shard.id();
    // Between nodes each shard has its own pipelines, and after a failure batches are held back.
    let keeps_order = live_setting::is_enabled(shard)
        && (is_owner || !shard.is_clustered())
        && !stall::is_disk_full(shard)
        && !live::publisher::of(shard).has_failing_batch();
    if !keeps_order {
        stall::unless_stalled(shard, connection.publishes.appends.ended()).await;
    } else if !is_owner {
        batcher::flush(shard);
        for id in 0..shard.shard_count() {
            shard.call(id, |_| ()).await;
        }
    }
}

/// The connection has ended, and still holds its identifier.
pub(crate) async fn disconnect(
    shard: &Rc<Shard>,
    connection: &MqttConnection,
    client_id: &Arc<str>,
    is_due: bool,
) {
    let (name, expiry_seconds) = (Arc::clone(client_id), connection.expiry_seconds.get());
    let topic = connection.will_topic.take();
    let handled = shard.call(owner_of(shard, client_id), move |there| {
        if is_due {
            if let Some(topic) = &topic {
                live::publisher::of(there).forget_refused(topic);
            }
            let now_ms = now_ms(there);
            update(there, |one| one.handle_lost(&name, expiry_seconds, now_ms));
            start_tasks(there);
        } else {
            write(there, &update(there, |table| table.discard(&name)));
        }
    });
    handled.await;
}

/// Publishes wills when they are due, for ever.
pub(crate) async fn run(shard: Rc<Shard>) {
    let WillService { table, changed, .. } = wills(&shard);
    wills(&shard).started.take();
    if !shard.is_clustered() {
        // No client can return before all shards are open.
        for id in 0..shard.shard_count() {
            let started = async |there: Rc<Shard>| wills(&there).started.taken().await;
            shard.call_async(id, started).await;
        }
        sessions::wait_until_loaded(&shard).await;
        begin_grace(&shard);
    }
    while !shard.is_stopping() {
        start_tasks(&shard);
        let next_ms = table.borrow().poll_timeout();
        let next_ms = next_ms.filter(|_| wills(&shard).may_start());
        let left_ms = next_ms.map(|next_ms| next_ms.saturating_sub(now_ms(&shard)).max(1));
        let left = left_ms.map(Duration::from_millis);
        changed.wait_at_most(left).await;
    }
}

fn start_tasks(shard: &Rc<Shard>) {
    while wills(shard).may_start() {
        let task = wills(shard).table.borrow_mut().poll_task(now_ms(shard));
        match task {
            None => return,
            Some(WillTask::Write(change)) => write(shard, &change),
            Some(WillTask::Publish {
                client_id,
                will,
                unsettled,
            }) => spawn(shard, async move |shard| {
                let attempt = publish::attempt(shard, &client_id, &will, unsettled).await;
                let now_ms = now_ms(shard);
                if update(shard, |one| one.handle_attempt(&client_id, attempt, now_ms)) {
                    live::publisher::of(shard).forget_refused(&will.message.topic);
                    refusals::WILL_LOST.reached(format_args!(
                        "client {client_id:?}: it has reconnected, or too many wills are waiting"
                    ));
                }
                if shard.is_stopping() {
                    delete_published(shard);
                }
            }),
        }
    }
}

/// Appends tombstones at once. A failure is reported there.
fn write(shard: &Rc<Shard>, change: &Change) {
    if !change.records.is_empty() {
        let written = sessions::write_with(
            shard,
            &change.records,
            storage_journal::flush::Urgency::Steady,
        );
        spawn(shard, async move |shard| {
            stall::defer(shard, 0, written).await;
        });
    }
}

/// Runs a task for which a stop, and the next term as the home, wait.
fn spawn(shard: &Rc<Shard>, task: impl AsyncFnOnce(&Rc<Shard>) + 'static) {
    let (running, shard) = (&wills(shard).running, Rc::clone(shard));
    running.set(running.get() + 1);
    task::spawn(async move {
        task(&shard).await;
        let running = &wills(&shard).running;
        running.set(running.get() - 1);
        wills(&shard).changed.notify();
    });
}
