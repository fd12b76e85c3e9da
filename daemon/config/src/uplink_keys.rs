//! The TLS and proxy keys that the connections of mirrors and bridges share.
//!
//! Each macro takes the type of the table and the path of the field that the keys set.

/// `PREFIXssl.*`. `$unset` says whom the connection trusts without `ssl.ca.location`.
macro_rules! tls_keys {
    ($table:ty, $($field:ident).+, $prefix:literal, $server:literal, $unset:literal) => {{
        use $crate::{key_types, value};
        type Key = key_types::KeyOf<$table>;
        &[
            Key::new(concat!($prefix, "ssl.ca.location"), key_types::UNSET, "FILE",
                concat!("CA certificates (PEM) trusted for ", $server, "; if unset, ", $unset),
                |one, text| {
                    key_types::set_some(&mut one.$($field).+.authorities, value::path(text))
                }),
            Key::new(concat!($prefix, "ssl.certificate.location"), key_types::UNSET, "FILE",
                concat!("Client certificate chain (PEM) for ", $server),
                |one, text| {
                    key_types::set_some(&mut one.$($field).+.certificate, value::path(text))
                }),
            Key::new(concat!($prefix, "ssl.key.location"), key_types::UNSET, "FILE",
                "Unencrypted key (PEM) of that certificate",
                |one, text| key_types::set_some(&mut one.$($field).+.key, value::path(text))),
            Key::new(concat!($prefix, "ssl.server.name"), key_types::UNSET, "NAME",
                "Name sent in the handshake and expected in the server's certificate, for tunnels \
                 and NAT; if unset, the host",
                |one, text| {
                    let name = $crate::mirror::filled_in(text.trim()).map(str::to_owned);
                    key_types::set_some(&mut one.$($field).+.server_name, name)
                }),
        ]
    }};
}

/// `proxy.*`
macro_rules! proxy_keys {
    ($table:ty, $field:ident) => {{
        use $crate::{key_types, value};
        type Key = key_types::KeyOf<$table>;
        &[
            Key::new(
                "proxy.url",
                key_types::UNSET,
                "URL",
                "`http://HOST:PORT` of a proxy that allows CONNECT to the server's port; it \
                 resolves the server's name",
                |one, text| {
                    let address = value::url(text, &["http"])?.remote(80);
                    key_types::set_some(&mut one.$field.address, address)
                },
            ),
            Key::new(
                "proxy.username",
                key_types::UNSET,
                "NAME",
                "User for basic authentication at the proxy, which is not encrypted",
                |one, text| key_types::set_some(&mut one.$field.username, Ok(text.trim().into())),
            ),
            Key::new(
                "proxy.password.file",
                key_types::UNSET,
                "FILE",
                "File with that user's password",
                |one, text| key_types::set_some(&mut one.$field.password_file, value::path(text)),
            ),
        ]
    }};
}

pub(crate) use {proxy_keys, tls_keys};
