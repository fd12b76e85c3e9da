//! Rate-limited log lines and counters for connections between nodes that are refused.

use std::fmt::Display;
use std::io;

use cluster::link::{NodeCard, Refusal};
use daemon_node_base::limit_events::Limit;
use tracing::debug;

use super::tls;

static WRONG_SECRET: Limit = Limit::new(
    "peer_secret",
    "RPC connection refused: the other node has a different cluster secret",
    "give every node the same cluster.secret.file",
);
static NOT_A_NODE: Limit = Limit::new(
    "peer_protocol",
    "RPC connection closed: the other end does not follow the protocol between Sluice nodes",
    "check that cluster.seeds lists RPC ports, and that clients use the Kafka port",
);
static FOREIGN_CLUSTER: Limit = Limit::new(
    "peer_cluster",
    "RPC connection refused: the other node belongs to a different cluster",
    "correct cluster.seeds; a node joins only with an empty data directory",
);
static VERSION: Limit = Limit::new(
    "peer_version",
    "RPC connection refused: a node is older than 0.8.0, or has no protocol version in common",
    "upgrade the older node",
);
static NODE_ID: Limit = Limit::new(
    "peer_node_id",
    "RPC connection refused: the node id is in use or was removed",
    "stop the node that runs on a copied or removed data directory; it can join with an empty one",
);
pub(super) static HANDSHAKES: Limit = Limit::new(
    "peer_handshakes",
    "RPC connection closed: too many connections have not completed their handshake",
    "check what else connects to the RPC port",
);

pub(super) fn register() {
    let all = [
        &WRONG_SECRET,
        &NOT_A_NODE,
        &FOREIGN_CLUSTER,
        &VERSION,
        &NODE_ID,
        &HANDSHAKES,
    ];
    all.into_iter().for_each(Limit::register);
}

/// Logs that one of two nodes with the same secret has refused the other.
pub(super) fn report_refusal(
    refusal: Refusal,
    own: &NodeCard,
    other: &NodeCard,
    address: impl Display,
) {
    let limit = match refusal {
        Refusal::ForeignCluster => &FOREIGN_CLUSTER,
        Refusal::Version => &VERSION,
        Refusal::DuplicateNode | Refusal::Removed | Refusal::OtherDirectory => &NODE_ID,
        Refusal::Down => return,
    };
    limit.reached(format_args!(
        "{refusal}: {address} is {other}, this is {own}"
    ));
}

/// Logs why a connection to or from `other` ended, if the operator has to act. Connections that
/// just break are normal while nodes restart.
pub(super) fn report(other: impl Display, error: &io::Error) {
    if tls::is_wrong_secret(error) {
        WRONG_SECRET.reached(other);
    } else if error.kind() == io::ErrorKind::InvalidData {
        NOT_A_NODE.reached(format_args!("{other}: {error}"));
    } else {
        debug!(%other, %error, "RPC connection ended");
    }
}

/// Makes bytes that break the protocol an error that [`report`] logs.
pub(super) fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
