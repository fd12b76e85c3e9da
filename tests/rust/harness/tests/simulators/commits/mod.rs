//! Commit scheduling and the pacing of background work, on modelled disks in virtual time.
//!
//! The real engine runs with a gateway's sizes. `--nocapture` prints the figures.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::print_stdout,
    reason = "a test stops at the first surprise, and prints its figures"
)]

mod benchmark;
mod shards;
mod world;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use storage::CompactionRequest;
use storage_journal::flush::Urgency;
use storage_journal::options::CommitInterval;
use storage_segments::compaction::{CompactionPlan, CompactionRules, Pace};
use storage_segments::disk::Clock;
use storage_segments::retention::WallClock;
use test_sim::disk::DiskModel;

use world::{Figures, Log, MS, World, batch, create_log};

const AUTO: CommitInterval = CommitInterval::Auto;
const AT_ONCE: CommitInterval = CommitInterval::Fixed(Duration::ZERO);

/// One durable write of the card.
const CARD_FLUSH: Duration = Duration::from_millis(5);

fn closed_loop(
    model: DiskModel,
    interval: CommitInterval,
    producers: usize,
    time: Duration,
) -> Figures {
    let world = World::new(model, interval);
    world.start_closed_loop(producers);
    world.run(time / 3);
    let figures = world.run(time);
    world.end();
    figures
}

fn assert_auto_is_near_the_best(
    model: DiskModel,
    producers: &[usize],
    intervals_ms: &[u32],
    time: Duration,
) {
    for producers in producers {
        let rate = |interval| closed_loop(model, interval, *producers, time).records_per_second;
        let fixed = intervals_ms
            .iter()
            .map(|ms| rate(CommitInterval::Fixed(MS * *ms)));
        let (auto, fixed) = (rate(AUTO), fixed.collect::<Vec<_>>());
        let figures =
            format!("{producers} producers: auto {auto:.0}, {intervals_ms:?} ms {fixed:.0?}");
        println!("{model:?}, {figures}");
        assert!(fixed.iter().all(|fixed| auto >= 0.9 * fixed), "{figures}");
    }
}

#[test]
fn auto_is_near_the_best_fixed_interval_on_a_card() {
    assert_auto_is_near_the_best(DiskModel::CARD, &[1, 20, 200], &[0, 6, 13], MS * 450);
}

#[test]
fn auto_is_near_the_best_fixed_interval_on_emmc() {
    assert_auto_is_near_the_best(DiskModel::EMMC, &[1, 20, 100, 200], &[0, 2, 3], MS * 150);
}

#[test]
#[ignore = "long"]
fn auto_is_near_the_best_fixed_interval_during_write_back() {
    let intervals_ms = [0, 5, 20];
    assert_auto_is_near_the_best(DiskModel::CARD, &[200, 2000], &intervals_ms, MS * 9_000);
}

#[test]
fn auto_never_waits_on_nvme() {
    for producers in [1, 200] {
        let run = |interval| closed_loop(DiskModel::NVME, interval, producers, MS * 40);
        let (auto, at_once) = (run(AUTO), run(AT_ONCE));
        assert_eq!(
            (auto.commits, auto.median),
            (at_once.commits, at_once.median)
        );
    }
}

#[test]
fn auto_follows_a_disk_that_slows_down_stalls_and_recovers() {
    let world = World::new(DiskModel::NVME, AUTO);
    world.start_closed_loop(20);
    let fast = world.run(MS * 30);
    world.disk.set_model(DiskModel::CARD);
    world.run(MS * 200);
    // Without gathering, a record waits for the commit in flight and then for its own.
    let slow = world.run(MS * 300);
    assert!(slow.p999 < CARD_FLUSH * 3 / 2, "{slow:?}");
    world.disk.stall(MS * 1000);
    assert!(world.run(MS * 1020).p999 >= MS * 1000);
    let after_stall = world.run(MS * 300);
    assert!(after_stall.p999 < CARD_FLUSH * 3 / 2, "{after_stall:?}");
    world.disk.set_model(DiskModel::NVME);
    world.run(MS * 50);
    let recovered = world.run(MS * 30);
    assert!(
        recovered.median < fast.median * 11 / 10,
        "{recovered:?} after {fast:?}"
    );
    world.end();
}

#[test]
fn steady_traffic_is_gathered_only_on_flash() {
    for (per_second, interval) in [(100, AUTO), (1000, CommitInterval::Fixed(MS * 5))] {
        let [flash, other] = [
            World::on_flash(interval),
            World::new(DiskModel::EMMC, interval),
        ]
        .map(|world| {
            world.urgency.set(Urgency::Steady);
            world.start_open_loop(per_second, 200);
            world.run(MS * 500);
            let figures = world.run(MS * 1000);
            world.end();
            figures
        });
        assert!(flash.commits <= 12 && flash.p999 < MS * 100, "{flash:?}");
        assert!(flash.bytes_written < other.bytes_written, "{flash:?}");
        assert!(other.commits > 70 && other.p999 < MS * 10, "{other:?}");
    }
}

#[test]
fn a_waiting_producer_exceeds_the_budget_and_is_counted() {
    let world = World::on_flash(AUTO);
    world.urgency.set(Urgency::Awaited);
    world.start_closed_loop(1);
    let figures = world.run(MS * 300);
    assert!(figures.median < MS * 2, "{figures:?}");
    let prompt_commits = world.engine.stats().journal.prompt_commits;
    assert!(prompt_commits + 10 > figures.commits, "{prompt_commits}");
    world.end();
}

