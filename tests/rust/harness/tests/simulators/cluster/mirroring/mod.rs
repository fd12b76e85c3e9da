//! The same cluster and faults with a mirror: every process runs the real `Mirror`, the leader of a
//! fourth partition runs the real `StateKeeper` on a `StateLog`, and all send to the centre of the
//! mirror's own simulation. Retention and compaction take whatever the mirror does not hold.
//!
//! Reading order     this file (the run and its checks), `runner`, `state`, `uplink`.
//! Variables         `CLUSTER_SEEDS` and `CLUSTER_TRACE`, as for the other runs.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::{Rc, Weak};
use std::time::Duration;

use mirror::PartitionMapping;
use mirror_state::progress::{Progress, StateKey};
use replication::planted::Bug;

use self::runner::Runner;
use self::simulation::centre::{Centre, Faults, Seen, value_of};
use self::simulation::random::Random;
use crate::cluster::audit::is_visible;
use crate::cluster::node::{Hosted, Process};
use crate::cluster::producer::Producer;
use crate::cluster::story::{disturb, wait_until};
use crate::cluster::world::{Counters, World};
use crate::cluster::{Run, play};

mod runner;
mod state;
mod uplink;

#[path = "../../../../../../../mirror/tests/simulation"]
#[allow(
    dead_code,
    unused_imports,
    reason = "the mirror's own tests use the rest"
)]
mod simulation {
    pub(super) mod centre;
    pub(super) mod random;
}

const TOPIC: &str = "sensors";
/// Only partitions below it are mirrored.
const STATE_PARTITION: usize = 3;
const DEFAULT_SEEDS: Range<u64> = 0..8;
/// For each step after the faults. A lane pauses for up to 30 s between retries.
const PATIENCE: Duration = Duration::from_secs(120);

/// Every range of seeds that is as long as the default one meets all of these.
const REQUIRED: [&str; 8] = [
    "batches of deposed leaders",
    "claims with batches in flight",
    "compactions",
    "loads of the mirror's state",
    "mirrored records",
    "refused state writes",
    "retentions",
    "unknown state writes",
];

/// A mistake in the wiring of the mirror that the checks must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mistake {
    /// A new leader ignores the batches that the old one had in flight.
    IgnoresIntents,
    /// A leader holds nothing back from retention until its claim is answered.
    HoldsOnlyAfterClaim,
    /// A follower compacts all that it has received as a copy.
    CompactsCopies,
    /// The leader of the state partition stores writes that its keeper refuses.
    StoresRefusedWrites,
    /// A lane reads the log as it is stored, with the batches of aborted transactions.
    ReadsAborted,
}

/// What a run with a mirror has beside the cluster.
pub(crate) struct Mirroring {
    centre: RefCell<Centre>,
    /// Those that are mirrored.
    partitions: Vec<usize>,
    /// By node.
    runners: Vec<RefCell<Weak<Runner>>>,
    mapping: PartitionMapping,
    batch_bytes: usize,
    /// The wall clock at the start. A late one makes every record a backlog whose producer the
    /// centre might forget.
    wall_start_ms: i64,
    mistake: Option<Mistake>,
}

impl Mirroring {
    fn new(seed: u64, nodes: usize, partitions: Vec<usize>, mistake: Option<Mistake>) -> Self {
        let mut random = Random::new(seed, 20);
        let mut centre = Centre::new(Random::new(seed, 21), 3);
        if random.below(2) == 0 {
            centre.faults = Faults {
                refuse_before: 20,
                refuse_after: 20,
                move_leader: 10,
                lag: 5,
                elect: 100,
                ..Faults::default()
            };
        }
        Self {
            centre: RefCell::new(centre),
            partitions,
            runners: (0..nodes).map(|_| RefCell::default()).collect(),
            mapping: match random.below(4) {
                0 => PartitionMapping::Key,
                _ => PartitionMapping::Sticky,
            },
            batch_bytes: if random.below(2) == 0 { 1024 } else { 65_536 },
            wall_start_ms: if random.below(4) == 0 { 1 << 32 } else { 2000 },
            mistake,
        }
    }

    fn of(world: &World) -> &Self {
        world.mirroring.as_ref().unwrap()
    }

    fn runner(&self, node: usize) -> Option<Rc<Runner>> {
        self.runners[node].borrow().upgrade()
    }
}

/// Gives a world a mirror of `partitions` and its state partition, before the run.
pub(crate) fn add(world: &mut World, partitions: Vec<usize>, mistake: Option<Mistake>) {
    let (seed, nodes) = (world.scenario.seed, world.nodes.len());
    assert_eq!(world.models.len(), STATE_PARTITION);
    world.add_state_partition(seed);
    world.mirroring = Some(Mirroring::new(seed, nodes, partitions, mistake));
}

