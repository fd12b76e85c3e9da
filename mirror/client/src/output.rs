//! What a [`crate::Link`] asks of the sockets, and the names of its connections.

use std::time::Duration;

use kafka_lite::primitive::EncodedFrame;
use mirror_policy::brokers::Address;

/// Number of a connection; never used twice by one mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

/// Why a connection has ended, as far as that decides the pause before the next attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseCause {
    /// The proxy has opened no tunnel.
    Proxy,
    /// The peer has closed the connection during the TLS handshake.
    HandshakeClosed,
    /// TLS has failed in another way, or only one side uses it.
    Tls,
    /// Any other cause, such as an unreachable centre or a broken link.
    Other,
}

/// What is to be done with a socket.
#[derive(Debug)]
pub enum LinkOutput {
    /// Open a connection; then `handle_connected` or `handle_closed`.
    Connect {
        /// Its number.
        connection: ConnectionId,
        /// Where to.
        address: Address,
    },
    /// Write a frame behind all earlier ones of the connection; if that fails, `handle_closed`.
    Send {
        /// On which connection.
        connection: ConnectionId,
        /// The frame.
        frame: EncodedFrame,
    },
    /// The broker reads nothing for a while, so frames that cannot leave show no dead link.
    Throttled {
        /// On which connection.
        connection: ConnectionId,
        /// For how long.
        time: Duration,
    },
    /// Close a connection at once; nothing is heard of it afterwards.
    Close {
        /// Which one.
        connection: ConnectionId,
        /// Why, for the log.
        reason: String,
    },
}
