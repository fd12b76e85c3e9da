//! Shared subscriptions, on the shard that owns the group.
//!
//! What it is        the members of each group, one reader per partition for all of them, and who
//!                   gets the next message. A member asks for one message at a time, when its
//!                   window has room: so a slow one gets fewer, and nothing queues up for it.
//! What it is not    the rules: those are `mqtt::share::ShareGroup`'s; nor the connection of a
//!                   member: that is [`crate::client::member`].
//! Invariants        1. a group with a member whose session outlives its connection is kept in
//!                      `__mqtt_sessions` before that member hears of it. 2. every question of a
//!                      member is answered, with nothing when it or the group is gone. 3. what a
//!                      connection had when it ended goes to another member.
//! Source            MQTT 5.0 §4.8.2.
//! Reading order     [`join`], [`take`], [`reading`].

mod kept;
mod live;
mod reading;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use std::sync::Arc;

use daemon_mqtt_storage::base::limits::MQTT_GROUPS_MAX;
use daemon_mqtt_storage::base::{refusals, role};
use daemon_mqtt_storage::log::messages::Deliverable;
use daemon_mqtt_storage::log::rules::order::Gate;
use daemon_mqtt_storage::state::owner::Holder;
use daemon_mqtt_storage::state::sessions;
use kafka_lite::catalog::Topic;
use mqtt::live::{Loans, Ticket};
use mqtt::session::{Cursor, Group as KeptGroup};
use mqtt::share::ShareGroup;
use mqtt_mapping::history::History;
use mqtt_mapping::partition::PartitionName;
use mqtt_wire::filter::split_shared;
use mqtt_wire::reason::ReasonCode;
use storage_policy::losses::Cause;

use crate::routing::RoutingState;
use crate::routing::live::LiveSubscriber;
use crate::routing::router::Registration;

pub(crate) use self::kept::{
    forget, handle_member_removed, open_loaded, receive, settle_loaded, sweep, unload,
};
use daemon_node::shard::{CallAnswer, Shard};
use daemon_runtime::notify::Notify;

use self::reading::Source;

/// The groups of one owner shard, by filter.
#[derive(Default)]
pub(crate) struct Shares {
    groups: RefCell<BTreeMap<Arc<str>, Rc<Group>>>,
    /// Shards that have said which members their sessions are.
    settled_shards: Cell<u16>,
}

/// One group.
struct Group {
    /// `$share/GROUP/FILTER`.
    name: Arc<str>,
    /// FILTER.
    filter: Arc<str>,
    rules: RefCell<ShareGroup<Holder>>,
    /// By client identifier.
    members: RefCell<HashMap<Arc<str>, Member>>,
    questions: RefCell<BTreeMap<Holder, CallAnswer<Option<Given>>>>,
    sources: RefCell<BTreeMap<PartitionName, Rc<Source>>>,
    registration: OnceCell<Registration>,
    gate: Gate,
    live: LiveSubscriber,
    /// It reads without a member: see [`Group::end_live_delivery`].
    is_settling: Cell<bool>,
    /// The lowest [`Joining::live_bytes_max`] so far.
    live_bytes_max: Cell<usize>,
    loans: RefCell<Loans<Arc<Deliverable>, Holder>>,
    /// What was made behind this version of the catalog, while the broker did not know the group,
    /// has no cursor and is read from its beginning; `u64::MAX` when that is done.
    made_behind: Cell<u64>,
    ended: Cell<bool>,
    end: Notify,
    /// Messages that came back are given away by one task.
    is_giving_returned: Cell<bool>,
    returned_room: Notify,
    /// It is to be found in `__mqtt_sessions`, or on its way there.
    is_kept: Cell<bool>,
    /// It was committed there.
    is_stored: Cell<bool>,
    /// Its cursors have moved, and a task will store them.
    is_unsaved: Cell<bool>,
    /// Why the broker has ended a member's session since the last one was connected.
    removal: Cell<Option<Cause>>,
}

/// A client of a group.
struct Member {
    /// Its connection; `None` while it is away.
    holder: Option<Holder>,
    /// Its session outlives the connection.
    is_kept: bool,
}

