//! What an operator may choose.
//!
//! What it is        one table of keys ([`keys::all`]); command line, environment, files and help
//!                   all come from it.
//! What it is not    limits of the program: those stand in `limits.rs` and the keys are checked
//!                   against them.
//! Reading order     [`keys`], then [`load`] and [`environment`], then [`check`] and [`memory`].

pub mod address;
pub mod bridge_change;
pub mod bundle;
pub mod check;
pub mod client_listeners;
pub mod cluster;
pub mod corrected_time;
pub mod downlink;
pub mod engine_plan;
pub mod environment;
mod error;
pub mod fleet;
pub mod former_keys;
pub mod hint;
mod in_force;
pub mod ineffective;
mod key_types;
pub mod keys;
pub mod last_run;
pub mod limits;
pub mod listener;
pub mod load;
pub mod local_ports;
pub mod local_socket;
pub mod memory;
pub mod mirror;
pub mod mirror_change;
pub mod mirror_text;
pub mod mqtt_bridge;
mod mqtt_events;
pub mod mqtt_forward;
pub mod new_mirror;
pub mod oauth;
pub mod own_data;
pub mod password_stores;
pub mod passwords;
pub mod place;
pub mod plan;
pub mod pool;
pub mod profile;
pub mod proxy;
pub mod redactor;
pub mod registry;
pub mod remote_cause;
pub mod route;
mod secret_mount;
pub mod security;
mod shared;
pub mod site;
mod tables;
pub mod text_file;
pub mod tier;
pub mod tls;
pub mod tls_files;
mod toml_text;
pub mod transform;
pub mod uplink;
mod uplink_keys;
pub mod value;
pub mod warnings;

#[cfg(test)]
#[path = "../../runtime/src/test_directory.rs"]
mod test_directory;
pub mod test_timeouts;

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kafka_lite::topic_config::ConfigMap;

pub use self::error::{ConfigError, Position};

/// A host name or address, and a port.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPort {
    /// Name or address, without brackets.
    pub host: String,
    /// Port; 0 lets the system choose where we listen.
    pub port: u16,
}

/// How log lines look.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// When closed segments are compressed: `storage.pack`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PackMode {
    /// While the logs take at least half of the space that they may.
    #[default]
    Auto,
    /// As soon as they are closed.
    Always,
    /// Never; those that are packed stay readable.
    Off,
}

