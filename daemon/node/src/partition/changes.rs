//! The partitions of a shard in the order of their last change, so that one task can watch them
//! all.
//!
//! The list is built for the first watcher, and keeps nothing for any of them.
//!
//! Invariant: a partition that has changed since a cursor was returned is listed at or after it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use kafka_lite::primitive::Uuid;
use storage_segments::log_key::LogKey;

use super::Partition;
use crate::shard::Shard;

/// The list of one shard.
#[derive(Default)]
pub(crate) struct Changes {
    /// By the number of the change, from 1.
    keys: RefCell<BTreeMap<u64, LogKey>>,
    last_number: Cell<u64>,
    /// The highest cursor that was returned; 0 before the first watcher.
    read_end: Cell<u64>,
    added: Notify,
}

impl Changes {
    /// Whether anybody has asked for changes.
    pub(crate) fn is_watched(&self) -> bool {
        self.read_end.get() > 0
    }

    /// Moves a partition to the end, unless no watcher has passed it yet.
    pub(crate) fn note(&self, partition: &Partition) {
        if partition.change_number.get() < self.read_end.get() {
            self.remove(partition);
            self.last_number.update(|number| number + 1);
            let number = self.last_number.get();
            partition.change_number.set(number);
            self.keys.borrow_mut().insert(number, partition.log().key());
            self.added.notify();
        }
    }

    pub(crate) fn remove(&self, partition: &Partition) {
        self.keys
            .borrow_mut()
            .remove(&partition.change_number.get());
    }
}

/// Up to `count_max` partitions that have changed since `cursor`, and the next cursor. The cursor 0
/// gives all partitions. If there are none, it waits up to `timeout`.
///
/// A leader changes when its readers would be woken, and a follower when it has stored entries.
pub fn changed_since(
    shard: &Shard,
    cursor: u64,
    (count_max, timeout): (usize, Duration),
) -> impl Future<Output = (Vec<Rc<Partition>>, u64)> {
    task::boxed(async move {
        let partitions = shard.state().partitions();
        let changes = &partitions.changes;
        if !changes.is_watched() {
            changes.read_end.set(1);
            for partition in partitions.all() {
                changes.note(&partition);
            }
        }
        let has_news = || changes.keys.borrow().range(cursor..).next().is_some();
        let _idle: Result<(), _> = task::timeout(timeout, changes.added.until(has_news)).await;
        let (mut changed, mut next) = (Vec::new(), cursor);
        for (number, key) in changes.keys.borrow().range(cursor..).take(count_max) {
            changed.extend(partitions.get(Uuid(key.topic_id), key.partition));
            next = number + 1;
        }
        changes.read_end.update(|end| end.max(next));
        (changed, next)
    })
}
