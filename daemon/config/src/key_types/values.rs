//! What the tables of keys share beyond the parsers of [`crate::value`].

use std::net::IpAddr;

use crate::HostPort;
use crate::value::{KAFKA, url};
pub(crate) use crate::value::{boolean, milliseconds, number, size, unless};

/// An address that a client can connect to; without a port it has that of the listener.
pub(crate) fn reachable(text: &str, listen_port: u16) -> Result<HostPort, String> {
    let address = url(text, KAFKA.schemes)?;
    if address.port.is_none() && boolean(&address.host).is_ok() {
        return Err(crate::value::expected("HOST:PORT or auto", text));
    }
    let address = address.remote(listen_port)?;
    let host: Result<IpAddr, _> = address.host.parse();
    if address.host == "0" || host.is_ok_and(|host| host.is_unspecified()) {
        return Err(format!(
            "clients cannot connect to `{address}`; give a name or an address of this machine"
        ));
    }
    Ok(address)
}

/// Stores what was parsed.
pub(crate) fn set<T>(target: &mut T, parsed: Result<T, String>) -> Result<(), String> {
    *target = parsed?;
    Ok(())
}

/// Stores what was parsed for a key without a default.
pub(crate) fn set_some<T>(target: &mut Option<T>, parsed: Result<T, String>) -> Result<(), String> {
    set(target, parsed.map(Some))
}
