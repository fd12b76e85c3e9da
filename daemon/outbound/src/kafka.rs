//! A blocking connection to a broker with a mirror's TLS and SASL settings.

use std::io::{self, ErrorKind, Read, Write};

use config::HostPort;
use config::security::Security;
use kafka_lite::api::api_versions::{ApiVersion, ApiVersionsRequest, ApiVersionsResponse};
use kafka_lite::api::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use kafka_lite::api::sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};
use kafka_lite::api::{RequestMessage, ResponseMessage, decode_body, encode_request};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::header::decode_response_header;
use kafka_lite::sasl::{Exchange, SaltedPassword, nonce};
use mirror::Login;
use runtime::stream::refusal::{ClientKeys, explain_to_client};

use crate::blocking::BlockingStream;
use crate::{Meter, token};

/// Largest response that is read. Doctor may run next to a broker on a very small board.
const RESPONSE_BYTES_MAX: u32 = 4 << 20;

const CHECK_PROTOCOL: &str = "check that the port and security.protocol match the listener";

/// Why a remote cluster cannot be used, and what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// What is wrong.
    pub detail: String,
    /// What to do.
    pub advice: String,
}

/// An open and authenticated connection.
pub struct Connection {
    address: HostPort,
    stream: BlockingStream,
    versions: Vec<ApiVersion>,
}

/// A response that is not decoded yet.
pub struct Frame {
    version: i16,
    bytes: Vec<u8>,
}

impl Problem {
    /// From its two parts.
    pub fn new(detail: impl Into<String>, advice: impl Into<String>) -> Self {
        let (detail, advice) = (detail.into(), advice.into());
        Self { detail, advice }
    }
}

impl Connection {
    /// Connects and logs in.
    ///
    /// # Errors
    /// The step that failed.
    pub fn open(address: &HostPort, security: &Security, meter: &Meter) -> Result<Self, Problem> {
        let stream = BlockingStream::dial(address, &security.route, meter).map_err(|error| {
            let detail = format!("cannot connect to {address}: {error}");
            Problem::new(detail, "check the address, DNS, the uplink and firewalls")
        })?;
        let stream = stream.secure(address, &security.route);
        let stream = stream.map_err(|error| transport_problem(address, &error))?;
        let mut connection = Self {
            address: address.clone(),
            stream,
            versions: Vec::new(),
        };
        let frame = connection.exchange(0, &ApiVersionsRequest::default())?;
        connection.versions = frame.decode::<ApiVersionsResponse<'_>>()?.api_keys;
        if let Some(login) = &security.login {
            let mut login = login.clone();
            if let Some(tokens) = &security.tokens {
                let advice = "check the keys sasl.oauthbearer.* of the mirror";
                (login.credentials, _) =
                    token::fetch(tokens, meter).map_err(|line| Problem::new(line, advice))?;
            }
            connection.authenticate(&login)?;
        }
        Ok(connection)
    }

    /// Sends a request in the highest common version and reads the response.
    ///
    /// # Errors
    /// The connection failed, or there is no common version.
    pub fn call<'a, Q: RequestMessage<'a>>(&mut self, request: &Q) -> Result<Frame, Problem> {
        let key = Q::API.key;
        let range = self.versions.iter().find(|one| one.api_key == key.code());
        let version = range.map(|range| range.max_version.min(Q::API.last));
        let version = version.filter(|version| Q::API.is_accepted(*version));
        let version = version.ok_or_else(|| {
            let detail = format!("{} does not support {}", self.address, key.name());
            Problem::new(detail, "upgrade the remote cluster")
        })?;
        self.exchange(version, request)
    }

    fn exchange<'a, Q: RequestMessage<'a>>(
        &mut self,
        version: i16,
        request: &Q,
    ) -> Result<Frame, Problem> {
        let encoded = encode_request(0, Some("sluice-doctor"), version, request);
        let encoded = encoded.map_err(|error| io::Error::other(error.to_string()));
        let bytes = encoded.and_then(|encoded| self.transfer(&encoded.pieces.concat()));
        let bytes = bytes.map_err(|error| transport_problem(&self.address, &error))?;
        Ok(Frame { version, bytes })
    }

    fn transfer(&mut self, request: &[u8]) -> io::Result<Vec<u8>> {
        self.stream.write_all(request)?;
        self.stream.flush()?;
        let mut prefix = [0; 4];
        self.stream.read_exact(&mut prefix)?;
        let length = u32::from_be_bytes(prefix);
        if length > RESPONSE_BYTES_MAX {
            return Err(io::Error::other(
                "the response is not in the Kafka protocol",
            ));
        }
        let mut bytes = vec![0; usize::try_from(length).unwrap_or(0)];
        self.stream.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    fn authenticate(&mut self, login: &Login) -> Result<(), Problem> {
        let mechanism = login.credentials.mechanism.name();
        let refused =
            |reason: &str, advice| Problem::new(format!("SASL {mechanism}: {reason}"), advice);
        let frame = self.call(&SaslHandshakeRequest {
            mechanism: mechanism.into(),
        })?;
        let response: SaslHandshakeResponse<'_> = frame.decode()?;
        if response.error_code == ErrorCode::UnsupportedSaslMechanism {
            let offered = format!("the broker offers {}", response.mechanisms.join(", "));
            return Err(refused(&offered, "change sasl.mechanism"));
        }
        if !response.error_code.is_none() {
            return Err(refused(response.error_code.name(), CHECK_PROTOCOL));
        }
        let rejected = |reason: &str| refused(reason, "check sasl.username and sasl.password.file");
        let mut exchange = Exchange::new(&login.credentials, &nonce(&login.nonce_key, 0));
        let mut salted = SaltedPassword::default();
        let mut next = Some(exchange.first());
        while let Some(token) = next {
            let auth_bytes = token.into();
            let frame = self.call(&SaslAuthenticateRequest { auth_bytes })?;
            let response: SaslAuthenticateResponse<'_> = frame.decode()?;
            if !response.error_code.is_none() {
                return Err(rejected(
                    exchange
                        .refusal()
                        .unwrap_or_else(|| response.error_code.name()),
                ));
            }
            let responded = exchange.respond(&mut salted, &response.auth_bytes);
            next = responded.map_err(|error| rejected(&error.to_string()))?;
        }
        Ok(())
    }
}

impl Frame {
    /// Decodes it.
    ///
    /// # Errors
    /// It is not a valid response.
    pub fn decode<'a, R: ResponseMessage<'a>>(&'a self) -> Result<R, Problem> {
        decode_response_header(R::API, self.version, &self.bytes)
            .and_then(|(_, body)| decode_body(self.version, body))
            .map_err(|error| {
                let detail = format!("invalid {} response: {error}", R::API.key.name());
                Problem::new(detail, CHECK_PROTOCOL)
            })
    }
}

fn transport_problem(address: &HostPort, error: &io::Error) -> Problem {
    use rustls::Error::{AlertReceived, InvalidCertificate};
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref());
    let advice = match tls {
        Some(InvalidCertificate(_)) => "check ssl.ca.location, ssl.server.name and the clock",
        Some(AlertReceived(_)) => "check ssl.certificate.location and ssl.key.location",
        _ => CHECK_PROTOCOL,
    };
    let detail = if let Some(cause) = tls {
        let reason = explain_to_client(cause, Some(&address.host), ClientKeys::CONFIGURATION);
        format!("{address}: TLS: {reason}")
    } else if error.kind() == ErrorKind::UnexpectedEof {
        format!("{address} closed the connection")
    } else if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) {
        format!("{address} does not respond")
    } else {
        format!("{address}: {error}")
    };
    Problem::new(detail, advice)
}
