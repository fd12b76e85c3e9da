//! What a group reads: a task for each partition in which the router has matched records for it,
//! and one for messages that came back.
//!
//! Invariants        1. nothing is read before a member asks. 2. while messages that came back wait
//!                   to be given away, nothing newer is.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use daemon_mqtt_storage::base::limits::MQTT_UNREADABLE_PAUSE;
use daemon_mqtt_storage::base::partitions::{PartitionRef, name_of};
use daemon_mqtt_storage::log::fetch::{high_watermark, wait_until_retry};
use daemon_mqtt_storage::log::messages::{Deliverable, Messages};
use daemon_mqtt_storage::log::rules::order;
use daemon_mqtt_storage::log::rules::order::Opening;
use daemon_mqtt_storage::log::{commands, messages};
use daemon_node::partition::DownloadPause;
use daemon_node::shard::Shard;
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use kafka_lite::catalog::Topic;
use mqtt::live::Verdict;
use mqtt::routing::{Pending, Progress};
use mqtt_mapping::history::History;
use mqtt_mapping::partition::PartitionName;
use mqtt_mapping::record::StoredMessage;
use mqtt_wire::filter::matches;
use mqtt_wire::message::Qos;
use storage_policy::losses::{Cause, Certainty};

use super::{Group, kept};
use crate::routing::live::cut::{Cut, Offsets};
use crate::routing::live::joining;
use crate::routing::router::membership::{self, Found, Request};
use crate::routing::router::{Registration, Subscriber, lagging, misses, read_pending};

/// A partition that is read for a group.
pub(super) struct Source {
    place: PartitionRef,
    /// Messages before it were published while no member was there: only QoS 1 is given.
    live_from: Cell<i64>,
    /// Its task waits here for a member that asks.
    pub(super) room: Notify,
    /// That task runs.
    is_reading: Cell<bool>,
    /// It has reached a message that no member can take now.
    pub(super) needs_member: Cell<bool>,
}

/// Reads the partitions that may hold messages of the group: from its cursors where it has some,
/// from its beginning what was made while the group was there, else from the end. False if in a
/// cluster one of them has no leader.
pub(super) async fn open(shard: &Rc<Shard>, group: &Rc<Group>, was_idle: bool) -> bool {
    let is_new = group.registration.get().is_none() && !group.is_stored.get();
    let Some(registration) = group.register(shard) else {
        return true;
    };
    let filters = [Arc::clone(&group.filter)];
    let cut = is_new.then(|| Cut::make(shard, Rc::<Group>::clone(group), &filters, true, false));
    let Some(openings) = Box::pin(registration.openings(shard, group.request())).await else {
        return false;
    };
    let mut ends = Offsets::new();
    for Opening { place, start, .. } in openings {
        let name = name_of(place);
        if let Some(start) = start {
            let _next: i64 = group.rules.borrow_mut().handle_opened(name, start);
        }
        let Ok(end) = high_watermark(shard, place).await else {
            if shard.is_clustered() {
                return false;
            }
            continue;
        };
        ends.insert(name, end);
    }
    if let Some(cut) = cut {
        ends = Box::pin(cut.find_starts(ends, &[], |_| false)).await;
    }
    for (name, end) in ends {
        let known = group.sources.borrow().get(&name).cloned();
        match (known, membership::locate(shard, name)) {
            (Some(source), _) if was_idle => source.live_from.set(end),
            (None, Some(place)) => add_source(shard, group, place, (end, end)),
            (Some(_), _) | (None, None) => {}
        }
    }
    group.made_behind.set(u64::MAX);
    group.gate.wake();
    if group.has_connections() {
        joining::resume(shard, Rc::<Group>::clone(group));
    }
    true
}

/// Reads a topic that was made.
pub(super) fn open_new(shard: &Rc<Shard>, group: &Rc<Group>, topic: &Arc<Topic>) {
    let places = messages::places(shard, topic, [&*group.filter].into_iter());
    let gained = places.into_iter().map(|(place, _)| (place, 0)).collect();
    add_gained(
        shard,
        group,
        gained,
        topic.partitions_made_at.saturating_sub(1),
    );
}

/// Reads a topic that new rules fill for the group.
pub(super) fn open_gained(shard: &Rc<Shard>, group: &Rc<Group>, change: (&History, &Topic)) {
    let gained = order::gained(shard, change, (&[&*group.filter], group.made_behind.get()));
    add_gained(shard, group, gained, change.0.version());
}

