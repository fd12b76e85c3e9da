//! Sites with two gateways, under all other faults: a witness, a standby after a rolling upgrade,
//! and the recovery of one survivor.
//!
//! Variables         `SITE_SEEDS=first..end` chooses the seeds; `CLUSTER_TRACE` as in `main`.

mod recovery;
mod upgrade;
mod witness;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;

use cluster::Roles;

use crate::Run;
use crate::model::View;
use crate::node::Hosted;
use crate::scenario::node_id;
use crate::world::{Counters, World};

const DEFAULT_SEEDS: Range<u64> = 0..2;

/// The roles of the nodes. Other runs have none.
#[derive(Default)]
pub(crate) struct Site {
    pub(crate) witness: Option<usize>,
    standby: Cell<Option<usize>>,
    /// Nodes that never start again.
    barred: RefCell<Vec<usize>>,
    /// The highest log end that each data node has had, by partition and node.
    log_ends: RefCell<BTreeMap<(usize, usize), i64>>,
}

impl Site {
    pub(crate) fn roles(&self) -> Roles {
        Roles {
            witnesses: self.witness.map(node_id).into_iter().collect(),
            standby: self.standby.get().map(node_id),
        }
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
        if self.witness == Some(hosted.node) {
            return witness::check(world, hosted, old, new);
        }
        let mut log_ends = self.log_ends.borrow_mut();
        let end = log_ends.entry((hosted.partition, hosted.node)).or_default();
        *end = new.log_end.max(*end);
    }
}

/// Runs the seeds, and requires that all of `required` occurred.
#[expect(clippy::print_stdout, reason = "the counters, for --nocapture")]
fn run_seeds(simulate: fn(u64, bool) -> Run, required: &[&str]) {
    let seeds = std::env::var("SITE_SEEDS").map_or(DEFAULT_SEEDS, |text| {
        let (first, end) = text.split_once("..").expect("first..end");
        first.parse().expect("a number")..end.parse().expect("a number")
    });
    let (mut total, mut failed) = (Counters::new(), Vec::new());
    for seed in seeds.clone() {
        let run = simulate(seed, false);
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
    let missing = required.iter().filter(|what| !total.contains_key(*what));
    let missing: Vec<_> = missing.collect();
    assert!(
        missing.is_empty() || seeds.count() < DEFAULT_SEEDS.count(),
        "never occurred: {missing:?}"
    );
}
