//! Keeps uplinks working on a path that drops large packets without an ICMP error (RFC 2923).
//!
//! Linux can probe for that only through a setting of the machine, and only for what it sends. The
//! maximum segment size belongs to the socket and binds both ends, but must be set before the
//! handshake. So every connection starts with a size that tunnels carry, and one that ends in a
//! stall makes the following ones use a smaller size. A false alarm costs only headers.

use std::collections::VecDeque;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::sync::Mutex;
use std::time::Instant;

use daemon_config::HostPort;
use daemon_runtime::lock::lock;
use daemon_runtime::sys::tcp_status::TcpStatus;
use socket2::SockRef;
use tracing::info;

use crate::limits::{
    PACKET_BYTES, SMALL_PACKET_BYTES, SMALL_PACKETS_TIME, STALL_SILENCE, STALL_TIMEOUT_COUNT,
    STALLED_SERVERS_MAX,
};

static STALLS: Mutex<Stalls> = Mutex::new(Stalls(VecDeque::new()));

/// The servers that get small packets, and until when. Names are kept, because the addresses of a
/// cloud service change with each lookup.
#[derive(Default)]
struct Stalls(VecDeque<(HostPort, Instant)>);

impl Stalls {
    fn packet_bytes(&self, now: Instant, server: &HostPort) -> u32 {
        let has_stalled = self
            .0
            .iter()
            .any(|(name, until)| name == server && now < *until);
        if has_stalled {
            SMALL_PACKET_BYTES
        } else {
            PACKET_BYTES
        }
    }

    /// Returns whether this changes the size.
    fn insert(&mut self, now: Instant, server: &HostPort) -> bool {
        if self.packet_bytes(now, server) == SMALL_PACKET_BYTES {
            return false;
        }
        self.remove(server);
        if self.0.len() == STALLED_SERVERS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((server.clone(), now + SMALL_PACKETS_TIME));
        true
    }

    fn remove(&mut self, server: &HostPort) {
        self.0.retain(|(name, _)| name != server);
    }
}

/// The largest packet of the next connection to a server.
pub(crate) fn packet_bytes(server: &HostPort) -> u32 {
    lock(&STALLS).packet_bytes(Instant::now(), server)
}

/// Packets of the usual size do not seem to pass.
pub(crate) fn handle_stall(server: &HostPort) {
    let is_new = lock(&STALLS).insert(Instant::now(), server);
    if is_new {
        info!(%server, bytes = SMALL_PACKET_BYTES, "a connection has stalled; using small packets");
    }
}

/// Not even a handshake passes, so a preceding stall was the start of an outage.
pub(crate) fn handle_unreachable(server: &HostPort) {
    lock(&STALLS).remove(server);
}

/// The IP and TCP headers of a packet, without options.
pub(crate) const fn header_bytes(address: SocketAddr) -> u32 {
    match address {
        SocketAddr::V4(_) => 40,
        SocketAddr::V6(_) => 60,
    }
}

/// Limits the packets in both directions of a socket that will connect to `address`.
pub(crate) fn limit(socket: &TcpStream, address: SocketAddr, packet_bytes: u32) -> io::Result<()> {
    if address.ip().is_loopback() {
        return Ok(());
    }
    SockRef::from(socket).set_tcp_mss(packet_bytes - header_bytes(address))
}

/// When it is dropped, checks whether its connection has stalled. It keeps the socket open until
/// then. The default monitors nothing.
#[derive(Debug, Default)]
pub struct StallMonitor {
    connection: Option<Box<Monitored>>,
    is_response_missing: bool,
}

#[derive(Debug)]
struct Monitored {
    server: HostPort,
    address: SocketAddr,
    socket: TcpStream,
}

impl StallMonitor {
    /// For a new connection, whose first response is still missing.
    pub(crate) fn new(server: &HostPort, socket: &TcpStream) -> io::Result<Self> {
        let address = match socket.peer_addr() {
            Ok(address) if !address.ip().is_loopback() => address,
            // After a reset there is no address. The first read or write reports that.
            Ok(_) | Err(_) => return Ok(Self::default()),
        };
        let connection = Monitored {
            server: server.clone(),
            address,
            socket: socket.try_clone()?,
        };
        Ok(Self {
            connection: Some(Box::new(connection)),
            is_response_missing: true,
        })
    }

    /// The server has responded.
    pub fn handle_response(&mut self) {
        self.is_response_missing = false;
    }

    /// The owner has stopped waiting for a response. TCP cannot tell that from an idle connection.
    pub fn handle_timeout(&mut self) {
        self.is_response_missing = true;
    }
}

impl Drop for StallMonitor {
    fn drop(&mut self) {
        if let Some(connection) = &self.connection
            && let Ok(status) = TcpStatus::of(&connection.socket)
            && has_stalled(
                status,
                header_bytes(connection.address),
                self.is_response_missing,
            )
        {
            handle_stall(&connection.server);
        }
    }
}

/// Whether the loss of large packets, in either direction, would explain this state.
fn has_stalled(status: TcpStatus, header_bytes: u32, is_response_missing: bool) -> bool {
    if status.timeout_count >= STALL_TIMEOUT_COUNT {
        // If even a small packet is lost, the link is down or a NAT has forgotten the connection.
        let small_payload_bytes = SMALL_PACKET_BYTES - header_bytes - status.option_bytes;
        return status.unacknowledged_bytes > small_payload_bytes;
    }
    is_response_missing && status.silence >= STALL_SILENCE
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{
        HostPort, SMALL_PACKETS_TIME, STALLED_SERVERS_MAX, Stalls, TcpStatus, has_stalled,
    };

    #[test]
    fn only_what_smaller_packets_could_cure_is_a_stall() {
        for (case, timeout_count, unacknowledged_bytes, seconds, is_missing, expected) in [
            ("large request lost", 5, 525, 0, false, true),
            ("small request lost", 5, 524, 30, true, false),
            ("loss by chance", 1, 9000, 0, true, false),
            ("response lost", 0, 0, 6, true, true),
            ("refused at once", 0, 0, 0, true, false),
            ("idle", 0, 0, 600, false, false),
        ] {
            let status = TcpStatus {
                timeout_count,
                unacknowledged_bytes,
                silence: Duration::from_secs(seconds),
                segment_bytes: 1228,
                option_bytes: 12,
            };
            assert_eq!(has_stalled(status, 40, is_missing), expected, "{case}");
        }
    }

    #[test]
    fn small_packets_apply_to_one_server_for_a_limited_time() {
        let server = |port| HostPort {
            host: "centre.test".to_owned(),
            port,
        };
        let now = Instant::now();
        let later = now + SMALL_PACKETS_TIME;
        let mut stalls = Stalls::default();
        assert!(stalls.insert(now, &server(1)));
        assert!(!stalls.insert(now + Duration::from_secs(1), &server(1)));
        assert_eq!(stalls.packet_bytes(now, &server(1)), 576);
        assert_eq!(stalls.packet_bytes(now, &server(2)), 1280);
        assert_eq!(stalls.packet_bytes(later, &server(1)), 1280);
        for port in 0..1000 {
            assert!(stalls.insert(later, &server(port)));
        }
        assert_eq!(stalls.0.len(), STALLED_SERVERS_MAX);
    }
}
