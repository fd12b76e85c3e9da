//! A blocking connection to a broker with a mirror's TLS and SASL settings.

use std::io::{self, ErrorKind};

use config::HostPort;
use config::security::Security;
use kafka_lite::api::{ApiKey, RequestMessage, ResponseMessage};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::sasl::{Mechanism, nonce};
use runtime::stream::refusal::{ClientKeys, explain_to_client};

use crate::blocking::BlockingStream;
use crate::kafka_client::{self, CallError, Cause, Client, LoginError};
use crate::{Meter, token};

/// The last version of Produce and of Fetch that names topics. A missing topic has no id.
pub const NAMED_TOPICS_VERSION: i16 = 12;

/// Largest response that is read. Doctor may run next to a broker on a very small board.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

const CHECK_PROTOCOL: &str = "check that the port and security.protocol match the listener";

/// Why a remote cluster cannot be used, and what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// What is wrong.
    pub detail: String,
    /// What to do.
    pub advice: String,
    /// The cluster has accepted the login, and has denied access to a topic.
    pub is_denied: bool,
    /// A broker was reached, and has refused the user or the password.
    pub is_login_refused: bool,
}

/// An open and authenticated connection.
pub struct Connection {
    address: HostPort,
    client: Client,
}

/// A response that is not decoded yet.
pub struct Frame {
    address: HostPort,
    response: kafka_client::Frame,
}

impl Problem {
    /// From its two parts.
    pub fn new(detail: impl Into<String>, advice: impl Into<String>) -> Self {
        Self {
            detail: detail.into(),
            advice: advice.into(),
            is_denied: false,
            is_login_refused: false,
        }
    }
}

impl Connection {
    /// Connects and logs in.
    ///
    /// # Errors
    /// The step that failed.
    pub fn open(address: &HostPort, security: &Security, meter: &Meter) -> Result<Self, Problem> {
        Self::open_as("sluice-doctor", address, security, meter)
    }

    /// As [`Self::open`], with this client id.
    pub(crate) fn open_as(
        client_id: &'static str,
        address: &HostPort,
        security: &Security,
        meter: &Meter,
    ) -> Result<Self, Problem> {
        let stream = BlockingStream::dial(address, &security.route, meter).map_err(|error| {
            let detail = format!("cannot connect to {address}: {error}");
            Problem::new(detail, "check the address, DNS, the uplink and firewalls")
        })?;
        let stream = stream.secure(address, &security.route);
        let stream = stream.map_err(|error| transport_problem(address, &error))?;
        let mut client = Client::new(stream, client_id, RESPONSE_BYTES_MAX);
        let negotiated = client.negotiate(0, None);
        negotiated.map_err(|error| negotiation_problem(address, error))?;
        if let Some(login) = &security.login {
            let mut login = login.clone();
            if let Some(tokens) = &security.tokens {
                let advice = "check the keys sasl.oauthbearer.* of the mirror";
                (login.credentials, _) =
                    token::fetch(tokens, meter).map_err(|line| Problem::new(line, advice))?;
            }
            let mechanism = login.credentials.mechanism;
            client
                .authenticate(&login.credentials, &nonce(&login.nonce_key, 0), None)
                .map_err(|error| login_problem(address, mechanism, error))?;
        }
        let address = address.clone();
        Ok(Self { address, client })
    }

    /// Sends a request in the highest common version and reads the response.
    ///
    /// # Errors
    /// The connection failed, or there is no common version.
    pub fn call<'a, Q: RequestMessage<'a>>(&mut self, request: &Q) -> Result<Frame, Problem> {
        self.call_up_to(i16::MAX, request)
    }

