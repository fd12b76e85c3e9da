//! Calls between nodes over the faulty links.
//!
//! A call may be lost, overtake another, or arrive long after its sender has given up or died.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use storage_segments::notify::{Changes, unless};

use crate::cluster::node::Process;
use crate::cluster::scenario::ms;
use crate::cluster::world::World;

/// About the time after which the daemon's links give a silent node up, and fail its calls.
const CALL_TIMEOUT: Duration = ms(1500);

/// Runs `handler` in the process of node `to`. `None` if no response arrives.
pub(crate) async fn call<T: 'static>(
    world: &Rc<World>,
    (from, to): (usize, usize),
    handler: impl AsyncFnOnce(Rc<Process>) -> T + 'static,
) -> Option<T> {
    let slot = Rc::new((Cell::new(None), Changes::default()));
    let response = slot.clone();
    world.spawn(|world| async move {
        if !travel(&world, from, to).await {
            return;
        }
        let Some(process) = world.nodes[to].process() else {
            return;
        };
        process.executor.clone().spawn(async move {
            let value = handler(process).await;
            if travel(&world, to, from).await {
                slot.0.set(Some(value));
                slot.1.notify();
            }
        });
    });
    unless(response.1.wait(), world.sleep(CALL_TIMEOUT)).await;
    response.0.take()
}

/// Whether a message gets from one node to another. A blocked link holds it or loses it.
async fn travel(world: &World, from: usize, to: usize) -> bool {
    if from == to {
        return true;
    }
    let link = world.link(from, to);
    let delay_ms = 5 + link.extra_delay_ms.get() + if world.happens(5) { 3000 } else { 0 };
    world.sleep(world.spread_ms(delay_ms)).await;
    let is_lost = world.happens(link.loss_percent.get()) || link.is_blocked() && world.happens(50);
    while link.is_blocked() {
        world.sleep(ms(20)).await;
    }
    !is_lost
}
