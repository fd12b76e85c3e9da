//! The partitions that are read for a subscriber.
//!
//! Invariants        1. one source of a subscriber at a time holds messages; the others are small.
//!                   2. a subscriber that is connected misses no partition: where there is no
//!                      memory for one it is disconnected, and its session keeps its place.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use config::plan::MQTT_SOURCE_BYTES;
use kafka_lite::catalog::Topic;
use mqtt::reason::ReasonCode;
use mqtt::record::StoredMessage;
use mqtt::session::PartitionName;
use node::append::Location;
use node::shard::Shard;
use runtime::notify::Notify;

use super::{Deliveries, Source, deliver, release, save_now_and_then};
use crate::connection::MqttConnection;
use crate::fetch::{Unreadable, end_offset, start_offset, wait_for_more, wait_until_retry};
use crate::limits::MQTT_OWN_SOURCES_MAX;
use crate::sessions::name_of;
use crate::{MqttService, messages, refusals};

/// Whether there is memory for the partitions that a further filter would have read.
pub(crate) fn has_room_for(shard: &Rc<Shard>, deliveries: &Deliveries, filter: &str) -> bool {
    let (budget, sources) = (&shard.budgets().mqtt_sources, deliveries.sources.borrow());
    let shared = (budget.limit_bytes() - budget.used_bytes()).div_euclid(MQTT_SOURCE_BYTES);
    let own = MQTT_OWN_SOURCES_MAX.saturating_sub(sources.len());
    let room = own.saturating_add(usize::try_from(shared).unwrap_or(usize::MAX));
    let catalog = shard.catalog();
    let of_topic = |topic| messages::places(shard, topic, std::iter::once(filter));
    let places = catalog.topics().flat_map(of_topic);
    let new = places.filter(|(_, name)| !sources.contains_key(name));
    catalog.partitions_count() <= room || new.count() <= room
}

/// A topic was made: subscribers whose messages it may hold read it from its beginning.
pub(crate) fn handle_topic_created(shard: &Rc<Shard>, topic: &Arc<Topic>) {
    for connection in shard.service::<MqttService>().connections() {
        let Some(deliveries) = connection.deliveries_if_any() else {
            continue;
        };
        for (place, name) in places(shard, &deliveries, topic) {
            let next = deliveries.cursor(name).unwrap_or(0);
            add_source(shard, &connection, &deliveries, place, (next, 0));
        }
    }
}

/// The partitions of a topic that may hold messages of the subscriber and are not read yet.
fn places(
    shard: &Rc<Shard>,
    deliveries: &Deliveries,
    topic: &Arc<Topic>,
) -> Vec<(Location, PartitionName)> {
    let subscriptions = deliveries.subscriptions.borrow();
    let own = subscriptions.all().iter().filter(|one| !one.is_shared());
    let all = messages::places(shard, topic, own.map(|one| one.filter.as_str()));
    let sources = deliveries.sources.borrow();
    let all = all.into_iter();
    all.filter(|(_, name)| !sources.contains_key(name))
        .collect()
}

/// Reads the partitions that may hold messages of the subscriber: from its cursors where it has
/// some, from its beginning what was made while it was away, else from the end.
pub(crate) async fn open_sources(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
) {
    let catalog = shard.catalog();
    let topics: Vec<Arc<Topic>> = catalog.topics().cloned().collect();
    begin_filters(shard, deliveries).await;
    for topic in topics {
        let is_made = topic.partitions_made_at > deliveries.made_behind.get();
        for (place, name) in places(shard, deliveries, &topic) {
            let known = deliveries.cursor(name).or_else(|| is_made.then_some(0));
            let end = match known {
                Some(_) => end_offset(shard, place).await,
                None => start_offset(shard, place).await,
            };
            let range = match (known, end) {
                (Some(next), Ok(end)) => (next, end),
                // Where the client is in it must not be forgotten.
                (Some(next), Err(Unreadable)) => (next, i64::MAX),
                (None, Ok(end)) => (end, end),
                // The partition may get a leader again, and must not be missed then.
                (None, Err(Unreadable)) if shard.is_clustered() => {
                    return connection.give_up(shard);
                }
                (None, Err(Unreadable)) => continue,
            };
            add_source(shard, connection, deliveries, place, range);
        }
    }
    // When the connection has ended meanwhile, they are still to be kept.
    if !deliveries.ended.get() {
        deliveries.cursors.take();
        deliveries.subscriptions.borrow_mut().activate();
        deliveries.made_behind.set(u64::MAX);
    }
}

