//! A command's connection to one broker: `outbound`'s client with our login, deadlines and errors.

use std::io;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use daemon_config::Config;
use daemon_config::address::Address;
use daemon_config::local_ports::KAFKA_KEY;
use daemon_config::local_socket::{existing, is_bound};
use daemon_config::security::random_bytes;
use daemon_outbound::kafka_client::{Client, Frame, Sent};
use daemon_outbound::kafka_problem::{Advice, Peer};
use daemon_runtime::data_directory::keeps_local_ports;
use kafka_lite::api::{ApiTable, RequestMessage, ResponseMessage};
use kafka_lite::sasl::nonce;

use super::error::{ClientError, note_missing_proof};
use super::limits::{ANSWER_GRACE, CONNECT_TIMEOUT, REQUEST_TIMEOUT, RESPONSE_BYTES_MAX};
use super::local_socket;
use super::login::{Login, TLS_FLAGS, secure};

/// The name that we give ourselves.
const CLIENT_ID: &str = "sluice";

/// Version of ApiVersions that is asked first; a broker that does not know it answers in version 0.
const API_VERSIONS_VERSION: i16 = 3;

/// Between two looks whether an answer is still wanted.
const SILENCE: Duration = Duration::from_millis(500);

/// In terms of the flags of a command.
pub const ADVICE: Advice = Advice {
    tls_keys: TLS_FLAGS,
    server_certificate: "",
    client_certificate: "",
    add_tls: "add --tls or --tls-ca",
    remove_tls: "if the listener has no TLS, leave out the TLS flags",
    add_login: "does it need --username?",
    remove_login: "leave out --username",
    mechanism: "choose with --sasl-mechanism",
    password: "",
    token: "",
    other: "",
};

const KAFKA_OFF_ADVICE: &str =
    "kafka.listen is off, so run the command with sudo, or log in with --brokers and --username";

/// An open connection, its versions known.
#[derive(Debug)]
pub struct Connection {
    client: Client,
    /// The local socket that carries it.
    local_socket: Option<PathBuf>,
}

/// An answer as it came; [`Answer::read`] borrows the message from it.
#[derive(Debug)]
pub struct Answer {
    frame: Frame,
}

impl Connection {
    /// Connects, asks for the versions and logs in.
    ///
    /// # Errors
    /// The step that failed.
    pub fn open(address: &Address) -> Result<Self, ClientError> {
        Self::open_as(address, Login::current())
    }

    /// Without a login, it takes the local socket of a broker that wants proof, if it can.
    pub(crate) fn open_as(address: &Address, login: &Login) -> Result<Self, ClientError> {
        let is_default = login.is_anonymous() && login.has_default_brokers;
        if is_default && let Some(config) = local_socket::config_without_kafka() {
            return Self::open_without_port(config, address, login);
        }
        let socket = match dial(&address.host, address.port) {
            Ok(socket) => socket,
            Err(error) => {
                return match is_default.then(local_socket::of_admin_port).flatten() {
                    Some(path) => Self::open_first_local(&[path], address),
                    None => Err(unreachable_at(address, &error)),
                };
            }
        };
        Self::open_dialled(socket, address, login)
    }

    /// Connects to the configured broker, whose `kafka.listen` is off. Any user could listen on the
    /// port then, so it is tried only if the broker may have kept it.
    fn open_without_port(
        config: &Config,
        address: &Address,
        login: &Login,
    ) -> Result<Self, ClientError> {
        let paths = existing(&config.data_dir);
        let local = if paths.is_empty() && is_bound(&config.data_dir) {
            // This user cannot even see the socket.
            let denied = io::ErrorKind::PermissionDenied.into();
            Err(peer(address).dial_problem(&denied, KAFKA_OFF_ADVICE).into())
        } else {
            Self::open_first_local(&paths, address)
        };
        if local.is_ok() || !config.local_ports.closed.contains(&KAFKA_KEY) {
            return local;
        }
        if let Some(path) = local_socket::of_admin_port() {
            return Self::open_first_local(&[path], address);
        }
        // Only the owner can read whether an upgrade has kept the port.
        if keeps_local_ports(&config.data_dir).is_err()
            && let Ok(socket) = dial(&address.host, address.port)
        {
            return Self::open_dialled(socket, address, login);
        }
        if paths.is_empty() && !is_bound(&config.data_dir) {
            // A broker that was started without logins has no socket.
            let advice = format!(
                "{}, or restart it if you have added a login",
                start_advice()
            );
            let refused = io::ErrorKind::ConnectionRefused.into();
            return Err(peer(address).dial_problem(&refused, &advice).into());
        }
        local
    }

    /// Greets the broker, and changes to its local socket if it wants proof.
    fn open_dialled(
        socket: TcpStream,
        address: &Address,
        login: &Login,
    ) -> Result<Self, ClientError> {
        let is_local = login.is_anonymous() && local_socket::is_same_machine(&socket);
        let connection = match Self::greet(socket, address, login) {
            // A broker whose memory is full closes the connection, but has a reserve for its owner.
            Err(error) if is_local => {
                let paths = local_socket::of_kafka_port(address.port);
                return Self::open_first_local(&paths, address).or(Err(error));
            }
            greeted => greeted?,
        };
        let Some(announcement) = connection.client.local_socket() else {
            return Ok(connection);
        };
        let socket = local_socket::announced(announcement, is_local);
        let proven = socket.and_then(|socket| Self::open_local(&socket.path, None, address).ok());
        if proven.is_none() {
            note_missing_proof();
        }
        Ok(proven.unwrap_or(connection))
    }

