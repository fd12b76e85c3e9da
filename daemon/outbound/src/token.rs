//! The request for a bearer token with OAuth's client credentials.
//!
//! Invariant         no error shows the secret or a token.
//! Source            RFC 6749 §2.3.1, §4.4 and §5; KIP-768.

use std::time::Duration;

use daemon_config::oauth::{TokenRequest, TokenSource};
use kafka_lite::sasl::Credentials;
use serde_json::Value;

use crate::Meter;
use crate::http::{Request, Response, basic_authorization, host_header};
use crate::limits::TOKEN_RESPONSE_BYTES_MAX;

/// Assumed if the server names no lifetime.
const LIFETIME_DEFAULT: Duration = Duration::from_secs(120);

/// Gets a token, and says after what time to get the next. It blocks.
///
/// # Errors
/// One line for the operator, which may quote the server.
pub fn fetch(source: &TokenSource, meter: &Meter) -> Result<(Credentials, Duration), String> {
    source.fetch(|request| token_of(&post(request, meter)?))
}

fn post(token: &TokenRequest<'_>, meter: &Meter) -> Result<Response, String> {
    let TokenRequest { address, route, .. } = token;
    let scope = token
        .scope
        .map(|one| format!("&scope={}", form_encode(one)));
    let body = format!("grant_type=client_credentials{}", scope.unwrap_or_default());
    let login = basic_authorization(&form_encode(token.client_id), &form_encode(token.secret));
    let request = Request {
        method: "POST",
        path: token.path,
        host: &host_header(&address.host, address.port, route.tls.is_some()),
        headers: &[
            ("Authorization", &login),
            ("Accept", "application/json"),
            ("Content-Type", "application/x-www-form-urlencoded"),
        ],
        body: body.as_bytes(),
    };
    request.send_to(address, route, meter, TOKEN_RESPONSE_BYTES_MAX)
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
            let text = format!("HTTP/1.1 {status}\r\n\r\n{body}");
            token_of(&Response::read(text.as_bytes(), 1 << 20).unwrap())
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
