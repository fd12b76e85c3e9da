//! One connection to one broker: a request out, its answer in.
//!
//! What it is        blocking calls with a deadline, and the versions that both sides speak.
//! What it is not    pipelined: a call ends before the next begins.
//! Invariants        1. after an error in the middle of a call the connection is not used again.
//! Source            KIP-35, KIP-511 for ApiVersions.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

use config::address::Address;
use kafka_lite::api::api_versions::{ApiVersionsRequest, ApiVersionsResponse};
use kafka_lite::api::{
    ApiKey, ApiTable, RequestMessage, ResponseMessage, decode_body, encode_request,
};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::frame::{FrameSplitter, FrameStatus, LENGTH_PREFIX_BYTES};
use kafka_lite::header::decode_response_header;
use outbound::blocking::BlockingStream;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::error::{ClientError, check, system_words};
use super::limits::{ANSWER_GRACE, CONNECT_TIMEOUT, REQUEST_TIMEOUT, RESPONSE_BYTES_MAX};
use super::login::{Login, explain, secure};

/// The name that we give ourselves.
const CLIENT_ID: &str = "sluice";

/// Version of ApiVersions that is asked first; a broker that does not know it answers in version 0.
const API_VERSIONS_VERSION: i16 = 3;

/// How the alert begins that a TLS listener sends to a client without TLS.
pub const TLS_ALERT: [u8; 2] = [0x15, 0x03];

/// Between two looks whether an answer is still wanted.
const SILENCE: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 500_000_000,
};

/// An open connection, its versions known.
#[derive(Debug)]
pub struct Connection {
    address: Address,
    stream: BlockingStream,
    splitter: FrameSplitter,
    next_correlation_id: i32,
    versions: BTreeMap<i16, (i16, i16)>,
    is_broken: bool,
}

/// An answer as it came; [`Answer::read`] borrows the message from it.
#[derive(Debug)]
pub struct Answer {
    address: Address,
    version: i16,
    correlation_id: i32,
    frame: Vec<u8>,
}

impl Connection {
    /// Connects, asks for the versions and logs in.
    ///
    /// # Errors
    /// [`ClientError::Unreachable`] when no connection can be opened; others if the first call
    /// fails.
    pub fn open(address: &Address) -> Result<Self, ClientError> {
        let stream = dial((address.host.as_str(), address.port))
            .and_then(|socket| secure(socket, Login::current().tls.clone(), &address.host))
            .map_err(|error| unreachable_at(address, &error))?;
        let mut connection = Self {
            address: address.clone(),
            stream,
            splitter: FrameSplitter::for_responses(RESPONSE_BYTES_MAX),
            next_correlation_id: 0,
            versions: BTreeMap::new(),
            is_broken: false,
        };
        connection.ask_versions()?;
        Login::current().authenticate(&mut connection)?;
        Ok(connection)
    }

    /// Where the connection goes.
    #[must_use]
    pub const fn address(&self) -> &Address {
        &self.address
    }

    /// Whether a call failed half way or the broker has hung up since the last one; the
    /// connection must be replaced.
    #[must_use]
    pub fn is_broken(&self) -> bool {
        self.is_broken || self.is_hung_up().unwrap_or(true)
    }

