//! The blocking Kafka client of commands and probes: framing, versions (KIP-35, KIP-511) and SASL.
//!
//! One request is in flight at a time.

use std::io::{self, ErrorKind, Read, Write};
use std::time::{Duration, Instant};

use daemon_config::HostPort;
use kafka_lite::api::api_versions::{
    ApiVersion, ApiVersionsRequest, ApiVersionsResponse, OWN_SOFTWARE,
};
use kafka_lite::api::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use kafka_lite::api::sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};
use kafka_lite::api::{
    ApiKey, ApiTable, RequestMessage, ResponseMessage, decode_body, encode_request,
};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::frame::{FrameSplitter, FrameStatus, LENGTH_PREFIX_BYTES};
use kafka_lite::header::decode_response_header;
use kafka_lite::sasl::{Credentials, Exchange, SaltedPassword};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::blocking::BlockingStream;
use crate::kafka_problem::{Cause, LoginCause, Peer, Problem};

/// The start of the alert that a TLS listener sends to a client without TLS.
pub const TLS_ALERT: [u8; 2] = [0x15, 0x03];

/// A connection to one broker. Without a timeout, a call has only the timeouts of the socket.
#[derive(Debug)]
pub struct Client {
    id: &'static str,
    peer: Peer,
    stream: BlockingStream,
    splitter: FrameSplitter,
    next_correlation_id: i32,
    versions: Vec<ApiVersion>,
    /// See [`ApiVersionsResponse::local_socket`].
    local_socket: Option<String>,
    has_failed: bool,
    /// The middle of the session, after whose end the broker closes the connection (KIP-368).
    replace_at: Option<Instant>,
}

/// A request that was sent.
#[derive(Clone, Copy, Debug)]
pub struct Sent {
    api: ApiKey,
    version: i16,
    correlation_id: i32,
}

/// A response that is not decoded yet.
#[derive(Debug)]
pub struct Frame {
    peer: Peer,
    request: Sent,
    bytes: Vec<u8>,
}

impl Client {
    /// A client with this client id. [`Self::negotiate`] comes next.
    pub fn new(
        stream: BlockingStream,
        peer: Peer,
        id: &'static str,
        response_bytes_max: usize,
    ) -> Self {
        Self {
            id,
            peer,
            stream,
            splitter: FrameSplitter::for_responses(response_bytes_max),
            next_correlation_id: 0,
            versions: Vec::new(),
            local_socket: None,
            has_failed: false,
            replace_at: None,
        }
    }

    /// Where the connection goes.
    pub const fn address(&self) -> &HostPort {
        &self.peer.address
    }

    /// Asks for the broker's versions: in `version`, or in version 0 if the broker lacks that.
    ///
    /// # Errors
    /// The call failed.
    pub fn negotiate(&mut self, version: i16, timeout: Option<Duration>) -> Result<(), Problem> {
        let request = ApiVersionsRequest {
            client_software_name: OWN_SOFTWARE.into(),
            client_software_version: env!("CARGO_PKG_VERSION").into(),
        };
        let sent = self.send(version, &request)?;
        let frame = self.receive(sent, timeout)?;
        let oldest = frame.decode_as::<ApiVersionsResponse<'_>>(0);
        if version > 0 && oldest.is_ok_and(|one| one.error_code == ErrorCode::UnsupportedVersion) {
            return self.negotiate(0, timeout);
        }
        let response: ApiVersionsResponse<'_> = frame.decode()?;
        if !response.error_code.is_none() {
            return Err(self
                .peer
                .call_problem(sent.api, Cause::Refused(response.error_code)));
        }
        self.local_socket = response.local_socket.as_deref().map(str::to_owned);
        self.versions = response.api_keys;
        Ok(())
    }

    /// What a Sluice broker has said about its local socket during [`Self::negotiate`].
    pub fn local_socket(&self) -> Option<&str> {
        self.local_socket.as_deref()
    }

