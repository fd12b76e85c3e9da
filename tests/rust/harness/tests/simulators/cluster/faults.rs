//! The faults, and when they strike.
//!
//! A fault at a random time seldom meets the millisecond in which it would matter. So most wait for
//! a [`Moment`] and strike the node at which it occurs. Each fault ends by itself.

use std::cell::Cell;
use std::rc::Rc;

use storage_segments::notify::{Changes, unless};
use test_sim::disk::{Faults, LOSSES};

use crate::cluster::node::Ending;
use crate::cluster::scenario::ms;
use crate::cluster::world::World;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Kill,
    PowerCut,
    /// The power fails at the start of one of the next disk operations.
    PowerCutInWrite,
    PowerCutOfAll,
    Pause,
    Isolation,
    /// Each new leader of one partition is isolated just as the previous one comes back. This
    /// leaves conflicting entries of several terms.
    LeaderChase,
    Split,
    OneWayPartition,
    Reset,
    Delay,
    Loss,
    FullDisk,
    SlowDisk,
    FailingDisk,
    /// SIGTERM and a new start.
    Drain,
}

pub(crate) const FAULTS: [Fault; 16] = [
    Fault::Kill,
    Fault::PowerCut,
    Fault::PowerCutInWrite,
    Fault::PowerCutOfAll,
    Fault::Pause,
    Fault::Isolation,
    Fault::LeaderChase,
    Fault::Split,
    Fault::OneWayPartition,
    Fault::Reset,
    Fault::Delay,
    Fault::Loss,
    Fault::FullDisk,
    Fault::SlowDisk,
    Fault::FailingDisk,
    Fault::Drain,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Moment {
    Append,
    Commit,
    Vote,
    Election,
    Truncation,
    Copy,
    LogStart,
    VoterChange,
}

const MOMENTS: [Moment; 8] = [
    Moment::Append,
    Moment::Commit,
    Moment::Vote,
    Moment::Election,
    Moment::Truncation,
    Moment::Copy,
    Moment::LogStart,
    Moment::VoterChange,
];

/// A fault that waits for one of two moments.
pub(crate) struct Trap {
    moments: [Moment; 2],
    node: Cell<usize>,
    sprung: Changes,
}

impl World {
    pub(crate) fn handle_moment(&self, moment: Moment, node: usize) {
        self.traps.borrow_mut().retain(|trap| {
            let is_sprung = trap.moments.contains(&moment);
            if is_sprung {
                trap.node.set(node);
                trap.sprung.notify();
            }
            !is_sprung
        });
    }
}

/// Causes faults until the healing begins.
pub(crate) async fn run(world: Rc<World>) {
    loop {
        let interval_ms = world.scenario.fault_interval_ms;
        world.sleep(world.between_ms(0, interval_ms)).await;
        let trap = Rc::new(Trap {
            moments: [*world.choose(&MOMENTS), *world.choose(&MOMENTS)],
            node: Cell::new(world.between(0, world.nodes.len() - 1)),
            sprung: Changes::default(),
        });
        if world.happens(75) {
            world.traps.borrow_mut().push(trap.clone());
            unless(world.sleep(ms(1500)), trap.sprung.wait()).await;
            world.sleep(world.spread_ms(10)).await;
        }
        if world.is_healing.get() {
            return;
        }
        cause(
            &world,
            *world.choose(&world.scenario.faults),
            trap.node.get(),
        );
    }
}

/// Starts a fault, if it is one of this run's.
pub(crate) fn cause(world: &Rc<World>, fault: Fault, node: usize) {
    if world.is_healing.get() || !world.scenario.faults.contains(&fault) {
        return;
    }
    world.active_faults.set(world.active_faults.get() + 1);
    world.spawn(|world| async move {
        strike(&world, fault, node).await;
        world.note(format_args!("end of {fault:?} at n{node}"));
        world.active_faults.set(world.active_faults.get() - 1);
    });
}

async fn strike(world: &Rc<World>, fault: Fault, number: usize) {
    let node = &world.nodes[number];
    let (disk, executor) = (node.disk(), node.executor());
    let duration = match world.happens(30) {
        true => world.spread_ms(500),
        false => world.between_ms(200, 4000),
    };
    let power_cut = Ending::PowerCut(*world.choose(&LOSSES));
    let others = (0..world.nodes.len()).filter(|other| *other != number);
    let others: Vec<usize> = others.collect();
    let peer = *world.choose(&others);
    world.note(format_args!("{fault:?} at n{number} for {duration:?}"));
    match fault {
        Fault::Kill => node.crash(Ending::Kill, duration),
        Fault::PowerCut => node.crash(power_cut, duration),
        Fault::PowerCutInWrite => {
            node.plan_ending(power_cut, duration);
            disk.crash_at(disk.counts().operations + world.between(1, 12) as u64);
            world.sleep(ms(300)).await;
            executor.stop();
        }
        Fault::PowerCutOfAll => {
            world.count("power cuts of all nodes");
            for node in &world.nodes {
                node.crash(power_cut, world.spread_ms(2000));
            }
        }
        Fault::Pause => {
            world.count("pauses");
            executor.set_paused(true);
            world.sleep(duration).await;
            executor.set_paused(false);
        }
        Fault::Isolation | Fault::Split | Fault::OneWayPartition => {
            let links = links_to_block(world, fault, number, peer);
            world.note(format_args!("blocked: {links:?}"));
            for (from, to) in &links {
                world.link(*from, *to).set_blocked(true);
            }
            world.sleep(duration).await;
            // TCP may have given up meanwhile.
            let is_reset = world.happens(60);
            for (from, to) in links {
                world.link(from, to).set_blocked(false);
                if is_reset {
                    world.reset(from, to);
                }
            }
        }
        Fault::LeaderChase => chase_leaders(world).await,
        Fault::Reset => {
            world.count("resets");
            world.reset(number, peer);
        }
        Fault::Delay | Fault::Loss => degrade_links(world, fault, number, duration).await,
        Fault::FullDisk | Fault::SlowDisk | Fault::FailingDisk => {
            degrade_disk(world, fault, number, duration).await;
        }
        Fault::Drain => {
            if let Some(process) = node.process() {
                node.plan_ending(Ending::Kill, duration);
                executor.spawn(process.drain_and_exit(world.clone()));
                while !executor.is_stopped() {
                    world.sleep(ms(50)).await;
                }
            }
        }
    }
}

async fn chase_leaders(world: &World) {
    let partition = world.between(0, world.models.len() - 1);
    let mut term = 0;
    let mut isolated: Option<(usize, Vec<(usize, usize)>)> = None;
    for round in (0..world.between(3, 6)).rev() {
        let deadline = world.now() + ms(2500);
        let newer = || {
            world
                .leader_of(partition)
                .filter(|leader| leader.replica.term() > term)
        };
        while newer().is_none() && world.now() < deadline {
            world.sleep(ms(5)).await;
        }
        world.sleep(world.spread_ms(100)).await;
        let leader = newer().filter(|_| round > 0 && !world.is_healing.get());
        if let Some((node, links)) = isolated.take() {
            for (from, to) in links {
                world.link(from, to).set_blocked(false);
                if from == node {
                    world.reset(from, to);
                }
            }
        }
        let Some(leader) = leader else {
            return;
        };
        world.report("chased leaders", &leader);
        term = leader.replica.term();
        let links = links_to_block(world, Fault::Isolation, leader.node, leader.node);
        for (from, to) in &links {
            world.link(*from, *to).set_blocked(true);
        }
        isolated = Some((leader.node, links));
    }
}

fn links_to_block(world: &World, fault: Fault, node: usize, peer: usize) -> Vec<(usize, usize)> {
    let all = 0..world.nodes.len();
    let mut inside = vec![node];
    let mut outside: Vec<usize> = all.filter(|other| *other != node).collect();
    if fault != Fault::Isolation && world.happens(50) {
        // Only one pair is separated; the others reach both.
        outside = vec![peer];
    } else if fault == Fault::Split && outside.len() > 2 {
        inside.push(peer);
        outside.retain(|other| *other != peer);
    }
    let pairs = inside
        .iter()
        .flat_map(|one| outside.iter().map(|other| (*one, *other)));
    if fault == Fault::OneWayPartition {
        world.count("one-way partitions");
        let is_outgoing = world.happens(50);
        let directed = |(one, other)| {
            if is_outgoing {
                (one, other)
            } else {
                (other, one)
            }
        };
        return pairs.map(directed).collect();
    }
    world.count("partitions");
    pairs
        .flat_map(|(one, other)| [(one, other), (other, one)])
        .collect()
}

async fn degrade_links(world: &World, fault: Fault, node: usize, duration: std::time::Duration) {
    let links = (0..world.nodes.len())
        .flat_map(|other| [world.link(node, other), world.link(other, node)])
        .filter(|_| world.happens(70));
    let settings: Vec<&Cell<usize>> = match fault == Fault::Delay {
        true => links.map(|link| &link.extra_delay_ms).collect(),
        false => links.map(|link| &link.loss_percent).collect(),
    };
    if fault == Fault::Delay {
        world.count("delays");
    }
    for setting in &settings {
        setting.set(match fault == Fault::Delay {
            true => *world.choose(&[20, 200, 900]),
            false => *world.choose(&[5, 30, 70]),
        });
    }
    world.sleep(duration).await;
    for setting in settings {
        setting.set(0);
    }
}

async fn degrade_disk(world: &World, fault: Fault, number: usize, duration: std::time::Duration) {
    let node = &world.nodes[number];
    let Some(process) = node.process() else {
        return;
    };
    let disk = node.disk();
    if fault == Fault::FullDisk {
        match *world.choose(&[None, Some(0), Some(4096), Some(20_000)]) {
            // Another program takes whatever the broker frees.
            None => disk.inject(Faults {
                capacity_bytes: Some(0),
                ..Faults::default()
            }),
            left_bytes => disk.leave_room(left_bytes),
        }
    } else if fault == Fault::SlowDisk {
        world.count("slow disks");
        disk.set_slow(true);
    } else {
        let soon = Some(world.between(1, 6) as u64);
        let mut faults = Faults::default();
        match world.between(0, 2) {
            0 => faults.fail_write = soon,
            1 => faults.fail_sync = soon,
            _ => faults.fail_name = soon,
        }
        disk.inject(faults);
    }
    world.sleep(duration).await;
    if process.engine.full_since().is_some() {
        world.count("full disks");
    }
    disk.inject(Faults::default());
    disk.set_slow(false);
    process.executor.clone().spawn(async move {
        process.engine.handle_space_freed();
    });
}
