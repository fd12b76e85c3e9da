//! Persistent sessions: the appends and the calls between shards around [`SessionStore`].
//!
//! The shard that owns a client identifier holds its session. All shards write to the compacted
//! topic `__mqtt_sessions`, which is loaded at start-up with the shared subscriptions.
//!
//! Invariants:
//! 1. The records of a change are appended before the next change is made.
//! 2. SUBACK, PUBREC, PUBCOMP and CONNACK follow the commit of what they confirm, or, if they
//!    change nothing, a confirmation that this node is still the home. Only SUBACK and CONNACK do
//!    not wait for a disk that stalls. A return that only clears the session's recent end time
//!    counts as no change.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use cluster::{OnCorruption, StateError, StateLog};
use daemon_config::pool::Kind;
use daemon_node::append::Location;
use daemon_node::shard::Shard;
use daemon_node_base::ShardId;
use daemon_runtime::notify::Step;
use daemon_runtime::promise::{Promise, promise};
use daemon_runtime::task;
use futures_util::future::LocalBoxFuture;
use kafka_lite::catalog::MQTT_SESSIONS_TOPIC;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions};
use mqtt::gaps::Gap;
use mqtt::limits::SESSION_BYTES;
use mqtt::ordering::recovery;
use mqtt::session::{Session, SessionFormatError, SessionKey};
use mqtt::store::{Change, Intents, Resumed, SessionStore, TooManySessions};
use security::revocation::is_disconnected;
use storage_journal::flush::Urgency;
use tracing::{info, warn};

use crate::base::limits::MQTT_LOADED_BYTES_PER_MESSAGE;
use crate::base::{refusals, role, stall};
use crate::log::fetch::CORRUPT_STATE;
use crate::log::forward;
use crate::state::StoredState;
use crate::state::host::ShardHost;
use crate::state::owner::owner_of;

/// A key with its value; `None` is a tombstone.
type Pair = (SessionKey, Option<Vec<u8>>);

/// The sessions of one owner shard.
#[derive(Default)]
pub struct Sessions {
    /// The sessions in memory.
    pub store: RefCell<SessionStore>,
    /// On the partition's shard, while that leads it.
    pub log: RefCell<Option<Rc<StateLog>>>,
    is_loaded: Cell<bool>,
    /// The only replica is corrupt, so no client gets a persistent session.
    is_corrupt: Cell<bool>,
    loaded: Step,
}

/// The modules that have records in `__mqtt_sessions`, or depend on the sessions.
pub trait SessionEvents {
    /// Takes a record that was loaded or committed; `None` is a tombstone.
    ///
    /// # Errors
    /// The record cannot be decoded.
    fn load(
        &self,
        shard: &Rc<Shard>,
        key: &SessionKey,
        value: Option<&[u8]>,
    ) -> Result<(), SessionFormatError>;

    /// All records are loaded. `members` are pairs of a group and a client identifier.
    fn handle_loaded(&self, shard: &Rc<Shard>, members: &[(Arc<str>, Arc<str>)]);

    /// The sessions are forgotten.
    fn handle_unloaded(&self, shard: &Rc<Shard>);

    /// A session was deleted to stay within the limit.
    fn handle_evicted(&self, shard: &Rc<Shard>, client_id: &str, session: &Session);

    /// Removes a client from a shared subscription.
    fn leave_group<'a>(
        &self,
        shard: &'a Rc<Shard>,
        group: &'a Arc<str>,
        client_id: &'a Arc<str>,
    ) -> LocalBoxFuture<'a, ()>;
}

fn events(shard: &Shard) -> &'static dyn SessionEvents {
    StoredState::of(shard).session_events
}

fn sessions(shard: &Shard) -> &Sessions {
    &StoredState::of(shard).sessions
}

/// Charges the pool for the sessions as they are now.
fn charge(shard: &Shard, store: &SessionStore) {
    shard.set_table_bytes(Kind::Sessions, store.memory_bytes() as u64);
}

/// Where the sessions are stored; `None` before the first one.
pub fn place(shard: &Shard) -> Option<Location> {
    Location::find(shard, shard.catalog().topic(MQTT_SESSIONS_TOPIC)?, 0)
}

/// Whether a session was ever stored.
pub fn exist(shard: &Shard) -> bool {
    place(shard).is_some()
}

/// The user to whom a stored session belongs, on its owner. The topic must [`exist`].
pub async fn user_of(shard: &Rc<Shard>, client_id: &str) -> Option<String> {
    let Sessions { store, loaded, .. } = sessions(shard);
    loaded.taken().await;
    let store = store.borrow();
    store
        .user_of(client_id, shard.expiry_clock())
        .map(str::to_owned)
}

