//! Both addresses of `localhost`.
//!
//! Some clients try only the first address of that name. So a listener that accepts one of
//! 127.0.0.1 and ::1 gets a second socket for the other.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};

use daemon_config::HostPort;
use tracing::warn;

/// The second socket of a listener that is `bound` here. To be called after all configured
/// addresses have been bound. A machine without IPv6 has none.
pub fn bind_other(bound: SocketAddr) -> Option<TcpListener> {
    let other: IpAddr = match bound.ip() {
        IpAddr::V4(Ipv4Addr::LOCALHOST | Ipv4Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::LOCALHOST) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V4(_) | IpAddr::V6(_) => return None,
    };
    let address = SocketAddr::new(other, bound.port());
    let socket = TcpListener::bind(address);
    if socket
        .as_ref()
        .is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
    {
        warn!(%address, "another listener has this address, and may get clients of localhost");
    }
    socket.ok()
}

/// The address by which ACLs know a client. A rule for the loopback address of the configured
/// family also holds on the second socket.
pub(crate) fn client_address(listen: &HostPort, mut peer: SocketAddr) -> SocketAddr {
    if peer.ip().is_loopback() {
        match listen.host.parse() {
            Ok(IpAddr::V4(_)) if peer.is_ipv6() => peer.set_ip(Ipv4Addr::LOCALHOST.into()),
            Ok(IpAddr::V6(Ipv6Addr::LOCALHOST)) => peer.set_ip(Ipv6Addr::LOCALHOST.into()),
            Ok(_) | Err(_) => {}
        }
    }
    peer
}
