//! Offline sessions in the router of their owner shard, so that a client that returns knows which
//! records are its own without reading the log.
//!
//! This is a cache. An entry says which records match its filters from a cursor on, and that stays
//! true whatever becomes of the session. It is checked against the session when it is taken. A
//! session without an entry catches up from its cursors. Those are moved to the first match now
//! and then, and stored with the [gaps](mqtt::gaps) above them, so that a client which returns
//! after a restart does not wait for a long scan.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use daemon_config::pool::{Kind, prices};
use daemon_mqtt_storage::base::limits::{MQTT_OFFLINE_ENTRY_BYTES, MQTT_OFFLINE_SCAN_DELAY};
use daemon_mqtt_storage::base::partitions::{PartitionRef, locate, name_of};
use daemon_mqtt_storage::base::{BaseState, role};
use daemon_mqtt_storage::log::{messages, rules};
use daemon_mqtt_storage::state::owner::owner_of;
use daemon_mqtt_storage::state::{StoredState, sessions};
use daemon_node::shard::Shard;
use daemon_node_base::pool::Charge;
use daemon_runtime::task;
use kafka_lite::catalog::Topic;
use kafka_lite::order::CollectByInsert;
use mqtt::gaps::Gap;
use mqtt::routing::{Progress, SubscriberId, subscription_bytes};
use mqtt::session::{Cursor, Session};
use mqtt_mapping::partition::PartitionName;
use storage_journal::flush::Urgency;
use storage_policy::losses::Cause;

use super::membership::{self, Found, Request};
use super::{Backlog, Registration, misses, router, scanner};
use crate::routing::live::successors;
use crate::routing::shares;

/// What is known of a session's records, by partition.
pub(crate) type Known = BTreeMap<PartitionName, Progress>;

#[derive(Default)]
pub(super) struct OfflineSessions {
    entries: RefCell<BTreeMap<Arc<str>, Entry>>,
    /// The entries with a subscription above QoS 0, which are owed messages.
    client_ids: RefCell<BTreeMap<SubscriberId, Arc<str>>>,
    used_bytes: Cell<u64>,
    /// All offline sessions of the store were added since the last [`sweep`].
    is_complete: Cell<bool>,
}

struct Entry {
    client_id: Arc<str>,
    registration: Registration,
    /// Where matching began in each partition.
    starts: Vec<Cursor>,
    /// The partitions that its filters reach, until it is a member of the scan.
    reached_count: usize,
    memory: Charge,
    /// Outside the ceiling of the cache.
    _filter_memory: Charge,
}

impl OfflineSessions {
    pub(super) fn count(&self) -> usize {
        self.entries.borrow().len()
    }

    /// Adds to the charge of an entry; false if that does not fit. As a cache it has a ceiling,
    /// half of the shard's plan for MQTT, so that it never takes the pool from what cannot be done
    /// without.
    fn reserve(&self, shard: &Shard, memory: &Charge, bytes: u64) -> bool {
        let used_bytes = self.used_bytes.get() + bytes;
        let ledger = shard.pool().ledger().clone();
        let fits = used_bytes <= shard.budgets().plan.mqtt_bytes >> 1
            && ledger.unclaimed_bytes() > ledger.pool_bytes() >> 4
            && memory.try_add(bytes);
        if fits {
            self.used_bytes.set(used_bytes);
        }
        fits
    }

    pub(super) fn client_id(&self, id: SubscriberId) -> Option<Arc<str>> {
        self.client_ids.borrow().get(&id).cloned()
    }

    fn remove(&self, client_id: &str) -> Option<(Vec<Cursor>, Known)> {
        let entry = self.entries.borrow_mut().remove(client_id)?;
        self.client_ids.borrow_mut().remove(&entry.registration.id);
        self.used_bytes.update(|bytes| bytes - entry.memory.bytes());
        Some((
            entry.starts,
            entry.registration.end().into_iter().collect_by_insert(),
        ))
    }
}