/// A partition for each sensor: write-back needs 2,000 small operations for one round.
#[test]
fn write_back_keeps_up_with_a_thousand_partitions() {
    let world = World::on_card(1000, true);
    // The partitions' files exist.
    let producer = world.clone();
    let create_files = async move {
        for log in &producer.logs {
            producer.produce(log, batch(0, 200)).await;
            log.write_back().await.unwrap();
        }
    };
    world.executor.block_on(create_files).unwrap();
    world.start_open_loop(800, 1000);
    let figures = world.run(MS * 40_000);
    let buffered = world.engine.stats().append_buffer_bytes_maximum;
    println!("1,000 partitions: {figures:?}, at most {buffered} buffered");
    // Twice what the append buffers hold.
    assert!(figures.records_per_second > 750.0, "{figures:?}");
    assert!(figures.p999 < CARD_FLUSH * 20, "{figures:?}");
    world.end();
}

/// Sends two large batches in short succession and waits for both, again and again.
async fn produce_large_pairs(world: Rc<World>, partition: usize, longest: Rc<Cell<Duration>>) {
    let bytes = batch(0, 70_000);
    loop {
        let started = world.executor.now();
        let (producer, first) = (world.clone(), bytes.clone());
        let first = async move { producer.produce(&producer.logs[partition], first).await };
        world.executor.spawn(first);
        world.executor.sleep(MS * 5).await;
        world.produce(&world.logs[partition], bytes.clone()).await;
        longest.set(longest.get().max(world.executor.now() - started));
    }
}

#[test]
fn large_appends_do_not_wait_for_a_round_of_write_back() {
    let world = World::on_card(100, true);
    world.start_open_loop(1500, 1000);
    // Write-back starts at half of the append buffers.
    while world.engine.stats().append_buffer_bytes <= 8 << 20 {
        assert!(world.executor.now() < MS * 30_000, "write-back began early");
        world.run(MS * 5);
    }
    world.run(MS * 20);
    let longest = Rc::new(Cell::new(Duration::ZERO));
    for partition in [8, 12, 16] {
        let pairs = produce_large_pairs(world.clone(), partition, longest.clone());
        world.executor.spawn(pairs);
    }
    world.run(MS * 6000);
    let longest = longest.get();
    println!("large appends: {longest:?}");
    assert!(longest > MS && longest < MS * 500, "{longest:?}");
    world.end();
}

/// A log of 4 MB in one closed segment, with 100 keys.
fn closed_log(world: &Rc<World>, partition: i32) -> Log {
    let log = create_log(&world.engine, partition);
    let (producer, filled) = (world.clone(), log.clone());
    let fill = async move {
        for key in 0..200 {
            producer.produce(&filled, batch(key % 100, 20_000)).await;
        }
        filled.roll().await.unwrap();
    };
    world.executor.block_on(fill).unwrap();
    log
}

async fn compact_scrub_and_copy(world: &World, log: &Log) {
    let request = CompactionRequest {
        plan: CompactionPlan {
            first_dirty_offset: 0,
            end_offset: log.log_end_offset(),
            dirty_ratio: 1.0,
        },
        rules: CompactionRules {
            min_cleanable_dirty_ratio: 0.0,
            min_compaction_lag_ms: 0,
            max_compaction_lag_ms: u64::MAX,
            delete_retention_ms: 0,
            segment_bytes: 16 << 20,
        },
        clock: WallClock {
            now_ms: 5_000,
            is_synchronised: true,
        },
        map_bytes: 10_000,
        aborted: &[],
    };
    let mut pace = Pace::new(world.clock(), 0);
    let figures = log.compact(request, &mut pace).await.unwrap();
    assert_eq!(figures.records_kept, 100);
    let mut offset = 0;
    while let Some(step) = log.scrub_step(offset, 256 << 10).await.unwrap() {
        offset = step.next_offset;
    }
    for offset in (100..200).step_by(10) {
        let bytes = log.pace_background(1 << 20).await;
        let read = log.read(offset, log.log_end_offset(), bytes, true);
        assert!(!read.await.unwrap().is_empty());
    }
}

/// The worst p99.9 of eight windows. 1.9 MB/s is about half of what the card sustains when it
/// writes each batch twice.
fn tail_beside_background_work(is_paced: bool) -> Duration {
    let world = World::on_card(50, is_paced);
    let log = closed_log(&world, 50);
    world.start_open_loop(1800, 1000);
    world.run(MS * 200);
    let (worker, is_done) = (world.clone(), Rc::new(Cell::new(false)));
    let done = is_done.clone();
    world.executor.spawn(async move {
        compact_scrub_and_copy(&worker, &log).await;
        done.set(true);
    });
    let mut tails = Vec::new();
    for _ in 0..8 {
        let figures = world.run(MS * 2000);
        println!(
            "{figures:?}, {} buffered, done {}",
            world.engine.stats().append_buffer_bytes,
            is_done.get()
        );
        tails.push(figures.p999);
    }
    let stats = world.engine.stats();
    assert!(is_done.get() && stats.segment_bytes > 16 << 20, "{stats:?}");
    let rings = world
        .disk
        .paths()
        .into_iter()
        .filter(|path| path.ends_with(".journal"));
    assert_eq!(rings.count(), 4, "two more journal files were zeroed");
    world.end();
    tails.into_iter().max().unwrap()
}

#[test]
fn background_work_does_not_set_the_tail_on_a_card() {
    let [paced, unpaced] = [true, false].map(tail_beside_background_work);
    println!("p99.9: paced {paced:?}, unpaced {unpaced:?}");
    assert!(paced < CARD_FLUSH * 16, "{paced:?}");
    assert!(unpaced > paced * 2, "{paced:?} against {unpaced:?}");
}
