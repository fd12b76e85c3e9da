//! A disk returns with less than it had, among all the other faults: a file is missing, empty, cut
//! short, zeroed, flipped, unreadable or older, or the whole directory is an older image.
//!
//! The same minority is hit throughout a run. Each strike arranges the worst case: only the victim
//! and some intact nodes have the newest records, and those are away when the victim returns.
//! The model excuses what the victim forgets, but the victim must notice it, and no leader may lack
//! a committed entry.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use replication::Raft;
use replication::planted::{Bug, is_planted};
use storage::OpenError;
use storage_journal::options::Options;
use test_sim::disk::{LOSSES, Loss, SimDisk};
use test_sim::executor::Executor;

use crate::cluster::corruption::choose_position;
use crate::cluster::node::Ending;
use crate::cluster::planted::assert_found;
use crate::cluster::scenario::{Scenario, ms};
use crate::cluster::two_gateways::run_seeds;
use crate::cluster::world::World;
use crate::cluster::{Run, play, story};

const HEAD: &str = "heads/shard-000";
const IMAGES_MAX: usize = 8;
/// Strikes after which a run heals.
const STRIKES: usize = 5;
/// The other faults may keep the single node's partition from growing until the healing.
const GROWTH_DEADLINE: Duration = ms(15_000);

pub(crate) type Files = BTreeMap<String, Vec<u8>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Missing,
    Empty,
    Cut,
    Zeroed,
    Flipped,
    Unreadable,
    Older,
}

const KINDS: [(Kind, &str); 7] = [
    (Kind::Missing, "missing files"),
    (Kind::Empty, "empty files"),
    (Kind::Cut, "files cut short"),
    (Kind::Zeroed, "zeroed files"),
    (Kind::Flipped, "flipped files"),
    (Kind::Unreadable, "unreadable files"),
    (Kind::Older, "older files"),
];

/// The damage of one run.
#[derive(Default)]
pub(crate) struct Damage {
    /// By node: what its disk held at earlier moments.
    images: RefCell<BTreeMap<usize, Vec<Files>>>,
    /// The node whose next start finds its disk damaged, and its head if that covered everything.
    due: RefCell<Option<(usize, Option<Vec<u8>>)>>,
    /// By node: the file that was damaged last, as it was before.
    originals: RefCell<BTreeMap<usize, (String, Vec<u8>)>>,
    /// The image that the next damaged disk gets, in place of any other damage.
    chosen_image: RefCell<Option<Files>>,
    /// The node that has got an older image, and has not stored that yet.
    restored: Cell<Option<usize>>,
    /// The nodes that have lost their head together with another file.
    headless: RefCell<BTreeSet<usize>>,
    /// The nodes whose next start finds a part of one more commit, and whether it has a gap.
    torn: RefCell<BTreeMap<usize, bool>>,
    /// The nodes whose next start finds no head.
    losing_head: RefCell<BTreeSet<usize>>,
    /// The nodes keep copies of their heads, as the daemon's do. Other runs go without, because
    /// the seeds of their planted bugs depend on the timing of the disks.
    pub(crate) keeps_head_copies: Cell<bool>,
    strikes_left: Cell<usize>,
}

fn files_of(disk: &SimDisk) -> Files {
    let paths = disk.paths().into_iter();
    paths
        .map(|path| (path.clone(), disk.contents(&path).unwrap_or_default()))
        .collect()
}

async fn take_images(world: Rc<World>) {
    while !world.is_healing.get() {
        world.sleep(world.between_ms(50, 1000)).await;
        for (number, node) in world.nodes.iter().enumerate() {
            if node.hosted(0).is_some() || node.hosted(2).is_some() {
                let mut images = world.damage.images.borrow_mut();
                let images = images.entry(number).or_default();
                if images.len() == IMAGES_MAX {
                    images.swap_remove(world.between(0, IMAGES_MAX - 1));
                }
                images.push(image_of(&world, number));
            }
        }
    }
}

/// What the disk of a node has flushed, for [`restore`].
pub(crate) fn image_of(world: &World, node: usize) -> Files {
    files_of(&world.nodes[node].disk().flushed_copy(&Executor::new(0)))
}

/// Kills a node, which then starts on `image`.
pub(crate) fn restore(world: &World, node: usize, image: Files) {
    world.damage.chosen_image.replace(Some(image));
    world.damage.due.replace(Some((node, None)));
    world.nodes[node].crash(Ending::Kill, ms(1));
}

/// Cuts the power of a node during a commit. Without a gap, that looks like a corrupt one.
pub(crate) fn tear(world: &World, node: usize, has_gap: bool) {
    world.damage.torn.borrow_mut().insert(node, has_gap);
    let loss = match has_gap {
        true => Loss::DropAll,
        false => *world.choose(&LOSSES),
    };
    world.nodes[node].crash(Ending::PowerCut(loss), world.spread_ms(2000));
}

