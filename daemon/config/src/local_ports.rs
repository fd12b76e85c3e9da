//! Which ports without a login a node with logins has.
//!
//! `kafka.listen` and `mqtt.listen` give every local user all data. So beside a `[[listener]]` with
//! a login they are off unless they are set, or the data directory has kept them from an upgrade.

use std::path::Path;

use crate::Config;
use crate::listener::ListenerProtocol;

/// The key of the Kafka port.
pub const KAFKA_KEY: &str = "kafka.listen";

const MQTT_KEY: &str = "mqtt.listen";

/// What has become of those two keys where they are not set. Empty on a node without such logins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalPorts {
    /// The keys that are off.
    pub closed: Vec<&'static str>,
    /// The keys that stay on, because the node had logins before its upgrade.
    pub kept: Vec<&'static str>,
}

impl LocalPorts {
    /// The line for the operator about the closed ports, if there are any.
    pub fn closed_note(&self) -> Option<String> {
        let (keys, verb) = match self.closed.as_slice() {
            [] => return None,
            [key] => ((*key).to_owned(), "is"),
            keys => (keys.join(" and "), "are"),
        };
        Some(format!(
            "{keys} {verb} off unless set, because this node has logins; local programs log in at \
             a [[listener]], and commands need sudo"
        ))
    }
}

/// Closes the ports that are not set, unless `keeps_ports` says so of the data directory.
pub(crate) fn settle(
    config: &mut Config,
    is_set: impl Fn(&str) -> bool,
    keeps_ports: fn(&Path) -> bool,
) {
    if !config.has_authentication() || config.is_witness {
        return;
    }
    let is_kept = keeps_ports(&config.data_dir);
    let ports = [
        (KAFKA_KEY, &mut config.kafka_listen),
        (MQTT_KEY, &mut config.mqtt_listen),
    ];
    for (key, listen) in ports.into_iter().filter(|(key, _)| !is_set(key)) {
        if is_kept {
            config.local_ports.kept.push(key);
        } else {
            *listen = None;
            config.local_ports.closed.push(key);
        }
    }
}

/// A listener for data whose clients do not log in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenPort {
    /// Its key and its address.
    pub name: String,
    /// The line of configuration that closes it.
    pub closing_line: String,
    /// The owner has not asked for it.
    pub is_kept: bool,
}

/// The listeners for data that have no login, on a node that has logins.
pub fn open_ports(config: &Config) -> Vec<OpenPort> {
    if !config.has_authentication() {
        return Vec::new();
    }
    let keyed = crate::listener::keyed_listeners(config).filter(|(key, _)| match *key {
        "admin.listen" => false,
        MQTT_KEY | "mqtt.websocket.listen" => config.allows_anonymous_mqtt(),
        _ => !config.is_witness,
    });
    let keyed = keyed.map(|(key, address)| OpenPort {
        name: format!("{key} {address}"),
        closing_line: format!("{key} = \"off\""),
        is_kept: config.local_ports.kept.contains(&key),
    });
    let tables = (config.listeners.iter())
        .filter(|table| !table.authenticates() && table.protocol != ListenerProtocol::Admin);
    let tables = tables.map(|table| OpenPort {
        name: format!("{} {}", table.listen_key(), table.listen),
        closing_line: "authentication = \"sasl\"".to_owned(),
        is_kept: false,
    });
    keyed.chain(tables).collect()
}

/// The text of a `sluice.toml` without its `kafka.listen`, if it begins as that of the container
/// image (`cross/oci.py`). `None` for any other, whose listeners are the owner's choice.
pub fn without_image_listener(text: &str) -> Option<String> {
    // `site join` of releases up to 0.8.0 has moved it to loopback.
    const LINES: [&str; 2] = [
        "kafka.listen = \"0.0.0.0:9092\"\n",
        "kafka.listen = \"127.0.0.1:9092\"\n",
    ];
    let (first, rest) = text.split_once('\n')?;
    let rest = LINES.into_iter().find_map(|line| rest.strip_prefix(line))?;
    (first.starts_with("data.dir = ") && rest.starts_with("admin.listen = \"0.0.0.0:9644\"\n"))
        .then(|| format!("{first}\n{rest}"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use daemon_runtime::data_directory::DataDirectory;

    use super::open_ports;
    use crate::Config;
    use crate::load::{Flags, check_contents, load};
    use crate::test_directory::TestDirectory;

    const LOGIN: &str = "[[listener]]\nname = 'a'\nprotocol = 'mqtt'\nlisten = '0.0.0.0:2883'\n\
                         authentication = 'sasl'\n";
    const IMAGE: &str = "data.dir = \"/data\"\nkafka.listen = \"0.0.0.0:9092\"\n\
                         admin.listen = \"0.0.0.0:9644\"\n";

    fn ports(config: &Config) -> [String; 2] {
        [&config.kafka_listen, &config.mqtt_listen].map(|port| {
            port.as_ref()
                .map_or_else(|| "off".to_owned(), ToString::to_string)
        })
    }

    #[test]
    fn a_login_closes_the_ports_that_are_not_set() {
        let (kafka, mqtt) = ("127.0.0.1:9092", "127.0.0.1:1883");
        let no_login = LOGIN.replace("sasl", "none");
        let joined_image = IMAGE.replace("0.0.0.0:9092", kafka);
        let set_kafka = format!("kafka.listen = '{kafka}'\n");
        let (own_kafka, own_mqtt) = (set_kafka + LOGIN, format!("mqtt.listen = '{mqtt}'"));
        let cluster = "cluster.seeds = '10.0.0.1,10.0.0.2'\ncluster.secret.file = 'secret'";
        for (main, later, expected) in [
            ("", "", [kafka, mqtt]),
            ("", no_login.as_str(), [kafka, mqtt]),
            ("", LOGIN, ["off", "off"]),
            ("", own_kafka.as_str(), [kafka, "off"]),
            (own_mqtt.as_str(), LOGIN, ["off", mqtt]),
            (cluster, LOGIN, ["off", "off"]),
            ("mirror.to = '127.0.0.1:9092'", LOGIN, ["off", "off"]),
            (IMAGE, "", ["0.0.0.0:9092", mqtt]),
            (IMAGE, LOGIN, ["off", "off"]),
            (IMAGE, own_kafka.as_str(), [kafka, "off"]),
            (joined_image.as_str(), LOGIN, ["off", "off"]),
        ] {
            let files = [("sluice.toml", main), ("later.toml", later)];
            let files = files.map(|(name, text)| (name.into(), text.as_bytes().to_vec()));
            let config = check_contents(&files).unwrap();
            assert_eq!(ports(&config), expected, "{main}{later}");
        }
    }

    #[test]
    fn only_a_directory_that_has_recorded_it_keeps_the_ports() {
        let directory = TestDirectory::new("local-ports");
        let [data, file] = ["data", "sluice.toml"].map(|name| directory.path().join(name));
        fs::write(&file, format!("data.dir = '{}'\n{LOGIN}", data.display())).unwrap();
        let flags = Flags {
            file: Some(file),
            values: Vec::new(),
        };
        let closing_lines = || {
            let config = load(&flags, std::iter::empty()).unwrap();
            Vec::from_iter(
                open_ports(&config)
                    .into_iter()
                    .map(|port| port.closing_line),
            )
        };
        assert!(closing_lines().is_empty());
        let opened = DataDirectory::open(&data, 1).unwrap();
        assert!(closing_lines().is_empty());
        opened.record_local_ports(true).unwrap();
        assert_eq!(
            closing_lines(),
            ["kafka.listen = \"off\"", "mqtt.listen = \"off\""]
        );
    }
}
