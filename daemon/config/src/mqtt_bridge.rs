//! The `[[mqtt.bridge]]` tables of the configuration files.
//!
//! What it is        keys, defaults and checks of one bridge to another MQTT broker.
//! What it is not    where messages go: that is `mqtt.rules`, as for the listener.
//! Invariants        1. an error names the key, the file and the line. 2. nothing is subscribed to
//!                   with QoS 2: its second half would not outlive a connection.

use std::path::PathBuf;
use std::time::Duration;

use bridge::limits::{BRIDGE_FILTERS_MAX, BRIDGE_PREFIX_BYTES_MAX, BRIDGES_MAX};
use kafka_lite::duration::TimeUnit;
use mqtt::limits::CLIENT_ID_BYTES_MAX;
use mqtt_mapping::renaming::{BridgeFilter, Renaming};
use mqtt_wire::filter::{is_topic_filter, is_topic_name};
use mqtt_wire::message::Qos;

use super::key_types::{Change, KeyOf, REQUIRED, UNSET, set, set_some};
use super::mirror::{each, filled_in, name, pattern};
use super::mqtt_forward::{self, ForwardConfig};
use super::proxy::ProxyConfig;
use super::tables::Table;
use super::tls_files::TlsFiles;
use super::uplink_keys::{proxy_keys, tls_keys};
use super::value::{self, LogEnd, duration, expected, list, path};
use super::{Config, ConfigError, HostPort, Position, machine_name};

pub(super) type Key = KeyOf<BridgeConfig>;

/// The connection and the subscriptions.
#[rustfmt::skip]
const KEYS: &[Key] = &[
    Key::new("name", REQUIRED, "NAME",
        "Up to 100 letters, digits, `.`, `_` and `-`",
        |bridge, text| set(&mut bridge.name, name(text))),
    Key::new("address", REQUIRED, "URL",
        "`mqtt://HOST` (port 1883) or `mqtts://` (8883); over WebSocket `ws://` (80) or `wss://` \
         (443), with the path /mqtt unless it has another",
        |bridge, text| {
            let (authority, path) = split_path(text)?;
            (bridge.address, bridge.has_tls) = address(authority)?;
            set(&mut bridge.websocket_path, Ok(path))
        }),
    Key::new("client.id", UNSET, "TEXT",
        "Must be unique at that broker, and is also {client} in rules; if unset, \
         sluice-MACHINE-NAME",
        |bridge, text| set_some(&mut bridge.client_id, field(text, CLIENT_ID_BYTES_MAX))),
    Key::new("username", UNSET, "NAME",
        "User at that broker",
        |bridge, text| set_some(&mut bridge.username, field(text, u16::MAX))),
    Key::new("password.file", UNSET, "FILE",
        "File with only the password",
        |bridge, text| set_some(&mut bridge.password_file, path(text))),
    Key::new("protocol.version", "auto", "auto|5|3.1.1",
        "Version of MQTT; auto is 5 with a fallback to 3.1.1",
        |bridge, text| {
            let protocol = match value::clean(text) {
                "auto" => Ok(None),
                "5" | "5.0" | "mqttv50" => Ok(Some(Protocol::V5)),
                "3.1.1" | "mqttv311" => Ok(Some(Protocol::V3)),
                _ => Err(expected("auto, 5 or 3.1.1", text)),
            };
            set(&mut bridge.protocol, protocol)
        }),
    Key::new("will.topic", UNSET, "TOPIC",
        "Gets 1 at that broker for each connection, and 0 when the gateway stops or is lost; no \
         prefix applies",
        |bridge, text| {
            if !is_topic_name(text) {
                return Err(expected("a topic without wildcards", text));
            }
            set_some(&mut bridge.will_topic, field(text, u16::MAX))
        }),
    Key::new("will.retain", "true", "true|false",
        "Whether those messages are retained",
        |bridge, text| set(&mut bridge.retains_will, value::boolean(text))),
    Key::array("filters", UNSET, "FILTERS",
        "Up to 64 subscriptions, each `FILTER` (QoS 1) or `FILTER qos=0`; required unless the \
         bridge forwards",
        |bridge, values| set(&mut bridge.filters, filters(values))),
    Key::new("topic.prefix", UNSET, "TEXT",
        "Prepended to each received topic before the rules apply, such as north/; up to 128 bytes",
        |bridge, text| set(&mut bridge.topic_prefix, topic_prefix(text))),
    Key::new("topic.strip", UNSET, "TEXT",
        "Levels such as site-7/ that are removed from the received topics of the filters that \
         begin with them, before topic.prefix is added",
        |bridge, text| set(&mut bridge.topic_strip, stripped_levels(text))),
    Key::array("unredacted", UNSET, "PATTERNS",
        "Kafka topics whose messages it may forward with fields that a transform redacts, or has \
         redacted",
        |bridge, values| set(&mut bridge.unredacted, each(values, pattern))),
    Key::new("keep.alive.seconds", "30", "DURATION",
        "5 s to an hour; the connection times out after two periods without a byte",
        |bridge, text| {
            let seconds = duration(text, TimeUnit::Seconds, 5, 3600);
            set(&mut bridge.keep_alive, seconds.map(Duration::from_secs))
        }),
    Key::new("ssl.alpn", UNSET, "NAME",
        "Application protocol to offer in the TLS handshake, such as x-amzn-mqtt-ca",
        |bridge, text| set_some(&mut bridge.alpn, field(text, u8::MAX))),
];

