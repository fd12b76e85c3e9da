//! No replica of a partition is intact: on three or five data nodes, or on two beside a witness.
//!
//! The partition must take writes again within a bound, and every record that is intact on some
//! disk must become readable on all. `audit` fails a reader that misses any other record than
//! those that this file has declared as destroyed.

use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use cluster::SpareLogs;
use kafka_lite::producer::batch_headers;
use replication::planted::Bug;
use storage_journal::options::OnCorruption;
use test_sim::disk::LOSSES;

use crate::cluster::corruption::scrub_until_clean;
use crate::cluster::node::{Ending, SimLog};
use crate::cluster::operator::{Placement, place};
use crate::cluster::scenario::{Scenario, ms};
use crate::cluster::story::{PATIENCE, converge, produce_more, wait_until};
use crate::cluster::two_gateways::run_seeds;
use crate::cluster::two_gateways::witness::{WITNESS, set_cut_off};
use crate::cluster::world::World;
use crate::cluster::{Run, play};

const PARTITION: usize = 0;

const COURSES: [&str; 5] = [
    "damage in different places",
    "damage in one place",
    "briefly absent copies",
    "long absent copies",
    "copies in a rebuilt directory",
];

/// Where a replica stores a batch.
#[derive(Clone, Debug)]
struct Stored {
    offsets: Range<i64>,
    path: String,
    positions: Range<usize>,
}

fn simulate(seed: u64, is_traced: bool) -> Run {
    let mut scenario = Scenario::new(seed);
    let voters = if seed % 3 == 2 { 5 } else { 3 };
    // The last node stands for a rebuilt directory.
    (scenario.nodes, scenario.moves_replicas) = (voters + 1, true);
    scenario.on_corruption = OnCorruption::Continue;
    for plan in &mut scenario.partitions {
        (plan.is_compacted, plan.is_trimmed) = (false, false);
        plan.founders = (0..voters).collect();
    }
    let world = World::of(scenario, is_traced);
    if seed % 3 == 1 {
        world.add_witness(WITNESS);
    }
    play(&world, run(world.clone(), voters))
}

async fn run(world: Rc<World>, voters: usize) {
    world.is_clustered.set(true);
    (0..voters).for_each(|node| start(&world, node));
    for number in 0..world.producers.len() {
        world.spawn(|world| async move { world.producers[number].run(&world).await });
    }
    let nodes: Vec<usize> = (0..voters)
        .filter(|node| !world.site.is_witness(*node))
        .collect();
    fill(&world, &nodes).await;
    let course = usize::try_from(world.scenario.seed).unwrap() % COURSES.len();
    world.count(COURSES[course]);
    match course {
        0 => damage_different_places(&world, &nodes).await,
        1 => {
            let offsets = damage_one_place(&world, &nodes);
            lose(&world, &nodes, offsets).await;
        }
        2 | 3 => take_copy_away(&world, &nodes, course == 3).await,
        _ => rebuild(&world, &nodes).await,
    }
    produce_more(&world, PATIENCE, 3, |_| true).await;
    converge(&world).await;
    // The repaired files are what recovery expects.
    let halts = world.counted("corruption found by recovery");
    nodes.iter().for_each(|node| crash(&world, *node));
    produce_more(&world, PATIENCE, 3, |_| true).await;
    converge(&world).await;
    assert_eq!(
        world.counted("corruption found by recovery"),
        halts,
        "[recovery]"
    );
}

fn start(world: &Rc<World>, node: usize) {
    world.spawn(|world| async move { world.nodes[node].supervise(&world).await });
}

fn crash(world: &World, node: usize) {
    let endings = [Ending::Kill, Ending::PowerCut(*world.choose(&LOSSES))];
    world.nodes[node].crash(*world.choose(&endings), world.spread_ms(1000));
}

fn log_of(world: &World, node: usize) -> SimLog {
    world.nodes[node]
        .hosted(PARTITION)
        .unwrap()
        .replica
        .log()
        .clone()
}

