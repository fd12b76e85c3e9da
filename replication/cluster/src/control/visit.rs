//! What a starting node asks a seed, on a connection of its own, before it has any link.
//!
//! Layout            postcard. Variants are only added at the end.

use kafka_lite::catalog::NodeRegistration;
use kafka_lite::serialize::{append_postcard, to_postcard};
use serde::{Deserialize, Serialize};

use super::copies::{Claimant, Rejection, RejectionAction};
use super::rebuild::{Rebuild, RebuildRequest};
use crate::link::{NodeCard, VERSIONS, Versions};

/// Identity of a data directory: a wiped one gets another.
pub type Incarnation = [u8; 16];

/// A request of a starting node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Visit {
    /// Asks whether the seed belongs to a cluster. A node that has data says what it claims to be.
    Status(Option<Claim>),
    /// Asks for admission of an empty directory.
    Join(JoinRequest),
    /// Asks whether the cluster can do without the visitor's corrupt data directory.
    Rebuild(RebuildRequest),
    /// Asks for admission of a witness. A release without witnesses cannot decode it, and so never
    /// admits one as a data node.
    JoinWitness(JoinRequest),
}

/// What a data directory says about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// Its cluster.
    pub cluster_id: String,
    /// Its node id.
    pub node_id: i32,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// Starts that it has counted in the cluster; `None` if the count is unreadable.
    pub starts: Option<u64>,
}

impl Claim {
    /// That of the process with this card.
    pub fn of(card: &NodeCard, starts: Option<u64>) -> Self {
        Self {
            cluster_id: card.cluster_id.clone(),
            node_id: card.node,
            incarnation: card.incarnation,
            starts,
        }
    }
}

/// A single node's directory that wants to found a cluster. Of several, the least one does.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Candidate {
    /// The position of its advertised address among its seeds, or else their number.
    pub seed_position: u16,
    /// Random, and new with every start.
    pub process_id: u64,
    /// The cluster id that it has had as a single node.
    pub cluster_id: String,
}

/// An empty directory that wants to become a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// Its addresses, and the node id that it prefers.
    pub registration: NodeRegistration,
    /// The operator named the id: no other will do.
    pub is_id_required: bool,
    /// Replicas that its memory allows.
    pub replicas_max: u32,
    /// It is a witness. On the wire, the kind of the visit says so.
    #[serde(skip)]
    pub is_witness: bool,
}

/// The response to a [`Visit`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VisitResponse {
    /// The seed's directory is empty.
    Empty {
        /// New with every start. By this a node recognises itself among the seeds.
        token: [u8; 16],
        /// The seeds that it was started with.
        seeds: Vec<String>,
    },
    /// The seed belongs to a cluster.
    Member {
        /// Which one.
        cluster_id: String,
    },
    /// The visitor is a member now.
    Admitted {
        /// Of this cluster.
        cluster_id: String,
        /// With this id.
        node_id: i32,
        /// The first voter of the controller's log.
        founder: i32,
        /// The default site name of the cluster.
        site: String,
    },
    /// The visitor must not start, for this reason.
    Refused(String),
    /// The seed cannot decide now, for this reason.
    Unavailable(String),
    /// The visitor may give up its data directory and join as an empty node.
    Rebuild(Rebuild),
    /// The seed has a single node's directory, and has not converted it yet.
    Single(Candidate),
    /// On the wire this is `Refused` followed by the action, which older releases ignore. It stays
    /// the last variant, since it has no number of its own.
    #[serde(skip)]
    Rejected(Rejection),
}

impl Visit {
    /// The request for admission.
    pub fn join(request: JoinRequest) -> Self {
        match request.is_witness {
            true => Self::JoinWitness(request),
            false => Self::Join(request),
        }
    }

    /// The bytes on the wire, followed by the visitor's protocol versions and, if it is a member,
    /// by who it is.
    pub fn encode_from(&self, visitor: Option<&Claimant>) -> Vec<u8> {
        append_postcard(self.encode(), &(VERSIONS, visitor))
    }

    /// The member that has sent a visit. Older releases do not say.
    pub fn claimant_of(bytes: &[u8]) -> Option<Claimant> {
        let decoded = postcard::from_bytes::<(Self, Versions, Option<Claimant>)>(bytes);
        decoded.ok()?.2
    }

    /// The protocol versions of the sender of a visit. Version 1 did not send them.
    pub fn versions_of(bytes: &[u8]) -> Versions {
        let decoded = postcard::from_bytes::<(Self, Versions)>(bytes);
        decoded.map_or(Versions { min: 1, max: 1 }, |(_, versions)| versions)
    }

    /// The bytes on the wire.
    pub fn encode(&self) -> Vec<u8> {
        to_postcard(self)
    }

    /// `None` for bytes that this release does not know.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut visit: Self = postcard::from_bytes(bytes).ok()?;
        if let Self::JoinWitness(request) = &mut visit {
            request.is_witness = true;
        }
        Some(visit)
    }
}

impl VisitResponse {
    /// The bytes on the wire.
    pub fn encode(&self) -> Vec<u8> {
        if let Self::Rejected(Rejection { reason, action }) = self {
            let refused = Self::Refused(reason.clone()).encode();
            return append_postcard(refused, action);
        }
        if matches!(self, Self::Member { .. }) {
            let is_after_0_8 = true;
            return append_postcard(to_postcard(self), &is_after_0_8);
        }
        to_postcard(self)
    }

    /// Whether these bytes are the response of a member that runs release 0.8.0 or an older one.
    pub fn is_member_up_to_0_8(bytes: &[u8]) -> bool {
        matches!(
            postcard::take_from_bytes(bytes),
            Ok((Self::Member { .. }, []))
        )
    }

    /// `None` for bytes that this release does not know.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (response, rest) = postcard::take_from_bytes(bytes).ok()?;
        let action = postcard::from_bytes::<RejectionAction>(rest).ok();
        Some(match (response, action) {
            (Self::Refused(reason), Some(action)) => Self::Rejected(Rejection { reason, action }),
            (response, _) => response,
        })
    }
}
