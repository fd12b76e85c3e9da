//! What a node does after one round of asking its seeds.
//!
//! An empty directory joins the cluster of any seed. It founds one only if every seed has responded
//! that it is empty and has the same seeds, so that all compute the same founder.

use std::collections::BTreeSet;

use super::visit::{Incarnation, VisitResponse};

/// One seed and its response to a status request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seed {
    /// Its address as configured.
    pub address: String,
    /// Its response, or why there is none.
    pub response: Result<VisitResponse, String>,
}

impl Seed {
    /// The cluster that the seed belongs to, if it said so.
    pub fn cluster_id(&self) -> Option<&str> {
        let Ok(VisitResponse::Member { cluster_id }) = &self.response else {
            return None;
        };
        Some(cluster_id)
    }

    /// The incarnation and the seeds of an empty one.
    fn as_empty(&self) -> Option<(Incarnation, &[String])> {
        let Ok(VisitResponse::Empty { incarnation, seeds }) = &self.response else {
            return None;
        };
        Some((*incarnation, seeds))
    }

    fn is(&self, own: Incarnation) -> bool {
        self.as_empty().is_some_and(|(found, _)| found == own)
    }
}

/// What an empty directory does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextStep {
    /// It becomes the first node of a new cluster.
    Found,
    /// It asks these seeds for admission, by their positions in the list.
    Join(Vec<usize>),
    /// It asks again later; the text completes "waiting for".
    Wait(String),
}

/// Decides for the empty directory `own`.
pub fn next_step(own: Incarnation, seeds: &[Seed]) -> NextStep {
    let members: Vec<(usize, &Seed, &str)> = seeds
        .iter()
        .enumerate()
        .filter_map(|(position, seed)| Some((position, seed, seed.cluster_id()?)))
        .collect();
    let Some((_, first, cluster_id)) = members.first() else {
        return among_empty_seeds(own, seeds);
    };
    match members.iter().find(|(_, _, other)| other != cluster_id) {
        Some((_, second, other_id)) => NextStep::Wait(format!(
            "the seeds to belong to one cluster: {} is in cluster {cluster_id} and {} in \
             {other_id}; correct --seeds",
            first.address, second.address
        )),
        None => NextStep::Join(members.iter().map(|(position, ..)| *position).collect()),
    }
}

fn among_empty_seeds(own: Incarnation, seeds: &[Seed]) -> NextStep {
    let describe = |seed: &Seed| match &seed.response {
        Err(reason) | Ok(VisitResponse::Unavailable(reason)) => {
            format!("{} ({reason})", seed.address)
        }
        Ok(_) => format!("{} (unexpected response)", seed.address),
    };
    let missing = seeds.iter().filter(|seed| seed.as_empty().is_none());
    let missing: Vec<String> = missing.map(describe).collect();
    if !missing.is_empty() {
        return NextStep::Wait(format!(
            "{}: a new cluster is founded when all seeds are running",
            missing.join(", ")
        ));
    }
    let own_list: BTreeSet<&String> = seeds.iter().map(|seed| &seed.address).collect();
    let mut is_same_order = true;
    for seed in seeds {
        let list = seed.as_empty().map_or(&[][..], |(_, list)| list);
        if list.iter().collect::<BTreeSet<_>>() != own_list {
            return NextStep::Wait(format!(
                "all seeds to have the same --seeds: {} has {}",
                seed.address,
                list.join(",")
            ));
        }
        is_same_order &= list.iter().eq(seeds.iter().map(|seed| &seed.address));
    }
    let founder = if is_same_order {
        seeds.first()
    } else {
        seeds.iter().min_by_key(|seed| &seed.address)
    };
    match founder {
        Some(founder) if founder.is(own) => NextStep::Found,
        Some(founder) => NextStep::Wait(format!("{} to found the cluster", founder.address)),
        None => NextStep::Wait("a list of seeds".to_owned()),
    }
}

/// The id that a node without `node.id` asks for: its position among the seeds, from 1, or the
/// first number after them.
pub fn preferred_node_id(own: Incarnation, seeds: &[Seed]) -> i32 {
    let position = seeds.iter().position(|seed| seed.is(own));
    i32::try_from(position.unwrap_or(seeds.len()) + 1).unwrap_or(1)
}
