//! Persistent sessions: the appends and the calls between shards around [`SessionStore`].
//!
//! The shard that owns a client identifier holds its session. All shards write to the compacted
//! topic `__mqtt_sessions`, which is loaded at start-up with the groups of [`super::shares`].
//!
//! Invariants:
//! 1. The records of a change are appended before the next change is made.
//! 2. SUBACK, PUBREC, PUBCOMP and CONNACK follow the commit of what they confirm.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use kafka_lite::catalog::{MQTT_SESSIONS_TOPIC, Planner};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions};
use mqtt::limits::SESSIONS_MAX;
use mqtt::record::{DELIVERY, StoredMessage};
use mqtt::session::{Intent, PartitionName, SessionKey};
use mqtt::store::{Change, Outcome, Resumed, SessionStore, TooManySessions};
use node::append::Location;
use node::controller;
use node::partition::Partition;
use node::shard::{Shard, ShardId};
use runtime::notify::Step;
use runtime::promise::{Promise, promise};
use tracing::{info, warn};

use super::fetch::{Unreadable, scan};
use super::limits::MQTT_LOADED_BYTES_PER_MESSAGE;
use super::registry::owner_of;
use super::{MqttService, home, leader_reads, refusals, retained, shares};

/// A key with its value; `None` is a tombstone.
type Pair = (SessionKey, Option<Vec<u8>>);

/// The sessions of one owner shard.
#[derive(Default)]
pub(super) struct Sessions {
    pub(super) store: RefCell<SessionStore>,
    is_loaded: Cell<bool>,
    loaded: Step,
}

fn sessions(shard: &Shard) -> &Sessions {
    &shard.service::<MqttService>().sessions
}

/// Where the sessions are stored; `None` before the first one.
fn place(shard: &Shard) -> Option<Location> {
    Location::find(shard, shard.catalog().topic(MQTT_SESSIONS_TOPIC)?, 0)
}

/// Whether a session was ever stored.
pub(super) fn exist(shard: &Shard) -> bool {
    place(shard).is_some()
}

/// The user to whom a stored session belongs, on its owner. The topic must [`exist`].
pub(super) async fn user_of(shard: &Rc<Shard>, client_id: &str) -> Option<String> {
    let Sessions { store, loaded, .. } = sessions(shard);
    loaded.taken().await;
    let store = store.borrow();
    store
        .user_of(client_id, shard.expiry_clock_ms())
        .map(str::to_owned)
}

/// Creates an internal topic of MQTT unless it exists.
pub(super) async fn ensure_topic(shard: &Rc<Shard>, name: &'static str) -> Result<(), ErrorCode> {
    if shard.catalog().topic(name).is_some() {
        return Ok(());
    }
    let topic_id = uuid::Uuid::new_v4().into_bytes();
    controller::change(shard, move |catalog, context| {
        let layers = catalog
            .view()
            .layers(context.node_id, &context.static_configs);
        match Planner::new(catalog, layers).create_internal_topic(name, topic_id) {
            Ok(command) => (vec![command], Ok(())),
            Err(fault) if fault.error_code == ErrorCode::TopicAlreadyExists => (Vec::new(), Ok(())),
            Err(fault) => (Vec::new(), Err(fault.error_code)),
        }
    })
    .await?
}

