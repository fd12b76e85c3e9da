//! A blocking connection to a broker with a mirror's TLS and SASL settings.

use daemon_config::HostPort;
use daemon_config::security::Security;
use daemon_runtime::stream::refusal::ClientKeys;
use kafka_lite::api::RequestMessage;
use kafka_lite::sasl::nonce;

use crate::blocking::BlockingStream;
use crate::kafka_client::Client;
pub use crate::kafka_client::Frame;
use crate::kafka_problem::{Advice, Peer};
pub use crate::kafka_problem::{Problem, ProblemKind};
use crate::{Meter, token};

/// The last version of Produce and of Fetch that names topics. A missing topic has no id.
pub const NAMED_TOPICS_VERSION: i16 = 12;

/// Largest response that is read. Doctor may run next to a broker on a very small board.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

const CHECK_PROTOCOL: &str = "check that the port and security.protocol match the listener";

const DIAL_ADVICE: &str = "check the address, DNS, the uplink and firewalls";

/// In terms of the keys of a mirror.
const ADVICE: Advice = Advice {
    tls_keys: ClientKeys::CONFIGURATION,
    server_certificate: "check ssl.ca.location, ssl.server.name and the clock",
    client_certificate: "check ssl.certificate.location and ssl.key.location",
    add_tls: "set security.protocol to SSL or SASL_SSL",
    remove_tls: CHECK_PROTOCOL,
    add_login: "set security.protocol and the keys sasl.*",
    remove_login: CHECK_PROTOCOL,
    mechanism: "change sasl.mechanism",
    password: "check sasl.username and sasl.password.file",
    token: "check the keys sasl.oauthbearer.*, and that the token has not expired",
    other: CHECK_PROTOCOL,
};

/// An open and authenticated connection.
pub struct Connection {
    client: Client,
}

impl Connection {
    /// Connects and logs in.
    ///
    /// # Errors
    /// The step that failed.
    pub fn open(address: &HostPort, security: &Security, meter: &Meter) -> Result<Self, Problem> {
        Self::open_as(
            daemon_config::limits::DOCTOR_CLIENT_ID,
            address,
            security,
            meter,
        )
    }

    /// As [`Self::open`], with this client id.
    pub(crate) fn open_as(
        client_id: &'static str,
        address: &HostPort,
        security: &Security,
        meter: &Meter,
    ) -> Result<Self, Problem> {
        let peer = Peer {
            address: address.clone(),
            advice: &ADVICE,
        };
        let stream = BlockingStream::dial(address, &security.route, meter)
            .map_err(|error| peer.dial_problem(&error, DIAL_ADVICE))?
            .secure(address, &security.route)
            .map_err(|error| peer.handshake_problem(&error))?;
        let mut client = Client::new(stream, peer, client_id, RESPONSE_BYTES_MAX);
        client.negotiate(0, None)?;
        if let Some(login) = &security.login {
            let mut login = login.clone();
            if let Some(tokens) = &security.tokens {
                let advice = "check the keys sasl.oauthbearer.* of the mirror";
                (login.credentials, _) =
                    token::fetch(tokens, meter).map_err(|line| Problem::new(line, advice))?;
            }
            client.authenticate(&login.credentials, &nonce(&login.nonce_key, 0), None)?;
        }
        Ok(Self { client })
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
        let version = self.client.version_of(Q::API, newest)?;
        let sent = self.client.send(version, request)?;
        self.client.receive(sent, None)
    }

    /// As [`Self::call_up_to`]; `None` if the response is too large, which ends the connection.
    pub(crate) fn call_unless_too_large<'a, Q: RequestMessage<'a>>(
        &mut self,
        newest: i16,
        request: &Q,
    ) -> Result<Option<Frame>, Problem> {
        match self.call_up_to(newest, request) {
            // The broker has spoken the protocol before, so only the length is unacceptable.
            Err(problem) if problem.kind == ProblemKind::InvalidLength => Ok(None),
            result => result.map(Some),
        }
    }
}
