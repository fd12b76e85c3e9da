//! Reads a partition once for the subscribers on other shards, and sends each shard its matches.
//!
//! Invariants:
//! 1. Nothing between two [`Update`]s of a link matches a filter that its shard had announced.
//! 2. An update is counted in [`Link::sent`] before the shared position passes it. So a shard that
//!    has handled all updates may move up to that position without a message.
//! 3. A dispatcher waits for other shards, which never wait for a client or a read.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use daemon_mqtt_storage::base::limits::{
    MQTT_DISPATCHED_BYTES_MAX, MQTT_EMPTY_READ_PAUSE, MQTT_FEED_BYTES, MQTT_INTEREST_BYTES,
};
use daemon_mqtt_storage::base::partitions::{PartitionRef, name_of};
use daemon_mqtt_storage::base::refusals;
use daemon_mqtt_storage::log::fetch::{Unreadable, wait_for_more, wait_until_retry};
use daemon_mqtt_storage::log::messages;
use daemon_mqtt_storage::log::messages::Messages;
use daemon_node::partition::DownloadPause;
use daemon_node::shard::Shard;
use daemon_node_base::ShardId;
use daemon_runtime::notify::Step;
use daemon_runtime::task;
use mqtt::routing::{FilterChange, Followers, Interests, LiveRead};
use mqtt_mapping::partition::PartitionName;

use super::{feed, remote, router};

/// The dispatchers of one shard.
#[derive(Default)]
pub(super) struct Dispatchers {
    all: RefCell<BTreeMap<PartitionName, Rc<Dispatcher>>>,
    pub(super) interests: RefCell<Interests>,
    /// Of the reads that other shards have not handled yet.
    in_flight_bytes: Arc<AtomicUsize>,
}

struct Dispatcher {
    place: PartitionRef,
    followers: RefCell<Followers<Arc<Link>>>,
    /// The next offset to read.
    position: Arc<AtomicI64>,
    stopped: Step,
}

/// What a dispatcher shares with the feed of one other shard.
#[derive(Default)]
pub(super) struct Link {
    sent: AtomicU64,
    position: OnceLock<Arc<AtomicI64>>,
}

/// From a dispatcher to a feed. An offset is the dispatcher's position.
pub(super) enum Update {
    /// The response to [`join`].
    Joined(i64),
    /// A read with only the messages for this shard.
    Read(Messages, Arc<InFlight>),
    /// The partition cannot be read for now.
    Stalled,
    /// The dispatcher's shard does not know the topic.
    Ended(i64),
}

/// Counts a read until the last shard has handled it.
pub(super) struct InFlight {
    total_bytes: Arc<AtomicUsize>,
    bytes: usize,
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.total_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Link {
    /// The dispatcher's position, unless it has sent more than `handled_count` updates.
    pub(super) fn position(&self, handled_count: u64) -> Option<i64> {
        let position = self.selected_end()?;
        (self.sent.load(Ordering::Relaxed) == handled_count).then_some(position)
    }

    /// The dispatcher's position.
    pub(super) fn selected_end(&self) -> Option<i64> {
        Some(self.position.get()?.load(Ordering::Acquire))
    }

    fn send(self: &Arc<Self>, shard: &Rc<Shard>, to: (ShardId, PartitionRef), update: Update) {
        self.sent.fetch_add(1, Ordering::Relaxed);
        let (link, name) = (Arc::clone(self), name_of(to.1));
        shard.send(to.0, move |there| {
            remote::receive(there, name, &link, update);
        });
    }
}

/// The shard that reads a partition for the others.
pub(super) fn shard_of(shard: &Shard, place: PartitionRef) -> ShardId {
    super::spread::current(shard).dispatcher(owner_of(shard, place))
}

/// The shard of this node's replica, or any shard if there is none.
fn owner_of(shard: &Shard, place: PartitionRef) -> ShardId {
    if let PartitionRef::Local(location) = place {
        return location.shard;
    }
    let catalog = shard.catalog();
    let topic = catalog.topic_by_id(&place.topic_id().0);
    let owner = topic.and_then(|topic| daemon_node::controller::place(shard, topic, place.index()));
    owner.unwrap_or_else(|| {
        let spread = i64::from(place.topic_id().0[0]) + i64::from(place.index());
        ShardId::try_from(spread.rem_euclid(shard.shard_count().into())).unwrap_or(0)
    })
}

/// The filters of another shard have changed.
pub(super) fn handle_changes(shard: &Shard, from: ShardId, changes: &[FilterChange]) {
    let count_max = (shard.budgets().plan.mqtt_bytes >> 1).div_euclid(MQTT_INTEREST_BYTES);
    let count_max = usize::try_from(count_max).unwrap_or(usize::MAX);
    let mut interests = router(shard).dispatchers.interests.borrow_mut();
    for change in changes {
        if !interests.apply(from, change, count_max) {
            refusals::SHARD_FILTERS.reached(format_args!("shard {from}, limit {count_max}"));
        }
    }
}

/// A feed has new subscribers. A new dispatcher starts at `head`.
pub(super) fn join(shard: &Rc<Shard>, from: (ShardId, PartitionRef), link: &Arc<Link>, head: i64) {
    let (follower, place) = from;
    let mut all = router(shard).dispatchers.all.borrow_mut();
    let dispatcher = all.entry(name_of(place)).or_insert_with(|| {
        let dispatcher = Rc::new(Dispatcher {
            place,
            followers: RefCell::default(),
            position: Arc::new(AtomicI64::new(head)),
            stopped: Step::default(),
        });
        task::spawn(run(Rc::clone(shard), Rc::clone(&dispatcher)));
        dispatcher
    });
    let mut followers = dispatcher.followers.borrow_mut();
    followers.links.insert(follower, Arc::clone(link));
    link.send(shard, from, Update::Joined(dispatcher.position()));
    link.position
        .get_or_init(|| Arc::clone(&dispatcher.position));
}

/// A feed has given up its link.
pub(super) fn leave(shard: &Shard, (follower, place): (ShardId, PartitionRef), link: &Arc<Link>) {
    let known = router(shard)
        .dispatchers
        .all
        .borrow()
        .get(&name_of(place))
        .cloned();
    let Some(dispatcher) = known else { return };
    let links = &mut dispatcher.followers.borrow_mut().links;
    if links
        .get(&follower)
        .is_some_and(|one| Arc::ptr_eq(one, link))
    {
        links.remove(&follower);
    }
    if links.is_empty() {
        dispatcher.stop(shard);
    }
}

async fn run(shard: Rc<Shard>, dispatcher: Rc<Dispatcher>) {
    let (mut high_watermark, mut pause) = (0, DownloadPause::default());
    let (place, stopped) = (dispatcher.place, &dispatcher.stopped);
    while !stopped.is_taken() {
        let from = dispatcher.position();
        if from < high_watermark || wait_for_more(&shard, place, from, stopped.taken()).await {
            // Boxed, so that its state takes no memory while the dispatcher waits.
            high_watermark = Box::pin(dispatcher.advance(&shard, &mut pause)).await;
        }
    }
}

impl Dispatcher {
    fn position(&self) -> i64 {
        self.position.load(Ordering::Relaxed)
    }

