//! Follows a partition that another shard reads: the receiving side of [`super::dispatch`].
//!
//! Invariants:
//! 1. A new subscriber joins a scan only after the dispatcher has its filters. What the dispatcher
//!    has passed by then is left to a catch-up, which reads the log itself.
//! 2. The head may lag by records that match nothing here; [`Remote::refresh`] precedes its uses.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

use daemon_mqtt_storage::base::limits::MQTT_LEADER_POLL_INTERVAL;
use daemon_mqtt_storage::base::notices;
use daemon_mqtt_storage::base::partitions::name_of;
use daemon_mqtt_storage::log::messages::{Messages, Reserved};
use daemon_mqtt_storage::log::{LogState, rules};
use daemon_node::shard::Shard;
use daemon_node_base::ShardId;
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use mqtt::routing::{FilterChange, ReadKind, SubscriberId};
use mqtt_mapping::partition::PartitionName;

use super::dispatch::{self, Link, Update};
use super::feed::{self, Feed};
use super::{Router, misses, router};

/// The shards that know the filters of this one.
#[derive(Default)]
pub(super) struct Announcements {
    targets: RefCell<BTreeSet<ShardId>>,
    /// Filters may have been removed. Added ones are announced by those who wait for them.
    pub(super) removed: Notify,
}

/// The state of a feed whose partition another shard reads.
#[derive(Default)]
pub(super) struct Remote {
    dispatcher: ShardId,
    link: RefCell<Arc<Link>>,
    updates: RefCell<VecDeque<Update>>,
    handled_count: Cell<u64>,
    /// Subscribers for the next request to join.
    joining: RefCell<Vec<SubscriberId>>,
    pub(super) changed: Notify,
}

impl Remote {
    pub(super) fn new(dispatcher: ShardId) -> Self {
        Self {
            dispatcher,
            ..Self::default()
        }
    }

    pub(super) fn handle_attached(&self, shard: &Shard, name: PartitionName, id: SubscriberId) {
        let mut joining = self.joining.borrow_mut();
        if joining.len() == joining.capacity() {
            // Clients come and go while the partition is unreadable.
            let core = router(shard).core.borrow();
            joining.retain(|id| core.cursor(*id, name).is_some());
        }
        joining.push(id);
        LogState::of(shard).reads.forget_selections(name);
        self.changed.notify();
    }

    /// The offset up to which the dispatcher has selected records, including updates on their way.
    pub(super) fn selected_end(&self) -> Option<i64> {
        self.link.borrow().selected_end()
    }

    /// Moves the head past the records in which the dispatcher has found nothing for this shard.
    pub(super) fn refresh(&self, router: &Router, name: PartitionName) {
        if let Some(position) = self.link.borrow().position(self.handled_count.get()) {
            router.core.borrow_mut().skip_to(name, position);
        }
    }
}

fn announce_to(shard: &Rc<Shard>, targets: &BTreeSet<ShardId>, changes: Vec<FilterChange>) {
    let from = shard.id();
    notices::post(targets.iter().copied(), move |there, _| {
        dispatch::handle_changes(there, from, &changes)
    });
    for target in targets {
        shard.send(*target, notices::follow);
    }
}

/// The present filters apply to all that the shards which know them accept or read from now on.
pub(crate) fn announce_changes(shard: &Rc<Shard>) {
    let changes = router(shard).core.borrow_mut().take_filter_changes();
    if !changes.is_empty() {
        announce_to(
            shard,
            &router(shard).announcements.targets.borrow(),
            changes,
        );
    }
}

/// The same on all shards.
pub(crate) fn announce_to_all(shard: &Rc<Shard>) {
    for target in (0..shard.shard_count()).filter(|target| *target != shard.id()) {
        announce(shard, target);
    }
}

/// Sends `target` the filters that it lacks, and from now on all changes.
fn announce(shard: &Rc<Shard>, target: ShardId) {
    announce_changes(shard);
    let mut targets = router(shard).announcements.targets.borrow_mut();
    if targets.is_empty() {
        let shard = Rc::clone(shard);
        task::spawn(async move {
            loop {
                router(&shard).announcements.removed.wait().await;
                announce_changes(&shard);
            }
        });
    }
    if targets.insert(target) {
        let all = router(shard).core.borrow_mut().track_filters();
        announce_to(shard, &BTreeSet::from([target]), all);
    }
}

