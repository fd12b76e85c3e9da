//! Wakes another shard once for all messages of one round of tasks.
//!
//! A wake-up costs both threads more than a message does. The first one of a round is not delayed,
//! so a shard with little to do adds no latency.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use daemon_node_base::ShardId;
use daemon_runtime::notify::Notify;

use super::Shard;

/// The wake-ups that one shard owes.
#[derive(Default)]
pub(super) struct WakeUps {
    is_deferring: Cell<bool>,
    targets: RefCell<Vec<ShardId>>,
    round_begun: Notify,
}

impl WakeUps {
    /// Whether [`run`] will wake the target. If not, the caller has to.
    pub(super) fn defer(&self, target: ShardId) -> bool {
        if !self.is_deferring.replace(true) {
            self.round_begun.notify();
            return false;
        }
        let mut targets = self.targets.borrow_mut();
        if !targets.contains(&target) {
            targets.push(target);
        }
        true
    }
}

/// Runs after the tasks that were ready at the first message of each round, for ever.
pub async fn run(shard: Rc<Shard>) {
    let wake_ups = &shard.wake_ups;
    loop {
        wake_ups
            .round_begun
            .until(|| wake_ups.is_deferring.take())
            .await;
        let outgoing = shard.outgoing.borrow();
        for target in wake_ups.targets.borrow_mut().drain(..) {
            if let Some(way) = outgoing.get(usize::from(target)) {
                way.wake();
            }
        }
    }
}
