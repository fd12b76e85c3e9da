//! Keys of a node that only count together with another key.

use super::topic::short_retention;
use super::{may_have_mqtt_clients, may_have_mqtt_messages};
use crate::Config;
use crate::listener::ListenerProtocol;

const RETENTION: &str = "log.retention.ms";

/// What some keys need in order to have an effect.
struct Requirement {
    /// Names of keys. One that ends with a dot stands for all keys that begin with it.
    keys: &'static [&'static str],
    /// Continues "has no effect without".
    needs: &'static str,
    is_met: fn(&Config) -> bool,
}

const REQUIREMENTS: &[Requirement] = &[
    Requirement {
        keys: &["mqtt.websocket.origins"],
        needs: "a WebSocket listener; set mqtt.websocket.listen",
        is_met: |config| {
            config.mqtt_websocket_listen.is_some()
                || config.has_listener(ListenerProtocol::MqttWebSocket)
        },
    },
    Requirement {
        keys: &["mqtt.password.file", "mqtt.anonymous"],
        needs: "mqtt.listen or mqtt.websocket.listen; a [[listener]] has its own `authentication`, \
                with the users of `sluice user create`",
        is_met: |config| {
            config.mqtt_listen.is_some()
                || config.mqtt_websocket_listen.is_some()
                || config.cluster.is_some()
        },
    },
    Requirement {
        keys: &[
            "mqtt.connections.max",
            "mqtt.send.window",
            "mqtt.sessions.per.user.max",
            "mqtt.when.refused",
            "mqtt.will.grace.ms",
        ],
        needs: "an MQTT listener; set mqtt.listen",
        is_met: may_have_mqtt_clients,
    },
    Requirement {
        keys: &[
            "mqtt.packet.max.bytes",
            "mqtt.topics.max",
            "mqtt.use.added.partitions",
        ],
        needs: "an MQTT listener or a bridge; set mqtt.listen",
        is_met: may_have_mqtt_messages,
    },
    Requirement {
        keys: &["http.connections.max"],
        needs: "an HTTP listener; set http.listen or schemas.listen",
        is_met: |config| config.serves_http() || config.serves_schemas(),
    },
    Requirement {
        keys: &["super.users", "max.partitions.per.user"],
        needs: "a [[listener]] with `authentication`; until then, no ACL applies to anybody",
        is_met: Config::has_authentication,
    },
    Requirement {
        keys: &["max.connections.per.user"],
        needs: "logins; add a [[listener]] with `authentication`",
        is_met: |config| config.has_authentication() || config.mqtt_password_file.is_some(),
    },
    Requirement {
        keys: &["cluster.two.voters", "leader.replication.throttled.rate"],
        needs: "a cluster; set cluster.seeds",
        is_met: |config| config.cluster.is_some(),
    },
    Requirement {
        keys: &["tier."],
        needs: "a bucket; set tier.endpoint",
        is_met: |config| config.tier.is_configured(),
    },
    Requirement {
        keys: &["fleet.interval", "fleet.mirror", "fleet.site"],
        needs: "orders; set fleet.keys",
        is_met: |config| config.fleet.is_enabled(),
    },
];

fn requirement_of(key: &str) -> Option<&'static Requirement> {
    let is_match = |name: &&str| *name == key || (name.ends_with('.') && key.starts_with(name));
    REQUIREMENTS
        .iter()
        .find(|requirement| requirement.keys.iter().any(is_match))
}

/// Whether [`of_node`] needs this key in [`Config::written_values`].
pub(crate) fn is_checked(key: &str) -> bool {
    key == RETENTION || requirement_of(key).is_some()
}

/// The warnings about the keys that are not site settings.
pub fn of_node(config: &Config) -> Vec<String> {
    let mut lines = Vec::new();
    if config.is_witness {
        return lines;
    }
    for (key, text) in &config.written_values {
        if *key == RETENTION {
            lines.extend(short_retention(key, text));
        }
        if let Some(requirement) = requirement_of(key)
            && !(requirement.is_met)(config)
        {
            lines.push(format!("{key} has no effect without {}", requirement.needs));
        }
    }
    lines
}
