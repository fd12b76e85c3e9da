//! Everything that can be refused before anything is started.
//!
//! What it is        configuration, sizes, sockets, the data directory and its disk, in this order.
//! Invariants        1. nothing is made on disk before configuration and sockets are fine.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Instant;

use daemon_admin::process_info;
use daemon_config::check::check_memory;
use daemon_config::limits::SMALL_MEMORY_BYTES;
use daemon_config::listener::{ListenerProtocol, exposures};
use daemon_config::load::Flags;
use daemon_config::warnings::{ignored_files, warnings};
use daemon_config::{Config, HostPort, environment, keys, last_run, memory};
use daemon_console::terminal::show;
use daemon_node::peers::{Endpoint, Resolver};
use daemon_runtime::data_directory::{
    DataDirectory, SettingsEntries, create_files_as_owner, is_marked_ports_closed, is_of_the_disk,
    mark_ports_closed,
};
use daemon_runtime::io::device::Device;
use daemon_runtime::io::flash::{Flash, FlashKind};
use daemon_runtime::io::mount::{Mount, nearest_existing};
use daemon_runtime::io::probe::{self, Abilities};
use daemon_runtime::numa::Place;
use daemon_runtime::sys::process::{self, StopSignals};
use rustix::fs::statvfs;
use tracing::{info, warn};

use super::disk_speed;
use super::listeners::{self, Bound};
use super::membership::open_directory;
use super::named_files;
use super::not_started::{NotStarted, failure, refused, usage};
use super::read_only::ReadOnly;
use super::served;
use crate::acceptor;
use crate::limits::{DISK_BYTES_MIN, PORT_PAUSE, PORT_WAIT};
use crate::log;

/// Sizes that follow from configuration and machine.
pub(super) struct Sizes {
    pub(super) memory_bytes: u64,
    pub(super) shards: u16,
    pub(super) open_files: u64,
}

/// What is there before any thread starts.
pub(super) struct Prepared {
    pub(super) config: Config,
    /// The configuration as loaded, without the values that are derived from the disk.
    pub(super) loaded: Config,
    /// The texts of its files.
    pub(super) texts: SettingsEntries,
    /// The named files that cannot be used.
    pub(super) faults: Vec<named_files::Fault>,
    pub(super) sizes: Sizes,
    /// By shard.
    pub(super) places: Vec<Place>,
    /// The address of `kafka.listen`, or if that is off, of the first Kafka `[[listener]]`. Without
    /// one either, it has port 0.
    pub(super) kafka_address: SocketAddr,
    pub(super) listeners: Listeners,
    pub(super) endpoint: Option<Arc<Endpoint>>,
    pub(super) data: DataDirectory,
    pub(super) disk_bytes: u64,
    pub(super) flash: Option<Flash>,
    pub(super) abilities: Abilities,
}

/// What is listened on.
pub(super) struct Listeners {
    pub(super) kafka: Option<TcpListener>,
    pub(super) mqtt: Option<TcpListener>,
    pub(super) mqtt_websocket: Option<TcpListener>,
    pub(super) http: Option<TcpListener>,
    pub(super) schemas: Option<TcpListener>,
    pub(super) admin: Option<TcpListener>,
    /// The `[[listener]]` tables.
    pub(super) tables: Vec<Bound>,
}

/// Everything that can be refused before anything is started.
pub(super) fn prepare(flags: &Flags, signals: &StopSignals) -> Result<Prepared, NotStarted> {
    let (mut config, texts) = load_config(flags)?;
    act_for_owner(&config);
    let loaded = config.clone();
    crate::restore::apply_read_only(&mut config);
    let mut sizes = choose_sizes(&config);
    if sizes.memory_bytes > SMALL_MEMORY_BYTES {
        super::tune_allocator_for(sizes.shards);
    }
    check_memory(&config, sizes.memory_bytes, sizes.shards)
        .map_err(|fault| usage(format!("{}: {}", fault.key, fault.reason)))?;
    let resolver = &Resolver::load(&config.data_dir);
    let faults = check_files(&config, resolver)?;
    config.hash_modules();
    for line in warnings(&config) {
        warn!("{line}");
    }
    wait_while_read_only(&config, resolver, signals)?;
    let listeners = Listeners::bind(&config, resolver, signals)?;
    let kafka_address = listeners.kafka_address(&mut config)?;
    for line in exposures(&config) {
        warn!("{line}");
    }
    let endpoint = open_endpoint(&mut config, kafka_address, resolver, signals)?;
    let disk_bytes = disk_bytes(&config.data_dir)?;
    let is_memory_locked = config.memory_lock && super::layout::lock_memory(&sizes)?;
    let data = open_directory(
        &mut config,
        endpoint.as_ref(),
        &sizes,
        kafka_address,
        listeners.admin.as_ref(),
        signals,
    )?;
    let abilities = probe_disk(&config, &data)?;
    let device = Device::of(data.root()).map_err(failure("data directory"))?;
    choose_by_device(&mut config, device);
    let flash = find_flash(&config, data.root(), disk_bytes);
    disk_speed::revise_shards(&config, data.root(), device, &mut sizes);
    disk_speed::keep_shards_if_full(&config, data.root(), &mut sizes);
    let places = super::layout::prepare(&config, &sizes, is_memory_locked);
    warn_if_volatile(&config);
    tell_last_stop(&data);
    data.begin_use().map_err(failure("data directory"))?;
    daemon_runtime::io::copy_on_write::disable(data.root());
    record_local_ports(&config, &data);
    data.separate_copies();
    resolver.store_in(data.root());
    Ok(Prepared {
        config,
        loaded,
        texts,
        faults,
        sizes,
        places,
        kafka_address,
        listeners,
        endpoint,
        data,
        disk_bytes,
        flash,
        abilities,
    })
}

