//! The Unix socket by which a command proves that it runs on this machine.
//!
//! Only a listener that other machines reach without a login has one. A client's address proves
//! nothing there, because a proxy on this machine connects from loopback too. The socket is
//! abstract: it needs no disk, ends with the process, and is open to the same programs as loopback.

use std::error::Error;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, SocketAddr};
use std::sync::Arc;

use axum::serve::Listener;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::warn;

use crate::limits::LOCAL_CONNECTIONS_MAX;

/// A socket that listens.
pub(super) struct LocalSocket {
    name: String,
    listener: UnixListener,
    permits: Arc<Semaphore>,
}

impl LocalSocket {
    /// A failure is logged, and the broker runs without the socket.
    pub(super) fn bind() -> Option<Self> {
        let bound = Self::try_bind().inspect_err(|error| {
            warn!(%error, "failed to open the Unix socket of an admin listener; commands on this machine get no record contents from it, and may be unable to make changes");
        });
        bound.ok()
    }

    fn try_bind() -> Result<Self, Box<dyn Error>> {
        let random = config::security::random_bytes()?;
        let random = random.first_chunk().ok_or("too few random bytes")?;
        let name = admin_api::local_socket::name(u128::from_le_bytes(*random));
        let listener = net::UnixListener::bind_addr(&SocketAddr::from_abstract_name(&name)?)?;
        listener.set_nonblocking(true)?;
        Ok(Self {
            name,
            listener: UnixListener::from_std(listener)?,
            permits: Arc::new(Semaphore::new(LOCAL_CONNECTIONS_MAX)),
        })
    }

    /// Its name in the abstract namespace, which is no secret.
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Waits until another connection may be served, and for that connection. It can be cancelled.
    pub(super) async fn accept(&mut self) -> Option<(UnixStream, OwnedSemaphorePermit)> {
        // The semaphore is never closed.
        let permit = Arc::clone(&self.permits).acquire_owned().await.ok()?;
        let (stream, _) = Listener::accept(&mut self.listener).await;
        Some((stream, permit))
    }
}
