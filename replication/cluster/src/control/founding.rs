//! What a node does after one round of asking its seeds.
//!
//! An empty directory joins the cluster of any seed, or else of any member that has contacted it.
//! It founds one only if every seed has responded that it is empty and has the same seeds, so that
//! all compute the same founder.

use std::collections::BTreeSet;
use std::fmt;

use kafka_lite::order::CollectByInsert;
use replication::planted;

use super::visit::VisitResponse;

/// Identifies a process with an empty directory; see [`VisitResponse::Empty`].
type Token = [u8; 16];

/// What a failed visit shows about the other machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absence {
    /// No connection was made: the machine is off, or its node has not started.
    Unreachable,
    /// A process accepted the connection and gave no usable response.
    Silent,
}

/// Why a seed has not responded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NoResponse {
    /// For the rules.
    pub absence: Absence,
    /// For the log.
    pub reason: String,
}

/// One seed and its response to a status request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seed {
    /// Its address as configured.
    pub address: String,
    /// Its response, or why there is none.
    pub response: Result<VisitResponse, NoResponse>,
}

/// The address, and why the seed is of no help yet.
impl fmt::Display for Seed {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = match &self.response {
            Err(NoResponse { reason, .. }) | Ok(VisitResponse::Unavailable(reason)) => reason,
            Ok(VisitResponse::Single(_)) => "it has a single node's data and is starting",
            Ok(_) => "still starting",
        };
        write!(formatter, "{} ({reason})", self.address)
    }
}

impl Seed {
    /// The cluster that the seed belongs to, if it said so.
    pub fn cluster_id(&self) -> Option<&str> {
        let Ok(VisitResponse::Member { cluster_id }) = &self.response else {
            return None;
        };
        Some(cluster_id)
    }

    /// The token and the seeds of an empty one.
    fn as_empty(&self) -> Option<(Token, &[String])> {
        let Ok(VisitResponse::Empty { token, seeds }) = &self.response else {
            return None;
        };
        Some((*token, seeds))
    }

    fn is(&self, own: Token) -> bool {
        self.as_empty().is_some_and(|(found, _)| found == own)
    }
}

/// What an empty directory does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextStep {
    /// It becomes the first node of a new cluster.
    Found,
    /// It asks these seeds for admission, by their positions among the seeds and then the callers.
    Join(Vec<usize>),
    /// It asks again later; the text completes "waiting for".
    Wait(String),
}

/// Decides for the empty directory `own`. `callers` are members that have contacted this node and
/// are no seeds.
pub fn next_step(own: Token, seeds: &[Seed], callers: &[Seed]) -> NextStep {
    let callers = if planted!(WipedNodeFounds) {
        &[]
    } else {
        callers
    };
    if let Some(step) = join_members(seeds, 0).or_else(|| join_members(callers, seeds.len())) {
        return step;
    }
    match callers.iter().find(|caller| caller.as_empty().is_none()) {
        Some(caller) => NextStep::Wait(format!(
            "{caller}, a member of an existing cluster that has contacted this node; to found a \
             new cluster instead, keep it stopped and restart this node"
        )),
        None => among_empty_seeds(own, seeds),
    }
}

/// `None` if none of these is a member. Positions count from `first_position`.
fn join_members(seeds: &[Seed], first_position: usize) -> Option<NextStep> {
    let members: Vec<(usize, &Seed, &str)> = (first_position..)
        .zip(seeds)
        .filter_map(|(position, seed)| Some((position, seed, seed.cluster_id()?)))
        .collect();
    let (_, first, cluster_id) = members.first()?;
    let foreign = members.iter().find(|(_, _, other)| other != cluster_id);
    Some(match foreign {
        Some((_, second, other_id)) => NextStep::Wait(format!(
            "the seeds to belong to one cluster: {} is in cluster {cluster_id} and {} in \
             {other_id}; correct --seeds",
            first.address, second.address
        )),
        None => NextStep::Join(members.iter().map(|(position, ..)| *position).collect()),
    })
}

fn among_empty_seeds(own: Token, seeds: &[Seed]) -> NextStep {
    let missing = seeds.iter().filter(|seed| seed.as_empty().is_none());
    let missing: Vec<String> = missing.map(Seed::to_string).collect();
    if !missing.is_empty() {
        return NextStep::Wait(format!(
            "{}: a new cluster is founded when all seeds are running",
            missing.join(", ")
        ));
    }
    let own_list: BTreeSet<&String> = seeds.iter().map(|seed| &seed.address).collect_by_insert();
    let mut is_same_order = true;
    for seed in seeds {
        let list = seed.as_empty().map_or(&[][..], |(_, list)| list);
        if list.iter().collect_by_insert::<BTreeSet<_>>() != own_list {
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
pub fn preferred_node_id(own: Token, seeds: &[Seed]) -> i32 {
    let position = seeds.iter().position(|seed| seed.is(own));
    i32::try_from(position.unwrap_or(seeds.len()) + 1).unwrap_or(1)
}
