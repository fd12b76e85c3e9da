//! Keys of the broker under Kafka's names, for clients that ask for its configs.
//!
//! What it is not    settings: nothing here reads these entries.
//! Source            Kafka 4.3 `KafkaConfig`; DescribeConfigs of a broker.

use std::path::Path;

use kafka_lite::topic_config::broker_config;

use runtime::data_directory::Owner;

use super::{Config, HostPort};
use crate::limits::FETCH_RESPONSE_BYTES_MAX;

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
