//! The HTTP client of the broker and its commands: blocking, by default one request per connection.
//!
//! Source            RFC 9112; RFC 7617 for Basic authentication.

pub mod persistent;
pub(crate) mod proxy;
mod reader;

use std::io::{self, Read, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use daemon_config::HostPort;
use daemon_config::route::Route;
use thiserror::Error;

use crate::blocking::BlockingStream;
use crate::{Meter, explain};

/// A request. Its texts must be free of line breaks.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    /// Such as `GET`.
    pub method: &'a str,
    /// The path with its query.
    pub path: &'a str,
    /// The value of the `Host` header.
    pub host: &'a str,
    /// Further headers.
    pub headers: &'a [(&'a str, &'a str)],
    /// May be empty.
    pub body: &'a [u8],
}

/// A complete response.
#[derive(Debug, PartialEq, Eq)]
pub struct Response {
    /// Such as 200.
    pub status: u16,
    /// The text after the status.
    pub reason: String,
    /// The header `Sluice-Local-Socket`, which only an admin listener sends.
    pub local_socket: Option<String>,
    /// Without its transfer encoding.
    pub body: Vec<u8>,
}

/// Why there is no response.
#[derive(Debug, Error)]
pub enum HttpError {
    /// The connection failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// These bytes came instead.
    #[error("the response is not HTTP")]
    NotHttp(Vec<u8>),
    /// The connection ended inside the body.
    #[error("the response is incomplete")]
    Incomplete,
    /// The response is above the caller's limit.
    #[error("the response is larger than {0} bytes")]
    TooLarge(u64),
}

/// The value of a header for Basic authentication.
pub fn basic_authorization(username: &str, password: &str) -> String {
    format!("Basic {}", BASE64.encode(format!("{username}:{password}")))
}

/// `HOST:PORT`, with an IPv6 address in brackets.
fn authority(host: &str, port: u16) -> String {
    match host.contains(':') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    }
}

impl Request<'_> {
    /// Sends the request and reads a response of at most `bytes_max`, headers included. The
    /// timeouts are those of the stream.
    ///
    /// # Errors
    /// [`HttpError`].
    pub fn send(
        &self,
        mut stream: impl Read + Write,
        bytes_max: u64,
    ) -> Result<Response, HttpError> {
        stream.write_all(&self.encode())?;
        Response::read(stream, bytes_max)
    }

    /// Sends the request on a new connection. The error is a sentence for the operator.
    pub(crate) fn send_to(
        &self,
        target: &HostPort,
        route: &Route,
        meter: &Meter,
        bytes_max: usize,
    ) -> Result<Response, String> {
        let stream = BlockingStream::connect(target, route, meter).map_err(HttpError::Io);
        match stream.and_then(|stream| self.send(stream, bytes_max as u64)) {
            Err(HttpError::Io(error)) => Err(explain(error, target, route).to_string()),
            other => other.map_err(|error| error.to_string()),
        }
    }

    fn encode(&self) -> Vec<u8> {
        [self.head("close").as_bytes(), self.body].concat()
    }

    fn head(&self, connection: &str) -> String {
        let mut head = format!(
            "{} {} HTTP/1.1\r\nHost: {}\r\nUser-Agent: sluice\r\nConnection: {connection}\r\n\
             Content-Length: {}\r\n",
            self.method,
            self.path,
            self.host,
            self.body.len()
        );
        for (name, value) in self.headers {
            head.extend([*name, ": ", *value, "\r\n"]);
        }
        head + "\r\n"
    }
}

/// The `Host` header, without the port that the scheme implies.
pub fn host_header(host: &str, port: u16, has_tls: bool) -> String {
    let address = authority(host, port);
    let implied = if has_tls { ":443" } else { ":80" };
    address.strip_suffix(implied).unwrap_or(&address).to_owned()
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;
    use std::time::Duration;

    use super::{HttpError, Request, Response};
    use crate::connect_directly;

    #[test]
    fn a_body_ends_with_its_length_its_last_chunk_or_the_connection() {
        let parse =
            |rest: &str| Response::read(format!("HTTP/1.1 200 OK\r\n{rest}").as_bytes(), 1 << 20);
        for whole in [
            "\r\nabc",
            &format!("Set-Cookie: {}\r\n\r\nabc", "a".repeat(20_000)),
            "Content-Length: 3\r\n\r\nabc\r\n",
            "Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n2\r\nbc\r\n0\r\n\r\n",
        ] {
            assert_eq!(parse(whole).unwrap().body, b"abc");
        }
        for short in [
            "content-length: 4\r\n\r\nabc",
            "Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n",
            "Transfer-Encoding: chunked\r\n\r\n2\r\nabc\r\n0\r\n\r\n",
        ] {
            assert!(
                matches!(parse(short), Err(HttpError::Incomplete)),
                "{short}"
            );
        }
        let huge = parse("Transfer-Encoding: chunked\r\n\r\nffffffffffffffff\r\nabc");
        assert!(matches!(huge, Err(HttpError::TooLarge(_))));
        for (other, kept) in [
            ("", ""),
            ("SSH-2.0\r\n", "SSH-2.0\r\n"),
            ("\x15\x03\x03", "\x15\x03\x03"),
            ("HTTP/1.1 200 OK\r\n", ""),
        ] {
            let parsed = Response::read(other.as_bytes(), 100);
            assert!(matches!(parsed, Err(HttpError::NotHttp(bytes)) if bytes == kept.as_bytes()));
        }
    }

    /// `localhost` is ::1 first on many machines, and the listener is at 127.0.0.1.
    #[test]
    fn every_address_of_a_name_is_tried_and_the_response_is_bounded() {
        const SENT: &[u8] = b"POST /a HTTP/1.1\r\nHost: h\r\nUser-Agent: sluice\r\n\
                              Connection: close\r\nContent-Length: 2\r\nA: b\r\n\r\n{}";
        const RESPONSE: &[u8] = b"HTTP/1.1 404 No\r\n\r\nfine";
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let good = listener.local_addr().unwrap();
        let closed = format!("127.0.0.2:{}", good.port()).parse().unwrap();
        let server = std::thread::spawn(move || {
            for stream in listener.incoming().take(2) {
                let (mut stream, mut request) = (stream.unwrap(), [0; SENT.len()]);
                stream.read_exact(&mut request).unwrap();
                assert_eq!(request, SENT);
                stream.write_all(RESPONSE).unwrap();
            }
        });
        let request = Request {
            method: "POST",
            path: "/a",
            host: "h",
            headers: &[("A", "b")],
            body: b"{}",
        };
        let send = |bytes_max| {
            let socket = connect_directly(vec![closed, good], Duration::from_secs(60));
            request.send(socket.unwrap(), bytes_max)
        };
        let response = send(RESPONSE.len() as u64).unwrap();
        assert_eq!((response.status, &*response.body), (404, &b"fine"[..]));
        let too_large = send(RESPONSE.len() as u64 - 1);
        assert!(matches!(too_large, Err(HttpError::TooLarge(_))));
        server.join().unwrap();
    }
}
