//! Keeps other web sites from using a browser against the listener; see [`web::guard`].

use http_api::Refusal;
use hyper::header::{ACCEPT_LANGUAGE, HOST, HeaderName, ORIGIN, USER_AGENT};
use hyper::http::request::Parts;
use web::guard::{Exposure, Source};

use crate::connection::Connection;
use crate::limits::REQUEST;

const SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");

pub(crate) fn check(connection: &Connection, head: &Parts) -> Result<(), Refusal> {
    let headers = &head.headers;
    // A value that is not text matches nothing that is allowed.
    let text = |name| {
        headers
            .get::<HeaderName>(name)
            .map(|value| value.to_str().unwrap_or("?.?"))
    };
    let source = Source {
        host: text(HOST),
        origin: text(ORIGIN),
        site: text(SITE),
        mode: text(MODE),
    };
    // Other clients may use any name.
    let is_browser = source.is_browser(
        head.method.is_safe(),
        text(USER_AGENT),
        text(ACCEPT_LANGUAGE),
    );
    let checked = source
        .check_site(head.method.is_safe())
        .and_then(|()| match is_browser {
            true => check_host(connection, &source),
            false => Ok(()),
        });
    checked.map_err(|reason| {
        REQUEST.reached(format_args!(
            "client {}: {reason}",
            connection.session().peer
        ));
        Refusal::new(403, reason)
    })
}

fn check_host(connection: &Connection, source: &Source<'_>) -> Result<(), String> {
    let (session, process) = (connection.session(), connection.shard.process());
    let exposure = match session.peer.ip().to_canonical().is_loopback() {
        _ if session.is_restricted() => Exposure::Authenticated,
        true => Exposure::Loopback,
        false => Exposure::Network,
    };
    source.check_host(exposure, &process.host_names())
}
