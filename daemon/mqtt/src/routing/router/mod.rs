//! Routing on one shard: the reads and notifications around [`mqtt::routing::Router`].
//!
//! A subscriber holds a [`Registration`]. Each partition that has any is read by one [`feed`],
//! which calls the subscribers that a record matches. If the partition is on another shard, its
//! [`dispatch`] reads it there and sends the feed only what matches ([`remote`]).
//!
//! Invariants:
//! 1. A partition has a feed exactly while the core has subscribers for it.
//! 2. The core is not borrowed while a [`Subscriber`] is called.

mod checkpoint;
mod dispatch;
mod feed;
pub(crate) mod lagging;
pub(crate) mod membership;
pub(crate) mod misses;
pub(crate) mod offline;
pub(crate) mod remote;
pub(crate) mod scanner;
pub(crate) mod spread;
pub(crate) mod untimed;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use daemon_config::pool::Kind;
use daemon_mqtt_storage::base::limits::{MQTT_FEED_WORK_PER_TURN, MQTT_PUBLISHER_PAUSE_MAX};
use daemon_mqtt_storage::base::partitions::{PartitionRef, name_of};
use daemon_mqtt_storage::log::fetch::Unreadable;
use daemon_mqtt_storage::log::messages::{Messages, Wanted, read_wanted};
use daemon_mqtt_storage::state::desired;
use daemon_node::shard::Shard;
use daemon_node_base::ShardId;
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use mqtt::gaps::{self, Gap};
use mqtt::routing::{Backpressure, Pending, Progress, SubscriberId};
use mqtt::session::{Cursor, InFlight};
use mqtt_mapping::partition::PartitionName;
use mqtt_mapping::record::StoredMessage;

use self::dispatch::Dispatchers;
use self::feed::Feed;
use self::lagging::Lagging;
use self::membership::{Found, Membership, ScanStatus};
use self::offline::OfflineSessions;
use self::remote::Announcements;
use self::scanner::Scanner;
use self::spread::CachedSpread;
use crate::routing::RoutingState;

/// The records that wait in the log for a subscriber, apart from shared subscriptions.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backlog {
    /// Records in the ranges that match its filters. A range may include other records.
    pub matched: i64,
    /// Records that have not been compared with its filters yet.
    pub unscanned: i64,
}

/// A connection or a shared subscription.
pub(crate) trait Subscriber {
    /// It has pending records, or has caught up. `read` is the read that matched, if it is still
    /// cached. Returns the number of messages that were handled at once.
    fn handle_matched(
        self: Rc<Self>,
        shard: &Rc<Shard>,
        name: PartitionName,
        read: Option<&Messages>,
    ) -> usize;

    /// The [`scanner`] has found its first message in a partition.
    fn handle_found(self: Rc<Self>, shard: &Rc<Shard>, found: Found);

    /// Its name in the loss list; `None` if its position ends with its connections.
    fn persistent_name(&self) -> Option<Arc<str>>;

    /// Its name in the verdict; `None` for a shared subscription without a connected member.
    fn connected_name(&self) -> Option<Arc<str>>;

    /// Whether it would send a matching message of this topic to a client.
    fn receives(&self, _shard: &Shard, _topic: &str) -> bool {
        true
    }

    /// Offsets below its cursor that it has to send again.
    fn returned(&self, _name: PartitionName) -> Vec<i64> {
        Vec::new()
    }

    /// A partition that it reads was deleted.
    fn handle_deleted(&self, name: PartitionName);

    /// Its cursor has moved far since it may last have been stored.
    fn handle_checkpoint(self: Rc<Self>, shard: &Rc<Shard>);
}