/// The configuration. [`load::load`] makes a complete and checked one; the `Default` is empty, not
/// usable.
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent switches, each a key of its own"
)]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Config {
    /// The configuration files that were read, in order.
    pub files: Vec<PathBuf>,
    /// The keys that [`ineffective`] checks and that differ from their defaults, with their texts.
    pub written_values: Vec<(&'static str, String)>,
    /// `data.dir`
    pub data_dir: PathBuf,
    /// `node.id`
    pub node_id: u32,
    /// `cluster.seeds` and the keys that depend on it; `None` is a single node.
    pub cluster: Option<cluster::ClusterConfig>,
    /// `cluster.witness`
    pub is_witness: bool,
    /// `cluster.two.voters`
    pub has_two_voters: bool,
    /// `cluster.protocol.version`; `None` is the newest.
    pub protocol_version_max: Option<u16>,
    /// `broker.rack`
    pub rack: Option<String>,
    /// `shards`; `None` chooses.
    pub shards: Option<u16>,
    /// `memory` in bytes; `None` chooses.
    pub memory_bytes: Option<u64>,
    /// `kafka.listen`; `None` is off.
    pub kafka_listen: Option<HostPort>,
    /// `kafka.advertise`; `None` is where we listen.
    pub kafka_advertise: Option<HostPort>,
    /// `mqtt.listen`; `None` is off.
    pub mqtt_listen: Option<HostPort>,
    /// What the logins have made of `kafka.listen` and `mqtt.listen`.
    pub local_ports: local_ports::LocalPorts,
    /// `mqtt.websocket.listen`; `None` is off.
    pub mqtt_websocket_listen: Option<HostPort>,
    /// `mqtt.websocket.origins`
    pub mqtt_websocket_origins: WebSocketOrigins,
    /// `mqtt.password.file`; `None` is off.
    pub mqtt_password_file: Option<PathBuf>,
    /// `mqtt.anonymous`; `None` chooses.
    pub mqtt_anonymous: Option<bool>,
    /// `mqtt.rules`
    pub mqtt_rules: mqtt_mapping::mapping::Mapping,
    /// `mqtt.live.delivery`
    pub mqtt_live_delivery: bool,
    /// `mqtt.events.topic`; `None` is off.
    pub mqtt_events_topic: Option<String>,
    /// `mqtt.publish.rules`
    pub mqtt_publish_rules: mqtt_mapping::mapping::Outgoing,
    /// `mqtt.send.window`
    pub mqtt_send_window: usize,
    /// `mqtt.topics.max`
    pub mqtt_topics_max: usize,
    /// Whether MQTT messages also go to partitions that were added to their topic.
    pub mqtt_uses_added_partitions: bool,
    /// `mqtt.when.refused = disconnect`
    pub mqtt_disconnects_when_refused: bool,
    /// How long a stored will waits for its client in ms; `None` stores no wills.
    pub mqtt_will_grace_ms: Option<u64>,
    /// `mqtt.packet.max.bytes`
    pub mqtt_packet_max_bytes: u32,
    /// `mqtt.connections.max`; `None` chooses by memory.
    pub mqtt_connections_max: Option<u64>,
    /// `mqtt.sessions.per.user.max`; `None` is a share of the limit on all sessions.
    pub mqtt_sessions_per_user_max: Option<u64>,
    /// `http.listen`; `None` is off.
    pub http_listen: Option<HostPort>,
    /// `http.connections.max`; `None` chooses by memory.
    pub http_connections_max: Option<u64>,
    /// `schemas.listen`; `None` is off.
    pub schemas_listen: Option<HostPort>,
    /// `admin.listen`; `None` is off.
    pub admin_listen: Option<HostPort>,
    /// `admin.remote.changes`
    pub admin_allows_remote_changes: bool,
    /// `socket.request.max.bytes`
    pub socket_request_max_bytes: u32,
    /// It is `auto`, so a Produce request with several batches may be larger.
    pub is_socket_request_max_auto: bool,
    /// `max.connections`; `None` chooses by memory.
    pub max_connections: Option<u64>,
    /// `max.connections.per.ip`; 0 is no limit.
    pub max_connections_per_ip: u32,
    /// `max.connections.per.user`; `None` is a share of the limit on all connections.
    pub max_connections_per_user: Option<u64>,
    /// `max.partitions.per.user`; `None` leaves only the share of all partitions.
    pub max_partitions_per_user: Option<u64>,
    /// `connections.max.idle.ms`; 0 is never.
    pub connections_max_idle_ms: u64,
    /// `storage.direct.io`
    pub storage_direct_io: bool,
    /// `storage.flash`; `None` follows the device.
    pub storage_flash: Option<bool>,
    /// `storage.commit.interval.ms`; `None` chooses.
    pub storage_commit_interval: Option<Duration>,
    /// `storage.bytes.max`: bytes of all segments; `None` is bounded by the device alone.
    pub storage_bytes_max: Option<u64>,
    /// That key is `auto`: the start sets it by the size of the disk.
    pub is_storage_bytes_max_auto: bool,
    /// `storage.reserve.bytes`: bytes of the device left free; `None` chooses.
    pub storage_reserve_bytes: Option<u64>,
    /// `storage.pack`.
    pub storage_pack: PackMode,
    /// `storage.on.corruption`.
    pub storage_on_corruption: storage_journal::options::OnCorruption,
    /// `storage.scrub.interval.ms`; `None` is off.
    pub storage_scrub_interval: Option<Duration>,
    /// `log.segment.bytes` was not chosen: the size of the disk decides.
    pub segment_bytes_automatic: bool,
    /// `offsets.commit.early`
    pub offsets_commit_early: bool,
    /// `storage.discard`: acknowledge and keep nothing.
    pub storage_discard: bool,
    /// See [`test_timeouts`].
    pub test_timeout_divisor: Option<std::num::NonZeroU32>,
    /// Kafka's broker configs, under Kafka's names.
    pub broker_configs: ConfigMap,
    /// `super.users`, without `User:`.
    pub super_users: Vec<String>,
    /// The `[[listener]]` tables.
    pub listeners: Vec<listener::ListenerConfig>,
    /// The `[[mirror]]` tables.
    pub mirrors: Vec<mirror::MirrorConfig>,
    /// `mirror.to`; its table is among `mirrors`.
    pub mirror_to: Option<new_mirror::Centre>,
    /// `site.name`, the `site` of each mirror that has none.
    pub site_name: Option<String>,
    /// The recorded values that are in force among `mirrors`.
    pub unwritten_keys: Vec<site::mirror_keys::UnwrittenKey>,
    /// The `[[mqtt.bridge]]` tables.
    pub mqtt_bridges: Vec<mqtt_bridge::BridgeConfig>,
    /// The `[[transform]]` tables.
    pub transforms: Vec<transform::TransformConfig>,
    /// The mirrors, bridges, MQTT rules and transforms as they were written.
    pub site_text: site::SiteText,
    /// `fleet.*`
    pub fleet: fleet::FleetConfig,
    /// `site.files.dir`
    pub site_files_dir: PathBuf,
    /// The data directory is a read-only restore, so no mirror or bridge may run.
    pub is_rehearsal: bool,
    /// The `[tier]` table.
    pub tier: tier::TierConfig,
    /// `threads.pin`
    pub threads_pin: bool,
    /// `memory.lock`
    pub memory_lock: bool,
    /// `log.level`, in the form of a tracing filter.
    pub log_level: String,
    /// `log.format`
    pub log_format: LogFormat,
}

/// The web pages that may connect to a WebSocket listener.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum WebSocketOrigins {
    /// Those of the gateway's own host, and any page where a login is needed.
    #[default]
    Local,
    /// Those of these origins, on every listener.
    Listed(Arc<[String]>),
    /// All.
    Any,
}