/// Sends the records of `__mqtt_sessions` to their owners, on the partition's shard. False if not
/// all could be read.
pub(super) async fn load(shard: Rc<Shard>, partition: Rc<Partition>) -> bool {
    let mut by_owner: BTreeMap<ShardId, Vec<Pair>> = BTreeMap::new();
    let send = |by_owner: BTreeMap<ShardId, Vec<Pair>>| {
        for (owner, pairs) in by_owner {
            shard.send(owner, move |there| receive(there, &pairs));
        }
    };
    let (mut count, mut bytes) = (0_usize, 0);
    let mut is_complete = true;
    let start = partition.log().log_start_offset();
    if start < partition.high_watermark() {
        let scanned = scan(&shard, Location::of(&shard, &partition), start, |record| {
            if let Some(Ok(key)) = record.key.map(SessionKey::decode) {
                count += 1;
                bytes += size_of::<Pair>() + record.value.map_or(0, <[u8]>::len);
                let pairs = by_owner.entry(owner_of(&shard, key.name())).or_default();
                pairs.push((key, record.value.map(<[u8]>::to_vec)));
            }
            if bytes >= MQTT_LOADED_BYTES_PER_MESSAGE {
                send(std::mem::take(&mut by_owner));
                bytes = 0;
            }
            false
        });
        if scanned.await.is_err() {
            if shard.is_clustered() {
                return false;
            }
            is_complete = false;
            warn!(
                ?partition,
                "failed to read MQTT sessions; later records are not loaded"
            );
        }
    }
    send(by_owner);
    if count > 0 {
        info!(records = count, "MQTT sessions loaded");
    }
    for owner in 0..shard.shard_count() {
        shard.send(owner, finish_loading);
    }
    is_complete
}

/// Forgets the sessions of this shard, and leaves what is stored of them.
pub(super) fn unload(shard: &Shard) {
    sessions(shard).is_loaded.set(false);
    sessions(shard).store.take();
}

fn receive(shard: &Rc<Shard>, pairs: &[Pair]) {
    for (key, value) in pairs {
        if let SessionKey::Group(name) = key {
            shares::receive(shard, name, value.as_deref());
        } else if let Err(error) = sessions(shard)
            .store
            .borrow_mut()
            .load(key, value.as_deref())
        {
            warn!(?key, %error, "skipping an unreadable MQTT session record");
        }
    }
}

fn finish_loading(shard: &Rc<Shard>) {
    let sessions = sessions(shard);
    let members = sessions
        .store
        .borrow_mut()
        .finish_loading(shard.wall_clock_ms());
    shares::settle_loaded(shard, &members);
    sessions.is_loaded.set(true);
    sessions.loaded.take();
}

/// Returns when this shard knows the stored sessions and groups.
pub(super) async fn wait_until_loaded(shard: &Rc<Shard>) {
    if exist(shard) {
        sessions(shard).loaded.taken().await;
    }
}

/// Opens the session of a client, on its owner shard.
///
/// Errors: there are too many sessions, or a log cannot be read or written.
pub(super) async fn open(
    shard: &Rc<Shard>,
    client_id: &Arc<str>,
    clean_start: bool,
    expiry_seconds: u32,
) -> Result<Resumed, ErrorCode> {
    let Sessions { store, loaded, .. } = sessions(shard);
    loaded.taken().await;
    let term = home::term(shard);
    let check_term = || match home::is_loaded(shard) && home::term(shard) == term {
        true => Ok(()),
        false => Err(ErrorCode::NotLeaderOrFollower),
    };
    if !clean_start {
        let unsettled = store.borrow().unsettled(client_id);
        for (packet_id, intent) in unsettled {
            let outcome = recover(shard, &intent).await?;
            check_term()?;
            let change = store
                .borrow_mut()
                .settle(client_id, (packet_id, intent), outcome);
            commit(shard, change).await?;
        }
    }
    check_term()?;
    let now_ms = shard.expiry_clock_ms();
    let opened = store
        .borrow_mut()
        .open(client_id, clean_start, expiry_seconds, now_ms);
    let (resumed, change) = opened.map_err(|TooManySessions| {
        let detail = format!("client {client_id:?}: a shard holds at most {SESSIONS_MAX}");
        refusals::SESSIONS.reached(detail);
        ErrorCode::PolicyViolation
    })?;
    commit(shard, change).await?;
    Ok(resumed)
}

