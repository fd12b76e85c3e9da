//! The subscriber's side of [`super::scanner`].
//!
//! A subscriber has a cursor in each partition that its filters reach, as long as those are few.
//! Beyond [`UNDISCOVERED_PARTITIONS_MAX`] it becomes a member of the scan, and gets a further
//! partition only with its first message there.

use std::cell::{Cell, OnceCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};
use std::sync::Arc;

use daemon_mqtt_storage::base::limits::MQTT_LEADER_POLL_INTERVAL;
use daemon_mqtt_storage::base::partitions;
use daemon_mqtt_storage::base::partitions::{PartitionRef, name_of};
use daemon_mqtt_storage::log::rules;
use daemon_mqtt_storage::log::rules::order;
use daemon_mqtt_storage::log::rules::order::Opening;
use daemon_mqtt_storage::state::owner::owner_of;
use daemon_mqtt_storage::state::{StoredState, sessions};
use daemon_node::shard::Shard;
use daemon_node_base::ShardId;
use daemon_runtime::promise::Promise;
use daemon_runtime::task;
use kafka_lite::order::CollectByInsert;
use mqtt::limits::UNDISCOVERED_PARTITIONS_MAX;
use mqtt::routing::Holder;
use mqtt::session::Cursor;
use mqtt_mapping::partition::PartitionName;

use super::{Registration, offline, router, scanner};
use crate::routing::shares;

/// The first character of the name of a member that is a session.
const SESSION: char = 'S';

/// The first character of the name of a member that is a shared subscription.
const GROUP: char = 'G';

/// What each shard knows of the scan.
#[derive(Default)]
pub(super) struct ScanStatus {
    /// There are or were members.
    is_used: Cell<bool>,
    /// The version of the last change of rules whose older messages have all been found.
    passed_version: Cell<Option<u64>>,
}

/// A subscriber's relation to the scan.
#[derive(Default)]
pub(super) struct Membership {
    /// Set by its first request.
    link: OnceCell<Box<Link>>,
    state: Cell<State>,
}

struct Link {
    shard: Weak<Shard>,
    name: Arc<str>,
    holder: Holder,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Absent,
    /// Its cursors are complete only up to this version of the catalog, until it is a member.
    Joining(u64),
    Member,
}

/// A subscriber as the scan needs to know it.
#[derive(Default)]
pub(crate) struct Request {
    pub(crate) name: Arc<str>,
    pub(crate) filters: Vec<Arc<str>>,
    pub(crate) cursors: Vec<Cursor>,
    /// As for [`order::openings`].
    pub(crate) since: u64,
    pub(crate) is_persistent: bool,
    /// It continues a stored session or group.
    pub(crate) is_resuming: bool,
    /// It drops the cursors that the scan takes over.
    pub(crate) may_release: bool,
}

/// How a subscriber claims the member with its name.
#[derive(Clone, Copy)]
pub(super) struct Claim {
    pub(super) holder: Holder,
    /// An existing member belongs to a session that has ended.
    pub(super) is_fresh: bool,
    /// The subscriber needs to be a member.
    pub(super) must_join: bool,
}

/// Whether a subscriber is a member.
pub(crate) enum Joined {
    No,
    Yes { released: Vec<PartitionName> },
}

/// A partition that has a message for a member.
#[derive(Clone, Copy)]
pub(crate) struct Found {
    pub(crate) place: PartitionRef,
    /// The offset of its first message.
    pub(crate) offset: i64,
    /// Messages below this offset were published while the member was away; `None` if unknown.
    pub(crate) live_from: Option<i64>,
}

pub(super) fn unload(shard: &Shard) {
    router(shard).scan_status.passed_version.set(None);
}

pub(super) fn announce_use(shard: &Rc<Shard>) {
    for target in 0..shard.shard_count() {
        shard.send(target, |there| router(there).scan_status.is_used.set(true));
    }
}

pub(super) fn announce_passed_cuts(shard: &Rc<Shard>, version: u64) {
    for target in 0..shard.shard_count() {
        shard.send(target, move |there| {
            router(there).scan_status.passed_version.set(Some(version));
        });
    }
}

/// Whether any session may be a member.
pub(super) fn is_used(shard: &Shard) -> bool {
    router(shard).scan_status.is_used.get()
}

