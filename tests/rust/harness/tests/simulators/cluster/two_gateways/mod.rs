//! Sites with two gateways, under all other faults: a witness, a standby after a rolling upgrade,
//! and the recovery of one survivor.
//!
//! Variables         `SITE_SEEDS=first..end` chooses the seeds; `CLUSTER_TRACE` as in `main`.

mod recovery;
mod restore;
mod upgrade;
pub(crate) mod witness;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;

use cluster::Roles;

use crate::cluster::Run;
use crate::cluster::model::View;
use crate::cluster::node::Hosted;
use crate::cluster::scenario::node_id;
use crate::cluster::world::{Counters, World};

pub(crate) const DEFAULT_SEEDS: Range<u64> = 0..2;
pub(crate) const EXTRA_SEEDS_MAX: u64 = 60;

/// The roles of the nodes. Other runs have none.
#[derive(Default)]
pub(crate) struct Site {
    witnesses: RefCell<Vec<usize>>,
    standby: Cell<Option<usize>>,
    /// Nodes that never start again.
    barred: RefCell<Vec<usize>>,
    /// The highest log end that each data node has had, by partition and node.
    log_ends: RefCell<BTreeMap<(usize, usize), i64>>,
}

impl Site {
    pub(crate) fn roles(&self) -> Roles {
        Roles {
            witnesses: self
                .witnesses
                .borrow()
                .iter()
                .copied()
                .map(node_id)
                .collect(),
            standby: self.standby.get().map(node_id),
        }
    }

    pub(crate) fn is_witness(&self, node: usize) -> bool {
        self.witnesses.borrow().contains(&node)
    }

    pub(crate) fn bar(&self, node: usize) {
        self.barred.borrow_mut().push(node);
    }

    pub(crate) fn is_barred(&self, node: usize) -> bool {
        self.barred.borrow().contains(&node)
    }

    /// Checks a replica that has changed from `old` to `new`.
    pub(crate) fn check_change(&self, world: &World, hosted: &Hosted, old: &View, new: &View) {
        let is_standby = self.standby.get() == Some(hosted.node);
        assert!(
            !is_standby || !new.leads,
            "[roles] {hosted:?} is a standby and {new}"
        );
        let is_controller = world.scenario.partitions[hosted.partition].is_controller;
        if self.is_witness(hosted.node) && !is_controller {
            return witness::check(world, hosted, old, new);
        }
        let mut log_ends = self.log_ends.borrow_mut();
        let end = log_ends.entry((hosted.partition, hosted.node)).or_default();
        *end = new.log_end.max(*end);
    }
}

impl World {
    /// Makes a node a witness, before its first start.
    pub(crate) fn add_witness(&self, node: usize) {
        self.site.witnesses.borrow_mut().push(node);
        for model in &self.models {
            model.borrow_mut().witnesses.push(node);
        }
    }
}

/// Runs the seeds, and a few more if that is needed for all of `required` to occur.
#[expect(clippy::print_stdout, reason = "the counters, for --nocapture")]
pub(crate) fn run_seeds(simulate: fn(u64, bool) -> Run, required: &[&str]) {
    let seeds = test_seeds::choose("SITE_SEEDS", DEFAULT_SEEDS, 100);
    let (mut total, mut failed) = (Counters::new(), Vec::new());
    let is_replay = seeds.clone().count() < DEFAULT_SEEDS.count();
    let mut known = test_seeds::KnownFailures::default();
    for seed in seeds.start..seeds.end + EXTRA_SEEDS_MAX {
        let is_covered = required.iter().all(|what| total.contains_key(what));
        if seed >= seeds.end && (is_covered || is_replay) {
            break;
        }
        let run = simulate(seed, false);
        known.record(seed, crate::cluster::known_failure::find(&run.counters));
        for (what, count) in run.counters {
            *total.entry(what).or_default() += count;
        }
        if let Some(failure) = run.failure {
            println!("seed {seed} {}", failure.lines().nth(1).unwrap_or_default());
            failed.push(seed);
        }
    }
    println!("{total:?}");
    if let Some(seed) = failed.first() {
        let run = simulate(*seed, true);
        let lines = std::env::var("CLUSTER_TRACE").map_or(60, |lines| lines.parse().unwrap());
        let trace = run.trace[run.trace.len().saturating_sub(lines)..].join("\n");
        let failure = run.failure.expect("a failure replays");
        panic!("{trace}\nseed {seed} {failure}\nseeds that fail: {failed:?}");
    }
    known.assert_rare();
    let missing = required.iter().filter(|what| !total.contains_key(*what));
    let missing: Vec<_> = missing.collect();
    assert!(
        missing.is_empty() || is_replay,
        "never occurred: {missing:?}"
    );
}
