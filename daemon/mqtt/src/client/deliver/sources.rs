//! The partitions that are read for a subscriber.
//!
//! Invariant: a subscriber that is connected misses no partition that holds a message for it. Where
//! there is no memory for one it is disconnected, and its session keeps its position.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use backpressure::memory_budget::Reservation;
use daemon_config::pool::{Kind, prices};
use daemon_mqtt_storage::base::limits::{MQTT_OWN_SOURCES_MAX, MQTT_SPARSE_READ_BYTES};
use daemon_mqtt_storage::base::partitions::{PartitionRef, name_of};
use daemon_mqtt_storage::base::{refusals, role};
use daemon_mqtt_storage::log::fetch::{Unreadable, end_offset, high_watermark};
use daemon_mqtt_storage::log::rules::order;
use daemon_mqtt_storage::log::{messages, rules};
use daemon_node::shard::Shard;
use daemon_node_base::pool::Charge;
use daemon_runtime::task;
use kafka_lite::catalog::Topic;
use kafka_lite::order::CollectByInsert;
use mqtt::routing::Progress;
use mqtt::session::{Cursor, Session, Subscription};
use mqtt_mapping::history::History;
use mqtt_mapping::partition::PartitionName;
use mqtt_wire::reason::ReasonCode;

use super::{Deliveries, Source, pending, quota};
use crate::client::ClientState;
use crate::client::connection::MqttConnection;
use crate::routing::live::cut::{Cut, Offsets};
use crate::routing::live::joining;
use crate::routing::router::membership::{self, Found, Request};
use crate::routing::router::offline;

/// Reserves for a further partition of a subscriber that reads `count` others.
fn reserve_source(shard: &Shard, count: usize) -> Option<(Charge, Option<Reservation>)> {
    let pool = shard.pool();
    let bytes = match count {
        0 => prices::MQTT_PARTITION_READER_BYTES,
        _ => prices::MQTT_FURTHER_PARTITION_BYTES,
    };
    if count < MQTT_OWN_SOURCES_MAX {
        return Some((pool.charge(Kind::MqttClients, bytes), None));
    }
    let charge = pool.try_reserve(Kind::MqttClients, bytes)?;
    Some((charge, shard.budgets().mqtt_sources.try_reserve(bytes)))
}

/// A topic was made: subscribers whose messages it may hold read it from its beginning.
pub(crate) fn handle_topic_created(shard: &Rc<Shard>, topic: &Arc<Topic>) {
    offline::handle_topic_created(shard, topic);
    for connection in ClientState::of(shard).connections() {
        let Some(deliveries) = connection.deliveries_if_any() else {
            continue;
        };
        if !deliveries.is_member() {
            let places = places(shard, &deliveries, topic).into_iter();
            let gained = places.map(|(place, _)| (place, 0)).collect();
            let since = topic.partitions_made_at.saturating_sub(1);
            add_gained(shard, &connection, &deliveries, gained, since);
        }
    }
}

/// Subscribers read the topics that new rules fill for them, from the change on.
pub(crate) fn handle_rules_changed(shard: &Rc<Shard>, previous: &History, topics: &[Arc<Topic>]) {
    for connection in ClientState::of(shard).connections() {
        let Some(deliveries) = connection.deliveries_if_any() else {
            continue;
        };
        if deliveries.is_member() {
            continue;
        }
        let since = deliveries.made_behind.get();
        let gained = deliveries.with_filters(|filters| {
            let of_topic =
                |one: &Arc<Topic>| order::gained(shard, (previous, one), (filters, since));
            Vec::from_iter(topics.iter().flat_map(of_topic))
        });
        add_gained(shard, &connection, &deliveries, gained, previous.version());
    }
}