/// Cuts the power of a node, which then finds its head gone.
pub(crate) fn lose_head(world: &World, node: usize) {
    world.damage.losing_head.borrow_mut().insert(node);
    let ending = Ending::PowerCut(*world.choose(&LOSSES));
    world.nodes[node].crash(ending, world.spread_ms(2000));
}

/// Writes the header of a commit after the newest one, unless its file is full.
fn add_torn_commit(disk: &SimDisk, has_gap: bool) {
    let files = files_of(disk);
    let rings = files.iter().filter(|(path, _)| path.ends_with(".journal"));
    let commits = rings.flat_map(|(path, bytes)| {
        let starts = (0..bytes.len().saturating_sub(511)).step_by(512);
        let number = |at: usize| u64::from_le_bytes(bytes[at + 16..at + 24].try_into().unwrap());
        starts
            .filter(|at| bytes[*at..].starts_with(b"SLJ1"))
            .map(move |at| (number(at), path, at))
    });
    let (number, path, start) = commits.max().unwrap();
    let mut bytes = files[path].clone();
    let mut torn = bytes[start..start + 56].to_vec();
    let length = u32::from_le_bytes(torn[8..12].try_into().unwrap()) as usize;
    torn.copy_within(4..8, 40);
    torn[8..12].copy_from_slice(&1024_u32.to_le_bytes());
    torn[16..24].copy_from_slice(&(number + 1).to_le_bytes());
    torn.resize(1024, u8::from(!has_gap));
    let end = start + length.next_multiple_of(512);
    if let Some(place) = bytes.get_mut(end..end + torn.len()) {
        place.copy_from_slice(&torn);
        disk.plant(path, &bytes);
    }
}

/// One node, and a second one if the two are a minority of every partition.
fn choose_victims(world: &World) -> Vec<usize> {
    let [first, second] = [(); 2].map(|()| world.between(0, world.nodes.len() - 1));
    let is_minority = world.placements.iter().all(|placement| {
        let voters = &placement.borrow().voters;
        voters.len() == 5 || !(voters.contains(&first) && voters.contains(&second))
    });
    match is_minority {
        true => vec![first, second],
        false => vec![first],
    }
}

async fn run(world: Rc<World>) {
    while !world.is_clustered.get() {
        world.sleep(ms(50)).await;
    }
    world.spawn(take_images);
    let has_grown = |raft: &Raft| {
        let voters = raft.voters();
        voters.set.voters().len() >= 3
            && !voters.set.is_joint()
            && voters.index <= raft.commit_index()
    };
    for partition in 0..world.models.len() {
        let leader = || world.leader_of(partition);
        while !leader().is_some_and(|leader| leader.replica.with_raft(has_grown)) {
            if world.now() > GROWTH_DEADLINE {
                return world.damage.strikes_left.set(0);
            }
            world.sleep(ms(50)).await;
        }
    }
    let victims = choose_victims(&world);
    for left in (0..STRIKES).rev() {
        world.sleep(world.between_ms(100, 1000)).await;
        strike(&world, *world.choose(&victims)).await;
        world.damage.strikes_left.set(left);
    }
}

/// Holds the healing back until all strikes of this run are over.
pub(crate) async fn wait_for_strikes(world: &World) {
    let is_over = || world.damage.strikes_left.get() == 0;
    story::wait_until(world, ms(300_000), "the disks were damaged", is_over).await;
}

fn set_isolated(world: &World, nodes: &[usize], is_isolated: bool) {
    for node in nodes {
        for other in (0..world.nodes.len()).filter(|other| !nodes.contains(other)) {
            world.link(*node, other).set_blocked(is_isolated);
            world.link(other, *node).set_blocked(is_isolated);
            if !is_isolated {
                world.reset(*node, other);
            }
        }
    }
}

async fn strike(world: &Rc<World>, victim: usize) {
    let mut lagging: Vec<usize> = (0..world.nodes.len())
        .filter(|one| *one != victim)
        .collect();
    let draw = |_| lagging.swap_remove(world.between(0, lagging.len() - 1));
    let intact: Vec<usize> = (0..world.nodes.len() >> 1).map(draw).collect();
    set_isolated(world, &lagging, true);
    world.sleep(world.between_ms(200, 2500)).await;
    set_isolated(world, &intact, true);
    let (node, is_power_cut) = (&world.nodes[victim], world.happens(40));
    // Other faults may keep it down.
    for _ in (0..40).take_while(|_| node.process().is_none()) {
        world.sleep(ms(50)).await;
    }
    let mut head = None;
    for _ in (0..100).filter(|_| !is_power_cut) {
        let process = node.process();
        if process.is_some_and(|process| {
            process.engine.is_head_current() || is_planted(Bug::JournalHeadIgnored)
        }) {
            head = Some(node.disk().contents(HEAD).unwrap_or_default());
            break;
        }
        world.sleep(ms(2)).await;
    }
    // A start that has not finished may still be dealing with the last damage.
    if node.process().is_some() && world.damage.restored.get().is_none() {
        world.damage.due.replace(Some((victim, head)));
        let ending = match is_power_cut {
            true => Ending::PowerCut(*world.choose(&LOSSES)),
            false => Ending::Kill,
        };
        node.crash(ending, world.spread_ms(500));
    }
    world.sleep(ms(20)).await;
    set_isolated(world, &lagging, false);
    world.sleep(world.between_ms(1000, 4000)).await;
    set_isolated(world, &intact, false);
    while world.damage.due.borrow().is_some() {
        world.sleep(ms(50)).await;
    }
}

