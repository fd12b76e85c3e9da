//! From an accepted socket to a stream: the wait for a login slot, TLS, and client certificates.
//!
//! Invariants        1. a connection takes a slot only after its first byte, and nothing is read
//!                      from it before it has one.
//!                   2. a wait that is given up shuts the socket down, which ends its operation.

use std::os::fd::AsRawFd;
use std::rc::Rc;
use std::sync::Arc;

use config::listener::Authentication;
use node::shard::{Protocol, Shard};
use runtime::net::TcpStream;
use runtime::stream::Stream;
use runtime::sys::socket;
use runtime::task;
use security::certificate::common_name;

use super::limits::LOGIN_TIMEOUT;
use super::{Client, ClientChain, Listener, Session};

/// The mechanism of a login by certificate, in the audit trail.
pub const MTLS: &str = "mTLS";

/// Why a valid client certificate is refused.
pub const NO_COMMON_NAME: &str = "the client certificate needs exactly one common name";

/// Prepares a connection for its protocol; `None` if it is to be closed. On a listener with
/// passwords the session still has to log in.
pub async fn admit(
    shard: &Rc<Shard>,
    socket: TcpStream,
    listener: Arc<Listener>,
    protocol: Protocol,
) -> Option<(Stream, Session)> {
    let session = Session::new(Client::new(listener, socket.peer_addr().ok()?));
    let is_secured = session.is_restricted() || session.listener.config.has_tls();
    if !is_secured && !session.uses_password_file(shard, protocol) {
        return Some((Stream::new(socket), session));
    }
    session.take_place(shard, protocol, socket.as_raw_fd());
    // Boxed, so that other connections do not carry its state.
    let stream = Box::pin(secure(shard, socket, &session)).await?;
    Some((stream, session))
}

async fn secure(shard: &Rc<Shard>, socket: TcpStream, session: &Session) -> Option<Stream> {
    let timeout = LOGIN_TIMEOUT / shard.config().timeout_divisor();
    let has_spoken = task::timeout(timeout, socket.readable(false)).await.is_ok();
    let mut stream = Stream::new(socket);
    if has_spoken && !session.listener.is_table() {
        // Without TLS, a client of the password file needs its slot only for the check.
        return Some(stream);
    }
    if !has_spoken || !session.begin_login(shard).await {
        socket::shut_down(stream.descriptor());
        return None;
    }
    if let Some(config) = session.listener.tls()
        && let Err(error) = stream.accept_tls(config, timeout).await
    {
        session.report_handshake(shard, &error);
        return None;
    }
    let certificates = stream.peer_certificates();
    if let Some(chain) = ClientChain::new(&certificates) {
        session.chain.get_or_init(|| Arc::new(chain));
    }
    match session.listener.config.authentication {
        Some(Authentication::None) => session.end_login(),
        Some(Authentication::Mtls) => {
            let Some(user) = certificates.first().and_then(|leaf| common_name(leaf)) else {
                session.reject(shard, None, MTLS, NO_COMMON_NAME).await;
                return None;
            };
            session.accept(shard, user, MTLS);
        }
        Some(Authentication::Sasl | Authentication::SaslOrAnonymous) | None => {}
    }
    Some(stream)
}
