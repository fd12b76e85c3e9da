//! Keys of listeners and connections.

use kafka_lite::limits::{FRAME_BYTES_MAX_BEFORE_FIRST_REQUEST, FRAME_BYTES_MAX_DEFAULT};

use super::{Change, Key};
use crate::key_types::values::{boolean, milliseconds, number, reachable, set, size, unless};
use crate::new_mirror::{self, Centre};
use crate::value::{ADMIN, KAFKA, listen_address, users};

/// In the order of the help.
#[rustfmt::skip]
pub(super) static KEYS: &[Key] = &[
    Key::new("kafka.listen", "127.0.0.1:9092", "HOST:PORT|off",
        "Address of the Kafka listener; 0.0.0.0:9092 accepts other machines; off by default if \
         a [[listener]] has a login",
        |config, text| {
            let parsed = unless("off", text, |text| listen_address(text, KAFKA));
            set(&mut config.kafka_listen, parsed)
        }),
    Key::new("kafka.advertise", "auto", "HOST:PORT",
        "Address that Kafka clients are sent to after their first request; auto is kafka.listen, \
         with this machine's host name in place of 0.0.0.0",
        |config, text| {
            let port = config.kafka_listen.as_ref().map_or(KAFKA.port, |listen| listen.port);
            let parsed = unless("auto", text, |text| reachable(text, port));
            set(&mut config.kafka_advertise, parsed)
        })
        .with_flag("advertise"),
    Key::new("admin.listen", "127.0.0.1:9644", "HOST:PORT|off",
        "Address of the admin HTTP listener: /healthz, /readyz, /metrics, /cluster, /mirrors and \
         /mqtt",
        |config, text| {
            let parsed = unless("off", text, |text| listen_address(text, ADMIN));
            set(&mut config.admin_listen, parsed)
        }),
    Key::new("admin.remote.changes", "false", "true|false",
        "Whether other machines may make changes through an admin listener that has no login, \
         as long as no other listener has one",
        |config, text| set(&mut config.admin_allows_remote_changes, boolean(text))),
    Key::new(new_mirror::KEY, "off", "ADDRESSES|off",
        "Mirror all topics to the Kafka cluster at HOST:PORT or SSL://HOST:PORT, as SITE.TOPIC",
        |config, text| set(&mut config.mirror_to, Centre::parse(text)))
        .with_change(Change::Reload),
    Key::new(new_mirror::SITE_KEY, "auto", "NAME",
        "The `site` of mirror.to and of each [[mirror]] without one, which no other site may \
         have; auto is none",
        |config, text| set(&mut config.site_name, new_mirror::parse_site(text)))
        .with_flag("site")
        .with_change(Change::Reload),
    Key::new("super.users", "none", "USERS|none",
        "Users to whom no ACL applies, as in User:ada;User:bob",
        |config, text| {
            let names = unless("none", text, users).map(Option::unwrap_or_default);
            set(&mut config.super_users, names)
        }),
    Key::new("socket.request.max.bytes", "auto", "SIZE",
        "Maximum size of a request; a larger one closes the connection. auto is 8 MiB, and 100 MiB \
         for Produce",
        |config, text| {
            let least = u64::try_from(FRAME_BYTES_MAX_BEFORE_FIRST_REQUEST).unwrap_or(0);
            let parsed = unless("auto", text, |text| size(text, least, 1 << 30))?;
            config.is_socket_request_max_auto = parsed.is_none();
            let bytes = parsed.unwrap_or(FRAME_BYTES_MAX_DEFAULT as u64);
            set(
                &mut config.socket_request_max_bytes,
                u32::try_from(bytes).map_err(|error| error.to_string()),
            )
        }),
    Key::new("max.connections", "auto", "N",
        "Maximum number of Kafka connections; auto follows from the memory limit",
        |config, text| {
            let parsed = unless("auto", text, |text| number(text, 1, 1_000_000));
            set(&mut config.max_connections, parsed)
        }),
    Key::new("max.connections.per.ip", "0", "N",
        "Maximum number of connections from one IP address; 0 is no limit",
        |config, text| {
            let parsed = unless("off", text, |text| number(text, 0, 1_000_000));
            set(
                &mut config.max_connections_per_ip,
                parsed.map(Option::unwrap_or_default),
            )
        }),
    Key::new("max.connections.per.user", "auto", "N",
        "Maximum number of Kafka connections of one user, and of MQTT and of HTTP ones; auto is \
         nine tenths of what other users leave",
        |config, text| {
            let parsed = unless("auto", text, |text| number(text, 1, 1_000_000));
            set(&mut config.max_connections_per_user, parsed)
        }),
    Key::new("max.partitions.per.user", "auto", "N",
        "Maximum number of partitions that a user without alter on the cluster may create; it \
         never gets more than auto, which is nine tenths of what others leave",
        |config, text| {
            let parsed = unless("auto", text, |text| number(text, 1, 1_000_000));
            set(&mut config.max_partitions_per_user, parsed)
        }),
    Key::new("connections.max.idle.ms", "600000", "DURATION",
        "Idle timeout of a connection, checked every 15 s; 0 is never",
        |config, text| {
            let parsed = unless("off", text, |text| {
                milliseconds(text, 0, u64::from(u32::MAX))
            });
            set(
                &mut config.connections_max_idle_ms,
                parsed.map(Option::unwrap_or_default),
            )
        }),
];

const _: () = assert!(FRAME_BYTES_MAX_DEFAULT == 8_388_608);
