//! How this command secures its connections to Kafka and admin listeners.
//!
//! One command has one identity, so it is set once, from the command line.

use std::io;
use std::net::TcpStream;
use std::sync::{Arc, OnceLock};

use config::security::random_bytes;
use kafka_lite::api::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use kafka_lite::api::sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::sasl::{Credentials, Exchange, SaltedPassword, nonce};
use outbound::blocking::BlockingStream;
use runtime::stream::refusal::{ClientKeys, explain_to_client};
use runtime::stream::tls_error;
use rustls::ClientConfig;

use super::error::check;
use super::limits::REQUEST_TIMEOUT;
use super::{ClientError, Connection};

static LOGIN: OnceLock<Login> = OnceLock::new();

/// TLS and credentials; the default has neither.
#[derive(Default)]
pub struct Login {
    /// With TLS to Kafka listeners.
    pub tls: Option<Arc<ClientConfig>>,
    /// With TLS to the admin listener.
    pub admin_tls: Option<Arc<ClientConfig>>,
    /// For Kafka listeners.
    pub credentials: Option<Credentials>,
    /// The same as the value of an HTTP `Authorization` header.
    pub authorization: Option<String>,
}

impl Login {
    /// Makes this the login of all connections. Only the first call counts.
    pub fn install(self) {
        LOGIN.get_or_init(|| self);
    }

    /// The login of this command.
    pub fn current() -> &'static Self {
        LOGIN.get_or_init(Self::default)
    }

    /// Logs in with SASL, if there are credentials.
    ///
    /// # Errors
    /// The broker's refusal, or an error of a call.
    pub(super) fn authenticate(&self, connection: &mut Connection) -> Result<(), ClientError> {
        let Some(credentials) = &self.credentials else {
            return Ok(());
        };
        let subject = format!(
            "login of {} at {}",
            credentials.username,
            connection.address()
        );
        let mechanism = credentials.mechanism.name().into();
        let answer = connection.call(&SaslHandshakeRequest { mechanism })?;
        let response: SaslHandshakeResponse<'_> = answer.read()?;
        let reason = match response.error_code == ErrorCode::IllegalSaslState {
            true => "this listener takes no password; leave out --username".to_owned(),
            false => format!("the listener offers {}", response.mechanisms.join(", ")),
        };
        check(response.error_code, Some(&reason), || subject.clone())?;
        let key = random_bytes().map_err(ClientError::Other)?;
        let mut exchange = Exchange::new(credentials, &nonce(&key, 0));
        let mut salted = SaltedPassword::default();
        let mut next = Some(exchange.first());
        while let Some(token) = next {
            let auth_bytes = token.into();
            let answer = connection.call(&SaslAuthenticateRequest { auth_bytes })?;
            let response: SaslAuthenticateResponse<'_> = answer.read()?;
            check(
                response.error_code,
                response.error_message.as_deref(),
                || subject.clone(),
            )?;
            let responded = exchange.respond(&mut salted, &response.auth_bytes);
            next = responded.map_err(|error| ClientError::Other(format!("{subject}: {error}")))?;
        }
        Ok(())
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
    let keys = ClientKeys {
        authorities: "--tls-ca",
        certificate: "--tls-certificate",
    };
    io::Error::other(format!("TLS: {}", explain_to_client(cause, host, keys)))
}
