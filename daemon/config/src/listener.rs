//! The `[[listener]]` tables of the configuration files.
//!
//! What it is        keys and checks of one further listener, its TLS files, and the warnings about
//!                   listeners that other machines can use without a login or in clear text.
//! Invariants        1. `authentication` has no default: an open listener is a choice.

use std::path::{Path, PathBuf};

use super::key_types::{Change, KeyOf, REQUIRED, UNSET, reachable, set, set_some};
use super::limits::LISTENERS_MAX;
use super::mirror::name;
use super::tables::Table;
use super::tls::revocation;
use super::tls::server::{self, ServerTls};
use super::value::{self, listen_address, one_of, path};
use super::{Config, ConfigError, HostPort, Position};

type Key = KeyOf<ListenerConfig>;

/// Every key of a listener.
#[rustfmt::skip]
const KEYS: &[Key] = &[
    Key::new("name", REQUIRED, "NAME",
        "Names the listener in the log and the audit trail",
        |listener, text| set(&mut listener.name, name(text))),
    Key::new("protocol", "kafka", "kafka|mqtt|mqtt-websocket|http|schemas|admin",
        "What the listener serves",
        |listener, text| {
            let words = ListenerProtocol::ALL.map(|one| (one.name(), one));
            set(&mut listener.protocol, one_of(text, &words))
        }),
    Key::new("listen", REQUIRED, "HOST:PORT",
        "Address to bind",
        |listener, text| {
            let form = value::Protocol { schemes: &[], port: 0 };
            if value::url(text, form.schemes)?.port.is_none() {
                return Err(value::expected("HOST:PORT", text));
            }
            set(&mut listener.listen, listen_address(text, form))
        }),
    Key::new("advertise", UNSET, "HOST:PORT",
        "Kafka only: the address that this listener's clients are sent to; if unset, listen, with \
         the machine's name in place of 0.0.0.0",
        |listener, text| {
            let address = reachable(text, 1)?;
            let port = value::url(text, value::KAFKA.schemes)?.port.unwrap_or(0);
            set_some(&mut listener.advertise, Ok(HostPort { port, ..address }))
        }),
    Key::new("authentication", REQUIRED, "sasl|mtls|none|sasl-or-anonymous",
        "How clients log in; except for Kafka, sasl means a user name and a password. MQTT also \
         has sasl-or-anonymous: clients without a user name are User:ANONYMOUS under the ACLs",
        |listener, text| {
            let words = Authentication::ALL.map(|one| (one.name(), one));
            set_some(&mut listener.authentication, one_of(text, &words))
        }),
    Key::new("tls.certificate", UNSET, "FILE",
        "Certificate chain (PEM); it turns TLS on",
        |listener, text| set_some(&mut listener.certificate, path(text))),
    Key::new("tls.key", UNSET, "FILE",
        "Its unencrypted key (PEM); a world-readable file is refused",
        |listener, text| set_some(&mut listener.key, path(text))),
    Key::new("tls.client.ca", UNSET, "FILE",
        "Authorities of client certificates; with it, every client must show one",
        |listener, text| {
            let file = path(text)?;
            listener.default_revocations = Some(revocation::default_file(&file));
            set_some(&mut listener.client_authorities, Ok(file))
        }),
    Key::new("tls.client.crl", UNSET, "FILE",
        "Revocation lists of these authorities; if unset, ca.revoked.pem beside ca.pem, if it \
         exists",
        |listener, text| set_some(&mut listener.revocations, path(text))),
];

/// Names in Kafka, Redpanda and Mosquitto, with our key for the same purpose.
const FOREIGN_KEYS: [(&str, &str); 13] = [
    ("address", "listen"),
    ("port", "listen"),
    ("authentication.method", "authentication"),
    ("certfile", "tls.certificate"),
    ("keyfile", "tls.key"),
    ("cafile", "tls.client.ca"),
    ("crlfile", "tls.client.crl"),
    ("tls.crl", "tls.client.crl"),
    ("ssl.crl.location", "tls.client.crl"),
    ("tls.ca", "tls.client.ca"),
    ("ssl.certificate.location", "tls.certificate"),
    ("ssl.key.location", "tls.key"),
    ("ssl.ca.location", "tls.client.ca"),
];

