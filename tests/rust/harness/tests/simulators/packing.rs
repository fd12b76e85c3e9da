//! Writers, packers and the deletion of records compete for one byte budget.
//!
//! What it is        the real budget and the real exchange between packers and deletion, on one to
//!                   three shards, with segments that are only numbers.
//! Variables         `SEEDS=first..end` chooses the seeds.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use storage_policy::packing::{PackerState, WaitEnd, must_delete};
use storage_segments::disk::Clock;
use storage_segments::disk_budget::{DiskBudget, DiskUse};
use storage_segments::notify::Changes;
use test_sim::executor::Executor;
use test_sim::random::Random;

const LIMIT_BYTES: u64 = 1600;
const SEGMENT_BYTES: u64 = 100;
const PACKED_BYTES: u64 = 10;
/// Packed, these segments leave space for three more.
const SEGMENTS_THAT_FIT: u64 = 120;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Rule {
    Real,
    /// A planted bug: any shortage that remains after one wait for the packers causes a deletion.
    DeletesAfterAnyWait,
}

#[derive(Default)]
struct Shard {
    packer: PackerState,
    budget: DiskBudget,
    unpacked_count: Cell<u64>,
    packed_count: Cell<u64>,
}

struct World {
    executor: Executor,
    random: RefCell<Random>,
    shards: Vec<Shard>,
    disk_use: DiskUse,
    unwritten_count: Cell<u64>,
    deleted_count: Cell<u64>,
    space_wanted: Changes,
    space_freed: Changes,
}

impl World {
    async fn pause(&self, milliseconds_max: u64) {
        let milliseconds = self.random.borrow_mut().draw() % (milliseconds_max + 1);
        let pause = Duration::from_millis(milliseconds);
        self.executor.sleep(pause).await;
    }

    fn has_space(&self) -> bool {
        self.disk_use.bytes() + SEGMENT_BYTES <= LIMIT_BYTES
    }

    async fn write(&self, shard: &Shard, pause_max: u64) {
        while self.unwritten_count.get() > 0 {
            let is_taken = shard.budget.take(SEGMENT_BYTES);
            if !self.has_space() {
                self.space_wanted.notify();
            }
            if is_taken {
                self.unwritten_count.update(|count| count - 1);
                shard.unpacked_count.update(|count| count + 1);
                self.pause(pause_max).await;
            } else {
                self.space_freed.after(self.space_freed.seen()).await;
            }
        }
    }

    async fn pack(&self, shard: &Shard) {
        let is_due = || shard.budget.has_at_most_left(2);
        let round = async || {
            while is_due() && shard.unpacked_count.get() > 0 {
                self.pause(20).await;
                shard.unpacked_count.update(|count| count - 1);
                shard.packed_count.update(|count| count + 1);
                shard.budget.replace(SEGMENT_BYTES, PACKED_BYTES);
                self.space_freed.notify();
                shard.packer.handle_packed();
            }
            Duration::from_millis(100)
        };
        let packer = &shard.packer;
        packer
            .run(&shard.budget, &self.executor, is_due, round)
            .await;
    }

    /// As in the broker, the results travel between shards while writers go on.
    async fn wait_for_packers(&self) -> WaitEnd {
        let mut end = WaitEnd::NothingToPack;
        for shard in &self.shards {
            end = end.max(shard.packer.wait(&shard.budget, || self.has_space()).await);
            self.pause(2).await;
        }
        end
    }

    async fn make_space(&self, rule: Rule) {
        loop {
            self.space_wanted.wait().await;
            let wait = async || self.wait_for_packers().await;
            let may_delete = match rule {
                Rule::Real => must_delete(|| self.has_space(), wait).await,
                Rule::DeletesAfterAnyWait => wait().await >= WaitEnd::NothingToPack,
            };
            for shard in self.shards.iter().filter(|_| may_delete) {
                while !self.has_space() && shard.packed_count.get() > 0 {
                    shard.packed_count.update(|count| count - 1);
                    shard.budget.give_back(PACKED_BYTES);
                    self.deleted_count.update(|count| count + 1);
                }
            }
            self.space_freed.notify();
        }
    }
}

/// Writes `segment_count` segments, and returns how many were deleted.
fn simulate(seed: u64, rule: Rule, segment_count: u64) -> u64 {
    let (executor, disk_use) = (Executor::new(seed), DiskUse::default());
    let mut random = Random::new(seed, 1);
    let new_shard = |_| {
        let budget = DiskBudget::new(Some(LIMIT_BYTES));
        budget.share(&disk_use);
        Shard {
            budget,
            ..Shard::default()
        }
    };
    let shards: Vec<Shard> = (0..=random.below(3)).map(new_shard).collect();
    let pause_max = random.draw() % 40;
    let world = Rc::new(World {
        executor: executor.clone(),
        random: RefCell::new(random),
        shards,
        disk_use,
        unwritten_count: Cell::new(segment_count),
        deleted_count: Cell::new(0),
        space_wanted: Changes::default(),
        space_freed: Changes::default(),
    });
    for index in 0..world.shards.len() {
        let (writer, packer) = (world.clone(), world.clone());
        executor.spawn(async move { writer.write(&writer.shards[index], pause_max).await });
        executor.spawn(async move { packer.pack(&packer.shards[index]).await });
    }
    let deleter = world.clone();
    executor.spawn(async move { deleter.make_space(rule).await });
    let is_written = executor.run_until(1_000_000, || world.unwritten_count.get() == 0);
    executor.clear();
    assert!(is_written, "seed {seed}: the writers are stuck");
    world.deleted_count.get()
}

#[test]
fn nothing_is_deleted_while_packing_makes_space() {
    for seed in test_seeds::shifted(0..200) {
        let deleted_count = simulate(seed, Rule::Real, SEGMENTS_THAT_FIT);
        assert_eq!(deleted_count, 0, "seed {seed}");
    }
}

#[test]
fn writers_go_on_when_everything_is_packed() {
    for seed in test_seeds::shifted(0..50) {
        let deleted_count = simulate(seed, Rule::Real, 3 * SEGMENTS_THAT_FIT);
        assert!(deleted_count > 0, "seed {seed}");
    }
}

#[test]
fn a_deletion_that_overtakes_packing_is_found() {
    let deletes = |seed| simulate(seed, Rule::DeletesAfterAnyWait, SEGMENTS_THAT_FIT) > 0;
    assert!((0..200).any(deletes));
}
