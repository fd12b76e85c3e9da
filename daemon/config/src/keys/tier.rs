//! Keys of tiered storage.

use std::path::PathBuf;
use std::time::Duration;

use kafka_lite::duration::TimeUnit;
use tier::key::check_path;

use super::Key;
use crate::HostPort;
use crate::key_types::values::{set, size, unless};
use crate::mirror::{each, pattern};
use crate::value::{self, clean, expected, one_of, path};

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
#[rustfmt::skip]
pub(super) static KEYS: &[Key] = &[
    Key::new("tier.endpoint", "off", "URL|off",
        "S3-compatible store for topics with remote.storage.enable, as http://HOST:PORT or \
         https://HOST",
        |config, text| set(&mut config.tier.endpoint, unless("off", text, endpoint))),
    Key::new("tier.bucket", "off", "NAME",
        "The bucket; it must exist",
        |config, text| set(&mut config.tier.bucket, unless("off", text, name))),
    Key::new("tier.region", "us-east-1", "NAME",
        "Region for which requests are signed",
        |config, text| set(&mut config.tier.region, name(text))),
    Key::new("tier.prefix", "off", "PATH|off",
        "What all keys in the bucket begin with",
        |config, text| {
            let parsed = unless("off", text, prefix).map(Option::unwrap_or_default);
            set(&mut config.tier.prefix, parsed)
        }),
    Key::new("tier.site", "auto", "NAME",
        "Name of this gateway or cluster in the bucket; a change needs a claim; auto is the name \
         of the machine",
        |config, text| set(&mut config.tier.site, unless("auto", text, name))),
    Key::new("tier.credentials.file", "off", "FILE",
        "Access key and secret, in the format of AWS's shared credentials file",
        |config, text| set(&mut config.tier.credentials_file, file(text))),
    Key::new("tier.credentials.profile", "default", "NAME",
        "Section of that file",
        |config, text| set(&mut config.tier.credentials_profile, name(text))),
    Key::new("tier.upload.interval", "1h", "DURATION",
        "Longest time that records wait for their upload; full objects and closed segments go \
         earlier",
        |config, text| {
            let seconds = value::duration(text, TimeUnit::Seconds, 1, 30 * 86_400);
            set(
                &mut config.tier.upload_interval,
                seconds.map(Duration::from_secs),
            )
        }),
    Key::new("tier.when.full", "drop_oldest", "drop_oldest|reject",
        "What happens at storage.bytes.max while uploads fail: records that are not uploaded are \
         deleted, or appends are refused",
        |config, text| {
            let parsed = one_of(text, &[("drop_oldest", true), ("reject", false)]);
            set(&mut config.tier.drops_oldest, parsed)
        }),
    Key::new("tier.link", "off", "MIRROR|off",
        "Mirror whose rate, monthly cap and windows also cover the bucket's traffic",
        |config, text| set(&mut config.tier.link, unless("off", text, name))),
    Key::new("tier.unredacted", "off", "PATTERNS|off",
        "Topics whose records and retained messages the bucket may get with fields that a \
         transform redacts, or has redacted",
        |config, text| {
            let parsed = unless("off", text, |text| each(&[text.to_owned()], pattern));
            set(&mut config.tier.unredacted, parsed.map(Option::unwrap_or_default))
        }),
    Key::new("tier.rate.bytes.per.second", "off", "SIZE|off",
        "Limit on this node's uploads and downloads together",
        |config, text| {
            let per_second = clean(text).trim_end_matches("/s");
            let parsed = unless("off", per_second, |text| size(text, 100, u64::MAX));
            set(&mut config.tier.rate_bytes_per_second, parsed)
        }),
    Key::new("tier.ssl.ca.location", "off", "FILE|off",
        "CA certificates for an https endpoint; off uses the system's",
        |config, text| set(&mut config.tier.tls_files.authorities, file(text))),
    Key::new("tier.ssl.certificate.location", "off", "FILE|off",
        "Client certificate for the endpoint",
        |config, text| set(&mut config.tier.tls_files.certificate, file(text))),
    Key::new("tier.ssl.key.location", "off", "FILE|off",
        "Key of that certificate",
        |config, text| set(&mut config.tier.tls_files.key, file(text))),
    Key::new("tier.ssl.server.name", "auto", "NAME",
        "Name expected in the endpoint's certificate; auto is its host",
        |config, text| {
            set(
                &mut config.tier.tls_files.server_name,
                unless("auto", text, name),
            )
        }),
    Key::new("tier.proxy.url", "off", "URL|off",
        "HTTP proxy through which the endpoint is reached, with CONNECT",
        |config, text| {
            let parsed = unless("off", text, |text| value::url(text, &["http"])?.remote(80));
            set(&mut config.tier.proxy.address, parsed)
        }),
    Key::new("tier.proxy.username", "off", "NAME|off",
        "User name for that proxy",
        |config, text| {
            let parsed = unless("off", text, |text| match clean(text) {
                "" => Err(expected("a user name", text)),
                name => Ok(name.to_owned()),
            });
            set(&mut config.tier.proxy.username, parsed)
        }),
    Key::new("tier.proxy.password.file", "off", "FILE|off",
        "File with that user's password",
        |config, text| set(&mut config.tier.proxy.password_file, file(text))),
];