impl HostPort {
    /// Whether only this machine can reach it.
    pub fn is_loopback(&self) -> bool {
        let address: Result<IpAddr, _> = self.host.parse();
        let is_localhost = self.host.eq_ignore_ascii_case("localhost");
        address.map_or(is_localhost, |address| address.is_loopback())
    }

    /// Whether whoever dials `dialled` reaches what listens here, as far as that is certain: names
    /// are not looked up.
    pub fn is_reached_by(&self, dialled: &Self) -> bool {
        let (here, there) = (self.host.as_str(), dialled.host.as_str());
        let is_here = |host| matches!(host, "localhost" | "127.0.0.1" | "::1");
        let takes_all = here == "::" || here == "0.0.0.0" && !there.contains(':');
        self.port == dialled.port
            && (here.eq_ignore_ascii_case(there)
                || [here, there].contains(&"localhost") && is_here(here) && is_here(there)
                || takes_all && dialled.is_loopback())
    }
}

impl Config {
    /// Whether MQTT clients are listened for.
    pub fn serves_mqtt(&self) -> bool {
        let has_table = self.listeners.iter().any(|one| one.protocol.is_mqtt());
        has_table || self.mqtt_listen.is_some() || self.mqtt_websocket_listen.is_some()
    }

    /// Whether there is a listener for HTTP ingest.
    pub fn serves_http(&self) -> bool {
        self.http_listen.is_some() || self.has_listener(listener::ListenerProtocol::Http)
    }

    /// Whether there is a listener for the schema registry.
    pub fn serves_schemas(&self) -> bool {
        self.schemas_listen.is_some() || self.has_listener(listener::ListenerProtocol::Schemas)
    }

    /// Every address that the broker listens on, with its key.
    pub fn listen_addresses(&self) -> impl Iterator<Item = (String, &HostPort)> {
        let listeners = [
            ("kafka.listen", self.kafka_listen.as_ref()),
            ("mqtt.listen", self.mqtt_listen.as_ref()),
            ("mqtt.websocket.listen", self.mqtt_websocket_listen.as_ref()),
            ("admin.listen", self.admin_listen.as_ref()),
            ("http.listen", self.http_listen.as_ref()),
            ("schemas.listen", self.schemas_listen.as_ref()),
            ("rpc.listen", self.cluster.as_ref().map(|one| &one.listen)),
        ];
        let keyed = listeners
            .into_iter()
            .filter_map(|(key, address)| Some((key.to_owned(), address?)));
        keyed.chain(
            self.listeners
                .iter()
                .map(|one| (one.listen_key(), &one.listen)),
        )
    }

    pub(crate) fn has_listener(&self, protocol: listener::ListenerProtocol) -> bool {
        self.listeners.iter().any(|one| one.protocol == protocol)
    }

    /// Whether any client of this node logs in. Then administration needs proof.
    pub fn has_logins(&self) -> bool {
        let has_keyed_mqtt = self.mqtt_listen.is_some() || self.mqtt_websocket_listen.is_some();
        self.has_authentication() || has_keyed_mqtt && self.mqtt_password_file.is_some()
    }

    /// Whether a `[[listener]]` authenticates. Then there are ACLs and an audit trail.
    pub fn has_authentication(&self) -> bool {
        self.listeners
            .iter()
            .any(listener::ListenerConfig::authenticates)
    }

    /// Whether other machines reach an admin listener that has no login.
    pub fn has_open_admin_listener(&self) -> bool {
        let tables = self.listeners.iter().filter(|table| {
            table.protocol == listener::ListenerProtocol::Admin && !table.authenticates()
        });
        let mut addresses = tables.map(|table| &table.listen).chain(&self.admin_listen);
        addresses.any(|address| !address.is_loopback())
    }

    /// Whether the node writes an audit trail of its own accord.
    pub fn has_audit_trail(&self) -> bool {
        self.has_authentication() || self.fleet.is_enabled()
    }

    /// Whether MQTT clients without a user name are let in.
    pub fn allows_anonymous_mqtt(&self) -> bool {
        self.mqtt_anonymous
            .unwrap_or_else(|| self.mqtt_password_file.is_none())
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            return write!(formatter, "[{}]:{}", self.host, self.port);
        }
        write!(formatter, "{}:{}", self.host, self.port)
    }
}

/// The name of this machine: what stands for a name that the operator did not choose.
pub fn machine_name() -> String {
    let machine = rustix::system::uname();
    machine.nodename().to_string_lossy().into_owned()
}