/// Must precede every thread that writes files. A failure does not stop the start, because a root
/// without capabilities may be the service itself.
fn act_for_owner(config: &Config) {
    if let Err(error) = create_files_as_owner(&config.data_dir) {
        warn!("{error}");
    }
}

/// The first start on the data of an older release decides whether the ports without a login stay.
/// A member that has just rebuilt its directory carries that over.
fn record_local_ports(config: &Config, data: &DataDirectory) {
    let recorded = data.identity().keeps_local_ports;
    let had_open_ports = || config.has_authentication() && !is_marked_ports_closed(data.root());
    let are_kept = recorded.unwrap_or_else(had_open_ports) || !config.local_ports.kept.is_empty();
    if recorded != Some(are_kept)
        && let Err(error) = data.record_local_ports(are_kept)
    {
        warn!(%error, "failed to record the local ports in sluice.meta; the next start retries");
    }
    if !config.local_ports.closed.is_empty()
        && let Err(error) = mark_ports_closed(data.root())
    {
        warn!(%error, "failed to create sluice.ports-closed; the next start retries");
    }
}

fn probe_disk(config: &Config, data: &DataDirectory) -> Result<Abilities, NotStarted> {
    probe::probe(data.root(), config.storage_direct_io).map_err(|error| {
        let line = format!("data directory {}: {error}", data.path().display());
        refused(is_of_the_disk(&error), line)
    })
}

/// Logs the named files that cannot be used, and returns them.
fn check_files(
    config: &Config,
    resolver: &Resolver,
) -> Result<Vec<named_files::Fault>, NotStarted> {
    let faults = named_files::check(config, resolver).map_err(usage)?;
    for fault in &faults {
        let reason = fault.reason.as_str();
        warn!(reason, "starting without what depends on a damaged file");
    }
    Ok(faults)
}

/// Binds the RPC port of a clustered node.
fn open_endpoint(
    config: &mut Config,
    kafka: SocketAddr,
    resolver: &Arc<Resolver>,
    signals: &StopSignals,
) -> Result<Option<Arc<Endpoint>>, NotStarted> {
    let Some(cluster) = &config.cluster else {
        return Ok(None);
    };
    let listener = bind(config, "rpc.listen", &cluster.listen, resolver, signals)?;
    // Relayed clients arrive here too.
    acceptor::prepare(&listener);
    let secret = cluster.read_secret();
    let lacks_secret = secret.is_err();
    let secret = secret.unwrap_or_else(|_| cluster.read_usable_secrets());
    if cluster.accepted_secret_file.is_some() {
        warn!("two secrets are accepted; remove cluster.secret.accepted.file after the change");
    }
    let endpoint = Endpoint::new(cluster, &secret, listener, Arc::clone(resolver))
        .map_err(failure("rpc.listen"))?;
    if config.kafka_advertise.is_none() && kafka.ip().is_unspecified() && !cluster.is_local() {
        // Gateways often share one host name; this address is known to work between them.
        config.kafka_advertise = Some(HostPort {
            host: endpoint.advertised().host.clone(),
            port: kafka.port(),
        });
    }
    let endpoint = Arc::new(endpoint);
    if lacks_secret {
        named_files::wait_for_secrets(config, &endpoint).map_err(failure("cluster.secret.file"))?;
    }
    Ok(Some(endpoint))
}

/// Stays degraded for as long as the data directory is on a read-only file system.
fn wait_while_read_only(
    config: &Config,
    resolver: &Arc<Resolver>,
    signals: &StopSignals,
) -> Result<(), NotStarted> {
    let Some(read_only) = ReadOnly::detect(config)? else {
        return Ok(());
    };
    // All ports are tried, so that a wrong one still ends the start. Clients are then refused.
    let admin = Listeners::bind(config, resolver, signals)?.admin;
    read_only.wait(admin, signals)
}

