//! The loads of `./tests/bench card`, in virtual time and without a file system.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use storage_journal::options::CommitInterval;
use test_sim::disk::DiskModel;

use crate::commits::world::{Figures, MS, World};
use crate::commits::{AUTO, closed_log, compact_scrub_and_copy};

/// A durable write of 4 KiB.
const FLUSH: Duration = Duration::from_micros(5_700);

/// A window that includes several rounds of write-back.
fn sustained(model: DiskModel, interval: CommitInterval, producers: usize, us: u64) -> Figures {
    let world = World::as_in_benchmark(model, interval);
    world.turnaround.set(Duration::from_micros(us));
    world.start_closed_loop(producers);
    world.run(MS * 1500);
    let figures = world.run(MS * 7000);
    println!("{interval:?}, {producers} producers, {us} us each: {figures:?}");
    world.end();
    figures
}

#[test]
#[ignore = "long"]
fn two_hundred_producers_come_near_the_limit_for_writing_twice() {
    // One flush, and twice 54 KB.
    let limit = 200.0 / (0.0053 + 2.0 * 0.0054);
    let figures = sustained(DiskModel::BENCHMARK_CARD, AUTO, 200, 15);
    let share = figures.records_per_second / limit;
    println!("{share:.3} of the limit");
    assert!(share > 0.79, "{share}");
}

#[test]
fn two_thousand_producers_slow_down_evenly() {
    let figures = sustained(DiskModel::BENCHMARK_CARD, AUTO, 2000, 15);
    assert!(figures.p999 < figures.median * 4, "{figures:?}");
}

/// After a quiet time write-back starts late, when the append buffers are three quarters full.
#[test]
#[ignore = "long"]
fn a_burst_after_a_quiet_time_does_not_stall() {
    let world = World::as_in_benchmark(DiskModel::BENCHMARK_CARD, AUTO);
    world.run(MS * 11_000);
    world.start_closed_loop(2000);
    let figures = world.run(MS * 3500);
    println!("burst: {figures:?}");
    assert!(figures.p999 < MS * 500, "{figures:?}");
    world.end();
}

#[test]
#[ignore = "long"]
fn auto_is_near_a_fixed_interval_under_a_throttle() {
    let ratios = [10, 20, 30].map(|us| {
        let rate = |interval| sustained(DiskModel::THROTTLED, interval, 200, us).records_per_second;
        rate(AUTO) / rate(CommitInterval::Fixed(MS * 5))
    });
    println!("throttle: {ratios:.2?}");
    assert!(ratios.iter().all(|ratio| *ratio >= 0.95), "{ratios:?}");
}

#[test]
fn a_record_waits_for_one_piece_and_two_commits_beside_compaction() {
    let world = World::as_in_benchmark(DiskModel::BENCHMARK_CARD, AUTO);
    let log = closed_log(&world, 50);
    world.start_open_loop(4000, 200);
    world.run(MS * 300);
    let worker = world.clone();
    let background = async move { compact_scrub_and_copy(&worker, &log).await };
    world.executor.spawn(background);
    let figures = world.run(MS * 8000);
    println!("half the top rate: {figures:?}");
    assert!(figures.median < MS * 16, "{figures:?}");
    assert!(figures.p99 < MS * 30, "{figures:?}");
    world.end();
}

#[test]
fn a_sparse_record_waits_for_at_most_two_flushes() {
    let world = World::as_in_benchmark(DiskModel::BENCHMARK_CARD, AUTO);
    let logs = world.logs.clone();
    let write_back = async move {
        for log in logs {
            log.write_back().await.unwrap();
        }
    };
    world.executor.block_on(write_back).unwrap();
    world.start_open_loop(80, 200);
    world.run(MS * 2000);
    let figures = world.run(MS * 60_000);
    println!("80 per second: {figures:?}");
    assert!(figures.p999 < FLUSH * 22 / 10, "{figures:?}");
    world.end();
}

#[test]
fn a_few_producers_are_gathered_after_sparse_records() {
    let world = World::new(DiskModel::BENCHMARK_CARD, AUTO);
    let period = Rc::new(Cell::new(MS * 4));
    world.start_periodic(period.clone());
    world.run(MS * 1000);
    period.set(MS * 100_000);
    world.run(MS * 20);
    world.start_closed_loop(3);
    world.run(MS * 500);
    let figures = world.run(MS * 500);
    assert!(figures.p999 < FLUSH * 5 / 4, "{figures:?}");
    world.end();
}