    /// Between two calls nothing is to be read: what can be read is the end, or nonsense.
    fn is_hung_up(&self) -> io::Result<bool> {
        self.stream.socket().set_nonblocking(true)?;
        let peeked = self.stream.socket().peek(&mut [0]);
        self.stream.socket().set_nonblocking(false)?;
        Ok(!peeked.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock))
    }

    /// The highest version that both sides speak and that is at most `newest`.
    ///
    /// # Errors
    /// [`ClientError::Version`].
    pub fn version_of(&self, table: &ApiTable, newest: i16) -> Result<i16, ClientError> {
        let refused = || ClientError::Version {
            address: self.address.clone(),
            api: table.key.name(),
        };
        let (first, last) = self
            .versions
            .get(&table.key.code())
            .copied()
            .ok_or_else(refused)?;
        let version = last.min(table.last).min(newest);
        if version < first || !table.is_accepted(version) {
            return Err(refused());
        }
        Ok(version)
    }

    /// Sends a request in the highest common version and waits for the answer.
    ///
    /// # Errors
    /// As the kinds of [`ClientError`] say; never [`ClientError::Refused`].
    pub fn call<'a, Q: RequestMessage<'a>>(&mut self, request: &Q) -> Result<Answer, ClientError> {
        self.call_up_to(i16::MAX, REQUEST_TIMEOUT, request)
    }

    /// As [`Connection::call`], in a version of at most `newest`; `wait` is how long the broker
    /// was told that it may take.
    ///
    /// # Errors
    /// As [`Connection::call`].
    pub fn call_up_to<'a, Q: RequestMessage<'a>>(
        &mut self,
        newest: i16,
        wait: Duration,
        request: &Q,
    ) -> Result<Answer, ClientError> {
        self.call_unless(&|| false, newest, wait, request)
    }

    /// As [`Connection::call_up_to`]; the answer counts as lost as soon as `is_stopped`.
    ///
    /// # Errors
    /// As [`Connection::call`].
    pub fn call_unless<'a, Q: RequestMessage<'a>>(
        &mut self,
        is_stopped: &dyn Fn() -> bool,
        newest: i16,
        wait: Duration,
        request: &Q,
    ) -> Result<Answer, ClientError> {
        let version = self.version_of(Q::API, newest)?;
        let correlation_id = self.send(version, request)?;
        let mut deadline = Instant::now() + wait + ANSWER_GRACE;
        while Instant::now() < deadline && self.is_silent() {
            if is_stopped() {
                deadline = Instant::now();
            }
        }
        let frame = self.receive(Q::API.key, deadline)?;
        Ok(Answer {
            address: self.address.clone(),
            version,
            correlation_id,
            frame,
        })
    }

    /// Whether nothing comes for half a second.
    fn is_silent(&self) -> bool {
        let mut watched = [PollFd::new(self.stream.socket(), PollFlags::IN)];
        poll(&mut watched, Some(&SILENCE)).is_ok_and(|count| count == 0)
    }

    /// Sends a request that has no answer: Produce with acks 0.
    ///
    /// # Errors
    /// As [`Connection::call`].
    pub fn tell<'a, Q: RequestMessage<'a>>(
        &mut self,
        newest: i16,
        request: &Q,
    ) -> Result<(), ClientError> {
        let version = self.version_of(Q::API, newest)?;
        self.send(version, request).map(drop)
    }

    fn send<'a, Q: RequestMessage<'a>>(
        &mut self,
        version: i16,
        request: &Q,
    ) -> Result<i32, ClientError> {
        let correlation_id = self.next_correlation_id;
        self.next_correlation_id = correlation_id.wrapping_add(1);
        let api = Q::API.key;
        let frame =
            encode_request(correlation_id, Some(CLIENT_ID), version, request).map_err(|error| {
                ClientError::Encode {
                    api: api.name(),
                    error,
                }
            })?;
        for piece in &frame.pieces {
            self.stream.write_all(piece).map_err(|error| {
                self.is_broken = true;
                ClientError::lost(&self.address, api, &error)
            })?;
        }
        Ok(correlation_id)
    }

    fn receive(&mut self, api: ApiKey, deadline: Instant) -> Result<Vec<u8>, ClientError> {
        self.receive_frame(deadline).map_err(|error| {
            self.is_broken = true;
            ClientError::lost(&self.address, api, &error)
        })
    }

    /// Reads one frame and returns it without its length prefix.
    fn receive_frame(&mut self, deadline: Instant) -> io::Result<Vec<u8>> {
        let mut prefix = [0_u8; LENGTH_PREFIX_BYTES];
        let read = read_exact(&mut self.stream, &mut prefix, deadline);
        // A SASL listener closes at the first request after ApiVersions.
        let lacks_login = self.next_correlation_id == 2 && Login::current().credentials.is_none();
        read.map_err(
            |error| match lacks_login && error.kind() == io::ErrorKind::UnexpectedEof {
                true => {
                    io::Error::other("the broker closed the connection; does it need --username?")
                }
                false => explain(error, None),
            },
        )?;
        if prefix.starts_with(&TLS_ALERT) {
            return Err(io::Error::other(
                "the listener speaks TLS; add --tls or --tls-ca",
            ));
        }
        let status = self.splitter.poll_frame(&prefix);
        // A web server, say: its first bytes read as a length that no answer has.
        let foreign = |error| io::Error::other(format!("this is no Kafka broker: {error}"));
        let frame_end = match status.map_err(foreign)? {
            FrameStatus::BodyMissing { frame_end, .. } | FrameStatus::Complete { frame_end } => {
                frame_end
            }
            FrameStatus::LengthMissing(_) | FrameStatus::HeadMissing(_) => {
                return Err(io::ErrorKind::InvalidData.into());
            }
        };
        let mut frame = vec![0; frame_end.saturating_sub(LENGTH_PREFIX_BYTES)];
        read_exact(&mut self.stream, &mut frame, deadline)?;
        Ok(frame)
    }

    fn ask_versions(&mut self) -> Result<(), ClientError> {
        let table = ApiKey::ApiVersions.table();
        let request = ApiVersionsRequest {
            client_software_name: CLIENT_ID.into(),
            client_software_version: env!("CARGO_PKG_VERSION").into(),
        };
        let mut version = API_VERSIONS_VERSION;
        loop {
            let correlation_id = self.send(version, &request)?;
            let frame = self.receive(table.key, Instant::now() + REQUEST_TIMEOUT)?;
            let answer = |version| Answer {
                address: self.address.clone(),
                version,
                correlation_id,
                frame: frame.clone(),
            };
            let first = answer(0);
            let is_old = first
                .read::<ApiVersionsResponse<'_>>()
                .is_ok_and(|response| response.error_code == ErrorCode::UnsupportedVersion);
            if is_old && version > 0 {
                version = 0;
                continue;
            }
            let answer = answer(version);
            let response: ApiVersionsResponse<'_> = answer.read()?;
            check(response.error_code, None, || {
                format!("ApiVersions of {}", self.address)
            })?;
            let ranges = response.api_keys.iter();
            self.versions = ranges
                .map(|range| (range.api_key, (range.min_version, range.max_version)))
                .collect();
            return Ok(());
        }
    }
}