/// Reads the partitions that a subscriber has gained after the catalog's version `since`, each from
/// its offset. If it then reaches many, the scan finds those that hold its messages instead.
fn add_gained(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
    gained: Vec<(PartitionRef, i64)>,
    since: u64,
) {
    let count = deliveries.sources.borrow().count() + gained.len();
    if gained.is_empty() || deliveries.has_ended() || !membership::is_wide(shard, count) {
        for (place, start) in gained {
            let next = deliveries.cursor(name_of(place)).unwrap_or(start);
            add_source(
                shard,
                connection,
                deliveries,
                place,
                (next, Some(start)),
                None,
            );
        }
        return;
    }
    let mut request = request(connection, deliveries);
    request.since = request.since.min(since);
    let joined = deliveries.register(shard, connection).join(shard, request);
    let (shard, connection) = (Rc::clone(shard), Rc::clone(connection));
    let deliveries = Rc::clone(deliveries);
    task::spawn(async move {
        match joined.await.and_then(|_| deliveries.registration.get()) {
            Some(registration) => registration.handle_joined(),
            None => give_up(&shard, &connection),
        }
    });
}

/// The scan has found a subscriber's first message in a partition.
pub(super) fn handle_found(shard: &Rc<Shard>, connection: &Rc<MqttConnection>, found: Found) {
    let deliveries = connection.deliveries(shard);
    if !deliveries.subscriptions.borrow().open_cuts().is_empty() {
        return deliveries.found.borrow_mut().push(found);
    }
    add_found(shard, connection, &deliveries, found);
}

fn add_found(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
    found: Found,
) {
    let next = deliveries.cursor(name_of(found.place));
    let range = (next.unwrap_or(found.offset), found.live_from);
    add_source(shard, connection, deliveries, found.place, range, None);
}

fn request(connection: &MqttConnection, deliveries: &Deliveries) -> Request {
    let since = deliveries.made_behind.get();
    Request {
        name: membership::session_name(&connection.client_id()),
        cursors: deliveries.current_cursors(),
        since,
        is_persistent: connection.expiry_seconds.get() > 0,
        is_resuming: since < u64::MAX,
        ..Request::default()
    }
}

/// Ends a connection for which the scan could not read a partition or store its state.
fn give_up(shard: &Rc<Shard>, connection: &Rc<MqttConnection>) {
    connection.end(
        shard,
        role::failure_reason(shard, ReasonCode::QuotaExceeded),
    );
}

/// The partitions of a topic that may hold messages of the subscriber and are not read yet.
fn places(
    shard: &Rc<Shard>,
    deliveries: &Deliveries,
    topic: &Arc<Topic>,
) -> Vec<(PartitionRef, PartitionName)> {
    let subscriptions = deliveries.subscriptions.borrow();
    let own = subscriptions.all().filter(|one| !one.is_shared());
    let all = messages::places(shard, topic, own.map(|one| one.filter.as_str()));
    let sources = deliveries.sources.borrow();
    let all = all.into_iter();
    all.filter(|(_, name)| !sources.contains_key(name))
        .collect()
}

/// Reads the partitions that may hold messages of a session: from its cursors where it has some,
/// from their first such message those that it gained while it was away, else from the end.
///
/// With the `cut` of its retained values, the messages after that count as live. Otherwise a value
/// that changes with QoS 0 just after the cut would be skipped.
pub(crate) async fn resume_sources(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
    session: &Session,
    cut: Option<Cut>,
) {
    if deliveries.has_ended() {
        return;
    }
    let registration = deliveries.register(shard, connection);
    quota::charge(shard, connection, deliveries, 0);
    let request = Request {
        filters: own_filters(deliveries.subscriptions.borrow().all()),
        may_release: true,
        ..request(connection, deliveries)
    };
    let Some(openings) = Box::pin(registration.openings(shard, request)).await else {
        return give_up(shard, connection);
    };
    let mut progress = offline::take(shard, connection.client_id(), session).await;
    let last_cut = |name| rules::history(shard).last_cut(name);
    let mut ranges = Vec::with_capacity(openings.len());
    for opening in openings {
        let (place, name) = (opening.place, name_of(opening.place));
        if deliveries.sources.borrow().contains_key(&name) {
            continue;
        }
        let end = match opening.start {
            Some(_) => end_offset(shard, place).await,
            None => high_watermark(shard, place).await,
        };
        let range = match (opening.start, end) {
            (Some(next), Ok(end)) if opening.is_retired && next >= end.max(last_cut(name)) => {
                continue;
            }
            // The position in an unreadable partition must not be forgotten.
            (Some(next), end) => (next, end.ok()),
            (None, Ok(end)) => (end, Some(end)),
            // The partition may get a leader again, and must not be missed then.
            (None, Err(Unreadable)) if shard.is_clustered() => return connection.give_up(shard),
            (None, Err(Unreadable)) => continue,
        };
        ranges.push((place, range));
    }
    if let Some(cut) = cut {
        Box::pin(start_live_at(cut, &mut ranges)).await;
    }
    for (place, range) in ranges {
        let progress = progress.remove(&name_of(place));
        add_source(shard, connection, deliveries, place, range, progress);
    }
    Box::pin(add_resend_sources(shard, connection, deliveries)).await;
    // When the connection has ended meanwhile, they are still to be kept.
    if !deliveries.ended.get() && !connection.is_closed() {
        deliveries.cursors.take();
        deliveries.made_behind.set(u64::MAX);
        deliveries.gate.wake();
        joining::resume(shard, Rc::<Deliveries>::clone(deliveries));
        Box::pin(joining::listen(shard, &**deliveries)).await;
    }
}

