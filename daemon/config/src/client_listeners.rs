//! The listeners that sensors and other clients need on every gateway of a site.
//!
//! A node describes each in one line: its kind, a tab, and its port if that must be equal too.
//! Names, addresses and files may differ between nodes.

use std::collections::{BTreeMap, BTreeSet};

use kafka_lite::order::CollectByInsert;

use crate::listener::{Authentication, ListenerProtocol};
use crate::{Config, HostPort};

/// What one data node has registered.
#[derive(Clone, Copy, Debug)]
pub struct Registered<'a> {
    /// Its id.
    pub node: i32,
    /// The name of its machine.
    pub host: &'a [u8],
    /// Its [`Config::client_listeners`].
    pub lines: &'a str,
}

impl Config {
    /// The lines of this node. A key such as `mqtt.listen` counts only if other machines reach it.
    pub fn client_listeners(&self) -> String {
        let keyed = [
            ("kafka.listen", self.kafka_listen.as_ref()),
            ("mqtt.listen", self.mqtt_listen.as_ref()),
            ("mqtt.websocket.listen", self.mqtt_websocket_listen.as_ref()),
            ("http.listen", self.http_listen.as_ref()),
            ("schemas.listen", self.schemas_listen.as_ref()),
        ];
        let keyed = keyed.into_iter().filter_map(|(key, address)| {
            let address = address.filter(|address| !address.is_loopback())?;
            Some(line(key, address, key == "kafka.listen"))
        });
        let tables = self.listeners.iter();
        let tables = tables.filter(|table| table.protocol != ListenerProtocol::Admin);
        let tables = tables.map(|table| {
            let encryption = match (table.has_tls(), &table.client_authorities) {
                (false, _) => "without TLS",
                (true, None) => "with TLS",
                (true, Some(_)) => "with TLS and client certificates",
            };
            let protocol = table.protocol.name();
            let login = table.authentication.map_or("", Authentication::name);
            let kind = format!("{protocol} {encryption}, authentication {login}");
            let is_kafka = table.protocol == ListenerProtocol::Kafka;
            line(&kind, &table.listen, is_kafka)
        });
        keyed.chain(tables).collect()
    }
}

/// Kafka clients learn the port of each node from the cluster.
fn line(kind: &str, address: &HostPort, is_kafka: bool) -> String {
    match is_kafka || address.is_loopback() {
        true => format!("{kind}\t\n"),
        false => format!("{kind}\t{}\n", address.port),
    }
}

/// The listeners that `node` lacks, each with a node that has it. Ports are compared only if each
/// node has a machine of its own.
pub fn missing(node: i32, nodes: &[Registered<'_>]) -> Vec<(String, i32)> {
    let hosts: BTreeSet<_> = nodes.iter().map(|other| other.host).collect_by_insert();
    let describe = |line: &str| match line.split_once('\t').unwrap_or((line, "")) {
        (kind, port) if port.is_empty() || hosts.len() < nodes.len() => kind.to_owned(),
        (kind, port) => format!("{kind}, port {port}"),
    };
    let Some(own) = nodes.iter().find(|other| other.node == node) else {
        return Vec::new();
    };
    let mut missing = BTreeMap::new();
    for other in nodes.iter().rev() {
        missing.extend(other.lines.lines().map(|line| (describe(line), other.node)));
    }
    for line in own.lines.lines() {
        missing.remove(&describe(line));
    }
    missing.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::{Registered, missing};
    use crate::load::check_contents;

    #[test]
    fn a_node_lacks_what_another_offers_to_sensors() {
        let table = "[[listener]]\nname = 'a'\nprotocol = 'mqtt'\nlisten = '0.0.0.0:2883'\n\
                     authentication = 'sasl'\n";
        let lines = |text: &str| {
            let config = check_contents(&[("F".into(), text.as_bytes().to_vec())]);
            config.unwrap().client_listeners()
        };
        for (text, host, is_missing) in [
            (
                table.replace("'a'", "'b'").replace("0.0.0.0", "10.0.0.2"),
                "gw2",
                false,
            ),
            (table.replace("2883", "2884"), "gw1", false),
            (table.replace("2883", "2884"), "gw2", true),
            (table.replace("0.0.0.0", "127.0.0.1"), "gw2", true),
            (table.replace("sasl", "none"), "gw1", true),
            (String::new(), "gw1", true),
        ] {
            let (first, second) = (lines(table), lines(&text));
            let nodes = [(1, "gw1", &first), (2, host, &second)];
            let nodes = nodes.map(|(node, host, lines)| Registered {
                node,
                host: host.as_bytes(),
                lines,
            });
            assert_eq!(missing(2, &nodes).len(), usize::from(is_missing), "{text}");
        }
    }
}