/// Whether a subscriber whose filters reach so many partitions has to be a member.
pub(crate) fn is_wide(shard: &Shard, partitions_count: usize) -> bool {
    partitions_count > UNDISCOVERED_PARTITIONS_MAX
        && (!shard.is_clustered() || sessions::is_loaded(shard))
}

/// The name of a session as a member.
pub(crate) fn session_name(client_id: &str) -> Arc<str> {
    format!("{SESSION}{client_id}").into()
}

/// The name of a shared subscription as a member.
pub(crate) fn group_name(group: &str) -> Arc<str> {
    format!("{GROUP}{group}").into()
}

pub(crate) fn locate(shard: &Shard, name: PartitionName) -> Option<PartitionRef> {
    let catalog = shard.catalog();
    partitions::locate(shard, catalog.topic_by_id(&name.topic_id)?, name.partition)
}

/// The filters of these members, as their owner shards have them; `None` if those are not loaded.
pub(super) async fn stored_filters(
    shard: &Rc<Shard>,
    names: Vec<Arc<str>>,
) -> Option<Vec<(Arc<str>, Vec<Arc<str>>)>> {
    let mut by_owner = BTreeMap::<ShardId, Vec<Arc<str>>>::new();
    for name in names {
        let owner = owner_of(shard, name.get(1..).unwrap_or_default());
        by_owner.entry(owner).or_default().push(name);
    }
    let mut all = Vec::new();
    for (owner, names) in by_owner {
        let filters = shard.call_async(owner, move |there| async move {
            sessions::wait_until_loaded(&there).await;
            let with_filters = |name: Arc<str>| {
                let filters = filters_of(&there, &name);
                (name, filters)
            };
            let all = Vec::from_iter(names.into_iter().map(with_filters));
            sessions::is_loaded(&there).then_some(all)
        });
        all.extend(filters.await?);
    }
    Some(all)
}

fn filters_of(shard: &Shard, name: &str) -> Vec<Arc<str>> {
    if let Some(group) = name.strip_prefix(GROUP) {
        return Vec::from_iter(shares::filter_of(shard, group));
    }
    let store = StoredState::of(shard).sessions.store.borrow();
    let session = name.strip_prefix(SESSION).and_then(|id| store.session(id));
    let filters = session.into_iter().flat_map(offline::own_filters);
    filters.map(Arc::from).collect()
}

impl Request {
    pub(super) fn cursors_by_name(&self) -> BTreeMap<PartitionName, i64> {
        let cursors = self.cursors.iter();
        cursors.map(|it| (it.name, it.offset)).collect_by_insert()
    }
}

impl Found {
    pub(super) fn send(
        shard: &Rc<Shard>,
        first: Cursor,
        live_from: Option<i64>,
        holders: impl IntoIterator<Item = Holder>,
    ) {
        let Some(place) = locate(shard, first.name) else {
            return;
        };
        let (version, offset) = (shard.catalog().version(), first.offset);
        let found = Self {
            place,
            offset,
            live_from,
        };
        for holder in holders {
            shard.send(holder.shard, move |there| {
                found.receive(there, holder, version);
            });
        }
    }

    fn receive(self, shard: &Rc<Shard>, holder: Holder, version: u64) {
        let catalog = shard.catalog();
        if catalog.version() < version && locate(shard, name_of(self.place)).is_none() {
            let shard = Rc::clone(shard);
            return task::spawn(async move {
                task::sleep(MQTT_LEADER_POLL_INTERVAL).await;
                self.receive(&shard, holder, version);
            });
        }
        match router(shard).subscriber(holder.id) {
            Some(subscriber) => subscriber.handle_found(shard, self),
            None => offline::handle_found(shard, holder.id, self),
        }
    }
}

fn release(shard: &Rc<Shard>, name: Arc<str>, holder: Holder) {
    shard.send(scanner::shard_of(shard), move |there| {
        scanner::current(there).update(there, |core| core.release(&name, holder));
    });
}

impl Membership {
    pub(super) fn handle_unsubscribed(&self, filter: &str) {
        if let Some(link) = self.link.get()
            && let Some(shard) = link.shard.upgrade()
        {
            let (name, filter) = (Arc::clone(&link.name), filter.to_owned());
            shard.send(scanner::shard_of(&shard), move |there| {
                scanner::current(there).update(there, |core| core.unsubscribe(&name, &filter));
            });
        }
    }

    pub(super) fn handle_ended(&self) {
        if let Some(link) = self.link.get()
            && let Some(shard) = link.shard.upgrade()
        {
            release(&shard, Arc::clone(&link.name), link.holder);
        }
    }
}

