//! Where the bearer token of a mirror comes from: a file, or an OAuth server.
//!
//! Invariants        1. the client secret goes only to an https URL or to this machine.
//!                   2. no error shows the secret or a token.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use health::text::printable;
use kafka_lite::sasl::Credentials;

use crate::key_types::{UNSET, set, set_some};
use crate::limits::{TOKEN_REFRESH_MAX, TOKEN_REFRESH_MIN};
use crate::mirror::{Key, MirrorConfig};
use crate::proxy::ProxyConfig;
use crate::route::{Route, TlsKeys};
use crate::security::required_password;
use crate::tables::Table as _;
use crate::tls_files::TlsFiles;
use crate::value::{self, clean, list, path};
use crate::{ConfigError, HostPort, Position};

/// Starts the keys of this module.
const PREFIX: &str = "sasl.oauthbearer.";

const TLS_KEYS: TlsKeys = [
    "sasl.oauthbearer.ssl.ca.location",
    "sasl.oauthbearer.ssl.certificate.location",
    "sasl.oauthbearer.ssl.key.location",
];

/// The keys besides `ssl.*`.
#[rustfmt::skip]
pub(crate) const KEYS: &[Key] = &[
    Key::new("sasl.oauthbearer.token.file", UNSET, "FILE",
        "File with a token that another program renews; or set the next three keys",
        |mirror, text| set_some(&mut mirror.oauth.token_file, path(text))),
    Key::new("sasl.oauthbearer.token.endpoint.url", UNSET, "URL",
        "Token endpoint for client credentials; https, except on loopback",
        |mirror, text| set_some(&mut mirror.oauth.endpoint, Endpoint::parse(text))),
    Key::new("sasl.oauthbearer.client.id", UNSET, "TEXT",
        "The client's id at that endpoint",
        |mirror, text| set_some(&mut mirror.oauth.client_id, Ok(clean(text).to_owned()))),
    Key::new("sasl.oauthbearer.client.secret.file", UNSET, "FILE",
        "File with the client's secret",
        |mirror, text| set_some(&mut mirror.oauth.secret_file, path(text))),
    Key::array("sasl.oauthbearer.scope", UNSET, "SCOPES",
        "Scope to request",
        |mirror, values| set_some(&mut mirror.oauth.scope, Ok(values.join(" ")))),
    Key::array("sasl.oauthbearer.extensions", UNSET, "PAIRS",
        "NAME=VALUE pairs, such as Confluent's logicalCluster",
        |mirror, values| set(&mut mirror.oauth.extensions, extensions(values))),
];

/// `sasl.oauthbearer.*` of a mirror.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OAuthConfig {
    /// `token.file`
    pub token_file: Option<PathBuf>,
    endpoint: Option<Endpoint>,
    client_id: Option<String>,
    /// `client.secret.file`
    pub secret_file: Option<PathBuf>,
    scope: Option<String>,
    extensions: Vec<String>,
    /// `ssl.*`
    pub tls_files: TlsFiles,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Endpoint {
    address: HostPort,
    has_tls: bool,
    path: String,
}

/// Everything that is needed to get a token.
pub struct TokenSource {
    config: OAuthConfig,
    route: Route,
}

/// Whom to ask for a token, and as which client.
pub struct TokenRequest<'a> {
    /// The server.
    pub address: &'a HostPort,
    /// The path of its token endpoint.
    pub path: &'a str,
    /// The way there.
    pub route: &'a Route,
    /// The client's id.
    pub client_id: &'a str,
    /// Its secret.
    pub secret: &'a str,
    /// The scope to request.
    pub scope: Option<&'a str>,
}

impl Endpoint {
    fn parse(text: &str) -> Result<Self, String> {
        let invalid = || "expected a URL such as https://login.example/oauth/token".to_owned();
        let (scheme, rest) = clean(text).split_once("://").ok_or_else(invalid)?;
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let has_tls = scheme.eq_ignore_ascii_case("https");
        let is_known = has_tls || scheme.eq_ignore_ascii_case("http");
        if !is_known || !path.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(invalid());
        }
        // A password with a slash would be taken for a port, and be repeated.
        let url = value::url(authority, &[]);
        let url = url.map_err(|error| if path.contains('@') { invalid() } else { error });
        let address = url?.remote(if has_tls { 443 } else { 80 })?;
        if !has_tls && !address.is_loopback() {
            return Err(
                "the client secret must not cross the network in clear text; use https".into(),
            );
        }
        Ok(Self {
            address,
            has_tls,
            path: format!("/{path}"),
        })
    }
}

impl OAuthConfig {
    /// `is_used` says whether the mechanism is OAUTHBEARER.
    pub(crate) fn check(&self, is_used: bool) -> Result<(), String> {
        let of_server = [
            self.endpoint.is_some(),
            self.client_id.is_some(),
            self.secret_file.is_some(),
        ];
        let is_complete = of_server == [self.token_file.is_none(); 3];
        match (is_used, is_complete) {
            (true, false) => Err(format!(
                "{PREFIX}token.file, or else token.endpoint.url with client.id and \
                 client.secret.file, is needed for OAUTHBEARER"
            )),
            (false, _) if *self != Self::default() => Err(format!(
                "{PREFIX}* is of no use without sasl.mechanism OAUTHBEARER"
            )),
            _ => self
                .tls_files
                .check()
                .map_err(|reason| format!("{PREFIX}{reason}")),
        }
    }

