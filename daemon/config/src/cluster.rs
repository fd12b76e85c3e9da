//! The configuration of a node that is part of a cluster.
//!
//! Invariants        1. without seeds there is no cluster, and the other cluster keys are refused.
//!                   2. either every RPC address is loopback, or none that is advertised is and a
//!                      secret is required.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use crate::check::Fault;
use crate::limits::{CLUSTER_SECRET_CHARS_MIN, SEEDS_MAX};
use crate::listener::{ListenerConfig, ListenerProtocol};
use crate::security::read_password;
use crate::value::{RPC, broker_addresses};
use crate::{Config, ConfigError, HostPort, Position};

/// The keys that mean nothing without `cluster.seeds`.
const DEPENDENT_KEYS: [&str; 4] = [
    "rpc.listen",
    "rpc.advertise",
    "cluster.secret.file",
    "cluster.secret.accepted.file",
];

/// Default memory of a witness in bytes.
const WITNESS_MEMORY_BYTES: u64 = 64_000_000;

/// How a node finds and trusts the other nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterConfig {
    /// `cluster.seeds`, in the operator's order; never empty.
    pub seeds: Vec<HostPort>,
    /// `rpc.listen`
    pub listen: HostPort,
    /// `rpc.advertise`; `None` follows from `listen`.
    pub advertise: Option<HostPort>,
    /// `cluster.secret.file`
    pub secret_file: Option<PathBuf>,
    /// `cluster.secret.accepted.file`
    pub accepted_secret_file: Option<PathBuf>,
    /// `node.id`, if the operator has set it.
    pub node_id: Option<u32>,
}

/// The secrets of a node. It has no `Debug`, so that they cannot reach a log.
pub struct ClusterSecrets {
    /// The one that it proves; empty without a file.
    pub own: String,
    /// Those that it also accepts from other nodes, while the secret is being changed.
    pub accepted: Vec<String>,
}

impl ClusterConfig {
    /// Parses the value of `cluster.seeds`; the other fields get their defaults.
    pub(crate) fn from_seeds(text: &str) -> Result<Self, String> {
        let mut seeds: Vec<HostPort> = Vec::new();
        for url in broker_addresses(text, RPC.schemes)? {
            let seed = url.remote(RPC.port)?;
            if is_unspecified(&seed) {
                return Err(format!(
                    "nodes cannot connect to `{seed}`; give a name or an address of a node"
                ));
            }
            if seeds.contains(&seed) {
                return Err(format!("{seed} is listed twice"));
            }
            seeds.push(seed);
        }
        let first = seeds.first().filter(|_| seeds.len() <= SEEDS_MAX);
        let first = first.ok_or_else(|| format!("at most {SEEDS_MAX} seeds are allowed"))?;
        let host = match first.is_loopback() {
            true => first.host.clone(),
            false if first.host.contains(':') => "::".to_owned(),
            false => "0.0.0.0".to_owned(),
        };
        let port = first.port;
        Ok(Self {
            seeds,
            listen: HostPort { host, port },
            ..Self::default()
        })
    }

    /// Whether all nodes are on this machine.
    pub fn is_local(&self) -> bool {
        self.seeds.iter().all(HostPort::is_loopback)
    }

    /// Reads the secrets.
    ///
    /// # Errors
    /// One line for the operator, with the key and the file.
    pub fn read_secret(&self) -> Result<ClusterSecrets, ConfigError> {
        let read = |key, file: Option<&Path>| file.map(|file| read_secret_file(key, file));
        let own = read("cluster.secret.file", self.secret_file.as_deref());
        let accepted = read(
            "cluster.secret.accepted.file",
            self.accepted_secret_file.as_deref(),
        );
        Ok(ClusterSecrets {
            own: own.transpose()?.unwrap_or_default(),
            accepted: with_renewed(accepted.transpose()?),
        })
    }

    /// The secrets that can be read. A random one takes the place of the node's own, so that it
    /// has no link to anybody.
    pub fn read_usable_secrets(&self) -> ClusterSecrets {
        let read = |file: &Path| read_secret_file("", file).ok();
        let random = || format!("{}{}", uuid::Uuid::new_v4(), uuid::Uuid::new_v4());
        let own = self.secret_file.as_deref();
        ClusterSecrets {
            own: own.map_or_else(String::new, |file| read(file).unwrap_or_else(random)),
            accepted: with_renewed(self.accepted_secret_file.as_deref().and_then(read)),
        }
    }