/// Starts the mirror of a process, if this run has one.
pub(crate) fn start(world: &Rc<World>, process: &Rc<Process>) {
    if let Some(mirroring) = &world.mirroring {
        let runner = Runner::start(world, process);
        mirroring.runners[process.node].replace(Rc::downgrade(&runner));
    }
}

/// The first offset that retention and compaction must leave, by the daemon's rules. Unlike the
/// daemon it also holds back the compaction of a lone replica, so that every record must arrive.
pub(crate) fn hold_from(world: &World, hosted: &Hosted) -> Option<i64> {
    let mirroring = world.mirroring.as_ref();
    let mirroring = mirroring.filter(|one| one.partitions.contains(&hosted.partition))?;
    let runner = mirroring.runner(hosted.node);
    let of_lanes = runner.and_then(|runner| runner.hold_from(hosted.partition));
    if of_lanes.is_some() || mirroring.mistake == Some(Mistake::HoldsOnlyAfterClaim) {
        return of_lanes;
    }
    let replica = &hosted.replica;
    let floor = match replica.has_peers() && replica.leadership().is_none() {
        true if mirroring.mistake == Some(Mistake::CompactsCopies) => replica.compactable_end(),
        true => replica.floor_offset(),
        false => 0,
    };
    Some(floor.max(replica.log().log_start_offset()))
}

/// `offset`, or less if the mirror still needs records below it.
pub(crate) fn below_hold(world: &World, hosted: &Hosted, offset: i64) -> i64 {
    hold_from(world, hosted).map_or(offset, |held| held.min(offset))
}

fn simulate(seed: u64, mistake: Option<Mistake>, is_traced: bool) -> Run {
    let mut world = World::new(seed, is_traced);
    let new = Rc::get_mut(&mut world).unwrap();
    add(new, (0..STATE_PARTITION).collect(), mistake);
    play(&world, run(world.clone()))
}

async fn run(world: Rc<World>) {
    for number in 0..world.producers.len() {
        world.spawn(|world| async move { world.producers[number].run(&world).await });
    }
    disturb(&world).await;
    world.is_healing.set(true);
    wait_until(&world, PATIENCE, "the faults end", || {
        let is_up = world.nodes.iter().all(|node| node.process().is_some());
        is_up && world.active_faults.get() == 0
    })
    .await;
    world.is_loaded.set(false);
    wait_until(&world, PATIENCE, "all batches are acknowledged", || {
        world.producers.iter().all(Producer::is_idle)
    })
    .await;
    check_centre(&world).await;
}

/// Waits for the mirror, once nothing is written any more, and checks what has arrived.
pub(crate) async fn check_centre(world: &World) {
    let partitions = &Mirroring::of(world).partitions;
    wait_until(world, PATIENCE, "the mirror has caught up", || {
        partitions.iter().all(|one| is_mirrored(world, *one))
    })
    .await;
    // Requests of dead processes may still be on their way.
    world.sleep(uplink::DELAY_MAX * 5).await;
    let seen = Mirroring::of(world).centre.borrow().seen(TOPIC);
    for partition in partitions {
        check_arrived(world, *partition, &seen);
    }
    check_state(world);
}

fn is_mirrored(world: &World, partition: usize) -> bool {
    let end = world.models[partition].borrow().committed_end();
    let leader = world.leader_of(partition);
    let runner = leader.and_then(|leader| Mirroring::of(world).runner(leader.node));
    end == 0 || runner.is_some_and(|runner| runner.has_delivered(partition, end))
}

/// The centre has every committed record once: in the order of the log, or by key in that of its
/// key. It has no marker and nothing of an aborted transaction.
fn check_arrived(world: &World, partition: usize, seen: &[Seen]) {
    let model = world.models[partition].borrow();
    let is_by_key = Mirroring::of(world).mapping == PartitionMapping::Key;
    let (mut arrived, mut last_offsets) = (BTreeSet::new(), BTreeMap::new());
    let is_own = |one: &&Seen| usize::try_from(one.partition) == Ok(partition);
    for one in seen.iter().filter(is_own) {
        let offset = one.offset;
        let committed = model.record_at(offset);
        let committed = committed.unwrap_or_else(|| panic!("[mirror] not committed: {one:?}"));
        let (key, value) = &committed.batch.records[committed.index_in_batch];
        assert!(one.gap.is_none(), "[mirror loss] {one:?}");
        assert!(
            is_visible(world, partition, offset),
            "[mirror aborted] {one:?}"
        );
        assert!(one.value == value_of(value.as_deref()), "[mirror] {one:?}");
        assert!(arrived.insert(offset), "[mirror duplicate] {one:?}");
        let last = last_offsets.insert(is_by_key.then_some(key), offset);
        assert!(last < Some(offset), "[mirror order] {one:?} after {last:?}");
        world.count("mirrored records");
    }
    let mut expected = (0..model.committed_end()).filter(|one| is_visible(world, partition, *one));
    let missing = expected.find(|offset| !arrived.contains(offset));
    assert!(missing.is_none(), "[mirror loss] p{partition}: {missing:?}");
}

