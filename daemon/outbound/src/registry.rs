//! Requests to the centre's schema registry.

use std::time::Instant;

use daemon_config::mirror::MirrorConfig;
use daemon_config::registry::RemoteRegistry;
use health::text::printable;

use crate::blocking::BlockingStream;
use crate::http::{HttpError, Request, Response, basic_authorization, host_header};
use crate::limits::REGISTRY_IDLE_TIMEOUT;
use crate::{Meter, explain};

const MEDIA_TYPE: &str = "application/vnd.schemaregistry.v1+json";

/// An open connection to a registry, with the time of its last response. A check of a schema id
/// costs a tenth of a TLS handshake.
#[derive(Debug, Default)]
pub struct IdleConnection(Option<(BlockingStream, Instant)>);

/// Reads the files of a mirror that has a `schemas.url`, and sends one request. It blocks.
///
/// # Errors
/// One line for the operator.
pub fn send(
    mirror: &MirrorConfig,
    idle: &mut IdleConnection,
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
    let reused = (idle.0.take()).filter(|(_, since)| since.elapsed() < REGISTRY_IDLE_TIMEOUT);
    let mut exchange = |mut stream: BlockingStream| -> Result<Response, HttpError> {
        let result = request.exchange(&mut stream, schema::limits::BODY_BYTES_MAX);
        meter.add(stream.meter().take());
        let result = result?;
        idle.0 = result.is_reusable.then(|| (stream, Instant::now()));
        Ok(result.response)
    };
    // The registry may have closed the connection. Each request is safe to repeat.
    if let Some(Ok(response)) = reused.map(|(stream, _)| exchange(stream)) {
        return Ok(response);
    }
    let connection_meter = Meter::default();
    let stream = BlockingStream::connect(&address, &route, &connection_meter);
    meter.add(connection_meter.take());
    let response = stream.map_err(HttpError::Io).and_then(exchange);
    response.map_err(|error| {
        let reason = match error {
            HttpError::Io(error) => explain(error, &address, &route).to_string(),
            HttpError::NotHttp(_) | HttpError::Incomplete | HttpError::TooLarge(_) => {
                error.to_string()
            }
        };
        format!("schema registry {address}: {}", printable(&reason))
    })
}
