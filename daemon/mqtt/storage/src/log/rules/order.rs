//! Which partitions a subscriber reads across changes of rules, and when each has its turn.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use daemon_node::shard::Shard;
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use kafka_lite::catalog::Topic;
use mqtt::routing::Pending;
use mqtt_mapping::history::{History, Order};
use mqtt_mapping::partition::PartitionName;
use tracing::warn;

use super::commit::commit;
use super::{history, state};
use crate::base::limits::MQTT_UNREADABLE_PAUSE;
use crate::base::partitions::{PartitionRef, locate, name_of};
use crate::log::fetch::start_offset;

/// A partition that a subscriber is to read.
pub struct Opening {
    /// The partition.
    pub place: PartitionRef,
    /// `None` is its end.
    pub start: Option<i64>,
    /// It matters only for the messages of earlier rules.
    pub is_retired: bool,
}

/// The partitions of a topic for a subscriber that had all the cursors it needed at the catalog's
/// version `since`. For new subscriptions that is `u64::MAX`.
pub fn openings(
    shard: &Shard,
    topic: &Topic,
    (filters, since): (&[&str], u64),
    cursor: impl Fn(PartitionName) -> Option<i64>,
) -> Vec<Opening> {
    let history = history(shard);
    let is_retired = !is_fed(&history, topic, filters);
    if topic.is_internal() || (is_retired && !history.has_spans(&topic.topic_id)) {
        return Vec::new();
    }
    let is_new = topic.partitions_made_at > since;
    let has_changed = is_new || history.version() >= since.max(1);
    let opening = |place| {
        let name = name_of(place);
        let first = || history.start((&topic.name, name), filters, (since, is_new));
        let start = cursor(name).or_else(|| has_changed.then(first)?);
        let has_backlog = |start| history.has_backlog((&topic.name, name), filters, start);
        (!is_retired || start.is_some_and(has_backlog)).then_some(Opening {
            place,
            start,
            is_retired,
        })
    };
    places(shard, topic).filter_map(opening).collect()
}

/// The partitions of a topic that a subscriber has gained since `previous`, each with its start.
/// `since` is as for [`openings`].
pub fn gained(
    shard: &Shard,
    (previous, topic): (&History, &Topic),
    (filters, since): (&[&str], u64),
) -> Vec<(PartitionRef, i64)> {
    if topic.is_internal() || is_fed(previous, topic, filters) {
        return Vec::new();
    }
    let history = history(shard);
    let since = (
        since.min(previous.version()),
        topic.partitions_made_at > since,
    );
    let start = |place| history.start((&topic.name, name_of(place)), filters, since);
    let started = places(shard, topic).filter_map(|place| Some((place, start(place)?)));
    started.collect()
}

/// Whether new records of a topic may match one of the filters.
fn is_fed(history: &History, topic: &Topic, filters: &[&str]) -> bool {
    filters
        .iter()
        .any(|one| history.rules().may_deliver(&topic.name, one))
}

fn places(shard: &Shard, topic: &Topic) -> impl Iterator<Item = PartitionRef> {
    let indexes = (0..).take(topic.partitions.len());
    indexes.filter_map(move |index| locate(shard, topic, index))
}

/// Keeps one subscriber's partitions from overtaking older messages of the same MQTT topics.
#[derive(Default)]
pub struct Gate {
    order: Cell<Order>,
    /// Only a change of rules makes a partition wait.
    waits: OnceCell<Box<Waits>>,
}

#[derive(Default)]
struct Waits {
    /// The partitions that others wait for.
    awaited: RefCell<BTreeSet<PartitionName>>,
    moved: Notify,
}

impl Gate {
    /// The subscriber reads a further partition.
    pub fn forget_passed(&self) {
        self.order.take();
    }

    /// The cursor of a partition has moved.
    pub fn handle_moved(&self, name: PartitionName) {
        if let Some(waits) = self.waits.get()
            && waits.awaited.borrow_mut().remove(&name)
        {
            waits.moved.notify();
        }
    }

    /// Partitions that were waited for may not be read after all.
    pub fn wake(&self) {
        if let Some(waits) = self.waits.get() {
            waits.moved.notify();
        }
    }

    /// The part of `pending` that may be sent now, or the partition that comes first.
    ///
    /// # Errors
    /// Another partition comes first.
    pub fn admit(
        &self,
        shard: &Shard,
        (name, mut pending): (PartitionName, Pending),
        cursor: impl Fn(PartitionName) -> Option<i64>,
    ) -> Result<Pending, PartitionName> {
        let (history, mut order) = (history(shard), self.order.get());
        let is_current = order.is_current(&history, &cursor);
        self.order.set(order);
        if !is_current && let Some(topic) = shard.catalog().topic_by_id(&name.topic_id) {
            let position = (&*topic.name, name, pending.offsets.start);
            let end = order.sendable_end(&history, position, cursor)?;
            pending.offsets.end = pending.offsets.end.min(end);
        }
        Ok(pending)
    }

    /// Waits for the partition `first`, but at most for `pause`: a cursor also passes records that
    /// match nothing, and nobody is notified of that.
    pub async fn wait(&self, shard: &Rc<Shard>, first: PartitionName, pause: Duration) {
        let waits = self.waits.get_or_init(Box::default);
        waits.awaited.borrow_mut().insert(first);
        let moved = waits.moved.after(waits.moved.seen());
        if task::timeout(pause, moved).await.is_err() {
            check_cut(shard, first);
        }
    }
}

/// Lowers the cuts of a partition that has lost its end, because no cursor could reach them.
pub fn check_cut(shard: &Rc<Shard>, name: PartitionName) {
    if !state(shard).checked.borrow_mut().insert(name) {
        return;
    }
    let shard = Rc::clone(shard);
    task::spawn(async move {
        let (old, catalog) = (history(&shard), shard.catalog());
        if let Some(topic) = catalog.topic_by_id(&name.topic_id)
            && let Some(place) = locate(&shard, topic, name.partition)
            && let Ok(end) = start_offset(&shard, place).await
            && end < old.last_cut(name)
        {
            let lowered = commit(&shard, &old, move |history, _| {
                history.handle_truncated(name, end);
                true
            });
            if let Err(reason) = lowered.await {
                warn!(
                    topic = &*topic.name,
                    reason, "failed to update the history of MQTT rules"
                );
            }
        }
        drop((old, catalog));
        task::sleep(MQTT_UNREADABLE_PAUSE).await;
        state(&shard).checked.borrow_mut().remove(&name);
    });
}
