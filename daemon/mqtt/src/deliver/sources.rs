//! The partitions that are read for a subscriber.
//!
//! Invariant: a subscriber that is connected misses no partition. Where there is no memory for one
//! it is disconnected, and its session keeps its position.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use config::plan::MQTT_SOURCE_BYTES;
use kafka_lite::catalog::Topic;
use mqtt::history::History;
use mqtt::reason::ReasonCode;
use mqtt::routing::Progress;
use mqtt::session::{Cursor, PartitionName};
use node::append::Location;
use node::shard::Shard;

use super::{Deliveries, Source, pending, quota};
use crate::connection::MqttConnection;
use crate::fetch::{Unreadable, end_offset, start_offset};
use crate::limits::{MQTT_OWN_SOURCES_MAX, MQTT_PARTITION_READER_BYTES};
use crate::router::offline::{self, Known};
use crate::router::remote::confirm_filters;
use crate::rules::order::{self, Opening};
use crate::sessions::name_of;
use crate::{MqttService, messages, refusals, rules};

/// Whether there is memory for the partitions that a further filter would have read.
pub(crate) fn has_room_for(shard: &Rc<Shard>, deliveries: &Deliveries, filter: &str) -> bool {
    let (budget, sources) = (&shard.budgets().mqtt_sources, deliveries.sources.borrow());
    let (free_bytes, catalog) = (budget.limit_bytes() - budget.used_bytes(), shard.catalog());
    if catalog.partitions_count() as u64 * MQTT_SOURCE_BYTES <= free_bytes {
        return true;
    }
    let of_topic = |topic| messages::places(shard, topic, std::iter::once(filter));
    let names = catalog.topics().flat_map(of_topic).map(|(_, name)| name);
    let new = names.filter(|name| !sources.contains_key(name));
    let bytes = (sources.len()..)
        .zip(new)
        .map(|(count, name)| source_bytes(shard, count, name));
    bytes.sum::<u64>() <= free_bytes
}

/// The memory of a further partition for a subscriber that reads `count` others. Most of it belongs
/// to the partition's feed, and is charged to its first subscriber.
fn source_bytes(shard: &Shard, count: usize, name: PartitionName) -> u64 {
    if count < MQTT_OWN_SOURCES_MAX {
        0
    } else if shard.service::<MqttService>().router.is_read(name) {
        MQTT_PARTITION_READER_BYTES
    } else {
        MQTT_SOURCE_BYTES
    }
}

/// A topic was made: subscribers whose messages it may hold read it from its beginning.
pub(crate) fn handle_topic_created(shard: &Rc<Shard>, topic: &Arc<Topic>) {
    offline::handle_topic_created(shard, topic);
    for connection in shard.service::<MqttService>().connections() {
        let Some(deliveries) = connection.deliveries_if_any() else {
            continue;
        };
        for (place, name) in places(shard, &deliveries, topic) {
            let next = deliveries.cursor(name).unwrap_or(0);
            add_source(
                shard,
                &connection,
                &deliveries,
                place,
                (next, Some(0)),
                None,
            );
        }
    }
}

