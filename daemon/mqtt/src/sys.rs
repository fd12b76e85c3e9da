//! `$SYS/broker/…`: one task per subscriber collects the statistics and sends those that changed.
//!
//! Nothing is stored, and nothing runs without a subscriber. Messages have QoS 0.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use mqtt::encode::Delivery;
use mqtt::filter::matches;
use mqtt::message::Message;
use mqtt::record::StoredMessage;
use mqtt::session::PartitionName;
use mqtt::sys::{Statistics, is_in_tree};
use node::shard::Shard;
use runtime::notify::Notify;
use runtime::task;

use super::connection::MqttConnection;
use super::deliver::{Deliveries, send, wait_for_room};
use super::limits::MQTT_SYS_INTERVAL;
use super::messages::Deliverable;
use super::{MqttService, now_ms};

/// The state of one subscriber's task.
#[derive(Default)]
pub(super) struct SysFeed {
    /// Filters that are due the current values, as retained messages.
    new_filters: RefCell<Vec<Arc<str>>>,
    is_running: Cell<bool>,
    /// There is a new filter, or the connection has ended.
    pub(super) changed: Notify,
    /// The task waits here until the client can take a message.
    pub(super) room: Notify,
}

/// Serves the client's filters in `$SYS`, if it has any. `new_filters` want retained messages.
pub(super) fn start(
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
    });
}

fn has_filter(deliveries: &Deliveries) -> bool {
    let subscriptions = deliveries.subscriptions.borrow();
    subscriptions
        .all()
        .iter()
        .any(|one| is_in_tree(&one.filter))
}

async fn run(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
    feed: &SysFeed,
) {
    let mut previous: Vec<(String, String)> = Vec::new();
    while !deliveries.has_ended() && has_filter(deliveries) {
        if !previous.is_empty() && feed.new_filters.borrow().is_empty() {
            feed.changed.wait_at_most(Some(MQTT_SYS_INTERVAL)).await;
        }
        let new_filters = feed.new_filters.take();
        let uptime_seconds = now_ms(shard).div_euclid(1000);
        let current = collect(shard)
            .await
            .messages(env!("CARGO_PKG_VERSION"), uptime_seconds);
        for (index, (topic, payload)) in current.iter().enumerate() {
            let is_retained = new_filters.iter().any(|filter| matches(filter, topic));
            if !is_retained && previous.get(index).is_none_or(|(_, last)| last == payload) {
                continue;
            }
            wait_for_room(connection, deliveries, (&feed.room, false)).await;
            let found = deliveries.matching(topic, false, (PartitionName::RETAINED, 0));
            let Some(found) =
                found.filter(|_| !deliveries.has_ended() && connection.may_receive(shard, topic))
            else {
                continue;
            };
            let delivery = Delivery {
                retain: is_retained || found.keeps_retain,
                identifiers: found.identifiers,
                ..Delivery::default()
            };
            send(
                shard,
                connection,
                deliveries,
                message(topic, payload),
                delivery,
            );
        }
        previous = current;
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
    };
    Arc::new(Deliverable { stored, tail: None })
}

async fn collect(shard: &Rc<Shard>) -> Statistics {
    let mut sum = Statistics::default();
    for target in 0..shard.shard_count() {
        sum = sum.plus(shard.call(target, |there| statistics(there)).await);
    }
    sum
}

fn statistics(shard: &Shard) -> Statistics {
    let service = shard.service::<MqttService>();
    let (disconnected, mut subscriptions) = service.sessions.store.borrow().disconnected();
    let mut connected = 0;
    for connection in service.connections.borrow().values() {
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
        retained: number(service.retained.count()),
        received: service.metrics.received.get(),
        sent: service.metrics.sent.get(),
        dropped: service.metrics.totals().dropped,
    }
}
