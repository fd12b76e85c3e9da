//! The round trips in which a verification finds its downloads.

use std::cell::RefCell;
use std::convert::Infallible;
use std::time::Duration;

use mirror::PartitionMapping;
use mirror::mirror::Polled;
use mirror::verify::{Leaders, Pass, Query, Response, Subject, plan_downloads};

use crate::world::{TOPIC, Weather, World};

const PARTITION_COUNT: i32 = 100;
const RUN: u64 = 7;

struct Command(RefCell<World>);

const fn query(partition: i32, subject: Subject) -> Query {
    Query {
        run: RUN,
        partition,
        subject,
    }
}

impl Leaders for Command {
    type Source = ();
    type Error = Infallible;

    fn announce(&self, (): &(), subjects: &[(i32, Subject)]) {
        let world = &mut *self.0.borrow_mut();
        let queries = subjects
            .iter()
            .map(|&(index, subject)| query(index, subject));
        let now = world.now();
        (world.mirror).announce_queries(&now, TOPIC, queries.collect());
    }

    fn result(&self, (): &(), partition: i32, subject: Subject) -> Result<Response, Infallible> {
        let world = &mut *self.0.borrow_mut();
        loop {
            let now = world.now();
            let polled = (world.mirror).poll_query(&now, TOPIC, &query(partition, subject));
            world.carry_out();
            match polled {
                Polled::Download(download) => return Ok(download.read().0),
                Polled::Response(Response::Pending) => world.run_until(world.now_ms + 5),
                Polled::Response(Response::Unavailable(reason)) => {
                    return Ok(Response::Refused(reason));
                }
                Polled::Response(response) => return Ok(response),
            }
            assert!(world.now_ms < 10_000_000, "no result for {subject:?}");
        }
    }

    fn now(&self) -> Duration {
        self.0.borrow().now().monotonic
    }
}

/// A site with a round trip of up to 100 ms, which has forwarded what `fill` appends.
fn forwarded(seed: u64, fill: impl Fn(&mut World, i32)) -> World {
    let weather = Weather {
        latency_ms: 50,
        ..Weather::CALM
    };
    let mut world = World::new(seed, PARTITION_COUNT, weather, |options| {
        options.mapping = PartitionMapping::Preserve;
    });
    (0..PARTITION_COUNT).for_each(|partition| fill(&mut world, partition));
    world.finish(600_000);
    world.mirror.begin_verification(&world.now(), RUN);
    world.carry_out();
    world.run_until(world.now_ms + 5_000);
    world
}

/// Plans each source partition as a pass of its own; also returns the ms that this took.
fn plan(world: World) -> (Vec<Pass<()>>, u64) {
    let plan = |partition| world.mirror.verification_plan(World::key(partition), TOPIC);
    let passes = (0..PARTITION_COUNT).map(|partition| Pass::new((), vec![plan(partition)]));
    let mut passes = Vec::from_iter(passes);
    let began_ms = world.now_ms;
    let command = Command(RefCell::new(world));
    let Ok(()) = plan_downloads(&command, &mut passes);
    (passes, command.0.into_inner().now_ms - began_ms)
}

fn assert_sampled(pass: &Pass<()>, partition: i32, count: i32) {
    assert_eq!(pass.failure, None);
    let download = &pass.downloads[0];
    let offsets = 0..i64::from(count);
    assert_eq!(
        (download.partition, &download.offsets),
        (partition, &offsets)
    );
    let sample = download.sample.as_ref().expect("a sample");
    let source = (World::key(partition).topic_id.0, partition);
    assert_eq!(sample.runs, [(source, offsets, false)]);
}

fn fill_small(world: &mut World, partition: i32) {
    world.append(partition, u64::from(1 + partition.unsigned_abs() % 9));
}

#[test]
fn a_hundred_small_targets_take_a_few_round_trips() {
    for seed in crate::seeds(0..3) {
        let (passes, time_ms) = plan(forwarded(seed, fill_small));
        assert!(time_ms <= 800, "seed {seed}: {time_ms} ms");
        for (pass, partition) in passes.iter().zip(0..) {
            assert_sampled(pass, partition, 1 + partition % 9);
        }
    }
}

#[test]
fn a_batch_that_a_shared_fetch_leaves_out_is_fetched_alone() {
    let world = forwarded(1, |world, partition| {
        world.append_large(partition, if partition % 3 == 0 { 100 } else { 40_000 });
    });
    let (passes, time_ms) = plan(world);
    assert!(time_ms <= 4_000, "{time_ms} ms");
    for (pass, partition) in passes.iter().zip(0..) {
        assert_sampled(pass, partition, 1);
        assert_eq!(pass.sample_bytes > 40_000, partition % 3 != 0);
    }
}

#[test]
fn a_target_without_a_leader_fails_alone() {
    let mut world = forwarded(2, fill_small);
    world.centre.leaderless.insert(5);
    world.mirror.begin_verification(&world.now(), RUN + 1);
    world.carry_out();
    world.run_until(world.now_ms + 1_000);
    let (passes, _) = plan(world);
    for (pass, partition) in passes.iter().zip(0..) {
        match partition {
            5 => assert!(
                pass.failure
                    .as_ref()
                    .is_some_and(|it| it.contains("no leader"))
            ),
            _ => assert_sampled(pass, partition, 1 + partition % 9),
        }
    }
}
