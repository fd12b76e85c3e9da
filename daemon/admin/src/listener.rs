//! The connections of admin HTTP: few at once, none for long.
//!
//! What it is        a listener for axum, which bounds neither number nor time. What a connection
//!                   may buffer (hyper: 400 KiB of headers) times their number is all that the
//!                   control thread holds for others.
//! Invariants        1. at most [`ADMIN_CONNECTIONS_MAX`] are served. Until its first request is
//!                      authenticated, a connection is subject to `daemon_node_base::admission`
//!                      instead.
//!                   2. none is open for longer than [`ADMIN_CONNECTION_TIMEOUT`], so that silent
//!                      ones do not keep others out.
//!                   3. a connection is closed when the login of its last request is revoked.

use std::future::{pending, poll_fn};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll, ready};

use axum::extract::connect_info::Connected;
use axum::serve::{IncomingStream, Listener};
use daemon_access::Client;
use daemon_config::local_socket::CLIENT_ADDRESS;
use daemon_node::shard::control::Control;
use daemon_node_base::admission::{Admission, Applicant, SLOT_CHECK_INTERVAL};
use daemon_node_base::limit_events::Limit;
use daemon_runtime::sys::process::open_files_max;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Fuse, OptionFuture};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Sleep, sleep, timeout};

use super::local_socket::HttpClients;
use super::transport::Transport;
use crate::limits::{
    ADMIN_CONNECTION_TIMEOUT, ADMIN_CONNECTIONS_MAX, ADMIN_LOGINS_PER_ORIGIN_MAX, ADMIN_PLACES_MAX,
    DOWNLOAD_STALL_TIMEOUT,
};

static ADMIN_CONNECTIONS: Limit = Limit::new(
    "admin_connections",
    "too many admin HTTP connections: further ones wait, or one that has not logged in is closed",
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
    /// See [`daemon_access::loopback`].
    other_loopback: Option<TcpListener>,
    /// `None` while the broker has no shards.
    served: Option<(Arc<daemon_access::Listener>, Arc<Control>)>,
    admission: Arc<Admission>,
    places_max: usize,
    /// For the connections that have authenticated.
    permits: Arc<Semaphore>,
}

/// What a connection counts against. A clone keeps that taken after the connection has ended.
#[derive(Clone, Debug)]
pub(super) enum Standing {
    Unauthenticated { _applicant: Arc<Applicant> },
    Served { _permit: Arc<OwnedSemaphorePermit> },
}

/// The other end of a connection, as its requests see it.
#[derive(Clone, Debug)]
pub(super) struct Peer {
    pub(super) address: SocketAddr,
    /// It has connected to the local socket, which no proxy of the TCP port does.
    pub(super) is_on_local_socket: bool,
    /// Only the owner could open that socket.
    pub(super) is_owner: bool,
    /// Of its certificate; set by the handshake.
    pub(super) common_name: Arc<OnceLock<String>>,
    standing: Arc<Mutex<Standing>>,
    last_login: Arc<Mutex<Option<Client>>>,
    permits: Arc<Semaphore>,
    is_extended: Arc<AtomicBool>,
}

impl Peer {
    /// A long response has made progress, so the connection's time starts again when it ends.
    pub(super) fn extend_time(&self) {
        self.is_extended.store(true, Ordering::Relaxed);
    }

    pub(super) fn standing(&self) -> MutexGuard<'_, Standing> {
        self.standing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The client of its latest request that logged in.
    pub(super) fn last_login(&self) -> MutexGuard<'_, Option<Client>> {
        self.last_login
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether more than half of the connections that can be served are in use.
    pub(super) fn is_crowded(&self) -> bool {
        2 * self.permits.available_permits() < ADMIN_CONNECTIONS_MAX
    }

    /// The client has authenticated, or need not: waits until its connection may be served.
    pub(super) async fn admit(&self) {
        if matches!(*self.standing(), Standing::Served { .. }) {
            return;
        }
        if self.permits.available_permits() == 0 {
            ADMIN_CONNECTIONS.reached(format_args!("limit {ADMIN_CONNECTIONS_MAX}"));
        }
        // The semaphore is never closed.
        if let Ok(permit) = Arc::clone(&self.permits).acquire_owned().await {
            *self.standing() = Standing::Served {
                _permit: Arc::new(permit),
            };
        }
    }
}

impl Connected<IncomingStream<'_, AdminListener>> for Peer {
    fn connect_info(stream: IncomingStream<'_, AdminListener>) -> Self {
        stream.io().peer.clone()
    }
}

impl AdminListener {
    pub(super) fn new(
        listener: TcpListener,
        served: Option<(Arc<daemon_access::Listener>, Arc<Control>)>,
    ) -> Self {
        ADMIN_CONNECTIONS.register();
        ADMIN_TIMEOUT.register();
        let (slots, per_origin) = (ADMIN_CONNECTIONS_MAX, ADMIN_LOGINS_PER_ORIGIN_MAX);
        let affordable = usize::try_from(open_files_max() >> 4).unwrap_or(usize::MAX);
        Self {
            other_loopback: bind_other_loopback(&listener),
            listener,
            served,
            admission: Admission::new(&ADMIN_CONNECTIONS, slots, per_origin),
            places_max: affordable.clamp(ADMIN_CONNECTIONS_MAX, ADMIN_PLACES_MAX),
            permits: Arc::new(Semaphore::new(ADMIN_CONNECTIONS_MAX)),
        }
    }
}

