//! From an accepted socket to a stream: the waits for slots, TLS, and client certificates.
//!
//! Invariants        1. a connection takes a slot only after its first byte, and nothing is read
//!                      from it before it has one.
//!                   2. a wait that is given up shuts the socket down, which ends its operation.
//!                   3. while a device computes its part of TLS, it holds one of the many handshake
//!                      slots. It takes a login slot only when it has more input to buffer.

use std::os::fd::AsRawFd;
use std::rc::Rc;
use std::sync::Arc;

use daemon_config::listener::{Authentication, ListenerProtocol};
use daemon_node::shard::{Protocol, Shard};
use daemon_runtime::net::TcpStream;
use daemon_runtime::stream::Stream;
use daemon_runtime::sys::socket;
use daemon_runtime::task;
use rustls::ServerConfig;
use security::certificate::common_name;

use super::limits::{HANDSHAKE_TIMEOUT, LOGIN_TIMEOUT};
use super::{AccessService, Client, ClientChain, Listener, Session};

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
    let is_admitted = has_spoken
        && match session.listener.tls() {
            Some(config) => handshake_in_turn(shard, &mut stream, session, config).await,
            None => session.begin_login(shard).await,
        };
    if !is_admitted {
        socket::shut_down(stream.descriptor());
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

/// Runs [`handshake`] in a handshake slot.
async fn handshake_in_turn(
    shard: &Rc<Shard>,
    stream: &mut Stream,
    session: &Session,
    config: Arc<ServerConfig>,
) -> bool {
    let handshakes = &shard.service::<AccessService>().handshakes;
    let applicant = handshakes.without_place(session.peer);
    let slot = Box::pin(session.wait_for_slot(&applicant, "handshake"));
    if session.unless_evicted(slot).await != Some(true) {
        return false;
    }
    task::select! {
        biased;
        () = applicant.evicted() => false,
        is_admitted = Box::pin(handshake(shard, stream, session, config)) => is_admitted,
    }
}

/// Accepts TLS. On a listener with passwords, it ends with a login slot for the first request.
async fn handshake(
    shard: &Rc<Shard>,
    stream: &mut Stream,
    session: &Session,
    config: Arc<ServerConfig>,
) -> bool {
    let divisor = shard.config().timeout_divisor();
    let large_input = session.begin_login(shard);
    let accepted = stream.accept_tls_with_permit(config, HANDSHAKE_TIMEOUT / divisor, large_input);
    if let Err(error) = accepted.await {
        session.report_handshake(shard, &error);
        return false;
    }
    if !session.listener.takes_passwords() {
        return true;
    }
    let input = stream.reader.wait_for_tls_input();
    match task::timeout(LOGIN_TIMEOUT / divisor, input).await {
        Ok(has_input) => has_input && session.begin_login(shard).await,
        Err(_elapsed) => {
            // Browsers open connections that they never use.
            if session.listener.config.protocol == ListenerProtocol::Kafka {
                session.report_failure(shard, None, "none", "timeout during the login");
            }
            false
        }
    }
}
