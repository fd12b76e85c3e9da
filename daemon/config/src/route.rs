//! The way to another system, with the contents of its files: a proxy and TLS.

use std::sync::Arc;

use daemon_runtime::stream::refusal::ClientKeys;
use rustls::ClientConfig;

use crate::proxy::{Proxy, ProxyConfig};
use crate::security::client_tls;
use crate::tls_files::TlsFiles;
use crate::{ConfigError, HostPort};

/// The keys of the authorities, the certificate and its private key, for error messages.
pub type TlsKeys = [&'static str; 3];

/// Those of mirrors and bridges.
pub const SSL_KEYS: TlsKeys = [
    "ssl.ca.location",
    "ssl.certificate.location",
    "ssl.key.location",
];

/// The default is a direct connection in clear text.
#[derive(Clone, Debug, Default)]
pub struct Route {
    /// With `proxy.url`.
    pub proxy: Option<Proxy>,
    /// With TLS.
    pub tls: Option<Tls>,
}

/// The client's side of TLS.
#[derive(Clone, Debug)]
pub struct Tls {
    /// The authorities and the client's certificate.
    pub config: Arc<ClientConfig>,
    /// The keys that errors name.
    pub keys: ClientKeys,
    server_name: Option<String>,
}

impl Tls {
    pub(crate) fn load(files: &TlsFiles, keys: &TlsKeys) -> Result<Self, ConfigError> {
        let [authorities, certificate, _] = *keys;
        Ok(Self {
            config: Arc::new(client_tls(files, *keys)?),
            keys: ClientKeys {
                authorities,
                certificate,
            },
            server_name: files.server_name.clone(),
        })
    }
}

impl Route {
    /// Reads the files.
    ///
    /// # Errors
    /// One line that names the key and the file.
    pub fn load(
        proxy: &ProxyConfig,
        tls: Option<&TlsFiles>,
        keys: &TlsKeys,
    ) -> Result<Self, ConfigError> {
        Ok(Self {
            proxy: proxy.load()?,
            tls: tls.map(|files| Tls::load(files, keys)).transpose()?,
        })
    }

    /// Offers these application protocols in the handshake.
    #[must_use]
    pub fn with_alpn(mut self, protocols: &[String]) -> Self {
        if let Some(tls) = &mut self.tls {
            let protocols = protocols.iter().map(|name| name.as_bytes().to_vec());
            Arc::make_mut(&mut tls.config).alpn_protocols = protocols.collect();
        }
        self
    }

    /// The name that the certificate of `target` must have.
    pub fn server_name<'a>(&'a self, target: &'a HostPort) -> &'a str {
        let name = self.tls.as_ref().and_then(|tls| tls.server_name.as_deref());
        name.unwrap_or(&target.host)
    }
}