/// What a group is doing.
#[derive(Clone, Debug)]
pub struct ShareStatus {
    /// GROUP of `$share/GROUP/FILTER`.
    pub group: String,
    /// FILTER of it.
    pub filter: String,
    /// Members that are connected.
    pub connected: usize,
    /// Members that are away and have a session.
    pub away: usize,
    /// Messages that members have and did not acknowledge.
    pub unacknowledged: usize,
    /// Messages that came back from a member and wait for another one.
    pub returned: usize,
}

/// A message for a member.
pub(crate) struct Given {
    pub(crate) name: PartitionName,
    pub(crate) offset: i64,
    /// The batch of a live message.
    pub(crate) ticket: Option<Arc<Ticket>>,
    pub(crate) message: Arc<Deliverable>,
}

/// Who joins which group.
#[derive(Clone)]
pub(crate) struct Joining {
    pub(crate) group: Arc<str>,
    pub(crate) client_id: Arc<str>,
    pub(crate) holder: Holder,
    /// Its session outlives the connection.
    pub(crate) is_kept: bool,
    /// The size of the largest message that it takes live.
    pub(crate) live_bytes_max: usize,
}

impl Shares {
    /// How many groups there are.
    pub(crate) fn count(&self) -> usize {
        self.groups.borrow().len()
    }

    /// What the groups are doing, at most as many as are asked for.
    pub(crate) fn status(&self, count_max: usize) -> Vec<ShareStatus> {
        let groups = self.groups.borrow();
        let shown = groups.values().take(count_max);
        shown.map(|group| group.status()).collect()
    }

    /// The cursors of all groups.
    pub(crate) fn cursors(&self) -> Vec<Cursor> {
        let groups = self.groups.borrow();
        groups
            .values()
            .flat_map(|one| one.rules.borrow().cursors())
            .collect()
    }

    fn group(&self, name: &str) -> Option<Rc<Group>> {
        self.groups.borrow().get(name).cloned()
    }

    fn all(&self) -> Vec<Rc<Group>> {
        self.groups.borrow().values().cloned().collect()
    }

    /// The group of this name, made if there is none; `None` if it cannot be.
    fn enter(&self, name: &Arc<str>, kept: Option<KeptGroup>) -> Option<Rc<Group>> {
        let mut groups = self.groups.borrow_mut();
        if let Some(known) = groups.get(name) {
            return Some(Rc::clone(known));
        }
        let Ok((Some(_), filter)) = split_shared(name) else {
            return None;
        };
        if groups.len() >= MQTT_GROUPS_MAX {
            let detail = format!("{name:?} is refused: a shard holds at most {MQTT_GROUPS_MAX}");
            refusals::SHARED_SUBSCRIPTIONS.reached(detail);
            return None;
        }
        let group = Group::new(Arc::clone(name), filter.into(), kept);
        groups.insert(Arc::clone(name), Rc::clone(&group));
        Some(group)
    }
}

impl Group {
    fn new(name: Arc<str>, filter: Arc<str>, kept: Option<KeptGroup>) -> Rc<Self> {
        let is_kept = kept.is_some();
        let kept = kept.unwrap_or(KeptGroup {
            cursors: Vec::new(),
            catalog_version: u64::MAX,
        });
        Rc::new(Self {
            name,
            filter,
            rules: RefCell::new(
                ShareGroup::<Holder>::new(kept.cursors).with_shards(|one| one.shard),
            ),
            members: RefCell::default(),
            questions: RefCell::default(),
            sources: RefCell::default(),
            registration: OnceCell::new(),
            gate: Gate::default(),
            live: LiveSubscriber::default(),
            live_bytes_max: Cell::new(usize::MAX),
            is_settling: Cell::new(false),
            loans: RefCell::default(),
            made_behind: Cell::new(kept.catalog_version),
            ended: Cell::new(false),
            end: Notify::default(),
            is_giving_returned: Cell::new(false),
            returned_room: Notify::default(),
            is_kept: Cell::new(is_kept),
            is_stored: Cell::new(is_kept),
            is_unsaved: Cell::new(false),
            removal: Cell::new(None),
        })
    }