/// What is spoken on a listener.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ListenerProtocol {
    /// The Kafka API.
    #[default]
    Kafka,
    /// MQTT.
    Mqtt,
    /// MQTT over WebSocket.
    MqttWebSocket,
    /// Admin HTTP.
    Admin,
    /// HTTP ingest.
    Http,
    /// The schema registry.
    Schemas,
}

/// How the clients of a listener prove who they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Authentication {
    /// They do not, and no ACL applies to them.
    None,
    /// With a user name and a password.
    Sasl,
    /// The same, but an MQTT client without a user name gets the ACLs of `User:ANONYMOUS`.
    SaslOrAnonymous,
    /// With a certificate.
    Mtls,
}

/// One listener.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListenerConfig {
    /// `name`
    pub name: String,
    /// `protocol`
    pub protocol: ListenerProtocol,
    /// `listen`
    pub listen: HostPort,
    /// `advertise`; port 0 is that of `listen`.
    pub advertise: Option<HostPort>,
    /// `authentication`; `None` only while the table is read.
    pub authentication: Option<Authentication>,
    /// `tls.certificate`
    pub certificate: Option<PathBuf>,
    /// `tls.key`
    pub key: Option<PathBuf>,
    /// `tls.client.ca`
    pub client_authorities: Option<PathBuf>,
    /// `tls.client.crl`
    pub revocations: Option<PathBuf>,
    /// The default of `tls.client.crl`, which need not exist.
    pub default_revocations: Option<PathBuf>,
}

impl ListenerProtocol {
    const ALL: [Self; 6] = [
        Self::Kafka,
        Self::Mqtt,
        Self::MqttWebSocket,
        Self::Admin,
        Self::Http,
        Self::Schemas,
    ];

    /// The value of the key.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Kafka => "kafka",
            Self::Mqtt => "mqtt",
            Self::MqttWebSocket => "mqtt-websocket",
            Self::Admin => "admin",
            Self::Http => "http",
            Self::Schemas => "schemas",
        }
    }

    /// Whether it is MQTT in either form.
    pub const fn is_mqtt(self) -> bool {
        matches!(self, Self::Mqtt | Self::MqttWebSocket)
    }
}

impl Authentication {
    const ALL: [Self; 4] = [Self::Sasl, Self::Mtls, Self::None, Self::SaslOrAnonymous];

    /// The value of the key.
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Sasl => "sasl",
            Self::SaslOrAnonymous => "sasl-or-anonymous",
            Self::Mtls => "mtls",
        }
    }
}

impl Table for ListenerConfig {
    const TABLE: &'static str = "listener";
    const NOUN: &'static str = "listener";
    const KEYS: &'static [&'static [KeyOf<Self>]] = &[KEYS];
    const FOREIGN_KEYS: &'static [(&'static str, &'static str)] = &FOREIGN_KEYS;
    const CHANGE: Change = Change::Restart;
    const COUNT_MAX: usize = LISTENERS_MAX;

    fn check(&self) -> Result<(), String> {
        if self.name.is_empty() {
            return Err("listener.name is missing".to_owned());
        }
        let is_mtls = self.authentication == Some(Authentication::Mtls);
        let needs_tls = self.key.is_some() || self.client_authorities.is_some() || is_mtls;
        let missing = [
            ("listen", self.listen.host.is_empty()),
            (
                "authentication (sasl, mtls or none)",
                self.authentication.is_none(),
            ),
            ("tls.certificate", needs_tls && !self.has_tls()),
            ("tls.key", self.has_tls() && self.key.is_none()),
            (
                "tls.client.ca",
                (is_mtls || self.revocations.is_some()) && self.client_authorities.is_none(),
            ),
        ];
        let name = &self.name;
        if let Some((key, _)) = missing.iter().find(|(_, is_missing)| *is_missing) {
            return Err(format!("listener.{key} of listener {name} is missing"));
        }
        if self.admits_anonymous() && !self.protocol.is_mqtt() {
            return Err(format!(
                "listener.authentication of listener {name}: sasl-or-anonymous is only for MQTT"
            ));
        }
        if self.advertise.is_some() && self.protocol != ListenerProtocol::Kafka {
            return Err(format!(
                "listener.advertise of listener {name} is only for Kafka"
            ));
        }
        Ok(())
    }

    fn name(&self) -> &str {
        &self.name
    }
}