/// Sends the records of `__mqtt_sessions` to their owners, on the partition's shard. False if the
/// leadership ends first.
pub async fn load(shard: Rc<Shard>, log: Rc<StateLog>) -> bool {
    sessions(&shard).log.replace(Some(Rc::clone(&log)));
    let mut by_owner: BTreeMap<ShardId, Vec<Pair>> = BTreeMap::new();
    let send = |by_owner: BTreeMap<ShardId, Vec<Pair>>| {
        for (owner, pairs) in by_owner {
            shard.send(owner, move |there| receive(there, &pairs));
        }
    };
    let (mut count, mut bytes) = (0_usize, 0);
    let mut intent_offsets = BTreeMap::new();
    let loaded = log.load(OnCorruption::Skip(CORRUPT_STATE), |record| {
        if let Some(Ok(key)) = record.key.map(SessionKey::decode) {
            if let SessionKey::Intent(..) = key {
                match record.value {
                    Some(_) => intent_offsets.insert(key.encode(), record.offset),
                    None => intent_offsets.remove(&key.encode()),
                };
            }
            count += 1;
            bytes += size_of::<Pair>() + record.value.map_or(0, <[u8]>::len);
            let pairs = by_owner.entry(owner_of(&shard, key.name())).or_default();
            pairs.push((key, record.value.map(<[u8]>::to_vec)));
        }
        if bytes >= MQTT_LOADED_BYTES_PER_MESSAGE {
            send(std::mem::take(&mut by_owner));
            bytes = 0;
        }
        Ok(())
    });
    let is_corrupt = match loaded.await {
        Err(StateError::NotLeader) => return false,
        result => result.is_err(),
    };
    // If the tombstone of an intent is lost, a new message with that packet identifier would be
    // dropped as a duplicate.
    let outdated = intent_offsets
        .iter()
        .filter(|(_, offset)| Some(**offset) < log.last_loss());
    for key in outdated.filter_map(|(key, _)| SessionKey::decode(key).ok()) {
        by_owner
            .entry(owner_of(&shard, key.name()))
            .or_default()
            .push((key, None));
    }
    send(by_owner);
    if count > 0 && !is_corrupt {
        info!(records = count, "MQTT sessions loaded");
    }
    for owner in 0..shard.shard_count() {
        shard.send(owner, move |there| finish_loading(there, is_corrupt));
    }
    true
}

/// Resolves to whether this node was still the home at the call, as a majority has confirmed.
pub fn confirm(shard: &Rc<Shard>) -> impl Future<Output = bool> + use<> {
    let (is_clustered, term) = (shard.is_clustered(), role::term(shard));
    let confirmed = place(shard).filter(|_| is_clustered).map(|place| {
        shard.call_async(place.shard, move |there| async move {
            let log = sessions(&there).log.borrow().clone();
            match log.filter(|log| Some(log.term()) == term) {
                // Clients without a session are served even if the stored ones are corrupt.
                Some(log) => log.confirm().await != Err(StateError::NotLeader),
                None => false,
            }
        })
    });
    async move {
        match confirmed {
            Some(confirmed) => confirmed.await,
            None => !is_clustered,
        }
    }
}

/// Forgets the sessions of this shard, and leaves what is stored of them.
pub fn unload(shard: &Rc<Shard>) {
    sessions(shard).is_loaded.set(false);
    sessions(shard).store.take();
    shard.set_table_bytes(Kind::Sessions, 0);
    events(shard).handle_unloaded(shard);
}

/// Takes records that were loaded or committed, on the shard that owns their names.
pub fn receive(shard: &Rc<Shard>, pairs: &[Pair]) {
    for (key, value) in pairs {
        if let Err(error) = events(shard).load(shard, key, value.as_deref()) {
            warn!(?key, %error, "skipping an unreadable MQTT session record");
        }
    }
    charge(shard, &sessions(shard).store.borrow());
}

fn finish_loading(shard: &Rc<Shard>, is_corrupt: bool) {
    let sessions = sessions(shard);
    sessions.is_corrupt.set(is_corrupt);
    if is_corrupt {
        unload(shard);
    }
    let members = sessions
        .store
        .borrow_mut()
        .finish_loading(shard.wall_clock_ms());
    events(shard).handle_loaded(shard, &members);
    sessions.is_loaded.set(true);
    sessions.loaded.take();
}

/// Whether this shard has all its stored sessions and groups.
pub fn is_loaded(shard: &Shard) -> bool {
    sessions(shard).is_loaded.get()
}

