//! What a group reads: one task per partition, and one for messages that came back.
//!
//! Invariants        1. nothing is read before a member asks. 2. while messages that came back wait
//!                   to be given away, nothing newer is.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use kafka_lite::catalog::Topic;
use mqtt::filter::matches;
use mqtt::message::Qos;
use mqtt::record::StoredMessage;
use mqtt::session::PartitionName;
use node::append::Location;
use node::shard::Shard;
use runtime::notify::Notify;

use super::super::fetch::{start_offset, wait_for_more, wait_until_retry};
use super::super::messages::{self, Deliverable};
use super::super::sessions::name_of;
use super::{Group, kept};

/// A partition that is read for a group.
pub(super) struct Source {
    place: Location,
    /// Messages before it were published while no member was there: only QoS 1 is given.
    live_from: Cell<i64>,
    /// Its task waits here for a member that asks.
    pub(super) room: Notify,
}

/// Reads the partitions that may hold messages of the group: from its cursors where it has some,
/// from its beginning what was made while the group was there, else from the end. False if in a
/// cluster one of them has no leader.
pub(super) async fn open(shard: &Rc<Shard>, group: &Rc<Group>, was_idle: bool) -> bool {
    let topics: Vec<Arc<Topic>> = shard.catalog().topics().cloned().collect();
    for topic in topics {
        let is_made = topic.partitions_made_at > group.made_behind.get();
        for (place, name) in messages::places(shard, &topic, [&*group.filter].into_iter()) {
            if is_made {
                let _next: i64 = group.rules.borrow_mut().handle_opened(name, 0);
            }
            let Ok(end) = start_offset(shard, place).await else {
                if shard.is_clustered() {
                    return false;
                }
                continue;
            };
            let known = group.sources.borrow().get(&name).cloned();
            match known {
                Some(source) if was_idle => source.live_from.set(end),
                Some(_) => {}
                None => add_source(shard, group, place, (end, end)),
            }
        }
    }
    group.made_behind.set(u64::MAX);
    true
}

/// Reads a topic that was made.
pub(super) fn open_new(shard: &Rc<Shard>, group: &Rc<Group>, topic: &Arc<Topic>) {
    for (place, _) in messages::places(shard, topic, [&*group.filter].into_iter()) {
        add_source(shard, group, place, (0, 0));
    }
}

fn add_source(
    shard: &Rc<Shard>,
    group: &Rc<Group>,
    place: Location,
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
    });
    sources.insert(name, Rc::clone(&source));
    drop(sources);
    let (shard, group) = (Rc::clone(shard), Rc::clone(group));
    drop(monoio::spawn(async move {
        run_source(&shard, &group, &source, next).await;
        group.sources.borrow_mut().remove(&name);
    }));
}

/// Gives away the messages of one partition until the group or the partition ends.
async fn run_source(shard: &Rc<Shard>, group: &Rc<Group>, source: &Rc<Source>, first: i64) {
    let name = name_of(source.place);
    let mut next = first;
    loop {
        if !wait_for_more(shard, source.place, next, group.wait_for_end()).await {
            return;
        }
        if !wait_for_question(group, &source.room, false).await {
            return;
        }
        let is_wanted = |_, stored: &StoredMessage| matches(&group.filter, &stored.message.topic);
        let Ok(read) = messages::read(shard, source.place, next, is_wanted).await else {
            match group.wait_until_retry(shard, source.place).await {
                true => continue,
                false => return,
            }
        };
        for (offset, stored) in &read.messages {
            if !give_one(shard, group, source, name, (*offset, stored)).await {
                return;
            }
        }
        next = read.behind;
        group.rules.borrow_mut().handle_passed(name, next);
        kept::save_now_and_then(shard, group);
    }
}

/// Gives one message to a member; false when the group has ended.
async fn give_one(
    shard: &Rc<Shard>,
    group: &Rc<Group>,
    source: &Source,
    name: PartitionName,
    (offset, message): (i64, &Deliverable),
) -> bool {
    let stored = &message.stored;
    while wait_for_question(group, &source.room, false).await {
        let was_missed = stored.message.qos == Qos::AtMostOnce && offset < source.live_from.get();
        if was_missed || stored.expiry_left(shard.expiry_clock_ms()).is_err() {
            return true;
        }
        if group.give(shard, name, (offset, message)) {
            return true;
        }
    }
    false
}

/// Waits until a member asks, and until what came back is given away, unless that `is_returned`
/// itself; false when the group has ended.
async fn wait_for_question(group: &Group, room: &Notify, is_returned: bool) -> bool {
    loop {
        if group.ended.get() {
            return false;
        }
        {
            let rules = group.rules.borrow();
            if rules.has_ready() && (is_returned || rules.returned().is_none()) {
                return true;
            }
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
    drop(monoio::spawn(async move {
        run_returned(&shard, &group).await;
        group.is_giving_returned.set(false);
        group.wake();
    }));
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
            give_returned_later(shard, group, place);
            continue;
        };
        let found = found.filter(|one| one.stored.expiry_left(shard.expiry_clock_ms()).is_ok());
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
fn give_returned_later(shard: &Rc<Shard>, group: &Rc<Group>, place: Location) {
    group.rules.borrow_mut().set_readable(name_of(place), false);
    let (shard, group) = (Rc::clone(shard), Rc::clone(group));
    drop(monoio::spawn(async move {
        if group.wait_until_retry(&shard, place).await {
            group.rules.borrow_mut().set_readable(name_of(place), true);
            give_returned(&shard, &group);
        } else if !group.ended.get() {
            group.rules.borrow_mut().handle_closed(name_of(place));
        }
    }));
}

impl Group {
    /// Waits before a partition is read again; false when its topic or the group is gone.
    async fn wait_until_retry(&self, shard: &Rc<Shard>, place: Location) -> bool {
        monoio::select! {
            is_there = wait_until_retry(shard, place) => is_there,
            () = self.wait_for_end() => false,
        }
    }

    async fn wait_for_end(&self) {
        self.end.until(|| self.ended.get()).await;
    }
}