const TLS_KEYS: &[Key] = tls_keys!(BridgeConfig, tls_files, "", "that broker", "the system's");
const PROXY_KEYS: &[Key] = proxy_keys!(BridgeConfig, proxy);

/// Names in Mosquitto's bridges, with our key for the same purpose and unit.
const FOREIGN_KEYS: [(&str, &str); 20] = [
    ("connection", "name"),
    ("host", "address"),
    ("port", "address"),
    ("url", "address"),
    ("broker", "address"),
    ("topic", "filters"),
    ("topics", "filters"),
    ("remote.clientid", "client.id"),
    ("remote.username", "username"),
    ("remote.password", "password.file"),
    ("keepalive.interval", "keep.alive.seconds"),
    ("bridge.alpn", "ssl.alpn"),
    ("bridge.protocol.version", "protocol.version"),
    ("notification.topic", "will.topic"),
    ("cafile", "ssl.ca.location"),
    ("certfile", "ssl.certificate.location"),
    ("keyfile", "ssl.key.location"),
    ("bridge.cafile", "ssl.ca.location"),
    ("bridge.certfile", "ssl.certificate.location"),
    ("bridge.keyfile", "ssl.key.location"),
];

/// Schemes of `address`: ours, then those of the Paho clients.
const SCHEMES: [&str; 7] = ["mqtt", "mqtts", "ws", "wss", "tcp", "ssl", "tls"];

/// The registered port of MQTT over TLS.
const TLS_PORT: u16 = 8883;

/// A version of MQTT that a bridge speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// MQTT 3.1.1
    V3,
    /// MQTT 5
    V5,
}

impl Protocol {
    /// As in `protocol.version`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::V3 => "3.1.1",
            Self::V5 => "5",
        }
    }
}

