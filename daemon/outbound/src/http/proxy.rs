//! The CONNECT exchange that opens a tunnel through an HTTP proxy.
//!
//! Source            RFC 9110 §9.3.6.

use std::io;

use daemon_config::HostPort;
use daemon_config::proxy::Proxy;

use super::reader::Head;
use super::{authority, basic_authorization};
use crate::limits::HTTP_HEAD_BYTES_MAX;

/// The request for a tunnel. The proxy resolves the name.
///
/// # Errors
/// The host, which a remote broker may have advertised, does not fit into a request line.
pub(crate) fn request(proxy: &Proxy, target: &HostPort) -> io::Result<String> {
    if !target.host.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(io::Error::other(
            "the broker advertises an invalid host name",
        ));
    }
    let target = authority(&target.host, target.port);
    let authorization = proxy
        .login
        .as_ref()
        .map_or_else(String::new, |(username, password)| {
            let value = basic_authorization(username, password);
            format!("Proxy-Authorization: {value}\r\n")
        });
    Ok(format!(
        "CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{authorization}\r\n"
    ))
}

/// Whether these bytes are a whole response that opens the tunnel; false if more must come.
///
/// # Errors
/// The proxy refuses, or does not speak HTTP.
pub(crate) fn is_open(bytes: &[u8]) -> io::Result<bool> {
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
    Err(io::Error::other(reason))
}

#[cfg(test)]
mod tests {
    use super::{HTTP_HEAD_BYTES_MAX, HostPort, Proxy, is_open, request};

    #[test]
    fn only_a_whole_successful_response_opens_the_tunnel() {
        let proxy = Proxy {
            address: "proxy:3128".parse().unwrap(),
            login: None,
        };
        let response = b"HTTP/1.1 200 OK\r\nVia: a\r\n\r\n";
        assert!((0..response.len()).all(|end| !is_open(&response[..end]).unwrap()));
        assert!(is_open(response).unwrap());
        let refusal = |head: &[u8]| is_open(head).unwrap_err().to_string();
        assert!(refusal(b"HTTP/1.1 403 No\r\n\r\n").ends_with("HTTP 403 No"));
        assert!(refusal(b"SSH-2.0\r\n").contains("not HTTP"));
        assert!(refusal(&[b'H'; HTTP_HEAD_BYTES_MAX]).contains("not HTTP"));
        let to = |host: &str| {
            request(
                &proxy,
                &HostPort {
                    host: host.to_owned(),
                    port: 1,
                },
            )
        };
        to("a\r\nX: y").unwrap_err();
        assert!(to("::1").unwrap().starts_with("CONNECT [::1]:1 "));
    }
}
