//! Whether the broker can listen on its ports, which program holds one if not, and which of them
//! have no login.

use std::fs;
use std::io::ErrorKind;
use std::net::TcpListener;

use daemon_config::local_ports::{KAFKA_KEY, OpenPort, open_ports};
use daemon_config::{Config, HostPort};
use health::Finding;

use super::super::broker::Snapshot;
use super::listener_of;

const MQTT_PORT: u16 = 1883;

/// The state of a listening socket in /proc/net/tcp.
const LISTEN_STATE: &str = "0A";

pub(super) fn examine(config: &Config, broker: Option<&Snapshot>) -> Vec<Finding> {
    let check = |(key, address): (String, &HostPort)| {
        let key = key.as_str();
        let serving = broker.filter(|broker| key == "admin.listen" || !broker.is_read_only());
        let served = serving.and_then(|broker| listener_of(broker, key));
        match served {
            Some(served) if served.port == address.port => {
                Finding::ok(key, format!("the broker listens on {served}"))
            }
            _ => probe(key, address),
        }
    };
    config.listen_addresses().map(check).collect()
}

/// The ports without a login on a node that has logins. Those that the owner has set are no fault.
pub(super) fn without_login(config: &Config, broker: Option<&Snapshot>) -> Vec<Finding> {
    const NAME: &str = "open port";
    // Only the owner can read in the data directory that it keeps them, but the broker tells.
    let mut config = config.clone();
    for key in std::mem::take(&mut config.local_ports.closed) {
        let served = broker.and_then(|broker| listener_of(broker, key));
        match key {
            KAFKA_KEY => config.kafka_listen = served,
            _ => config.mqtt_listen = served,
        }
        config.local_ports.kept.push(key);
    }
    let check = |port: OpenPort| {
        let (name, line) = (port.name, port.closing_line);
        if !port.is_kept {
            return Finding::ok(NAME, format!("{name} has no login; `{line}` closes it"));
        }
        let detail = format!("{name} has no login, and is kept from before the upgrade");
        let advice = format!("once the local programs log in, close it with `{line}`");
        Finding::warning(NAME, detail).advise(advice)
    };
    open_ports(&config).into_iter().map(check).collect()
}

fn probe(key: &str, address: &HostPort) -> Finding {
    let Err(error) = TcpListener::bind((address.host.as_str(), address.port)) else {
        return Finding::ok(key, format!("{address} is free"));
    };
    if error.kind() == ErrorKind::AddrInUse {
        return in_use(key, address, owner_of(address.port).as_deref());
    }
    let advice = match error.kind() == ErrorKind::PermissionDenied {
        true => "choose a port above 1023",
        false => "use an address of this machine, or 0.0.0.0",
    };
    Finding::failed(key, format!("{address}: {error}")).advise(advice)
}

fn in_use(key: &str, address: &HostPort, owner: Option<&str>) -> Finding {
    const MOSQUITTO: &str = "`systemctl disable --now mosquitto`, or change";
    let taken = |by: &str| Finding::failed(key, format!("{address} is in use by {by}"));
    match owner {
        Some("sluice") => Finding::warning(key, format!("{address} is in use by a Sluice broker"))
            .advise("fine if it is this broker; otherwise change the port"),
        Some("mosquitto") => taken("Mosquitto").advise(format!("{MOSQUITTO} {key}")),
        None if address.port == MQTT_PORT => {
            taken("another program, probably Mosquitto").advise(format!("{MOSQUITTO} {key}"))
        }
        _ => taken(owner.unwrap_or("another program")).advise(format!("stop it, or change {key}")),
    }
}

/// The program that listens on a port. Only root sees the processes of other users.
fn owner_of(port: u16) -> Option<String> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(fs::read_to_string);
    let tables: String = tables.into_iter().flatten().collect();
    let sockets = listening_sockets(&tables, port);
    fs::read_dir("/proc").ok()?.flatten().find_map(|process| {
        let descriptors = fs::read_dir(process.path().join("fd")).ok()?.flatten();
        let mut targets = descriptors.filter_map(|entry| fs::read_link(entry.path()).ok());
        targets.find(|target| sockets.iter().any(|socket| target.as_os_str() == &**socket))?;
        let name = fs::read_to_string(process.path().join("comm")).ok()?;
        Some(name.trim_end().to_owned())
    })
}

/// The names under which descriptors of the sockets appear in /proc.
fn listening_sockets(table: &str, port: u16) -> Vec<String> {
    let suffix = format!(":{port:04X}");
    let socket = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let (local, state, inode) = (fields.get(1)?, fields.get(3)?, fields.get(9)?);
        (local.ends_with(&suffix) && *state == LISTEN_STATE).then(|| format!("socket:[{inode}]"))
    };
    table.lines().filter_map(socket).collect()
}

#[cfg(test)]
mod tests {
    use daemon_config::HostPort;

    use super::in_use;
    use crate::command::tools::check;

    #[test]
    fn mosquitto_is_named_or_suspected_only_where_that_is_likely() {
        let text = |port, owner| {
            let host = "0.0.0.0".to_owned();
            check::text(&in_use("mqtt.listen", &HostPort { host, port }, owner))
        };
        assert!(text(1884, Some("mosquitto")).contains("systemctl disable --now mosquitto"));
        assert!(text(1883, None).contains("probably Mosquitto"));
        assert!(text(1883, Some("emqx")).ends_with("by emqx -> stop it, or change mqtt.listen"));
        assert!(!text(1884, None).contains("osquitto"));
    }
}