impl Answer {
    /// Decodes the answer.
    ///
    /// # Errors
    /// [`ClientError::Decode`].
    pub fn read<'a, R: ResponseMessage<'a>>(&'a self) -> Result<R, ClientError> {
        let failed = |error| ClientError::Decode {
            address: self.address.clone(),
            api: R::API.key.name(),
            error,
        };
        let (correlation_id, body) =
            decode_response_header(R::API, self.version, &self.frame).map_err(failed)?;
        if correlation_id != self.correlation_id {
            return Err(ClientError::Other(format!(
                "{} from {}: the response has correlation id {correlation_id}, expected {}",
                R::API.key.name(),
                self.address,
                self.correlation_id
            )));
        }
        decode_body(self.version, body).map_err(failed)
    }

    /// The version that was spoken.
    #[must_use]
    pub const fn version(&self) -> i16 {
        self.version
    }
}

/// Connects to the first address of a name that answers.
///
/// # Errors
/// The error of the last address.
pub fn dial(name: impl ToSocketAddrs) -> io::Result<TcpStream> {
    let stream = outbound::connect_directly(name, CONNECT_TIMEOUT)?;
    stream.set_nodelay(true)?;
    stream.set_write_timeout(Some(REQUEST_TIMEOUT))?;
    Ok(stream)
}

fn unreachable_at(address: &Address, error: &io::Error) -> ClientError {
    let hint = if error.kind() == io::ErrorKind::ConnectionRefused {
        "; is the broker running? start it with `sluice start`"
    } else {
        ""
    };
    ClientError::Unreachable {
        address: address.clone(),
        reason: system_words(error),
        hint,
    }
}

/// Fills the buffer; every read gets what is left of the time.
fn read_exact(stream: &mut BlockingStream, buffer: &mut [u8], deadline: Instant) -> io::Result<()> {
    let mut filled = 0;
    while let Some(rest) = buffer.get_mut(filled..).filter(|rest| !rest.is_empty()) {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        stream.socket().set_read_timeout(Some(left))?;
        match stream.read(rest) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::{TcpListener, TcpStream};
    use std::time::{Duration, Instant};

    use super::{Address, Connection, read_exact};

    #[test]
    fn a_closed_port_is_named_with_what_to_do() {
        let port = {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            listener.local_addr().unwrap().port()
        };
        let address: Address = format!("127.0.0.1:{port}").parse().unwrap();
        assert_eq!(
            Connection::open(&address).unwrap_err().to_string(),
            format!(
                "cannot reach 127.0.0.1:{port}: connection refused; \
                 is the broker running? start it with `sluice start`"
            )
        );
    }

    #[test]
    fn a_peer_that_is_no_broker_is_an_error() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address: Address = listener.local_addr().unwrap().to_string().parse().unwrap();
        let peer = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            stream.write_all(b"HTTP/1.1 400 Bad Request\r\n").unwrap();
        });
        let error = Connection::open(&address).unwrap_err().to_string();
        peer.join().unwrap();
        assert!(error.starts_with("ApiVersions to 127.0.0.1:"), "{error}");
    }

    #[test]
    fn a_silent_peer_costs_the_deadline_and_no_more() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let mut stream = super::BlockingStream::new(socket, None, "localhost").unwrap();
        let start = Instant::now();
        let deadline = start + Duration::from_millis(50);
        read_exact(&mut stream, &mut [0; 4], deadline).unwrap_err();
        assert!(start.elapsed() >= Duration::from_millis(50));
        let is_timed = std::env::var_os("TEST_TIMING").is_some();
        assert!(!is_timed || start.elapsed() < Duration::from_secs(10));
    }
}