impl Entry {
    fn attach(&mut self, shard: &Rc<Shard>, place: PartitionRef, offset: i64) {
        let (name, bytes) = (name_of(place), prices::MQTT_PARTITION_READER_BYTES);
        let offline = &router(shard).offline;
        if self.registration.cursor(name).is_none() && offline.reserve(shard, &self.memory, bytes) {
            self.starts.push(Cursor { name, offset });
            let progress = match StoredState::of(shard)
                .sessions
                .store
                .borrow()
                .gaps(&self.client_id)
            {
                Some(gaps) => Progress::restored(gaps, name, offset),
                None => Progress::at(offset),
            };
            self.registration.attach(shard, place, progress);
        }
    }

    fn filters(&self) -> Vec<Arc<str>> {
        self.registration.filters()
    }

    /// Whether the session is still offline, with the same filters.
    fn is_current(&self, session: &Session) -> bool {
        session.ended_at_ms.is_some() && has_filters(session, &self.filters())
    }

    /// The offline session with its cursors at its first matches, if one of them moves.
    fn advanced(&self, shard: &Shard, session: &Session) -> Option<Session> {
        let cursors = session.cursors.iter().map(|it| (it.name, it.offset));
        let mut cursors: BTreeMap<_, _> = cursors.collect_by_insert();
        let history = rules::history(shard);
        let mut has_moved = false;
        for &Cursor {
            name,
            offset: start,
        } in &self.starts
        {
            // Without a cursor, a partition is read from 0, unless its rules have changed or the
            // scan finds the session's partitions.
            let is_from_0 = !history.has_spans(&name.topic_id) && !membership::is_used(shard);
            let unchanged_start = is_from_0.then_some(0);
            let stored = cursors.get(&name).copied().or(unchanged_start);
            let in_flight = session.in_flight.iter().filter(|it| it.name == name);
            let offset = self.registration.cursor(name).unwrap_or(0);
            let offset = in_flight.fold(offset, |offset, it| offset.min(it.offset));
            if stored.is_some_and(|stored| (start..offset).contains(&stored)) {
                has_moved = true;
                cursors.insert(name, offset);
            }
        }
        let cursor = |(name, offset)| Cursor { name, offset };
        has_moved.then(|| Session {
            cursors: cursors.into_iter().map(cursor).collect(),
            ..session.clone()
        })
    }

    fn attach_new_topic(&mut self, shard: &Rc<Shard>, topic: &Arc<Topic>) {
        if self.registration.is_member() {
            return;
        }
        let filters = self.filters();
        let places = messages::places(shard, topic, filters.iter().map(|one| &**one));
        self.reached_count += places.len();
        if !membership::is_wide(shard, self.reached_count) {
            for (place, _) in places {
                self.attach(shard, place, 0);
            }
        } else if let Some(request) = request(shard, &self.client_id) {
            // If this fails, the client asks again when it returns.
            drop(self.registration.join(shard, request));
        }
    }
}

/// The request that lets the scan find partitions for a session, if it is offline.
fn request(shard: &Shard, client_id: &str) -> Option<Request> {
    let store = StoredState::of(shard).sessions.store.borrow();
    let session = store.session(client_id)?;
    session.ended_at_ms.map(|_| Request {
        name: membership::session_name(client_id),
        cursors: session.cursors.clone(),
        since: session.catalog_version,
        is_persistent: true,
        is_resuming: true,
        ..Request::default()
    })
}

/// The scan has found the first message of an offline session in a partition.
pub(super) fn handle_found(shard: &Rc<Shard>, id: SubscriberId, found: Found) {
    let offline = &router(shard).offline;
    let mut entries = offline.entries.borrow_mut();
    if let Some(entry) = offline.client_id(id).and_then(|id| entries.get_mut(&id)) {
        entry.attach(shard, found.place, found.offset);
    }
}

pub(super) fn own_filters(session: &Session) -> impl Iterator<Item = &str> {
    let own = session.subscriptions.iter().filter(|one| !one.is_shared());
    own.map(|one| one.filter.as_str())
}

/// Whether these sorted filters are all those of a session.
fn has_filters(session: &Session, sorted: &[Arc<str>]) -> bool {
    let is_listed = |filter: &str| sorted.binary_search_by(|it| (**it).cmp(filter)).is_ok();
    own_filters(session).count() == sorted.len() && own_filters(session).all(is_listed)
}

