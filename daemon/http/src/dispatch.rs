//! The steps of a request: the guard, the login, and the handler of its route.

use std::rc::Rc;

use bytes::Bytes;
use daemon_access::Session;
use daemon_node::shard::Protocol;
use daemon_runtime::task;
use http_api::route::{self, Head, Route};
use http_api::spool::Bounds;
use http_api::{Refusal, influx_api};
use hyper::body::Incoming;
use hyper::header::{
    ACCEPT, ALLOW, AsHeaderName, CONNECTION, CONTENT_TYPE, HeaderValue, USER_AGENT,
};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, Request, Response, StatusCode};
use security::quota::Direction;

use crate::connection::Connection;
use crate::limits::{READ_FAILED, REQUEST, SMALL_BODY_BYTES, WRITE_FAILED};
use crate::response::{self, Body, Content};
use crate::upload::{Memory, Upload, no_memory};
use crate::{CLIENT_ID, guard, login, read, registry, write};

pub(crate) async fn handle(
    connection: &Rc<Connection>,
    request: Request<Incoming>,
) -> Response<Body> {
    let (head, body) = request.into_parts();
    let mut upload = Upload::new(body);
    let served = serve(connection, &head, &mut upload).await;
    let is_influx = connection.protocol == Protocol::Http && influx_api::has_path(head.uri.path());
    let mut response = served.unwrap_or_else(|refusal| {
        report(connection, &head, &refusal);
        let response = match is_influx {
            true => response::error_with_body(&refusal, influx_api::error(&refusal)),
            false => response::error(&refusal),
        };
        response.map(Content::from)
    });
    if is_influx {
        let version = HeaderValue::from_static(influx_api::VERSION);
        response.headers_mut().insert("x-influxdb-version", version);
    }
    if is_dropped(connection, &head, response.status().as_u16()) {
        *response.status_mut() = StatusCode::ACCEPTED;
    }
    let status = response.status().as_u16();
    if status == 405 && connection.protocol == Protocol::Http {
        let other = if head.method == Method::POST {
            "GET"
        } else {
            "POST"
        };
        response
            .headers_mut()
            .insert(ALLOW, HeaderValue::from_static(other));
    }
    // A refused client must not keep its place, and an unread body hides the next request.
    if !connection.is_admitted.get() || !upload.discard().await {
        response
            .headers_mut()
            .insert(CONNECTION, HeaderValue::from_static("close"));
    }
    connection.service().counters.count_response(status);
    let progress = Rc::clone(&connection.progress);
    response.map(|content| Body { content, progress })
}

async fn serve(
    connection: &Rc<Connection>,
    head: &Parts,
    upload: &mut Upload,
) -> Result<Response<Content>, Refusal> {
    connection.is_admitted.set(false);
    guard::check(connection, head)?;
    let query = head.uri.query().unwrap_or_default();
    if connection.protocol == Protocol::Http
        && let Some((status, body)) =
            influx_api::health(head.method.as_str(), head.uri.path(), query)
    {
        // As in InfluxDB, it needs no login. Without one, the connection ends after it.
        if !login::is_missing(connection, head) {
            drop(login::authenticate(connection, head).await?);
            connection.is_admitted.set(true);
        }
        return Ok(response::json(status, body).map(Content::from));
    }
    let session = login::authenticate(connection, head).await?;
    connection.is_admitted.set(true);
    if connection.protocol == Protocol::Schemas {
        return Box::pin(serve_registry(connection, session, head, upload)).await;
    }
    let route = route::parse(&Head {
        method: head.method.as_str(),
        path: head.uri.path(),
        query,
        content_type: header(&head.headers, CONTENT_TYPE)?,
        accept: header(&head.headers, ACCEPT)?,
        idempotency_key: header(&head.headers, "idempotency-key")?,
        last_event_id: header(&head.headers, "last-event-id")?,
    })?;
    match route {
        Route::Write(write) => {
            check_quota(connection, &session, Direction::Produce)?;
            write::handle(connection, &session, (head, &write), upload).await
        }
        Route::Read(read) => {
            check_quota(connection, &session, Direction::Fetch)?;
            Box::pin(read::handle(connection, session, read)).await
        }
        Route::Query => {
            let (form, _memory) = upload
                .read(connection, &head.headers, Bounds::DEFAULT)
                .await?;
            Ok(response::json(200, influx_api::query(query, &form.bytes)?).map(Content::from))
        }
    }
}

