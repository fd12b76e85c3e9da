//! The first frame in each direction of a link, and the rules for accepting the other end.

use std::fmt;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::Lane;

/// The protocol versions of this release. A release that adds a call or a catalog command raises
/// `max`. Versions 1 and 2 are offered because a catalog may still name them.
pub const VERSIONS: Versions = Versions { min: 1, max: 4 };

/// A range of protocol versions, inclusive. A link uses the highest that both ends have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions {
    /// The oldest.
    pub min: u16,
    /// The newest.
    pub max: u16,
}

/// What a node says about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeCard {
    /// What it speaks.
    pub versions: Versions,
    /// Its cluster.
    pub cluster_id: String,
    /// Its node id.
    pub node: i32,
    /// Random, and new with every start.
    pub process_id: u64,
    /// Host of its advertised RPC address.
    pub host: String,
    /// Port of that address.
    pub port: u16,
    /// Identity of its data directory.
    pub incarnation: [u8; 16],
}

/// The first frame of the node that connects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Greeting {
    /// The sender.
    pub card: NodeCard,
    /// What the link will carry.
    pub lane: Lane,
    /// The sender's shard.
    pub shard: u16,
}

/// The only frame of the node that accepts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GreetingResponse {
    /// The sender.
    pub card: NodeCard,
    /// Why it closes the link, if it does.
    pub refusal: Option<Refusal>,
}

/// Why a link between two nodes with the same secret is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum Refusal {
    /// No version is common to both.
    #[error("the nodes have no protocol version in common")]
    Version,
    /// The cluster ids differ.
    #[error("the nodes belong to different clusters")]
    ForeignCluster,
    /// Another running process has the same node id.
    #[error("two running processes have the same node id")]
    DuplicateNode,
    /// The node is no longer a member.
    #[error("the node was removed from the cluster")]
    Removed,
    /// The receiver has no recent beat of the sender. Trying again helps.
    #[error("the node is considered down")]
    Down,
    /// The catalog has another data directory under the sender's node id.
    #[error("the node id belongs to another data directory, of which this may be an older copy")]
    OtherDirectory,
}

impl NodeCard {
    /// Whether both cards are of one process, as when a node connects to its own seed address.
    pub fn is_same_process(&self, other: &Self) -> bool {
        self.process_id == other.process_id
    }

    /// The protocol version of a link to `other`.
    ///
    /// # Errors
    /// Why there may be no link.
    pub fn negotiate(&self, other: &Self) -> Result<u16, Refusal> {
        let version = self.versions.max.min(other.versions.max);
        if version < self.versions.min.max(other.versions.min) {
            return Err(Refusal::Version);
        }
        if self.cluster_id != other.cluster_id {
            return Err(Refusal::ForeignCluster);
        }
        if self.node == other.node {
            return Err(Refusal::DuplicateNode);
        }
        Ok(version)
    }
}

impl fmt::Display for NodeCard {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (node, cluster) = (self.node, self.cluster_id.escape_debug());
        let Versions { min, max } = self.versions;
        write!(
            formatter,
            "node {node} of cluster {cluster} (protocol {min} to {max})"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::{Greeting, NodeCard, Refusal, Versions};
    use crate::link::{Lane, decode, encode_frame};

    fn card(cluster_id: &str, node: i32, min: u16, max: u16) -> NodeCard {
        NodeCard {
            versions: Versions { min, max },
            cluster_id: cluster_id.to_owned(),
            node,
            process_id: 7,
            host: "h".to_owned(),
            port: 9,
            incarnation: [3; 16],
        }
    }

    #[test]
    fn both_ends_come_to_the_same_verdict() {
        let own = card("a", 1, 2, 4);
        for (other, verdict) in [
            (card("a", 2, 1, 3), Ok(3)),
            (card("a", 2, 4, 9), Ok(4)),
            (card("a", 2, 1, 1), Err(Refusal::Version)),
            (card("a", 2, 5, 5), Err(Refusal::Version)),
            (card("b", 1, 2, 4), Err(Refusal::ForeignCluster)),
            (card("a", 1, 2, 4), Err(Refusal::DuplicateNode)),
        ] {
            assert_eq!(own.negotiate(&other), verdict, "{other}");
            assert_eq!(other.negotiate(&own), verdict, "{other}");
        }
    }

    #[test]
    fn a_greeting_has_the_documented_bytes_and_may_grow() {
        let greeting = Greeting {
            card: card("a", 3, 1, 2),
            lane: Lane::Data,
            shard: 5,
        };
        let mut bytes = Vec::new();
        encode_frame(&mut bytes, &greeting, 0).unwrap();
        let card = [1, 2, 1, b'a', 6, 7, 1, b'h', 9];
        assert_eq!(bytes[8..], [&card[..], &[3; 16], &[2, 5]].concat());
        bytes.push(42);
        assert_eq!(decode(&bytes[8..]), Ok(greeting));
    }
}