/// Lowers the first offset to read, and that of the live messages, to the place of a cut.
async fn start_live_at(cut: Cut, ranges: &mut [(PartitionRef, (i64, Option<i64>))]) {
    let ends = ranges
        .iter()
        .filter_map(|(place, (_, end))| Some((name_of(*place), (*end)?)));
    let starts = cut.find_offsets(ends.collect_by_insert()).await;
    for (place, (next, live_from)) in ranges {
        if let Some(&start) = starts.get(&name_of(*place)) {
            *next = start.min(*next);
            *live_from = Some(start);
        }
    }
}

/// Reads the partitions that no filter reaches any more, if they have unacknowledged messages.
async fn add_resend_sources(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
) {
    let mut firsts = Vec::from_iter(deliveries.outbound.borrow().resends());
    firsts.dedup_by_key(|(name, _)| *name);
    firsts.retain(|(name, _)| !deliveries.sources.borrow().contains_key(name));
    for (name, first) in firsts {
        if let Some(place) = membership::locate(shard, name) {
            let end = end_offset(shard, place).await.ok();
            let next = deliveries.cursor(name).unwrap_or(first);
            add_source(shard, connection, deliveries, place, (next, end), None);
        }
    }
}

/// A time that no message in the backlog of a resumed session precedes.
pub(crate) async fn backlog_start_ms(shard: &Rc<Shard>, deliveries: &Deliveries) -> i64 {
    let mut start_ms = i64::MAX;
    for (name, end) in deliveries.backlog_ends() {
        let Some((place, from)) = membership::locate(shard, name).zip(deliveries.oldest(name))
        else {
            continue;
        };
        if from < end {
            let read = messages::read_all(shard, place, from, MQTT_SPARSE_READ_BYTES).await;
            let first = read
                .as_ref()
                .ok()
                .and_then(|read| read.range(from..end).first());
            start_ms = first.map_or(i64::MIN, |(_, message)| {
                message.stored.timestamp_ms.min(start_ms)
            });
        }
    }
    start_ms
}

/// The filters that are not shared.
fn own_filters<'a>(subscriptions: impl Iterator<Item = &'a Subscription>) -> Vec<Arc<str>> {
    let own = subscriptions.filter(|it| !it.is_shared());
    own.map(|it| it.filter.as_str().into()).collect()
}