/// A bridge as the operator wants it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BridgeConfig {
    /// `name`
    pub name: String,
    /// `address`: where the broker listens.
    pub address: HostPort,
    /// `address` begins with `mqtts://` or `wss://`.
    pub has_tls: bool,
    /// The path, if `address` begins with `ws://` or `wss://`.
    pub websocket_path: Option<String>,
    /// `ssl.alpn`
    pub alpn: Option<String>,
    /// `proxy.*`
    pub proxy: ProxyConfig,
    /// `protocol.version`; `None` is the highest that the broker speaks.
    pub protocol: Option<Protocol>,
    /// `will.topic`
    pub will_topic: Option<String>,
    /// `will.retain`
    pub retains_will: bool,
    /// `client.id`; `None` is made of the machine's name and the bridge's.
    pub client_id: Option<String>,
    /// In a cluster, the name that takes the place of the machine's in the default client id.
    pub cluster_site: Option<String>,
    /// `username`
    pub username: Option<String>,
    /// `password.file`
    pub password_file: Option<PathBuf>,
    /// `ssl.*.location`
    pub tls_files: TlsFiles,
    /// `filters`
    pub filters: Vec<BridgeFilter>,
    /// `topic.prefix`: stands in front of the topic of every message, before the rules see it.
    pub topic_prefix: String,
    /// `topic.strip`
    pub topic_strip: String,
    /// `keep.alive.seconds`
    pub keep_alive: Duration,
    /// `forward` and `forward.*`
    pub forward: ForwardConfig,
    /// `forward.start`
    pub forward_start: LogEnd,
    /// `unredacted`
    pub unredacted: Vec<String>,
}

impl Default for BridgeConfig {
    fn default() -> Self {
        Self {
            name: String::new(),
            address: HostPort::default(),
            has_tls: false,
            websocket_path: None,
            alpn: None,
            proxy: ProxyConfig::default(),
            protocol: None,
            will_topic: None,
            retains_will: true,
            client_id: None,
            cluster_site: None,
            username: None,
            password_file: None,
            tls_files: TlsFiles::default(),
            filters: Vec::new(),
            topic_prefix: String::new(),
            topic_strip: String::new(),
            keep_alive: Duration::from_secs(30),
            forward: ForwardConfig::default(),
            forward_start: LogEnd::Earliest,
            unredacted: Vec::new(),
        }
    }
}

impl Table for BridgeConfig {
    const TABLE: &'static str = "mqtt.bridge";
    const NOUN: &'static str = "bridge";
    const KEYS: &'static [&'static [KeyOf<Self>]] =
        &[KEYS, TLS_KEYS, PROXY_KEYS, mqtt_forward::KEYS];
    const FOREIGN_KEYS: &'static [(&'static str, &'static str)] = &FOREIGN_KEYS;
    const CHANGE: Change = Change::Site;
    const COUNT_MAX: usize = BRIDGES_MAX;

    fn check(&self) -> Result<(), String> {
        if self.name.is_empty() {
            return Err("mqtt.bridge.name is missing".to_owned());
        }
        let name = &self.name;
        let fault =
            |key: &str, reason: &str| Err(format!("mqtt.bridge.{key} of bridge {name} {reason}"));
        let missing = |key: &str| fault(key, "is missing");
        let of_no_use = |key: &str| fault(key, "is of no use without mqtts:// or wss://");
        if self.address.host.is_empty() {
            missing("address")
        } else if !self.forward.is_enabled() && self.forward != ForwardConfig::default() {
            missing("forward")
        } else if self.filters.is_empty() && !self.forward.is_enabled() {
            missing("filters")
        } else if !self.topic_strip.is_empty()
            && !self
                .filters
                .iter()
                .any(|one| one.filter.starts_with(&self.topic_strip))
        {
            fault("topic.strip", "is not the beginning of any of its filters")
        } else if self.password_file.is_some() && self.username.is_none() {
            missing("username")
        } else if self.tls_files.authorities.is_some() && !self.has_tls {
            of_no_use("ssl.ca.location")
        } else if self.alpn.is_some() && !self.has_tls {
            of_no_use("ssl.alpn")
        } else if self.tls_files.server_name.is_some() && !self.has_tls {
            of_no_use("ssl.server.name")
        } else if self.forward.selection.time_property.is_some()
            && self.protocol == Some(Protocol::V3)
        {
            fault(
                "forward.time.property",
                "needs MQTT 5, but protocol.version is 3.1.1",
            )
        } else if !self.retains_will && self.will_topic.is_none() {
            missing("will.topic")
        } else if let Some(key) = self.tls_files.missing_key() {
            missing(key)
        } else if let Some(key) = self.proxy.missing_key() {
            missing(key)
        } else if self.tls_files.certificate.is_some() && !self.has_tls {
            of_no_use("ssl.certificate.location")
        } else {
            Ok(())
        }
    }

    fn name(&self) -> &str {
        &self.name
    }
}