impl Registration {
    /// Whether the scan finds its further partitions.
    pub(crate) fn is_member(&self) -> bool {
        self.membership.state.get() != State::Absent
    }

    /// The highest version of the catalog that may be stored with its cursors.
    pub(crate) fn catalog_version_max(&self) -> u64 {
        match self.membership.state.get() {
            State::Joining(since) => since,
            State::Absent | State::Member => u64::MAX,
        }
    }

    /// Whether a partition that it does not read may hold messages from before a change of rules.
    pub(crate) fn may_find_older(&self, shard: &Shard) -> bool {
        match self.membership.state.get() {
            State::Absent => false,
            State::Joining(_) => true,
            State::Member => {
                let passed_version = self.router.scan_status.passed_version.get();
                passed_version != Some(rules::history(shard).version())
            }
        }
    }

    /// The partitions that it has to read itself for the filters of a request, of which a member
    /// reads only those with a cursor. `None` if a partition has no leader or a write has failed.
    pub(crate) async fn openings(
        &self,
        shard: &Rc<Shard>,
        mut request: Request,
    ) -> Option<Vec<Opening>> {
        let (mut own, mut openings) = (request.cursors_by_name(), Vec::new());
        let mut reached: BTreeSet<_> = own.keys().copied().collect_by_insert();
        let filters = Vec::from_iter(request.filters.iter().map(|it| &**it));
        let mut must_join = self.is_member() || is_wide(shard, reached.len());
        for topic in shard.catalog().topics() {
            if must_join {
                break;
            }
            let cursor = |name: PartitionName| own.get(&name).copied();
            let new = order::openings(shard, topic, (&filters, request.since), cursor);
            reached.extend(new.iter().map(|it| name_of(it.place)));
            openings.extend(new);
            must_join = is_wide(shard, reached.len());
        }
        // Only the scan knows whether a stored session is a member, or has replaced one.
        let is_stored = request.is_persistent || request.is_resuming;
        if !must_join && (!is_stored || self.membership.link.get().is_some()) {
            return Some(openings);
        }
        if self.membership.state.get() != State::Member {
            request.filters = self.filters();
        }
        must_join &= !request.filters.is_empty();
        request.since = request.since.min(self.catalog_version_max());
        request.may_release &= own.len() > UNDISCOVERED_PARTITIONS_MAX;
        if let Joined::Yes { released } = self.request(shard, request, must_join).await? {
            self.membership.state.set(State::Member);
            for name in released {
                own.remove(&name);
            }
            let opening = |(name, start): (PartitionName, i64)| {
                Some(Opening {
                    place: locate(shard, name)?,
                    start: Some(start),
                    is_retired: false,
                })
            };
            openings = own.into_iter().filter_map(opening).collect();
        }
        Some(openings)
    }

    /// Becomes a member, because its filters have come to reach many partitions after the catalog's
    /// version `request.since`. Report a success with [`Registration::handle_joined`].
    pub(crate) fn join(&self, shard: &Rc<Shard>, request: Request) -> Promise<Option<Joined>> {
        self.membership.state.set(State::Joining(request.since));
        let request = Request {
            filters: self.filters(),
            ..request
        };
        self.request(shard, request, true)
    }

    /// [`Registration::join`] has succeeded.
    pub(crate) fn handle_joined(&self) {
        self.membership.state.set(State::Member);
    }

    pub(super) fn request(
        &self,
        shard: &Rc<Shard>,
        request: Request,
        must_join: bool,
    ) -> Promise<Option<Joined>> {
        let holder = Holder {
            shard: shard.id(),
            id: self.id,
            is_online: self.router.subscriber(self.id).is_some(),
        };
        let link = Box::new(Link {
            shard: Rc::downgrade(shard),
            name: Arc::clone(&request.name),
            holder,
        });
        let claim = Claim {
            holder,
            is_fresh: self.membership.link.set(link).is_ok() && !request.is_resuming,
            must_join,
        };
        shard.call_async(scanner::shard_of(shard), move |there| async move {
            let scanner = scanner::current(&there);
            let joined = Box::pin(scanner.join(&there, &request, claim)).await;
            // The subscriber may have ended before the scan had it as a holder.
            there.send(holder.shard, move |own| {
                if !router(own).core.borrow().contains(holder.id) {
                    release(own, request.name, holder);
                }
            });
            joined
        })
    }
}
