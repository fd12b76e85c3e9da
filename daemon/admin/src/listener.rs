//! The connections of admin HTTP: few at once, none for long.
//!
//! What it is        a listener for axum, which bounds neither number nor time. What a connection
//!                   may buffer (hyper: 400 KiB of headers) times their number is all that the
//!                   control thread holds for others.
//! Invariants        1. at most [`ADMIN_CONNECTIONS_MAX`] are open; later ones wait in the backlog
//!                      of the socket.
//!                   2. none is open for longer than [`ADMIN_CONNECTION_TIMEOUT`], so that silent
//!                      ones do not keep others out.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use axum::extract::connect_info::Connected;
use axum::serve::{IncomingStream, Listener};
use node::limit_events::Limit;
use node::shard::control::Control;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpListener;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Sleep, sleep};

use super::transport::Transport;
use crate::limits::{ADMIN_CONNECTION_TIMEOUT, ADMIN_CONNECTIONS_MAX};

static ADMIN_CONNECTIONS: Limit = Limit::new(
    "admin_connections",
    "too many admin HTTP connections: further ones wait",
    "the limit is fixed, close unused connections to admin.listen",
);
static ADMIN_TIMEOUT: Limit = Limit::new(
    "admin_timeout",
    "closing admin HTTP connection: timeout waiting for its first request",
    "the timeout is fixed, check what connects to admin.listen",
);

/// A listener that keeps the limits.
pub(super) struct AdminListener {
    listener: TcpListener,
    /// `None` while the broker has no shards.
    served: Option<(Arc<access::Listener>, Arc<Control>)>,
    places: Arc<Semaphore>,
}

/// The other end of a connection, as its requests see it.
#[derive(Clone, Debug)]
pub(super) struct Peer {
    pub(super) address: SocketAddr,
    /// Of its certificate; set by the handshake.
    pub(super) common_name: Arc<OnceLock<String>>,
}

impl Connected<IncomingStream<'_, AdminListener>> for Peer {
    fn connect_info(stream: IncomingStream<'_, AdminListener>) -> Self {
        stream.io().peer.clone()
    }
}

impl AdminListener {
    pub(super) fn new(
        listener: TcpListener,
        served: Option<(Arc<access::Listener>, Arc<Control>)>,
    ) -> Self {
        ADMIN_CONNECTIONS.register();
        ADMIN_TIMEOUT.register();
        let places = Arc::new(Semaphore::new(ADMIN_CONNECTIONS_MAX));
        Self {
            listener,
            served,
            places,
        }
    }
}

impl Listener for AdminListener {
    type Io = AdminConnection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (AdminConnection, SocketAddr) {
        if self.places.available_permits() == 0 {
            ADMIN_CONNECTIONS.reached(format_args!("limit {ADMIN_CONNECTIONS_MAX}"));
        }
        let place = Arc::clone(&self.places).acquire_owned().await.ok();
        let (stream, address) = Listener::accept(&mut self.listener).await;
        let peer = Peer {
            address,
            common_name: Arc::default(),
        };
        let connection = AdminConnection {
            stream: Transport::new(stream, &peer, self.served.as_ref()),
            peer,
            unserved_peer: Some(address),
            end: Box::pin(sleep(ADMIN_CONNECTION_TIMEOUT)),
            _place: place,
        };
        (connection, address)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// A connection that holds its place and has an end.
pub(super) struct AdminConnection {
    stream: Transport,
    peer: Peer,
    /// The peer until it gets its first response. Closing a keep-alive connection after that is
    /// routine and not reported.
    unserved_peer: Option<SocketAddr>,
    end: Pin<Box<Sleep>>,
    /// Always there: the semaphore is never closed.
    _place: Option<OwnedSemaphorePermit>,
}

impl AdminConnection {
    /// What the stream says; when it says nothing, whether the time is over.
    fn or_end<T>(
        &mut self,
        context: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            return polled;
        }
        ready!(self.end.as_mut().poll(context));
        if let Some(peer) = self.unserved_peer.take() {
            ADMIN_TIMEOUT.reached(format_args!("client {peer}"));
        }
        Poll::Ready(Err(ErrorKind::TimedOut.into()))
    }
}

impl AsyncRead for AdminConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = self
            .stream
            .poll(context, |stream, context| stream.poll_read(context, buffer));
        self.or_end(context, polled)
    }
}

impl AsyncWrite for AdminConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.unserved_peer = None;
        let polled = self
            .stream
            .poll(context, |stream, context| stream.poll_write(context, bytes));
        self.or_end(context, polled)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = self
            .stream
            .poll(context, |stream, context| stream.poll_flush(context));
        self.or_end(context, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = self
            .stream
            .poll(context, |stream, context| stream.poll_shutdown(context));
        self.or_end(context, polled)
    }
}
