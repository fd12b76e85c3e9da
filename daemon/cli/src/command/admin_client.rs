//! One question to the admin listener of a running broker.

use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use admin_api::mirrors::CorrectedTime;
use clap::Args;
use daemon_client::ClientError;
use daemon_client::connection::dial;
use daemon_client::limits::ADMIN_RESPONSE_BYTES_MAX;
use daemon_client::local_socket::{announced, config_without_admin, is_same_machine};
use daemon_client::login::{Login, explain, is_tls_failure, secure};
use daemon_config::HostPort;
use daemon_config::local_socket::existing;
use daemon_config::value::{ADMIN, remote_address, url};
use daemon_outbound::blocking::BlockingStream;
use daemon_outbound::http::{HttpError, Request, Response};
use daemon_outbound::kafka_client::TLS_ALERT;
use daemon_outbound::kafka_problem::system_words;
use health::text::printable;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::client::CommandError;
use super::time::{self, GivenTime};

/// Time for the broker to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// Set once the Unix socket has served a request that the listener refuses, or is off for.
static HAS_USED_SOCKET: AtomicBool = AtomicBool::new(false);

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
    /// The address of a page with record contents; `None` if a browser would be refused.
    pub(super) fn url(&self, path: &str) -> Option<String> {
        if HAS_USED_SOCKET.load(Ordering::Relaxed) {
            return None;
        }
        let scheme = Login::current()
            .admin_tls
            .as_ref()
            .map_or("http", |_| "https");
        Some(format!("{scheme}://{}{path}", self.admin))
    }

    /// One HTTP request; returns the body of a good answer.
    pub(super) fn ask(&self, method: &str, path: &str) -> Result<String, CommandError> {
        ask_admin(&self.admin, method, path)
    }

    /// A request with a body; returns the body of a good response.
    pub(super) fn ask_with(
        &self,
        method: &str,
        path: &str,
        body: &[u8],
    ) -> Result<String, CommandError> {
        send(&self.admin, method, path, body)
    }

    /// A POST request with a body; returns the body of a good response.
    pub(super) fn upload(&self, path: &str, body: &[u8]) -> Result<String, CommandError> {
        send(&self.admin, "POST", path, body)
    }

    /// The JSON that a page of the admin listener shows.
    pub(super) fn ask_json(&self, path: &str) -> Result<Value, CommandError> {
        self.call("GET", path, &[])
    }

    /// One HTTP request; returns the decoded body of a good response.
    pub(super) fn call<T: DeserializeOwned>(
        &self,
        method: &str,
        path: &str,
        body: &[u8],
    ) -> Result<T, CommandError> {
        parse(&self.admin, &send(&self.admin, method, path, body)?)
    }

    /// The time from which the relative ones among `times` count. The broker compares them with
    /// corrected timestamps, so it is the broker's corrected time, which release 0.8 does not give.
    pub(super) fn now_ms(&self, times: &[GivenTime]) -> Result<i64, CommandError> {
        let is_relative = times.iter().any(|time| matches!(time, GivenTime::Ago(_)));
        if is_relative && let Some(body) = get_if_present(&self.admin, "/time")? {
            return Ok(parse::<CorrectedTime>(&self.admin, &body)?.now_ms);
        }
        Ok(time::now_ms())
    }

    /// The address of the admin listener, for messages.
    pub(super) fn address(&self) -> &str {
        &self.admin
    }
}

/// Decodes the body of a response from `source`, which is an address or a site.
///
/// # Errors
/// The body is not the expected JSON.
pub fn parse<T: DeserializeOwned>(source: &str, body: &str) -> Result<T, CommandError> {
    serde_json::from_str(body).map_err(|error| {
        ClientError::Other(format!(
            "{source}: invalid response, is this Sluice? {error}"
        ))
        .into()
    })
}

/// Reads `HOST:PORT` or a URL. `https://` turns TLS on, which [`super::login`] sees to.
pub(super) fn admin_host(text: &str) -> Result<HostPort, String> {
    url(text, &["http", "https"])?.remote(ADMIN.port)
}

/// Whether an address asks for TLS.
pub(super) fn is_https(text: &str) -> bool {
    url(text, &["https"]).is_ok_and(|address| address.scheme.is_some())
}

