//! The login of a request. A password is verified once for each connection.

use std::rc::Rc;
use std::sync::Arc;

use access::{Client, Session};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use http_api::Refusal;
use hyper::HeaderMap;
use hyper::header::AUTHORIZATION;
use sha2::{Digest, Sha256};

use crate::connection::Connection;

/// The session of the user that a request is from.
pub(crate) async fn authenticate(
    connection: &Connection,
    headers: &HeaderMap,
) -> Result<Rc<Session>, Refusal> {
    let (shard, mut session) = (&connection.shard, connection.session());
    if !session.is_restricted() {
        return Ok(session);
    }
    if session.listener.takes_passwords() {
        let header = headers
            .get(AUTHORIZATION)
            .map_or(&[][..], |one| one.as_bytes());
        let hash = Some(Sha256::digest(header).into());
        if connection.credentials.get() != hash || session.is_revoked(shard) {
            connection.credentials.set(None);
            session = Box::pin(log_in(connection, header)).await?;
            connection.credentials.set(hash);
        }
    }
    if session.is_revoked(shard) {
        return Err(Refusal::new(401, "the login is revoked"));
    }
    if !session.is_counted() && !session.count_connection(shard, connection.protocol) {
        return Err(Refusal {
            retry_after_seconds: Some(1),
            ..Refusal::new(429, "this user has too many connections")
        });
    }
    Ok(session)
}

async fn log_in(connection: &Connection, header: &[u8]) -> Result<Rc<Session>, Refusal> {
    let (shard, mut session) = (&connection.shard, connection.session());
    if session.user().is_some() {
        let client = Client::new(Arc::clone(&session.listener), session.peer);
        let client = client.with_certificates(&session.certificate_fingerprints());
        session = Rc::new(Session::new(client));
        connection.session.replace(Rc::clone(&session));
    }
    let Some((user, password)) = credentials(header) else {
        // Many clients send their password only after this challenge.
        if !header.is_empty() {
            let reason = "malformed Authorization header";
            session.reject(shard, None, "password", reason).await;
        }
        session.end_login();
        let message = "this listener needs a user name and a password, as `Authorization: Basic` \
                       or `Authorization: Token USER:PASSWORD`";
        return Err(Refusal::new(401, message));
    };
    if !session.begin_login(shard).await {
        return Err(Refusal::new(503, "too many logins are in progress"));
    }
    match session.log_in(shard, &user, password).await {
        true => Ok(session),
        false => Err(Refusal::new(401, "wrong user name or password")),
    }
}

/// The user and the password of `Basic`, or of InfluxDB's `Token USER:PASSWORD`.
fn credentials(header: &[u8]) -> Option<(String, Vec<u8>)> {
    let (scheme, value) = str::from_utf8(header).ok()?.split_once(' ')?;
    let pair = match scheme.to_ascii_lowercase().as_str() {
        "basic" => BASE64.decode(value.trim()).ok()?,
        "token" => value.trim_start().as_bytes().to_vec(),
        _ => return None,
    };
    let mut parts = pair.splitn(2, |byte| *byte == b':');
    let user = str::from_utf8(parts.next()?).ok()?;
    Some((user.to_owned(), parts.next()?.to_vec()))
}
