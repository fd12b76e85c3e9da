//! The login of a request. A password is verified once for each connection.

use std::rc::Rc;
use std::sync::Arc;

use daemon_access::{Client, Session};
use http_api::Refusal;
use hyper::header::AUTHORIZATION;
use hyper::http::request::Parts;
use sha2::{Digest, Sha256};

use crate::connection::Connection;

/// The session of the user that a request is from.
pub(crate) async fn authenticate(
    connection: &Connection,
    head: &Parts,
) -> Result<Rc<Session>, Refusal> {
    let (shard, mut session) = (&connection.shard, connection.session());
    if !session.is_restricted() {
        return Ok(session);
    }
    if session.listener.takes_passwords() {
        let hash = credentials(head).map(|(user, password)| {
            let hash = Sha256::new().chain_update(user.len().to_be_bytes());
            hash.chain_update(user)
                .chain_update(password)
                .finalize()
                .into()
        });
        if hash.is_none() || connection.credentials.get() != hash || session.is_revoked(shard) {
            connection.credentials.set(None);
            session = Box::pin(log_in(connection, head)).await?;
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

async fn log_in(connection: &Connection, head: &Parts) -> Result<Rc<Session>, Refusal> {
    let (shard, mut session) = (&connection.shard, connection.session());
    if session.user().is_some() {
        let client = Client::new(Arc::clone(&session.listener), session.peer);
        let client = client.with_certificates(&session.certificate_fingerprints());
        session = Rc::new(Session::new(client));
        connection.session.replace(Rc::clone(&session));
    }
    let Some((user, password)) = credentials(head) else {
        // Many clients send their password only after this challenge.
        if head.headers.contains_key(AUTHORIZATION) {
            let reason = "malformed Authorization header";
            session.reject(shard, None, "password", reason).await;
        }
        session.end_login();
        let message = "this listener needs a user name and a password, as `Authorization: Basic`, \
                       `Authorization: Token USER:PASSWORD` or `?u=USER&p=PASSWORD`";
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

/// Whether a request has no login although its listener takes passwords.
pub(crate) fn is_missing(connection: &Connection, head: &Parts) -> bool {
    connection.session().listener.takes_passwords() && credentials(head).is_none()
}

fn credentials(head: &Parts) -> Option<(String, Vec<u8>)> {
    let header = head
        .headers
        .get(AUTHORIZATION)
        .map_or(&[][..], |one| one.as_bytes());
    http_api::credentials::parse(header, head.uri.query().unwrap_or_default())
}
