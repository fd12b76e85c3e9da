//! Retention moves the log start of a group that sleeps, and the frames that say so are lost.

use std::rc::Rc;

use replication::planted::Bug;

use crate::cluster::housekeeping::move_log_start;
use crate::cluster::planted::{NO_CONVERGENCE, assert_found};
use crate::cluster::scenario::ms;
use crate::cluster::world::World;
use crate::cluster::{Run, play, story};

/// Retention applies to it in every scenario.
const TRIMMED_PARTITION: usize = 0;

fn simulate(seed: u64) -> Run {
    let world = World::new(seed, false);
    play(&world, run(world.clone()))
}

async fn run(world: Rc<World>) {
    story::run(world.clone()).await;
    let leader = world.leader_of(TRIMMED_PARTITION).unwrap();
    let set_loss = |percent| {
        for follower in (0..world.nodes.len()).filter(|node| *node != leader.node) {
            world.link(leader.node, follower).loss_percent.set(percent);
        }
    };
    let end = leader.replica.high_watermark();
    world.models[TRIMMED_PARTITION].borrow_mut().start_allowed = end;
    set_loss(100);
    move_log_start(&world, &leader, end).await;
    // Longer than a heartbeat interval, and too short for an election.
    world.sleep(ms(400)).await;
    set_loss(0);
    story::converge(&world).await;
}

#[test]
fn a_leader_stays_awake_until_its_followers_have_the_log_start() {
    let bugs = [(Bug::SleepsWithUnconfirmedLogStart, NO_CONVERGENCE, 0)];
    // It also runs the seed without the bug.
    assert_found(&bugs, 0..0, simulate);
}