/// Returns when this shard knows the stored sessions and groups.
pub async fn wait_until_loaded(shard: &Rc<Shard>) {
    if exist(shard) {
        sessions(shard).loaded.taken().await;
    }
}

/// Whether the only replica of the stored state is corrupt.
pub fn is_corrupt(shard: &Shard) -> bool {
    sessions(shard).is_corrupt.get()
}

/// Opens the session of a client, on its owner shard.
///
/// # Errors
/// There are too many sessions, or a log cannot be read or written.
pub async fn open(
    shard: &Rc<Shard>,
    (client_id, user): (&Arc<str>, Option<&str>),
    clean_start: bool,
    expiry_seconds: u32,
    urgency: Urgency,
) -> Result<Resumed, ErrorCode> {
    sessions(shard).loaded.taken().await;
    if sessions(shard).is_corrupt.get() && (!clean_start || expiry_seconds > 0) {
        return Err(ErrorCode::KafkaStorageError);
    }
    let open = |store: &mut SessionStore| {
        // With its first subscriptions.
        let bytes = 2 * SESSION_BYTES + client_id.len();
        let free_bytes = shard.pool().ledger().free_bytes_for_new(Kind::Sessions);
        store.set_full(free_bytes < bytes as u64);
        let opened = store.open(
            (client_id, user),
            clean_start,
            expiry_seconds,
            shard.expiry_clock(),
        );
        let (mut resumed, mut change) = opened.map_err(|TooManySessions| {
            let largest_user = shard.pool().largest_user();
            refusals::SESSIONS.reached(format_args!("client {client_id:?}{largest_user}"));
            ErrorCode::PolicyViolation
        })?;
        if let Some((evicted, session)) = resumed.evicted.take().as_deref() {
            events(shard).handle_evicted(shard, evicted, session);
            refusals::SESSION_EVICTED.reached(format_args!("client {evicted:?}"));
        }
        // Without the present version, a new session counts as older than its user's disconnect.
        let (session, catalog) = (&mut resumed.session, shard.catalog());
        let is_outdated = |user| is_disconnected(&catalog, user, session.catalog_version);
        if expiry_seconds > 0 && session.subscriptions.is_empty() && user.is_some_and(is_outdated) {
            session.catalog_version = catalog.version();
            let saved = store.save(client_id, session.clone());
            change.records.extend(saved.records);
            resumed.is_stored = false;
        }
        charge(shard, store);
        Ok((resumed, change))
    };
    recovery::open_session(
        &ShardHost(Rc::clone(shard), urgency),
        (client_id, clean_start),
        open,
    )
    .await
}

/// Changes a client's state on its owner shard, in the order of the calls. Resolves to whether the
/// change is committed.
pub fn change(
    shard: &Rc<Shard>,
    client_id: Arc<str>,
    make: impl FnOnce(&mut SessionStore, &str) -> Change + Send + 'static,
) -> Promise<bool> {
    change_with(shard, client_id, Urgency::Prompt, make)
}

/// As [`change`], for one that may wait for other appends on flash.
pub fn change_with(
    shard: &Rc<Shard>,
    client_id: Arc<str>,
    urgency: Urgency,
    make: impl FnOnce(&mut SessionStore, &str) -> Change + Send + 'static,
) -> Promise<bool> {
    shard.call_with(owner_of(shard, &client_id), move |there, answer| {
        if !role::is_loaded(there) {
            return answer.send(there, false);
        }
        let change = make(&mut sessions(there).store.borrow_mut(), &client_id);
        let (committed, there) = (commit(there, change, urgency), Rc::clone(there));
        task::spawn_unboxed(async move {
            answer.send(&there, committed.await.is_ok());
        });
    })
}

/// Gives the owner the intents of a connection that has ended. A later home loads them instead.
pub fn return_intents(shard: &Rc<Shard>, client_id: &Arc<str>, intents: Intents) {
    if !intents.is_changed() {
        return;
    }
    let client_id = Arc::clone(client_id);
    shard.send(owner_of(shard, &client_id), move |there| {
        if role::is_loaded(there) {
            sessions(there)
                .store
                .borrow_mut()
                .return_intents(&client_id, intents);
        }
    });
}

/// Appends the records of a change at once; the future does the rest.
///
/// # Errors
/// The change was not committed.
pub fn commit(
    shard: &Rc<Shard>,
    change: Change,
    urgency: Urgency,
) -> impl Future<Output = Result<(), ErrorCode>> + use<> {
    charge(shard, &sessions(shard).store.borrow());
    let (written, shard) = (
        write_with(shard, &change.records, urgency),
        Rc::clone(shard),
    );
    let saved_sessions = change.saved_sessions();
    let (deleted_intents, left_groups) = (change.deleted_intents(), change.left_groups);
    async move {
        for (group, client_id) in left_groups {
            events(&shard).leave_group(&shard, &group, &client_id).await;
        }
        written.await.inspect_err(|_| {
            if role::is_loaded(&shard) {
                let mut store = sessions(&shard).store.borrow_mut();
                store.deletion_failed(&deleted_intents);
                store.save_failed(&saved_sessions);
            }
        })
    }
}

