//! Groups that are kept in `__mqtt_sessions`: those with a member whose session is.
//!
//! What it is        saving and forgetting; after a start, the members that sessions name.
//! Invariants        1. a group without members ends, and what is kept of it is deleted. 2. after a
//!                      start no group is deleted before every shard said which members its
//!                      sessions are.

use std::rc::Rc;
use std::sync::Arc;

use daemon_mqtt_storage::base::limits::MQTT_CURSOR_SAVE_INTERVAL;
use daemon_mqtt_storage::base::{role, stall};
use daemon_mqtt_storage::log::rules;
use daemon_mqtt_storage::state::owner::owner_of;
use daemon_mqtt_storage::state::sessions;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use mqtt::session::{Group as KeptGroup, SessionKey};
use storage_journal::flush::Urgency;
use storage_policy::losses::Cause;
use tracing::warn;

use super::{Group, Member, reading};
use crate::routing::RoutingState;
use crate::routing::router::{Registration, misses};

/// Takes a group that was kept.
pub(crate) fn receive(shard: &Rc<Shard>, name: &str, value: Option<&[u8]>) {
    let shares = &RoutingState::of(shard).shares;
    shares.groups.borrow_mut().remove(name);
    let Some(value) = value else { return };
    let kept = match KeptGroup::decode(value) {
        Ok(kept) => kept,
        Err(error) => {
            return warn!(group = name, %error, "skipping an unreadable shared subscription");
        }
    };
    if shares.enter(&name.into(), Some(kept)).is_none() {
        warn!(
            group = name,
            "skipping a stored shared subscription: too many"
        );
    }
}

/// Tells the owners of groups which members the sessions of this shard are.
pub(crate) fn settle_loaded(shard: &Rc<Shard>, members: &[(Arc<str>, Arc<str>)]) {
    for (name, client_id) in members {
        let (name, client_id) = (Arc::clone(name), Arc::clone(client_id));
        shard.send(owner_of(shard, &name), move |there| {
            let Some(group) = RoutingState::of(there).shares.group(&name) else {
                return;
            };
            let mut members = group.members.borrow_mut();
            members.entry(client_id).or_insert(Member {
                holder: None,
                is_kept: true,
            });
        });
    }
    for owner in 0..shard.shard_count() {
        shard.send(owner, |there| {
            let shares = &RoutingState::of(there).shares;
            shares.settled_shards.set(shares.settled_shards.get() + 1);
        });
    }
}

/// Ends all groups of this shard, and leaves what is stored of them.
pub(crate) fn unload(shard: &Rc<Shard>) {
    let shares = &RoutingState::of(shard).shares;
    shares.settled_shards.set(0);
    for group in shares.all() {
        group.is_kept.set(false);
        end(shard, &group);
    }
}

/// Matches the backlogs of stored groups, so that a deletion is listed even if no member returns.
pub(crate) async fn open_loaded(shard: &Rc<Shard>) {
    for group in RoutingState::of(shard).shares.all() {
        let is_serving = role::is_here(shard)
            && !rules::is_changing(shard)
            && (shard.is_clustered() || shard.settings().serves_mqtt());
        let is_due = is_serving && group.made_behind.get() < u64::MAX && !group.has_connections();
        if is_due && !reading::open(shard, &group, false).await {
            // A partition has no leader. The next sweep tries again.
            return;
        }
    }
}

/// The broker is about to end a member's session. If the group ends too, its backlog is lost.
pub(crate) fn handle_member_removed(shard: &Rc<Shard>, name: String, cause: Cause) {
    shard.send(owner_of(shard, &name), move |there| {
        let group = RoutingState::of(there).shares.group(&name);
        if let Some(group) = group.filter(|one| !one.has_connections()) {
            group.removal.set(Some(cause));
        }
    });
}

/// Deletes groups that lost their last member in a crash.
pub(crate) async fn sweep(shard: &Rc<Shard>) {
    let routing = Rc::clone(RoutingState::of(shard));
    if routing.shares.settled_shards.get() < shard.shard_count() {
        return;
    }
    for group in routing.shares.all() {
        let is_empty = group.members.borrow().is_empty();
        if is_empty {
            settle(shard, &group).await;
        }
    }
}

/// The session of a client is over: it is no member any more.
pub(crate) async fn forget(shard: &Rc<Shard>, name: &Arc<str>, client_id: &Arc<str>) {
    let (name, client_id) = (Arc::clone(name), Arc::clone(client_id));
    let owner = owner_of(shard, &name);
    let forgotten = shard.call_with(owner, move |there, answer| {
        let there = Rc::clone(there);
        task::spawn(async move {
            forget_here(&there, &name, &client_id).await;
            answer.send(&there, ());
        });
    });
    forgotten.await;
}

