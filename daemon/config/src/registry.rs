//! `schemas.*` of a mirror: the centre's schema registry, and requests to it.
//!
//! Invariant         the password goes only to an https URL or to this machine.

use std::path::PathBuf;
use std::sync::Arc;

use mirror::schemas::SchemaOptions;
use runtime::http::proxy::{self, Proxy};
use runtime::http::{HttpError, Request, Response, basic_authorization, host_header};
use runtime::stream::blocking::BlockingStream;
use runtime::stream::refusal::{ClientKeys, explain_to_client};
use runtime::stream::tls_error;
use rustls::ClientConfig;

use crate::HostPort;
use crate::mirror::MirrorConfig;
use crate::security::{client_tls, required_password};
use crate::tls_files::TlsFiles;
use crate::value::{self, clean, path, printable};

/// What a request and its response take on the link beyond their bodies: headers and TCP.
const OVERHEAD_BYTES: u64 = 700;

/// The same for a TLS handshake with the server's certificates.
const HANDSHAKE_BYTES: u64 = 6_000;

const MEDIA_TYPE: &str = "application/vnd.schemaregistry.v1+json";

/// The keys as the operator has set them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegistryConfig {
    url: Option<Url>,
    username: Option<String>,
    /// `password.file`
    pub password_file: Option<PathBuf>,
    /// `ca.location`
    pub authorities: Option<PathBuf>,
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
        if authority.contains('@') {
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
    pub(crate) fn apply(&mut self, key: &str, text: &str) -> Result<(), Option<String>> {
        match key {
            "url" => self.url = Some(Url::parse(text)?),
            "username" => self.username = Some(clean(text).to_owned()),
            "password.file" => self.password_file = Some(path(text)?),
            "ca.location" => self.authorities = Some(path(text)?),
            _ => return Err(None),
        }
        Ok(())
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
            Some(_) | None => return Ok(()),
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
    url: Url,
    tls: Option<Arc<ClientConfig>>,
    proxy: Option<Proxy>,
    authorization: Option<String>,
}

/// A response, and about the bytes that it and its request took on the link.
pub struct Exchange {
    /// The HTTP status.
    pub status: u16,
    /// The body.
    pub body: Vec<u8>,
    /// Bytes to the registry.
    pub sent_bytes: u64,
    /// Bytes from it.
    pub received_bytes: u64,
}

impl RemoteRegistry {
    /// Reads the files of a mirror that has a `schemas.url`.
    ///
    /// # Errors
    /// One line that names the key and the file.
    pub fn load(mirror: &MirrorConfig) -> Result<Self, String> {
        let config = &mirror.schemas;
        let url = config.url.clone().ok_or("schemas.url is missing")?;
        let authorities = config
            .authorities
            .as_ref()
            .or(mirror.tls_files.authorities.as_ref());
        let files = TlsFiles {
            authorities: authorities.cloned(),
            ..mirror.tls_files.clone()
        };
        let names = [
            "schemas.ca.location",
            "ssl.certificate.location",
            "ssl.key.location",
        ];
        let tls = url.has_tls.then(|| client_tls(&files, names)).transpose()?;
        let login = config
            .username
            .as_ref()
            .zip(config.password_file.as_ref())
            .map(|(username, file)| {
                let password = required_password("schemas.password.file", file);
                password.map(|password| basic_authorization(username, &password))
            });
        Ok(Self {
            url,
            tls: tls.map(Arc::new),
            proxy: mirror.proxy.load()?,
            authorization: login.transpose()?,
        })
    }

    /// Sends one request. It blocks.
    ///
    /// # Errors
    /// One line for the operator.
    pub fn send(&self, method: &str, path: &str, body: &str) -> Result<Exchange, String> {
        let response = self
            .exchange(method, path, body)
            .map_err(|error| self.explain(&error))?;
        let handshake_bytes = if self.url.has_tls { HANDSHAKE_BYTES } else { 0 };
        Ok(Exchange {
            status: response.status,
            sent_bytes: OVERHEAD_BYTES + body.len() as u64,
            received_bytes: OVERHEAD_BYTES + handshake_bytes + response.body.len() as u64,
            body: response.body,
        })
    }

    fn exchange(&self, method: &str, path: &str, body: &str) -> Result<Response, HttpError> {
        let Url {
            address: HostPort { host, port },
            has_tls,
            prefix,
        } = &self.url;
        let mut headers = vec![("Accept", MEDIA_TYPE), ("Content-Type", MEDIA_TYPE)];
        headers.extend(
            self.authorization
                .iter()
                .map(|one| ("Authorization", one.as_str())),
        );
        let request = Request {
            method,
            path: &format!("{prefix}{path}"),
            host: &host_header(host, *port, *has_tls),
            headers: &headers,
            body: body.as_bytes(),
        };
        let socket = proxy::connect(host, *port, self.proxy.as_ref())?;
        let stream = BlockingStream::new(socket, self.tls.clone(), host)?;
        request.send(stream, schema::limits::BODY_BYTES_MAX as u64)
    }

    fn explain(&self, error: &HttpError) -> String {
        let keys = ClientKeys {
            authorities: "schemas.ca.location",
            certificate: "ssl.certificate.location",
        };
        let address = &self.url.address;
        let reason = match error {
            HttpError::Io(error) => tls_error(error).map_or_else(
                || error.to_string(),
                |cause| {
                    format!(
                        "TLS: {}",
                        explain_to_client(cause, Some(&address.host), keys)
                    )
                },
            ),
            HttpError::NotHttp(_) | HttpError::Incomplete | HttpError::TooLarge(_) => {
                error.to_string()
            }
        };
        format!("schema registry {address}: {}", printable(&reason))
    }
}