    /// As [`Self::call`], in no version above `newest`.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub fn call_up_to<'a, Q: RequestMessage<'a>>(
        &mut self,
        newest: i16,
        request: &Q,
    ) -> Result<Frame, Problem> {
        let response = self.exchange(newest, request);
        response.map_err(|error| call_problem(&self.address, error))
    }

    /// As [`Self::call_up_to`]; `None` if the response is too large, which ends the connection.
    pub(crate) fn call_unless_too_large<'a, Q: RequestMessage<'a>>(
        &mut self,
        newest: i16,
        request: &Q,
    ) -> Result<Option<Frame>, Problem> {
        match self.exchange(newest, request) {
            Ok(frame) => Ok(Some(frame)),
            // The broker has spoken the protocol before, so only the length is unacceptable.
            Err(CallError(_, Cause::NotKafka(_))) => Ok(None),
            Err(error) => Err(call_problem(&self.address, error)),
        }
    }

    fn exchange<'a, Q: RequestMessage<'a>>(
        &mut self,
        newest: i16,
        request: &Q,
    ) -> Result<Frame, CallError> {
        let version = self.client.version_of(Q::API, newest)?;
        let sent = self.client.send(version, request)?;
        Ok(Frame {
            address: self.address.clone(),
            response: self.client.receive(sent, None)?,
        })
    }
}

impl Frame {
    /// Decodes it.
    ///
    /// # Errors
    /// It is not a valid response.
    pub fn decode<'a, R: ResponseMessage<'a>>(&'a self) -> Result<R, Problem> {
        let decoded = self.response.decode();
        decoded.map_err(|error| call_problem(&self.address, error))
    }
}

fn negotiation_problem(address: &HostPort, error: CallError) -> Problem {
    let advice = error.wrong_port_advice(address.port);
    let mut problem = call_problem(address, error);
    if let Some(advice) = advice {
        problem.advice = format!("{}; {advice}", problem.advice);
    }
    problem
}

fn call_problem(address: &HostPort, CallError(key, cause): CallError) -> Problem {
    let api = key.name();
    let detail = match cause {
        Cause::Io(error) => return transport_problem(address, &error),
        Cause::NoCommonVersion => {
            let detail = format!("{address} does not support {api}");
            return Problem::new(detail, "upgrade the remote cluster");
        }
        Cause::Encode(error) => format!("{address}: {error}"),
        Cause::ClosedAtFirstRequest if key != ApiKey::SaslHandshake => {
            let detail = format!("{address} closed the connection, and probably requires a login");
            return Problem::new(detail, "set security.protocol and the keys sasl.*");
        }
        Cause::ClosedAtFirstRequest => format!("{address} closed the connection"),
        Cause::ExpectsTls => {
            let detail = format!("{address} speaks TLS");
            return Problem::new(detail, "set security.protocol to SSL or SASL_SSL");
        }
        Cause::NotKafka(_) => {
            format!("{address}: the response is not in the Kafka protocol")
        }
        Cause::Decode(error) => format!("invalid {api} response: {error}"),
        Cause::Mismatch(reason) => format!("{api} from {address}: {reason}"),
        Cause::Refused(code) => format!("{api} of {address}: {}", code.name()),
    };
    Problem::new(detail, CHECK_PROTOCOL)
}

fn login_problem(address: &HostPort, mechanism: Mechanism, error: LoginError) -> Problem {
    let credentials = match mechanism == Mechanism::OAuthBearer {
        true => "check the keys sasl.oauthbearer.*, and that the token has not expired",
        false => "check sasl.username and sasl.password.file",
    };
    let is_login_refused = matches!(error, LoginError::Rejected { .. });
    let (reason, advice) = match error {
        LoginError::Call(error) => return call_problem(address, error),
        LoginError::Handshake(ErrorCode::UnsupportedSaslMechanism, offered) => (
            format!("the broker offers {offered}"),
            "change sasl.mechanism",
        ),
        LoginError::Handshake(code, _) => (code.name().to_owned(), CHECK_PROTOCOL),
        LoginError::Rejected { code, refusal, .. } => (
            refusal.unwrap_or_else(|| code.name().to_owned()),
            credentials,
        ),
        LoginError::Exchange(reason) => (reason, credentials),
    };
    Problem {
        is_login_refused,
        ..Problem::new(format!("SASL {}: {reason}", mechanism.name()), advice)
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
