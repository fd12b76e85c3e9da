//! How this command secures its connections to Kafka and admin listeners.
//!
//! One command has one identity, so it is set once, from the command line.

use std::io;
use std::net::TcpStream;
use std::sync::{Arc, OnceLock};

use daemon_config::oauth::TokenSource;
use daemon_outbound::blocking::BlockingStream;
use daemon_runtime::stream::refusal::{ClientKeys, explain_to_client};
use daemon_runtime::stream::tls_error;
use kafka_lite::sasl::Credentials;
use rustls::ClientConfig;

use super::limits::REQUEST_TIMEOUT;

/// The flags that an error of TLS names.
pub(crate) const TLS_FLAGS: ClientKeys = ClientKeys {
    authorities: "--tls-ca",
    certificate: "--tls-certificate",
};

static LOGIN: OnceLock<Arc<Login>> = OnceLock::new();

/// TLS and credentials; the default has neither.
#[derive(Default)]
pub struct Login {
    /// With TLS to Kafka listeners.
    pub tls: Option<Arc<ClientConfig>>,
    /// With TLS to the admin listener.
    pub admin_tls: Option<Arc<ClientConfig>>,
    /// For Kafka listeners.
    pub credentials: Option<Credentials>,
    /// For Kafka listeners with OAUTHBEARER, in place of `credentials`.
    pub tokens: Option<TokenSource>,
    /// The credentials as the value of an HTTP `Authorization` header.
    pub authorization: Option<String>,
    /// Nothing names brokers, so the default address stands for the broker of this machine.
    pub has_default_brokers: bool,
    /// Why the command must not ask the default admin listener.
    pub admin_refusal: Option<String>,
    /// The arguments with which another command reaches the same brokers. None is a secret.
    pub arguments: Vec<String>,
}

impl Login {
    /// Makes this the login of all connections. Only the first call counts.
    pub fn install(self) {
        LOGIN.get_or_init(|| Arc::new(self));
    }

    /// The login of this command.
    pub fn current() -> &'static Arc<Self> {
        LOGIN.get_or_init(Arc::default)
    }

    /// Whether it has neither TLS nor credentials for Kafka listeners.
    pub(crate) const fn is_anonymous(&self) -> bool {
        self.tls.is_none() && self.credentials.is_none() && self.tokens.is_none()
    }

    /// The credentials for a new connection. A bearer token is fetched anew, since it may have
    /// expired during a long command.
    pub(crate) fn fetch_credentials(&self) -> Result<Option<Credentials>, String> {
        let Some(tokens) = &self.tokens else {
            return Ok(self.credentials.clone());
        };
        let (credentials, _) =
            daemon_outbound::token::fetch(tokens, &daemon_outbound::Meter::default())?;
        Ok(Some(credentials))
    }
}

impl std::fmt::Debug for Login {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Login").finish_non_exhaustive()
    }
}

/// Performs the TLS handshake, if there is to be one.
///
/// # Errors
/// Why it failed, with what to check.
pub fn secure(
    socket: TcpStream,
    tls: Option<Arc<ClientConfig>>,
    host: &str,
) -> io::Result<BlockingStream> {
    socket.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    BlockingStream::new(socket, tls, host).map_err(|error| explain(error, Some(host)))
}

/// Adds to an error of TLS what to check.
pub fn explain(error: io::Error, host: Option<&str>) -> io::Error {
    let Some(cause) = tls_error(&error) else {
        return error;
    };
    io::Error::other(TlsFailure(explain_to_client(cause, host, TLS_FLAGS)))
}

/// A failure of TLS, with what to check.
#[derive(Debug, thiserror::Error)]
#[error("TLS: {0}")]
struct TlsFailure(String);

/// Whether [`explain`] has recognised this error as one of TLS.
pub fn is_tls_failure(error: &io::Error) -> bool {
    error
        .get_ref()
        .is_some_and(|inner| inner.is::<TlsFailure>())
}
