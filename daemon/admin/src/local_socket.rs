//! The Unix socket by which a command proves that the gateway's owner runs it.
//!
//! A client's address proves nothing, because every local user and every proxy connects from
//! loopback. See [`daemon_config::local_socket`] for where the socket is.
//!
//! Invariants        1. the file has its mode before the socket listens.
//!                   2. a client counts as the owner only if that mode kept other users out.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use axum::serve::Listener;
use daemon_access::proof;
use daemon_config::local_socket::{self, Announcement, SERVICE_DIRECTORY};
use daemon_node::shard::control::NoAnswer;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::{UnixListener, UnixSocket, UnixStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::Admin;
use crate::limits::{ADMIN_CONNECTION_TIMEOUT, LOCAL_CONNECTIONS_MAX, LOCAL_SOCKET_CHECK_INTERVAL};

/// Connections that may wait to be accepted.
const BACKLOG: u32 = 128;

/// Who may open the socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Audience {
    /// Root, and the broker's user and group.
    Owner,
    /// All users of a machine that has no logins. That tells them from other machines.
    LocalUsers,
}

/// Keeps the socket that the settings need, and passes its connections on.
pub struct LocalSocket {
    admin: Arc<Admin>,
    /// Whom the last attempt to bind was for.
    audience: Option<Audience>,
    bound: Option<Bound>,
    permits: Arc<Semaphore>,
    http: mpsc::Sender<LocalClient>,
}

/// A socket that listens. Its file is removed with it.
struct Bound {
    listener: UnixListener,
    announcement: Announcement,
}

/// A connection of the socket.
pub(super) struct LocalClient {
    pub(super) stream: BufReader<UnixStream>,
    pub(super) is_owner: bool,
    pub(super) permit: OwnedSemaphorePermit,
}

/// The connections for [`crate::serve_local_clients`].
pub struct HttpClients(pub(super) mpsc::Receiver<LocalClient>);

impl LocalSocket {
    /// Binds the socket if it is needed. A failure is logged, and the broker runs without it.
    pub fn open(admin: &Arc<Admin>) -> (Self, HttpClients) {
        let (http, clients) = mpsc::channel(LOCAL_CONNECTIONS_MAX);
        let mut socket = Self {
            admin: Arc::clone(admin),
            audience: None,
            bound: None,
            permits: Arc::new(Semaphore::new(LOCAL_CONNECTIONS_MAX)),
            http,
        };
        socket.update();
        (socket, HttpClients(clients))
    }

    /// Accepts connections until it is dropped.
    pub async fn run(mut self) {
        loop {
            let is_needed = self.audience.is_some();
            tokio::select! {
                Some(client) = self.accept() => {
                    tokio::spawn(dispatch(client, Arc::clone(&self.admin), self.http.clone()));
                }
                () = proof::logins_changed() => self.update(),
                () = sleep(LOCAL_SOCKET_CHECK_INTERVAL), if is_needed => self.update(),
            }
        }
    }

    /// Waits until another connection may be served, and for that connection. It can be cancelled.
    async fn accept(&mut self) -> Option<LocalClient> {
        let listener = &mut self.bound.as_mut()?.listener;
        // The semaphore is never closed.
        let permit = Arc::clone(&self.permits).acquire_owned().await.ok()?;
        let (stream, _) = Listener::accept(listener).await;
        Some(LocalClient {
            stream: BufReader::new(stream),
            is_owner: self.audience == Some(Audience::Owner),
            permit,
        })
    }

    /// Binds anew if the socket is for other users now, or if its file is gone.
    fn update(&mut self) {
        let config = &self.admin.process.config;
        let is_kafka_off = config.kafka_listen.is_none();
        let audience = match proof::has_logins() || is_kafka_off {
            true => Some(Audience::Owner),
            false => config
                .has_open_admin_listener()
                .then_some(Audience::LocalUsers),
        };
        let is_changed = std::mem::replace(&mut self.audience, audience) != audience;
        let bound = self.bound.as_ref();
        if !is_changed && bound.is_some_and(|bound| bound.announcement.is_here()) {
            return;
        }
        let is_retry = self.bound.take().is_none() && !is_changed;
        let Some(audience) = audience else { return };
        let runtime_directory = std::env::var_os("RUNTIME_DIRECTORY");
        let is_service = runtime_directory.is_some_and(|path| path == SERVICE_DIRECTORY);
        for path in local_socket::paths(&config.data_dir, is_service) {
            match Bound::new(&path, audience, is_kafka_off) {
                Ok(bound) => {
                    info!(path = %path.display(), "listening on the local socket");
                    self.bound = Some(bound);
                    return;
                }
                Err(_) if is_retry => {}
                Err(error) => {
                    warn!(path = %path.display(), %error, "failed to create the local socket here");
                }
            }
        }
    }
}

impl Bound {
    fn new(path: &Path, audience: Audience, is_kafka_off: bool) -> io::Result<Self> {
        // An earlier run may have left it. If it cannot be removed, the bind says so.
        drop(fs::remove_file(path));
        let socket = UnixSocket::new_stream()?;
        socket.bind(path)?;
        let mode = match audience {
            Audience::Owner => 0o660,
            Audience::LocalUsers => 0o666,
        };
        fs::set_permissions(path, Permissions::from_mode(mode))?;
        let listener = socket.listen(BACKLOG)?;
        let announcement = Announcement::of(path, is_kafka_off).ok_or(io::ErrorKind::NotFound)?;
        proof::announce(Some(announcement.to_string()));
        Ok(Self {
            listener,
            announcement,
        })
    }
}

impl Drop for Bound {
    fn drop(&mut self) {
        proof::announce(None);
        if self.announcement.is_here() {
            // The next start replaces a file that stays.
            drop(fs::remove_file(&self.announcement.path));
        }
    }
}

/// Gives a connection to the admin routes, or to a shard if its first bytes ask for Kafka.
async fn dispatch(mut client: LocalClient, admin: Arc<Admin>, http: mpsc::Sender<LocalClient>) {
    let Ok(Ok(first)) = timeout(ADMIN_CONNECTION_TIMEOUT, client.stream.fill_buf()).await else {
        return;
    };
    let Some(node_id) = local_socket::parse_kafka_request(first) else {
        // Nobody receives while the broker stops.
        return drop(http.send(client).await);
    };
    if client.is_owner
        && !admin.process.config.is_witness
        && let Ok(socket) = client.stream.into_inner().into_std()
    {
        let served = (admin.control).execute(0, move |shard| {
            daemon_kafka::serve_owner(shard, socket, node_id);
        });
        // A shard that stops closes the connection.
        let _stopping: Result<(), NoAnswer> = served.await;
    }
}