fn add(shard: &Rc<Shard>, client_id: &Arc<str>, session: &Session) {
    if BaseState::of(shard).stopping.get() {
        // No client returns before the next start.
        return;
    }
    let (offline, catalog) = (&router(shard).offline, shard.catalog());
    if session.ended_at_ms.is_none() || own_filters(session).next().is_none() {
        return;
    }
    let filter_bytes: usize = own_filters(session).map(subscription_bytes).sum();
    let Some(filter_memory) = (shard.pool()).try_reserve(Kind::Sessions, filter_bytes as u64)
    else {
        return;
    };
    let memory = shard.pool().charge(Kind::Sessions, 0);
    if !offline.reserve(shard, &memory, MQTT_OFFLINE_ENTRY_BYTES) {
        return;
    }
    let mut entry = Entry {
        client_id: Arc::clone(client_id),
        registration: Registration::new(shard, None),
        starts: Vec::new(),
        reached_count: session.cursors.len(),
        memory,
        _filter_memory: filter_memory,
    };
    if session.subscriptions.iter().any(|one| one.qos > 0) {
        let mut client_ids = offline.client_ids.borrow_mut();
        client_ids.insert(entry.registration.id, Arc::clone(client_id));
    }
    for filter in own_filters(session) {
        entry.registration.subscribe(&filter.into());
    }
    for Cursor { name, offset } in &session.cursors {
        let topic = catalog.topic_by_id(&name.topic_id);
        if let Some(place) = topic.and_then(|topic| locate(shard, topic, name.partition)) {
            entry.attach(shard, place, *offset);
        }
    }
    for topic in catalog.topics() {
        if topic.partitions_made_at > session.catalog_version {
            entry.attach_new_topic(shard, topic);
        }
    }
    if membership::is_used(shard)
        && !entry.registration.is_member()
        && let Some(request) = request(shard, client_id)
    {
        drop(entry.registration.request(shard, request, false));
    }
    let mut entries = offline.entries.borrow_mut();
    entries.insert(Arc::clone(client_id), entry);
}

/// The connection of a persistent session has ended, and the session is saved.
pub(crate) fn handle_disconnected(shard: &Rc<Shard>, client_id: Arc<str>) {
    shard.send(owner_of(shard, &client_id), move |there| {
        router(there).offline.remove(&client_id);
        let store = StoredState::of(there).sessions.store.borrow();
        if let Some(session) = store.session(&client_id) {
            add(there, &client_id, session);
        }
    });
}

/// Lists what waits for a session that the broker ends. To be called before it leaves its groups.
pub(crate) fn record_backlog(shard: &Rc<Shard>, client_id: &str, session: &Session, cause: Cause) {
    let (offline, mut filters) = (&router(shard).offline, Vec::new());
    for one in session.subscriptions.iter().filter(|one| one.qos > 0) {
        match one.is_shared() {
            true => shares::handle_member_removed(shard, one.filter.clone(), cause),
            false => filters.push(one.filter.as_str()),
        }
    }
    if filters.is_empty() {
        return;
    }
    let entries = offline.entries.borrow();
    let registration = entries.get(client_id).map(|entry| &entry.registration);
    let id = registration.map(|registration| registration.id);
    // The newer partitions that hold messages for a member have been found.
    let since = match registration.is_some_and(Registration::is_member) {
        true => u64::MAX,
        false => session.catalog_version,
    };
    drop(entries);
    let reading = (&filters[..], since);
    misses::record_backlog(shard, (client_id, id), reading, &session.cursors, cause);
    offline.remove(client_id);
}

/// The records that wait for an offline session; `None` if it has no entry.
pub(crate) fn waiting_records(shard: &Shard, client_id: &str) -> Option<Backlog> {
    let entries = router(shard).offline.entries.borrow();
    Some(entries.get(client_id)?.registration.waiting_records())
}

