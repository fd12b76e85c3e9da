//! Keys of the MQTT listener.

use std::sync::Arc;

use mqtt_mapping::mapping::{Mapping, Outgoing};

use super::{Change, Key};
use crate::WebSocketOrigins;
use crate::key_types::values::{boolean, number, set, size, unless};
use crate::mqtt_events::parse_topic;
use crate::value::{
    MQTT, WEBSOCKET, clean, expected, list, listen_address, milliseconds, one_of, path,
};

/// `SCHEME://HOST[:PORT]`, separated by commas.
fn origins(text: &str) -> Result<Arc<[String]>, String> {
    const WHAT: &str = "an origin, SCHEME://HOST or SCHEME://HOST:PORT";
    let origin = |text: &str| {
        // Browsers send neither a final slash nor the default port.
        let lower = text.trim_end_matches('/').to_ascii_lowercase();
        let default_port = if lower.starts_with("https:") {
            ":443"
        } else {
            ":80"
        };
        let text = lower.strip_suffix(default_port).unwrap_or(&lower);
        let rest = text.split_once("://").filter(|(scheme, _)| {
            !scheme.is_empty() && scheme.bytes().all(|sign| sign.is_ascii_alphanumeric())
        });
        let is_origin = rest.is_some_and(|(_, host)| {
            let is_sign = |sign: u8| sign.is_ascii_graphic() && !b"/?#@*${<".contains(&sign);
            !host.is_empty() && host.bytes().all(is_sign)
        });
        let refused = || expected(WHAT, text);
        is_origin.then(|| text.to_owned()).ok_or_else(refused)
    };
    if list(text).next().is_none() {
        return Err(expected(WHAT, text));
    }
    list(text).map(origin).collect()
}

/// The text of rules; empty for the word that stands for no rules.
fn rules<'a>(word: &str, form: &str, text: &'a str) -> Result<&'a str, String> {
    if clean(text).is_empty() {
        return Err(expected(form, text));
    }
    let given = unless(word, text, |_| Ok(clean(text)))?;
    Ok(given.unwrap_or_default())
}

