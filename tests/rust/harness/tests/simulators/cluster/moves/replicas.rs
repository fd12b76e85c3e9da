//! What a node does with its catalog: it opens replicas, reports their moves, and deletes the log
//! of a partition that has left it.

use std::rc::Rc;

use cluster::control::{replaced_peers, roles};
use cluster::{Members, voters_version};
use kafka_lite::catalog::{Availability, CatalogSnapshot, Command, FinishedMove};

use super::controller::Controller;
use super::{id, number, topic};
use crate::cluster::node::{Hosted, Process};
use crate::cluster::scenario::{DATA_PARTITIONS, log_key, ms, node_id};
use crate::cluster::world::World;

pub(super) async fn apply(world: &Rc<World>, process: &Process, view: &CatalogSnapshot) {
    let (topic, own) = (topic(view), id(process.node));
    process.groups.set_roles(roles(view));
    for partition in 0..DATA_PARTITIONS {
        if topic.holders(id(partition)).all(|one| one.node_id != own) {
            continue;
        }
        let wanted = Members::of_partition(topic, id(partition), own);
        if let Some(hosted) = world.nodes[process.node].hosted(partition) {
            hosted.replica.set_members(wanted);
            continue;
        }
        if process.engine.log(log_key(partition)).is_none()
            && world.models[partition].borrow_mut().forget(process.node)
        {
            world.report("returned replicas", (partition, own));
        }
        process.open(world, partition, wanted);
    }
    process.groups.set_catalog_version(view.version());
    let nodes = view.nodes().keys().copied();
    let drained = nodes.filter(|node| view.availability(*node) != Availability::Active);
    let drained = drained.map(|node| node_id(number(node))).collect();
    process.groups.set_drained_nodes(drained);
    let nodes = view.nodes().keys().copied();
    let leaving = nodes.filter(|node| view.availability(*node) == Availability::Removing);
    let leaving = leaving.map(|node| node_id(number(node))).collect();
    process.groups.set_leaving_nodes(leaving);
    for partition in 0..DATA_PARTITIONS {
        let log = process.engine.log(log_key(partition));
        let is_current = log.is_some_and(|log| voters_version(&log) <= view.version());
        if is_current && topic.has_left(id(partition), own) {
            world.report("deleted replicas", (partition, own));
            process.close(partition);
            world.corruption.forget(partition, process.node);
            world.models[partition]
                .borrow_mut()
                .allow_deletion(process.node);
            if process.engine.delete_log(log_key(partition)).await.is_err() {
                // The next start tries again.
                process.executor.stop();
                std::future::pending::<()>().await;
            }
        }
    }
}

fn continue_without_replaced(world: &World, view: &CatalogSnapshot, hosted: &Hosted) {
    for lost in replaced_peers(view, topic(view), id(hosted.partition), id(hosted.node)) {
        let term = hosted.replica.term();
        hosted.replica.continue_without(node_id(number(lost)));
        if hosted.replica.term() > term {
            world.report("takeovers by one of two replicas", hosted);
        }
    }
}

pub(super) async fn watch_moves(controller: Rc<Controller>) {
    let (world, process) = (&controller.world, &controller.process);
    loop {
        world.sleep(ms(200)).await;
        for partition in 0..DATA_PARTITIONS {
            let Some(hosted) = world.nodes[process.node].hosted(partition) else {
                continue;
            };
            continue_without_replaced(world, &controller.view(), &hosted);
            let Some((moving, term)) = hosted.replica.completed_move() else {
                continue;
            };
            world.sleep(world.spread_ms(500)).await;
            world.count("reported moves");
            let finished = Command::FinishMoves {
                topic_id: log_key(0).topic_id,
                partitions: vec![FinishedMove {
                    partition: id(partition).unsigned_abs(),
                    changed_at: moving.changed_at,
                    term,
                }],
            };
            let reported = controller.change(|| true, |_| (vec![finished.clone()], ()));
            if reported.await.is_some() {
                hosted.replica.transfer_to_preferred();
            }
        }
    }
}
