//! `$SYS/broker/…`: one task per subscriber collects the statistics and sends those that changed.
//!
//! Nothing is stored, and nothing runs without a subscriber. Messages have QoS 0.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use daemon_mqtt_storage::base::limits::MQTT_SYS_INTERVAL;
use daemon_mqtt_storage::base::{BaseState, now_ms};
use daemon_mqtt_storage::log::messages::Deliverable;
use daemon_mqtt_storage::state::StoredState;
use daemon_node::shard::Shard;
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use mqtt::sys::{Statistics, is_in_tree};
use mqtt_mapping::partition::PartitionName;
use mqtt_mapping::record::{Provenance, StoredMessage};
use mqtt_wire::encode::Delivery;
use mqtt_wire::filter::matches;
use mqtt_wire::message::Message;

use crate::client::ClientState;
use crate::client::connection::MqttConnection;
use crate::client::deliver::{Deliveries, send, wait_for_room};

/// The state of one subscriber's task.
#[derive(Default)]
pub(crate) struct SysFeed {
    /// Filters that are due the current values, as retained messages.
    new_filters: RefCell<Vec<Arc<str>>>,
    is_running: Cell<bool>,
    /// There is a new filter, the state of a bridge has changed, or the connection has ended.
    pub(crate) changed: Notify,
    /// The task waits here until the client can take a message.
    pub(crate) room: Notify,
}

/// By the name of each bridge: the topic of its state, and whether it is connected.
#[derive(Default)]
pub(crate) struct BridgeStates(RefCell<BTreeMap<String, (String, bool)>>);

impl BridgeStates {
    /// Topics and payloads. Bridges with the same client id count as connected if all of them are.
    fn messages(&self) -> BTreeMap<String, String> {
        let mut messages = BTreeMap::new();
        for (topic, is_connected) in self.0.borrow().values() {
            if !is_connected || !messages.contains_key(topic) {
                messages.insert(topic.clone(), u8::from(*is_connected).to_string());
            }
        }
        messages
    }
}

/// Tells this shard's subscribers whether a bridge is connected; `None` removes the bridge.
pub fn set_bridge_state(shard: &Shard, bridge: String, state: Option<(String, bool)>) {
    let clients = ClientState::of(shard);
    match state {
        Some(state) => clients.bridge_states.0.borrow_mut().insert(bridge, state),
        None => clients.bridge_states.0.borrow_mut().remove(&bridge),
    };
    for connection in clients.connections.borrow().values() {
        if let Some(deliveries) = connection.deliveries_if_any()
            && let Some(feed) = deliveries.sys.get()
        {
            feed.changed.notify();
        }
    }
}

/// Serves the client's filters in `$SYS`, if it has any. `new_filters` want retained messages.
pub(crate) fn start(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
    new_filters: &[Arc<str>],
) {
    if !has_filter(deliveries) {
        return;
    }
    let feed = Rc::clone(deliveries.sys.get_or_init(Rc::default));
    for filter in new_filters.iter().filter(|filter| is_in_tree(filter)) {
        let mut due = feed.new_filters.borrow_mut();
        due.retain(|other| other != filter && deliveries.subscription(other).is_some());
        due.push(Arc::clone(filter));
        deliveries.owed.has_statistics.set(true);
        feed.changed.notify();
    }
    if feed.is_running.replace(true) {
        return;
    }
    let (shard, connection) = (Rc::clone(shard), Rc::clone(connection));
    let deliveries = Rc::clone(deliveries);
    task::spawn(async move {
        run(&shard, &connection, &deliveries, &feed).await;
        feed.is_running.set(false);
        release_later_messages(&deliveries);
    });
}

fn release_later_messages(deliveries: &Deliveries) {
    deliveries.owed.has_statistics.set(false);
    deliveries.give_room();
}

fn has_filter(deliveries: &Deliveries) -> bool {
    deliveries.subscriptions.borrow().has_sys_filter()
}