/// Reads the partitions that a group has gained after the catalog's version `since`, each from its
/// offset. If it then reaches many, the scan finds those that hold its messages instead.
fn add_gained(shard: &Rc<Shard>, group: &Rc<Group>, gained: Vec<(PartitionRef, i64)>, since: u64) {
    let registration = (!gained.is_empty()).then(|| group.register(shard));
    let Some(registration) = registration.flatten().filter(|it| !it.is_member()) else {
        return;
    };
    let count = group.sources.borrow().len() + gained.len();
    if !membership::is_wide(shard, count) {
        for (place, start) in gained {
            add_source(shard, group, place, (start, start));
        }
        return;
    }
    let (shard, group) = (Rc::clone(shard), Rc::clone(group));
    let request = move |group: &Group| Request {
        since: since.min(group.made_behind.get()),
        ..group.request()
    };
    let mut joined = registration.join(&shard, request(&group));
    task::spawn(async move {
        while let Some(registration) = group.register(&shard) {
            if joined.await.is_some() {
                return registration.handle_joined();
            }
            task::sleep(MQTT_UNREADABLE_PAUSE).await;
            joined = registration.join(&shard, request(&group));
        }
    });
}

fn add_source(
    shard: &Rc<Shard>,
    group: &Rc<Group>,
    place: PartitionRef,
    (first, live_from): (i64, i64),
) {
    let name = name_of(place);
    let mut sources = group.sources.borrow_mut();
    if group.ended.get() || sources.contains_key(&name) {
        return;
    }
    let next = group.rules.borrow_mut().handle_opened(name, first);
    let source = Rc::new(Source {
        place,
        live_from: Cell::new(live_from),
        room: Notify::default(),
        is_reading: Cell::new(false),
        needs_member: Cell::new(false),
    });
    sources.insert(name, source);
    drop(sources);
    if let Some(registration) = group.register(shard) {
        registration.attach(shard, place, Progress::at(next));
    }
    group.gate.forget_passed();
}

impl Subscriber for Group {
    fn handle_matched(
        self: Rc<Self>,
        shard: &Rc<Shard>,
        name: PartitionName,
        read: Option<&Messages>,
    ) -> usize {
        let source = self.sources.borrow().get(&name).cloned();
        let idle = source.as_ref().filter(|source| !source.is_reading.get());
        let count = idle
            .zip(read.filter(|read| !read.is_desired))
            .and_then(|(source, read)| give_at_once(shard, &self, source, read));
        let is_done = count.is_some()
            && self
                .registration
                .get()
                .is_some_and(|one| one.pending(name).is_none());
        if let Some(source) = source.filter(|source| !is_done && !source.is_reading.replace(true)) {
            let shard = Rc::clone(shard);
            task::spawn_unboxed(async move {
                run_source(&shard, &self, &source).await;
                source.is_reading.set(false);
                let registration = self.registration.get();
                if registration.is_none_or(|one| one.cursor(name).is_none()) {
                    self.handle_deleted(name);
                }
            });
        }
        count.unwrap_or(0)
    }

    fn handle_found(self: Rc<Self>, shard: &Rc<Shard>, found: Found) {
        let live_from = found.live_from.unwrap_or(found.offset);
        add_source(shard, &self, found.place, (found.offset, live_from));
    }

    fn persistent_name(&self) -> Option<Arc<str>> {
        self.is_kept.get().then(|| Arc::clone(&self.name))
    }

    fn connected_name(&self) -> Option<Arc<str>> {
        self.has_connections().then(|| Arc::clone(&self.name))
    }

    fn returned(&self, name: PartitionName) -> Vec<i64> {
        self.rules.borrow().returned_offsets(name).collect()
    }

    fn handle_deleted(&self, name: PartitionName) {
        // A task that waits for a member is woken through this list.
        let mut sources = self.sources.borrow_mut();
        sources.retain(|other, source| *other != name || source.is_reading.get());
    }

    fn handle_checkpoint(self: Rc<Self>, shard: &Rc<Shard>) {
        kept::schedule_save(shard, &self);
    }
}

/// Gives the pending messages of a read to the members that wait, without a task. Returns how many
/// it has examined, or `None` if the cursor has not moved.
fn give_at_once(
    shard: &Rc<Shard>,
    group: &Rc<Group>,
    source: &Source,
    read: &Messages,
) -> Option<usize> {
    let (name, registration) = (name_of(source.place), group.registration.get()?);
    let pending = registration
        .pending(name)
        .filter(|one| read.holds(one.offsets.start))?;
    let offsets = admit(shard, (group, registration), (name, pending))
        .ok()?
        .offsets;
    let (mut end, mut count) = (offsets.end.min(read.end), 0);
    for (offset, message) in read.range(offsets.start..end) {
        let is_handled = !matches(&group.filter, &message.stored.message.topic)
            || offer(shard, group, source, (*offset, message));
        if !is_handled {
            end = *offset;
            break;
        }
        count += 1;
    }
    if end <= offsets.start {
        return None;
    }
    consume(shard, (group, registration), name, end);
    Some(count)
}