async fn forget_here(shard: &Rc<Shard>, name: &str, client_id: &Arc<str>) {
    let Some(group) = RoutingState::of(shard).shares.group(name) else {
        return;
    };
    {
        let mut members = group.members.borrow_mut();
        // Who is connected says itself when it leaves.
        let is_away = |member: &Member| member.holder.is_none();
        if members.get(client_id).is_some_and(is_away) {
            members.remove(client_id);
        }
    }
    settle(shard, &group).await;
}

/// Ends a group without members, and keeps or forgets one whose members have changed.
pub(super) async fn settle(shard: &Rc<Shard>, group: &Rc<Group>) {
    let (is_empty, is_wanted) = {
        let members = group.members.borrow();
        let is_wanted = members.values().any(|member| member.is_kept);
        (members.is_empty(), is_wanted)
    };
    if is_empty {
        if let Some(cause) = group.removal.take() {
            let id = group.registration.get().map(|one| one.id);
            let cursors = group.rules.borrow().cursors();
            misses::record_backlog(
                shard,
                (&group.name, id),
                (&[&*group.filter], group.made_behind.get()),
                &cursors,
                cause,
            );
        }
        end(shard, group);
    }
    if !is_wanted && group.is_kept.replace(false) {
        group.is_stored.set(false);
        let key = SessionKey::Group(group.name.to_string());
        // If that fails the group is deleted after the next start.
        stall::defer(shard, 0, sessions::write(shard, &[(key, None)])).await;
    } else if is_wanted && !group.has_connections() {
        let _cursors_of_before: bool = save(shard, group).await;
    }
}

fn end(shard: &Rc<Shard>, group: &Rc<Group>) {
    let mut groups = RoutingState::of(shard).shares.groups.borrow_mut();
    if groups
        .get(&group.name)
        .is_some_and(|known| Rc::ptr_eq(known, group))
    {
        groups.remove(&group.name);
    }
    drop(groups);
    group.ended.set(true);
    group.live.end();
    if let Some(registration) = group.registration.get() {
        registration.end();
    }
    group.end.notify();
    group.wake();
    let questions = std::mem::take(&mut *group.questions.borrow_mut());
    for (_, question) in questions {
        question.send(shard, None);
    }
}

/// Keeps the cursors of a group; false when they could not be stored.
pub(super) async fn save(shard: &Rc<Shard>, group: &Rc<Group>) -> bool {
    save_with(shard, group, Urgency::Prompt).await
}

async fn save_with(shard: &Rc<Shard>, group: &Rc<Group>, urgency: Urgency) -> bool {
    if group.ended.get() {
        return true;
    }
    {
        // A topic that was deleted has no cursor.
        let catalog = shard.catalog();
        let mut rules = group.rules.borrow_mut();
        let names: Vec<_> = rules.names().collect();
        for name in names {
            if catalog.topic_by_id(&name.topic_id).is_none() {
                rules.handle_closed(name);
            } else if let Some(next) = group.registration.get().and_then(|one| one.cursor(name)) {
                rules.handle_passed(name, next);
            }
        }
    }
    group.is_kept.set(true);
    let registration = group.registration.get();
    let version_max = registration.map_or(u64::MAX, Registration::catalog_version_max);
    let kept = KeptGroup {
        cursors: group.rules.borrow().cursors(),
        catalog_version: shard
            .catalog()
            .version()
            .min(group.made_behind.get())
            .min(version_max),
    };
    let key = SessionKey::Group(group.name.to_string());
    let value = kept.encode();
    let bytes = value.len();
    let written = sessions::write_with(shard, &[(key, Some(value))], urgency);
    let Some(written) = stall::defer(shard, bytes, written).await else {
        schedule_save(shard, group);
        return true;
    };
    if written.is_ok() && group.is_kept.get() {
        group.is_stored.set(true);
    }
    written.is_ok()
}

/// Stores the cursors of a group a second after they have moved.
pub(super) fn schedule_save(shard: &Rc<Shard>, group: &Rc<Group>) {
    if !group.is_kept.get() || group.is_unsaved.replace(true) {
        return;
    }
    let (shard, group) = (Rc::clone(shard), Rc::clone(group));
    task::spawn(async move {
        task::sleep(MQTT_CURSOR_SAVE_INTERVAL).await;
        stall::wait_for_end(&shard).await;
        group.is_unsaved.set(false);
        if group.is_kept.get() && !save_with(&shard, &group, Urgency::POSITION).await {
            schedule_save(&shard, &group);
        }
    });
}