/// The subscribers of one shard.
#[derive(Default)]
pub(crate) struct Router {
    core: RefCell<mqtt::routing::Router>,
    online: RefCell<BTreeMap<SubscriberId, Rc<dyn Subscriber>>>,
    offline: OfflineSessions,
    scanner: RefCell<Rc<Scanner>>,
    scan_status: ScanStatus,
    checkpoints: checkpoint::CheckpointState,
    lagging: Lagging,
    untimed: untimed::Untimed,
    /// The partitions whose desired values were withheld at the last read.
    withheld: RefCell<BTreeSet<PartitionName>>,
    feeds: RefCell<BTreeMap<PartitionName, Rc<Feed>>>,
    dispatchers: Dispatchers,
    spread: CachedSpread,
    announcements: Announcements,
    backpressure: RefCell<Backpressure>,
    backpressure_ended: Notify,
    /// Records routed and messages sent since a feed last yielded.
    work: Cell<usize>,
}

fn router(shard: &Shard) -> &Rc<Router> {
    &RoutingState::of(shard).router
}

impl Router {
    /// Whether publishers should call [`Router::pause_publisher`].
    pub(crate) fn is_late(&self) -> bool {
        self.backpressure.borrow().is_on()
    }

    /// Waits briefly until delivery has caught up.
    pub(crate) async fn pause_publisher(&self) {
        let ended = self.backpressure_ended.until(|| !self.is_late());
        let _late: Result<(), _> = task::timeout(MQTT_PUBLISHER_PAUSE_MAX, ended).await;
    }

    /// Reports the progress of a read.
    pub(crate) fn report(&self, event: impl FnOnce(&mut Backpressure)) {
        let was_late = self.is_late();
        event(&mut self.backpressure.borrow_mut());
        if was_late && !self.is_late() {
            self.backpressure_ended.notify();
        }
    }

    /// Charges the pool for the subscriptions of connected clients as they are now.
    pub(crate) fn charge_subscriptions(&self, shard: &Shard) {
        let bytes = self.core.borrow().subscription_bytes();
        shard.set_table_bytes(Kind::MqttClients, bytes as u64);
    }

    /// Whether the pool has space for another subscription.
    pub(crate) fn accepts_subscriptions(&self, shard: &Shard) -> bool {
        self.charge_subscriptions(shard);
        shard.pool().free_bytes(Kind::MqttClients) > 0
    }

    /// See [`mqtt::routing::Router::visit_subscribers`].
    pub(crate) fn visit_subscribers(&self, topic: &str, visit: &mut dyn FnMut(&[SubscriberId])) {
        self.core.borrow().visit_subscribers(topic, visit);
    }

    /// Whether a subscriber would get a message of this topic, or matches a part of this filter.
    pub(crate) fn is_subscribed(&self, shard: &Shard, name: &str) -> bool {
        if name.contains(['+', '#']) {
            return self.core.borrow().is_subscribed(name);
        }
        let mut ids = Vec::new();
        self.visit_subscribers(name, &mut |matched| ids.extend_from_slice(matched));
        let receives = |id| {
            self.subscriber(id)
                .is_none_or(|it| it.receives(shard, name))
        };
        ids.into_iter().any(receives)
    }

    /// See [`mqtt::routing::Interests::visit`].
    pub(crate) fn visit_other_shards(&self, topic: &str, visit: &mut dyn FnMut(ShardId)) {
        self.dispatchers.interests.borrow().visit(topic, visit);
    }

    /// Counts records routed or messages sent. True if it is time to yield.
    fn add_work(&self, count: usize) -> bool {
        self.work.update(|work| work + count);
        self.work.get() >= MQTT_FEED_WORK_PER_TURN
    }

    /// See [`remote::Remote::refresh`].
    fn refresh(&self, name: PartitionName) {
        let feeds = self.feeds.borrow();
        if let Some(remote) = feeds.get(&name).and_then(|feed| feed.remote.as_ref()) {
            remote.refresh(self, name);
        }
    }

    fn subscriber(&self, id: SubscriberId) -> Option<Rc<dyn Subscriber>> {
        self.online.borrow().get(&id).cloned()
    }

