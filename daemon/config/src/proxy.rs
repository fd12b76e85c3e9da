//! The HTTP proxy of a mirror: its keys, and the CONNECT exchange that opens a tunnel.
//!
//! Source            RFC 9110 §9.3.6, RFC 7617.

use std::fmt;
use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::PathBuf;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use crate::HostPort;
use crate::limits::{HTTP_HEAD_BYTES_MAX, HTTP_TIMEOUT};
use crate::security::read_password;
use crate::value::{self, path, printable};

/// `proxy.*` of a mirror.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProxyConfig {
    /// `proxy.url`
    pub address: Option<HostPort>,
    /// `proxy.username`
    pub username: Option<String>,
    /// `proxy.password.file`
    pub password_file: Option<PathBuf>,
}

/// A proxy with its password read.
#[derive(Clone)]
pub struct Proxy {
    /// Where it listens.
    pub address: HostPort,
    /// A whole header line, or nothing.
    authorization: String,
}

/// The value of an HTTP header for Basic authentication.
pub fn basic_authorization(username: &str, password: &str) -> String {
    format!("Basic {}", BASE64.encode(format!("{username}:{password}")))
}

impl ProxyConfig {
    pub(crate) fn apply(&mut self, key: &str, text: &str) -> Result<(), Option<String>> {
        match key {
            "url" => self.address = Some(value::url(text, &["http"])?.remote(80)?),
            "username" => self.username = Some(text.trim().to_owned()),
            "password.file" => self.password_file = Some(path(text)?),
            _ => return Err(None),
        }
        Ok(())
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        match (&self.address, &self.username, &self.password_file) {
            (None, Some(_), _) => Err("proxy.url is missing".to_owned()),
            (_, None, Some(_)) => Err("proxy.username is missing".to_owned()),
            (_, Some(_), None) => Err("proxy.password.file is missing".to_owned()),
            (_, None, None) | (Some(_), Some(_), Some(_)) => Ok(()),
        }
    }

    pub(crate) fn load(&self) -> Result<Option<Proxy>, String> {
        let mut authorization = String::new();
        if let (Some(username), Some(file)) = (&self.username, &self.password_file) {
            let refused = |reason| format!("proxy.password.file {}: {reason}", file.display());
            let value = basic_authorization(username, &read_password(file).map_err(refused)?);
            authorization = format!("Proxy-Authorization: {value}\r\n");
        }
        Ok(self.address.clone().map(|address| Proxy {
            address,
            authorization,
        }))
    }
}

impl Proxy {
    /// The request for a tunnel. The proxy resolves the name.
    ///
    /// # Errors
    /// The host, which a remote broker may have advertised, does not fit into a request line.
    pub fn request(&self, target: &HostPort) -> io::Result<String> {
        if !target.host.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(io::Error::other(
                "the broker advertises an invalid host name",
            ));
        }
        let authorization = &self.authorization;
        Ok(format!(
            "CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{authorization}\r\n"
        ))
    }

    /// Whether these bytes are a whole response that opens the tunnel; false if more must come.
    ///
    /// # Errors
    /// The proxy refuses, or does not speak HTTP.
    pub fn is_open(&self, head: &[u8]) -> io::Result<bool> {
        let failed = |reason: &str| io::Error::other(format!("proxy {}: {reason}", self.address));
        if !head.ends_with(b"\n") && head.len() < HTTP_HEAD_BYTES_MAX {
            return Ok(false);
        }
        let mut headers = [httparse::EMPTY_HEADER; 64];
        let mut response = httparse::Response::new(&mut headers);
        match response
            .parse(head)
            .map(|status| (status.is_complete(), response.code))
        {
            Ok((false, _)) if head.len() < HTTP_HEAD_BYTES_MAX => Ok(false),
            Ok((true, Some(200..300))) => Ok(true),
            Ok((true, Some(407))) => Err(failed(
                "HTTP 407: check proxy.username and proxy.password.file",
            )),
            Ok((true, Some(code))) => {
                let reason = printable(response.reason.unwrap_or_default());
                Err(failed(&format!("HTTP {code} {reason}")))
            }
            Ok(_) | Err(_) => Err(failed("the response is not HTTP")),
        }
    }
}

impl fmt::Debug for Proxy {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Proxy({})", self.address)
    }
}

/// Opens a blocking connection, through the proxy if there is one.
///
/// # Errors
/// Why the target or the proxy cannot be reached, or the proxy's refusal.
pub fn connect(target: &HostPort, proxy: Option<&Proxy>) -> io::Result<TcpStream> {
    let first = proxy.map_or(target, |proxy| &proxy.address);
    let mut connected = Err(io::Error::other("the host name resolves to no address"));
    for address in (first.host.as_str(), first.port).to_socket_addrs()? {
        connected = connected.or_else(|_| TcpStream::connect_timeout(&address, HTTP_TIMEOUT));
    }
    let mut socket = connected?;
    socket.set_read_timeout(Some(HTTP_TIMEOUT))?;
    socket.set_write_timeout(Some(HTTP_TIMEOUT))?;
    if let Some(proxy) = proxy {
        socket.write_all(proxy.request(target)?.as_bytes())?;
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
    use super::{HTTP_HEAD_BYTES_MAX, HostPort, Proxy};

    #[test]
    fn only_a_whole_successful_response_opens_the_tunnel() {
        let proxy = Proxy {
            address: "proxy:3128".parse().unwrap(),
            authorization: String::new(),
        };
        let response = b"HTTP/1.1 200 OK\r\nVia: a\r\n\r\n";
        assert!((0..response.len()).all(|end| !proxy.is_open(&response[..end]).unwrap()));
        assert!(proxy.is_open(response).unwrap());
        let refusal = |head: &[u8]| proxy.is_open(head).unwrap_err().to_string();
        assert!(refusal(b"HTTP/1.1 403 No\r\n\r\n").ends_with("HTTP 403 No"));
        assert!(refusal(b"SSH-2.0\r\n").contains("not HTTP"));
        assert!(refusal(&[b'H'; HTTP_HEAD_BYTES_MAX]).contains("not HTTP"));
        let host = "a\r\nX: y".to_owned();
        proxy.request(&HostPort { host, port: 1 }).unwrap_err();
    }
}
