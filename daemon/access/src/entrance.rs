//! From an accepted socket to a stream: the wait for a login slot, TLS, and client certificates.
//!
//! Invariants        1. a connection takes a slot only after its first byte, and nothing is read
//!                      from it before it has one.
//!                   2. a wait that is given up shuts the socket down, which ends its operation.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::{Arc, Mutex};

use config::listener::Authentication;
use monoio::net::TcpStream;
use node::shard::Shard;
use runtime::stream::Stream;
use runtime::sys::socket;
use security::certificate::common_name;
use security::penalty::origin;

use super::limits::{LOGIN_QUEUE, LOGIN_TIMEOUT, WAITING_PER_ORIGIN_MIN};
use super::{Client, Listener, Session, lock};

/// The mechanism of a login by certificate, in the audit trail.
pub const MTLS: &str = "mTLS";

/// Why a valid client certificate is refused.
pub const NO_COMMON_NAME: &str = "the client certificate needs exactly one common name";

/// Connections that have no login slot yet: all of them, and by origin.
static WAITING: Mutex<(u64, BTreeMap<IpAddr, u64>)> = Mutex::new((0, BTreeMap::new()));

/// One of [`WAITING`].
struct Waiting(IpAddr);

impl Waiting {
    /// Such connections get half of the connections that the broker takes, and those of one origin
    /// a quarter, so that they cannot lock out the operator or other addresses.
    fn enter(shard: &Shard, client: &Client) -> Option<Self> {
        let process = shard.process();
        let connections_max = match client.listener.config.protocol.is_mqtt() {
            true => process.mqtt_connections_max,
            false => process.connections_max,
        };
        let connections_max = connections_max.min(process.open_files >> 1);
        let per_origin_max = (connections_max >> 2).max(WAITING_PER_ORIGIN_MIN);
        let (origin, mut waiting) = (origin(client.peer.ip()), lock(&WAITING));
        let count = waiting.1.get(&origin).copied().unwrap_or(0);
        if count >= per_origin_max || waiting.0 >= 2 * per_origin_max {
            LOGIN_QUEUE.reached(format_args!("client {}", client.peer));
            return None;
        }
        waiting.0 += 1;
        waiting.1.insert(origin, count + 1);
        Some(Self(origin))
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        let mut waiting = lock(&WAITING);
        waiting.0 -= 1;
        if let Some(count @ 2..) = waiting.1.remove(&self.0) {
            waiting.1.insert(self.0, count - 1);
        }
    }
}

/// Prepares a connection for its protocol; `None` if it is to be closed. On a listener with
/// passwords the session still has to log in.
pub async fn admit(
    shard: &Rc<Shard>,
    socket: TcpStream,
    listener: Arc<Listener>,
) -> Option<(Stream, Session)> {
    let session = Session::new(Client::new(listener, socket.peer_addr().ok()?));
    if !session.is_restricted() && !session.listener.config.has_tls() {
        return Some((Stream::new(socket), session));
    }
    // Boxed, so that other connections do not carry its state.
    let stream = Box::pin(secure(shard, socket, &session)).await?;
    Some((stream, session))
}

async fn secure(shard: &Rc<Shard>, socket: TcpStream, session: &Session) -> Option<Stream> {
    let waiting = Waiting::enter(shard, session)?;
    let timeout = LOGIN_TIMEOUT / shard.config().timeout_divisor();
    let has_spoken = monoio::time::timeout(timeout, socket.readable(false))
        .await
        .is_ok();
    let mut stream = Stream::new(socket);
    if !has_spoken || !session.begin_login(shard).await {
        socket::shut_down(stream.descriptor());
        return None;
    }
    drop(waiting);
    if let Some(config) = session.listener.tls()
        && let Err(error) = stream.accept_tls(config, timeout).await
    {
        session.report_handshake(shard, &error);
        return None;
    }
    match session.listener.config.authentication {
        Some(Authentication::None) => session.end_login(),
        Some(Authentication::Mtls) => {
            let certificate = stream.peer_certificate();
            let Some(user) = certificate.as_deref().and_then(common_name) else {
                session.reject(shard, None, MTLS, NO_COMMON_NAME).await;
                return None;
            };
            session.accept(shard, user, MTLS);
        }
        Some(Authentication::Sasl) | None => {}
    }
    Some(stream)
}