    fn catch_up(&self, shard: &Rc<Shard>, name: PartitionName) {
        let known = self.feeds.borrow().get(&name).cloned();
        if let Some(known) = known {
            feed::catch_up(shard, &known);
        }
    }
}

/// A subscriber's entry in the router. The router keeps the subscriber alive until
/// [`Registration::end`], after which the other methods do nothing.
pub(crate) struct Registration {
    router: Rc<Router>,
    pub(crate) id: SubscriberId,
    membership: Membership,
}

impl Registration {
    /// Adds a subscriber; `None` for an offline session.
    pub(crate) fn new(shard: &Shard, subscriber: Option<Rc<dyn Subscriber>>) -> Self {
        let router = Rc::clone(router(shard));
        let id = router.core.borrow_mut().add(subscriber.is_some());
        let entry = subscriber.map(|subscriber| (id, subscriber));
        router.online.borrow_mut().extend(entry);
        Self {
            router,
            id,
            membership: Membership::default(),
        }
    }

    pub(crate) fn subscribe(&self, filter: &Arc<str>) {
        self.router.core.borrow_mut().subscribe(self.id, filter);
    }

    pub(crate) fn unsubscribe(&self, filter: &str) {
        self.router.core.borrow_mut().unsubscribe(self.id, filter);
        self.router.announcements.removed.notify();
        self.membership.handle_unsubscribed(filter);
    }

    pub(crate) fn filters(&self) -> Vec<Arc<str>> {
        self.router
            .core
            .borrow()
            .filters(self.id)
            .cloned()
            .collect()
    }

    pub(crate) fn partitions(&self) -> Vec<PartitionName> {
        self.router.core.borrow().partitions(self.id).to_vec()
    }

    fn cursors(&self) -> Vec<Cursor> {
        let cursor = |name| {
            let offset = self.cursor(name)?;
            Some(Cursor { name, offset })
        };
        self.partitions().into_iter().filter_map(cursor).collect()
    }

    /// The offset from which a filter that is added now applies to a partition.
    fn matched_end(&self, name: PartitionName) -> Option<i64> {
        let missed = self
            .router
            .core
            .borrow()
            .missed(self.id, name, &(0..i64::MAX))?;
        let feeds = self.router.feeds.borrow();
        let remote = feeds.get(&name).and_then(|feed| feed.remote.as_ref());
        let selected_end = remote.and_then(|remote| remote.selected_end());
        selected_end.max(Some(missed.unscanned.start))
    }

    /// Reads a partition from here on.
    pub(crate) fn attach(&self, shard: &Rc<Shard>, place: PartitionRef, progress: Progress) {
        let (router, name) = (&self.router, name_of(place));
        if router.core.borrow_mut().attach(self.id, name, progress) {
            let mut feeds = router.feeds.borrow_mut();
            let feed = Rc::clone(
                feeds
                    .entry(name)
                    .or_insert_with(|| feed::start(shard, place)),
            );
            drop(feeds);
            match &feed.remote {
                Some(remote) => remote.handle_attached(shard, name, self.id),
                None => router.core.borrow_mut().admit(self.id, name),
            }
            feed.observed.handle_attached(shard, self.id);
            router.catch_up(shard, name);
        }
    }

    /// See [`mqtt::routing::Router::pending`].
    pub(crate) fn pending(&self, name: PartitionName) -> Option<Pending> {
        self.router.core.borrow().pending(self.id, name)
    }

    /// See [`mqtt::routing::Router::cursor`].
    pub(crate) fn cursor(&self, name: PartitionName) -> Option<i64> {
        self.router.refresh(name);
        self.router.core.borrow().cursor(self.id, name)
    }