/// Finds the place of a cut in each partition of the subscriber, and activates its new filters.
pub(crate) async fn start_filters(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    cut: Cut,
    is_changed: bool,
) {
    let deliveries = &connection.deliveries(shard);
    let subscriptions = &deliveries.subscriptions;
    let cut_id = cut.id;
    let filters = own_filters(subscriptions.borrow().inactive(cut_id));
    let has_new_filters = !filters.is_empty();
    let Some(ends) = find_ends(shard, connection, is_changed.then_some(filters)).await else {
        return give_up(shard, connection);
    };
    let is_due = |topic: Option<&str>| match topic {
        Some(topic) => deliveries
            .matching(topic, false, (PartitionName::LIVE, 0))
            .is_some(),
        None => subscriptions.borrow().active().next().is_some(),
    };
    let open_cuts = subscriptions.borrow().open_cuts();
    let starts = cut.find_starts(ends, &open_cuts, is_due).await;
    for mut found in deliveries.found.take() {
        if let Some(&start) = starts
            .get(&name_of(found.place))
            .filter(|it| **it < found.offset)
        {
            found.offset = start;
            found.live_from = Some(start);
        }
        add_found(shard, connection, deliveries, found);
    }
    for (name, start) in starts {
        let oldest = deliveries.oldest(name);
        if let Some(oldest) = oldest.filter(|oldest| *oldest < start) {
            deliveries.owed.handle_earlier(cut_id, name, start);
            if has_new_filters && !subscriptions.borrow_mut().begin_at(name, oldest, start) {
                refusals::SUBSCRIPTION_START.reached(format_args!("{} messages", start - oldest));
            }
        } else if has_new_filters && let Some(place) = membership::locate(shard, name) {
            add_source(
                shard,
                connection,
                deliveries,
                place,
                (start, Some(start)),
                None,
            );
        }
    }
    if !connection.is_closed() {
        subscriptions.borrow_mut().activate(cut_id);
        deliveries.gate.wake();
    }
}

/// The high watermarks of the partitions that a subscriber reads, or has to read for new filters.
/// `None` if it cannot get these.
async fn find_ends(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    new_filters: Option<Vec<Arc<str>>>,
) -> Option<Offsets> {
    let deliveries = &connection.deliveries(shard);
    let mut places = Vec::from_iter(deliveries.sources.borrow().iter().map(|(_, it)| it.place));
    if let Some(filters) = new_filters.filter(|_| !deliveries.has_ended()) {
        let registration = deliveries.register(shard, connection);
        quota::charge(shard, connection, deliveries, 0);
        let request = Request {
            filters,
            ..request(connection, deliveries)
        };
        let openings = Box::pin(registration.openings(shard, request)).await?;
        let unread = openings.iter().filter(|opening| opening.start.is_none());
        places.extend(unread.map(|opening| opening.place));
    }
    let mut ends = Offsets::new();
    for place in places {
        let name = name_of(place);
        if let Ok(end) = high_watermark(shard, place).await {
            ends.insert(name, end);
        } else if shard.is_clustered() && !deliveries.sources.borrow().contains_key(&name) {
            // The partition may get a leader again, and must not be missed then.
            return None;
        }
    }
    Some(ends)
}

fn add_source(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
    place: PartitionRef,
    (next, live_from): (i64, Option<i64>),
    known: Option<Progress>,
) {
    let (name, count) = (name_of(place), deliveries.sources.borrow().count());
    if deliveries.sources.borrow().contains_key(&name) {
        return;
    }
    let is_read = !connection.is_closed() || deliveries.is_settling.get();
    let is_open = is_read && !deliveries.has_ended();
    let memory = reserve_source(shard, count);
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
    let progress = known.map_or_else(
        || Progress::restored(&deliveries.gaps, name, next),
        |known| known.skip_to(next),
    );
    let outbound = deliveries.outbound.borrow();
    let resends = outbound
        .resends()
        .filter(|(other, offset)| *other == name && live_from.is_none_or(|end| *offset < end));
    let progress = progress.including(resends.map(|(_, offset)| offset));
    drop(outbound);
    registration.attach(shard, place, progress);
    let source = Rc::new(Source {
        place,
        live_from: live_from.or_else(|| registration.head(name)),
        is_reading: Cell::new(false),
        has_stopped: Cell::new(false),
        _memory: memory,
    });
    let mut sources = deliveries.sources.borrow_mut();
    sources.insert(name, Rc::clone(&source));
    drop(sources);
    deliveries.gate.forget_passed();
    pending::serve(shard, connection, deliveries, &source, None);
}
