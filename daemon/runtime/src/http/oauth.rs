//! The request for a bearer token with OAuth's client credentials.
//!
//! Invariant         no error shows the secret or a token.
//! Source            RFC 6749 §2.3.1, §4.4 and §5; KIP-768.

use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;
use serde_json::Value;

use super::proxy::{self, Proxy};
use super::{HttpError, Request, Response, basic_authorization, host_header};
use crate::limits::TOKEN_RESPONSE_BYTES_MAX;
use crate::stream::blocking::BlockingStream;
use crate::stream::refusal::{ClientKeys, explain_to_client};
use crate::stream::tls_error;

/// Assumed if the server names no lifetime.
const LIFETIME_DEFAULT: Duration = Duration::from_secs(120);

/// Whom to ask for a token, and as which client.
pub struct TokenRequest<'a> {
    /// The server's name or address.
    pub host: &'a str,
    /// Its port.
    pub port: u16,
    /// The path of its token endpoint.
    pub path: &'a str,
    /// `None` for clear text.
    pub tls: Option<Arc<ClientConfig>>,
    /// The proxy on the way, if any.
    pub proxy: Option<&'a Proxy>,
    /// The client's id.
    pub client_id: &'a str,
    /// Its secret.
    pub secret: &'a str,
    /// The scope to request.
    pub scope: Option<&'a str>,
}

impl TokenRequest<'_> {
    /// Gets a token and its lifetime. It blocks.
    ///
    /// # Errors
    /// The reason, which may quote the server.
    pub fn send(&self) -> Result<(String, Duration), String> {
        token_of(&self.post().map_err(|error| self.explain(&error))?)
    }

    fn explain(&self, error: &HttpError) -> String {
        let keys = ClientKeys {
            authorities: "sasl.oauthbearer.ca.location",
            certificate: "a client certificate",
        };
        if let HttpError::Io(error) = error
            && let Some(cause) = tls_error(error)
        {
            return format!("TLS: {}", explain_to_client(cause, Some(self.host), keys));
        }
        error.to_string()
    }

    fn post(&self) -> Result<Response, HttpError> {
        let scope = self.scope.map(|one| format!("&scope={}", form_encode(one)));
        let body = format!("grant_type=client_credentials{}", scope.unwrap_or_default());
        let login = basic_authorization(&form_encode(self.client_id), &form_encode(self.secret));
        let request = Request {
            method: "POST",
            path: self.path,
            host: &host_header(self.host, self.port, self.tls.is_some()),
            headers: &[
                ("Authorization", &login),
                ("Accept", "application/json"),
                ("Content-Type", "application/x-www-form-urlencoded"),
            ],
            body: body.as_bytes(),
        };
        let socket = proxy::connect(self.host, self.port, self.proxy)?;
        let stream = BlockingStream::new(socket, self.tls.clone(), self.host)?;
        request.send(stream, TOKEN_RESPONSE_BYTES_MAX)
    }
}

fn form_encode(text: &str) -> String {
    let encode = |byte: u8| match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    text.bytes().map(encode).collect()
}

fn token_of(response: &Response) -> Result<(String, Duration), String> {
    let json: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    let text = |name: &str| json.get(name).and_then(Value::as_str);
    let Some(token) = text("access_token").filter(|_| response.status == 200) else {
        let reason = text("error").unwrap_or("no access_token in the response");
        return Err(format!("HTTP {}: {reason}", response.status));
    };
    // Some servers send the number as a string, and some leave it out.
    let seconds = json.get("expires_in").and_then(Value::as_u64);
    let seconds = seconds.or_else(|| text("expires_in")?.parse().ok());
    let lifetime = seconds.map_or(LIFETIME_DEFAULT, Duration::from_secs);
    Ok((token.to_owned(), lifetime))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Response, host_header, token_of};

    #[test]
    fn a_token_is_read_with_its_lifetime_as_number_or_text() {
        let read = |status: &str, body: &str| {
            token_of(&Response::parse(format!("HTTP/1.1 {status}\r\n\r\n{body}").into()).unwrap())
        };
        for seconds in ["60", "\"60\""] {
            let body = format!(r#"{{"access_token":"t0","expires_in":{seconds}}}"#);
            let expected = Ok(("t0".to_owned(), Duration::from_secs(60)));
            assert_eq!(read("200 OK", &body), expected);
        }
        let refused = read("401 No", r#"{"error":"invalid_client"}"#);
        assert_eq!(refused, Err("HTTP 401: invalid_client".to_owned()));
    }

    #[test]
    fn the_host_header_omits_the_implied_port() {
        assert_eq!(host_header("login.example", 443, true), "login.example");
        assert_eq!(host_header("::1", 443, false), "[::1]:443");
    }
}