impl Listener for HttpClients {
    type Io = AdminConnection;
    type Addr = SocketAddr;

    /// Audit records and the checks by address take its clients for ones on loopback.
    async fn accept(&mut self) -> (AdminConnection, SocketAddr) {
        let Some(client) = self.0.recv().await else {
            return pending().await;
        };
        let standing = Standing::Served {
            _permit: Arc::new(client.permit),
        };
        let connection = AdminConnection {
            stream: Transport::Open(Box::new(client.stream)),
            peer: Peer {
                address: CLIENT_ADDRESS,
                is_on_local_socket: true,
                is_owner: client.is_owner,
                common_name: Arc::default(),
                standing: Arc::new(Mutex::new(standing)),
                last_login: Arc::default(),
                is_extended: Arc::default(),
                // With none to spare, each response closes its connection.
                permits: Arc::new(Semaphore::new(0)),
            },
            unserved_peer: Some(CLIENT_ADDRESS),
            end: Box::pin(sleep(ADMIN_CONNECTION_TIMEOUT)),
            revoked: Fuse::terminated(),
        };
        (connection, CLIENT_ADDRESS)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(CLIENT_ADDRESS)
    }
}

impl Connected<IncomingStream<'_, HttpClients>> for Peer {
    fn connect_info(stream: IncomingStream<'_, HttpClients>) -> Self {
        stream.io().peer.clone()
    }
}

fn bind_other_loopback(listener: &TcpListener) -> Option<TcpListener> {
    let socket = daemon_access::loopback::bind_other(listener.local_addr().ok()?)?;
    socket.set_nonblocking(true).ok()?;
    TcpListener::from_std(socket).ok()
}

impl Listener for AdminListener {
    type Io = AdminConnection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (AdminConnection, SocketAddr) {
        let other = OptionFuture::from(self.other_loopback.as_mut().map(Listener::accept));
        let (stream, address) = tokio::select! {
            accepted = Listener::accept(&mut self.listener) => accepted,
            Some(accepted) = other => accepted,
        };
        let applicant = (self.admission).accept(self.places_max, address, stream.as_raw_fd());
        let applicant = Arc::new(applicant);
        let peer = Peer {
            address,
            is_on_local_socket: false,
            is_owner: false,
            common_name: Arc::default(),
            standing: Arc::new(Mutex::new(Standing::Unauthenticated {
                _applicant: Arc::clone(&applicant),
            })),
            last_login: Arc::default(),
            is_extended: Arc::default(),
            permits: Arc::clone(&self.permits),
        };
        let (own_peer, served) = (peer.clone(), self.served.clone());
        let transport = async move {
            match wait_for_slot(&stream, &applicant).await {
                true => Transport::new(stream, &own_peer, served.as_ref()),
                false => Transport::Failed,
            }
        };
        let control = self.served.as_ref().map(|(_, control)| Arc::clone(control));
        let connection = AdminConnection {
            revoked: wait_until_revoked(peer.clone(), control).boxed().fuse(),
            stream: Transport::Waiting(Box::pin(transport)),
            peer,
            unserved_peer: Some(address),
            end: Box::pin(sleep(ADMIN_CONNECTION_TIMEOUT)),
        };
        (connection, address)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

async fn wait_until_revoked(peer: Peer, control: Option<Arc<Control>>) {
    let mut revocations = daemon_access::watch_revocations();
    while revocations.changed().await.is_ok() {
        let client = peer.last_login().clone();
        if let Some((client, control)) = client.zip(control.as_ref()) {
            let asked = control.ask(0, move |shard| client.is_revoked(shard));
            if matches!(asked.await, Ok(true)) {
                return;
            }
        }
    }
}

/// Waits for the first byte and then for a slot; false if the connection is evicted.
async fn wait_for_slot(stream: &TcpStream, applicant: &Applicant) -> bool {
    // Not `readable`: Tokio assumes that a socket is ready when it is accepted.
    if stream.peek(&mut [0]).await.is_err() {
        return false;
    }
    loop {
        let slot = poll_fn(|context| applicant.poll_slot(context));
        if let Ok(has_slot) = timeout(SLOT_CHECK_INTERVAL, slot).await {
            if has_slot {
                applicant.handle_start();
            }
            return has_slot;
        }
    }
}

/// A connection that holds its place and has an end.
pub struct AdminConnection {
    stream: Transport,
    peer: Peer,
    /// The peer until it gets its first response. Closing a keep-alive connection after that is
    /// routine and not reported.
    unserved_peer: Option<SocketAddr>,
    end: Pin<Box<Sleep>>,
    revoked: Fuse<BoxFuture<'static, ()>>,
}

impl AdminConnection {
    /// What the stream says; when it says nothing, whether the login or the time is over.
    fn or_end<T>(
        &mut self,
        context: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            return polled;
        }
        if self.revoked.poll_unpin(context).is_ready() {
            return Poll::Ready(Err(ErrorKind::PermissionDenied.into()));
        }
        ready!(self.end.as_mut().poll(context));
        if self.peer.is_extended.swap(false, Ordering::Relaxed) {
            self.end.set(sleep(DOWNLOAD_STALL_TIMEOUT));
            ready!(self.end.as_mut().poll(context));
        }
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
