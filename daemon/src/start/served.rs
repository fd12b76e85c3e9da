//! A listener that has served before does not stop the start of a single node when its address is
//! gone. The other listeners and the uplinks go on, and report the fault.
//!
//! A new listener still stops it, since its fault is a mistake in the settings. So does any on a
//! member of a cluster, which would lead partitions that its clients cannot reach.

use std::io;
use std::net::{SocketAddr, TcpListener};

use daemon_config::Config;
use daemon_node::peers::is_absent;
use rustix::net::{self, AddressFamily, SocketFlags, SocketType, sockopt};
use tracing::warn;

/// Whether the listener `key` depends on an interface or on files, and so is worth remembering.
pub(super) fn may_fail(config: &Config, key: &str, bound: SocketAddr) -> bool {
    let has_tls = (config.listeners.iter()).any(|one| one.has_tls() && one.listen_key() == key);
    let is_always_there = bound.ip().is_loopback() || bound.ip().is_unspecified();
    config.cluster.is_none() && (has_tls || !is_always_there)
}

/// The address at which a listener has `served`, if it has to wait for that. A name must still
/// lead there: it may come back with another address, which only a new start would bind.
pub(super) fn absent_address(
    config: &Config,
    served: Option<SocketAddr>,
    resolved: &[SocketAddr],
) -> Option<SocketAddr> {
    let served = served.filter(|one| config.cluster.is_none() && resolved.contains(one));
    served.filter(|_| resolved.iter().all(is_absent))
}

/// A socket that gets connections as soon as the machine has the address again.
pub(super) fn bind_absent(address: SocketAddr) -> io::Result<TcpListener> {
    let family = match address {
        SocketAddr::V4(_) => AddressFamily::INET,
        SocketAddr::V6(_) => AddressFamily::INET6,
    };
    let socket = net::socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    // Linux applies this option to both families.
    sockopt::set_ip_freebind(&socket, true)?;
    net::bind(&socket, &address)?;
    // The kernel lowers the backlog to its limit.
    net::listen(&socket, i32::MAX)?;
    warn!(%address, "a listener waits until this machine has its address again");
    Ok(socket.into())
}
