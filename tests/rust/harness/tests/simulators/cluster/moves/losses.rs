//! A node loses its data directory: the machine dies, or a start finds its journal corrupt.
//!
//! One directory is lost at a time, and only when the cluster promises to survive that. A machine
//! is a node id here, so a rebuilt directory starts on the next machine, at the same address.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use cluster::control::{RebuildRequest, plan_rebuild};
use kafka_lite::catalog::{NodeRole, Topic};
use replication::Raft;
use storage::OpenError;
use test_sim::disk::LOSSES;

use super::operator::{join, switch_off};
use super::{CONTROLLER, TOPIC, id, moves, number, placement, second_role, topic};
use crate::cluster::audit::recover_copy;
use crate::cluster::corruption::choose_journal_byte;
use crate::cluster::node::Ending;
use crate::cluster::scenario::node_id;
use crate::cluster::world::World;

#[derive(Default)]
pub(super) struct Losses {
    /// A loss waits for its chance, and no segment is corrupted meanwhile.
    is_due: Cell<bool>,
    /// The node whose next start finds its journal corrupt.
    target: Cell<Option<usize>>,
    /// The node that was lost last.
    latest: Cell<Option<usize>>,
    corrupt_journals: RefCell<BTreeSet<usize>>,
    /// By partition: the last version of the catalog at which it had the wanted voters.
    settled_at: RefCell<BTreeMap<usize, u64>>,
}

/// Whether a loss is about to happen, or the lost node is still a member.
pub(crate) fn is_in_progress(world: &World) -> bool {
    let is_due = |moves: &super::Moves| moves.losses.is_due.get();
    world.moves.as_ref().is_some_and(is_due) || has_lost_member(world)
}

fn has_lost_member(world: &World) -> bool {
    world.moves.as_ref().is_some_and(|moves| {
        let latest = moves.losses.latest.get();
        latest.is_some_and(|node| moves.view().nodes().contains_key(&id(node)))
    })
}

pub(crate) fn has_corrupt_journal(world: &World, node: usize) -> bool {
    let moves = world.moves.as_ref();
    moves.is_some_and(|moves| moves.losses.corrupt_journals.borrow().contains(&node))
}

/// Causes losses until the healing begins.
pub(super) async fn run(world: Rc<World>) {
    let losses = &moves(&world).losses;
    while !world.is_healing.get() {
        world.sleep(world.between_ms(20, 200)).await;
        note_settled_partitions(&world);
        if world.happens(4) {
            let is_due = !losses.is_due.get() && !has_lost_member(&world);
            losses.is_due.set(is_due);
        }
        // Often the newest, which may not have caught up yet.
        let newest = moves(&world).machines_used.get() - 1;
        let node = newest.min(world.between(0, newest + 1));
        if !losses.is_due.get() || !is_survivable(&world, node) {
            continue;
        }
        if world.happens(30) {
            lose(&world, node, "dead machines");
            replace(&world, node).await;
        } else if losses
            .target
            .get()
            .is_none_or(|old| world.site.is_barred(old))
        {
            losses.target.set(Some(node));
            let endings = [Ending::Kill, Ending::PowerCut(*world.choose(&LOSSES))];
            world.nodes[node].crash(*world.choose(&endings), world.spread_ms(1000));
        }
    }
}

pub(super) fn note_settled_partitions(world: &World) {
    let (moves, view) = (moves(world), moves(world).view());
    for partition in 0..world.models.len() {
        let wanted = placement(&view, partition).voters;
        let is_wanted = |raft: &Raft| {
            let set = &raft.voters().set;
            raft.voters().index <= raft.commit_index()
                && !set.is_joint()
                && set.voters().len() == wanted.len()
                && wanted.iter().all(|node| set.is_voter(node_id(*node)))
        };
        let leader = world.leader_of(partition);
        if topic(&view).moving(id(partition)).is_none()
            && leader.is_some_and(|leader| leader.replica.with_raft(is_wanted))
            && has_reached_witness(world, partition)
        {
            let mut settled_at = moves.losses.settled_at.borrow_mut();
            settled_at.insert(partition, view.version());
        }
    }
}

/// Records from before a witness joined have a single copy until every voter has reached its start.
pub(crate) fn has_reached_witness(world: &World, partition: usize) -> bool {
    let voters = placement(&moves(world).view(), partition).voters;
    let Some(witness) = voters.iter().find(|node| world.site.is_witness(**node)) else {
        return true;
    };
    let view = |node: &usize| world.nodes[*node].hosted(partition).map(|one| one.view());
    view(witness).is_some_and(|witness| {
        let has_reached = |node| view(node).is_some_and(|own| own.log_end >= witness.log_start);
        voters.iter().all(has_reached)
    })
}