async fn run(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
    feed: &SysFeed,
) {
    let mut previous: Vec<(String, String)> = Vec::new();
    let bridge_states = &ClientState::of(shard).bridge_states;
    let mut bridges = BTreeMap::new();
    while !deliveries.has_ended() && has_filter(deliveries) {
        let is_current = !previous.is_empty() && bridges == bridge_states.messages();
        if is_current && feed.new_filters.borrow().is_empty() {
            feed.changed.wait_at_most(Some(MQTT_SYS_INTERVAL)).await;
        }
        let new_filters = feed.new_filters.take();
        let uptime_seconds = now_ms(shard).div_euclid(1000);
        let mut current = collect(shard)
            .await
            .messages(env!("CARGO_PKG_VERSION"), uptime_seconds);
        let statistics_count = current.len();
        let earlier_bridges = std::mem::replace(&mut bridges, bridge_states.messages());
        let removed = earlier_bridges
            .into_keys()
            .filter(|topic| !bridges.contains_key(topic));
        current.extend(removed.map(|topic| (topic, "0".to_owned())));
        current.extend(bridges.clone());
        for (index, (topic, payload)) in current.iter().enumerate() {
            let is_retained = new_filters.iter().any(|filter| matches(filter, topic));
            // A resumed session gets the states of the bridges, whose changes it has missed.
            let last = previous.iter().find(|(known, _)| known == topic);
            let is_known = last.map_or(index < statistics_count, |(_, last)| last == payload);
            if !is_retained && is_known {
                continue;
            }
            let owed = &deliveries.owed;
            owed.room.until(|| !owed.is_backlog_pending()).await;
            wait_for_room(connection, deliveries, (&feed.room, false)).await;
            let found = deliveries.matching(topic, false, (PartitionName::RETAINED, 0));
            let Some(found) =
                found.filter(|_| !deliveries.has_ended() && connection.may_receive(shard, topic))
            else {
                continue;
            };
            let (untracked, last) = found.into_copies();
            for copy in untracked.chain([last]) {
                let delivery = Delivery {
                    retain: is_retained || copy.keeps_retain,
                    identifier: copy.identifier,
                    ..Delivery::default()
                };
                let message = message(topic, payload);
                send(shard, connection, deliveries, message, delivery);
            }
        }
        previous = current;
        if feed.new_filters.borrow().is_empty() {
            release_later_messages(deliveries);
        }
        if !new_filters.is_empty() {
            // Takes the notification of the filters that were just served.
            feed.changed.notify();
            feed.changed.wait().await;
        }
    }
}

fn message(topic: &str, payload: &str) -> Arc<Deliverable> {
    let stored = StoredMessage {
        message: Message {
            topic: topic.into(),
            payload: payload.to_owned().into(),
            ..Message::default()
        },
        client_id: None,
        timestamp_ms: 0,
        provenance: Provenance::Local,
    };
    Arc::new(Deliverable::from(stored))
}

async fn collect(shard: &Rc<Shard>) -> Statistics {
    let mut sum = Statistics::default();
    for target in 0..shard.shard_count() {
        sum = sum.plus(shard.call(target, |there| statistics(there)).await);
    }
    sum
}

fn statistics(shard: &Shard) -> Statistics {
    let clients = ClientState::of(shard);
    let (disconnected, mut subscriptions) = StoredState::of(shard)
        .sessions
        .store
        .borrow()
        .disconnected();
    let mut connected = 0;
    for connection in clients.connections.borrow().values() {
        if connection.core.borrow().is_open() {
            connected += 1;
            subscriptions += connection
                .deliveries_if_any()
                .map_or(0, |one| one.counts().0);
        }
    }
    let number = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
    Statistics {
        connected,
        disconnected: number(disconnected),
        subscriptions: number(subscriptions),
        retained: number(StoredState::of(shard).retained.count()),
        received: BaseState::of(shard).metrics.received.get(),
        sent: BaseState::of(shard).metrics.sent.get(),
        dropped: BaseState::of(shard).metrics.totals().dropped,
    }
}
