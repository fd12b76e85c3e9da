//! The failures of the blocking Kafka client, in words.
//!
//! Commands and probes describe a failure alike. Only their [`Advice`] differs: a command names its
//! flags, and a probe the keys of a mirror.

use std::fmt;
use std::io::{self, ErrorKind};

use daemon_config::HostPort;
use daemon_runtime::stream::refusal::{ClientKeys, explain_to_client};
use daemon_runtime::stream::tls_error;
use health::text::printable;
use kafka_lite::api::ApiKey;
use kafka_lite::error::{DecodeError, EncodeError};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::sasl::{Credentials, Mechanism};
use rustls::Error::{AlertReceived, InvalidCertificate};

/// Why a cluster cannot be used, and what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// What a caller can act on.
    pub kind: ProblemKind,
    /// What is wrong.
    pub detail: String,
    /// What to do; may be empty.
    pub advice: String,
    /// The cluster has accepted the login, and has denied access to a topic.
    pub is_denied: bool,
}

/// The failures that callers tell apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProblemKind {
    /// No connection could be opened.
    Unreachable,
    /// The connection broke during a call, whose outcome is unknown.
    Lost,
    /// As `Lost`, because the response began with an unacceptable length.
    InvalidLength,
    /// The broker has no version of the API in common with us.
    Unsupported,
    /// The broker has refused the user, the password or the token.
    LoginRefused,
    /// Any other.
    Other,
}

/// What a user of the client is advised to do. An empty text gives no advice.
#[derive(Debug)]
pub struct Advice {
    /// The names of the TLS settings.
    pub tls_keys: ClientKeys,
    /// The server's certificate is invalid.
    pub server_certificate: &'static str,
    /// The server has refused the TLS handshake.
    pub client_certificate: &'static str,
    /// The listener requires TLS.
    pub add_tls: &'static str,
    /// The listener seems to have no TLS.
    pub remove_tls: &'static str,
    /// The listener seems to require a login.
    pub add_login: &'static str,
    /// The listener has no SASL.
    pub remove_login: &'static str,
    /// The listener does not offer the SASL mechanism.
    pub mechanism: &'static str,
    /// The password was refused.
    pub password: &'static str,
    /// The bearer token was refused.
    pub token: &'static str,
    /// Any other failure of an open connection.
    pub other: &'static str,
}

/// The broker that a client calls, and the advice for its failures.
#[derive(Clone, Debug)]
pub struct Peer {
    /// Where it listens.
    pub address: HostPort,
    /// In the terms of the client's user.
    pub advice: &'static Advice,
}

/// Why a call failed.
pub(crate) enum Cause {
    NoCommonVersion,
    Encode(EncodeError),
    Io(io::Error),
    /// The broker closed at the first request after `ApiVersions`, as a SASL listener does.
    ClosedAtFirstRequest,
    /// The response is a TLS alert.
    ExpectsTls,
    /// The response starts with an impossible length, like that of a web server.
    NotKafka(String),
    Decode(DecodeError),
    /// The response has the correlation id of another request.
    Mismatch {
        found: i32,
        expected: i32,
    },
    Refused(ErrorCode),
}

/// Why a SASL login failed, although its calls succeeded.
pub(crate) enum LoginCause<'a> {
    /// The broker refused the handshake, and offers these mechanisms.
    Handshake(ErrorCode, String),
    /// The broker refused the credentials, with this message.
    Rejected(ErrorCode, Option<&'a str>),
    /// The broker's part of the exchange is invalid.
    Exchange(String),
}

impl Problem {
    /// One of the kind [`ProblemKind::Other`].
    pub fn new(detail: impl Into<String>, advice: impl Into<String>) -> Self {
        Self::of_kind(ProblemKind::Other, detail.into(), advice)
    }

    fn of_kind(kind: ProblemKind, detail: String, advice: impl Into<String>) -> Self {
        Self {
            kind,
            detail,
            advice: advice.into(),
            is_denied: false,
        }
    }

    /// Appends to the advice.
    pub fn add_advice(&mut self, advice: &str) {
        if !self.advice.is_empty() {
            self.advice.push_str("; ");
        }
        self.advice.push_str(advice);
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.advice.as_str() {
            "" => formatter.write_str(&self.detail),
            advice => write!(formatter, "{}; {advice}", self.detail),
        }
    }
}

impl std::error::Error for Problem {}

impl Peer {
    /// No socket could be opened. The advice depends on how it was dialled.
    pub fn dial_problem(&self, error: &io::Error, advice: &str) -> Problem {
        let (reason, _) = self.explain(error);
        let detail = format!("cannot reach {}: {reason}", self.address);
        Problem::of_kind(ProblemKind::Unreachable, detail, advice)
    }

    /// The TLS handshake has failed.
    pub fn handshake_problem(&self, error: &io::Error) -> Problem {
        match is_closed(error) {
            true => self.dial_problem(error, self.advice.remove_tls),
            false => self.dial_problem(error, self.explain(error).1),
        }
    }

