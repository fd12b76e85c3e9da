//! A cluster of three or five nodes in one thread: real storage engines and real `Groups` on faulty
//! disks, with a faulty network between them. One seed is one run.
//!
//! Reading order     `story` (the course of a run), `model` and `audit` (the checks), `faults`.
//! Variables         `CLUSTER_SEEDS=first..end` chooses the seeds. `CLUSTER_TRACE=n` prints the
//!                   last n lines of the trace of a failure. `CLUSTER_BUG=name` plants a bug.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test stops at the first surprise"
)]

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use crate::cluster::world::{Counters, World};
use crate::failure::failure_of;

mod append;
mod audit;
mod calls;
mod clocks;
mod coordinator;
mod corruption;
mod damage;
mod faults;
mod fence;
mod full_disk;
mod housekeeping;
mod identity;
mod known_failure;
mod liveness;
mod log_start;
mod mirroring;
mod model;
mod moves;
mod mqtt_home;
mod mutual_repair;
mod network;
mod node;
mod operator;
mod packing;
mod peers;
mod planted;
mod producer;
mod scenario;
mod state_log;
mod story;
mod transactions;
mod two_gateways;
mod world;

const DEFAULT_SEEDS: Range<u64> = 0..16;

/// Every range of seeds that is as long as the default one goes on until it has met all of these.
const REQUIRED: [&str; 42] = [
    "DeleteRecords",
    "acknowledgements",
    "chased leaders",
    "committed batches with a fence",
    "compactions",
    "compared disks",
    "compared reads",
    "completed drains",
    "copies",
    "delays",
    "direct batches",
    "elections",
    "failed disks",
    "failed installs",
    "failovers from sleep",
    "fenced batches",
    "fences",
    "full disks",
    "growths",
    "joint voter sets",
    "journaled batches",
    "kills",
    "lost frames",
    "moves",
    "one-way partitions",
    "partitions",
    "pauses",
    "power cuts",
    "power cuts of all nodes",
    "reads with holes",
    "recognised retries",
    "removed tombstones",
    "requested log starts",
    "resets",
    "retentions",
    "silent peers",
    "sleeping clusters",
    "slow disks",
    "transfers",
    "truncations",
    "unknown outcomes",
    "votes",
];

pub(crate) struct Run {
    /// The message and the place of the panic.
    failure: Option<String>,
    counters: Counters,
    fingerprint: u64,
    trace: Vec<String>,
}

fn simulate(seed: u64, is_traced: bool) -> Run {
    let world = World::new(seed, is_traced);
    play(&world, story::run(world.clone()))
}

/// Runs a course that needs no [`World`].
fn play_alone(simulation: impl FnOnce()) -> Run {
    Run {
        failure: failure_of(simulation),
        counters: Counters::new(),
        fingerprint: 0,
        trace: Vec::new(),
    }
}

fn play(world: &Rc<World>, story: impl Future<Output = ()> + 'static) -> Run {
    let run = Run {
        failure: failure_of(|| world.run(story)),
        counters: world.counters.take(),
        fingerprint: world.fingerprint(),
        trace: world.trace.as_ref().map(RefCell::take).unwrap_or_default(),
    };
    world.dismantle();
    run
}

/// Replays a failed seed with a trace.
fn explain(seed: u64) -> String {
    let run = simulate(seed, true);
    let lines = std::env::var("CLUSTER_TRACE").map_or(60, |lines| lines.parse().unwrap());
    format!(
        "{:?}\n{}\nseed {seed} {}\nreplay: CLUSTER_SEEDS={seed}..{} cargo test -p tests --test \
         simulators survives",
        scenario::Scenario::new(seed),
        run.trace[run.trace.len().saturating_sub(lines)..].join("\n"),
        run.failure.expect("a failure replays"),
        seed + 1,
    )
}

/// The seeds of a scenario that `CLUSTER_SEEDS` controls.
fn cluster_seeds(fixed: Range<u64>) -> Range<u64> {
    test_seeds::choose("CLUSTER_SEEDS", fixed, 600)
}

fn seeds() -> Range<u64> {
    cluster_seeds(DEFAULT_SEEDS)
}

#[test]
#[expect(clippy::print_stdout, reason = "the counters, for --nocapture")]
fn the_cluster_survives_every_fault() {
    planted::plant_from_environment(planted::BUGS);
    let mut total = Counters::new();
    // The seeds that fail, by the place of the panic.
    let mut failures: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    let is_replay = seeds().count() < DEFAULT_SEEDS.count();
    for seed in seeds().start..seeds().end + two_gateways::EXTRA_SEEDS_MAX {
        let is_covered = REQUIRED.iter().all(|what| total.contains_key(what));
        if seed >= seeds().end && (is_covered || is_replay) {
            break;
        }
        let run = simulate(seed, false);
        for (what, count) in run.counters {
            *total.entry(what).or_default() += count;
        }
        if let Some(failure) = run.failure {
            println!(
                "seed {seed} {}",
                failure.lines().take(2).collect::<Vec<_>>().join(" ")
            );
            let place = failure.lines().next().unwrap_or_default().to_owned();
            failures.entry(place).or_default().push(seed);
        }
    }
    println!("{total:?}");
    let explained = failures
        .values()
        .map(|seeds| format!("{}\nseeds that fail there: {seeds:?}", explain(seeds[0])));
    let explained: Vec<String> = explained.collect();
    assert!(explained.is_empty(), "{}", explained.join("\n\n"));
    if !is_replay {
        let missing = REQUIRED.iter().filter(|what| !total.contains_key(*what));
        let missing: Vec<_> = missing.collect();
        assert!(missing.is_empty(), "never occurred: {missing:?}");
    }
}

#[test]
fn a_seed_replays_exactly_and_another_seed_differs() {
    let [first, again, other] = [1, 1, 2].map(|seed| simulate(seed, true));
    assert!(first.trace.len() > 1000);
    assert!(first.trace == again.trace && first.counters == again.counters);
    assert_eq!(first.fingerprint, again.fingerprint);
    assert_ne!(first.fingerprint, other.fingerprint);
    // Else the trace of a failure would show another run.
    assert_eq!(first.fingerprint, simulate(1, false).fingerprint);
}