/// In the order of the help.
#[rustfmt::skip]
pub(super) static KEYS: &[Key] = &[
    Key::new("mqtt.listen", "127.0.0.1:1883", "HOST:PORT|off",
        "Address of the MQTT listener; 0.0.0.0:1883 accepts other machines; off by default if \
         a [[listener]] has a login",
        |config, text| {
            let parsed = unless("off", text, |text| listen_address(text, MQTT));
            set(&mut config.mqtt_listen, parsed)
        }),
    Key::new("mqtt.websocket.listen", "off", "HOST:PORT|off",
        "Address of the listener for MQTT over WebSocket, as browsers use it",
        |config, text| {
            let parsed = unless("off", text, |text| listen_address(text, WEBSOCKET));
            set(&mut config.mqtt_websocket_listen, parsed)
        }),
    Key::new("mqtt.websocket.origins", "local", "ORIGINS|local|any",
        "Origins of the web pages that may connect over WebSocket, such as https://plant.example, \
         separated by commas; local means that only pages of the gateway's own host may connect \
         without a login; clients that are not browsers are always allowed",
        |config, text| {
            let parsed = match unless("any", text, |text| unless("local", text, origins))? {
                Some(Some(origins)) => WebSocketOrigins::Listed(origins),
                Some(None) => WebSocketOrigins::Local,
                None => WebSocketOrigins::Any,
            };
            set(&mut config.mqtt_websocket_origins, Ok(parsed))
        }),
    Key::new("mqtt.password.file", "off", "FILE|off",
        "File with MQTT users and their password hashes, as written by `sluice mqtt password` or \
         mosquitto_passwd",
        |config, text| {
            let parsed = unless("off", text, path);
            set(&mut config.mqtt_password_file, parsed)
        }),
    Key::new("mqtt.anonymous", "auto", "auto|true|false",
        "Whether MQTT clients may connect without a user name; auto is yes on the loopback \
         interface when there is no mqtt.password.file",
        |config, text| {
            let parsed = unless("auto", text, boolean);
            set(&mut config.mqtt_anonymous, parsed)
        }),
    Key::new("mqtt.rules", "auto", "RULES",
        "Which MQTT topic goes to which Kafka topic: `FILTER -> TOPIC key=TEMPLATE`, one rule per \
         line; auto sends everything to the topic mqtt",
        |config, text| {
            let rules = rules("auto", "a rule `FILTER -> TOPIC`", text)?;
            config.mqtt_rules = Mapping::parse(rules).map_err(|error| error.to_string())?;
            Ok(())
        })
        .with_change(Change::Site),
    Key::new("mqtt.publish.rules", "off", "RULES|off",
        "Which Kafka topics MQTT subscribers get: `KAFKA-TOPIC -> MQTT-TOPIC topic=rule qos=1 \
         expiry=30s`, \
         one rule per line; the MQTT topic may contain {topic} and {key}",
        |config, text| {
            let rules = rules("off", "a rule `KAFKA-TOPIC -> MQTT-TOPIC`", text)?;
            let parsed = Outgoing::parse(rules).map_err(|error| error.to_string());
            set(&mut config.mqtt_publish_rules, parsed)
        })
        .with_change(Change::Site),
    Key::new("mqtt.live.delivery", "true", "true|false",
        "Whether connected subscribers get QoS 0 and 1 messages before they are flushed",
        |config, text| {
            // Settings that releases up to 0.8.0 have stored may say `auto`.
            let is_on = unless("auto", text, boolean).map(|is_on| is_on.unwrap_or(true));
            set(&mut config.mqtt_live_delivery, is_on)
        })
        .with_change(Change::Site),
    Key::new("mqtt.events.topic", "off", "TOPIC|off",
        "Kafka topic that gets a JSON record when an MQTT client connects or disconnects",
        |config, text| set(&mut config.mqtt_events_topic, unless("off", text, parse_topic)))
        .with_change(Change::Site),
    Key::new("mqtt.send.window", "20", "N",
        "Unacknowledged messages that a subscriber gets at first; raise it for a collector that \
         acknowledges only after a larger number",
        |config, text| set(&mut config.mqtt_send_window, number(text, 1, 2048))),
    Key::new("mqtt.topics.max", "1000", "N",
        "Number of topics from which rules create no more; their messages then go to the topic \
         mqtt",
        |config, text| set(&mut config.mqtt_topics_max, number(text, 0, 1_000_000))),
    Key::new("mqtt.when.refused", "drop", "drop|disconnect",
        "What an MQTT client gets for a message that can never be stored: a response, or \
         a disconnect, after which it sends the message again",
        |config, text| {
            let parsed = one_of(text, &[("drop", false), ("disconnect", true)]);
            set(&mut config.mqtt_disconnects_when_refused, parsed)
        }),
    Key::new("mqtt.use.added.partitions", "false", "true|false",
        "Whether MQTT messages also go to partitions that are added to a topic; subscribers that \
         lag at that moment get messages out of order",
        |config, text| set(&mut config.mqtt_uses_added_partitions, boolean(text))),
    Key::new("mqtt.will.grace.ms", "60000", "DURATION|off",
        "Time that MQTT clients have to reconnect after a restart or failover, before their stored \
         wills are published; off stores no wills",
        |config, text| {
            let parsed = unless("off", text, |text| milliseconds(text, 1000, 86_400_000));
            set(&mut config.mqtt_will_grace_ms, parsed)
        }),
    Key::new("mqtt.packet.max.bytes", "4194304", "SIZE",
        "Largest MQTT packet; a larger message is not stored, and mqtt.when.refused decides the \
         response",
        |config, text| {
            let parsed = size(text, 1024, 7 << 20);
            set(
                &mut config.mqtt_packet_max_bytes,
                parsed.and_then(|bytes| u32::try_from(bytes).map_err(|error| error.to_string())),
            )
        }),
    Key::new("mqtt.connections.max", "auto", "N",
        "MQTT connections open at once; auto is as many as the memory allows",
        |config, text| {
            let parsed = unless("auto", text, |text| number(text, 1, 1_000_000));
            set(&mut config.mqtt_connections_max, parsed)
        }),
    Key::new("mqtt.sessions.per.user.max", "auto", "N",
        "Persistent sessions of one user; auto is nine tenths of what other users leave",
        |config, text| {
            let parsed = unless("auto", text, |text| number(text, 1, 1_000_000));
            set(&mut config.mqtt_sessions_per_user_max, parsed)
        }),
];
