//! The controller's real planners and catalog, on a model of the nodes: no logs, Raft or links.
//!
//! Reading order     `site` (the model and its checks), this file (seeded runs), `cases`.
//! Variables         `PLANNER_SEEDS=n` runs n seeds.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test stops at the first surprise"
)]

use std::collections::BTreeSet;
use std::panic::{self, AssertUnwindSafe};

use cluster::control::Operation;
use kafka_lite::catalog::NodeRole;
use test_seeds::{KnownFailure, KnownFailures};
use test_sim::random::Random;

use crate::planners::site::Site;

mod cases;
mod site;

const STEPS: usize = 80;
const NODES_MAX: usize = 6;

/// What must have happened in some run.
const KINDS: [&str; 11] = [
    "drain",
    "join",
    "reassign",
    "rebalance",
    "rebuild",
    "recover",
    "remove",
    "remove a witness",
    "replace",
    "transfer",
    "undrain",
];

/// Takes one random step, and returns its kind unless it was refused or is routine.
fn step(site: &mut Site, random: &mut Random) -> Option<&'static str> {
    let living = site.living();
    let node = living[random.below(living.len())];
    let is_witness = site.view().is_witness(node);
    match random.below(20) {
        0 => {
            site.down.insert(node);
            None
        }
        1 | 2 => {
            site.down.clone_from(&site.dead);
            None
        }
        3 => site.operate(&Operation::Drain(node)).ok().map(|()| "drain"),
        4 => (site.operate(&Operation::Undrain(node)).ok()).map(|()| "undrain"),
        5 => site
            .operate(&Operation::Remove(node))
            .ok()
            .map(|()| match is_witness {
                true => "remove a witness",
                false => "remove",
            }),
        6 => (site.operate(&Operation::Rebalance).ok()).map(|()| "rebalance"),
        7 => {
            let transfer = Operation::Transfer {
                topic: "default".to_owned(),
                partition: None,
                to: node,
            };
            site.operate(&transfer).ok().map(|()| "transfer")
        }
        8 => {
            let nodes: Vec<i32> = living.into_iter().filter(|_| random.happens(50)).collect();
            site.reassign("manual", &nodes).then_some("reassign")
        }
        9 if living.len() < NODES_MAX => site.join(random.happens(40)).map(|_| "join"),
        10 => site.rebuild(node).ok().map(|_| "rebuild"),
        11 if site.is_whole() => site.replace(node).then_some("replace"),
        12 if !is_witness && living.len() > 1 && random.happens(25) => {
            site.recover_and_join(node);
            Some("recover")
        }
        _ => {
            site.work(&mut || random.happens(60));
            None
        }
    }
}

fn run(seed: u64, kinds: &mut BTreeSet<&'static str>) -> Option<KnownFailure> {
    let mut random = Random::new(seed, 24);
    let role = [NodeRole::Standby, NodeRole::Partner][random.below(2)];
    let mut site = Site::new(2 + random.below(4), role);
    // The other runs meet their first faults in protocol version 1.
    if random.happens(70) {
        site.settle();
        if random.happens(50) {
            site.join(true);
        }
    }
    site.create("default", -1);
    site.create("manual", -1);
    site.create("single", 1);
    site.create("double", 2);
    let outcome = panic::catch_unwind(AssertUnwindSafe(|| {
        for _ in 0..STEPS {
            kinds.extend(step(&mut site, &mut random));
        }
        site.settle();
    }));
    assert!(outcome.is_ok(), "seed {seed}:\n{}", site.trace.join("\n"));
    site.has_rebuilt_while_growing
        .then_some(KnownFailure::RebuildWhileGrowing)
}

#[test]
fn operations_and_faults_lose_no_replica_and_end_in_a_whole_cluster() {
    let seeds = test_seeds::choose("PLANNER_SEEDS", 0..10, 100);
    let mut kinds = BTreeSet::new();
    let mut known = KnownFailures::default();
    for seed in seeds {
        known.record(seed, run(seed, &mut kinds));
    }
    known.assert_rare();
    assert_eq!(kinds, BTreeSet::from(KINDS));
}