impl ListenerConfig {
    /// Whether its clients have to prove who they are, and ACLs apply to them.
    pub fn authenticates(&self) -> bool {
        self.authentication != Some(Authentication::None)
    }

    /// Whether a client without a user name is admitted under the ACLs.
    pub fn admits_anonymous(&self) -> bool {
        self.authentication == Some(Authentication::SaslOrAnonymous)
    }

    /// Whether it is encrypted.
    pub fn has_tls(&self) -> bool {
        self.certificate.is_some()
    }

    /// Its `listen` key as messages and `config show` name it.
    pub fn listen_key(&self) -> String {
        format!("listener[{}].listen", self.name)
    }

    /// Its TLS files.
    pub fn files(&self) -> impl Iterator<Item = &Path> {
        let files = [&self.certificate, &self.key, &self.client_authorities];
        let files = files.into_iter().filter_map(Option::as_deref);
        files.chain(self.revocation_file())
    }

    /// The file of `tls.client.crl`, or its default unless that is known not to exist.
    pub(crate) fn revocation_file(&self) -> Option<&Path> {
        let default = self.default_revocations.as_deref();
        let default = default.filter(|file| file.try_exists().unwrap_or(true));
        self.revocations.as_deref().or(default)
    }

    /// Reads its TLS files; `None` without TLS.
    ///
    /// # Errors
    /// One line that names the key and the file.
    pub fn load_tls(&self) -> Result<Option<ServerTls>, ConfigError> {
        let (Some(certificate), Some(key)) = (&self.certificate, &self.key) else {
            return Ok(None);
        };
        let loaded = server::load(self, certificate, key).map(Some);
        loaded.map_err(|error| error.in_table(Self::TABLE, &self.name))
    }
}

/// The addresses of the listeners that have keys of their own, with those keys.
pub(crate) fn keyed_listeners(config: &Config) -> impl Iterator<Item = (&'static str, &HostPort)> {
    let all = [
        ("kafka.listen", config.kafka_listen.as_ref()),
        ("mqtt.listen", config.mqtt_listen.as_ref()),
        (
            "mqtt.websocket.listen",
            config.mqtt_websocket_listen.as_ref(),
        ),
        ("admin.listen", config.admin_listen.as_ref()),
        ("http.listen", config.http_listen.as_ref()),
        ("schemas.listen", config.schemas_listen.as_ref()),
    ];
    all.into_iter()
        .filter_map(|(key, address)| Some((key, address?)))
}

/// Whether the listeners fit each other.
///
/// Errors: the key whose value has to change.
pub(super) fn check_listeners(config: &Config) -> Result<(), ConfigError> {
    let rpc = config
        .cluster
        .iter()
        .map(|cluster| ("rpc.listen", &cluster.listen));
    let keyed = keyed_listeners(config).chain(rpc);
    let mut taken: Vec<(String, &HostPort)> =
        keyed.map(|(key, one)| (key.to_owned(), one)).collect();
    for listener in &config.listeners {
        let (key, listen) = (listener.listen_key(), &listener.listen);
        let collides =
            |other: &HostPort| other.is_reached_by(listen) || listen.is_reached_by(other);
        if let Some((other, _)) = taken
            .iter()
            .find(|(_, one)| listen.port != 0 && collides(one))
        {
            let reason = format!("port {} is already used by {other}", listen.port);
            return Err(Position::key(key).error(reason));
        }
        taken.push((key, listen));
    }
    Ok(())
}

