//! Records what the start made of `auto`, of port 0 and of a relative path, for `config show`.

use std::net::TcpListener;

use daemon_admin::process_info::set_effective;
use daemon_config::value::format_size;
use daemon_node::shard::{Process, Protocol};

use super::prepare::Prepared;

pub(super) fn record(prepared: &Prepared, process: &Process) {
    let Prepared {
        config,
        sizes,
        listeners,
        ..
    } = prepared;
    set_effective("kafka.advertise", &process.advertised);
    if let Some(endpoint) = &process.endpoint {
        set_effective("rpc.advertise", endpoint.advertised());
        if let Ok(address) = endpoint.listener().local_addr() {
            set_effective("rpc.listen", address);
        }
    }
    let keyed = [
        ("kafka.listen", &listeners.kafka),
        ("mqtt.listen", &listeners.mqtt),
        ("mqtt.websocket.listen", &listeners.mqtt_websocket),
        ("http.listen", &listeners.http),
        ("schemas.listen", &listeners.schemas),
        ("admin.listen", &listeners.admin),
    ];
    for (key, listener) in keyed {
        match listener.as_ref().map(TcpListener::local_addr) {
            Some(Ok(address)) => set_effective(key, address),
            Some(Err(_)) | None => set_effective(key, "off"),
        }
    }
    if let Ok(path) = config.data_dir.canonicalize() {
        set_effective("data.dir", path.display());
    }
    if config.memory_bytes.is_none() {
        set_effective("memory", format_size(sizes.memory_bytes));
    }
    if let Some(bytes) = process
        .config
        .storage_bytes_max
        .filter(|_| config.is_storage_bytes_max_auto)
    {
        set_effective("storage.bytes.max", format_size(bytes));
    }
    set_effective("shards", sizes.shards);
    for (key, protocol) in [
        ("max.connections", Protocol::Kafka),
        ("mqtt.connections.max", Protocol::Mqtt),
        ("http.connections.max", Protocol::Http),
    ] {
        set_effective(
            key,
            daemon_access::ticket::connections_alone(process, protocol),
        );
    }
    set_effective("mqtt.anonymous", config.allows_anonymous_mqtt());
    set_effective(
        "storage.flash",
        if process.is_on_flash { "on" } else { "off" },
    );
    set_effective("storage.discard", config.storage_discard);
    if let Some(interval) = config.storage_commit_interval {
        set_effective("storage.commit.interval.ms", interval.as_millis());
    }
    if let Some(bytes) = config.broker_configs.get("log.segment.bytes") {
        set_effective("log.segment.bytes", bytes);
    }
}