/// As [`commit`], but succeeds early if the disk stalls. A change that frees QoS 2 identifiers
/// always waits: after a crash, their next messages would count as duplicates.
///
/// # Errors
/// The change was not committed.
pub fn commit_unless_stalled(
    shard: &Rc<Shard>,
    change: Change,
    urgency: Urgency,
) -> impl Future<Output = Result<(), ErrorCode>> + use<> {
    let must_wait = !change.deleted_intents().is_empty();
    let values = change
        .records
        .iter()
        .filter_map(|(_, value)| value.as_ref());
    let bytes = values.map(Vec::len).sum();
    let committed = Box::pin(commit(shard, change, urgency));
    let shard = Rc::clone(shard);
    async move {
        if must_wait {
            return committed.await;
        }
        stall::defer(&shard, bytes, committed)
            .await
            .unwrap_or(Ok(()))
    }
}

/// Deletes the sessions that have expired.
pub async fn expire(shard: &Rc<Shard>) {
    let changes = sessions(shard)
        .store
        .borrow_mut()
        .expire(shard.expiry_clock());
    let commits: Vec<_> = changes
        .into_iter()
        .map(|one| commit(shard, one, Urgency::Prompt))
        .collect();
    for committed in commits {
        // After a failure the session is loaded and expires again at the next start.
        let _failed: Result<(), ErrorCode> = committed.await;
    }
}

/// Appends to `__mqtt_sessions` at once; resolves at the commit, or without records when this node
/// is confirmed as the home.
pub fn write(shard: &Rc<Shard>, pairs: &[Pair]) -> Promise<Result<(), ErrorCode>> {
    write_with(shard, pairs, Urgency::Prompt)
}

/// As [`write()`], for records that may wait for other appends on flash.
pub fn write_with(
    shard: &Rc<Shard>,
    pairs: &[Pair],
    urgency: Urgency,
) -> Promise<Result<(), ErrorCode>> {
    let (fulfil, result) = promise();
    let place = place(shard);
    if !shard.is_clustered() && (pairs.is_empty() || place.is_none()) {
        fulfil.fulfil(Ok(()));
        return result;
    }
    if pairs.is_empty() {
        let confirmed = confirm(shard);
        task::spawn_unboxed(async move {
            let confirmed = confirmed.await.then_some(());
            fulfil.fulfil(confirmed.ok_or(ErrorCode::NotLeaderOrFollower));
        });
        return result;
    }
    let (mut builder, now_ms) = (
        BatchBuilder::new(BatchOptions::default()),
        shard.wall_clock_ms(),
    );
    let built = pairs.iter().try_for_each(|(key, value)| {
        builder.append(now_ms, Some(&key.encode()), value.as_deref(), &[])
    });
    let is_home = role::is_loaded(shard);
    match built.and_then(|()| builder.finish()) {
        Ok(batch) => forward::append_sessions(shard, place, (batch, urgency), move |result| {
            let result = result.map(drop).map_err(|fault| fault.error);
            // A node that is no longer the home logs that instead, and needs no repair.
            if let Err(code) = result
                && is_home
                && code != ErrorCode::NotLeaderOrFollower
            {
                let detail = format!("topic {MQTT_SESSIONS_TOPIC}: {}", code.name());
                refusals::APPEND.reached(detail);
            }
            fulfil.fulfil(result);
        }),
        Err(_too_large) => fulfil.fulfil(Err(ErrorCode::RecordListTooLarge)),
    }
    result
}

/// Stores further gaps of a session that this shard owns. After a failure, they are read again.
pub fn save_gaps(shard: &Rc<Shard>, client_id: &str, gaps: Vec<Gap>) {
    if !role::is_loaded(shard) {
        return;
    }
    let change = sessions(shard)
        .store
        .borrow_mut()
        .save_gaps(client_id, gaps);
    if let Some(change) = change {
        commit_in_background(shard, change, Urgency::POSITION);
    }
}

/// As [`commit`], for a change that nothing waits for. A failure is reported.
pub(crate) fn commit_in_background(shard: &Rc<Shard>, change: Change, urgency: Urgency) {
    let committed = commit(shard, change, urgency);
    task::spawn(async move {
        let _reported: Result<(), _> = committed.await;
    });
}
