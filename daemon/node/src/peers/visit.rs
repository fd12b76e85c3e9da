//! Visits on blocking sockets, for a process that has no identity and no shards yet.
//!
//! A visit is one request and one response of opaque bytes. Only the secret is checked.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use cluster::link::{
    FrameLimits, FrameSize, Greeting, NodeCard, PREAMBLE_BYTES, PREFIX_BYTES, Preamble, decode,
    encode_frame,
};
use daemon_config::HostPort;
use rustls::{ClientConnection, ServerConnection, StreamOwned};

use super::limits::VISITORS_MAX;
use super::rejections::{self, invalid};
use super::{Endpoint, tls};

impl Endpoint {
    /// Sends a request to the node at `address` and returns its response. Blocks.
    ///
    /// # Errors
    /// `PermissionDenied` if the secrets differ, which is also logged; `ConnectionRefused` or
    /// `HostUnreachable` if no connection was made; otherwise the socket's.
    pub fn visit(
        &self,
        address: &HostPort,
        request: &[u8],
        timeout: Duration,
    ) -> io::Result<Vec<u8>> {
        let candidates = self
            .resolver
            .candidates_blocking(address, timeout)
            .map_err(not_connected)?;
        let (mut unreachable, mut failed) = (io::ErrorKind::AddrNotAvailable.into(), None);
        for target in &candidates.addresses {
            let connected = TcpStream::connect_timeout(target, candidates.share_of(timeout));
            match connected.map(|socket| self.exchange(socket, address, request, timeout)) {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(error)) => failed = Some(error),
                Err(error) => unreachable = error,
            }
        }
        Err(failed.unwrap_or_else(|| not_connected(unreachable)))
    }

    fn exchange(
        &self,
        socket: TcpStream,
        address: &HostPort,
        request: &[u8],
        timeout: Duration,
    ) -> io::Result<Vec<u8>> {
        let exchange = || {
            let mut socket = Timed::new(socket, timeout)?;
            socket.write_all(&Preamble::Visit.encode())?;
            let session = ClientConnection::new(self.tls().client, tls::server_name());
            let mut stream = StreamOwned::new(session.map_err(io::Error::other)?, socket);
            write_message(&mut stream, request)?;
            read_frame(&mut stream, FrameLimits::VISIT)
        };
        exchange().map_err(|error| {
            rejections::report(address, &error);
            match tls::is_wrong_secret(&error) {
                true => io::Error::new(
                    io::ErrorKind::PermissionDenied,
                    "it has a different cluster secret (cluster.secret.file)",
                ),
                false => error,
            }
        })
    }

    /// Answers an accepted connection if it is a visit, and closes it. If it is a link, returns the
    /// card of the member that wanted it. Blocks.
    ///
    /// # Errors
    /// Why there was no answer. What the operator has to know of it is logged.
    pub fn answer_visit(
        &self,
        socket: TcpStream,
        timeout: Duration,
        answer: impl FnOnce(&[u8]) -> Vec<u8>,
    ) -> io::Result<Option<NodeCard>> {
        let visitor = socket.peer_addr()?;
        let _place = (self.visitors).accept(VISITORS_MAX, visitor, socket.as_raw_fd());
        let exchange = || {
            let mut socket = Timed::new(socket, timeout)?;
            let mut preamble = [0; PREAMBLE_BYTES];
            socket.read_exact(&mut preamble)?;
            let preamble = Preamble::decode(preamble).map_err(invalid)?;
            if matches!(preamble, Preamble::Tunnel { .. }) {
                return Ok(None);
            }
            let session = ServerConnection::new(self.tls().server);
            let mut stream = StreamOwned::new(session.map_err(io::Error::other)?, socket);
            if preamble != Preamble::Visit {
                let header = read_frame(&mut stream, FrameLimits::GREETING)?;
                let greeting: Greeting = decode(&header).map_err(invalid)?;
                let caller = super::session::address(&greeting.card);
                self.resolver.handle_caller(&caller, visitor);
                return Ok(Some(greeting.card));
            }
            let request = read_frame(&mut stream, FrameLimits::VISIT)?;
            write_message(&mut stream, &answer(&request)).map(|()| None)
        };
        exchange().inspect_err(|error| rejections::report(visitor, error))
    }
}

fn not_connected(error: io::Error) -> io::Error {
    match error.kind() == io::ErrorKind::ConnectionRefused {
        true => error,
        false => io::Error::new(io::ErrorKind::HostUnreachable, error),
    }
}

fn write_message(stream: &mut impl Write, message: &[u8]) -> io::Result<()> {
    let mut frame = Vec::new();
    let size = encode_frame(&mut frame, &(), message.len());
    size.and_then(|size| FrameLimits::VISIT.check(size))
        .map_err(io::Error::other)?;
    frame.extend_from_slice(message);
    stream.write_all(&frame)?;
    stream.flush()
}

/// Reads a frame, and returns its header followed by its payload.
fn read_frame(stream: &mut impl Read, limits: FrameLimits) -> io::Result<Vec<u8>> {
    let mut prefix = [0; PREFIX_BYTES];
    stream.read_exact(&mut prefix)?;
    let size = FrameSize::decode(prefix, limits).map_err(invalid)?;
    let mut message = vec![0; size.total_bytes()];
    stream.read_exact(&mut message)?;
    Ok(message)
}

/// A socket with one deadline for all its reads.
struct Timed {
    socket: TcpStream,
    deadline: Instant,
}

impl Timed {
    fn new(socket: TcpStream, timeout: Duration) -> io::Result<Self> {
        socket.set_nonblocking(false)?;
        socket.set_nodelay(true)?;
        socket.set_write_timeout(Some(timeout))?;
        let deadline = Instant::now() + timeout;
        Ok(Self { socket, deadline })
    }
}

impl Read for Timed {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        self.socket.set_read_timeout(Some(left))?;
        match self.socket.read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                Err(io::ErrorKind::TimedOut.into())
            }
            other => other,
        }
    }
}

impl Write for Timed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.write(bytes)
    }

    /// After a failed handshake rustls writes only once, and its alert is not the first slice.
    fn write_vectored(&mut self, slices: &[io::IoSlice<'_>]) -> io::Result<usize> {
        self.socket.write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