/// Whether the bridges fit each other and the gateway's own listener.
///
/// Errors: the key and the bridge whose value has to change.
pub(super) fn check_bridges(config: &Config) -> Result<(), ConfigError> {
    for (place, bridge) in config.mqtt_bridges.iter().enumerate() {
        let (name, address) = (&bridge.name, &bridge.address);
        let own = config.mqtt_listen.as_ref();
        if own.is_some_and(|own| own.is_reached_by(address)) {
            return Err(Position::bridge(name).with_key("address").error(format!(
                "{address} is this gateway's own mqtt.listen; name the other broker"
            )));
        }
        let client_id = bridge.client_identifier();
        let mut earlier = config.mqtt_bridges.iter().take(place);
        let same = earlier.find(|other| {
            other.address.is_reached_by(address) && other.client_identifier() == client_id
        });
        if let Some(other) = same {
            return Err(Position::bridge(name).with_key("client.id").error(format!(
                "bridge {} connects to {address} as {client_id} too, so they would keep \
                 disconnecting each other",
                other.name
            )));
        }
    }
    Ok(())
}

/// The client identifier of a bridge that has none configured.
fn default_client_id(site: &str, bridge: &str) -> String {
    let mut id = format!("sluice-{site}-{bridge}");
    while id.len() > CLIENT_ID_BYTES_MAX {
        id.pop();
    }
    id
}

impl BridgeConfig {
    /// The client identifier: what is configured, or the name of the machine and of the bridge.
    pub fn client_identifier(&self) -> String {
        self.client_identifier_as(&self.name)
    }

    /// The client identifier of a renamed bridge, whose state is stored under another name.
    pub fn client_identifier_as(&self, stored_name: &str) -> String {
        let site = || self.cluster_site.clone().unwrap_or_else(machine_name);
        // Many brokers refuse the `~` that marks a name which was used before.
        let made = || default_client_id(&site(), &stored_name.replace('~', "-"));
        self.client_id.clone().unwrap_or_else(made)
    }

    /// Whether it asks the broker for a persistent session. That holds its subscriptions, and its
    /// absence shows that the broker may have lost the site's retained messages.
    pub fn keeps_session(&self) -> bool {
        !self.filters.is_empty()
            || self.forward.is_enabled() && !self.forward.selection.clears_retain
    }

    /// The same connection and login with a clean session.
    #[must_use]
    pub fn without_session(&self) -> Self {
        Self {
            filters: Vec::new(),
            forward: ForwardConfig::default(),
            ..self.clone()
        }
    }

    /// How it names the topics that it receives.
    pub fn renaming(&self) -> Renaming<'_> {
        Renaming {
            filters: &self.filters,
            stripped: &self.topic_strip,
            added: &self.topic_prefix,
        }
    }

    /// Text that changes with [`Self::renaming`]. Without `topic.strip` it is `topic.prefix`.
    pub fn renaming_text(&self) -> String {
        match self.topic_strip.as_str() {
            "" => self.topic_prefix.clone(),
            stripped => format!("{}#{stripped}", self.topic_prefix),
        }
    }

    /// Whether both report their state in the same place.
    pub fn has_same_will(&self, other: &Self) -> bool {
        (&self.address, &self.will_topic) == (&other.address, &other.will_topic)
    }
}

/// Text of at most `most` bytes for a field of a packet.
fn field(text: &str, most: impl Into<usize>) -> Result<String, String> {
    let most = most.into();
    match filled_in(text)?.len() <= most && !text.contains('\0') {
        true => Ok(text.to_owned()),
        false => Err(expected(&format!("text of 1 to {most} bytes"), text)),
    }
}

fn stripped_levels(text: &str) -> Result<String, String> {
    match is_topic_name(text) && text.ends_with('/') {
        true => Ok(text.to_owned()),
        false => Err(expected("whole levels of a topic, such as site-7/", text)),
    }
}

