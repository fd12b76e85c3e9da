//! Bits flip and files are cut short or become unreadable under running nodes, among all the other
//! faults.
//!
//! At most one replica of a partition is corrupt at a time, unlike in `mutual_repair`. The
//! model checks a repaired replica like any other: it must have all that it had flushed, and no
//! reader may ever get a wrong record.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

use kafka_lite::record_batch::BatchView;
use replication::planted::Bug;
use storage::AppendError;

use crate::cluster::known_failure::{self, PatchedOffsets};
use crate::cluster::moves::losses;
use crate::cluster::node::{Ending, Hosted};
use crate::cluster::scenario::{ms, node_id};
use crate::cluster::simulate;
use crate::cluster::two_gateways::witness;
use crate::cluster::world::{Counters, World};

const DEFAULT_SEEDS: Range<u64> = 0..6;

/// Every range of seeds that is as long as the default one meets all of these.
const REQUIRED: [&str; 6] = [
    "corrupt leaders",
    "flipped indexes",
    "repaired journals",
    "repairs",
    "truncated segments",
    "unreadable segments",
];

thread_local! {
    /// Whether the runs on this thread have corruption.
    pub(crate) static IS_ENABLED: Cell<bool> = const { Cell::new(false) };
}

/// What a run has corrupted.
#[derive(Default)]
pub(crate) struct Corruption {
    /// Partitions and nodes that were ever hit.
    hit: RefCell<BTreeSet<(usize, usize)>>,
    /// By partition: the node and the generation of the log that was hit last.
    latest: RefCell<BTreeMap<usize, (usize, u32)>>,
    /// A flip in a journal or a checkpoint that no scrub has dealt with yet.
    journal: RefCell<Option<JournalFlip>>,
    /// A partition, and its offsets that no reachable node has intact.
    pub(crate) destroyed: RefCell<(usize, Range<i64>)>,
    pub(crate) patched_offsets: PatchedOffsets,
    /// By node: what a rebuild has set aside.
    pub(crate) spares: RefCell<BTreeMap<usize, cluster::SpareLogs>>,
}

struct JournalFlip {
    node: usize,
    path: String,
    position: usize,
    /// The file up to the flipped byte.
    start: Vec<u8>,
}

pub(crate) fn is_enabled() -> bool {
    IS_ENABLED.get()
}

impl Corruption {
    pub(crate) fn was_hit(&self, partition: usize, node: usize) -> bool {
        self.hit.borrow().contains(&(partition, node))
    }

    pub(crate) fn is_destroyed(&self, partition: usize, offset: i64) -> bool {
        let destroyed = self.destroyed.borrow();
        destroyed.0 == partition && destroyed.1.contains(&offset)
    }

    pub(crate) fn note_hit(&self, partition: usize, node: usize) {
        self.hit.borrow_mut().insert((partition, node));
    }

    pub(crate) fn was_partition_hit(&self, partition: usize) -> bool {
        self.hit.borrow().iter().any(|hit| hit.0 == partition)
    }

    /// Whether corruption explains that a log on `node` has failed.
    pub(crate) fn explains(&self, node: usize, error: &AppendError) -> bool {
        matches!(error, AppendError::Halted(_)) && self.hit.borrow().iter().any(|hit| hit.1 == node)
    }

    /// Whether a copy of some disk may fail to recover this partition.
    pub(crate) fn affects_disks(&self, partition: usize) -> bool {
        self.was_partition_hit(partition) || self.journal.borrow().is_some()
    }

    /// The node no longer has a log of this partition.
    pub(crate) fn forget(&self, partition: usize, node: usize) {
        let mut latest = self.latest.borrow_mut();
        latest.retain(|hit, (hit_node, _)| (*hit, *hit_node) != (partition, node));
    }

    /// Whether a replica on another node than `node` may be corrupt.
    pub(crate) fn affects_others(&self, world: &World, node: usize) -> bool {
        let latest = self.latest.borrow();
        let mut others = latest.iter().filter(|(_, (hit, _))| *hit != node);
        others.any(|(partition, (hit, generation))| {
            let hosted = world.nodes[*hit].hosted(*partition);
            hosted.is_none_or(|hosted| hosted.replica.log().generation() == *generation)
        })
    }
}