/// Writes several segments, and waits until a witness has dropped them.
async fn fill(world: &World, nodes: &[usize]) {
    produce_more(world, PATIENCE, 5, |_| true).await;
    crash(world, nodes[0]);
    loop {
        produce_more(world, PATIENCE, 10, |_| true).await;
        converge(world).await;
        if nodes
            .iter()
            .all(|node| log_of(world, *node).segments().closed.len() >= 4)
        {
            return world.sleep(ms(3000)).await;
        }
    }
}

/// The batches in the segment files of a node.
fn stored(world: &World, node: usize) -> Vec<Stored> {
    let (disk, directory) = (world.nodes[node].disk(), log_of(world, node).directory());
    let mut found = Vec::new();
    for path in disk.paths() {
        if !path.starts_with(&format!("{directory}/")) || path.rsplit('.').next() != Some("log") {
            continue;
        }
        let mut start = 0;
        for header in batch_headers(&[Bytes::from(disk.contents(&path).unwrap())]) {
            found.push(Stored {
                offsets: header.base_offset..header.next_offset(),
                path: path.clone(),
                positions: start..start + header.size_bytes,
            });
            start += header.size_bytes;
        }
    }
    found
}

/// Flips a byte of the batch, from its byte `first` on.
fn flip(world: &World, node: usize, batch: &Stored, first: usize) {
    let last = *world.choose(&[30, batch.positions.len() - 1]);
    let position = batch.positions.start + world.between(first, last);
    world.report("flipped segments", (node, batch, position));
    world.corruption.note_hit(PARTITION, node);
    world.nodes[node].disk().flip_byte(&batch.path, position);
}

/// The bound on the repair: each node's log must pass a whole scrub.
async fn scrub(world: &Rc<World>, nodes: &[usize]) {
    for node in nodes.iter().copied() {
        world.active_faults.update(|count| count + 1);
        world.spawn(|world| async move {
            scrub_until_clean(&world, PARTITION, node).await;
            world.active_faults.update(|count| count - 1);
        });
    }
    let is_clean = || world.active_faults.get() == 0;
    wait_until(world, PATIENCE * 2, "all replicas are repaired", is_clean).await;
}

/// The first node loses up to a whole file, the others a batch. Nodes crash during the repair.
async fn damage_different_places(world: &Rc<World>, nodes: &[usize]) {
    let (mut batches, disk) = (stored(world, nodes[0]), world.nodes[nodes[0]].disk());
    let batch = world.choose(&batches).clone();
    flip(world, nodes[0], &batch, 0);
    let kind = *world.choose(&["flip", "cut", "missing", "unreadable"]);
    world.report("damaged files", kind);
    match kind {
        "cut" => disk.plant(
            &batch.path,
            &disk.contents(&batch.path).unwrap()[..batch.positions.end - 1],
        ),
        "missing" => disk.unlink(&batch.path),
        "unreadable" => disk.set_unreadable(&batch.path, true),
        _ => batches = vec![batch.clone()],
    }
    batches.retain(|one| one.path == batch.path);
    for node in &nodes[1..] {
        let mut others = stored(world, *node);
        others.retain(|one| batches.iter().all(|hit| hit.offsets != one.offsets));
        flip(world, *node, world.choose(&others), 0);
    }
    if kind != "flip" {
        world.nodes[nodes[0]].crash(Ending::Kill, ms(1));
    }
    let victim = *world.choose(nodes);
    world.spawn(|world| async move {
        let is_rewriting = || {
            world.nodes[victim]
                .disk()
                .paths()
                .iter()
                .any(|path| path.contains(".cleaned"))
        };
        while !is_rewriting() && world.active_faults.get() > 0 {
            world.sleep(ms(2)).await;
        }
        world.sleep(world.spread_ms(60)).await;
        if world.active_faults.get() > 0 {
            world.count("crashes during a patch");
            crash(&world, victim);
        }
    });
    world.is_loaded.set(world.happens(50));
    scrub(world, nodes).await;
}