/// Finds out where new filters begin in the partitions that are read already.
async fn begin_filters(shard: &Rc<Shard>, deliveries: &Deliveries) {
    let sources: Vec<Rc<Source>> = deliveries.sources.borrow().values().cloned().collect();
    for source in sources {
        if let Ok(end) = start_offset(shard, source.place).await {
            deliveries.begin_opening(&source, end);
        }
    }
}

fn add_source(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
    place: Location,
    (next, live_from): (i64, i64),
) {
    let source = Rc::new(Source {
        place,
        next: Cell::new(next),
        live_from,
        room: Notify::default(),
    });
    let mut sources = deliveries.sources.borrow_mut();
    // At the end of the connection too: what is made before the session is saved needs a cursor.
    if sources.contains_key(&name_of(place)) {
        return;
    }
    sources.insert(name_of(place), Rc::clone(&source));
    let bytes = u64::from(sources.len() > MQTT_OWN_SOURCES_MAX) * MQTT_SOURCE_BYTES;
    drop(sources);
    if connection.is_closed() {
        return;
    }
    let Some(memory) = shard.budgets().mqtt_sources.try_reserve(bytes) else {
        let client_id = connection.client_id();
        refusals::SUBSCRIBED_PARTITIONS.reached(format_args!("client {client_id:?}"));
        return connection.end(shard, ReasonCode::QuotaExceeded);
    };
    let (shard, connection) = (Rc::clone(shard), Rc::clone(connection));
    let deliveries = Rc::clone(deliveries);
    drop(monoio::spawn(async move {
        let _memory = memory;
        run_source(&shard, &connection, &deliveries, &source).await;
        // The partition is gone; at the end of the connection its cursor is still to be kept.
        if !deliveries.ended.get() {
            let mut sources = deliveries.sources.borrow_mut();
            sources.remove(&name_of(source.place));
        }
    }));
}

/// Sends the messages of one partition until the connection or the partition ends.
async fn run_source(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
    source: &Rc<Source>,
) {
    let place = source.place;
    while wait_for_more(shard, place, source.next.get(), deliveries.wait_for_end()).await {
        let turn = deliveries.turn.reserve(1).await;
        if deliveries.ended.get() {
            return;
        }
        // Apart, so that its state takes no memory while the source waits.
        let served = Box::pin(serve(shard, connection, deliveries, source)).await;
        drop(turn);
        let goes_on = served.is_ok()
            || monoio::select! {
                is_there = wait_until_retry(shard, place) => is_there,
                () = deliveries.wait_for_end() => false,
            };
        if !goes_on {
            return;
        }
    }
}

/// Sends all that one read has decoded: after the turns of the other sources it would be read anew.
async fn serve(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
    source: &Source,
) -> Result<(), Unreadable> {
    let mut end = i64::MAX;
    while source.next.get() < end && !deliveries.ended.get() {
        end = end.min(serve_part(shard, connection, deliveries, source).await?);
    }
    Ok(())
}

/// Reads once and sends what matches, unless the connection ends before. Returns the offset behind
/// what was decoded.
async fn serve_part(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
    source: &Source,
) -> Result<i64, Unreadable> {
    let (client_id, name) = (connection.client_id(), name_of(source.place));
    let is_wanted = |offset, stored: &StoredMessage| {
        let is_own = stored.client_id.as_deref() == Some(&*client_id);
        let found = deliveries.matching(&stored.message.topic, is_own, (name, offset));
        found.is_some()
    };
    let read = messages::read(shard, source.place, source.next.get(), is_wanted).await?;
    for (offset, message) in read.messages {
        deliver(shard, connection, deliveries, source, (offset, message)).await;
        if deliveries.ended.get() {
            return Ok(read.decoded_end);
        }
        source.next.set(offset + 1);
    }
    if !deliveries.ended.get() {
        source.next.set(read.behind);
        let gone = deliveries
            .outbound
            .borrow_mut()
            .handle_passed(name, read.behind);
        release(shard, connection, deliveries, &gone);
        save_now_and_then(shard, connection, deliveries);
    }
    Ok(read.decoded_end)
}