fn admin_address(text: &str) -> Result<String, String> {
    admin_host(text).map(|address| address.to_string())
}

/// One HTTP request to an admin listener; returns the body of a good answer.
pub(super) fn ask_admin(address: &str, method: &str, path: &str) -> Result<String, CommandError> {
    send(address, method, path, &[])
}

/// A GET request; `None` for HTTP 404, as from a release that lacks the route.
pub(super) fn get_if_present(address: &str, path: &str) -> Result<Option<String>, CommandError> {
    let response = response_to(address, "GET", path, &[])?;
    if matches!(&response, Ok(response) if response.status == 404) {
        return Ok(None);
    }
    Ok(Some(
        body_of(address, response).map_err(ClientError::Other)?,
    ))
}

fn send(address: &str, method: &str, path: &str, body: &[u8]) -> Result<String, CommandError> {
    let response = response_to(address, method, path, body)?;
    Ok(body_of(address, response).map_err(ClientError::Other)?)
}

/// The outer error says that the request may not be sent.
fn response_to(
    address: &str,
    method: &str,
    path: &str,
    body: &[u8],
) -> Result<Result<Response, HttpError>, CommandError> {
    if let Some(refusal) = &Login::current().admin_refusal {
        return Err(CommandError::Usage(refusal.clone()));
    }
    let login = Login::current().authorization.iter();
    let login: Vec<_> = login.map(|one| ("Authorization", one.as_str())).collect();
    let remote = remote_address(address, ADMIN).map_err(CommandError::Usage)?;
    if !login.is_empty() && Login::current().admin_tls.is_none() && !remote.is_loopback() {
        let line = format!("the password would go to {address} in clear text; add --tls");
        return Err(CommandError::Usage(line));
    }
    let request = Request {
        method,
        path,
        host: address,
        headers: &login,
        body,
    };
    let tls = Login::current().admin_tls.clone();
    if login.is_empty()
        && let Some(config) = config_without_admin(&remote)
        && let Some(local) = existing(&config.data_dir).iter().find_map(|at| open(at))
    {
        HAS_USED_SOCKET.store(true, Ordering::Relaxed);
        return Ok(request.send(local, ADMIN_RESPONSE_BYTES_MAX));
    }
    Ok(send_locally_if_needed(&request, tls, &remote))
}

/// Uses the broker's local socket for a change, and for a read that its TCP port refuses.
fn send_locally_if_needed(
    request: &Request<'_>,
    tls: Option<Arc<rustls::ClientConfig>>,
    server: &HostPort,
) -> Result<Response, HttpError> {
    let stream = connect(tls.clone(), server)?;
    if !is_same_machine(stream.socket()) {
        return request.send(stream, ADMIN_RESPONSE_BYTES_MAX);
    }
    // Whoever has named the socket gets no password through it.
    let anonymous = Request {
        headers: &[],
        ..*request
    };
    if request.method == "GET" {
        let response = request.send(stream, ADMIN_RESPONSE_BYTES_MAX)?;
        let refusal = Some(&response).filter(|response| response.status == 403);
        let Some(local) = refusal.and_then(connect_locally) else {
            return Ok(response);
        };
        HAS_USED_SOCKET.store(true, Ordering::Relaxed);
        return anonymous.send(local, ADMIN_RESPONSE_BYTES_MAX);
    }
    // A refused change would enter the audit trail, so a probe asks for the socket first.
    let probe = Request {
        method: "GET",
        path: "/healthz",
        body: &[],
        ..anonymous
    };
    match connect_locally(&probe.send(stream, ADMIN_RESPONSE_BYTES_MAX)?) {
        Some(local) => anonymous.send(local, ADMIN_RESPONSE_BYTES_MAX),
        None => exchange(request, tls, server),
    }
}

/// Connects to the Unix socket that a response names; `None` if this user cannot.
fn connect_locally(response: &Response) -> Option<UnixStream> {
    open(&announced(response.local_socket.as_deref()?, true)?.path)
}

fn open(socket: &Path) -> Option<UnixStream> {
    let stream = UnixStream::connect(socket).ok()?;
    stream.set_read_timeout(Some(ANSWER_TIMEOUT)).ok()?;
    Some(stream)
}