/// The part of the pending records that may be given now, or the partition that has to go first.
fn admit(
    shard: &Shard,
    (group, registration): (&Group, &Registration),
    pending: (PartitionName, Pending),
) -> Result<Pending, PartitionName> {
    // Until the group is open, any partition may still be added.
    let may_open = group.made_behind.get() < u64::MAX || registration.may_find_older(shard);
    let unopened = may_open.then_some(0);
    group.gate.admit(shard, pending, |other| {
        registration.cursor(other).or(unopened)
    })
}

fn consume(
    shard: &Rc<Shard>,
    (group, registration): (&Rc<Group>, &Registration),
    name: PartitionName,
    end: i64,
) {
    registration.consume(shard, name, end);
    group.live.handle_consumed(registration, name);
    group.gate.handle_moved(name);
    kept::schedule_save(shard, group);
}

/// Gives a record to a member or skips it. False if it has to wait.
fn offer(
    shard: &Rc<Shard>,
    group: &Rc<Group>,
    source: &Source,
    (offset, message): (i64, &Arc<Deliverable>),
) -> bool {
    let id = match group.verdict(shard, (name_of(source.place), offset), &message.stored) {
        Verdict::Wait => return false,
        Verdict::Skip(_) => return true,
        Verdict::Send(id) => id,
    };
    let is_taken = group.can_give(false) && give_record(shard, group, source, (offset, message));
    if is_taken {
        group.live.handle_sent(id);
        group.live.changed.notify();
    }
    is_taken
}

/// Gives a message to a member, or skips it if it is outdated. False if nobody took it.
fn give_record(
    shard: &Rc<Shard>,
    group: &Rc<Group>,
    source: &Source,
    (offset, message): (i64, &Arc<Deliverable>),
) -> bool {
    let stored = &message.stored;
    let was_missed = stored.message.qos == Qos::AtMostOnce && offset < source.live_from.get();
    if !was_missed && commands::awaits_time(shard, (name_of(source.place), offset), stored) {
        return false;
    }
    was_missed
        || commands::admit(shard, (name_of(source.place), offset), stored).is_err()
        || group.give(shard, name_of(source.place), (offset, message))
}

/// Gives away the pending messages of one partition.
async fn run_source(shard: &Rc<Shard>, group: &Rc<Group>, source: &Rc<Source>) {
    let name = name_of(source.place);
    let Some(registration) = group.registration.get() else {
        return;
    };
    lagging::watch(shard, registration.id);
    let mut pause = DownloadPause::default();
    while registration.pending(name).is_some()
        && wait_for_demand(group, source).await
        && let Some(pending) = registration.pending(name)
    {
        let pending = match admit(shard, (group, registration), (name, pending)) {
            Ok(pending) => pending,
            Err(first) => {
                group.gate.wait(shard, first, pause.next_pause()).await;
                continue;
            }
        };
        let is_wanted = |_, stored: &StoredMessage| matches(&group.filter, &stored.message.topic);
        let read = read_pending(shard, source.place, (registration, &pending), is_wanted);
        let Ok(read) = read.await else {
            match group.wait_until_retry(shard, source.place).await {
                true => continue,
                false => return,
            }
        };
        let Some(read) = read else {
            pause.wait().await;
            continue;
        };
        pause = DownloadPause::default();
        for (offset, stored) in &read.messages {
            if !give_one(shard, group, source, (*offset, stored)).await {
                return;
            }
        }
        consume(shard, (group, registration), name, read.end);
    }
}

/// Gives one message to a member; false when the group has ended.
async fn give_one(
    shard: &Rc<Shard>,
    group: &Rc<Group>,
    source: &Source,
    message: (i64, &Arc<Deliverable>),
) -> bool {
    let name = name_of(source.place);
    let verdict = || group.verdict(shard, (name, message.0), &message.1.stored);
    let waits = || !group.ended.get() && verdict() == Verdict::Wait;
    while !group.ended.get() {
        if offer(shard, group, source, message) {
            return true;
        }
        if has_waited_for_time(shard, group, (name, message.0), &message.1.stored).await {
            continue;
        }
        match verdict() {
            Verdict::Wait => Box::pin(group.live.wait_while(shard, waits)).await,
            Verdict::Skip(_) => return true,
            Verdict::Send(_) => {
                group.rules.borrow_mut().handle_passed(name, message.0);
                source.needs_member.set(true);
                group.live.changed.notify();
                wait_for_question(group, &source.room, false).await;
                source.needs_member.set(false);
            }
        }
    }
    false
}

/// Returns false at once unless this is a command of unknown age.
async fn has_waited_for_time(
    shard: &Shard,
    group: &Group,
    position: (PartitionName, i64),
    stored: &StoredMessage,
) -> bool {
    let must_wait = commands::awaits_time(shard, position, stored);
    if must_wait && let Some(registration) = group.registration.get() {
        Box::pin(registration.wait_for_time(shard, position, stored)).await;
    }
    must_wait
}

