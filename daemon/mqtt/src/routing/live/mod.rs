//! Delivery before the commit: the tasks and the messages between shards around [`mqtt::live`].
//!
//! The [`publisher`] of each shard puts announcements into the [`Inbox`] of the shards that want
//! them. There they are offered to each [`subscriber`] that they match.
//!
//! Invariant: a shard calls [`receive`] before it routes a read of the log.
//!
//! Source: docs/internals/decisions/live-delivery.md.

pub(crate) mod checked;
pub(crate) mod cut;
pub(crate) mod joining;
pub(crate) mod publisher;
pub(crate) mod replay;
mod subscriber;
pub(crate) mod successors;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use daemon_mqtt_storage::base::limits::{
    MQTT_LIVE_OFFERS_MAX, MQTT_LIVE_OWN_OFFERS, MQTT_SHARED_BATCH_BYTES,
};
use daemon_mqtt_storage::base::live_setting::{is_enabled, shared_bytes};
use daemon_mqtt_storage::base::{BaseState, now_ms};
use daemon_mqtt_storage::log::messages::Deliverable;
use daemon_node::shard::Shard;
use daemon_runtime::notify::Notify;
use mqtt::limits::{LIVE_INBOX_BYTES_MAX, STREAMED_PAYLOAD_BYTES};
use mqtt::live::{InboxReader, Interest, Mode, PublisherOptions};
use mqtt::routing::SubscriberId;
use smallvec::SmallVec;

pub(crate) use self::subscriber::{LiveSubscriber, Receiver};
use crate::routing::RoutingState;

/// A message before its commit.
pub(crate) type Announcement = mqtt::live::Announcement<Arc<Deliverable>>;
type Inbox = mqtt::live::Inbox<Deliverable>;
type Publisher = mqtt::live::Publisher<Deliverable>;

/// Live delivery on one shard.
pub(crate) struct LiveState {
    publisher: RefCell<Publisher>,
    inbox: InboxReader<Deliverable>,
    /// All connected subscribers, in any mode.
    receivers: RefCell<BTreeMap<SubscriberId, Rc<dyn Receiver>>>,
    /// Of their queues and claims.
    used_bytes: Cell<usize>,
    successors: successors::Successors,
    /// A ticket has its outcome, or an announcement its content.
    resolved: Notify,
}

impl LiveState {
    pub(crate) fn new(shard: &Shard) -> Self {
        let publisher = Publisher::new(PublisherOptions {
            shard: shard.id(),
            shard_count: shard.shard_count(),
            is_clustered: shard.is_clustered(),
            reused_bytes_max: MQTT_SHARED_BATCH_BYTES,
        });
        Self {
            publisher: RefCell::new(publisher),
            inbox: InboxReader::default(),
            receivers: RefCell::default(),
            used_bytes: Cell::new(0),
            successors: RefCell::default(),
            resolved: Notify::default(),
        }
    }
}

fn state(shard: &Shard) -> &LiveState {
    &RoutingState::of(shard).live
}

/// Applies changes of the setting to the connected subscribers, for ever.
pub(crate) async fn follow_setting(shard: Rc<Shard>) {
    let mut was_enabled = false;
    loop {
        if is_enabled(&shard) != was_enabled {
            was_enabled = !was_enabled;
            fall_back_all(&shard);
        }
        BaseState::of(&shard).settings_changed.wait().await;
    }
}

fn fall_back_all(shard: &Rc<Shard>) {
    let receivers = Vec::from_iter(state(shard).receivers.borrow().values().cloned());
    for receiver in receivers {
        receiver.live().fall_back(shard);
    }
}

/// A larger payload is streamed from the log.
fn payload_bytes_max(shard: &Shard) -> usize {
    (shared_bytes(shard) >> 2).clamp(STREAMED_PAYLOAD_BYTES, LIVE_INBOX_BYTES_MAX >> 1)
}

fn has_memory(shard: &Shard, bytes: usize) -> bool {
    state(shard).used_bytes.get() + bytes <= shared_bytes(shard)
}

