//! Keys of the broker under Kafka's names, for clients that ask for its configs.
//!
//! What it is not    settings: nothing here reads these entries.
//! Source            Kafka 4.3 `KafkaConfig`; DescribeConfigs of a broker.

use std::collections::BTreeSet;
use std::path::Path;

use kafka_lite::topic_config::broker_config;

use daemon_runtime::data_directory::Owner;

use super::{Config, HostPort};
use crate::limits::FETCH_RESPONSE_BYTES_MAX;
use crate::listener::{Authentication, ListenerConfig, ListenerProtocol};

/// Tools only test whether `authorizer.class.name` is empty.
const AUTHORIZER: &str = "sluice.StandardAuthorizer";

impl Config {
    /// Who this configuration expects the data directory to belong to.
    pub fn directory_owner(&self) -> Owner {
        match &self.cluster {
            Some(cluster) => Owner::Member(cluster.node_id),
            None => Owner::Single(self.node_id),
        }
    }

    /// Tells what this process does: where it listens and is reached, where its data is, and the
    /// keys that Kafka knows as well.
    pub fn tell_in_force(&mut self, listen: &HostPort, advertised: &HostPort, directory: &Path) {
        let directory = directory.display().to_string();
        let told = [
            ("advertised.listeners", format!("PLAINTEXT://{advertised}")),
            ("broker.id", self.node_id.to_string()),
            (
                "connections.max.idle.ms",
                self.connections_max_idle_ms.to_string(),
            ),
            ("fetch.max.bytes", FETCH_RESPONSE_BYTES_MAX.to_string()),
            ("listeners", format!("PLAINTEXT://{listen}")),
            ("log.dir", directory.clone()),
            ("log.dirs", directory),
            ("node.id", self.node_id.to_string()),
            (
                "socket.request.max.bytes",
                self.socket_request_max_bytes.to_string(),
            ),
        ];
        self.tell(told);
    }

    /// Adds the Kafka `[[listener]]` tables, with the port that each is bound to and the address
    /// that it advertises, and says whether ACLs apply. To be called after `tell_in_force`.
    pub fn tell_listeners<'a>(
        &mut self,
        bound: impl Iterator<Item = (&'a ListenerConfig, u16, &'a HostPort)>,
    ) {
        let known = |name: &str| self.broker_configs.get(name).cloned().unwrap_or_default();
        let (mut listen, mut advertise) = (known("listeners"), known("advertised.listeners"));
        let mut protocols = "PLAINTEXT:PLAINTEXT".to_owned();
        let mut mechanisms = BTreeSet::new();
        let mut names = BTreeSet::from(["PLAINTEXT".to_owned()]);
        let of_kafka = bound.filter(|(table, ..)| table.protocol == ListenerProtocol::Kafka);
        for (table, port, advertised) in of_kafka {
            // Kafka's listener names are in upper case, and must differ there.
            let mut name = table.name.to_ascii_uppercase();
            while !names.insert(name.clone()) {
                name.push('_');
            }
            let has_sasl = table.authentication == Some(Authentication::Sasl);
            let protocol = match (has_sasl, table.has_tls()) {
                (false, false) => "PLAINTEXT",
                (false, true) => "SSL",
                (true, false) => "SASL_PLAINTEXT",
                (true, true) => "SASL_SSL",
            };
            if has_sasl {
                mechanisms.extend(["SCRAM-SHA-256", "SCRAM-SHA-512"]);
                mechanisms.extend(table.has_tls().then_some("PLAIN"));
            }
            let host = table.listen.host.clone();
            listen += &format!(",{name}://{}", HostPort { host, port });
            advertise += &format!(",{name}://{advertised}");
            protocols += &format!(",{name}:{protocol}");
        }
        // Without `kafka.listen`, the first entry of each list stands for no listener.
        let skipped = usize::from(self.kafka_listen.is_none());
        let [listen, advertise, protocols] = [listen, advertise, protocols]
            .map(|list| Vec::from_iter(list.split(',').skip(skipped)).join(","));
        let authorizer = self.has_authentication().then_some(AUTHORIZER);
        self.tell([
            ("advertised.listeners", advertise),
            (
                "authorizer.class.name",
                authorizer.unwrap_or_default().to_owned(),
            ),
            ("listener.security.protocol.map", protocols),
            ("listeners", listen),
            (
                "sasl.enabled.mechanisms",
                Vec::from_iter(mechanisms).join(","),
            ),
        ]);
    }

    fn tell(&mut self, told: impl IntoIterator<Item = (&'static str, String)>) {
        for (name, value) in told {
            let default = broker_config(name).and_then(|definition| definition.default);
            if default != Some(value.as_str()) {
                self.broker_configs.insert(name.to_owned(), value);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::{Config, HostPort};

    #[test]
    fn what_is_not_kafkas_default_is_told_under_kafkas_names() {
        let mut config = Config {
            node_id: 7,
            connections_max_idle_ms: 600_000,
            socket_request_max_bytes: 6_000_000,
            ..Config::default()
        };
        let at = |host: &str, port| HostPort {
            host: host.to_owned(),
            port,
        };
        config.tell_in_force(&at("::1", 9092), &at("gateway", 1234), Path::new("/data"));
        let told: Vec<(&str, &str)> = config
            .broker_configs
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()))
            .collect();
        assert_eq!(
            told,
            [
                ("advertised.listeners", "PLAINTEXT://gateway:1234"),
                ("broker.id", "7"),
                ("fetch.max.bytes", "4194304"),
                ("listeners", "PLAINTEXT://[::1]:9092"),
                ("log.dir", "/data"),
                ("log.dirs", "/data"),
                ("node.id", "7"),
                ("socket.request.max.bytes", "6000000"),
            ]
        );
    }
}
