//! One node's clock jumps, while nodes restart and links fail. Each node runs the real
//! [`ClusterTime`], and would expire records whenever that is agreed.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster::time::{ClusterTime, LocalTime, Nodes, SKEW_MAX_MS};
use replication::planted::Bug;
use test_sim::random::Random;

use crate::cluster::planted::assert_found;
use crate::cluster::play_alone;

const START_MS: i64 = 1_800_000_000_000;
const MONTH_MS: i64 = 30 * 86_400_000;
const ERRORS_MS: [i64; 6] = [0, 360_000, -360_000, MONTH_MS, -MONTH_MS, -START_MS];
const SEEDS: u64 = 200;
/// Rounds of beats, a second apart, between two faults.
const ROUNDS: usize = 80;

#[derive(Default)]
struct Node {
    time: ClusterTime,
    uptime: Duration,
    error_ms: i64,
    is_cut_off: bool,
}

struct Site {
    nodes: Vec<Node>,
    members: Vec<i32>,
    voters: Vec<i32>,
    true_ms: i64,
}

impl Site {
    /// One round of beats. Returns the nodes that each one names as wrong.
    fn beat(&mut self) -> BTreeSet<Vec<i32>> {
        self.true_ms += 1000;
        let all = self.members.iter().copied().zip(&self.nodes);
        let beats: Vec<(i32, i64)> = all
            .filter(|(_, node)| !node.is_cut_off)
            .map(|(id, node)| (id, self.true_ms + node.error_ms))
            .collect();
        let mut named = BTreeSet::new();
        for (own, node) in self.members.iter().copied().zip(&mut self.nodes) {
            node.uptime += Duration::from_secs(1);
            let mut up = Vec::new();
            for (id, wall_ms) in beats.iter().filter(|one| one.0 != own && !node.is_cut_off) {
                node.time.handle_beat(*id, *wall_ms, node.uptime);
                up.push(*id);
            }
            let now = LocalTime {
                monotonic: node.uptime,
                wall_ms: self.true_ms + node.error_ms,
            };
            let (voters, members) = (&self.voters, &self.members);
            let nodes = Nodes {
                own,
                voters,
                members,
                up: &up,
            };
            let agreement = node.time.evaluate(nodes, now);
            let error_ms = now.follow(agreement.origin_ms) - self.true_ms;
            assert!(
                !agreement.is_agreed || error_ms.unsigned_abs() <= SKEW_MAX_MS,
                "[expiry] n{own} expires by a time that is wrong by {error_ms} ms"
            );
            named.insert(agreement.skewed);
        }
        named
    }
}

fn simulate(seed: u64) {
    let mut random = Random::new(seed, 0);
    let (count, voters) = [(3, 3), (5, 5), (2, 1)][random.below(3)];
    let mut site = Site {
        nodes: (0..count).map(|_| Node::default()).collect(),
        members: (0..count).collect(),
        voters: (0..voters).collect(),
        true_ms: START_MS,
    };
    let victim = random.below(site.nodes.len());
    for _ in 0..12 {
        let hit = random.below(site.nodes.len());
        match random.below(3) {
            0 => site.nodes[victim].error_ms = ERRORS_MS[random.below(ERRORS_MS.len())],
            1 => site.nodes[hit].is_cut_off ^= true,
            _ => {
                let node = &mut site.nodes[hit];
                (node.time, node.uptime) = Default::default();
            }
        }
        (0..random.below(ROUNDS)).for_each(|_| drop(site.beat()));
    }
    site.nodes
        .iter_mut()
        .for_each(|node| node.is_cut_off = false);
    (0..ROUNDS).for_each(|_| drop(site.beat()));
    let is_wrong = site.nodes[victim].error_ms != 0;
    for named in site.beat() {
        // Of two clocks, nothing may show which is the wrong one.
        let is_named = named.contains(&site.members[victim]) || count == 2 && !named.is_empty();
        assert!(
            is_named == is_wrong,
            "[named clock] {named:?}, not n{victim}"
        );
    }
}

#[test]
fn one_wrong_clock_expires_nothing_and_is_named() {
    for seed in test_seeds::shifted(0..SEEDS) {
        assert_eq!(play_alone(|| simulate(seed)).failure, None, "seed {seed}");
    }
}

#[test]
fn planted_bugs_of_clocks_are_found() {
    let bugs = [
        (Bug::OwnClockExpires, "[expiry]", 0),
        (Bug::PrimaryTrustsOwnClock, "[expiry]", 14),
        (Bug::WrongClockNotNamed, "[named clock]", 0),
    ];
    assert_found(&bugs, 0..SEEDS, |seed| play_alone(|| simulate(seed)));
}
