//! A blocking connection, in clear text or through TLS, for commands and helper threads.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use daemon_config::HostPort;
use daemon_config::route::Route;
use rustls::{ClientConfig, ClientConnection};

use crate::dial::Dialer;
use crate::limits::HTTP_TIMEOUT;
use crate::meter::{Meter, Metered};
use crate::order::Unconfirmed;
use crate::packet_size::StallMonitor;
use crate::tls::server_name;

/// A client's connection. The timeouts are those of its socket.
#[derive(Debug)]
pub struct BlockingStream {
    socket: Metered<TcpStream>,
    address: Unconfirmed,
    monitor: StallMonitor,
    tls: Option<Box<ClientConnection>>,
}

impl BlockingStream {
    /// Wraps a socket. With `tls`, it performs the handshake with the server `host`.
    ///
    /// # Errors
    /// An error of the socket, or one that [`daemon_runtime::stream::tls_error`] recognizes.
    pub fn new(socket: TcpStream, tls: Option<Arc<ClientConfig>>, host: &str) -> io::Result<Self> {
        let (socket, address) = (Meter::default().wrap(socket), Unconfirmed::default());
        Self {
            socket,
            address,
            monitor: StallMonitor::default(),
            tls: None,
        }
        .handshake(tls, host)
    }

    /// Connects along a route.
    pub(crate) fn connect(target: &HostPort, route: &Route, meter: &Meter) -> io::Result<Self> {
        Self::dial(target, route, meter)?.secure(target, route)
    }

    /// The first half of [`Self::connect`], up to the end of the proxy's tunnel.
    pub(crate) fn dial(target: &HostPort, route: &Route, meter: &Meter) -> io::Result<Self> {
        let (socket, address, monitor) = Dialer::new(HTTP_TIMEOUT).dial(target, route, meter)?;
        socket.set_nonblocking(false)?;
        socket.set_read_timeout(Some(HTTP_TIMEOUT))?;
        socket.set_write_timeout(Some(HTTP_TIMEOUT))?;
        Ok(Self {
            socket: meter.wrap(socket),
            address,
            monitor,
            tls: None,
        })
    }

    /// The second half: TLS, if the route has it.
    pub(crate) fn secure(self, target: &HostPort, route: &Route) -> io::Result<Self> {
        let tls = route.tls.as_ref().map(|tls| Arc::clone(&tls.config));
        self.handshake(tls, route.server_name(target))
    }

    fn handshake(mut self, tls: Option<Arc<ClientConfig>>, host: &str) -> io::Result<Self> {
        let Some(config) = tls else {
            return Ok(self);
        };
        let connection = ClientConnection::new(config, server_name(host)?);
        let mut connection = Box::new(connection.map_err(io::Error::other)?);
        while connection.is_handshaking() {
            connection.complete_io(&mut self.socket)?;
        }
        self.tls = Some(connection);
        Ok(self)
    }

    /// The socket, for timeouts and polling.
    pub fn socket(&self) -> &TcpStream {
        &self.socket.socket
    }

    pub(crate) fn meter(&self) -> &Meter {
        &self.socket.meter
    }
}

impl Read for BlockingStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let result = match &mut self.tls {
            None => self.socket.read(buffer),
            Some(tls) => rustls::Stream::new(&mut **tls, &mut self.socket).read(buffer),
        };
        if matches!(result, Ok(1..)) {
            self.address.confirm();
            self.monitor.handle_response();
        } else if matches!(&result, Err(error) if error.kind() == io::ErrorKind::WouldBlock) {
            self.monitor.handle_timeout();
        }
        match result {
            // Many servers close without TLS's closing alert.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(0),
            other => other,
        }
    }
}

impl Write for BlockingStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else {
            return self.socket.write(bytes);
        };
        let mut stream = rustls::Stream::new(&mut **tls, &mut self.socket);
        let count = stream.write(bytes)?;
        stream.flush().map(|()| count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