/// Searches the log for the message of an intent, and retains it if that was still to be done.
async fn recover(shard: &Rc<Shard>, intent: &Intent) -> Result<Outcome, ErrorCode> {
    let catalog = shard.catalog();
    let topic = catalog.topic_by_id(&intent.name.topic_id);
    let Some(place) = topic.and_then(|one| home::locate(shard, one, intent.name.partition)) else {
        return Ok(Outcome::Absent);
    };
    let fenced = leader_reads::fence_if_clustered(shard, place).await;
    fenced.map_err(|Unreadable| ErrorCode::LeaderNotAvailable)?;
    let mut found = None;
    let scanned = scan(shard, place, intent.offset, |record| {
        let mut headers = record.headers;
        if headers.any(|one| one.key == DELIVERY && one.value == Some(&intent.delivery[..])) {
            found = Some((record.offset, StoredMessage::read(record)));
        }
        found.is_some()
    });
    scanned
        .await
        .map_err(|Unreadable| ErrorCode::KafkaStorageError)?;
    match found {
        None => return Ok(Outcome::Absent),
        Some((offset, Some(stored))) if stored.message.retain => {
            retained::restore(shard, place, (offset, stored)).await?;
        }
        Some(_) => {}
    }
    Ok(Outcome::Stored)
}

/// Changes a client's state on its owner shard, in the order of the calls. Resolves to whether the
/// change is committed.
pub(super) fn change(
    shard: &Rc<Shard>,
    client_id: Arc<str>,
    make: impl FnOnce(&mut SessionStore, &str) -> Change + Send + 'static,
) -> Promise<bool> {
    shard.call_with(owner_of(shard, &client_id), move |there, answer| {
        if !home::is_loaded(there) {
            return answer.send(there, false);
        }
        let change = make(&mut sessions(there).store.borrow_mut(), &client_id);
        let (committed, there) = (commit(there, change), Rc::clone(there));
        drop(monoio::spawn(async move {
            answer.send(&there, committed.await.is_ok());
        }));
    })
}

/// Appends the records of a change at once; the future does the rest.
fn commit(
    shard: &Rc<Shard>,
    change: Change,
) -> impl Future<Output = Result<(), ErrorCode>> + use<> {
    let (written, shard) = (write(shard, &change.records), Rc::clone(shard));
    let left_groups = change.left_groups;
    async move {
        for (group, client_id) in left_groups {
            shares::forget(&shard, &group, &client_id).await;
        }
        written.await
    }
}

/// Deletes the sessions that have expired.
pub(super) async fn expire(shard: &Rc<Shard>) {
    if !sessions(shard).is_loaded.get() {
        return;
    }
    shares::sweep(shard).await;
    let changes = sessions(shard)
        .store
        .borrow_mut()
        .expire(shard.expiry_clock_ms());
    let commits: Vec<_> = changes.into_iter().map(|one| commit(shard, one)).collect();
    for committed in commits {
        // After a failure the session is loaded and expires again at the next start.
        let _failed: Result<(), ErrorCode> = committed.await;
    }
}

/// Appends to `__mqtt_sessions` at once; resolves at the commit.
pub(super) fn write(shard: &Rc<Shard>, pairs: &[Pair]) -> Promise<Result<(), ErrorCode>> {
    let (fulfil, result) = promise();
    let place = place(shard);
    if pairs.is_empty() || (place.is_none() && !shard.is_clustered()) {
        fulfil.fulfil(Ok(()));
        return result;
    }
    let (mut builder, now_ms) = (
        BatchBuilder::new(BatchOptions::default()),
        shard.wall_clock_ms(),
    );
    let built = pairs.iter().try_for_each(|(key, value)| {
        builder.append(now_ms, Some(&key.encode()), value.as_deref(), &[])
    });
    let is_home = home::is_loaded(shard);
    match built.and_then(|()| builder.finish()) {
        Ok(batch) => home::append_sessions(shard, place, batch, move |result| {
            let result = result.map(drop).map_err(|fault| fault.error);
            // A node that is no longer the home has said so.
            if let Some(code) = result.err().filter(|_| is_home) {
                let detail = format!("topic {MQTT_SESSIONS_TOPIC}: {}", code.name());
                refusals::APPEND.reached(detail);
            }
            fulfil.fulfil(result);
        }),
        Err(_too_large) => fulfil.fulfil(Err(ErrorCode::RecordListTooLarge)),
    }
    result
}

/// Name of a partition in a session.
pub(super) fn name_of(place: Location) -> PartitionName {
    PartitionName {
        topic_id: place.topic_id.0,
        partition: place.index,
    }
}
