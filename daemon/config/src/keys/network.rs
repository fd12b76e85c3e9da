//! Keys of listeners and connections.

use kafka_lite::limits::{FRAME_BYTES_MAX_BEFORE_FIRST_REQUEST, FRAME_BYTES_MAX_DEFAULT};

use super::Key;
use super::values::{milliseconds, number, reachable, set, size, unless};
use crate::value::{ADMIN, KAFKA, listen_address, users};

/// In the order of the help.
pub(super) static KEYS: &[Key] = &[
    Key {
        name: "kafka.listen",
        flag: None,
        default: "127.0.0.1:9092",
        value: "HOST:PORT",
        help: "Address of the Kafka listener; 0.0.0.0:9092 accepts other machines",
        apply: |config, text| set(&mut config.kafka_listen, listen_address(text, KAFKA)),
    },
    Key {
        name: "kafka.advertise",
        flag: Some("advertise"),
        default: "auto",
        value: "HOST:PORT",
        help: "Address that Kafka clients are sent to after their first request; auto is \
               kafka.listen, with this machine's host name in place of 0.0.0.0",
        apply: |config, text| {
            let port = config.kafka_listen.port;
            let parsed = unless("auto", text, |text| reachable(text, port));
            set(&mut config.kafka_advertise, parsed)
        },
    },
    Key {
        name: "admin.listen",
        flag: None,
        default: "127.0.0.1:9644",
        value: "HOST:PORT|off",
        help: "Address of the admin HTTP listener: /healthz, /readyz, /metrics, /cluster, \
               /mirrors and /mqtt",
        apply: |config, text| {
            let parsed = unless("off", text, |text| listen_address(text, ADMIN));
            set(&mut config.admin_listen, parsed)
        },
    },
    Key {
        name: "super.users",
        flag: None,
        default: "none",
        value: "USERS|none",
        help: "Users to whom no ACL applies, as in User:ada;User:bob",
        apply: |config, text| {
            let names = unless("none", text, users).map(Option::unwrap_or_default);
            set(&mut config.super_users, names)
        },
    },
    Key {
        name: "socket.request.max.bytes",
        flag: None,
        default: "8388608",
        value: "SIZE",
        help: "Maximum size of a request; a larger one closes the connection",
        apply: |config, text| {
            let least = u64::try_from(FRAME_BYTES_MAX_BEFORE_FIRST_REQUEST).unwrap_or(0);
            let parsed = size(text, least, 1 << 30);
            set(
                &mut config.socket_request_max_bytes,
                parsed.and_then(|bytes| u32::try_from(bytes).map_err(|error| error.to_string())),
            )
        },
    },
    Key {
        name: "max.connections",
        flag: None,
        default: "auto",
        value: "N",
        help: "Maximum number of Kafka connections; auto follows from the memory limit",
        apply: |config, text| {
            let parsed = unless("auto", text, |text| number(text, 1, 1_000_000));
            set(&mut config.max_connections, parsed)
        },
    },
    Key {
        name: "max.connections.per.ip",
        flag: None,
        default: "0",
        value: "N",
        help: "Maximum number of connections from one IP address; 0 is no limit",
        apply: |config, text| {
            let parsed = unless("off", text, |text| number(text, 0, 1_000_000));
            set(
                &mut config.max_connections_per_ip,
                parsed.map(Option::unwrap_or_default),
            )
        },
    },
    Key {
        name: "max.connections.per.user",
        flag: None,
        default: "auto",
        value: "N",
        help: "Maximum number of Kafka connections of one user, and of MQTT and of HTTP ones; \
               auto is nine tenths of what other users leave",
        apply: |config, text| {
            let parsed = unless("auto", text, |text| number(text, 1, 1_000_000));
            set(&mut config.max_connections_per_user, parsed)
        },
    },
    Key {
        name: "connections.max.idle.ms",
        flag: None,
        default: "600000",
        value: "DURATION",
        help: "Idle timeout of a connection, checked every 15 s; 0 is never",
        apply: |config, text| {
            let parsed = unless("off", text, |text| {
                milliseconds(text, 0, u64::from(u32::MAX))
            });
            set(
                &mut config.connections_max_idle_ms,
                parsed.map(Option::unwrap_or_default),
            )
        },
    },
];

const _: () = assert!(FRAME_BYTES_MAX_DEFAULT == 8_388_608);