/// One line for each listener that other machines can use without a login or in clear text.
pub fn exposures(config: &Config) -> Vec<String> {
    let rights = match config.has_logins() {
        true => "has all rights but administration",
        false => "has all rights",
    };
    let open = |key: &str, address: &HostPort| {
        format!("{key} {address} has no authentication: whoever reaches it {rights}")
    };
    let takes_changes = config.admin_allows_remote_changes && !config.has_logins();
    let open_admin = |key: &str, address: &HostPort| match takes_changes {
        true => format!(
            "{}, unless you set admin.remote.changes = false",
            open(key, address)
        ),
        false => {
            format!("{key} {address} has no authentication: whoever reaches it sees the settings")
        }
    };
    let clear = |key: &str, address: &HostPort| {
        format!("{key} {address} has no TLS: logins and data cross the network unencrypted")
    };
    let keyed = keyed_listeners(config).filter(|(_, address)| !address.is_loopback());
    let keyed = keyed.map(|(key, address)| {
        match key.starts_with("mqtt") && !config.allows_anonymous_mqtt() {
            true => clear(key, address),
            false if key == "admin.listen" => open_admin(key, address),
            false => open(key, address),
        }
    });
    let tables = config
        .listeners
        .iter()
        .filter(|one| !one.listen.is_loopback());
    let tables = tables.filter_map(|one| match one.authenticates() {
        true => (!one.has_tls()).then(|| clear(&one.listen_key(), &one.listen)),
        false if one.protocol == ListenerProtocol::Admin => {
            Some(open_admin(&one.listen_key(), &one.listen))
        }
        false => Some(open(&one.listen_key(), &one.listen)),
    });
    keyed.chain(tables).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::exposures;
    use crate::load::check_file;
    use crate::test_directory::TestDirectory;
    use crate::{Config, ConfigError};

    fn loaded(keys: &str) -> Result<Config, ConfigError> {
        let directory = TestDirectory::new("listener-config");
        let file = directory.path().join("sluice.toml");
        fs::write(&file, format!("[[listener]]\nname = 'a'\n{keys}")).unwrap();
        check_file(&file)
    }

    #[test]
    fn an_incomplete_listener_is_refused_with_the_key() {
        for (keys, cause) in [
            (
                "listen = ':1'",
                "authentication (sasl, mtls or none) of listener a is missing",
            ),
            ("authentication = 'sasl'", "listen of listener a is missing"),
            ("listen = 'gateway'", "expected HOST:PORT"),
            ("listen = ':1'\nauthentication = 'mtls'", "tls.certificate"),
            (
                "listen = ':1'\nauthentication = 'none'\ntls.certificate = 'c'",
                "tls.key",
            ),
            (
                "listen = ':9092'\nauthentication = 'none'",
                "already used by kafka.listen",
            ),
            ("certfile = 'c'", "tls.certificate"),
        ] {
            let error = loaded(keys).unwrap_err().to_string();
            assert!(error.contains(cause), "{keys}: {error}");
        }
    }

    #[test]
    fn only_what_other_machines_reach_unprotected_is_a_warning() {
        let warnings = |keys: &str| exposures(&loaded(keys).unwrap()).concat();
        let tls = "tls.certificate = 'c'\ntls.key = 'k'";
        assert_eq!(
            warnings("listen = '127.0.0.1:1'\nauthentication = 'none'"),
            ""
        );
        assert_eq!(
            warnings(&format!("listen = ':1'\nauthentication = 'sasl'\n{tls}")),
            ""
        );
        assert!(warnings("listen = ':1'\nauthentication = 'sasl'").contains("no TLS"));
        let open = warnings(&format!("listen = ':1'\nauthentication = 'none'\n{tls}"));
        assert!(open.contains("no authentication"));
    }
}