fn topic_prefix(text: &str) -> Result<String, String> {
    let fits = is_topic_name(text) && text.len() <= BRIDGE_PREFIX_BYTES_MAX;
    if fits && filled_in(text).is_ok() && !text.starts_with('$') {
        return Ok(text.to_owned());
    }
    let wanted = format!("the beginning of a topic, at most {BRIDGE_PREFIX_BYTES_MAX} bytes");
    Err(expected(&wanted, text))
}

/// Splits the path off a WebSocket address. Most brokers and both large clouds use `/mqtt`.
fn split_path(text: &str) -> Result<(&str, Option<String>), String> {
    let text = value::clean(text);
    let is_websocket = |scheme: &str| ["ws", "wss"].contains(&&*scheme.to_ascii_lowercase());
    let Some((_, rest)) = text
        .split_once("://")
        .filter(|(scheme, _)| is_websocket(scheme))
    else {
        return Ok((text, None));
    };
    let Some((_, path)) = rest.find('/').map(|index| rest.split_at(index)) else {
        return Ok((text, Some("/mqtt".to_owned())));
    };
    filled_in(text)?;
    if rest.contains('@') && value::url(text.strip_suffix(path).unwrap_or(text), &SCHEMES).is_err()
    {
        return Err("an address cannot contain a user name or password".to_owned());
    }
    if !path.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err("the path must be percent-encoded ASCII without blanks".to_owned());
    }
    Ok((
        text.strip_suffix(path).unwrap_or(text),
        Some(path.to_owned()),
    ))
}

/// `SCHEME://HOST[:PORT]`; without a scheme it has no TLS, as in Mosquitto.
fn address(text: &str) -> Result<(HostPort, bool), String> {
    let url = value::url(text, &SCHEMES)?;
    if url.scheme.is_none() && url.port == Some(TLS_PORT) {
        let reason = "port 8883 is usually TLS: begin the address with mqtts:// or mqtt://";
        return Err(reason.to_owned());
    }
    let (has_tls, port) = match url.scheme.as_deref() {
        Some("mqtts" | "ssl" | "tls") => (true, TLS_PORT),
        Some("wss") => (true, 443),
        Some("ws") => (false, 80),
        Some(_) | None => (false, value::MQTT.port),
    };
    let parsed = url.remote(port)?;
    if has_tls && parsed.host.contains(':') {
        let reason = "TLS needs the name of the broker, or an IPv4 address";
        return Err(reason.to_owned());
    }
    Ok((parsed, has_tls))
}

/// `FILTER [qos=0|1]`, each
fn filters(values: &[String]) -> Result<Vec<BridgeFilter>, String> {
    // A topic may contain a comma, so only what is not one filter is a list.
    let items = values.iter().flat_map(|value| match filter(value.trim()) {
        Err(_) if list(value).count() > 1 => list(value).collect(),
        _ => vec![value.trim()],
    });
    let values: Vec<&str> = items.collect();
    if values.len() > BRIDGE_FILTERS_MAX {
        let most = BRIDGE_FILTERS_MAX;
        return Err(format!("expected 1 to {most} topic filters"));
    }
    values.into_iter().map(filter).collect()
}

fn filter(value: &str) -> Result<BridgeFilter, String> {
    let (text, qos) = match value.rsplit_once(" qos=") {
        Some((text, "0")) => (text.trim_end(), Qos::AtMostOnce),
        Some((text, "1")) => (text.trim_end(), Qos::AtLeastOnce),
        Some((_, level)) => {
            let reason = format!("qos=0 or qos=1 is expected, not `qos={level}`");
            return Err(reason);
        }
        None => (value, Qos::AtLeastOnce),
    };
    if !is_topic_filter(text) {
        return Err(expected("a topic filter", text));
    }
    Ok(BridgeFilter {
        filter: text.to_owned(),
        qos,
    })
}