fn connect(
    tls: Option<Arc<rustls::ClientConfig>>,
    server: &HostPort,
) -> io::Result<BlockingStream> {
    let stream = secure(dial(&server.host, server.port)?, tls, &server.host)?;
    stream.socket().set_read_timeout(Some(ANSWER_TIMEOUT))?;
    Ok(stream)
}

pub(super) fn exchange(
    request: &Request<'_>,
    tls: Option<Arc<rustls::ClientConfig>>,
    server: &HostPort,
) -> Result<Response, HttpError> {
    request.send(connect(tls, server)?, ADMIN_RESPONSE_BYTES_MAX)
}

const ADMIN_OFF: &str = "admin.listen is off, so this needs sudo and a running broker with logins";

const NOT_ADMIN: &str =
    "is this the Kafka or MQTT port? --admin takes the address of admin.listen (port 9644)";

/// The body of a response with status 200 or 202; otherwise one line that says what came instead.
fn body_of(address: &str, response: Result<Response, HttpError>) -> Result<String, String> {
    let response = response.map_err(|error| describe(address, error))?;
    let body = String::from_utf8_lossy(&response.body);
    match body.trim() {
        _ if matches!(response.status, 200 | 202) => Ok(body.into_owned()),
        // The broker explains a refusal in plain text; HTML comes from another server.
        text if !text.is_empty() && !text.starts_with('<') => Err(printable(text)),
        _ => Err(format!(
            "request to {address} failed: HTTP {} {}",
            response.status,
            printable(&response.reason)
        )),
    }
}

fn describe(address: &str, error: HttpError) -> String {
    match error {
        HttpError::Io(error) => {
            let server = remote_address(address, ADMIN);
            let is_off = server.is_ok_and(|server| config_without_admin(&server).is_some());
            let hint = match error.kind() == io::ErrorKind::ConnectionReset {
                true => NOT_ADMIN,
                false if is_off => ADMIN_OFF,
                false => "is the broker running?",
            };
            let error = explain(error, None);
            let reason = system_words(&error);
            if is_tls_failure(&error) {
                return format!("{address}: {reason}");
            }
            format!("cannot reach the admin listener {address}: {reason}; {hint}")
        }
        HttpError::NotHttp(bytes) if bytes.starts_with(&TLS_ALERT) => {
            format!("{address} speaks TLS; add --tls or --tls-ca, or write https://")
        }
        HttpError::NotHttp(_) => format!("{address} sent no HTTP response; {NOT_ADMIN}"),
        HttpError::Incomplete | HttpError::TooLarge(_) => {
            format!("request to {address} failed: {error}")
        }
    }
}

/// The field of a response at a JSON pointer such as `/health/healthy`. It must be present.
pub(super) fn read_field<T: DeserializeOwned>(
    response: &Value,
    pointer: &str,
) -> Result<T, CommandError> {
    let field = response.pointer(pointer);
    field
        .and_then(|field| T::deserialize(field).ok())
        .ok_or_else(|| invalid_field(pointer))
}

/// As [`read_field`], for a list.
pub(super) fn read_list<'a>(
    response: &'a Value,
    pointer: &str,
) -> Result<&'a [Value], CommandError> {
    let list = response.pointer(pointer).and_then(Value::as_array);
    list.map(Vec::as_slice)
        .ok_or_else(|| invalid_field(pointer))
}

fn invalid_field(pointer: &str) -> CommandError {
    let name = pointer.trim_start_matches('/');
    let message = format!("invalid response, is this Sluice? missing or invalid field `{name}`");
    ClientError::Other(message).into()
}

/// The values of these names, in their order; null for what is not there.
pub(super) fn cells(value: &Value, names: &[&str]) -> Vec<Value> {
    let cell = |name: &&str| value.get(*name).cloned().unwrap_or(Value::Null);
    names.iter().map(cell).collect()
}

#[cfg(test)]
mod tests {
    use super::{Response, admin_address, body_of};

    #[test]
    fn what_is_not_a_good_response_is_named() {
        let body = |text: &str| body_of("a:1", Response::read(text.as_bytes(), 100));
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
            "https://gateway:9644",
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
            "ftp://g:1",
        ] {
            admin_address(text).unwrap_err();
        }
    }
}