    fn status(&self) -> ShareStatus {
        let members = self.members.borrow();
        let is_connected = |member: &&Member| member.holder.is_some();
        let connected = members.values().filter(is_connected).count();
        let rules = self.rules.borrow();
        let group = split_shared(&self.name).ok().and_then(|(group, _)| group);
        ShareStatus {
            group: group.unwrap_or_default().to_owned(),
            filter: self.filter.to_string(),
            connected,
            away: members.len() - connected,
            unacknowledged: rules.held_count() + self.loans.borrow().unlocated_count(),
            returned: rules.returned_count(),
        }
    }

    fn has_connections(&self) -> bool {
        let members = self.members.borrow();
        members.values().any(|member| member.holder.is_some())
    }

    /// Somebody asks, or a message came back: whoever has one to give looks again.
    fn wake(&self) {
        self.returned_room.notify();
        self.live.changed.notify();
        for source in self.sources.borrow().values() {
            source.room.notify();
        }
    }

    /// Answers the question of a member with nothing.
    fn turn_away(&self, shard: &Rc<Shard>, holder: Holder) {
        let question = self.questions.borrow_mut().remove(&holder);
        if let Some(question) = question {
            question.send(shard, None);
        }
    }

    /// Gives a message to the member whose turn it is; false when none waits.
    fn give(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        name: PartitionName,
        (offset, message): (i64, &Arc<Deliverable>),
    ) -> bool {
        let Some(member) = self.rules.borrow_mut().give(name, offset) else {
            return false;
        };
        let question = self.questions.borrow_mut().remove(&member);
        match question {
            Some(question) => {
                let message = Arc::clone(message);
                let given = Given {
                    name,
                    offset,
                    ticket: None,
                    message,
                };
                question.send(shard, Some(given));
            }
            None => {
                let mut rules = self.rules.borrow_mut();
                rules.handle_returned(member, name, offset);
                drop(rules);
                reading::give_returned(shard, self);
            }
        }
        true
    }
}

/// Adds a member; when this returns it gets its part of what is published from now on.
///
/// Errors: there are too many groups, or the group cannot be kept.
pub(crate) async fn join(shard: &Rc<Shard>, joining: Joining) -> Result<(), ReasonCode> {
    sessions::wait_until_loaded(shard).await;
    let routing = Rc::clone(RoutingState::of(shard));
    let group = routing.shares.enter(&joining.group, None);
    let group = group.ok_or(ReasonCode::QuotaExceeded)?;
    group.removal.set(None);
    group
        .live_bytes_max
        .update(|bytes| bytes.min(joining.live_bytes_max));
    let was_idle = !group.has_connections();
    if was_idle {
        group.live.connected_at_ms.set(shard.wall_clock_ms());
    }
    let member = Member {
        holder: Some(joining.holder),
        is_kept: joining.is_kept,
    };
    let client_id = Arc::clone(&joining.client_id);
    group.members.borrow_mut().insert(client_id, member);
    if !reading::open(shard, &group, was_idle).await {
        return Err(ReasonCode::ServerUnavailable);
    }
    if joining.is_kept && !group.is_stored.get() && !kept::save(shard, &group).await {
        leave(shard, &joining, true).await;
        return Err(role::failure_reason(shard, ReasonCode::QuotaExceeded));
    }
    Ok(())
}

/// A member asks for its next message; the answer comes when there is one, or when the member or
/// its group is gone.
pub(crate) fn take(
    shard: &Rc<Shard>,
    group: &str,
    (client_id, holder): (&str, Holder),
    answer: CallAnswer<Option<Given>>,
) {
    let group = RoutingState::of(shard).shares.group(group);
    let is_member = |group: &Rc<Group>| {
        let members = group.members.borrow();
        members
            .get(client_id)
            .is_some_and(|one| one.holder == Some(holder))
    };
    let Some(group) = group.filter(is_member) else {
        return answer.send(shard, None);
    };
    let earlier = group.questions.borrow_mut().insert(holder, answer);
    if let Some(earlier) = earlier {
        earlier.send(shard, None);
    }
    let is_first = !group.rules.borrow().has_ready();
    group.rules.borrow_mut().handle_ready(holder);
    if is_first {
        group.wake();
    }
}