/// The interest of a subscriber that takes larger messages only from the log.
pub(crate) fn interest_within(message: &Announcement, bytes_max: usize) -> Interest {
    let bytes = message.content.get().map(|it| it.stored.size_bytes());
    if bytes.unwrap_or(message.size_bytes) > bytes_max {
        return Interest::Committed;
    }
    Interest::Live
}

/// Whether a subscriber of this shard takes announcements of a topic.
fn is_wanted(shard: &Shard, topic: &str) -> bool {
    let receivers = state(shard).receivers.borrow();
    let is_listening = |id| {
        receivers
            .get(&id)
            .is_some_and(|it| it.live().is_listening())
    };
    let mut is_wanted = false;
    let router = &RoutingState::of(shard).router;
    router.visit_subscribers(topic, &mut |ids| {
        is_wanted = is_wanted || ids.iter().copied().any(is_listening);
    });
    is_wanted
}

/// Offers the announcements in this shard's inbox to its subscribers, and sends what they can take.
pub(crate) fn receive(shard: &Rc<Shard>) {
    let Some(unread) = state(shard).inbox.take() else {
        return fall_back_all(shard);
    };
    if unread.is_empty() {
        return;
    }
    let offers = match_subscribers(shard, &unread);
    let now_ms = now_ms(shard);
    for Offer { receiver, messages } in offers.values() {
        let mut queue = receiver.live().queue.borrow_mut();
        for message in messages {
            let mut interest = receiver.interest(message);
            let is_renamed = message.original_topic.is_some();
            if message.ticket.last_cut < receiver.live().first_cut.get()
                || (is_renamed && !checked::is_in_reach(shard, &**receiver, message))
            {
                interest = Interest::None;
            }
            queue.handle_announced(now_ms, message, interest);
        }
    }
    for offer in offers.into_values() {
        subscriber::serve(shard, &offer.receiver);
    }
}

/// The new messages of one subscriber.
struct Offer<'a> {
    receiver: Rc<dyn Receiver>,
    messages: SmallVec<&'a Arc<Announcement>, 2>,
}

/// Subscribers for which there is more than one turn's work change to the log, whose reads yield
/// and pause the publishers.
fn match_subscribers<'a>(
    shard: &Rc<Shard>,
    messages: &'a [Arc<Announcement>],
) -> BTreeMap<SubscriberId, Offer<'a>> {
    let router = &RoutingState::of(shard).router;
    let receivers = state(shard).receivers.borrow();
    let mut offers = BTreeMap::new();
    let mut total_count = 0;
    let mut add = |id: SubscriberId, run: &'a [Arc<Announcement>]| {
        let receiver = receivers.get(&id);
        let Some(receiver) = receiver.filter(|it| it.live().mode() != Mode::Log) else {
            return;
        };
        let offer = offers.entry(id).or_insert_with(|| Offer {
            receiver: Rc::clone(receiver),
            messages: SmallVec::new(),
        });
        // Several of its filters may match.
        if offer.messages.last().copied().map(Arc::as_ptr) == run.last().map(Arc::as_ptr) {
            return;
        }
        total_count += run.len();
        if total_count > MQTT_LIVE_OFFERS_MAX
            && offer.messages.len() + run.len() > MQTT_LIVE_OWN_OFFERS
        {
            offer.messages = SmallVec::new();
            receiver.live().fall_back(shard);
        } else {
            offer.messages.extend(run);
        }
    };
    for run in messages.chunk_by(|first, next| Arc::ptr_eq(&first.topic, &next.topic)) {
        let Some(message) = run
            .first()
            .filter(|_| state(shard).inbox.shared.has_listeners())
        else {
            break;
        };
        for topic in message.original_topic.iter().chain([&message.topic]) {
            router.visit_subscribers(topic, &mut |ids| {
                for &id in ids {
                    add(id, run);
                }
            });
        }
    }
    offers
}