    /// The records that wait for the subscriber in all its partitions.
    pub(crate) fn waiting_records(&self) -> Backlog {
        let (core, mut backlog) = (self.router.core.borrow(), Backlog::default());
        let missed = |name: &PartitionName| core.missed(self.id, *name, &(0..core.head(*name)?));
        for waiting in core.partitions(self.id).iter().filter_map(missed) {
            let matched = waiting.matched.iter().map(|range| range.end - range.start);
            backlog.matched += matched.sum::<i64>();
            backlog.unscanned += (waiting.unscanned.end - waiting.unscanned.start).max(0);
        }
        backlog
    }

    /// The records between those that the subscriber has not got or not acknowledged.
    pub(crate) fn gaps(&self, unacknowledged: &[InFlight]) -> Vec<Gap> {
        let mut found = Vec::new();
        for name in self.partitions() {
            self.router.refresh(name);
            if let Some(missed) = self
                .router
                .core
                .borrow()
                .missed(self.id, name, &(0..i64::MAX))
            {
                let in_flight = unacknowledged.iter().filter(|message| message.name == name);
                let mut needed = missed.matched;
                needed.push(missed.unscanned);
                needed.extend(in_flight.map(|message| message.offset..message.offset + 1));
                found.extend(gaps::between(name, needed));
            }
        }
        found
    }

    /// The pending records below `end` are sent or skipped.
    pub(crate) fn consume(&self, shard: &Rc<Shard>, name: PartitionName, end: i64) {
        let needs_catch_up = self.router.core.borrow_mut().consume(self.id, name, end);
        if needs_catch_up {
            self.router.catch_up(shard, name);
        }
    }

    /// The end of a partition as far as this shard has seen it.
    pub(crate) fn head(&self, name: PartitionName) -> Option<i64> {
        self.router.refresh(name);
        self.router.core.borrow().head(name)
    }

    /// The end of a partition when this shard first could read it.
    pub(crate) fn first_head(&self, name: PartitionName) -> Option<i64> {
        self.router.feeds.borrow().get(&name)?.first_head.get()
    }

    /// Removes the subscriber, and returns its progress in each partition.
    pub(crate) fn end(&self) -> Vec<(PartitionName, Progress)> {
        let router = &self.router;
        self.partitions()
            .into_iter()
            .for_each(|name| router.refresh(name));
        let progress = router.core.borrow_mut().remove(self.id);
        router.announcements.removed.notify();
        for (name, _) in &progress {
            if !router.core.borrow().is_read(*name) {
                feed::stop(router, *name);
            }
        }
        let subscriber = router.online.borrow_mut().remove(&self.id);
        drop(subscriber);
        self.membership.handle_ended();
        progress
    }
}

/// As [`read_wanted`]. The read counts towards the backpressure on publishers.
pub(crate) async fn read_pending(
    shard: &Rc<Shard>,
    place: PartitionRef,
    (registration, pending): (&Registration, &Pending),
    is_wanted: impl Fn(i64, &StoredMessage) -> bool,
) -> Result<Option<Wanted>, Unreadable> {
    let router = router(shard);
    router.report(Backpressure::begin_subscriber_read);
    let select = || (router.core.borrow()).select_pending(registration.id, name_of(place));
    let selection = (!pending.is_dense).then(select).flatten();
    let wanted = read_wanted(shard, place, (pending, selection), is_wanted).await;
    router.report(Backpressure::end_subscriber_read);
    match wanted? {
        Some(wanted)
            if wanted
                .messages
                .iter()
                .any(|(_, message)| message.stored.is_desired()) =>
        {
            Ok(Box::pin(select_latest(shard, name_of(place), wanted)).await)
        }
        other => Ok(other),
    }
}

/// Leaves out replaced desired values. `None` while the partition is withheld.
async fn select_latest(shard: &Rc<Shard>, name: PartitionName, wanted: Wanted) -> Option<Wanted> {
    let withheld = &router(shard).withheld;
    let Some(messages) = desired::latest(shard, name, wanted.messages).await else {
        withheld.borrow_mut().insert(name);
        return None;
    };
    withheld.borrow_mut().remove(&name);
    Some(Wanted { messages, ..wanted })
}
