//! What a node does to its logs beside replication: compaction, retention, DeleteRecords, reads.

use std::rc::Rc;

use storage::{ChangeError, CompactionRequest};
use storage_segments::compaction::{CompactionFacts, CompactionRules, Pace, plan_compaction};
use storage_segments::retention::WallClock;
use test_sim::executor::Executor;

use crate::cluster::audit::{read_and_compare, read_stable_and_compare};
use crate::cluster::mirroring::below_hold;
use crate::cluster::node::{Ending, Hosted};
use crate::cluster::scenario::SEGMENT_BYTES;
use crate::cluster::world::World;

const COMPACTION_RULES: CompactionRules = CompactionRules {
    min_cleanable_dirty_ratio: 0.0,
    min_compaction_lag_ms: 0,
    max_compaction_lag_ms: u64::MAX,
    // Much shorter than an outage, so that an absent replica misses whole tombstones.
    delete_retention_ms: 100,
    segment_bytes: SEGMENT_BYTES,
};

pub(crate) fn start(world: &Rc<World>, executor: &Executor, hosted: &Rc<Hosted>) {
    let plan = &world.scenario.partitions[hosted.partition];
    executor.spawn(run_consumer(world.clone(), hosted.clone()));
    crate::cluster::packing::start(world, executor, hosted);
    if plan.is_compacted {
        executor.spawn(run_compaction(world.clone(), hosted.clone()));
    }
    if plan.is_trimmed {
        executor.spawn(run_retention(world.clone(), hosted.clone()));
    }
}

/// Compacts one replica again and again.
async fn run_compaction(world: Rc<World>, hosted: Rc<Hosted>) {
    while !hosted.is_closed.get() {
        world.sleep(world.between_ms(100, 1200)).await;
        if !world.is_loaded.get() {
            continue;
        }
        let log = hosted.replica.log();
        if world.happens(50) {
            tolerate(&world, log.roll().await);
        }
        let Some(permit) = hosted.replica.begin_compaction().await else {
            continue;
        };
        let clock = WallClock {
            now_ms: i64::try_from(world.now().as_millis()).unwrap(),
            is_synchronised: true,
        };
        let facts = CompactionFacts {
            closed: &log.segments().closed,
            first_dirty_offset: log.log_start_offset(),
            end_offset: below_hold(&world, &hosted, permit.end_offset()),
            earliest_dirty_timestamp: None,
        };
        let Some(mut plan) = plan_compaction(&facts, &COMPACTION_RULES, clock) else {
            continue;
        };
        let Ok(aborted) = log.aborted_for_compaction(&mut plan).await else {
            continue;
        };
        let request = CompactionRequest {
            plan,
            rules: COMPACTION_RULES,
            clock,
            map_bytes: 10_000,
            aborted: &aborted,
        };
        world.report("compactions", (&hosted, plan.end_offset));
        let bytes_per_second = *world.choose(&[0, 0, 100_000]);
        let mut pace = Pace::new(world.executor.clone(), bytes_per_second);
        hosted.set_compacting(true);
        tolerate(&world, log.compact(request, &mut pace).await);
        hosted.set_compacting(false);
    }
}

/// Moves the log start of one replica in each of the three ways.
async fn run_retention(world: Rc<World>, hosted: Rc<Hosted>) {
    let replica = &hosted.replica;
    while !hosted.is_closed.get() {
        world.sleep(world.between_ms(100, 2500)).await;
        let (start, end) = (replica.log().log_start_offset(), replica.high_watermark());
        if !world.is_loaded.get() || start == end {
            continue;
        }
        let offset = end.min(world.offset_between(start + 1, end + 5));
        let leadership = replica.leadership();
        if leadership.is_none() && world.happens(80) {
            continue;
        }
        {
            let mut model = world.models[hosted.partition].borrow_mut();
            model.start_allowed = model.start_allowed.max(offset);
        }
        world.note(format_args!("{hosted:?} wants the log start {offset}"));
        match leadership {
            None => replica.request_log_start(offset),
            Some(_) if world.happens(50) => move_log_start(&world, &hosted, offset).await,
            Some(leadership) => {
                let offset = below_hold(&world, &hosted, offset);
                if replica.delete_records(offset).await.is_ok() {
                    world.report("DeleteRecords", (&hosted, offset));
                    let mut model = world.models[hosted.partition].borrow_mut();
                    model.handle_deleted(leadership.term, offset);
                    if !world.is_healing.get() && world.happens(30) {
                        // Before a heartbeat tells the followers of the new start.
                        world.nodes[hosted.node].crash(Ending::Kill, world.between_ms(1, 1000));
                    }
                }
            }
        }
    }
}

pub(crate) async fn move_log_start(world: &World, hosted: &Hosted, offset: i64) {
    let offset = below_hold(world, hosted, offset);
    if hosted.replica.set_log_start(offset).await.is_ok() {
        world.report("retentions", (hosted, offset));
    }
}

/// Reads one replica: mostly what is new, sometimes all of it.
async fn run_consumer(world: Rc<World>, hosted: Rc<Hosted>) {
    let mut position = 0;
    while !hosted.is_closed.get() {
        world.sleep(world.between_ms(0, 1000)).await;
        let end = hosted.replica.high_watermark();
        let from = if world.happens(15) { 0 } else { position };
        if from < end && read_and_compare(&world, &hosted, from).await {
            position = end;
        }
        if world.transactions.is_some() {
            read_stable_and_compare(&world, &hosted, from).await;
        }
    }
}

/// A full or failing disk may stop housekeeping. So may corruption, in the runs that have it.
pub(crate) fn tolerate<T>(world: &World, result: Result<T, ChangeError>) {
    if let Err(ChangeError::Corrupt(damage)) = result
        && !crate::cluster::corruption::is_enabled()
        && world.counted("damaged disks") == 0
    {
        panic!("[read] {damage}");
    }
}