#[cfg(test)]
mod tests {
    use mqtt_wire::message::Qos;

    use super::{BridgeConfig, check_bridges};
    use crate::Config;
    use crate::tables::Table as _;

    fn with(rows: &[(&str, &str)]) -> Result<BridgeConfig, String> {
        let mut config = BridgeConfig::default();
        for (key, value) in rows {
            let taken = config.apply(key, &[(*value).to_owned()]);
            taken.map_err(|reason| reason.unwrap_or_else(|| "unknown".to_owned()))?;
        }
        Ok(config)
    }

    #[test]
    fn addresses_have_a_scheme_and_the_port_of_their_scheme() {
        for (value, shown, has_tls) in [
            ("mqtt://broker", "broker:1883", false),
            ("mqtt://broker:1884/", "broker:1884", false),
            ("mqtts://broker", "broker:8883", true),
            ("mqtts://10.0.0.7:1", "10.0.0.7:1", true),
            ("broker:1884", "broker:1884", false),
            ("wss://broker/mqtt?a=b", "broker:443", true),
            ("ws://broker", "broker:80", false),
            ("tcp://broker", "broker:1883", false),
            ("SSL://broker", "broker:8883", true),
            ("mqtt://[::1]", "[::1]:1883", false),
            ("mqtt://[::1]:5", "[::1]:5", false),
        ] {
            let config = with(&[("address", value)]).unwrap();
            assert_eq!(config.address.to_string(), shown, "{value}");
            assert_eq!(config.has_tls, has_tls, "{value}");
        }
        for value in [
            "broker:8883",
            "ws://broker/a b",
            "http://broker",
            "mqtt://${HOST}",
            "mqtt://",
            "mqtt://u:p@broker",
            "mqtt://broker:0",
            "mqtt://broker/path",
            "mqtt://a:b:1",
            "mqtts://[::1]:8883",
        ] {
            assert!(with(&[("address", value)]).is_err(), "{value}");
        }
    }

    #[test]
    fn filters_name_their_quality_and_two_is_refused() {
        let config = with(&[("filters", "a b/# qos=0")]).unwrap();
        assert_eq!(config.filters[0].filter, "a b/#");
        assert_eq!(config.filters[0].qos, Qos::AtMostOnce);
        for (text, count) in [("a/#, b/+ qos=0", 2), ("a,b", 1)] {
            assert_eq!(with(&[("filters", text)]).unwrap().filters.len(), count);
        }
        assert_eq!(
            with(&[("filters", "a qos=2")]),
            Err("qos=0 or qos=1 is expected, not `qos=2`".to_owned())
        );
        let mut config = BridgeConfig::default();
        assert!(config.apply("filters", &vec!["a".to_owned(); 65]).is_err());
    }

    #[test]
    fn keys_fit_together() {
        let base = [("name", "p"), ("address", "mqtt://b"), ("filters", "#")];
        let check = |rows: &[(&str, &str)]| {
            let all: Vec<_> = base.iter().chain(rows).copied().collect();
            with(&all).unwrap().check().err().unwrap_or_default()
        };
        assert_eq!(check(&[]), "");
        assert_eq!(
            check(&[("password.file", "f")]),
            "mqtt.bridge.username of bridge p is missing"
        );
        assert_eq!(
            check(&[("ssl.ca.location", "f")]),
            "mqtt.bridge.ssl.ca.location of bridge p is of no use without mqtts:// or wss://"
        );
        assert_eq!(
            check(&[("address", "mqtts://b"), ("ssl.key.location", "f")]),
            "mqtt.bridge.ssl.certificate.location of bridge p is missing"
        );
        assert_eq!(
            check(&[("proxy.username", "u")]),
            "mqtt.bridge.proxy.url of bridge p is missing"
        );
        assert_eq!(
            check(&[("ssl.certificate.location", "f"), ("ssl.key.location", "g")]),
            "mqtt.bridge.ssl.certificate.location of bridge p is of no use without mqtts:// or \
             wss://"
        );
        assert!(
            with(&[("password", "secret")])
                .unwrap_err()
                .contains("password.file")
        );
        assert!(with(&[("keep.alive.seconds", "1")]).is_err());
        let long = "a".repeat(129);
        for prefix in ["", "a/#", "+/", "$SYS/", &long] {
            let refused = with(&[("topic.prefix", prefix)]).unwrap_err();
            assert!(refused.contains("beginning of a topic"), "{refused}");
        }
        let config = with(&[("topic.prefix", "north/")]).unwrap();
        assert_eq!(config.topic_prefix, "north/");
    }

