//! The offset at which the search for an intent's message would start.
//!
//! Any offset that has been committed will do. So the publishes of a shard share one read of a
//! partition's end, and while they keep coming, their own commits replace that read.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use daemon_node::shard::Shard;
use daemon_runtime::notify::Notify;
use mqtt_mapping::partition::PartitionName;
use storage_segments::disk::Clock;

use crate::base::limits::MQTT_INTENT_OFFSET_AGE_MAX;
use crate::base::partitions::{PartitionRef, name_of};
use crate::log::LogState;
use crate::log::fetch::end_offset;

#[derive(Default)]
pub(crate) struct RecentOffsets(RefCell<BTreeMap<PartitionName, Rc<Recent>>>);

#[derive(Default)]
struct Recent {
    /// With the time at which it became known.
    offset: Cell<Option<(i64, Duration)>>,
    is_reading: Cell<bool>,
    read: Notify,
}

/// Ends a read, even if its task is dropped.
struct Reading<'a>(&'a Recent);

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        self.0.is_reading.set(false);
        self.0.read.notify();
    }
}

impl Recent {
    fn is_fresh(&self, now: Duration) -> bool {
        self.offset
            .get()
            .is_some_and(|(_, since)| now < since + MQTT_INTENT_OFFSET_AGE_MAX)
    }
}

impl RecentOffsets {
    fn of(&self, shard: &Shard, name: PartitionName) -> Rc<Recent> {
        let mut all = self.0.borrow_mut();
        if all.len().is_power_of_two() && !all.contains_key(&name) {
            let catalog = shard.catalog();
            all.retain(|other, _| catalog.topic_by_id(&other.topic_id).is_some());
        }
        Rc::clone(all.entry(name).or_default())
    }
}

/// An offset at or below that of any later append; `None` if the partition cannot be read.
pub(crate) async fn recent_offset(shard: &Rc<Shard>, place: PartitionRef) -> Option<i64> {
    let recent = LogState::of(shard).offsets.of(shard, name_of(place));
    if recent.is_reading.get() {
        recent.read.after(recent.read.seen()).await;
    } else if !recent.is_fresh(shard.clock().now()) {
        recent.is_reading.set(true);
        let _reading = Reading(&recent);
        // Boxed, so that its state takes no memory in each worker.
        let end = Box::pin(end_offset(shard, place)).await.ok();
        recent.offset.set(end.map(|end| (end, shard.clock().now())));
    }
    recent.offset.get().map(|(offset, _)| offset)
}

/// A batch is committed at this offset, which is negative if a transform has dropped it.
pub fn handle_committed(shard: &Shard, place: PartitionRef, offset: i64) {
    if offset >= 0 {
        let recent = LogState::of(shard).offsets.of(shard, name_of(place));
        recent.offset.set(Some((offset, shard.clock().now())));
    }
}
