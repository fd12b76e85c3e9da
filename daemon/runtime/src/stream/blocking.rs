//! A blocking connection, in clear text or through TLS, for commands and helper threads.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};

/// A client's connection. The timeouts are those of its socket.
#[derive(Debug)]
pub struct BlockingStream {
    socket: TcpStream,
    tls: Option<Box<ClientConnection>>,
}

/// The name that a server's certificate must have.
///
/// # Errors
/// It is neither a DNS name nor an IP address.
pub fn server_name(host: &str) -> io::Result<ServerName<'static>> {
    let invalid = |_| io::Error::other(format!("TLS: {host} cannot be the name of a server"));
    ServerName::try_from(host.to_owned()).map_err(invalid)
}

impl BlockingStream {
    /// Wraps a socket. With `tls`, it performs the handshake with the server `host`.
    ///
    /// # Errors
    /// An error of the socket, or one that [`super::tls_error`] recognizes.
    pub fn new(
        mut socket: TcpStream,
        tls: Option<Arc<ClientConfig>>,
        host: &str,
    ) -> io::Result<Self> {
        let Some(config) = tls else {
            return Ok(Self { socket, tls: None });
        };
        let connection = ClientConnection::new(config, server_name(host)?);
        let mut connection = Box::new(connection.map_err(super::session::io_error)?);
        while connection.is_handshaking() {
            connection.complete_io(&mut socket)?;
        }
        let tls = Some(connection);
        Ok(Self { socket, tls })
    }

    /// The socket, for timeouts and polling.
    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }
}

impl Read for BlockingStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else {
            return self.socket.read(buffer);
        };
        match rustls::Stream::new(&mut **tls, &mut self.socket).read(buffer) {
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