    fn check_addresses(&self) -> Result<(), Fault> {
        let fault = |key, reason| Err(Fault { key, reason });
        let advertised = self.advertise.as_ref().unwrap_or(&self.listen);
        if !self.is_local() {
            let remedy = "other machines cannot reach it; give an address of this machine";
            if let Some(seed) = self.seeds.iter().find(|seed| seed.is_loopback()) {
                let reason = format!("{seed} is a loopback address, and other seeds are not");
                return fault("cluster.seeds", reason);
            }
            if advertised.is_loopback() {
                let key = match self.advertise {
                    Some(_) => "rpc.advertise",
                    None => "rpc.listen",
                };
                return fault(key, format!("{advertised} is a loopback address: {remedy}"));
            }
        }
        let is_private = self.is_local() && self.listen.is_loopback() && advertised.is_loopback();
        if self.secret_file.is_none() && !is_private {
            let reason = "a secret is required unless every RPC address is loopback; create one \
                          with `(umask 077; head -c 32 /dev/urandom | base64 > cluster.secret)`, \
                          copy it to every node and pass --cluster-secret-file";
            return fault("cluster.secret.file", reason.to_owned());
        }
        Ok(())
    }
}

/// The accepted secret of the configuration, and those of a renewal that is under way.
fn with_renewed(configured: Option<String>) -> Vec<String> {
    let mut accepted = Vec::from_iter(configured);
    if let Some(rotation) = crate::bundle::overlay::rotation() {
        accepted.extend(rotation.accepted);
    }
    accepted
}

fn read_secret_file(key: &str, file: &Path) -> Result<String, ConfigError> {
    let refused = |reason: String| {
        let shown = crate::security::secret_path(file);
        Position::key(key).error(format!("{shown}: {reason}"))
    };
    let secret = read_password(file).map_err(refused)?;
    let secret = secret.trim();
    if secret.chars().count() < CLUSTER_SECRET_CHARS_MIN {
        return Err(refused(format!(
            "the secret needs at least {CLUSTER_SECRET_CHARS_MIN} characters; create one with \
             `head -c 32 /dev/urandom | base64`"
        )));
    }
    Ok(secret.to_owned())
}

/// Whether the address stands for all interfaces.
pub fn is_unspecified(address: &HostPort) -> bool {
    let host: Result<IpAddr, _> = address.host.parse();
    address.host == "0" || host.is_ok_and(|host| host.is_unspecified())
}

/// Checks the cluster keys and applies what a cluster changes in the other keys. `is_set` tells
/// whether the operator has set a key.
pub(crate) fn settle(config: &mut Config, is_set: impl Fn(&str) -> bool) -> Result<(), Fault> {
    if config.is_witness && config.cluster.is_none() {
        return Err(Fault {
            key: "cluster.witness",
            reason: "a witness needs a cluster; list the nodes with --seeds".to_owned(),
        });
    }
    let Some(cluster) = &mut config.cluster else {
        // `cluster.seeds = off` turns all of them off.
        let stray = DEPENDENT_KEYS.into_iter().find(|key| is_set(key));
        return match stray.filter(|_| !is_set("cluster.seeds")) {
            None => Ok(()),
            Some(key) => Err(Fault {
                key,
                reason: "only a cluster uses it; list the nodes with --seeds".to_owned(),
            }),
        };
    };
    cluster.node_id = is_set("node.id").then_some(config.node_id);
    cluster.check_addresses()?;
    // With a Kafka listener of their own for clients, kafka.listen is the operator's way in.
    let is_kafka = |one: &ListenerConfig| one.protocol == ListenerProtocol::Kafka;
    if cluster.is_local() || config.is_witness || config.listeners.iter().any(is_kafka) {
        return Ok(());
    }
    let Some(kafka_listen) = &mut config.kafka_listen else {
        return Ok(());
    };
    // Every node sends clients to the other nodes, so all must be reachable from other machines.
    if !is_set("kafka.listen") {
        kafka_listen.host = cluster.listen.host.clone();
    }
    let (key, advertised) = match &config.kafka_advertise {
        Some(advertised) => ("kafka.advertise", advertised),
        None => ("kafka.listen", &*kafka_listen),
    };
    if advertised.is_loopback() {
        return Err(Fault {
            key,
            reason: format!(
                "{advertised} is a loopback address: clients of the other nodes cannot reach it; \
                 give an address of this machine"
            ),
        });
    }
    Ok(())
}

