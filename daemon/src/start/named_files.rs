//! The files that the configuration names, at a start. One that the node has run with before does
//! not stop it: only what depends on the file fails, and it fails closed.
//!
//! | File | Without it |
//! |---|---|
//! | `mqtt.password.file` | Only the users with an intact line log in |
//! | A cluster secret | The node has no link that needs this secret |
//! | The TLS files of a listener | The listener refuses all clients |
//! | A module | Its transform passes no record |
//!
//! The files of uplinks never stop a start; see [`daemon_config::uplink`].

use std::path::Path;
use std::sync::Arc;
use std::thread;

use daemon_config::cluster::ClusterConfig;
use daemon_config::listener::ListenerConfig;
use daemon_config::transform::{TransformConfig, check_modules};
use daemon_config::{Config, ConfigError, Position, passwords};
use daemon_node::peers::{Endpoint, Resolver};
use daemon_runtime::data_directory::{SettingsEntries, read_settings, write_settings};
use tracing::{info, warn};

use crate::config_check::check_named_files;
use crate::limits::CERTIFICATE_CHECK_INTERVAL;

/// A part of the node, with the files that it needs together.
#[derive(Clone, Copy)]
enum Part<'a> {
    Passwords(&'a Path),
    Secrets(&'a ClusterConfig),
    Listener(&'a ListenerConfig),
    Module(&'a TransformConfig),
}

/// A part that cannot use its files.
#[derive(Clone, Debug)]
pub(super) struct Fault {
    /// The part for `sluice status`; `None` if the watch of its files reports it.
    pub(super) place: Option<String>,
    /// The cause, for the log.
    pub(super) reason: String,
}

impl<'a> Part<'a> {
    fn all(config: &'a Config) -> impl Iterator<Item = Self> {
        let passwords = config.mqtt_password_file.as_deref().map(Self::Passwords);
        let cluster = config.cluster.as_ref();
        let secrets = cluster.filter(|cluster| cluster.secret_file.is_some());
        let listeners = (config.listeners.iter()).filter(|listener| listener.has_tls());
        let modules = (config.transforms.iter()).filter(|table| table.definition.builtin.is_none());
        (passwords.into_iter().chain(secrets.map(Self::Secrets)))
            .chain(listeners.map(Self::Listener))
            .chain(modules.map(Self::Module))
    }

    fn place(self) -> String {
        match self {
            Self::Passwords(_) => "mqtt.password.file".to_owned(),
            Self::Secrets(_) => "cluster.secret.file".to_owned(),
            Self::Listener(listener) => format!("listener[{}].tls", listener.name),
            Self::Module(table) => format!("transform[{}].file", table.definition.name),
        }
    }

    /// The name of its entry in `sluice.settings`. It has the paths, so that a mistyped one is new.
    fn entry_name(self) -> String {
        let files = match self {
            Self::Passwords(file) => vec![Some(file)],
            Self::Secrets(cluster) => vec![
                cluster.secret_file.as_deref(),
                cluster.accepted_secret_file.as_deref(),
            ],
            Self::Listener(listener) => vec![
                listener.certificate.as_deref(),
                listener.key.as_deref(),
                listener.client_authorities.as_deref(),
                listener.revocations.as_deref(),
            ],
            Self::Module(table) => vec![Some(table.file.as_path())],
        };
        let files = files.into_iter().flatten();
        files.fold(self.place(), |name, file| {
            format!("{name} {}", file.display())
        })
    }

    /// Checks its files, and if they fail removes the part from `needed`.
    fn check(self, needed: &mut Config) -> Result<(), ConfigError> {
        match self {
            Self::Passwords(file) => passwords::read(file).map(drop).map_err(|reason| {
                needed.mqtt_password_file = None;
                Position::key("mqtt.password.file").error(reason)
            }),
            Self::Secrets(cluster) => cluster.read_secret().map(drop).inspect_err(|_| {
                needed.cluster = None;
            }),
            Self::Listener(listener) => listener.load_tls().map(drop).inspect_err(|_| {
                needed.listeners.retain(|other| other != listener);
            }),
            Self::Module(table) => {
                let alone = Config {
                    transforms: vec![table.clone()],
                    ..Config::default()
                };
                // Too little memory is a mistake in the settings.
                check_modules(&alone, u64::MAX).inspect_err(|_| {
                    needed.transforms.retain(|other| other != table);
                })
            }
        }
    }
}

/// Checks the named files, and returns the faults that do not stop the start.
///
/// Errors: one line about a file that the node has not run with.
pub(super) fn check(config: &Config, resolver: &Resolver) -> Result<Vec<Fault>, ConfigError> {
    if check_named_files(config).is_ok() {
        return Ok(Vec::new());
    }
    let stored = read_settings(&config.data_dir).unwrap_or_default();
    // Release 0.3.0 has stored only the listeners of a single node, among its addresses.
    let has_served = |listener: &ListenerConfig| {
        let served = resolver.served_at(&listener.listen_key(), &listener.listen);
        config.cluster.is_none() && served.is_some()
    };
    let (mut needed, mut faults) = (config.clone(), Vec::new());
    for part in Part::all(config) {
        let has_run = stored.contains_key(&part.entry_name())
            || matches!(part, Part::Listener(listener) if has_served(listener));
        if has_run && let Err(error) = part.check(&mut needed) {
            let place = (!matches!(part, Part::Listener(_))).then(|| part.place());
            let reason = error.to_string();
            faults.push(Fault { place, reason });
        }
    }
    check_named_files(&needed).map(|()| faults)
}

/// Stores that the node runs with these texts of its configuration files, and with the files that
/// `configs` name. Blocks.
pub(super) fn remember(root: &Path, mut entries: SettingsEntries, configs: &[&Config]) {
    let parts = configs.iter().copied().flat_map(Part::all);
    entries.extend(parts.map(|part| (part.entry_name(), Vec::new())));
    if let Err(error) = write_settings(root, &entries) {
        warn!(%error, "failed to write sluice.settings; a damaged file would stop the next start");
    }
}

/// Gives the endpoint the cluster's secrets once they can be read. That has a thread, because a
/// start may wait for other nodes before it has a runtime.
pub(super) fn wait_for_secrets(config: &Config, endpoint: &Arc<Endpoint>) -> std::io::Result<()> {
    let interval = CERTIFICATE_CHECK_INTERVAL / config.timeout_divisor();
    let (cluster, endpoint) = (config.cluster.clone(), Arc::clone(endpoint));
    let is_replaced = move || {
        let secrets = cluster.as_ref().and_then(|own| own.read_secret().ok());
        secrets.is_some_and(|secrets| endpoint.replace_secrets(&secrets).is_ok())
    };
    let waiting = thread::Builder::new().name("secret".to_owned());
    let spawned = waiting.spawn(move || {
        while !is_replaced() {
            thread::sleep(interval);
        }
        info!("the cluster's secret can be read again");
    });
    spawned.map(drop)
}
