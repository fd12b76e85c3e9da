//! The usual run while every replica packs its closed segments, beside compaction, truncations and
//! copies.

use std::cell::Cell;
use std::rc::Rc;

use storage::PackOutcome;
use test_sim::executor::Executor;

use crate::cluster::faults::Fault;
use crate::cluster::housekeeping::tolerate;
use crate::cluster::node::Hosted;
use crate::cluster::world::World;

thread_local! {
    static IS_ENABLED: Cell<bool> = const { Cell::new(false) };
}

pub(crate) fn start(world: &Rc<World>, executor: &Executor, hosted: &Rc<Hosted>) {
    if IS_ENABLED.get() {
        executor.spawn(run(world.clone(), hosted.clone()));
    }
}

/// Unlike the daemon, it also packs compacted logs and, where no disk fills up, records that are
/// not committed: their truncation needs space to unpack the segment.
async fn run(world: Rc<World>, hosted: Rc<Hosted>) {
    let log = hosted.replica.log();
    while !hosted.is_closed.get() && !world.is_healing.get() {
        world.sleep(world.spread_ms(400)).await;
        let end_offset = match world.scenario.faults.contains(&Fault::FullDisk) {
            true => hosted.replica.high_watermark(),
            false => i64::MAX,
        };
        let Some(segment) = log.next_to_pack(end_offset) else {
            continue;
        };
        let outcome = log.pack(segment).await;
        if outcome == Ok(PackOutcome::Packed) {
            world.report("packed segments", (&hosted, segment.base_offset));
        }
        tolerate(&world, outcome);
    }
}

#[test]
fn replicas_that_pack_their_segments_stay_equal() {
    IS_ENABLED.set(true);
    let mut packed = 0;
    for seed in crate::cluster::cluster_seeds(0..2) {
        let run = crate::cluster::simulate(seed, false);
        assert!(run.failure.is_none(), "{}", crate::cluster::explain(seed));
        packed += run.counters.get("packed segments").copied().unwrap_or(0);
    }
    assert!(packed > 0, "no segment was packed");
}