/// The handler runs in a task of its own, which a failure of the connection does not cancel.
async fn serve_registry(
    connection: &Connection,
    session: Rc<Session>,
    head: &Parts,
    upload: &mut Upload,
) -> Result<Response<Content>, Refusal> {
    let (body, mut memory) = upload
        .read(connection, &head.headers, Bounds::DEFAULT)
        .await?;
    let body = body.bytes;
    memory.hold(connection, body.len()).await?;
    let request = Request::from_parts(head.clone(), Bytes::from(body));
    let shard = Rc::clone(&connection.shard);
    let handled = task::spawn_joinable(async move {
        let _memory = memory;
        registry::handle(&shard, &session, request).await
    });
    let response = handled.await;
    // All its requests can be repeated, so a large response is dropped if it has no memory.
    let (length, budget) = (response.body().len(), &connection.shard.budgets().responses);
    let memory = match length > SMALL_BODY_BYTES {
        true => (budget.try_reserve(length as u64).ok_or_else(no_memory)?).into(),
        false => Memory::default(),
    };
    Ok(response.map(|bytes| Content::reserved(bytes, memory)))
}

/// The text of a header, if the request has it.
pub(crate) fn header(
    headers: &HeaderMap,
    name: impl AsHeaderName + AsRef<str> + Clone,
) -> Result<Option<&str>, Refusal> {
    let text = headers
        .get(name.clone())
        .map(|value| str::from_utf8(value.as_bytes()));
    let invalid = |_| Refusal::malformed(format!("header {} is not UTF-8", name.as_ref()));
    text.transpose().map_err(invalid)
}

/// Refuses a client that is above its quota from earlier requests.
fn check_quota(
    connection: &Connection,
    session: &Session,
    direction: Direction,
) -> Result<(), Refusal> {
    session.select_quota(&connection.shard, direction, CLIENT_ID);
    let pause = session.charge(&connection.shard, direction, 0);
    match pause.is_zero() {
        true => Ok(()),
        false => Err(Refusal {
            retry_after_seconds: Some(pause.as_secs() + 1),
            ..Refusal::new(429, format!("the quota {} is exceeded", direction.name()))
        }),
    }
}

/// Whether records that can never be stored get 202 instead of their error. Telegraf's `http`
/// output repeats a batch after any error, and its later batches wait. Its InfluxDB outputs do not.
pub(crate) fn is_dropped(connection: &Connection, head: &Parts, status: u16) -> bool {
    matches!(status, 413 | 422)
        && connection.protocol == Protocol::Http
        && !influx_api::has_path(head.uri.path())
        && (head.headers.get(USER_AGENT))
            .is_some_and(|name| name.as_bytes().starts_with(b"Telegraf/"))
}

/// Counts and logs an error, which `sluice status` then shows.
pub(crate) fn report(connection: &Connection, head: &Parts, refusal: &Refusal) {
    let is_read = head.method.is_safe();
    let is_dropped = is_dropped(connection, head, refusal.status);
    let limit = match refusal.status {
        _ if is_dropped => &WRITE_FAILED,
        // Logins, ACLs and quotas have their own limits; browsers ask for icons.
        401 | 403 | 429 => return,
        404 | 405 if is_read => return,
        409 | 422 | 500.. if !is_read => &WRITE_FAILED,
        500.. => &READ_FAILED,
        _ => &REQUEST,
    };
    let (peer, path) = (connection.session().peer, head.uri.path());
    let (status, message) = (refusal.status, &refusal.message);
    let result = if is_dropped {
        "Telegraf's batch is dropped: "
    } else {
        ""
    };
    limit.reached(format_args!(
        "client {peer}: {result}{status} {message:?} for {path:?}"
    ));
}
