//! How a command finds and opens the local socket of a broker, which proves that the owner runs it.
//!
//! Invariants        1. a command uses only the socket of the broker that it has addressed.
//!                   2. no password goes through the socket.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use daemon_config::address::Address;
use daemon_config::load::{self, Flags};
use daemon_config::local_socket::{self, ACCEPTED, Announcement};
use daemon_config::value::{ADMIN, url};
use daemon_config::{Config, HostPort, environment};
use daemon_outbound::http::Request;

use super::connection::dial;
use super::limits::{ADMIN_RESPONSE_BYTES_MAX, CONNECT_TIMEOUT, REQUEST_TIMEOUT};

/// What `sluice start` would load on this machine; `None` if this user cannot.
pub fn local_config() -> Option<&'static Config> {
    static CONFIG: LazyLock<Option<Config>> = LazyLock::new(|| {
        let variables = environment::as_text(std::env::vars_os()).ok()?;
        load::load(&Flags::default(), variables.into_iter()).ok()
    });
    CONFIG.as_ref()
}

/// The socket that a server has announced, if both are on this machine. Another machine must not
/// turn a command towards a broker on this one.
pub fn announced(text: &str, is_same_machine: bool) -> Option<Announcement> {
    Announcement::parse(text).filter(|socket| is_same_machine && socket.is_here())
}

/// Whether the other end of a connection is this machine. A program that connects to one of the
/// machine's addresses gets that address as its own.
pub fn is_same_machine(socket: &TcpStream) -> bool {
    let Ok(peer) = socket.peer_addr() else {
        return false;
    };
    peer.ip().to_canonical().is_loopback()
        || socket.local_addr().is_ok_and(|own| own.ip() == peer.ip())
}

/// The configuration of this machine, if its `kafka.listen` is off.
pub(crate) fn config_without_kafka() -> Option<&'static Config> {
    local_config().filter(|config| config.kafka_listen.is_none())
}

/// The configuration of this machine, if its `admin.listen` is off and `server` is the default.
pub fn config_without_admin(server: &HostPort) -> Option<&'static Config> {
    let is_default = server.host == "127.0.0.1" && server.port == ADMIN.port;
    let config = is_default.then(local_config).flatten();
    config.filter(|config| config.admin_listen.is_none())
}

/// The sockets of the configured broker, if its `kafka.listen` has this port.
pub(crate) fn of_kafka_port(port: u16) -> Vec<PathBuf> {
    let has_port = |config: &&Config| {
        config
            .kafka_listen
            .as_ref()
            .is_some_and(|at| at.port == port)
    };
    let config = local_config().filter(has_port);
    config.map_or_else(Vec::new, |config| local_socket::existing(&config.data_dir))
}

/// The socket of the broker at the local admin port, if its `kafka.listen` is off. That finds a
/// broker that was started with flags or with another file.
pub(crate) fn of_admin_port() -> Option<PathBuf> {
    let text = std::env::var("SLUICE_ADMIN").unwrap_or_else(|_| "127.0.0.1".to_owned());
    let address = url(&text, &["http"]).ok()?.remote(ADMIN.port).ok();
    let address = address.filter(Address::is_loopback)?;
    let socket = dial(&address.host, address.port).ok()?;
    socket.set_read_timeout(Some(CONNECT_TIMEOUT)).ok()?;
    let probe = Request {
        method: "GET",
        path: "/healthz",
        host: &address.to_string(),
        headers: &[],
        body: &[],
    };
    let response = probe.send(socket, ADMIN_RESPONSE_BYTES_MAX).ok()?;
    let socket = announced(&response.local_socket?, true)?;
    socket.is_kafka_off.then_some(socket.path)
}

/// Connects to the Kafka API of a node; `None` is the broker that has the socket.
pub(crate) fn dial_kafka(path: &Path, node_id: Option<i32>) -> io::Result<TcpStream> {
    let mut socket = UnixStream::connect(path)?;
    socket.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    socket.set_write_timeout(Some(REQUEST_TIMEOUT))?;
    socket.write_all(local_socket::kafka_request(node_id).as_bytes())?;
    socket.read_exact(&mut [0; ACCEPTED.len()])?;
    // A connection only reads, writes and polls, which all stream sockets do alike.
    Ok(OwnedFd::from(socket).into())
}