/// In the committed state, no write follows the claim of a later leader, and each lane keeps
/// its producer id for the batches that it has begun.
fn check_state(world: &World) {
    let has_faulty_centre = Mirroring::of(world).centre.borrow().faults.refuse_after > 0;
    let (mut claims, mut producers) = (BTreeMap::new(), BTreeMap::new());
    for record in &world.models[STATE_PARTITION].borrow().committed {
        let (key, value) = &record.batch.records[0];
        let key = StateKey::decode(key.as_deref().unwrap()).unwrap();
        let value = value.as_deref().unwrap();
        if let StateKey::Claim(_, source) = key {
            let epoch = i32::from_be_bytes(*value.last_chunk().unwrap());
            let last = claims.insert(source, epoch);
            assert!(last <= Some(epoch), "[fence] claim {epoch} after {last:?}");
        } else if let StateKey::Lane(_, lane) = key {
            let progress = Progress::decode(value).unwrap();
            let claim = claims.get(&lane.source);
            let is_of_claimant = claim == Some(&progress.leader_epoch);
            assert!(is_of_claimant, "[fence] {progress:?} after claim {claim:?}");
            // Errors of the centre may force a new id, with or without a failover.
            if !progress.in_flight.is_empty()
                && let Some((last, end)) =
                    producers.insert(lane, (progress.producer, progress.next_offset()))
                && last != progress.producer
                && progress.cursor < end
            {
                assert!(
                    has_faulty_centre,
                    "[producer id] {progress:?} after {last:?}"
                );
                world.count("new producer ids");
            }
        }
    }
}

fn explain(seed: u64) -> String {
    let run = simulate(seed, None, true);
    let lines = std::env::var("CLUSTER_TRACE").map_or(60, |lines| lines.parse().unwrap());
    format!(
        "{}\nseed {seed} {}\nreplay: CLUSTER_SEEDS={seed}..{} cargo test -p tests --test \
         simulators the_centre",
        run.trace[run.trace.len().saturating_sub(lines)..].join("\n"),
        run.failure.expect("a failure replays"),
        seed + 1,
    )
}

#[test]
#[expect(clippy::print_stdout, reason = "the counters, for --nocapture")]
fn the_centre_has_every_record_once_and_in_order() {
    let seeds = crate::cluster::cluster_seeds(DEFAULT_SEEDS);
    let (mut total, mut failed) = (Counters::new(), Vec::new());
    for seed in seeds.clone() {
        let run = simulate(seed, None, false);
        for (what, count) in run.counters {
            *total.entry(what).or_default() += count;
        }
        if let Some(failure) = run.failure {
            println!("seed {seed} {}", failure.lines().nth(1).unwrap_or_default());
            failed.push(seed);
        }
    }
    println!("{total:?}");
    if let Some(first) = failed.first() {
        panic!("{}\nseeds that fail: {failed:?}", explain(*first));
    }
    if seeds.count() >= DEFAULT_SEEDS.count() {
        let missing = REQUIRED.iter().filter(|what| !total.contains_key(*what));
        let missing: Vec<_> = missing.collect();
        assert!(missing.is_empty(), "never occurred: {missing:?}");
    }
}

/// With this seed a partition moves to one other node, which gets no request to take over.
#[test]
fn a_follower_that_becomes_the_only_replica_elects_itself() {
    assert_eq!(simulate(481_686, None, false).failure, None);
}

#[test]
fn mistakes_in_the_wiring_of_the_mirror_are_found() {
    // Each with its check, and a seed from which the search is short.
    for (mistake, check, first) in [
        (Mistake::IgnoresIntents, "[mirror duplicate]", 0),
        (Mistake::HoldsOnlyAfterClaim, "[mirror loss]", 2),
        (Mistake::CompactsCopies, "[mirror loss]", 47),
        (Mistake::StoresRefusedWrites, "[fence]", 118),
    ] {
        let run = |seed| simulate(seed, Some(mistake), false);
        let found = crate::cluster::planted::search(mistake, check, first, run);
        assert!(found.is_some(), "{mistake:?} was not found");
    }
}

#[test]
fn a_mirror_state_that_is_served_after_a_partial_load_is_found() {
    let bugs = [(Bug::ServesPartialLoad, "[partial state]", 89)];
    crate::cluster::planted::assert_found(&bugs, DEFAULT_SEEDS, |seed| simulate(seed, None, false));
}