/// A member has a message.
pub(crate) fn acknowledge(
    shard: &Rc<Shard>,
    group: &str,
    holder: Holder,
    place: (PartitionName, i64),
) {
    let Some(group) = RoutingState::of(shard).shares.group(group) else {
        return;
    };
    let Ok((name, offset)) = group.end_loan(holder, place) else {
        return;
    };
    let is_news = group
        .rules
        .borrow_mut()
        .handle_acknowledged(holder, name, offset);
    if is_news {
        kept::schedule_save(shard, &group);
    }
}

/// A member cannot take a message: another one gets it.
pub(crate) fn give_back(
    shard: &Rc<Shard>,
    group: &str,
    holder: Holder,
    place: (PartitionName, i64),
) {
    let Some(group) = RoutingState::of(shard).shares.group(group) else {
        return;
    };
    let (name, offset) = match group.end_loan(holder, place) {
        Ok(place) => place,
        Err(message) => return group.live.handle_returned(shard, &[message]),
    };
    group
        .rules
        .borrow_mut()
        .handle_returned(holder, name, offset);
    reading::give_returned(shard, &group);
}

/// A member has no memory for a large live message. From the log, it gets the payload as a stream.
pub(crate) fn fall_back(shard: &Rc<Shard>, group: &str) {
    if let Some(group) = RoutingState::of(shard).shares.group(group) {
        group.live.fall_back(shard);
    }
}

/// A member unsubscribes, or its connection has ended (`is_lost`): then others get what it had. Who
/// is away and has a session stays a member.
/// Returns whether the group has ended.
pub(crate) async fn leave(shard: &Rc<Shard>, leaving: &Joining, is_lost: bool) -> bool {
    let Some(group) = RoutingState::of(shard).shares.group(&leaving.group) else {
        return true;
    };
    group.turn_away(shard, leaving.holder);
    if is_lost {
        group.rules.borrow_mut().handle_lost(leaving.holder);
        let lost = group.loans.borrow_mut().handle_lost(leaving.holder);
        group.live.handle_returned(shard, &lost);
    } else {
        group.rules.borrow_mut().handle_left(leaving.holder);
    }
    {
        let mut members = group.members.borrow_mut();
        let stays = is_lost && leaving.is_kept;
        match members.get_mut(&leaving.client_id) {
            Some(member) if member.holder == Some(leaving.holder) && stays => {
                member.holder = None;
            }
            Some(member) if member.holder == Some(leaving.holder) => {
                members.remove(&leaving.client_id);
            }
            // It left before, or another connection has its place.
            Some(_) | None => {}
        }
    }
    if !group.has_connections() {
        group.end_live_delivery(shard).await;
    }
    reading::give_returned(shard, &group);
    kept::settle(shard, &group).await;
    group.ended.get()
}

/// The filter of a group, without `$share/GROUP/`, if the group exists.
pub(crate) fn filter_of(shard: &Shard, name: &str) -> Option<Arc<str>> {
    let group = RoutingState::of(shard).shares.group(name)?;
    Some(Arc::clone(&group.filter))
}

/// A topic was made: groups whose messages it may hold read it from its beginning.
pub(crate) fn handle_topic_created(shard: &Rc<Shard>, topic: &Arc<Topic>) {
    for group in RoutingState::of(shard).shares.all() {
        reading::open_new(shard, &group, topic);
    }
}

/// Groups read the topics that new rules fill for them, from the change on.
pub(crate) fn handle_rules_changed(shard: &Rc<Shard>, previous: &History, topics: &[Arc<Topic>]) {
    for group in RoutingState::of(shard).shares.all() {
        for topic in topics {
            reading::open_gained(shard, &group, (previous, topic));
        }
    }
}
