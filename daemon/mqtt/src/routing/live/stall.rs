//! Detects that the disk of a single node stalls or is full, and ends the waits of clients for it.
//!
//! A disk that is only slow completes commits, and everything waits for them as usual. In a cluster
//! the home moves instead. Without live delivery, the disk never counts as stalled.
//!
//! Invariant: no acknowledgement of a message depends on this module.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;

use node::health::journal_progress;
use node::shard::{Shard, ShardId};
use runtime::memory_budget::{MemoryBudget, Reservation};
use runtime::notify::Notify;
use runtime::task;
use storage::disk::Clock as _;

use super::{is_enabled, publisher, shared_bytes};
use crate::MqttService;
use crate::base::limits::{
    MQTT_DEFERRED_WRITE_BYTES, MQTT_STALL_POLL_INTERVAL, MQTT_STALL_SUSPICION_TIME, MQTT_STALL_TIME,
};
use crate::base::refusals;
use crate::intake::exact;

/// What one shard knows of a stall.
#[derive(Default)]
pub(super) struct StallState {
    is_stalled: Cell<bool>,
    /// A partition refuses the messages of this shard for lack of space.
    is_disk_full: Cell<bool>,
    changed: Notify,
    /// On shard 0: [`examine`] is running.
    is_examining: Cell<bool>,
    /// See [`handle_writing`].
    writing: Notify,
    budgets: OnceCell<[Rc<MemoryBudget>; 6]>,
}

/// What needs memory when the appends have used up theirs. Each has its own, so that no flood of
/// messages keeps clients from connecting.
#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    /// Writes of sessions and wills, until the stall ends.
    Sessions,
    /// What offline sessions have got live beyond their cursors.
    Claims,
    /// Batches that a full disk has refused.
    Kept,
    /// Publishes that wait for its end.
    Postponed,
    /// Messages that are only passing through.
    Transit,
    /// Subscriptions in progress, during which their connections are read.
    Requests,
}

fn state(shard: &Shard) -> &StallState {
    &super::state(shard).stall
}

impl super::LiveState {
    pub(crate) fn is_stalled(&self) -> bool {
        self.stall.is_stalled.get()
    }
}

pub(crate) fn is_stalled(shard: &Shard) -> bool {
    state(shard).is_stalled.get()
}

/// Whether this shard keeps its batches until the disk has space.
pub(crate) fn is_disk_full(shard: &Shard) -> bool {
    state(shard).is_disk_full.get()
}

/// A full disk counts as stalled, on all shards, for as long as any shard reports it.
pub(crate) fn set_disk_full(shard: &Rc<Shard>, is_full: bool) {
    if state(shard).is_disk_full.replace(is_full) != is_full {
        state(shard).changed.notify();
    }
    if is_full && !is_stalled(shard) {
        suspect(shard);
    }
}

/// Whether a stall would be detected.
pub(crate) fn is_watched(shard: &Shard) -> bool {
    !shard.is_clustered() && is_enabled(shard)
}

/// Returns at once unless the disk stalls.
pub(crate) async fn wait_for_end(shard: &Shard) {
    state(shard).changed.until(|| !is_stalled(shard)).await;
}

/// Returns at once unless [`is_disk_full`].
pub(crate) async fn wait_for_space(shard: &Shard) {
    state(shard).changed.until(|| !is_disk_full(shard)).await;
}

/// The most memory that one purpose may take.
pub(super) fn bytes_max(shard: &Shard) -> usize {
    shared_bytes(shard) >> 1
}

pub(crate) fn try_reserve(shard: &Shard, purpose: Purpose, bytes: usize) -> Option<Reservation> {
    let limit_bytes = u64::try_from(bytes_max(shard)).ok()?;
    let budgets = || std::array::from_fn(|_| MemoryBudget::new("mqtt stall", limit_bytes));
    let [sessions, claims, kept, postponed, transit, requests] =
        state(shard).budgets.get_or_init(budgets);
    let budget = match purpose {
        Purpose::Sessions => sessions,
        Purpose::Claims => claims,
        Purpose::Kept => kept,
        Purpose::Postponed => postponed,
        Purpose::Transit => transit,
        Purpose::Requests => requests,
    };
    budget.try_reserve(u64::try_from(bytes).ok().filter(|it| *it <= limit_bytes)?)
}

/// The result of `work`, or `None` if it has to wait while the disk stalls. It is then dropped.
pub(crate) fn unless_stalled<T>(
    shard: &Rc<Shard>,
    work: impl Future<Output = T>,
) -> impl Future<Output = Option<T>> {
    // Boxed, so that the state of the caller does not hold it twice.
    let work = Box::pin(work);
    async move {
        task::select! {
            biased;
            result = work => Some(result),
            () = wait_for_stall(shard) => None,
        }
    }
}

