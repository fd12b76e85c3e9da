//! Requests to the centre's schema registry.

use config::mirror::MirrorConfig;
use config::registry::RemoteRegistry;
use config::value::printable;

use crate::Meter;
use crate::http::{Request, Response, basic_authorization, host_header};

const MEDIA_TYPE: &str = "application/vnd.schemaregistry.v1+json";

/// Reads the files of a mirror that has a `schemas.url`, and sends one request. It blocks.
///
/// # Errors
/// One line for the operator.
pub fn send(
    mirror: &MirrorConfig,
    method: &str,
    path: &str,
    body: &str,
    meter: &Meter,
) -> Result<Response, String> {
    let RemoteRegistry {
        address,
        prefix,
        route,
        login,
    } = RemoteRegistry::load(mirror)?;
    let login = login.map(|(username, password)| basic_authorization(&username, &password));
    let mut headers = vec![("Accept", MEDIA_TYPE), ("Content-Type", MEDIA_TYPE)];
    headers.extend(login.as_deref().map(|one| ("Authorization", one)));
    let request = Request {
        method,
        path: &format!("{prefix}{path}"),
        host: &host_header(&address.host, address.port, route.tls.is_some()),
        headers: &headers,
        body: body.as_bytes(),
    };
    let response = request.send_to(&address, &route, meter, schema::limits::BODY_BYTES_MAX);
    response.map_err(|reason| format!("schema registry {address}: {}", printable(&reason)))
}