/// Also on standard output, which a log level cannot silence.
fn warn_if_volatile(config: &Config) {
    let Some(storage) = Mount::of(&config.data_dir).and_then(|one| one.volatile_storage()) else {
        return;
    };
    let line = format!(
        "data directory {} is on {storage}: a power cut or a reboot loses ALL records",
        config.data_dir.display()
    );
    warn!("{line}");
    show(format_args!("WARNING: {line}.\n"));
}

/// Reads the configuration; from here on there is a log.
fn load_config(flags: &Flags) -> Result<(Config, SettingsEntries), NotStarted> {
    let variables = environment::as_text(std::env::vars_os()).map_err(usage)?;
    let names: Vec<String> = variables.iter().map(|(name, _)| name.clone()).collect();
    let loaded = last_run::load(flags, &variables).map_err(usage)?;
    let config = loaded.config;
    process_info::begin(loaded.settings, flags.file.as_deref());
    log::start(&config);
    for file in &loaded.damaged {
        let file = file.display();
        warn!(%file, "a configuration file is damaged; using its text of the last run");
    }
    if let Some(names) = environment::unknown_variables(names.into_iter()) {
        warn!("ignoring unknown environment variables: {names}");
    }
    if flags.file.is_none() {
        for line in ignored_files(&config) {
            warn!("{line}");
        }
    }
    Ok((config, loaded.texts))
}

impl Listeners {
    fn bind(
        config: &Config,
        resolver: &Arc<Resolver>,
        signals: &StopSignals,
    ) -> Result<Self, NotStarted> {
        let bind_if_on = |key: &str, address: &Option<HostPort>| {
            let address = address.as_ref();
            let bound = address.map(|address| bind(config, key, address, resolver, signals));
            bound.transpose()
        };
        let for_clients = |key: &str, address: &Option<HostPort>| {
            bind_if_on(key, address).inspect(|bound| bound.iter().for_each(acceptor::prepare))
        };
        Ok(Self {
            kafka: for_clients("kafka.listen", &config.kafka_listen)?,
            mqtt: for_clients("mqtt.listen", &config.mqtt_listen)?,
            mqtt_websocket: for_clients("mqtt.websocket.listen", &config.mqtt_websocket_listen)?,
            http: for_clients("http.listen", &config.http_listen)?,
            schemas: for_clients("schemas.listen", &config.schemas_listen)?,
            admin: bind_if_on("admin.listen", &config.admin_listen)?,
            tables: listeners::bind_all(config, resolver, signals)?,
        })
    }

    /// The Kafka address that stands for the node. If it is that of a `[[listener]]`, the node also
    /// advertises what that table does.
    fn kafka_address(&self, config: &mut Config) -> Result<SocketAddr, NotStarted> {
        if let Some(keyed) = &self.kafka {
            return keyed.local_addr().map_err(failure("kafka.listen"));
        }
        let is_kafka = |bound: &&Bound| bound.listener.config.protocol == ListenerProtocol::Kafka;
        let Some(first) = self.tables.iter().find(is_kafka) else {
            // A node registers an address, but the owner's commands reach it by its id.
            config.kafka_advertise = None;
            return Ok((Ipv4Addr::LOCALHOST, 0).into());
        };
        config
            .kafka_advertise
            .clone_from(&first.listener.advertised);
        Ok(first.address)
    }
}

/// What the operator has to know of the data before it is used.
fn tell_last_stop(data: &DataDirectory) {
    if data.lacks_journals() {
        warn!(
            directory = %data.path().join("journal").display(),
            "the journal of an existing data directory is missing: any records in it are lost"
        );
    }
    if !data.was_clean() {
        info!("unclean shutdown detected; recovering the logs");
    }
}

/// Settings that the operator leaves to the disk.
fn choose_by_device(config: &mut Config, device: Device) {
    if config.segment_bytes_automatic {
        let bytes = device.segment_bytes().to_string();
        let configs = &mut config.broker_configs;
        configs.insert("log.segment.bytes".into(), bytes.as_str().into());
    }
}

/// The device whose wear is reported. A card also wears with `storage.flash = off`, but a USB disk
/// may have been mistaken for a stick.
fn find_flash(config: &Config, root: &Path, disk_bytes: u64) -> Option<Flash> {
    let found = Flash::below(root);
    match config.storage_flash {
        None => found,
        Some(true) => found.or_else(|| Some(Flash::declared(root, disk_bytes))),
        Some(false) => found.filter(|flash| flash.kind != FlashKind::Usb),
    }
}

