//! Sends a subscriber the desired values that it has missed while their rule was another or none.
//!
//! They take the path of withheld values, and include the cleared ones.
//!
//! Invariant: until they are acknowledged, the stored session has a version of the catalog from
//! before the change. So it finds them again when it resumes, on whichever node.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use daemon_mqtt_storage::log::rules;
use daemon_mqtt_storage::state::desired;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use kafka_lite::catalog::Topic;
use mqtt::retained::{Backlog, DesiredValue};
use mqtt::session::Session;
use mqtt_mapping::partition::PartitionName;

use crate::client::connection::MqttConnection;
use crate::client::deliver::{Deliveries, schedule_save};
use crate::client::owed::Values;
use crate::client::{ClientState, subscribe};
use crate::routing::live::cut::Offsets;

/// One subscriber's state.
pub(crate) struct MissedValues {
    /// It has had the values of the rules at this version of the catalog.
    version: Cell<u64>,
    is_resuming: Cell<bool>,
    resend: RefCell<Option<Rc<Resend>>>,
}

/// The values of the latest change, until they are acknowledged.
struct Resend {
    /// The subscriber lacks the values below these offsets.
    ends: Offsets,
    /// Its filters have been added to the backlog.
    is_queued: Cell<bool>,
}

impl MissedValues {
    pub(crate) fn new(shard: &Shard, session: &Session) -> Self {
        let is_resuming = !session.subscriptions.is_empty();
        Self {
            version: Cell::new(match is_resuming {
                true => session.catalog_version,
                false => shard.catalog().version(),
            }),
            is_resuming: Cell::new(is_resuming),
            resend: RefCell::default(),
        }
    }

    /// The highest version of the catalog that the stored session may have. A client may disconnect
    /// with its last acknowledgement, before the task has seen that.
    pub(crate) fn catalog_version_max(&self, backlog: &Backlog) -> u64 {
        let is_open = |resend: &Rc<Resend>| !resend.is_queued.get() || !backlog.is_empty();
        match self.is_resuming.get() || self.resend.borrow().as_ref().is_some_and(is_open) {
            true => self.version.get(),
            false => u64::MAX,
        }
    }

    pub(super) fn includes(&self, value: DesiredValue) -> bool {
        let resend = self.resend.borrow();
        let end = resend
            .as_ref()
            .and_then(|resend| resend.ends.get(&value.partition));
        end.is_some_and(|end| value.offset < *end)
    }
}

/// Other rules are in force.
pub(crate) fn handle_rules_changed(shard: &Rc<Shard>) {
    let topics = desired::topics(shard);
    for connection in ClientState::of(shard).connections() {
        if let Some(deliveries) = connection.deliveries_if_any()
            && !deliveries.missed_values.is_resuming.get()
        {
            compare_rules(shard, &connection, &deliveries, &topics);
        }
    }
}

/// A session has its subscriptions again.
pub(super) fn handle_resumed(shard: &Rc<Shard>, connection: &Rc<MqttConnection>) {
    let deliveries = connection.deliveries(shard);
    let missed = &deliveries.missed_values;
    missed.is_resuming.set(false);
    if rules::history(shard).version() > missed.version.get() {
        compare_rules(shard, connection, &deliveries, &desired::topics(shard));
    }
}

/// Starts a task if the subscriber has missed values of these topics.
fn compare_rules(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
    topics: &[Arc<Topic>],
) {
    let missed = &deliveries.missed_values;
    let version = rules::history(shard).version().max(missed.version.get());
    let (ends, filters) = find_missed(shard, deliveries, topics);
    if filters.is_empty() {
        missed.version.set(version);
        missed.resend.take();
        return;
    }
    let is_queued = Cell::new(false);
    let resend = Rc::new(Resend { ends, is_queued });
    missed.resend.replace(Some(Rc::clone(&resend)));
    let shard = Rc::clone(shard);
    let connection = Rc::clone(connection);
    let deliveries = Rc::clone(deliveries);
    task::spawn(async move {
        send(&shard, &connection, &deliveries, &resend, &filters).await;
        let missed = &deliveries.missed_values;
        // A later change has its own task.
        let is_own = |latest: &mut Rc<Resend>| Rc::ptr_eq(latest, &resend);
        if !deliveries.has_ended() && missed.resend.borrow_mut().take_if(is_own).is_some() {
            missed.version.set(version);
            schedule_save(&shard, &deliveries);
        }
    });
}

/// The offsets below which the subscriber may lack values, and its filters that these may match.
fn find_missed(
    shard: &Shard,
    deliveries: &Deliveries,
    topics: &[Arc<Topic>],
) -> (Offsets, Vec<Arc<str>>) {
    let history = rules::history(shard);
    let since = deliveries.missed_values.version.get();
    let mut ends = Offsets::new();
    let mut filters = Vec::new();
    for topic in topics {
        let count_before = ends.len();
        let is_new = topic.partitions_made_at > since;
        for partition in (0..).take(topic.partitions.len()) {
            let topic_id = topic.topic_id;
            let name = PartitionName {
                topic_id,
                partition,
            };
            let end = history.missed_desired_end((&topic.name, name), (since, is_new));
            ends.extend((end > 0).then_some((name, end)));
        }
        if ends.len() == count_before {
            continue;
        }
        let outgoing = &history.rules().outgoing;
        for subscription in deliveries.subscriptions.borrow().all() {
            if !subscription.is_shared() && outgoing.may_feed(&topic.name, &subscription.filter) {
                filters.push(Arc::from(subscription.filter.as_str()));
            }
        }
    }
    (ends, filters)
}

/// Returns when the values are acknowledged, or the connection has ended.
async fn send(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Deliveries,
    resend: &Resend,
    filters: &[Arc<str>],
) {
    let owed = &deliveries.owed;
    owed.sent().await;
    if deliveries.has_ended() {
        return;
    }
    let first_topic = Arc::from("");
    for filter in filters
        .iter()
        .filter(|filter| deliveries.subscription(filter).is_some())
    {
        owed.backlog
            .borrow_mut()
            .allocate()
            .defer(filter, &first_topic);
    }
    resend.is_queued.set(true);
    subscribe::send_deferred(shard, connection, Values::Withheld);
    let is_done = || deliveries.has_ended() || owed.backlog.borrow().is_empty();
    owed.room.until(is_done).await;
}