    pub(crate) fn call_problem(&self, api: ApiKey, cause: Cause) -> Problem {
        use ProblemKind::{InvalidLength, Lost, Other, Unsupported};
        let port_advice = wrong_port_advice(self.address.port, &cause);
        let other = self.advice.other;
        let (kind, reason, advice) = match cause {
            Cause::NoCommonVersion => {
                let reason = "the broker does not support it in a version that sluice supports";
                (Unsupported, reason.to_owned(), "upgrade the broker")
            }
            Cause::Encode(error) => (
                Other,
                format!("failed to encode the request: {error}"),
                other,
            ),
            Cause::Io(error) => {
                let (reason, advice) = self.explain(&error);
                (Lost, reason, advice)
            }
            Cause::ClosedAtFirstRequest => {
                let reason = format!("{CLOSED}, and probably requires a login");
                (Lost, reason, self.advice.add_login)
            }
            Cause::ExpectsTls => (
                Lost,
                "the listener speaks TLS".to_owned(),
                self.advice.add_tls,
            ),
            Cause::NotKafka(reason) => (
                InvalidLength,
                format!("this is no Kafka broker: {reason}"),
                other,
            ),
            Cause::Decode(error) => (
                Other,
                format!("failed to decode the response: {error}"),
                other,
            ),
            Cause::Mismatch { found, expected } => {
                let reason =
                    format!("the response has correlation id {found}, expected {expected}");
                (Other, reason, other)
            }
            Cause::Refused(code) => (Other, code.name().to_owned(), other),
        };
        let detail = format!("{} to {}: {reason}", api.name(), self.address);
        let mut problem = Problem::of_kind(kind, detail, advice);
        // Only the first request of a connection can have reached another kind of server.
        if let Some(advice) = port_advice.filter(|_| api == ApiKey::ApiVersions) {
            problem.add_advice(advice);
        }
        problem
    }

    pub(crate) fn login_problem(
        &self,
        credentials: &Credentials,
        cause: LoginCause<'_>,
    ) -> Problem {
        use ProblemKind::{LoginRefused, Other};
        let credentials_advice = match credentials.mechanism == Mechanism::OAuthBearer {
            true => self.advice.token,
            false => self.advice.password,
        };
        let (kind, reason, advice) = match cause {
            LoginCause::Handshake(code @ ErrorCode::IllegalSaslState, _) => {
                let reason = format!("{}: this listener takes no password", code.name());
                (Other, reason, self.advice.remove_login)
            }
            LoginCause::Handshake(code, offered) => {
                let reason = format!("{}: the listener offers {offered}", code.name());
                (Other, reason, self.advice.mechanism)
            }
            LoginCause::Rejected(code, message) => {
                let message = message.filter(|text| !text.is_empty());
                let message = message.unwrap_or("the broker gave no further reason");
                (
                    LoginRefused,
                    format!("{}: {message}", code.name()),
                    credentials_advice,
                )
            }
            LoginCause::Exchange(reason) => (Other, reason, credentials_advice),
        };
        let subject = match credentials.username.as_str() {
            "" => "login with a token".to_owned(),
            username => format!("login of {username}"),
        };
        let (address, mechanism) = (&self.address, credentials.mechanism.name());
        let reason = printable(&one_line(&reason));
        let detail = format!("{subject} at {address} ({mechanism}): {reason}");
        Problem::of_kind(kind, detail, advice)
    }

    /// The reason and the advice for an error of the socket or of TLS.
    fn explain(&self, error: &io::Error) -> (String, &'static str) {
        let tls = tls_error(error);
        let advice = match tls {
            Some(InvalidCertificate(_)) => self.advice.server_certificate,
            Some(AlertReceived(_)) => self.advice.client_certificate,
            _ => self.advice.other,
        };
        let Some(cause) = tls else {
            return (system_words(error), advice);
        };
        let reason = explain_to_client(cause, Some(&self.address.host), self.advice.tls_keys);
        (format!("TLS: {reason}"), advice)
    }
}

/// What to check if a request to this port has failed as at another kind of server.
fn wrong_port_advice(port: u16, cause: &Cause) -> Option<&'static str> {
    let is_foreign = matches!(cause, Cause::NotKafka(_))
        || matches!(cause, Cause::Io(error) if is_closed(error));
    match port {
        1883 | 8883 => Some("this is MQTT's port; Kafka's is usually 9092, or 9093 with TLS"),
        9644 => Some("this is the admin port; Kafka's is usually 9092, or 9093 with TLS"),
        _ => is_foreign.then_some("is this an MQTT or HTTP port, or does it need TLS?"),
    }
}

/// Whether the other side has closed the connection.
fn is_closed(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset
    )
}

/// What the system says, in few words: the kinds that everybody meets, else its own text.
#[must_use]
pub fn system_words(error: &io::Error) -> String {
    let kind = error.kind();
    let words = SYSTEM_WORDS.iter().find(|(known, _)| *known == kind);
    words.map_or_else(
        || one_line(&error.to_string()),
        |(_, words)| (*words).to_owned(),
    )
}

const CLOSED: &str = "the broker closed the connection";

/// Kinds of failures that everybody meets.
const SYSTEM_WORDS: [(ErrorKind, &str); 8] = [
    (ErrorKind::ConnectionRefused, "connection refused"),
    (ErrorKind::ConnectionReset, "the connection was reset"),
    (ErrorKind::BrokenPipe, "the connection was reset"),
    (ErrorKind::UnexpectedEof, CLOSED),
    (ErrorKind::TimedOut, "timeout waiting for the response"),
    (ErrorKind::WouldBlock, "timeout waiting for the response"),
    (ErrorKind::HostUnreachable, "no route to host"),
    (ErrorKind::NetworkUnreachable, "no route to host"),
];

/// The text with single spaces for all white space.
pub fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}