/// Takes from a witness's configuration all that serves clients, so that it can share a file with
/// the data nodes.
pub(crate) fn reduce_to_witness(config: &mut Config) {
    config.memory_bytes.get_or_insert(WITNESS_MEMORY_BYTES);
    // A full witness frees space shard by shard.
    config.shards = Some(1);
    config.kafka_listen = Some(HostPort {
        host: "127.0.0.1".to_owned(),
        port: 0,
    });
    (config.mqtt_listen, config.mqtt_websocket_listen) = (None, None);
    (config.http_listen, config.schemas_listen) = (None, None);
    let is_admin = |one: &ListenerConfig| one.protocol == ListenerProtocol::Admin;
    config.listeners.retain(is_admin);
    config.mirrors.clear();
    // It may lead the controller, and then claims the site.
    config.tier.link = None;
    config.mqtt_bridges.clear();
    config.transforms.clear();
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use crate::load::{Flags, load};
    use crate::test_directory::TestDirectory;
    use crate::{Config, ConfigError};

    const REMOTE: &str = "cluster.seeds = [\"10.0.0.1\", \"10.0.0.2:7\"]\n\
                          cluster.secret.file = \"secret\"\n";

    fn loaded(text: &str) -> Result<Config, ConfigError> {
        let directory = TestDirectory::new("cluster-config");
        let file = directory.path().join("sluice.toml");
        fs::write(&file, text).unwrap();
        let flags = Flags {
            file: Some(file),
            values: Vec::new(),
        };
        load(&flags, std::iter::empty())
    }

    #[test]
    fn seeds_alone_choose_the_listeners() {
        assert_eq!(loaded("").unwrap().cluster, None);
        let config = loaded(REMOTE).unwrap();
        assert_eq!(
            config.kafka_listen.as_ref().unwrap().to_string(),
            "0.0.0.0:9092"
        );
        assert!(config.serves_mqtt());
        let cluster = config.cluster.unwrap();
        assert_eq!(cluster.listen.to_string(), "0.0.0.0:33145");
        assert_eq!((cluster.seeds.len(), cluster.node_id), (2, None));

        let config = loaded(&format!("{REMOTE}rpc.listen = \"10.0.0.2:7\"\nnode.id = 1")).unwrap();
        assert_eq!(
            config.kafka_listen.as_ref().unwrap().to_string(),
            "10.0.0.2:9092"
        );
        assert_eq!(config.cluster.unwrap().node_id, Some(1));

        let config = loaded("cluster.seeds = \"127.0.0.1:1,localhost:2\"").unwrap();
        assert_eq!(
            config.kafka_listen.as_ref().unwrap().to_string(),
            "127.0.0.1:9092"
        );
        assert_eq!(config.cluster.unwrap().listen.to_string(), "127.0.0.1:1");
    }

    #[test]
    fn what_cannot_form_a_cluster_is_refused_with_its_key() {
        let with = |line: &str| format!("{REMOTE}{line}");
        for (text, key, cause) in [
            (
                "cluster.witness = true".to_owned(),
                "cluster.witness",
                "--seeds",
            ),
            ("rpc.listen = \"a:1\"".to_owned(), "rpc.listen", "--seeds"),
            (
                "cluster.seeds = \"a\"".to_owned(),
                "cluster.secret.file",
                "required",
            ),
            (
                "cluster.seeds = \"a,a\"".to_owned(),
                "cluster.seeds",
                "twice",
            ),
            (
                "cluster.seeds = \"0.0.0.0\"".to_owned(),
                "cluster.seeds",
                "cannot connect",
            ),
            (
                "cluster.seeds = \"a,localhost\"".to_owned(),
                "cluster.seeds",
                "loopback",
            ),
            (
                "cluster.seeds = \"localhost\"\nrpc.listen = \"0.0.0.0\"".to_owned(),
                "cluster.secret.file",
                "required",
            ),
            (with("rpc.listen = \"127.0.0.1\""), "rpc.listen", "loopback"),
            (
                with("rpc.listen = \"0.0.0.0:9092\""),
                "rpc.listen",
                "already used",
            ),
            (
                with("rpc.advertise = \"[::1]\""),
                "rpc.advertise",
                "loopback",
            ),
            (
                with("kafka.listen = \"127.0.0.1\""),
                "kafka.listen",
                "loopback",
            ),
        ] {
            let error = loaded(&text).unwrap_err().to_string();
            assert!(error.starts_with(key) && error.contains(cause), "{error}");
        }
    }

    #[test]
    fn a_secret_is_long_enough_and_its_line_end_does_not_count() {
        let directory = TestDirectory::new("cluster-secret");
        let file = directory.path().join("secret");
        let mut cluster = loaded(REMOTE).unwrap().cluster.unwrap();
        cluster.secret_file = Some(file.clone());
        let read = |text: &str| {
            fs::write(&file, text).unwrap();
            fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
            cluster.read_secret().map(|secrets| secrets.own)
        };
        assert_eq!(read("0123456789abcdef \r\n").unwrap(), "0123456789abcdef");
        assert!(
            read("short\n")
                .unwrap_err()
                .to_string()
                .contains("16 characters")
        );
    }
}
