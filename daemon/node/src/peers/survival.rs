//! What the cluster survives in its present state, for `/cluster`.

use cluster::control::{Group, Tolerance};
use health::cluster::list_nodes as list;
use kafka_lite::catalog::{CatalogSnapshot, NodeRole};
use serde::Serialize;

use super::is_up;
use super::status::controller_voters;
use crate::controller::overflowed_witnesses;
use crate::route::{self, CONTROLLER_KEY};
use crate::shard::Shard;

/// A part of the health. Field names are part of the admin interface.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Survival {
    /// Further nodes, whichever they are, that may fail while all partitions go on without a loss.
    pub failures_tolerated: usize,
    /// The nodes whose failure alone would stop a partition or the controller.
    pub critical_nodes: Vec<i32>,
    /// The same in words.
    pub survives: String,
}

pub(super) fn survival(shard: &Shard, catalog: &CatalogSnapshot) -> Survival {
    let (mut tolerance, standby) = (Tolerance::default(), catalog.standby());
    let mut add = |voters: &[i32], mut in_sync: Vec<i32>| {
        in_sync.retain(|node| is_up(shard, *node));
        let in_sync = &in_sync;
        tolerance.add(Group { voters, in_sync })
    };
    let in_sync = match &shard.process().endpoint {
        Some(endpoint) => {
            let leaders = endpoint.leaders();
            let leader = leaders.leader(&CONTROLLER_KEY);
            leader.map_or_else(Vec::new, |(_, claim)| claim.in_sync.to_vec())
        }
        None => vec![shard.node_id()],
    };
    add(&controller_voters(shard), in_sync);
    let (mut exposed, mut unreplicated) = (0_usize, 0_usize);
    for topic in catalog.topics() {
        for (index, assignment) in (0..).zip(topic.partitions.iter()) {
            let mut voters: Vec<i32> = assignment.replicas.iter().map(|one| one.node_id).collect();
            match voters.len() {
                1 => unreplicated += 1,
                _ => voters.retain(|node| Some(*node) != standby),
            }
            let in_sync = route::leader(shard, topic, index).map(|leader| leader.in_sync);
            exposed += usize::from(add(&voters, in_sync.unwrap_or_default()) == 0);
        }
    }
    let (failures, critical) = (tolerance.failures(), tolerance.critical_nodes());
    let mut survives = match catalog.second_node() {
        _ if catalog.nodes().len() == 1 => "no failure: there is one node".to_owned(),
        Some((second, NodeRole::Standby)) => format!(
            "only the failure of node {second}, the standby. If the other node fails, writes stop \
             until it returns or the standby is promoted, which may lose the newest records"
        ),
        Some(_) => "no failure without stopping: every write needs both nodes. Either one has all \
                    acknowledged records of replicated topics"
            .to_owned(),
        None if failures > 0 => {
            format!("the failure of any {failures} more node(s), without a loss")
        }
        None if critical.is_empty() => "no further failure: there is no majority".to_owned(),
        None if exposed == 0 => format!(
            "not every further failure: topic changes depend on each of {}",
            list(&critical)
        ),
        None => format!(
            "not every further failure: {exposed} partition(s) have no spare replica; critical: {}",
            list(&critical)
        ),
    };
    if unreplicated > 0 && catalog.nodes().len() > 1 {
        survives = format!("{survives}. {unreplicated} partition(s) have a single replica");
    }
    Survival {
        failures_tolerated: failures,
        critical_nodes: critical,
        survives,
    }
}

/// The problems of two gateways, with or without a witness.
pub(super) fn problems(catalog: &CatalogSnapshot) -> impl Iterator<Item = String> {
    let overflowed = overflowed_witnesses(catalog).map(|witness| {
        format!(
            "some records have a single copy: the witness, node {witness}, was full and dropped \
             records that a data node still lacks"
        )
    });
    let is_pending = catalog.is_pair() && catalog.second_node().is_none();
    overflowed.chain(is_pending.then(|| "the second node has no replicas yet".to_owned()))
}