/// Waits until a read is of use; false when the group has ended.
async fn wait_for_demand(group: &Group, source: &Source) -> bool {
    let is_due = || group.ended.get() || group.can_give(false) || group.is_settling.get();
    source.room.until(is_due).await;
    !group.ended.get()
}

/// Waits until a member asks, and until what came back is given away, unless that `is_returned`
/// itself; false when the group has ended.
async fn wait_for_question(group: &Group, room: &Notify, is_returned: bool) -> bool {
    loop {
        if group.ended.get() {
            return false;
        }
        if group.can_give(is_returned) {
            return true;
        }
        room.wait().await;
    }
}

/// Has messages that came back given to others.
pub(super) fn give_returned(shard: &Rc<Shard>, group: &Rc<Group>) {
    let is_there = group.rules.borrow().returned().is_some();
    if !is_there || group.is_giving_returned.replace(true) {
        return;
    }
    let (shard, group) = (Rc::clone(shard), Rc::clone(group));
    task::spawn(async move {
        run_returned(&shard, &group).await;
        group.is_giving_returned.set(false);
        group.wake();
    });
}

async fn run_returned(shard: &Rc<Shard>, group: &Rc<Group>) {
    loop {
        let returned = group.rules.borrow().returned();
        let Some((name, offset)) = returned else {
            return;
        };
        if !wait_for_question(group, &group.returned_room, true).await {
            return;
        }
        let place = group.sources.borrow().get(&name).map(|one| one.place);
        let Some(place) = place else {
            group.rules.borrow_mut().handle_gone(name, offset);
            continue;
        };
        let Ok(found) = messages::read_one(shard, place, offset).await else {
            give_returned_later(shard, group, place, offset);
            continue;
        };
        if let Some(message) = &found
            && has_waited_for_time(shard, group, (name, offset), &message.stored).await
        {
            continue;
        }
        if found.is_none() && group.is_kept.get() {
            misses::record_message(
                shard,
                &group.name,
                (name, offset),
                Certainty::Possible,
                Cause::Unknown,
            );
        }
        let found = found.filter(|one| commands::admit(shard, (name, offset), &one.stored).is_ok());
        match found {
            // It stays the next one when nobody asks any more.
            Some(message) => {
                let _given: bool = group.give(shard, name, (offset, &message));
            }
            None => group.rules.borrow_mut().handle_gone(name, offset),
        }
    }
}

/// Puts aside what came back of a partition that cannot be read, until it is tried again.
fn give_returned_later(shard: &Rc<Shard>, group: &Rc<Group>, place: PartitionRef, offset: i64) {
    group.rules.borrow_mut().set_readable(name_of(place), false);
    let (shard, group) = (Rc::clone(shard), Rc::clone(group));
    task::spawn(async move {
        let is_readable = messages::read_downloaded(&shard, place, offset)
            .await
            .is_ok();
        if is_readable || group.wait_until_retry(&shard, place).await {
            group.rules.borrow_mut().set_readable(name_of(place), true);
            give_returned(&shard, &group);
        } else if !group.ended.get() {
            group.rules.borrow_mut().handle_closed(name_of(place));
        }
    });
}

impl Group {
    /// Its entry in the router; `None` once the group has ended.
    fn register(self: &Rc<Self>, shard: &Shard) -> Option<&Registration> {
        let add = || {
            let subscriber: Rc<dyn Subscriber> = Rc::<Self>::clone(self);
            let registration = Registration::new(shard, Some(subscriber));
            registration.subscribe(&self.filter);
            registration
        };
        (!self.ended.get()).then(|| self.registration.get_or_init(add))
    }

    fn request(&self) -> Request {
        let (since, members) = (self.made_behind.get(), self.members.borrow());
        let is_member = self.registration.get().is_some_and(Registration::is_member);
        Request {
            name: membership::group_name(&self.name),
            filters: Vec::from_iter((!is_member).then(|| Arc::clone(&self.filter))),
            cursors: self.rules.borrow().cursors(),
            since,
            is_persistent: self.is_kept.get() || members.values().any(|member| member.is_kept),
            is_resuming: since < u64::MAX,
            ..Request::default()
        }
    }

    pub(super) fn can_give(&self, is_returned: bool) -> bool {
        let rules = self.rules.borrow();
        rules.has_ready() && (is_returned || rules.returned().is_none())
    }

    /// Waits before a partition is read again; false when its topic or the group is gone.
    async fn wait_until_retry(&self, shard: &Rc<Shard>, place: PartitionRef) -> bool {
        task::select! {
            is_there = wait_until_retry(shard, place) => is_there,
            () = self.wait_for_end() => false,
        }
    }

    async fn wait_for_end(&self) {
        self.end.until(|| self.ended.get()).await;
    }
}