/// A topic was created, or has more partitions.
pub(crate) fn handle_topic_created(shard: &Rc<Shard>, topic: &Arc<Topic>) {
    for entry in router(shard).offline.entries.borrow_mut().values_mut() {
        entry.attach_new_topic(shard, topic);
    }
}

/// Takes what is known for a session that resumes.
pub(crate) async fn take(shard: &Rc<Shard>, client_id: Arc<str>, session: &Session) -> Known {
    let owner = owner_of(shard, &client_id);
    let taken = shard.call(owner, move |there| {
        let offline = &router(there).offline;
        let filters = offline.entries.borrow().get(&client_id).map(Entry::filters);
        if filters.is_none() {
            add_all(there);
        }
        filters.zip(offline.remove(&client_id))
    });
    let Some((filters, (starts, mut known))) = taken.await else {
        return Known::new();
    };
    if !has_filters(session, &filters) {
        return Known::new();
    }
    let cursors = session.cursors.iter();
    let cursors: BTreeMap<_, _> = cursors
        .map(|one| (one.name, one.offset))
        .collect_by_insert();
    for start in starts {
        if start.offset > cursors.get(&start.name).copied().unwrap_or(0) {
            known.remove(&start.name);
        }
    }
    known
}

/// Matches the backlogs of the stored sessions while their records exist, so that a deletion is
/// listed as their loss even if no client returns.
pub(crate) async fn add_loaded(shard: Rc<Shard>) {
    task::sleep(MQTT_OFFLINE_SCAN_DELAY).await;
    if shard.is_clustered() || shard.settings().serves_mqtt() {
        scanner::open_loaded(&shard).await;
        router(&shard).offline.is_complete.set(false);
        add_all(&shard);
        shares::open_loaded(&shard).await;
    }
}

/// Adds the sessions that were loaded from the log, so that the first client that returns after a
/// restart or a failover catches up for the others too.
fn add_all(shard: &Rc<Shard>) {
    let offline = &router(shard).offline;
    if offline.is_complete.replace(true) {
        return;
    }
    let store = StoredState::of(shard).sessions.store.borrow();
    for (client_id, session) in store.sessions() {
        if !offline.entries.borrow().contains_key(client_id) {
            add(shard, client_id, session);
        }
    }
}

/// Stores the cursors and gaps of the offline sessions, where they have changed.
pub(crate) fn save_cursors(shard: &Rc<Shard>) {
    if !role::is_loaded(shard) {
        return;
    }
    let entries = router(shard).offline.entries.borrow();
    let mut changes = Vec::new();
    let mut store = StoredState::of(shard).sessions.store.borrow_mut();
    for (client_id, entry) in entries.iter() {
        let Some(session) = store.session(client_id).filter(|it| entry.is_current(it)) else {
            continue;
        };
        let mut gaps = successors::gaps(shard, client_id);
        for Gap { name, offsets } in &gaps {
            if entry.registration.cursor(*name) >= Some(offsets.start) {
                entry.registration.consume(shard, *name, offsets.end);
            }
        }
        gaps.extend(entry.registration.gaps(&session.in_flight));
        if let Some(session) = entry.advanced(shard, session) {
            changes.push(store.save(client_id, session));
        }
        changes.extend(store.save_gaps(client_id, gaps));
    }
    drop((store, entries));
    let commit = |change| sessions::commit(shard, change, Urgency::POSITION);
    let commits = Vec::from_iter(changes.into_iter().map(commit));
    task::spawn(async move {
        for committed in commits {
            // After a failure, the records are only matched again.
            let _reported: Result<(), _> = committed.await;
        }
    });
}

/// Removes the entries of sessions that have ended, or whose home is another node now.
pub(crate) fn sweep(shard: &Shard) {
    let offline = &router(shard).offline;
    let store = StoredState::of(shard).sessions.store.borrow();
    let entries = offline.entries.borrow();
    let ended = entries.keys().filter(|one| store.session(one).is_none());
    let ended: Vec<Arc<str>> = ended.cloned().collect();
    drop(entries);
    for client_id in ended {
        offline.remove(&client_id);
    }
    offline.is_complete.set(false);
}