    fn stop(&self, shard: &Shard) {
        self.stopped.take();
        router(shard)
            .dispatchers
            .all
            .borrow_mut()
            .remove(&name_of(self.place));
    }

    /// Reads once. Returns the high watermark, or 0 if nothing was read.
    async fn advance(&self, shard: &Rc<Shard>, pause: &mut DownloadPause) -> i64 {
        let from = self.position();
        let read = match messages::read_all(shard, self.place, from, MQTT_FEED_BYTES).await {
            Ok(read) if read.end > from && !read.is_downloading() => read,
            other => {
                self.stall(shard, other.map(|read| read.is_downloading()), pause)
                    .await;
                return 0;
            }
        };
        *pause = DownloadPause::default();
        // Polled, because a message for each handled read would double the wake-ups.
        let in_flight_bytes = &router(shard).dispatchers.in_flight_bytes;
        while in_flight_bytes.load(Ordering::Relaxed) > MQTT_DISPATCHED_BYTES_MAX {
            task::sleep(MQTT_EMPTY_READ_PAUSE).await;
        }
        let (count, high_watermark) = (self.dispatch(shard, &read), read.high_watermark);
        drop(read);
        if router(shard).add_work(count) {
            feed::yield_turn(shard).await;
        }
        high_watermark
    }

    /// Returns the number of messages that were compared.
    fn dispatch(&self, shard: &Rc<Shard>, read: &Messages) -> usize {
        daemon_mqtt_storage::base::notices::follow(shard);
        super::checkpoint::handle_read(shard, read);
        let (dispatchers, from) = (&router(shard).dispatchers, self.position());
        let live = LiveRead {
            span: from..read.end,
            high_watermark: read.high_watermark,
            log_start_offset: read.gone.log_start_offset,
            has_losses: !read.gone.lost.is_empty(),
        };
        let (messages, interests) = (read.range(from..read.end), dispatchers.interests.borrow());
        let mut followers = self.followers.borrow_mut();
        let selected = followers.select(&interests, &live, messages, |one| {
            &*one.stored.message.topic
        });
        let (total_bytes, bytes) = (Arc::clone(&dispatchers.in_flight_bytes), read.size_bytes());
        total_bytes.fetch_add(bytes, Ordering::Relaxed);
        let in_flight = Arc::new(InFlight { total_bytes, bytes });
        for (follower, own) in selected {
            if let Some(link) = followers.links.get(&follower) {
                let update = Update::Read(read.selection(from, own), Arc::clone(&in_flight));
                link.send(shard, (follower, self.place), update);
            }
        }
        self.position.store(read.end, Ordering::Release);
        messages.len()
    }

    /// Waits after a read without records, or stops if the topic is gone.
    async fn stall(
        &self,
        shard: &Rc<Shard>,
        is_downloading: Result<bool, Unreadable>,
        pause: &mut DownloadPause,
    ) {
        let late = self.followers.borrow_mut().take_late();
        for follower in late {
            if let Some(link) = self.followers.borrow().links.get(&follower) {
                link.send(shard, (follower, self.place), Update::Stalled);
            }
        }
        match is_downloading {
            Ok(true) => pause.wait().await,
            Ok(false) => task::sleep(MQTT_EMPTY_READ_PAUSE).await,
            Err(Unreadable) => {
                if !wait_until_retry(shard, self.place).await && !self.stopped.is_taken() {
                    self.stop(shard);
                    for (follower, link) in self.followers.take().links {
                        link.send(
                            shard,
                            (follower, self.place),
                            Update::Ended(self.position()),
                        );
                    }
                }
            }
        }
    }
}