    /// Reads `token.file`.
    pub(crate) fn read_token(&self) -> Result<String, ConfigError> {
        let key = "sasl.oauthbearer.token.file";
        let file = self
            .token_file
            .as_ref()
            .ok_or_else(|| Position::key(key).error_with_message(format!("{key} is missing")))?;
        let token = Some(required_password(key, file)?).filter(|text| is_token(text.trim()));
        token.ok_or_else(|| {
            let reason = "the bearer token is empty or contains spaces";
            ConfigError::in_file(key, file.display(), reason)
        })
    }

    /// Checks the files. A token file may be missing until whatever writes it has run.
    pub(crate) fn load(&self, proxy: &ProxyConfig) -> Result<TokenSource, ConfigError> {
        let has_tls = self.endpoint.as_ref().is_some_and(|one| one.has_tls);
        let route = match has_tls {
            true => Route::load(proxy, Some(&self.tls_files), &TLS_KEYS)?,
            false => Route::default(),
        };
        let source = TokenSource {
            config: self.clone(),
            route,
        };
        source.secret().map(|_| source)
    }
}

fn extensions(values: &[String]) -> Result<Vec<String>, String> {
    let parse = |pair: &str| {
        let name = pair.split_once('=').map_or("", |(name, _)| name);
        let is_name = name.bytes().all(|byte| byte.is_ascii_alphabetic());
        match is_name && !["", "auth"].contains(&name) && !pair.contains(char::is_control) {
            true => Ok(pair.to_owned()),
            false => Err("expected NAME=VALUE, with a name of letters".to_owned()),
        }
    };
    values.iter().flat_map(|one| list(one)).map(parse).collect()
}

fn is_token(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic())
}

impl TokenSource {
    /// The source of a command, from a mirror's keys `sasl.oauthbearer.*` without that prefix.
    ///
    /// # Errors
    /// One line that names the key.
    pub fn of_keys(values: &[(&str, &str)]) -> Result<Self, String> {
        let mut mirror = MirrorConfig::default();
        for (key, value) in values {
            let applied = mirror.apply(&format!("{PREFIX}{key}"), &[(*value).to_owned()]);
            applied.map_err(|reason| format!("{PREFIX}{key}: {}", reason.unwrap_or_default()))?;
        }
        mirror.oauth.check(true)?;
        Ok(mirror.oauth.load(&mirror.proxy)?)
    }

    /// Gets a token, and says after what time to get the next. `send` gets a token and its
    /// lifetime from the server, if there is one.
    ///
    /// # Errors
    /// One line for the operator.
    pub fn fetch(
        &self,
        send: impl FnOnce(&TokenRequest<'_>) -> Result<(String, Duration), String>,
    ) -> Result<(Credentials, Duration), String> {
        let (token, lifetime) = match &self.config.endpoint {
            None => (self.config.read_token()?, Duration::ZERO),
            Some(endpoint) => {
                let request = TokenRequest {
                    address: &endpoint.address,
                    path: &endpoint.path,
                    route: &self.route,
                    client_id: self.config.client_id.as_deref().unwrap_or_default(),
                    secret: &self.secret()?,
                    scope: self.config.scope.as_deref(),
                };
                send(&request).map_err(|reason| {
                    format!("OAuth server {}: {}", endpoint.address, printable(&reason))
                })?
            }
        };
        let token = token.trim();
        if !is_token(token) {
            return Err("the bearer token is empty or contains spaces".to_owned());
        }
        let refresh = (lifetime / 2).clamp(TOKEN_REFRESH_MIN, TOKEN_REFRESH_MAX);
        Ok((Credentials::bearer(token, &self.config.extensions), refresh))
    }

    fn secret(&self) -> Result<String, ConfigError> {
        let Some(file) = &self.config.secret_file else {
            return Ok(String::new());
        };
        required_password("sasl.oauthbearer.client.secret.file", file)
    }
}

impl fmt::Debug for TokenSource {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.config, formatter)
    }
}

#[cfg(test)]
mod tests {
    use super::Endpoint;

    #[test]
    fn the_secret_leaves_this_machine_only_through_tls() {
        let endpoint = Endpoint::parse("https://login.example/a/token?b=1").unwrap();
        assert_eq!(
            (&*endpoint.address.to_string(), &*endpoint.path),
            ("login.example:443", "/a/token?b=1")
        );
        Endpoint::parse("http://127.0.0.1:8080/token").unwrap();
        for url in [
            "http://login.example/token",
            "login.example",
            "https://a:b@c/",
            "https://a/b c",
        ] {
            Endpoint::parse(url).unwrap_err();
        }
    }
}