/// Takes back a flip that the scrub has had no time for. A journal that is corrupt at a start costs
/// the whole directory, so `losses` decides when that happens.
pub(crate) fn before_start(world: &World, node: usize) {
    let mut pending = world.corruption.journal.borrow_mut();
    if let Some(flip) = pending.take_if(|flip| flip.node == node) {
        let disk = world.nodes[node].disk();
        let contents = disk.contents(&flip.path).unwrap_or_default();
        if contents.starts_with(&flip.start) {
            disk.flip_byte(&flip.path, flip.position);
        }
    }
}

/// Starts the faults of this file, if this run has them.
pub(crate) fn start(world: &Rc<World>) {
    if !is_enabled() {
        return;
    }
    for partition in 0..world.models.len() {
        world.spawn(|world| corrupt_segments(world, partition));
    }
    world.spawn(corrupt_journals);
}

async fn corrupt_segments(world: Rc<World>, partition: usize) {
    loop {
        world.sleep(world.between_ms(50, 1500)).await;
        if world.is_healing.get() {
            return;
        }
        if losses::is_in_progress(&world) {
            continue;
        }
        let Some(hosted) = choose_victim(&world, partition) else {
            continue;
        };
        let node = hosted.node;
        let is_hit = corrupt_segment(&world, &hosted);
        drop(hosted);
        if is_hit {
            world.active_faults.set(world.active_faults.get() + 1);
            // A reader or a recovery may come first.
            world.sleep(world.spread_ms(2000)).await;
            scrub_until_clean(&world, partition, node).await;
            world.active_faults.set(world.active_faults.get() - 1);
        }
    }
}

/// Compaction and retention may hide corruption from the scrub, so another node is hit only when
/// the last one has a new log.
fn choose_victim(world: &World, partition: usize) -> Option<Rc<Hosted>> {
    let latest = world.corruption.latest.borrow().get(&partition).copied();
    if let Some((node, generation)) = latest {
        let hosted = world.nodes[node].hosted(partition)?;
        if hosted.replica.log().generation() == generation {
            return Some(hosted);
        }
    }
    match world.happens(40) {
        true => world.leader_of(partition),
        false => world.choose(&world.nodes).hosted(partition),
    }
}

