//! Changes that take effect on all shards at one moment, without a wait for any of them.
//!
//! A message between shards can be overtaken by a client's reaction. A notice cannot, because each
//! shard calls [`follow`] before it does anything that depends on one. Without a new notice that
//! costs one atomic load.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use daemon_node::shard::Shard;
use daemon_node_base::ShardId;
use daemon_runtime::lock::lock;

/// Applies a notice, given its number. It only changes state, and calls no client or service.
type Notice = Arc<dyn Fn(&Rc<Shard>, u64) + Send + Sync>;

/// The notices that each shard has yet to apply, in order.
static QUEUES: Mutex<BTreeMap<ShardId, Vec<(u64, Notice)>>> = Mutex::new(BTreeMap::new());

/// The number of the last notice. It changes only while [`QUEUES`] is locked.
static POSTED: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// The number of the last notice that this shard knows.
    static FOLLOWED: Cell<u64> = const { Cell::new(0) };
}

/// Queues a notice for some shards, and returns its number. It wakes none of them.
pub fn post(
    targets: impl IntoIterator<Item = ShardId>,
    apply: impl Fn(&Rc<Shard>, u64) + Send + Sync + 'static,
) -> u64 {
    let notice: Notice = Arc::new(apply);
    let mut queues = lock(&QUEUES);
    let number = POSTED.fetch_add(1, Ordering::SeqCst) + 1;
    for target in targets {
        queues
            .entry(target)
            .or_default()
            .push((number, Arc::clone(&notice)));
    }
    number
}

/// Applies all notices that have been posted for this shard.
#[inline]
pub fn follow(shard: &Rc<Shard>) {
    if POSTED.load(Ordering::SeqCst) != FOLLOWED.get() {
        apply_queued(shard);
    }
}

fn apply_queued(shard: &Rc<Shard>) {
    let mut queues = lock(&QUEUES);
    FOLLOWED.set(POSTED.load(Ordering::SeqCst));
    let notices = queues.remove(&shard.id()).unwrap_or_default();
    drop(queues);
    for (number, apply) in notices {
        apply(shard, number);
    }
}

/// The number of the last notice that this shard has applied.
#[inline]
pub fn followed() -> u64 {
    FOLLOWED.get()
}
