//! Measures the largest packet that reaches a server.
//!
//! Each trial opens a connection, sends one full segment and waits for TCP's acknowledgement. That
//! needs neither ICMP nor privileges. The segment is the start of a longer request, so the server
//! has nothing to execute or to refuse.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use daemon_config::HostPort;
use daemon_runtime::sys::tcp_status::TcpStatus;

use crate::dial::Dialer;
pub use crate::limits::{MTU_BYTES_MAX, PACKET_BYTES, SMALL_PACKET_BYTES};
use crate::limits::{MTU_CONNECT_TIMEOUT, MTU_TRIAL_ROUND_TRIPS, MTU_TRIAL_TIMEOUT};
use crate::packet_size;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// What a server expects first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// A TLS handshake.
    Tls,
    /// A Kafka request.
    Kafka,
    /// An MQTT CONNECT.
    Mqtt,
    /// An HTTP request, also for a proxy or a WebSocket.
    Http,
}

impl Protocol {
    /// The start of a request that one packet of padding does not complete.
    const fn request_start(self) -> &'static [u8] {
        match self {
            // A record of 2,048 bytes with a ClientHello.
            Self::Tls => b"\x16\x03\x01\x08\x00\x01\x00\x07\xfc\x03\x03",
            // ApiVersions, whose client id fills 2,048 bytes.
            Self::Kafka => b"\0\0\x08\0\0\x12\0\0\0\0\0\0\x07\xf6",
            // The same for CONNECT.
            Self::Mqtt => b"\x10\x80\x10\0\x04MQTT\x04\x02\0\0\x07\xf4",
            Self::Http => b"OPTIONS * HTTP/1.1\r\nUser-Agent: sluice-doctor ",
        }
    }
}

/// The result of a measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathMtu {
    /// The server is on this machine; nothing was sent.
    Loopback,
    /// TCP's largest packet arrives. It has this size, at most [`MTU_BYTES_MAX`].
    Bytes(u32),
    /// Packets above this size are dropped without an error.
    BlackHole(u32),
    /// Not even [`SMALL_PACKET_BYTES`] arrive.
    TooSmall,
}

/// Measures with at most 12 connections. Later connections of this process use the result.
///
/// # Errors
/// The server cannot be reached, or resets a connection.
pub fn measure(server: &HostPort, protocol: Protocol) -> io::Result<PathMtu> {
    let dialer = Dialer::new(MTU_CONNECT_TIMEOUT);
    let addresses = dialer.look_up(server)?;
    if addresses.iter().any(|address| address.ip().is_loopback()) {
        return Ok(PathMtu::Loopback);
    }
    let mut trials = Trials {
        dialer,
        addresses,
        protocol,
    };
    // The interface, an ICMP error or the server's segment size may make the packet smaller.
    if let Some(bytes) = trials.send(MTU_BYTES_MAX)? {
        return Ok(PathMtu::Bytes(bytes));
    }
    if trials.send(SMALL_PACKET_BYTES)?.is_none() {
        return Ok(PathMtu::TooSmall);
    }
    let mut passing = SMALL_PACKET_BYTES;
    let mut dropped = MTU_BYTES_MAX;
    while dropped - passing > 1 {
        let bytes = passing.midpoint(dropped);
        if trials.send(bytes)? == Some(bytes) {
            passing = bytes;
        } else {
            dropped = bytes;
        }
    }
    if passing < PACKET_BYTES {
        packet_size::handle_stall(server);
    }
    Ok(PathMtu::BlackHole(passing))
}

struct Trials {
    dialer: Dialer,
    /// After the first trial, only the address that has accepted it.
    addresses: Vec<SocketAddr>,
    protocol: Protocol,
}

impl Trials {
    /// Sends a packet of at most this size. Returns its actual size if it has arrived.
    fn send(&mut self, packet_bytes: u32) -> io::Result<Option<u32>> {
        let started = Instant::now();
        let (mut socket, mut unconfirmed) =
            self.dialer.race(self.addresses.clone(), packet_bytes)?;
        unconfirmed.confirm();
        let timeout = MTU_TRIAL_TIMEOUT + started.elapsed() * MTU_TRIAL_ROUND_TRIPS;
        let address = socket.peer_addr()?;
        self.addresses = vec![address];

        let mut segment = self.protocol.request_start().to_vec();
        segment.resize(TcpStatus::of(&socket)?.segment_bytes as usize, b'a');
        socket.write_all(&segment)?;
        let sent_at = Instant::now();
        while sent_at.elapsed() < timeout {
            thread::sleep(POLL_INTERVAL);
            let status = TcpStatus::of(&socket)?;
            if status.unacknowledged_bytes == 0 {
                let header_bytes = packet_size::header_bytes(address) + status.option_bytes;
                return Ok(Some(header_bytes + status.segment_bytes));
            }
            if let Some(error) = socket.take_error()? {
                return Err(error);
            }
        }
        // Otherwise the kernel would repeat the packet for minutes.
        rustix::net::sockopt::set_socket_linger(&socket, Some(Duration::ZERO))?;
        Ok(None)
    }
}
