//! Keys of HTTP ingest and the schema registry.

use super::Key;
use crate::key_types::values::{number, set, unless};
use crate::value::{Protocol, listen_address};

/// The ports are those of Confluent's and Redpanda's services.
const INGEST: Protocol = Protocol {
    schemes: &["http"],
    port: 8082,
};
const SCHEMAS: Protocol = Protocol {
    schemes: &["http"],
    port: 8081,
};

/// In the order of the help.
#[rustfmt::skip]
pub(super) static KEYS: &[Key] = &[
    Key::new("http.listen", "off", "HOST:PORT|off",
        "Address at which records are written and read over HTTP, such as 127.0.0.1:8082",
        |config, text| {
            let parsed = unless("off", text, |text| listen_address(text, INGEST));
            set(&mut config.http_listen, parsed)
        }),
    Key::new("http.connections.max", "auto", "N",
        "Maximum number of connections for HTTP ingest and the schema registry; auto follows from \
         the memory limit",
        |config, text| {
            let parsed = unless("auto", text, |text| number(text, 1, 1_000_000));
            set(&mut config.http_connections_max, parsed)
        }),
    Key::new("schemas.listen", "off", "HOST:PORT|off",
        "Address of the schema registry, such as 127.0.0.1:8081",
        |config, text| {
            let parsed = unless("off", text, |text| listen_address(text, SCHEMAS));
            set(&mut config.schemas_listen, parsed)
        }),
];
