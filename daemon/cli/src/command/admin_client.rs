//! One question to the admin listener of a running broker.

use std::io::{self, Read, Write};
use std::net::ToSocketAddrs;
use std::time::Duration;

use clap::Args;
use config::value::{ADMIN, printable, remote_address};
use serde_json::Value;

use super::client::CommandError;
use crate::client::ClientError;
use crate::client::connection::{TLS_ALERT, dial};
use crate::client::error::system_words;
use crate::client::limits::ADMIN_RESPONSE_BYTES_MAX;
use crate::client::login::{Login, explain};

/// Time for the broker to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// Headers of a response that are parsed; the admin listener sends three.
const HEADERS_MAX: usize = 64;

/// Where the broker's admin listener is.
#[derive(Debug, Args)]
pub(super) struct AdminOptions {
    /// Address of the broker's admin listener
    #[arg(
        long,
        value_name = "HOST:PORT",
        env = "SLUICE_ADMIN",
        default_value = "127.0.0.1:9644",
        value_parser = admin_address
    )]
    admin: String,
}

impl AdminOptions {
    /// One HTTP request; returns the body of a good answer.
    pub(super) fn ask(&self, method: &str, path: &str) -> Result<String, CommandError> {
        ask_admin(&self.admin, method, path)
    }

    /// A POST request with a body; returns the body of a good response.
    pub(super) fn upload(&self, path: &str, body: &[u8]) -> Result<String, CommandError> {
        send(&self.admin, "POST", path, body)
    }

    /// The JSON that a page of the admin listener shows.
    pub(super) fn ask_json(&self, path: &str) -> Result<Value, CommandError> {
        let text = self.ask("GET", path)?;
        serde_json::from_str(&text).map_err(|error| {
            let address = &self.admin;
            ClientError::Other(format!(
                "{address}: invalid response, is this Sluice? {error}"
            ))
            .into()
        })
    }
}

/// Reads `HOST:PORT`, or the address of a page as `sluice start` prints it.
fn admin_address(text: &str) -> Result<String, String> {
    remote_address(text, ADMIN).map(|address| address.to_string())
}

/// One HTTP request to an admin listener; returns the body of a good answer.
pub(super) fn ask_admin(address: &str, method: &str, path: &str) -> Result<String, CommandError> {
    send(address, method, path, &[])
}

fn send(address: &str, method: &str, path: &str, body: &[u8]) -> Result<String, CommandError> {
    let length = body.len();
    // HTTP/1.0: the answer ends with the connection and comes in one piece.
    let login = Login::current().authorization.iter();
    let login: String = login
        .flat_map(|value| ["Authorization: ", value, "\r\n"])
        .collect();
    let request = format!(
        "{method} {path} HTTP/1.0\r\nHost: {address}\r\n{login}Content-Length: {length}\r\n\r\n"
    );
    let request = [request.as_bytes(), body].concat();
    let remote = remote_address(address, ADMIN).map_err(CommandError::Usage)?;
    if !login.is_empty() && Login::current().tls.is_none() && !remote.is_loopback() {
        let line = format!("the password would go to {address} in clear text; add --tls");
        return Err(CommandError::Usage(line));
    }
    let failed = |error: io::Error| {
        let is_reset = error.kind() == io::ErrorKind::ConnectionReset;
        let hint = if is_reset {
            NOT_ADMIN
        } else {
            "is the broker running?"
        };
        let reason = system_words(&error);
        ClientError::Other(format!(
            "cannot reach the admin listener {address}: {reason}; {hint}"
        ))
    };
    let response = exchange(address, &remote.host, &request).map_err(failed)?;
    Ok(body_of(address, &response).map_err(ClientError::Other)?)
}

const NOT_ADMIN: &str =
    "is this the Kafka or MQTT port? --admin takes the address of admin.listen (port 9644)";