/// Subscribers read the topics that new rules fill for them, from the change on.
pub(crate) fn handle_rules_changed(shard: &Rc<Shard>, previous: &History, topics: &[Arc<Topic>]) {
    for connection in shard.service::<MqttService>().connections() {
        let Some(deliveries) = connection.deliveries_if_any() else {
            continue;
        };
        let since = deliveries.made_behind.get();
        let gained = deliveries.with_filters(|filters| {
            let of_topic =
                |one: &Arc<Topic>| order::gained(shard, (previous, one), (filters, since));
            Vec::from_iter(topics.iter().flat_map(of_topic))
        });
        for (place, start) in gained {
            let range = (
                deliveries.cursor(name_of(place)).unwrap_or(start),
                Some(start),
            );
            add_source(shard, &connection, &deliveries, place, range, None);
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
/// some, from their first such message those that it gained while it was away, else from the end.
pub(crate) async fn open_sources(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
    mut progress: Known,
) {
    if !deliveries.has_ended() {
        deliveries.register(shard, connection);
        quota::charge(shard, connection, deliveries, 0);
    }
    let catalog = shard.catalog();
    let topics: Vec<Arc<Topic>> = catalog.topics().cloned().collect();
    let last_cut = |name| rules::history(shard).last_cut(name);
    begin_filters(shard, deliveries).await;
    let filters = deliveries.unopened_filters();
    let filters = Vec::from_iter(filters.iter().map(String::as_str));
    for topic in topics {
        let (since, cursor) = (deliveries.made_behind.get(), |name| deliveries.cursor(name));
        for opening in order::openings(shard, &topic, (&filters, since), cursor) {
            let Opening {
                place,
                start: known,
                is_retired,
            } = opening;
            let name = name_of(place);
            if deliveries.sources.borrow().contains_key(&name) {
                continue;
            }
            let end = match known {
                Some(_) => end_offset(shard, place).await,
                None => start_offset(shard, place).await,
            };
            let range = match (known, end) {
                (Some(next), Ok(end)) if is_retired && next >= end.max(last_cut(name)) => continue,
                // The position in an unreadable partition must not be forgotten.
                (Some(next), end) => (next, end.ok()),
                (None, Ok(end)) => (end, Some(end)),
                // The partition may get a leader again, and must not be missed then.
                (None, Err(Unreadable)) if shard.is_clustered() => {
                    return connection.give_up(shard);
                }
                (None, Err(Unreadable)) => continue,
            };
            let progress = progress.remove(&name);
            add_source(shard, connection, deliveries, place, range, progress);
        }
    }
    // When the connection has ended meanwhile, they are still to be kept.
    if !deliveries.ended.get() && !connection.is_closed() {
        deliveries.cursors.take();
        deliveries.subscriptions.borrow_mut().activate();
        deliveries.made_behind.set(u64::MAX);
        deliveries.gate.wake();
    }
}

/// Finds out where new filters begin in the partitions that are read already.
async fn begin_filters(shard: &Rc<Shard>, deliveries: &Deliveries) {
    let sources: Vec<Rc<Source>> = deliveries.sources.borrow().values().cloned().collect();
    confirm_filters(shard, sources.iter().map(|one| name_of(one.place))).await;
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
    (next, live_from): (i64, Option<i64>),
    known: Option<Progress>,
) {
    let (name, count) = (name_of(place), deliveries.sources.borrow().len());
    if deliveries.sources.borrow().contains_key(&name) {
        return;
    }
    let bytes = source_bytes(shard, count, name);
    let is_open = !connection.is_closed() && !deliveries.has_ended();
    let memory = shard.budgets().mqtt_sources.try_reserve(bytes);
    let Some(memory) = memory.filter(|_| is_open) else {
        // A partition that is created before the session is saved needs a cursor.
        if deliveries.cursor(name).is_none() {
            let cursor = Cursor { name, offset: next };
            deliveries.cursors.borrow_mut().push(cursor);
        }
        if is_open {
            let client_id = connection.client_id();
            refusals::SUBSCRIBED_PARTITIONS.reached(format_args!("client {client_id:?}"));
            connection.end(shard, ReasonCode::QuotaExceeded);
        }
        return;
    };
    let registration = deliveries.register(shard, connection);
    let progress = known.map_or_else(|| Progress::at(next), |known| known.skip_to(next));
    registration.attach(shard, place, progress);
    let source = Rc::new(Source {
        place,
        live_from: live_from.or_else(|| registration.head(name)),
        is_reading: Cell::new(false),
        _memory: memory,
    });
    let mut sources = deliveries.sources.borrow_mut();
    sources.insert(name, Rc::clone(&source));
    drop(sources);
    deliveries.gate.forget_passed();
    pending::serve(shard, connection, deliveries, &source, None);
}
