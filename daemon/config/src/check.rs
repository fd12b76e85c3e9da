//! Whether values that are fine alone are fine together.
//!
//! What it is        rules between keys, and between keys and the memory that there is.
//! Invariants        1. a fault names the key whose value has to give way.

use kafka_lite::limits::PARTITIONS_PER_TOPIC_MAX;
use kafka_lite::topic_config::{ConfigLayers, ConfigMap};

use super::{Config, HostPort};
use crate::plan::ShardPlan;
use crate::value::format_size;

/// A value that does not fit another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The key.
    pub key: &'static str,
    /// Continues "group.min.session.timeout.ms in its default: ".
    pub reason: String,
}

/// Checks the values against each other.
///
/// # Errors
/// The first [`Fault`].
pub fn check_together(config: &Config) -> Result<(), Fault> {
    let nothing = ConfigMap::new();
    let layers = ConfigLayers {
        dynamic_broker: &nothing,
        dynamic_default: &nothing,
        static_broker: &config.broker_configs,
    };
    let request_max = i64::from(config.socket_request_max_bytes);
    at_most(
        &layers,
        "message.max.bytes",
        "socket.request.max.bytes",
        request_max,
    )?;
    let longest = layers.broker_number("group.max.session.timeout.ms");
    let (min, max) = (
        "group.min.session.timeout.ms",
        "group.max.session.timeout.ms",
    );
    at_most(&layers, min, max, longest)?;
    let session_ms = layers.broker_number("group.consumer.session.timeout.ms");
    at_most(
        &layers,
        "group.consumer.heartbeat.interval.ms",
        "half of group.consumer.session.timeout.ms",
        session_ms >> 1,
    )?;
    let partitions = i64::try_from(PARTITIONS_PER_TOPIC_MAX).unwrap_or(i64::MAX);
    for key in ["num.partitions", "offsets.topic.num.partitions"] {
        at_most(&layers, key, "the partitions of a topic", partitions)?;
    }
    check_listeners(config)?;
    check_mqtt_access(config)?;
    check_schemas(config)?;
    let shards = config.shards.unwrap_or(1);
    match config.memory_bytes {
        Some(memory_bytes) => check_memory(config, memory_bytes, shards),
        None => Ok(()),
    }
}

fn check_schemas(config: &Config) -> Result<(), Fault> {
    if config.serves_schemas() && !schema::IS_BUILT {
        return Err(Fault {
            key: "schemas.listen",
            reason: "this binary was built without the Cargo feature `schemas`".to_owned(),
        });
    }
    Ok(())
}

/// Each listener has an address of its own; port 0 lets the system choose.
fn check_listeners(config: &Config) -> Result<(), Fault> {
    let listeners = [
        ("kafka.listen", config.kafka_listen.as_ref()),
        ("mqtt.listen", config.mqtt_listen.as_ref()),
        (
            "mqtt.websocket.listen",
            config.mqtt_websocket_listen.as_ref(),
        ),
        ("admin.listen", config.admin_listen.as_ref()),
        ("http.listen", config.http_listen.as_ref()),
        ("schemas.listen", config.schemas_listen.as_ref()),
        ("rpc.listen", config.cluster.as_ref().map(|one| &one.listen)),
    ];
    let mut taken: Vec<(&str, &HostPort)> = Vec::new();
    for (key, listen) in listeners {
        let Some(listen) = listen.filter(|listen| listen.port != 0) else {
            continue;
        };
        if let Some((other, _)) = taken.iter().find(|(_, one)| *one == listen) {
            return Err(Fault {
                key,
                reason: format!("{listen} is already used by {other}"),
            });
        }
        taken.push((key, listen));
    }
    Ok(())
}

/// Whoever reaches a listener may publish: off the loopback interface that has to be wanted.
fn check_mqtt_access(config: &Config) -> Result<(), Fault> {
    let listeners = [
        ("mqtt.listen", &config.mqtt_listen),
        ("mqtt.websocket.listen", &config.mqtt_websocket_listen),
    ];
    let is_open = config.mqtt_anonymous.is_none() && config.allows_anonymous_mqtt();
    for (key, listen) in listeners {
        if let Some(listen) = listen.as_ref().filter(|one| is_open && !one.is_loopback()) {
            return Err(Fault {
                key,
                reason: format!(
                    "clients of other machines could connect to {listen} without a password; set \
                     mqtt.password.file, or mqtt.anonymous = true"
                ),
            });
        }
    }
    if config.mqtt_listen.is_none() && config.mqtt_websocket_listen.is_none() {
        return Ok(());
    }
    if config.mqtt_anonymous == Some(false) && config.mqtt_password_file.is_none() {
        return Err(Fault {
            key: "mqtt.anonymous",
            reason: "no client could connect without mqtt.password.file".to_owned(),
        });
    }
    Ok(())
}

/// Checks what the shards and the largest request need against the memory of the process.
///
/// # Errors
/// [`Fault`] for `shards` or `socket.request.max.bytes`.
pub fn check_memory(config: &Config, memory_bytes: u64, shards: u16) -> Result<(), Fault> {
    let memory = format_size(memory_bytes);
    let fitting = ShardPlan::shards_max(memory_bytes);
    if u64::from(shards) > fitting {
        return Err(Fault {
            key: "shards",
            reason: format!("{memory} of memory is enough for {fitting} shard(s), not {shards}"),
        });
    }
    let largest = ShardPlan::of(config, memory_bytes, shards).request_bytes_max();
    let wanted = u64::from(config.socket_request_max_bytes);
    if wanted > largest {
        return Err(Fault {
            key: "socket.request.max.bytes",
            reason: format!(
                "{memory} of memory on {shards} shard(s) allows requests of up to {}, not {}",
                format_size(largest),
                format_size(wanted)
            ),
        });
    }
    Ok(())
}

fn at_most(
    layers: &ConfigLayers<'_>,
    key: &'static str,
    what: &str,
    most: i64,
) -> Result<(), Fault> {
    let value = layers.broker_number(key);
    if value <= most {
        return Ok(());
    }
    Err(Fault {
        key,
        reason: format!("{value} is more than {what} ({most})"),
    })
}