/// Only segments with a committed successor are changed: at the very end of a log, recovery cannot
/// tell corruption from a torn write.
fn corrupt_segment(world: &World, hosted: &Hosted) -> bool {
    let (replica, log) = (&hosted.replica, hosted.replica.log());
    let is_replicated = replica.with_raft(|raft| {
        let voters = raft.voters();
        voters.set.voters().len() >= 3
            && !voters.set.is_joint()
            && voters.index.0 <= log.commit_index()
    });
    let (mut closed, end) = (log.segments().closed, replica.high_watermark());
    closed.retain(|one| one.next_offset <= end && one.base_offset >= log.log_start_offset());
    closed.pop();
    if !is_replicated || closed.is_empty() || hosted.rewrites().is_none() {
        return false;
    }
    let (node, segment) = (&world.nodes[hosted.node], *world.choose(&closed));
    let stem = format!("{}/{:020}", log.directory(), segment.base_offset);
    let (disk, path) = (node.disk(), format!("{stem}.log"));
    let bytes = disk.contents(&path).unwrap_or_default();
    let size = bytes.len().min(segment.size_bytes as usize);
    if size == 0 || replica.failure().is_some() || witness::has_single_copy(world, hosted.partition)
    {
        return false;
    }
    let plan = &world.scenario.partitions[hosted.partition];
    let index = format!("{stem}.{}", world.choose(&["index", "timeindex"]));
    let index_bytes = disk.contents(&index).map_or(0, |bytes| bytes.len());
    if index_bytes > 0 && world.happens(30) {
        world.report("flipped indexes", (hosted, &index));
        disk.flip_byte(&index, world.between(0, index_bytes - 1));
    }
    let mut offsets = segment.base_offset..segment.next_offset;
    if !plan.is_compacted && world.happens(25) {
        world.report("truncated segments", (hosted, &path));
        disk.plant(&path, &bytes[..world.between(0, size - 1)]);
        node.crash(Ending::Kill, world.spread_ms(1000));
    } else if world.happens(25) {
        let active = log.segments().active.filter(|_| world.happens(70));
        offsets = active.map_or(offsets, |active| active.base_offset..active.next_offset);
        let path = format!("{}/{:020}.log", log.directory(), offsets.start);
        world.report("unreadable segments", (hosted, &path));
        disk.set_unreadable(&path, true);
        if world.happens(70) {
            node.crash(Ending::Kill, world.spread_ms(1000));
        }
    } else {
        // Between the holes of a compacted log, a wrong base offset may be a possible one.
        let first = if plan.is_compacted { 8 } else { 0 };
        let position = choose_position(world, &bytes[..size], first);
        world.report("flipped segments", (hosted, &path, position));
        disk.flip_byte(&path, position);
    }
    if replica.leadership().is_some() {
        world.count("corrupt leaders");
    }
    let corruption = &world.corruption;
    let (partition, place) = (hosted.partition, (hosted.node, log.generation()));
    corruption.hit.borrow_mut().insert((partition, hosted.node));
    corruption.latest.borrow_mut().insert(partition, place);
    corruption
        .patched_offsets
        .handle_damage(partition, hosted.node, offsets);
    true
}

/// A byte of some batch from its byte `first` on; often one that the CRC does not cover.
pub(crate) fn choose_position(world: &World, mut rest: &[u8], first: usize) -> usize {
    let (mut batches, mut start) = (Vec::new(), 0);
    while let Ok(Some((batch, later))) = BatchView::split_first(rest) {
        batches.push((start, batch.header().size_bytes));
        (start, rest) = (start + batch.header().size_bytes, later);
    }
    if batches.is_empty() {
        return first;
    }
    let (start, size) = *world.choose(&batches);
    let last = if world.happens(50) { 16 } else { size - 1 };
    start + world.between(first, last)
}

/// Scrubs a replica until a whole pass finds nothing, or the group has dropped the replica.
pub(crate) async fn scrub_until_clean(world: &Rc<World>, partition: usize, number: usize) {
    let (node, is_clean) = (&world.nodes[number], Rc::new(Cell::new(false)));
    let is_dropped = || {
        let is_wanted = world.placements[partition]
            .borrow()
            .nodes()
            .any(|node| node == number);
        let is_outside = |raft: &replication::Raft| !raft.voters().set.is_member(node_id(number));
        let leader = world.leader_of(partition);
        !is_wanted && leader.is_some_and(|leader| leader.replica.with_raft(is_outside))
    };
    while !is_clean.get() && !is_dropped() {
        if let Some(hosted) = node.hosted(partition) {
            let is_clean = is_clean.clone();
            node.executor().spawn(async move {
                let (log, mut offset) = (hosted.replica.log(), 0);
                while hosted.replica.failure().is_none() {
                    match log.scrub_step(offset, 4096).await {
                        Ok(Some(step)) => offset = step.next_offset,
                        Ok(None) => return is_clean.set(hosted.replica.failure().is_none()),
                        Err(_) => return,
                    }
                }
            });
        }
        world.sleep(ms(300)).await;
    }
}

