//! The CONNECT exchange that opens a tunnel through an HTTP proxy.
//!
//! Source            RFC 9110 §9.3.6.

use std::fmt;
use std::io::{self, Read, Write};
use std::net::TcpStream;

use super::{Head, authority, basic_authorization};
use crate::limits::{HTTP_HEAD_BYTES_MAX, HTTP_TIMEOUT};

/// A proxy with its credentials. It is displayed as its address.
#[derive(Clone)]
pub struct Proxy {
    /// Its name or address.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// A whole header line, or nothing.
    authorization: String,
}

impl Proxy {
    /// A proxy that gets this user name and password, if any.
    pub fn new(host: String, port: u16, login: Option<(&str, &str)>) -> Self {
        let value = login.map(|(username, password)| basic_authorization(username, password));
        let line = value.map(|value| format!("Proxy-Authorization: {value}\r\n"));
        Self {
            host,
            port,
            authorization: line.unwrap_or_default(),
        }
    }

    /// The request for a tunnel. The proxy resolves the name.
    ///
    /// # Errors
    /// The host, which a remote broker may have advertised, does not fit into a request line.
    pub fn request(&self, host: &str, port: u16) -> io::Result<String> {
        if !host.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(io::Error::other(
                "the broker advertises an invalid host name",
            ));
        }
        let (target, authorization) = (authority(host, port), &self.authorization);
        Ok(format!(
            "CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{authorization}\r\n"
        ))
    }

    /// Whether these bytes are a whole response that opens the tunnel; false if more must come.
    ///
    /// # Errors
    /// The proxy refuses, or does not speak HTTP.
    pub fn is_open(&self, bytes: &[u8]) -> io::Result<bool> {
        let may_grow = bytes.len() < HTTP_HEAD_BYTES_MAX;
        if may_grow && !bytes.ends_with(b"\n") {
            return Ok(false);
        }
        let reason = match Head::parse(bytes) {
            Ok(None) if may_grow => return Ok(false),
            Ok(Some(head)) => match head.status {
                200..300 => return Ok(true),
                407 => "HTTP 407: check proxy.username and proxy.password.file".to_owned(),
                status => format!("HTTP {status} {}", head.reason.replace('\t', " ")),
            },
            Ok(None) | Err(_) => "the response is not HTTP".to_owned(),
        };
        Err(io::Error::other(format!("proxy {self}: {reason}")))
    }
}

impl fmt::Display for Proxy {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&authority(&self.host, self.port))
    }
}

impl fmt::Debug for Proxy {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Proxy({self})")
    }
}

/// Opens a blocking connection, through the proxy if there is one.
///
/// # Errors
/// Why the target or the proxy cannot be reached, or the proxy's refusal.
pub fn connect(host: &str, port: u16, proxy: Option<&Proxy>) -> io::Result<TcpStream> {
    let first_hop = proxy.map_or((host, port), |proxy| (proxy.host.as_str(), proxy.port));
    let mut socket = super::connect(first_hop, HTTP_TIMEOUT)?;
    socket.set_read_timeout(Some(HTTP_TIMEOUT))?;
    socket.set_write_timeout(Some(HTTP_TIMEOUT))?;
    if let Some(proxy) = proxy {
        socket.write_all(proxy.request(host, port)?.as_bytes())?;
        let (mut head, mut byte) = (Vec::new(), [0]);
        while !proxy.is_open(&head)? {
            socket.read_exact(&mut byte)?;
            head.extend(byte);
        }
    }
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::{HTTP_HEAD_BYTES_MAX, Proxy};

    #[test]
    fn only_a_whole_successful_response_opens_the_tunnel() {
        let proxy = Proxy::new("proxy".to_owned(), 3128, None);
        let response = b"HTTP/1.1 200 OK\r\nVia: a\r\n\r\n";
        assert!((0..response.len()).all(|end| !proxy.is_open(&response[..end]).unwrap()));
        assert!(proxy.is_open(response).unwrap());
        let refusal = |head: &[u8]| proxy.is_open(head).unwrap_err().to_string();
        assert!(refusal(b"HTTP/1.1 403 No\r\n\r\n").ends_with("HTTP 403 No"));
        assert!(refusal(b"SSH-2.0\r\n").contains("not HTTP"));
        assert!(refusal(&[b'H'; HTTP_HEAD_BYTES_MAX]).contains("not HTTP"));
        proxy.request("a\r\nX: y", 1).unwrap_err();
        assert!(
            proxy
                .request("::1", 1)
                .unwrap()
                .starts_with("CONNECT [::1]:1 ")
        );
    }
}