    /// Logs in with SASL. The timeout applies to each step.
    ///
    /// # Errors
    /// A call failed, or the broker refused.
    pub fn authenticate(
        &mut self,
        credentials: &Credentials,
        nonce: &str,
        timeout: Option<Duration>,
    ) -> Result<(), Problem> {
        let mechanism = credentials.mechanism.name().into();
        let frame = self.call(&SaslHandshakeRequest { mechanism }, timeout)?;
        let response: SaslHandshakeResponse<'_> = frame.decode()?;
        if !response.error_code.is_none() {
            let cause = LoginCause::Handshake(response.error_code, response.mechanisms.join(", "));
            return Err(self.peer.login_problem(credentials, cause));
        }
        let mut exchange = Exchange::new(credentials, nonce);
        let mut salted = SaltedPassword::default();
        let mut next = Some(exchange.first());
        while let Some(token) = next {
            let auth_bytes = token.into();
            let frame = self.call(&SaslAuthenticateRequest { auth_bytes }, timeout)?;
            let response: SaslAuthenticateResponse<'_> = frame.decode()?;
            if !response.error_code.is_none() {
                let message = exchange.refusal().or(response.error_message.as_deref());
                let cause = LoginCause::Rejected(response.error_code, message);
                return Err(self.peer.login_problem(credentials, cause));
            }
            let lifetime_ms = u64::try_from(response.session_lifetime_ms).unwrap_or(0);
            if lifetime_ms > 0 {
                let half = Duration::from_millis(lifetime_ms) / 2;
                self.replace_at = Instant::now().checked_add(half);
            }
            let responded = exchange.respond(&mut salted, &response.auth_bytes);
            let responded = responded.map_err(|error| LoginCause::Exchange(error.to_string()));
            next = responded.map_err(|cause| self.peer.login_problem(credentials, cause))?;
        }
        Ok(())
    }

    /// The highest version up to `newest` that both sides support.
    ///
    /// # Errors
    /// There is none.
    pub fn version_of(&self, table: &ApiTable, newest: i16) -> Result<i16, Problem> {
        let key = table.key;
        let range = self.versions.iter().find(|one| one.api_key == key.code());
        let common = range.and_then(|range| {
            let version = range.max_version.min(table.last).min(newest);
            let first = range.min_version.max(table.first_advertised);
            (version >= first && table.is_accepted(version)).then_some(version)
        });
        common.ok_or_else(|| self.peer.call_problem(key, Cause::NoCommonVersion))
    }

    /// Sends a request in the highest common version, and reads its response.
    ///
    /// # Errors
    /// The call failed.
    pub fn call<'a, Q: RequestMessage<'a>>(
        &mut self,
        request: &Q,
        timeout: Option<Duration>,
    ) -> Result<Frame, Problem> {
        let sent = self.send(self.version_of(Q::API, i16::MAX)?, request)?;
        self.receive(sent, timeout)
    }

    /// The first half of a call.
    ///
    /// # Errors
    /// The call failed.
    pub fn send<'a, Q: RequestMessage<'a>>(
        &mut self,
        version: i16,
        request: &Q,
    ) -> Result<Sent, Problem> {
        let (api, correlation_id) = (Q::API.key, self.next_correlation_id);
        self.next_correlation_id = correlation_id.wrapping_add(1);
        let frame = encode_request(correlation_id, Some(self.id), version, request);
        let frame = frame.map_err(|error| self.peer.call_problem(api, Cause::Encode(error)))?;
        for piece in &frame.pieces {
            let written = self.stream.write_all(piece);
            self.has_failed |= written.is_err();
            written.map_err(|error| self.peer.call_problem(api, Cause::Io(error)))?;
        }
        Ok(Sent {
            api,
            version,
            correlation_id,
        })
    }

    /// The second half of a call.
    ///
    /// # Errors
    /// The call failed.
    pub fn receive(&mut self, request: Sent, timeout: Option<Duration>) -> Result<Frame, Problem> {
        let read = self.read_frame(request, timeout.map(|timeout| Instant::now() + timeout));
        self.has_failed |= read.is_err();
        read.map_err(|cause| self.peer.call_problem(request.api, cause))
    }