/// The body of a response with status 200; otherwise one line that says what came instead.
fn body_of(address: &str, bytes: &[u8]) -> Result<String, String> {
    if bytes.starts_with(&TLS_ALERT) {
        return Err(format!("{address} speaks TLS; add --tls or --tls-ca"));
    }
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut response = httparse::Response::new(&mut headers);
    let Ok(httparse::Status::Complete(head_bytes)) = response.parse(bytes) else {
        return Err(format!("{address} sent no HTTP response; {NOT_ADMIN}"));
    };
    let body = String::from_utf8_lossy(bytes.get(head_bytes..).unwrap_or_default());
    let (code, reason) = (
        response.code.unwrap_or(0),
        response.reason.unwrap_or_default(),
    );
    match body.trim() {
        _ if code == 200 => Ok(body.into_owned()),
        // The broker explains a refusal in plain text; HTML comes from another server.
        text if !text.is_empty() && !text.starts_with('<') => Err(printable(text)),
        _ => Err(format!(
            "request to {address} failed: HTTP {code} {}",
            printable(reason)
        )),
    }
}

/// Sends a request to the first address of the name that answers; returns all that comes.
fn exchange(
    name: impl ToSocketAddrs,
    host: &str,
    request: impl AsRef<[u8]>,
) -> io::Result<Vec<u8>> {
    let mut stream = Login::current().secure(dial(name)?, host)?;
    stream.socket().set_read_timeout(Some(ANSWER_TIMEOUT))?;
    stream.write_all(request.as_ref())?;
    let mut response = Vec::new();
    let mut limited = stream.take(ADMIN_RESPONSE_BYTES_MAX);
    limited.read_to_end(&mut response).map_err(explain)?;
    if limited.limit() == 0 {
        return Err(io::Error::other("the response is too large"));
    }
    Ok(response)
}

/// The values of these names, in their order; null for what is not there.
pub(super) fn cells(value: &Value, names: &[&str]) -> Vec<Value> {
    let cell = |name: &&str| value.get(*name).cloned().unwrap_or(Value::Null);
    names.iter().map(cell).collect()
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::{admin_address, body_of, exchange};

    /// `localhost` is ::1 first on many machines, and the listener is at 127.0.0.1.
    #[test]
    fn every_address_of_a_name_is_tried() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let good = listener.local_addr().unwrap();
        let closed = format!("127.0.0.2:{}", good.port()).parse().unwrap();
        let broker = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            stream.read_exact(&mut [0; 4]).unwrap();
            stream.write_all(b"fine").unwrap();
        });
        let answer = exchange([closed, good].as_slice(), "localhost", "GET ");
        assert_eq!(answer.unwrap(), b"fine");
        broker.join().unwrap();
    }

    #[test]
    fn what_is_not_a_good_response_is_named() {
        let body = |text: &str| body_of("a:1", text.as_bytes());
        assert_eq!(
            body("HTTP/1.0 200 OK\r\na: b\r\n\r\n{}"),
            Ok("{}".to_owned())
        );
        for (response, cause) in [
            ("", "Kafka or MQTT port"),
            ("SSH-2.0-OpenSSH\r\n", "no HTTP response"),
            (
                "HTTP/1.0 404 Not Found\r\n\r\nno such mirror\n",
                "no such mirror",
            ),
            ("HTTP/1.1 404 Not Found\r\n\r\n<html>", "HTTP 404 Not Found"),
        ] {
            assert!(body(response).unwrap_err().contains(cause), "{response}");
        }
    }

    #[test]
    fn an_address_is_host_and_port_or_what_the_start_prints() {
        for text in [
            "gateway:9644",
            "http://gateway:9644/metrics",
            "http://gateway:9644",
            "gateway",
        ] {
            assert_eq!(admin_address(text).as_deref(), Ok("gateway:9644"), "{text}");
        }
        assert_eq!(admin_address("[::1]:9644").as_deref(), Ok("[::1]:9644"));
        for text in [
            "",
            ":9644",
            "gateway:",
            "gateway:0",
            "gateway:70000",
            "https://g:1",
        ] {
            admin_address(text).unwrap_err();
        }
    }
}