/// Whether each voter set that a group may have now has a majority without the node, or its only
/// possible one is a pair of data replicas.
pub(super) fn has_majority_without(world: &World, partition: usize, node: usize) -> bool {
    let moves = moves(world);
    let settled_at = moves.losses.settled_at.borrow().get(&partition).copied();
    let views = moves.history.views_from(settled_at.unwrap_or(0));
    let mut sets: Vec<_> = views
        .iter()
        .map(|view| placement(view, partition).voters)
        .collect();
    if settled_at.is_none() {
        sets.push(world.scenario.partitions[partition].founders.clone());
    }
    sets.iter()
        .all(|set| set.len() >= 3 || !set.contains(&node))
        || partition != CONTROLLER && sets.iter().all(|set| set.len() == 2 && *set == sets[0])
}

fn is_survivable(world: &World, node: usize) -> bool {
    let (moves, view) = (moves(world), moves(world).view());
    // The controller needs both of two voters, and is about to have them if it has not yet.
    let is_one_of_two_voters = second_role(world) == NodeRole::Partner
        && view.is_pair()
        && view.staying_nodes().any(|one| one == id(node));
    !world.is_healing.get()
        && !is_one_of_two_voters
        && moves.open_requests.get() == 0
        && !has_lost_member(world)
        && !world.corruption.affects_others(world, node)
        && moves.machines_used.get() < world.nodes.len()
        && view.nodes().contains_key(&id(node))
        && (0..world.models.len()).all(|partition| has_majority_without(world, partition, node))
}

fn lose(world: &World, node: usize, what: &'static str) {
    let (losses, view) = (&moves(world).losses, moves(world).view());
    losses.is_due.set(false);
    losses.latest.set(Some(node));
    world.report(what, node);
    if view.is_witness(id(node)) {
        world.count("lost witnesses");
    } else if view.witnesses().count() > 0 {
        world.count("lost gateways beside a witness");
    } else if view.standby() == Some(id(node)) {
        world.count("lost standbys");
    }
    if view.moves_count() > 0 {
        world.count("losses during moves");
    }
}

/// An empty directory starts at the address of a lost node, unless that was removed meanwhile.
async fn replace(world: &Rc<World>, node: usize) {
    switch_off(world, node);
    world.active_faults.set(world.active_faults.get() + 1);
    world.sleep(world.between_ms(1, 2000)).await;
    let view = moves(world).view();
    if let Some(lost) = view.nodes().get(&id(node)) {
        join(world, lost.rpc_port, world.site.is_witness(node)).await;
    }
    world.active_faults.set(world.active_faults.get() - 1);
}

/// Flips a bit in the journal of a node that was stopped for that, or makes a file unreadable. What
/// recovery does not notice is taken back: it is in unused space, or in the last commit and so like
/// a torn write.
pub(crate) fn before_start(world: &World, node: usize) {
    let Some(losses) = world.moves.as_ref().map(|moves| &moves.losses) else {
        return;
    };
    if losses.target.get() != Some(node) {
        return;
    }
    losses.target.set(None);
    let flips = (0..8).filter_map(|_| choose_journal_byte(world, node));
    for (path, position) in flips.filter(|_| is_survivable(world, node)) {
        let (disk, is_flip) = (world.nodes[node].disk(), world.happens(75));
        let set_corrupt = |is_corrupt| match is_flip {
            true => disk.flip_byte(&path, position),
            false => disk.set_unreadable(&path, is_corrupt),
        };
        set_corrupt(true);
        if recover_copy(world, node).is_err() {
            losses.corrupt_journals.borrow_mut().insert(node);
            return lose(world, node, "corrupt journals at a start");
        }
        set_corrupt(false);
    }
}

/// What the daemon does: it asks until the cluster can do without the directory, and starts empty.
pub(crate) async fn handle_failed_recovery(world: &Rc<World>, node: usize, error: &OpenError) {
    assert!(
        error.is_corruption() && has_corrupt_journal(world, node),
        "[recovery] n{node}: {error}"
    );
    let request = RebuildRequest {
        cluster_id: None,
        rpc_host: TOPIC.to_owned(),
        rpc_port: moves(world).view().nodes()[&id(node)].rpc_port,
    };
    let in_sync = |_: &Topic, index: i32| {
        let leader = world.leader_of(number(index));
        let status = leader.and_then(|leader| leader.replica.status());
        let in_sync = status.into_iter().flat_map(|status| status.in_sync);
        in_sync.map(|node| node.0.cast_signed()).collect()
    };
    let is_up = |node: i32| world.nodes[number(node)].process().is_some();
    loop {
        world.sleep(world.between_ms(1, 500)).await;
        announce_loss(world, node);
        match plan_rebuild(&moves(world).view(), &request, in_sync, is_up) {
            Ok(rebuild) => break world.report("rebuilds", (node, rebuild)),
            Err(reason) => world.report("postponed rebuilds", reason),
        }
    }
    world.spawn(|world| async move { replace(&world, node).await });
}

/// What the visits of an empty or corrupt directory at the address of `node` tell the members.
pub(super) fn announce_loss(world: &World, node: usize) {
    for process in world.nodes.iter().filter_map(|node| node.process()) {
        process.groups.handle_peer_lost(node_id(node));
    }
}