/// Damages the disk of a node that was stopped for that. Returns the options of its start.
pub(crate) fn before_start(world: &World, node: usize) -> Options {
    let damage = &world.damage;
    let due = damage.due.borrow_mut().take_if(|(due, _)| *due == node);
    if let Some((_, head)) = due {
        let disk = world.nodes[node].disk();
        for (partition, model) in world.models.iter().enumerate() {
            world.corruption.note_hit(partition, node);
            model.borrow_mut().excuse(node);
        }
        world.count("damaged disks");
        if let Some(head) = &head {
            // The kernel has written it back, whatever other fault has come since.
            disk.plant(HEAD, head);
        }
        if let Some(image) = damage.chosen_image.take() {
            restore_image(world, node, &disk, &image);
        } else if world.happens(15) {
            if let Some(images) = damage.images.borrow().get(&node) {
                restore_image(world, node, &disk, world.choose(images));
            }
        } else if files_of(&disk).values().flatten().any(|byte| *byte != 0) {
            let mut kind = *world.choose(&KINDS);
            while !(0..10).any(|_| damage_file(world, (node, &disk), kind, head.is_some())) {
                kind = *world.choose(&KINDS);
            }
            let has_copy = damage.keeps_head_copies.get();
            if (kind.0 == Kind::Older || has_copy)
                && disk.contents(HEAD).is_some()
                && (has_copy || world.happens(50))
            {
                damage.losing_head.borrow_mut().insert(node);
            }
        }
    }
    if damage.losing_head.borrow_mut().remove(&node) {
        world.report("missing heads", node);
        world.nodes[node].disk().unlink(HEAD);
        damage.headless.borrow_mut().insert(node);
    }
    if let Some(has_gap) = damage.torn.borrow_mut().remove(&node) {
        add_torn_commit(&world.nodes[node].disk(), has_gap);
    }
    let is_restored = damage.restored.get() == Some(node) && !is_planted(Bug::OlderCopyTrusted);
    Options {
        suspicion: is_restored.then(|| "an older image".to_owned()),
        keeps_head: !is_planted(Bug::JournalHeadIgnored),
        keeps_head_copy: damage.keeps_head_copies.get(),
        expects_head: damage.headless.borrow().contains(&node),
        ..world.scenario.storage_options()
    }
}

/// The daemon recognises an older image until the node has reached a majority.
fn restore_image(world: &World, node: usize, disk: &SimDisk, image: &Files) {
    world.report("older images", node);
    disk.paths().iter().for_each(|path| disk.unlink(path));
    for (path, bytes) in image {
        disk.plant(path, bytes);
    }
    world.damage.restored.set(Some(node));
}

/// The replicas of a new process are open.
pub(crate) async fn after_start(world: Rc<World>, node: usize) {
    let Some(process) = world.nodes[node].process() else {
        return;
    };
    process.engine.confirm_logs();
    if world.damage.restored.get() == Some(node)
        && process.engine.journal_cursor(b"none", b"").await.is_ok()
    {
        world.damage.restored.set(None);
    }
}

