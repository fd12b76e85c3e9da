//! `schemas.*` of a mirror: the centre's schema registry.
//!
//! Invariant         the password goes only to an https URL or to this machine.

use std::path::PathBuf;

use mirror_state::schemas::SchemaOptions;

use crate::key_types::{UNSET, set_some};
use crate::mirror::{Key, MirrorConfig, each, pattern};
use crate::route::{Route, SSL_KEYS, TlsKeys};
use crate::security::required_password;
use crate::tls_files::TlsFiles;
use crate::value::{self, clean, path};
use crate::{ConfigError, HostPort, Position};

const TLS_KEYS: TlsKeys = [
    "schemas.ssl.ca.location",
    "schemas.ssl.certificate.location",
    "schemas.ssl.key.location",
];

/// The keys besides `ssl.*`.
#[rustfmt::skip]
pub(crate) const KEYS: &[Key] = &[
    Key::new("schemas.url", UNSET, "URL",
        "The centre's schema registry, `http[s]://HOST[:PORT][/PATH]`; needs schemas.listen. It is \
         reached through the mirror's proxy, and by default with the mirror's TLS files",
        |mirror, text| set_some(&mut mirror.schemas.url, Url::parse(text))),
    Key::new("schemas.username", UNSET, "NAME",
        "User for basic authentication; only with https or on loopback",
        |mirror, text| set_some(&mut mirror.schemas.username, Ok(clean(text).to_owned()))),
    Key::new("schemas.password.file", UNSET, "FILE",
        "File with that user's password",
        |mirror, text| set_some(&mut mirror.schemas.password_file, path(text))),
    Key::array("schemas.topics", UNSET, "PATTERNS",
        "Local topics, in both directions, whose records may carry schema ids; if unset, all",
        |mirror, values| set_some(&mut mirror.schemas.topics, each(values, pattern))),
];

/// The keys as the operator has set them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegistryConfig {
    url: Option<Url>,
    username: Option<String>,
    /// `password.file`
    pub password_file: Option<PathBuf>,
    /// `ssl.*`
    pub tls_files: TlsFiles,
    pub(crate) topics: Option<Vec<String>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Url {
    address: HostPort,
    has_tls: bool,
    /// Empty, or a path that begins with a slash and does not end with one.
    prefix: String,
}

impl Url {
    fn parse(text: &str) -> Result<Self, String> {
        let invalid = || "expected a URL such as https://registry.example.com".to_owned();
        let (scheme, rest) = clean(text).split_once("://").ok_or_else(invalid)?;
        let (authority, prefix) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        if value::without_secrets(rest) == value::HIDDEN {
            return Err("put the login into schemas.username and schemas.password.file".to_owned());
        }
        let has_tls = scheme.eq_ignore_ascii_case("https");
        let is_path = prefix
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && !b"?#,".contains(&byte));
        if !(has_tls || scheme.eq_ignore_ascii_case("http")) || !is_path {
            return Err(invalid());
        }
        Ok(Self {
            address: value::url(authority, &[])?.remote(if has_tls { 443 } else { 80 })?,
            has_tls,
            prefix: prefix.trim_end_matches('/').to_owned(),
        })
    }
}

impl RegistryConfig {
    /// Whether it names TLS files although its URL is plain HTTP.
    pub(crate) fn has_unused_tls_files(&self) -> bool {
        self.url.as_ref().is_some_and(|url| !url.has_tls) && self.tls_files != TlsFiles::default()
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        let reason = match &self.url {
            None if *self != Self::default() => "schemas.url is missing",
            Some(_) if self.username.is_some() != self.password_file.is_some() => {
                "schemas.username and schemas.password.file are needed together"
            }
            Some(url) if self.username.is_some() && !url.has_tls && !url.address.is_loopback() => {
                "schemas.url: the password must not cross the network in clear text; use https"
            }
            Some(_) | None => {
                return self
                    .tls_files
                    .check()
                    .map_err(|reason| format!("schemas.{reason}"));
            }
        };
        Err(reason.to_owned())
    }

    /// `None` if the mirror translates no ids.
    pub fn options(&self) -> Option<SchemaOptions> {
        let Url {
            address, prefix, ..
        } = self.url.as_ref()?;
        Some(SchemaOptions {
            registry: format!("{address}{prefix}"),
            topics: self.topics.clone().unwrap_or_else(|| vec!["*".to_owned()]),
        })
    }
}

/// The centre's registry, with the files that a request to it needs.
pub struct RemoteRegistry {
    /// Where it listens.
    pub address: HostPort,
    /// What its paths begin with.
    pub prefix: String,
    /// The way there.
    pub route: Route,
    /// The user name and the password.
    pub login: Option<(String, String)>,
}

impl RemoteRegistry {
    /// Reads the files of a mirror that has a `schemas.url`.
    ///
    /// # Errors
    /// One line that names the key and the file.
    pub fn load(mirror: &MirrorConfig) -> Result<Self, ConfigError> {
        let config = &mirror.schemas;
        let missing = || Position::key("schemas.url").error_with_message("schemas.url is missing");
        let url = config.url.clone().ok_or_else(missing)?;
        let (mut files, mut keys) = (config.tls_files.clone(), TLS_KEYS);
        // Files that it does not name are those of the brokers.
        let shared = mirror.tls_files.clone();
        files.authorities = files.authorities.or(shared.authorities);
        if files.certificate.is_none() && shared.certificate.is_some() {
            (files.certificate, files.key) = (shared.certificate, shared.key);
            keys = [TLS_KEYS[0], SSL_KEYS[1], SSL_KEYS[2]];
        }
        let read = |file: &PathBuf| required_password("schemas.password.file", file);
        let password = config.password_file.as_ref().map(read).transpose()?;
        Ok(Self {
            route: Route::load(&mirror.proxy, url.has_tls.then_some(&files), &keys)?,
            login: config.username.clone().zip(password),
            address: url.address,
            prefix: url.prefix,
        })
    }
}