/// Returns when the present filters apply to all further reads of these partitions.
pub(crate) async fn confirm_filters(shard: &Rc<Shard>, names: impl Iterator<Item = PartitionName>) {
    announce_changes(shard);
    let dispatcher = |name| {
        Some(
            router(shard)
                .feeds
                .borrow()
                .get(&name)?
                .remote
                .as_ref()?
                .dispatcher,
        )
    };
    let mut targets = BTreeSet::new();
    let distinct = names
        .filter_map(dispatcher)
        .filter(|target| targets.insert(*target));
    for confirmed in Vec::from_iter(distinct.map(|target| shard.call(target, |_| ()))) {
        confirmed.await;
    }
}

/// Queues an update, unless its link has been given up.
pub(super) fn receive(shard: &Shard, name: PartitionName, link: &Arc<Link>, update: Update) {
    let feeds = router(shard).feeds.borrow();
    let remote = feeds.get(&name).and_then(|feed| feed.remote.as_ref());
    if let Some(remote) = remote.filter(|one| Arc::ptr_eq(&one.link.borrow(), link)) {
        remote.updates.borrow_mut().push_back(update);
        remote.changed.notify();
    }
}

/// Routes what the dispatcher sends until the feed is stopped.
pub(super) async fn follow(shard: &Rc<Shard>, feed: &Rc<Feed>, remote: &Remote) {
    let own = (shard.id(), feed.place);
    while !feed.stopped.is_taken() {
        follow_link(shard, feed, remote).await;
        let link = remote.link.take();
        remote.updates.take();
        remote.handled_count.set(0);
        shard.send(remote.dispatcher, move |there| {
            dispatch::leave(there, own, &link)
        });
        if shard
            .catalog()
            .topic_by_id(&feed.place.topic_id().0)
            .is_none()
        {
            feed::handle_deleted(shard, feed);
        } else if !feed.stopped.is_taken() {
            // A change of the catalog has reached only one of the two shards.
            task::sleep(MQTT_LEADER_POLL_INTERVAL).await;
        }
    }
}

async fn follow_link(shard: &Rc<Shard>, feed: &Rc<Feed>, remote: &Remote) {
    let (core, name) = (&router(shard).core, name_of(feed.place));
    let mut requested = Some(request_join(shard, feed, remote));
    while !feed.stopped.is_taken() {
        if requested.is_none() && !remote.joining.borrow().is_empty() {
            requested = Some(request_join(shard, feed, remote));
        }
        if rules::is_changing(shard) {
            rules::settled(shard).await;
            continue;
        }
        let update = remote.updates.borrow_mut().pop_front();
        let Some(update) = update else {
            remote.changed.wait().await;
            continue;
        };
        match update {
            Update::Joined(position) => {
                if remote.handled_count.get() > 0 {
                    core.borrow_mut().skip_to(name, position);
                }
                let ids = requested.take().unwrap_or_default();
                core.borrow_mut().handle_joined(name, position, &ids);
                feed::catch_up(shard, feed);
            }
            Update::Read(read, _in_flight) => {
                Box::pin(route(shard, feed, read, requested.is_none())).await;
            }
            Update::Stalled => feed::report_idle(shard, feed, ReadKind::Live),
            Update::Ended(position) => {
                core.borrow_mut().skip_to(name, position);
                return remote
                    .joining
                    .borrow_mut()
                    .extend(requested.unwrap_or_default());
            }
        }
        remote.handled_count.update(|count| count + 1);
    }
}

/// Returns the subscribers that the response will admit.
fn request_join(shard: &Rc<Shard>, feed: &Feed, remote: &Remote) -> Vec<SubscriberId> {
    announce(shard, remote.dispatcher);
    let head = router(shard)
        .core
        .borrow()
        .head(name_of(feed.place))
        .unwrap_or(0);
    let (own, link) = ((shard.id(), feed.place), Arc::clone(&remote.link.borrow()));
    shard.send(remote.dispatcher, move |there| {
        dispatch::join(there, own, &link, head)
    });
    remote.joining.take()
}

/// `is_complete` if the dispatcher knew the filters of all present subscribers.
async fn route(shard: &Rc<Shard>, feed: &Feed, read: Messages, is_complete: bool) {
    let (name, from) = (name_of(feed.place), read.start);
    router(shard).core.borrow_mut().skip_to(name, from);
    misses::handle_read(shard, name, &read.gone);
    let read = Rc::new(Reserved::selection(read));
    if is_complete {
        LogState::of(shard).reads.keep_selection(name, &read);
    }
    feed::route(shard, feed, Rc::clone(&read), from, ReadKind::Live).await;
}
