//! Limits how many clients of a shard connect, subscribe or disconnect at the same time.
//!
//! Each of these steps takes several kilobytes that are not in the price of a client, and after an
//! outage all clients take the same step at once. Those that wait for a turn take little.

use std::pin::Pin;
use std::rc::Rc;

use backpressure::memory_budget::{MemoryBudget, Reservation};
use daemon_mqtt_storage::base::limits::{MQTT_PLAN_BYTES_PER_TURN, MQTT_TURN_TIME_MAX};
use daemon_node::shard::Shard;
use daemon_runtime::task;

/// The budgets count clients, not bytes. Each step has its own, since one may wait for another.
pub(crate) struct ClientTurns {
    /// From the login to the open session. Clients that have not logged in get none.
    pub(crate) opening: Rc<MemoryBudget>,
    /// A SUBSCRIBE, or the subscriptions of a session that resumes.
    pub(crate) subscribing: Rc<MemoryBudget>,
    pub(crate) closing: Rc<MemoryBudget>,
}

impl ClientTurns {
    pub(crate) fn new(shard: &Shard) -> Self {
        let budget = || MemoryBudget::new("turn", turn_count(shard));
        Self {
            opening: budget(),
            subscribing: budget(),
            closing: budget(),
        }
    }
}

/// The clients of a shard that may take one step at the same time.
pub(crate) fn turn_count(shard: &Shard) -> u64 {
    let plan_bytes = shard.budgets().plan.mqtt_bytes;
    plan_bytes.div_euclid(MQTT_PLAN_BYTES_PER_TURN)
}

/// What a client takes of a budget. While memory is short, fewer take a step at once.
pub(crate) fn turn_size(shard: &Shard) -> u64 {
    if shard.budgets().is_tight() { 4 } else { 1 }
}

/// Runs a step. If it takes long, it continues without its turn, so that it blocks no other client.
pub(crate) async fn run_in_turn<F: Future>(turn: Reservation, mut step: Pin<Box<F>>) -> F::Output {
    // Boxed, so that a client which waits for its turn has no space for a timer.
    if let Ok(output) = Box::pin(task::timeout(MQTT_TURN_TIME_MAX, &mut step)).await {
        return output;
    }
    drop(turn);
    step.await
}