async fn corrupt_journals(world: Rc<World>) {
    loop {
        world.sleep(world.between_ms(200, 2500)).await;
        if world.is_healing.get() {
            return;
        }
        let Some(process) = world.choose(&world.nodes).process() else {
            continue;
        };
        if world.happens(20) {
            world.report("failing disks", process.node);
            let failing = node_id(process.node);
            for other in world.nodes.iter().filter_map(|node| node.process()) {
                other.executor.clone().spawn(async move {
                    other.groups.handle_failing_disk(failing, ms(2000));
                });
            }
        }
        if world.corruption.journal.borrow().is_some() || !flip_journal(&world, process.node) {
            continue;
        }
        let world = world.clone();
        process.executor.clone().spawn(async move {
            // The commit that was hit may still be in flight.
            let _flushed = process.engine.journal_cursor(b"none", b"").await;
            loop {
                match process.engine.scrub_journal().await {
                    Ok(Some(damage)) => break world.report("repaired journals", damage),
                    Ok(None) => break,
                    Err(_) => world.sleep(ms(300)).await,
                }
            }
            world.corruption.journal.take();
        });
    }
}

/// A used byte in a file of the journal or in the checkpoint.
pub(crate) fn choose_journal_byte(world: &World, node: usize) -> Option<(String, usize)> {
    let disk = world.nodes[node].disk();
    let mut paths = disk.paths();
    paths.retain(|path| path.starts_with("journal/"));
    if paths.is_empty() {
        return None;
    }
    let path = world.choose(&paths).clone();
    let bytes = disk.contents(&path).unwrap_or_default();
    let used: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
    // A checkpoint that is being written has another name until it is complete.
    if used.is_empty() || !(path.contains("/ring-") || path.ends_with("/checkpoint")) {
        return None;
    }
    Some((path, *world.choose(&used)))
}

fn flip_journal(world: &World, node: usize) -> bool {
    let Some((path, position)) = choose_journal_byte(world, node) else {
        return false;
    };
    let disk = world.nodes[node].disk();
    world.report("flipped journals", (node, &path, position));
    disk.flip_byte(&path, position);
    let mut start = disk.contents(&path).unwrap();
    start.truncate(position + 1);
    world.corruption.journal.replace(Some(JournalFlip {
        node,
        path,
        position,
        start,
    }));
    true
}

#[test]
#[expect(clippy::print_stdout, reason = "the counters, for --nocapture")]
fn corrupt_files_are_repaired_among_the_other_faults() {
    IS_ENABLED.set(true);
    let seeds = crate::cluster::cluster_seeds(DEFAULT_SEEDS);
    let (mut total, mut failed) = (Counters::new(), Vec::new());
    let mut known = test_seeds::KnownFailures::default();
    for seed in seeds.clone() {
        let run = simulate(seed, false);
        known.record(seed, known_failure::find(&run.counters));
        for (what, count) in run.counters {
            *total.entry(what).or_default() += count;
        }
        if let Some(failure) = run.failure {
            println!("seed {seed} {failure}");
            failed.push(seed);
        }
    }
    println!("{total:?}");
    let explained = failed.first().map(|seed| crate::cluster::explain(*seed));
    IS_ENABLED.set(false);
    if let Some(explained) = explained {
        panic!("{explained}, with corrupt_files for survives\nseeds that fail: {failed:?}");
    }
    known.assert_rare();
    if seeds.count() >= DEFAULT_SEEDS.count() {
        let missing = REQUIRED.iter().filter(|what| !total.contains_key(*what));
        let missing: Vec<_> = missing.collect();
        assert!(missing.is_empty(), "never occurred: {missing:?}");
    }
}

/// A replica on a full disk patches a damaged tombstone from a peer that has dropped it.
#[test]
#[ignore = "lists the known failure in the report of the long suite"]
fn the_seed_of_the_known_failure_has_no_other_fault() {
    IS_ENABLED.set(true);
    let run = simulate(524, false);
    test_seeds::KnownFailures::default().record(524, known_failure::find(&run.counters));
    assert_eq!(run.failure, None);
}

#[test]
fn planted_bugs_of_the_repair_are_found() {
    IS_ENABLED.set(true);
    let bugs = [
        (Bug::RepairEndsAtCommit, "[loss]", 38),
        (Bug::VotesWithLostEntries, "[loss]", 208),
    ];
    crate::cluster::planted::assert_found(&bugs, DEFAULT_SEEDS, |seed| simulate(seed, false));
    IS_ENABLED.set(false);
}