/// `memory` in bytes and `shards`, with `auto` resolved for this machine. Nothing may be written
/// yet, so the device's name stands in for its speed; see [`disk_speed`].
pub(crate) fn choose_memory_and_shards(config: &Config) -> (u64, u16) {
    let memory_bytes = config
        .memory_bytes
        .unwrap_or_else(memory::automatic_memory_bytes);
    let processors = process::allowed_processors();
    let shards = config.shards.unwrap_or_else(|| {
        let device = Device::of(nearest_existing(&config.data_dir));
        let is_card = device.is_ok_and(|device| device.is_card);
        memory::automatic_shards(memory_bytes, processors.len(), is_card)
    });
    (memory_bytes, shards)
}

fn choose_sizes(config: &Config) -> Sizes {
    let (memory_bytes, shards) = choose_memory_and_shards(config);
    let open_files = process::raise_open_file_limit();
    if open_files < 4096 {
        warn!(
            open_files,
            "the limit of open files is low; partitions and connections need more"
        );
    }
    Sizes {
        memory_bytes,
        shards,
        open_files,
    }
}

/// Size of the disk that the data directory is on or will be; too small a one is refused.
fn disk_bytes(directory: &Path) -> Result<u64, NotStarted> {
    let refused =
        |reason: String| usage(format!("data directory {}: {reason}", directory.display()));
    let figures =
        statvfs(nearest_existing(directory)).map_err(|error| refused(error.to_string()))?;
    let bytes = figures.f_blocks.saturating_mul(figures.f_frsize);
    if bytes < DISK_BYTES_MIN {
        return Err(refused(format!(
            "the disk is too small: it has {} MiB, at least {} MiB are needed",
            bytes >> 20,
            DISK_BYTES_MIN >> 20
        )));
    }
    Ok(bytes)
}

pub(super) fn bind(
    config: &Config,
    key: &str,
    address: &HostPort,
    resolver: &Arc<Resolver>,
    signals: &StopSignals,
) -> Result<TcpListener, NotStarted> {
    let failed = |error: std::io::Error| {
        // Anything else may pass: a name or an address of this machine comes with its network.
        let is_final = matches!(
            error.kind(),
            ErrorKind::AddrInUse | ErrorKind::PermissionDenied
        );
        let advice = bind_advice(key, address, error.kind());
        refused(!is_final, format!("{key} {address}: {error}; {advice}"))
    };
    let resolved = resolver.listen_addresses(address).map_err(failed)?;
    let absent = served::absent_address(config, resolver.served_at(key, address), &resolved);
    let deadline = Instant::now() + PORT_WAIT;
    loop {
        match absent.map_or_else(
            || TcpListener::bind(resolved.as_slice()),
            served::bind_absent,
        ) {
            // The ring of a process that was killed a moment ago still holds its port.
            Err(error) if error.kind() == ErrorKind::AddrInUse && Instant::now() < deadline => {
                end_if_told(signals);
                thread::sleep(PORT_PAUSE);
            }
            Err(error) => return Err(failed(error)),
            Ok(listener) => {
                let bound = listener.local_addr().map_err(failed)?;
                resolver.handle_bound(address, bound);
                if served::may_fail(config, key, bound) {
                    resolver.handle_served(key, address, bound);
                }
                return Ok(listener);
            }
        }
    }
}

/// What to do about a listener that failed to bind.
fn bind_advice(key: &str, address: &HostPort, kind: ErrorKind) -> String {
    let flag = keys::find(key).map_or_else(|| key.to_owned(), keys::Key::flag);
    let cause = if kind == ErrorKind::AddrInUse {
        match key {
            "mqtt.listen" => "Mosquitto or another Sluice may be using the port",
            "kafka.listen" => "another Sluice or Kafka may be using the port",
            _ => "another Sluice or another program may be using the port",
        }
    } else if kind == ErrorKind::PermissionDenied && address.port < 1024 {
        "ports below 1024 need CAP_NET_BIND_SERVICE"
    } else {
        "failed to listen: the host must be a name or an address of this machine, or 0.0.0.0"
    };
    if key.starts_with("listener[") {
        return format!("{cause}; choose another address");
    }
    let off = if matches!(key, "kafka.listen" | "rpc.listen") {
        ""
    } else {
        ", or turn it off with the value off"
    };
    format!("{cause}; choose another address with --{flag} HOST:PORT{off}")
}

/// Ends the process if it was told to stop before it was up: it has acknowledged nothing, and a
/// recovery that was cut off begins anew.
pub(super) fn end_if_told(signals: &StopSignals) {
    if signals.take().is_ok() {
        info!("stopped during startup");
        process::end_now(0);
    }
}
