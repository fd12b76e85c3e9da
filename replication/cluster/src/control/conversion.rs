//! When a single node's directory may become the founder of a cluster.
//!
//! It may be one of several copies of an image. Each responds to visits before it asks the seeds,
//! and converts only after a round in which it saw no other, so at most one converts among those
//! that reach each other. Among those that do not, only the first seed does.

use replication::planted;

use super::founding::{Absence, Seed};
use super::visit::{Candidate, VisitResponse};

/// What a single node's directory does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConversionStep {
    /// It becomes the founder.
    Convert,
    /// It asks again later; the text completes "waiting for".
    Wait(String),
    /// It must not start with these seeds, for this reason.
    Refuse(String),
}

/// Decides after one round. `callers` are members that have contacted this node and are no seeds.
pub fn conversion_step(own: &Candidate, seeds: &[Seed], callers: &[Seed]) -> ConversionStep {
    let is_own =
        |seed: &Seed| matches!(&seed.response, Ok(VisitResponse::Single(one)) if one == own);
    let position = seeds.iter().position(is_own);
    let position = position.unwrap_or_else(|| own.seed_position.into());
    let mut awaited = Vec::new();
    for (index, seed) in seeds.iter().chain(callers).enumerate() {
        let is_awaited = match &seed.response {
            Ok(VisitResponse::Single(_)) if planted!(EveryCopyFounds) => false,
            Ok(VisitResponse::Refused(reason)) => return ConversionStep::Refuse(reason.clone()),
            Ok(VisitResponse::Member { cluster_id }) => return refuse(own, seed, cluster_id),
            Ok(VisitResponse::Single(other)) if other < own => {
                return refuse(own, seed, &other.cluster_id);
            }
            Ok(VisitResponse::Single(other)) => other != own,
            Ok(VisitResponse::Empty { .. }) => false,
            Ok(_) => true,
            Err(_) if index >= seeds.len() => true,
            Err(missing) => match missing.absence {
                Absence::Unreachable => index < position,
                Absence::Silent => index != position,
            },
        };
        if is_awaited {
            awaited.push(seed.to_string());
        }
    }
    if awaited.is_empty() {
        return ConversionStep::Convert;
    }
    ConversionStep::Wait(format!(
        "{}, which may have the site's data or a copy of this data directory; start the other \
         nodes on empty directories, or list this node first in --seeds",
        awaited.join(", ")
    ))
}

fn refuse(own: &Candidate, seed: &Seed, other: &str) -> ConversionStep {
    let (cluster_id, address) = (&own.cluster_id, &seed.address);
    ConversionStep::Refuse(match cluster_id == other {
        true => format!(
            "the node at {address} has the same cluster id, so this directory is a copy, and only \
             one copy can found the cluster; to join it, start on an empty directory"
        ),
        false => format!(
            "it holds the data of cluster {cluster_id}, but the seed {address} belongs to cluster \
             {other}, and two clusters never merge; choose whose records and users to keep: to \
             keep this node's, stop that seed and the nodes that have joined it, and empty their \
             data directories; to keep the seed's, start this node on an empty directory"
        ),
    })
}