/// As [`unless_stalled`], but a write of `bytes` continues in the background, and reports its own
/// failure. When too many do so, the caller waits.
pub(crate) async fn defer<T: 'static>(
    shard: &Rc<Shard>,
    bytes: usize,
    write: impl Future<Output = T> + 'static,
) -> Option<T> {
    let mut write = Box::pin(write);
    if let Some(result) = unless_stalled(shard, &mut write).await {
        return Some(result);
    }
    let bytes = bytes + MQTT_DEFERRED_WRITE_BYTES;
    let Some(memory) = try_reserve(shard, Purpose::Sessions, bytes) else {
        refusals::DISK_STALL.reached("the memory for sessions is used up, so further clients wait");
        return Some(write.await);
    };
    task::spawn(async move {
        write.await;
        drop(memory);
    });
    None
}

async fn wait_for_stall(shard: &Rc<Shard>) {
    loop {
        let stalled = state(shard).changed.until(|| is_stalled(shard));
        if !is_watched(shard) {
            return stalled.await;
        }
        if task::timeout(MQTT_STALL_SUSPICION_TIME, stalled)
            .await
            .is_ok()
        {
            return;
        }
        suspect(shard);
    }
}

/// A batch or a step of QoS 2 begins, perhaps the only one.
pub(crate) fn handle_writing(shard: &Shard) {
    state(shard).writing.notify();
}

/// Watches the progress of this shard's publishes, for ever.
pub(crate) async fn watch(shard: Rc<Shard>) {
    loop {
        wait_for_end(&shard).await;
        let settings_changed = &super::state(&shard).settings_changed;
        settings_changed.until(|| is_watched(&shard)).await;
        let progress = || (publisher::oldest_batch(&shard), exact::progress(&shard));
        state(&shard)
            .writing
            .until(|| progress() != (None, None))
            .await;
        let earlier = progress();
        task::sleep(MQTT_STALL_SUSPICION_TIME).await;
        let (batch, steps) = progress();
        if (batch.is_some() && batch == earlier.0) || (steps.is_some() && steps == earlier.1) {
            suspect(&shard);
        }
    }
}

fn suspect(shard: &Rc<Shard>) {
    shard.send(0, |first| {
        if !state(first).is_examining.replace(true) {
            task::spawn(examine(Rc::clone(first)));
        }
    });
}

/// Follows the journals that have a commit due, until each has completed one.
async fn examine(shard: Rc<Shard>) {
    let mut waiting = due_journals(&shard, Vec::from_iter(0..shard.shard_count())).await;
    let deadline = shard.clock().now() + MQTT_STALL_TIME;
    while !waiting.is_empty() && is_watched(&shard) {
        // Read before the pause, in which a process that was suspended gets its completions.
        let is_overdue = shard.clock().now() >= deadline;
        task::sleep(MQTT_STALL_POLL_INTERVAL).await;
        let due = due_journals(&shard, waiting.iter().map(|(id, _)| *id).collect()).await;
        waiting.retain(|journal| due.contains(journal));
        if is_stalled(&shard) {
            continue;
        }
        if waiting.iter().any(|(_, commits)| commits.is_none()) {
            broadcast(&shard, true);
        } else if is_overdue && let Some((id, _)) = waiting.first() {
            refusals::DISK_STALL.reached(format_args!("shard {id} completes no flush"));
            broadcast(&shard, true);
        }
    }
    if is_stalled(&shard) {
        broadcast(&shard, false);
    }
    state(&shard).is_examining.set(false);
}

/// Those of these shards that wait for the disk, each with the number of its completed commits, or
/// with `None` if it waits for space.
async fn due_journals(shard: &Rc<Shard>, ids: Vec<ShardId>) -> Vec<(ShardId, Option<u64>)> {
    let mut due = Vec::new();
    for id in ids {
        let progress = shard.call(id, |there| (journal_progress(there), is_disk_full(there)));
        let ((commits, is_due), is_full) = progress.await;
        if is_due || is_full {
            due.push((id, (!is_full).then_some(commits)));
        }
    }
    due
}

fn broadcast(shard: &Rc<Shard>, is_stalled: bool) {
    for id in 0..shard.shard_count() {
        shard.send(id, move |there| {
            state(there).is_stalled.set(is_stalled);
            state(there).changed.notify();
            for connection in there.service::<MqttService>().connections() {
                connection.resume(there);
            }
        });
    }
}
