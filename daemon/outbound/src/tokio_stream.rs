//! Connections of the control thread.

use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use daemon_config::HostPort;
use daemon_config::route::Route;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;

use crate::tls::{explain_handshake, server_name};
use crate::{Meter, StallMonitor, Unconfirmed, dial};

trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

/// A connection, in clear text or through TLS.
pub struct Stream {
    transport: Box<dyn Transport>,
    descriptor: RawFd,
    address: Unconfirmed,
}

/// Connects along a route. The lookup, the connection and the handshake each get `timeout`. Safe to
/// cancel.
///
/// # Errors
/// A sentence for the operator.
pub async fn connect(
    target: &HostPort,
    route: &Route,
    meter: &Meter,
    timeout: Duration,
) -> io::Result<(Stream, StallMonitor)> {
    let (signal, outcome) = dial::spawn(target, route, meter, timeout)?;
    signal.set_nonblocking(true)?;
    UnixStream::from_std(signal)?
        .read_to_end(&mut Vec::new())
        .await?;
    let (socket, address, monitor) = outcome.take()?;
    let descriptor = socket.as_raw_fd();
    let socket = meter.wrap(TcpStream::from_std(socket)?);
    let transport: Box<dyn Transport> = match &route.tls {
        None => Box::new(socket),
        Some(tls) => {
            let name = server_name(route.server_name(target))?;
            let handshake = TlsConnector::from(Arc::clone(&tls.config)).connect(name, socket);
            let result = tokio::time::timeout(timeout, Box::pin(handshake)).await;
            let result = result.unwrap_or_else(|_elapsed| Err(io::ErrorKind::TimedOut.into()));
            Box::new(result.map_err(|error| explain_handshake(error, target, route))?)
        }
    };
    let stream = Stream {
        transport,
        descriptor,
        address,
    };
    Ok((stream, monitor))
}

impl AsRawFd for Stream {
    fn as_raw_fd(&self) -> RawFd {
        self.descriptor
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let result = Pin::new(&mut self.transport).poll_read(context, buffer);
        if buffer.filled().len() > before {
            self.address.confirm();
        }
        result
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.transport).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.transport).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.transport).poll_shutdown(context)
    }
}