    #[test]
    fn a_bridge_may_only_forward() {
        let check = |rows: &[(&str, &str)]| {
            let all = [&[("name", "p"), ("address", "mqtt://b")], rows].concat();
            with(&all)?.check()
        };
        assert_eq!(
            check(&[("forward", "a/#"), ("forward.prefix", "$aws/")]),
            Ok(())
        );
        for (rows, cause) in [
            (&[][..], "filters of bridge p is missing"),
            (
                &[("forward.prefix", "a/")],
                "forward of bridge p is missing",
            ),
            (&[("forward", "a/#/b")], "a topic filter"),
            (&[("forward", "a qos=2")], "QoS 1"),
            (&[("forward", "$SYS/#")], "not stored"),
            (&[("forward.prefix", "a/+/")], "beginning of a topic"),
            (&[("forward.in.flight.max", "0")], "1"),
            (&[("forward.time.property", "mqtt.time")], "does not begin"),
            (
                &[
                    ("forward", "a"),
                    ("forward.time.property", "t"),
                    ("protocol.version", "3.1.1"),
                ],
                "needs MQTT 5",
            ),
        ] {
            let error = check(rows).unwrap_err();
            assert!(error.contains(cause), "{rows:?}: {error}");
        }
    }

    #[test]
    fn bridges_fit_each_other_and_the_listener() {
        let check = |listen: &str, rows: &[(&str, Option<&str>)]| {
            let bridges = rows
                .iter()
                .enumerate()
                .map(|(number, (address, client_id))| {
                    let mut rows = vec![("address", *address), ("name", ["a", "b"][number])];
                    rows.extend(client_id.map(|id| ("client.id", id)));
                    with(&rows).unwrap()
                });
            let config = Config {
                mqtt_listen: Some(listen.parse().unwrap()),
                mqtt_bridges: bridges.collect(),
                ..Config::default()
            };
            let refused = check_bridges(&config).err();
            refused.map(|error| error.position().to_string())
        };
        for (listen, address, is_own) in [
            ("127.0.0.1:1883", "mqtt://127.0.0.1", true),
            ("127.0.0.1:1883", "mqtt://localhost:1883", true),
            ("0.0.0.0:1883", "mqtt://127.0.0.1", true),
            ("[::]:1883", "mqtt://[::1]", true),
            ("10.0.0.7:1883", "mqtt://10.0.0.7", true),
            ("127.0.0.1:1883", "mqtt://127.0.0.1:1884", false),
            ("127.0.0.1:1883", "mqtt://127.0.0.2", false),
            ("10.0.0.7:1883", "mqtt://localhost", false),
            ("0.0.0.0:1883", "mqtt://10.0.0.8", false),
        ] {
            let line = "mqtt.bridge.address of bridge a".to_owned();
            assert_eq!(
                check(listen, &[(address, None)]),
                is_own.then_some(line),
                "{address}"
            );
        }
        let (one, other) = ("mqtt://plant", "mqtt://other");
        let line = "mqtt.bridge.client.id of bridge b".to_owned();
        for (rows, refused) in [
            ([(one, Some("x")), (one, Some("x"))], Some(line)),
            ([(one, Some("x")), (one, Some("y"))], None),
            ([(one, Some("x")), (other, Some("x"))], None),
            ([(one, None), (one, None)], None),
        ] {
            assert_eq!(check("127.0.0.1:1883", &rows), refused, "{rows:?}");
        }
    }
}
