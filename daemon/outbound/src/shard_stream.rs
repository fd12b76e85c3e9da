//! Connections of a shard. Its reads cannot be cancelled, so a caller gives up by shutting down the
//! descriptor that it finds in `waiting_on`.

use std::cell::Cell;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

use daemon_config::HostPort;
use daemon_config::route::Route;
use daemon_runtime::net::{AsyncReadRent, TcpStream, UnixStream};
use daemon_runtime::stream::Stream;

use crate::tls::{explain_handshake, server_name};
use crate::{Meter, StallMonitor, Unconfirmed, dial};

/// A connection that is being opened.
pub struct Attempt<'a> {
    /// The server.
    pub target: &'a HostPort,
    /// The way there.
    pub route: &'a Route,
    /// Counts the tunnel and the handshake. The caller counts what follows.
    pub meter: &'a Meter,
    /// Set for as long as a step waits.
    pub waiting_on: &'a Cell<Option<RawFd>>,
}

impl Attempt<'_> {
    /// Connects, through the proxy if there is one.
    ///
    /// # Errors
    /// A sentence for the operator.
    pub async fn connect(
        &self,
        timeout: Duration,
    ) -> io::Result<(Stream, Unconfirmed, StallMonitor)> {
        // With io_uring, the runtime expects blocking sockets.
        let uses_epoll = daemon_runtime::net::uses_epoll();
        let (signal, outcome) = dial::spawn(self.target, self.route, self.meter, timeout)?;
        signal.set_nonblocking(uses_epoll)?;
        let mut signal = UnixStream::from_std(signal)?;
        self.waiting_on.set(Some(signal.as_raw_fd()));
        let (ended, _) = signal.read(vec![0_u8]).await;
        self.waiting_on.set(None);
        let (socket, address, monitor) = ended.and_then(|_| outcome.take())?;
        socket.set_nonblocking(uses_epoll)?;
        Ok((Stream::new(TcpStream::from_std(socket)?), address, monitor))
    }

    /// Performs the TLS handshake, if the route has one.
    ///
    /// # Errors
    /// A sentence for the operator.
    pub async fn secure(&self, stream: &mut Stream, timeout: Duration) -> io::Result<()> {
        let Some(tls) = &self.route.tls else {
            return Ok(());
        };
        let name = server_name(self.route.server_name(self.target))?;
        self.waiting_on.set(Some(stream.descriptor()));
        let result = stream
            .connect_tls(Arc::clone(&tls.config), name, timeout)
            .await;
        self.waiting_on.set(None);
        self.meter.add(stream.reader.take_overhead());
        result.map_err(|error| explain_handshake(error, self.target, self.route))
    }
}
