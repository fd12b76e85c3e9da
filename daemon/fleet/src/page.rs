//! The fleet's pages and their files as HTTP responses. The HTML is in [`web::pages::fleet`].

use std::net::SocketAddr;

use daemon_config::HostPort;
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{self, HeaderValue};
use hyper::{Request, Response, StatusCode};
use web::guard::{CONTENT_SECURITY_POLICY, Exposure, Source};
use web::pages::Context;
use web::pages::fleet::{self, Listing};
use web::query::Query;

pub(super) const PLAIN_TEXT: &str = "text/plain; charset=utf-8";

/// The rules by which other web sites are kept from reading the page.
pub(super) struct Guard {
    exposure: Exposure,
    own_names: [String; 2],
}

impl Guard {
    pub(super) fn new(address: &HostPort, bound: SocketAddr) -> Self {
        Self {
            exposure: match bound.ip().is_loopback() {
                true => Exposure::Loopback,
                false => Exposure::Network,
            },
            own_names: [address.host.clone(), daemon_config::machine_name()],
        }
    }

    fn check(&self, request: &Request<Incoming>) -> Result<(), String> {
        // A value that is not text matches nothing that is allowed.
        let text = |name: &str| Some(request.headers().get(name)?.to_str().unwrap_or("?.?"));
        let source = Source {
            host: text("host"),
            origin: text("origin"),
            site: text("sec-fetch-site"),
            mode: text("sec-fetch-mode"),
        };
        source.check_host(self.exposure, &self.own_names)?;
        source.check_site(true)
    }
}

/// The response to a GET of a page or of a file that it loads; `None` for another path.
pub(super) fn respond(
    request: &Request<Incoming>,
    guard: &Guard,
    listing: &Listing<'_>,
) -> Option<Response<Full<Bytes>>> {
    let path = request.uri().path();
    if let Some((_, kind, content)) = web::ASSETS.iter().find(|(known, ..)| *known == path) {
        return Some(response(StatusCode::OK, kind, Bytes::from(*content)));
    }
    let render = match path {
        fleet::OVERVIEW_PATH => fleet::overview,
        fleet::SITE_PATH => fleet::site,
        _ => return None,
    };
    if let Err(reason) = guard.check(request) {
        return Some(response(
            StatusCode::FORBIDDEN,
            PLAIN_TEXT,
            (reason + "\n").into(),
        ));
    }
    let context = Context {
        now_ms: listing.observation.now_ms(),
        query: Query::parse(request.uri().query().unwrap_or_default().as_bytes()),
        ..Context::default()
    };
    let page = render(&context, listing);
    Some(response(
        StatusCode::OK,
        "text/html; charset=utf-8",
        page.into(),
    ))
}

pub(super) fn response(
    status: StatusCode,
    content_type: &'static str,
    body: Bytes,
) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = status;
    for (name, value) in [
        (header::CONTENT_TYPE, content_type),
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-store"),
    ] {
        let value = HeaderValue::from_static(value);
        response.headers_mut().insert(name, value);
    }
    response
}
