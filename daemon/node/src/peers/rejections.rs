//! Rate-limited log lines and counters for connections between nodes that are refused.

use std::fmt::Display;
use std::io;

use tracing::debug;

use super::tls;
use crate::limit_events::Limit;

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
