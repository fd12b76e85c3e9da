//! Ends the waits of clients while the disk of a single node stalls or is full.
//!
//! A disk that is only slow completes commits, and everything waits for them as usual. In a cluster
//! the home moves instead. Without live delivery, the disk never counts as stalled.
//!
//! Invariant: no acknowledgement of a message depends on this module.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;

use backpressure::memory_budget::{MemoryBudget, Reservation};
use daemon_node::shard::Shard;
use daemon_runtime::notify::Notify;
use daemon_runtime::task;

use crate::base::limits::{MQTT_DEFERRED_WRITE_BYTES, MQTT_STALL_SUSPICION_TIME};
use crate::base::live_setting::{is_enabled, shared_bytes};
use crate::base::{BaseState, refusals};

/// What one shard knows of a stall.
#[derive(Default)]
pub struct StallState {
    cause: Cell<Option<Cause>>,
    /// A partition refuses the messages of this shard for lack of space.
    is_disk_full: Cell<bool>,
    changed: Notify,
    /// On shard 0: see [`suspect`].
    suspected: Notify,
    /// See [`handle_writing`].
    pub writing: Notify,
    budgets: OnceCell<[Rc<MemoryBudget>; 6]>,
}

/// Why a stall has begun.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// A flush takes too long.
    NoFlush,
    /// The disk is full.
    NoSpace,
}

/// What needs memory when the appends have used up theirs. Each has its own, so that no flood of
/// messages keeps clients from connecting.
#[derive(Clone, Copy)]
pub enum Purpose {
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

#[inline]
fn state(shard: &Shard) -> &StallState {
    &BaseState::of(shard).stall
}

/// Whether the disk stalls or is full.
#[inline]
pub fn is_stalled(shard: &Shard) -> bool {
    cause(shard).is_some()
}

/// `None` unless the disk stalls.
#[inline]
pub fn cause(shard: &Shard) -> Option<Cause> {
    state(shard).cause.get()
}

/// Whether this shard keeps its batches until the disk has space.
#[inline]
pub fn is_disk_full(shard: &Shard) -> bool {
    state(shard).is_disk_full.get()
}

/// A full disk counts as stalled, on all shards, for as long as any shard reports it.
pub fn set_disk_full(shard: &Rc<Shard>, is_full: bool) {
    if state(shard).is_disk_full.replace(is_full) != is_full {
        state(shard).changed.notify();
    }
    if is_full && !is_stalled(shard) {
        suspect(shard);
    }
}

/// Whether a stall would be detected.
#[inline]
pub fn is_watched(shard: &Shard) -> bool {
    !shard.is_clustered() && is_enabled(shard)
}

/// Returns at once unless the disk stalls.
pub async fn wait_for_end(shard: &Shard) {
    state(shard).changed.until(|| !is_stalled(shard)).await;
}

/// Returns at once unless [`is_disk_full`].
pub async fn wait_for_space(shard: &Shard) {
    state(shard).changed.until(|| !is_disk_full(shard)).await;
}

/// The most memory that one purpose may take.
pub fn bytes_max(shard: &Shard) -> usize {
    shared_bytes(shard) >> 1
}

/// Reserves memory from the budget of a purpose; `None` if it has too little.
pub fn try_reserve(shard: &Shard, purpose: Purpose, bytes: usize) -> Option<Reservation> {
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
pub fn unless_stalled<T>(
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
pub async fn defer<T: 'static>(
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
#[inline]
pub fn handle_writing(shard: &Shard) {
    state(shard).writing.notify();
}

/// Has the detector examine the disk, unless it is doing so.
pub fn suspect(shard: &Rc<Shard>) {
    shard.send(0, |first| state(first).suspected.notify());
}

/// Returns at the next [`suspect`] of any shard, on shard 0.
pub async fn wait_for_suspicion(shard: &Shard) {
    let suspected = &state(shard).suspected;
    suspected.after(suspected.seen()).await;
}

/// Takes the detector's decision.
pub fn set_stalled(shard: &Shard, cause: Option<Cause>) {
    state(shard).cause.set(cause);
    state(shard).changed.notify();
}