    /// Connects through the first of these sockets that works.
    fn open_first_local(paths: &[PathBuf], address: &Address) -> Result<Self, ClientError> {
        let mut result = Err(unreachable_at(
            address,
            &io::ErrorKind::ConnectionRefused.into(),
        ));
        for path in paths {
            result = result.or_else(|_| Self::open_local(path, None, address));
        }
        result
    }

    /// Connects through a local socket to the node that has this address.
    pub(crate) fn open_local(
        path: &Path,
        node_id: Option<i32>,
        address: &Address,
    ) -> Result<Self, ClientError> {
        let socket = local_socket::dial_kafka(path, node_id).map_err(|error| {
            let advice = match error.kind() == io::ErrorKind::PermissionDenied {
                true => KAFKA_OFF_ADVICE,
                false => "is that broker running?",
            };
            peer(address).dial_problem(&error, advice)
        })?;
        Ok(Self {
            local_socket: Some(path.to_owned()),
            ..Self::greet(socket, address, &Login::default())?
        })
    }

    /// The local socket that carries it.
    pub(crate) fn local_socket(&self) -> Option<&Path> {
        self.local_socket.as_deref()
    }

    /// Asks for the versions and logs in.
    fn greet(socket: TcpStream, address: &Address, login: &Login) -> Result<Self, ClientError> {
        let credentials = login.fetch_credentials().map_err(ClientError::Other)?;
        let peer = peer(address);
        let stream = secure(socket, login.tls.clone(), &address.host)
            .map_err(|error| peer.handshake_problem(&error))?;
        let mut client = Client::new(stream, peer, CLIENT_ID, RESPONSE_BYTES_MAX);
        client.negotiate(API_VERSIONS_VERSION, Some(REQUEST_TIMEOUT))?;
        if let Some(credentials) = &credentials {
            let nonce = nonce(&random_bytes().map_err(ClientError::Other)?, 0);
            client.authenticate(credentials, &nonce, Some(REQUEST_TIMEOUT + ANSWER_GRACE))?;
        }
        Ok(Self {
            client,
            local_socket: None,
        })
    }

    /// Where the connection goes.
    #[must_use]
    pub const fn address(&self) -> &Address {
        self.client.address()
    }

    /// Whether a call failed half way or the broker has hung up since the last one; the
    /// connection must be replaced.
    #[must_use]
    pub fn is_broken(&self) -> bool {
        self.client.is_broken()
    }

    /// The highest version that both sides speak and that is at most `newest`.
    ///
    /// # Errors
    /// There is none.
    pub fn version_of(&self, table: &ApiTable, newest: i16) -> Result<i16, ClientError> {
        Ok(self.client.version_of(table, newest)?)
    }

    /// Sends a request in the highest common version and waits for the answer.
    ///
    /// # Errors
    /// [`ClientError::Call`].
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
        let sent = self.send(newest, request)?;
        self.receive(sent, is_stopped, wait)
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
        self.send(newest, request).map(drop)
    }

    fn send<'a, Q: RequestMessage<'a>>(
        &mut self,
        newest: i16,
        request: &Q,
    ) -> Result<Sent, ClientError> {
        let version = self.version_of(Q::API, newest)?;
        Ok(self.client.send(version, request)?)
    }

    fn receive(
        &mut self,
        sent: Sent,
        is_stopped: &dyn Fn() -> bool,
        wait: Duration,
    ) -> Result<Answer, ClientError> {
        let mut deadline = Instant::now() + wait + ANSWER_GRACE;
        while Instant::now() < deadline && self.client.is_silent_for(SILENCE) {
            if is_stopped() {
                deadline = Instant::now();
            }
        }
        let left = deadline.saturating_duration_since(Instant::now());
        let frame = self.client.receive(sent, Some(left))?;
        Ok(Answer { frame })
    }
}

impl Answer {
    /// Decodes the answer.
    ///
    /// # Errors
    /// It is not a valid response.
    pub fn read<'a, R: ResponseMessage<'a>>(&'a self) -> Result<R, ClientError> {
        Ok(self.frame.decode()?)
    }

    /// The version that was spoken.
    #[must_use]
    pub const fn version(&self) -> i16 {
        self.frame.version()
    }
}

fn peer(address: &Address) -> Peer {
    Peer {
        address: address.clone(),
        advice: &ADVICE,
    }
}

fn unreachable_at(address: &Address, error: &io::Error) -> ClientError {
    let advice = match error.kind() == io::ErrorKind::ConnectionRefused {
        true => start_advice(),
        false => "",
    };
    peer(address).dial_problem(error, advice).into()
}

/// Connects to the first address of a name that answers.
///
/// # Errors
/// The error of the last address.
pub fn dial(host: &str, port: u16) -> io::Result<TcpStream> {
    let addresses = daemon_runtime::lookups::resolve(host, port)?;
    let stream = daemon_outbound::connect_directly(addresses, CONNECT_TIMEOUT)?;
    stream.set_nodelay(true)?;
    stream.set_write_timeout(Some(REQUEST_TIMEOUT))?;
    Ok(stream)
}

/// The advice for a refused connection. Where the service is installed, a broker
/// that is started by hand would take its ports and its data directory.
#[must_use]
pub fn start_advice() -> &'static str {
    let has_unit = |prefix| {
        Path::new(prefix)
            .join("systemd/system/sluice.service")
            .exists()
    };
    if ["/etc", "/lib", "/usr/lib", "/usr/local/lib"]
        .into_iter()
        .any(has_unit)
    {
        "is the broker running? start it with `sudo systemctl start sluice`"
    } else {
        "is the broker running? start it with `sluice start`"
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpListener;

    use super::{Address, Connection};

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
                "cannot reach 127.0.0.1:{port}: connection refused; {}",
                super::start_advice()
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
}
