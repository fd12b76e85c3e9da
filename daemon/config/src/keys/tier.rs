//! Keys of tiered storage.

use std::path::PathBuf;
use std::time::Duration;

use tier::key::check_path;

use super::Key;
use super::values::{set, size, unless};
use crate::HostPort;
use crate::value::{self, TimeUnit, clean, expected, one_of, path};

/// `http://HOST[:PORT]` or `https://HOST[:PORT]`.
fn endpoint(text: &str) -> Result<(HostPort, bool), String> {
    let url = value::url(text, &["http", "https"])?;
    let has_path = clean(text).trim_end_matches('/').matches('/').count() > 2;
    if url.scheme.is_none() || has_path {
        return Err(expected(
            "http://HOST:PORT or https://HOST, without the bucket",
            text,
        ));
    }
    let has_tls = url.scheme.as_deref() == Some("https");
    Ok((url.remote(if has_tls { 443 } else { 80 })?, has_tls))
}

/// One part of a key or of a signature.
fn name(text: &str) -> Result<String, String> {
    let name = clean(text);
    match check_path(name).is_ok() && !name.contains('/') {
        true => Ok(name.to_owned()),
        false => Err(expected(
            "a name of ASCII letters, digits, `.`, `_` and `-`",
            text,
        )),
    }
}

fn prefix(text: &str) -> Result<String, String> {
    let prefix = clean(text).trim_matches('/');
    check_path(prefix).map(|()| prefix.to_owned())
}

fn file(text: &str) -> Result<Option<PathBuf>, String> {
    unless("off", text, path)
}

/// In the order of the help.
pub(super) static KEYS: &[Key] = &[
    Key {
        name: "tier.endpoint",
        flag: None,
        default: "off",
        value: "URL|off",
        help: "S3-compatible store for topics with remote.storage.enable, as http://HOST:PORT or \
               https://HOST",
        apply: |config, text| set(&mut config.tier.endpoint, unless("off", text, endpoint)),
    },
    Key {
        name: "tier.bucket",
        flag: None,
        default: "off",
        value: "NAME",
        help: "The bucket; it must exist",
        apply: |config, text| set(&mut config.tier.bucket, unless("off", text, name)),
    },
    Key {
        name: "tier.region",
        flag: None,
        default: "us-east-1",
        value: "NAME",
        help: "Region for which requests are signed",
        apply: |config, text| set(&mut config.tier.region, name(text)),
    },
    Key {
        name: "tier.prefix",
        flag: None,
        default: "off",
        value: "PATH|off",
        help: "What all keys in the bucket begin with",
        apply: |config, text| {
            let parsed = unless("off", text, prefix).map(Option::unwrap_or_default);
            set(&mut config.tier.prefix, parsed)
        },
    },
    Key {
        name: "tier.site",
        flag: None,
        default: "auto",
        value: "NAME",
        help: "Name of this gateway or cluster in the bucket; a change needs a claim; auto is the \
               name of the machine",
        apply: |config, text| set(&mut config.tier.site, unless("auto", text, name)),
    },
    Key {
        name: "tier.credentials.file",
        flag: None,
        default: "off",
        value: "FILE",
        help: "Access key and secret, in the format of AWS's shared credentials file",
        apply: |config, text| set(&mut config.tier.credentials_file, file(text)),
    },
    Key {
        name: "tier.credentials.profile",
        flag: None,
        default: "default",
        value: "NAME",
        help: "Section of that file",
        apply: |config, text| set(&mut config.tier.credentials_profile, name(text)),
    },
    Key {
        name: "tier.upload.interval",
        flag: None,
        default: "1h",
        value: "DURATION",
        help: "Longest time that records wait for their upload; full objects and closed segments \
               go earlier",
        apply: |config, text| {
            let seconds = value::duration(text, TimeUnit::Seconds, 1, 30 * 86_400);
            set(
                &mut config.tier.upload_interval,
                seconds.map(Duration::from_secs),
            )
        },
    },
    Key {
        name: "tier.when.full",
        flag: None,
        default: "drop_oldest",
        value: "drop_oldest|reject",
        help: "What happens at storage.bytes.max while uploads fail: records that are not \
               uploaded are deleted, or appends are refused",
        apply: |config, text| {
            let parsed = one_of(text, &[("drop_oldest", true), ("reject", false)]);
            set(&mut config.tier.drops_oldest, parsed)
        },
    },
    Key {
        name: "tier.link",
        flag: None,
        default: "off",
        value: "MIRROR|off",
        help: "Mirror whose rate, monthly cap and windows also cover the bucket's traffic",
        apply: |config, text| set(&mut config.tier.link, unless("off", text, name)),
    },
    Key {
        name: "tier.rate.bytes.per.second",
        flag: None,
        default: "off",
        value: "SIZE|off",
        help: "Limit on this node's uploads and downloads together",
        apply: |config, text| {
            let per_second = clean(text).trim_end_matches("/s");
            let parsed = unless("off", per_second, |text| size(text, 100, u64::MAX));
            set(&mut config.tier.rate_bytes_per_second, parsed)
        },
    },
    Key {
        name: "tier.ssl.ca.location",
        flag: None,
        default: "off",
        value: "FILE|off",
        help: "CA certificates for an https endpoint; off uses the system's",
        apply: |config, text| set(&mut config.tier.tls_files.authorities, file(text)),
    },
    Key {
        name: "tier.ssl.certificate.location",
        flag: None,
        default: "off",
        value: "FILE|off",
        help: "Client certificate for the endpoint",
        apply: |config, text| set(&mut config.tier.tls_files.certificate, file(text)),
    },
    Key {
        name: "tier.ssl.key.location",
        flag: None,
        default: "off",
        value: "FILE|off",
        help: "Key of that certificate",
        apply: |config, text| set(&mut config.tier.tls_files.key, file(text)),
    },
    Key {
        name: "tier.ssl.server.name",
        flag: None,
        default: "auto",
        value: "NAME",
        help: "Name expected in the endpoint's certificate; auto is its host",
        apply: |config, text| {
            set(
                &mut config.tier.tls_files.server_name,
                unless("auto", text, name),
            )
        },
    },
    Key {
        name: "tier.proxy.url",
        flag: None,
        default: "off",
        value: "URL|off",
        help: "HTTP proxy through which the endpoint is reached, with CONNECT",
        apply: |config, text| {
            let parsed = unless("off", text, |text| value::url(text, &["http"])?.remote(80));
            set(&mut config.tier.proxy.address, parsed)
        },
    },
    Key {
        name: "tier.proxy.username",
        flag: None,
        default: "off",
        value: "NAME|off",
        help: "User name for that proxy",
        apply: |config, text| {
            let parsed = unless("off", text, |text| match clean(text) {
                "" => Err(expected("a user name", text)),
                name => Ok(name.to_owned()),
            });
            set(&mut config.tier.proxy.username, parsed)
        },
    },
    Key {
        name: "tier.proxy.password.file",
        flag: None,
        default: "off",
        value: "FILE|off",
        help: "File with that user's password",
        apply: |config, text| set(&mut config.tier.proxy.password_file, file(text)),
    },
];