/// Damages one early batch on all these nodes, and returns its offsets.
fn damage_one_place(world: &World, nodes: &[usize]) -> Range<i64> {
    let index = world.between(0, stored(world, nodes[0]).len() >> 1);
    let offsets = stored(world, nodes[0])[index].offsets.clone();
    for node in nodes {
        flip(world, *node, &stored(world, *node)[index], 17);
        log_of(world, *node).forget_cached();
    }
    offsets
}

/// The nodes go on without `offsets`, and each has exactly them on record.
async fn lose(world: &Rc<World>, nodes: &[usize], offsets: Range<i64>) {
    world
        .corruption
        .destroyed
        .replace((PARTITION, offsets.clone()));
    scrub(world, nodes).await;
    produce_more(world, PATIENCE, 3, |_| true).await;
    for node in nodes {
        let recorded = log_of(world, *node).lost_ranges();
        assert!(
            recorded == [offsets.clone()],
            "[unnoticed loss] n{node}: {recorded:?}, not {offsets:?}"
        );
    }
}

/// The only node with an intact batch is away.
async fn take_copy_away(world: &Rc<World>, nodes: &[usize], is_long: bool) {
    let (absent, others) = (nodes[0], &nodes[1..]);
    set_cut_off(world, absent, true);
    let offsets = damage_one_place(world, others);
    if !is_long {
        world.spawn(|world| async move {
            world.sleep(world.between_ms(6000, 12_000)).await;
            set_cut_off(&world, absent, false);
        });
        scrub(world, others).await;
        let has_loss = |node: &usize| !log_of(world, *node).lost_ranges().is_empty();
        return assert!(
            !others.iter().any(has_loss),
            "[loss] n{absent} had {offsets:?}"
        );
    }
    lose(world, others, offsets).await;
    set_cut_off(world, absent, false);
    world.sleep(PATIENCE).await;
    world.corruption.destroyed.take();
}

/// The only intact batch is in the directory that its node has set aside.
async fn rebuild(world: &Rc<World>, nodes: &[usize]) {
    let (old, new, others) = (nodes[0], world.nodes.len() - 1, &nodes[1..]);
    let (from, directory) = (world.nodes[old].disk(), log_of(world, old).directory());
    let set_aside = |path: &str| path.replace("logs/", "corrupt/1/spare/");
    for path in from
        .paths()
        .iter()
        .filter(|path| path.starts_with(&*directory))
    {
        world.nodes[new]
            .disk()
            .plant(&set_aside(path), &from.contents(path).unwrap());
    }
    let spares = SpareLogs {
        temporary: vec![set_aside(&directory)],
        kept: Vec::new(),
        is_space_short: world.happens(50),
    };
    world.corruption.spares.borrow_mut().insert(new, spares);
    world.site.bar(old);
    crash(world, old);
    damage_one_place(world, others);
    for partition in 0..world.models.len() {
        place(
            world,
            partition,
            Placement::of(&(1..=new).collect::<Vec<_>>()),
        );
    }
    start(world, new);
    wait_until(world, PATIENCE * 2, "the old segments are deleted", || {
        !world.nodes[new]
            .disk()
            .paths()
            .iter()
            .any(|path| path.starts_with("corrupt/"))
    })
    .await;
    scrub(world, others).await;
}

#[test]
fn replicas_that_are_all_damaged_repair_each_other() {
    run_seeds(simulate, &[&COURSES[..], &["patches"]].concat());
}

#[test]
fn planted_bugs_of_the_mutual_repair_are_found() {
    let bugs = [
        (Bug::PatchIgnoresAbsentHolder, "[loss]", 2),
        (Bug::LossesNotCompared, "[loss]", 3),
        (Bug::SpareDeletedUnverified, "[loss]", 4),
    ];
    crate::cluster::planted::assert_found(&bugs, 0..5, |seed| simulate(seed, false));
}