/// Returns whether it has changed a file.
fn damage_file(
    world: &World,
    (node, disk): (usize, &SimDisk),
    (kind, what): (Kind, &'static str),
    is_head_current: bool,
) -> bool {
    let files = files_of(disk);
    let suffix = *world.choose(&[".journal", ".journal", ".log", ".log", "checkpoint", "", ""]);
    let paths = files.keys().filter(|path| path.ends_with(suffix));
    let mut paths: Vec<&String> = paths.collect();
    if suffix == ".log" && world.happens(70) {
        // The active segment of each log.
        let directory = |path: &str| path.rsplit_once('/').map(|(head, _)| head.to_owned());
        paths.reverse();
        paths.dedup_by_key(|path| directory(path));
    }
    if paths.is_empty() {
        return false;
    }
    let path = *world.choose(&paths);
    let bytes = &files[path];
    // What leaves a valid shorter file shows only in the head, which a power cut may set back.
    let is_evident = match kind {
        Kind::Flipped | Kind::Unreadable => true,
        Kind::Missing | Kind::Empty | Kind::Cut => path.ends_with(".journal") || path == HEAD,
        Kind::Zeroed | Kind::Older => false,
    };
    let Some(used) = bytes.iter().rposition(|byte| *byte != 0) else {
        return false;
    };
    if !is_evident && !is_head_current {
        return false;
    }
    let position = match world.happens(60) {
        true => world.between(used.saturating_sub(300), used),
        false => world.between(0, used),
    };
    match kind {
        Kind::Missing => disk.unlink(path),
        Kind::Empty => disk.plant(path, &[]),
        Kind::Cut => disk.plant(path, &bytes[..position]),
        Kind::Zeroed => {
            let mut zeroed = bytes.clone();
            zeroed[*world.choose(&[0, position & !511])..].fill(0);
            disk.plant(path, &zeroed);
        }
        Kind::Flipped => disk.flip_byte(path, flip_position(world, path, bytes, position)),
        Kind::Unreadable => disk.set_unreadable(path, true),
        Kind::Older => {
            let images = world.damage.images.borrow();
            let images = images.get(&node).into_iter().flatten();
            let versions = images.filter_map(|image| image.get(path));
            let older: Vec<_> = versions.filter(|older| *older != bytes).collect();
            if older.is_empty() {
                return false;
            }
            disk.plant(path, world.choose(&older).as_slice());
        }
    }
    world.report(what, (node, path, position));
    let original = (path.clone(), bytes.clone());
    world.damage.originals.borrow_mut().insert(node, original);
    true
}

/// No checksum covers a batch's base offset, and in a compacted log a wrong one may be possible.
fn flip_position(world: &World, path: &str, bytes: &[u8], position: usize) -> usize {
    if !path.ends_with(".log") {
        return position;
    }
    let mut start = 0;
    while let Some(length) = bytes.get(start + 8..start + 12) {
        let size = 12 + u32::from_be_bytes(length.try_into().unwrap()) as usize;
        if position < start + size {
            break;
        }
        start += size;
    }
    match position < start + 8 {
        true => choose_position(world, bytes, 8),
        false => position,
    }
}

/// A start that damage has made fail takes no part. The file comes back after a while; rebuilds
/// are in `moves`. Returns whether that explains the error.
pub(crate) async fn handle_failed_recovery(world: &World, node: usize, error: &OpenError) -> bool {
    let Some((path, bytes)) = world.damage.originals.borrow_mut().remove(&node) else {
        return false;
    };
    let is_version = matches!(error, OpenError::NewerFormat { .. }) && path.ends_with("checkpoint");
    assert!(
        error.is_corruption() || is_version,
        "[recovery] n{node}: {error}"
    );
    world.report("refused starts", (node, error));
    world.nodes[node].disk().plant(&path, &bytes);
    world.sleep(world.between_ms(100, 2000)).await;
    world.nodes[node].crash(Ending::Kill, ms(1));
    true
}

fn simulate(seed: u64, is_traced: bool) -> Run {
    simulate_with(seed, is_traced, false)
}

/// With copies of the heads, a damaged disk always loses its head as well.
fn simulate_with(seed: u64, is_traced: bool, keeps_head_copies: bool) -> Run {
    let mut scenario = Scenario::new(seed);
    scenario.moves_replicas = false;
    // The seeds of the planted bugs need the timing of other disks.
    scenario.flash_remainder = 4;
    let world = World::of(scenario, is_traced);
    world.damage.keeps_head_copies.set(keeps_head_copies);
    world.damage.strikes_left.set(STRIKES);
    world.spawn(run);
    play(&world, story::run(world.clone()))
}

#[test]
fn a_minority_that_returns_with_less_loses_nothing() {
    let others = ["older images", "refused starts", "suspect replicas"];
    let required = [&KINDS.map(|(_, what)| what)[..], &others].concat();
    run_seeds(simulate, &required);
}

#[test]
fn the_copy_of_a_lost_head_hides_no_other_loss() {
    run_seeds(
        |seed, is_traced| simulate_with(seed, is_traced, true),
        &["missing heads", "older files", "suspect replicas"],
    );
}

#[test]
fn planted_bugs_of_suspect_replicas_are_found() {
    let bugs = [
        (Bug::JournalHeadIgnored, "[unnoticed loss]", 86),
        (Bug::OlderCopyTrusted, "[unnoticed loss]", 7),
        (Bug::SuspectReplicaVotes, "[loss]", 38),
        (Bug::SurveyOfMajority, "[loss]", 61),
        (Bug::ContactNotStored, "[contact]", 0),
        (Bug::SuspicionEndsEarly, "[loss]", 7),
    ];
    assert_found(&bugs, 0..0, |seed| simulate(seed, false));
}
