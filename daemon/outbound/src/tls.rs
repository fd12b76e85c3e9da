//! Server names, and failures of TLS in the operator's terms.

use std::io;

use daemon_config::HostPort;
use daemon_config::route::Route;
use daemon_runtime::stream::refusal::explain_to_client;
use daemon_runtime::stream::tls_error;
use rustls::pki_types::ServerName;

/// The name that a server's certificate must have.
pub(crate) fn server_name(host: &str) -> io::Result<ServerName<'static>> {
    let invalid = |_| io::Error::other(format!("TLS: {host} cannot be the name of a server"));
    ServerName::try_from(host.to_owned()).map_err(invalid)
}

/// Adds the cause and the key to change to an error of TLS, and names a timeout as one.
pub fn explain(error: io::Error, target: &HostPort, route: &Route) -> io::Error {
    match tls_error(&error).zip(route.tls.as_ref()) {
        Some((cause, tls)) => {
            let reason = explain_to_client(cause, Some(route.server_name(target)), tls.keys);
            io::Error::other(format!("TLS: {reason}"))
        }
        None if error.kind() == io::ErrorKind::WouldBlock => io::ErrorKind::TimedOut.into(),
        None => error,
    }
}

/// As [`explain`], for the handshake with a broker.
pub(crate) fn explain_handshake(error: io::Error, target: &HostPort, route: &Route) -> io::Error {
    if tls_error(&error).is_some() {
        return explain(error, target, route);
    }
    if error.kind() != io::ErrorKind::UnexpectedEof {
        return io::Error::other(format!("TLS: {error}"));
    }
    let reason =
        "TLS: the broker closed the connection during the handshake; is it a listener with TLS?";
    io::Error::new(error.kind(), reason)
}