    fn read_frame(&mut self, request: Sent, deadline: Option<Instant>) -> Result<Frame, Cause> {
        let mut prefix = [0_u8; LENGTH_PREFIX_BYTES];
        read_exact(&mut self.stream, &mut prefix, deadline).map_err(|error| {
            let is_first = request.correlation_id == 1 && request.api != ApiKey::SaslHandshake;
            match is_first && error.kind() == ErrorKind::UnexpectedEof {
                true => Cause::ClosedAtFirstRequest,
                false => Cause::Io(error),
            }
        })?;
        if prefix.starts_with(&TLS_ALERT) {
            return Err(Cause::ExpectsTls);
        }
        let status = self.splitter.poll_frame(&prefix);
        let (FrameStatus::BodyMissing { frame_end, .. } | FrameStatus::Complete { frame_end }) =
            status.map_err(|error| Cause::NotKafka(error.to_string()))?
        else {
            return Err(Cause::Io(ErrorKind::InvalidData.into()));
        };
        let mut bytes = vec![0; frame_end.saturating_sub(LENGTH_PREFIX_BYTES)];
        read_exact(&mut self.stream, &mut bytes, deadline).map_err(Cause::Io)?;
        let peer = self.peer.clone();
        Ok(Frame {
            peer,
            request,
            bytes,
        })
    }

    /// Whether nothing arrives for this long, not even the end of the connection.
    pub fn is_silent_for(&self, time: Duration) -> bool {
        let mut watched = [PollFd::new(self.stream.socket(), PollFlags::IN)];
        Timespec::try_from(time).is_ok_and(|time| poll(&mut watched, Some(&time)) == Ok(0))
    }

    /// Whether a call has failed halfway, or the broker has closed or sent something unasked.
    pub fn is_broken(&self) -> bool {
        let is_due = self.replace_at.is_some_and(|time| Instant::now() >= time);
        self.has_failed || is_due || !self.is_silent_for(Duration::ZERO)
    }
}

impl Frame {
    /// The version of the request.
    pub const fn version(&self) -> i16 {
        self.request.version
    }

    /// Decodes it.
    ///
    /// # Errors
    /// It is malformed, or belongs to another request.
    pub fn decode<'a, R: ResponseMessage<'a>>(&'a self) -> Result<R, Problem> {
        self.decode_as(self.version())
    }

    fn decode_as<'a, R: ResponseMessage<'a>>(&'a self, version: i16) -> Result<R, Problem> {
        let failed = |error| self.peer.call_problem(R::API.key, Cause::Decode(error));
        let (found, body) = decode_response_header(R::API, version, &self.bytes).map_err(failed)?;
        let expected = self.request.correlation_id;
        if found != expected {
            return Err(self
                .peer
                .call_problem(R::API.key, Cause::Mismatch { found, expected }));
        }
        decode_body(version, body).map_err(failed)
    }
}

/// Fills the buffer; every read gets what is left of the time.
fn read_exact(
    stream: &mut BlockingStream,
    buffer: &mut [u8],
    deadline: Option<Instant>,
) -> io::Result<()> {
    let Some(deadline) = deadline else {
        return stream.read_exact(buffer);
    };
    let mut filled = 0;
    while let Some(rest) = buffer.get_mut(filled..).filter(|rest| !rest.is_empty()) {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(ErrorKind::TimedOut.into());
        }
        stream.socket().set_read_timeout(Some(left))?;
        match stream.read(rest) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(count) => filled += count,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::time::{Duration, Instant};

    use super::read_exact;

    #[test]
    fn a_silent_peer_costs_the_deadline_and_no_more() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let mut stream = super::BlockingStream::new(socket, None, "localhost").unwrap();
        let start = Instant::now();
        let deadline = start + Duration::from_millis(50);
        read_exact(&mut stream, &mut [0; 4], Some(deadline)).unwrap_err();
        assert!(start.elapsed() >= Duration::from_millis(50));
        let is_timed = std::env::var_os("TEST_TIMING").is_some();
        assert!(!is_timed || start.elapsed() < Duration::from_secs(10));
    }
}
