//! `sluice fleet status --serve`: follows the topic, and serves `/metrics`.
//!
//! Invariants        1. a scrape never waits for the centre. 2. threads, the size of a request and
//!                      the time of a connection are bounded.

use std::convert::Infallible;
use std::future::{pending, ready};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use config::HostPort;
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{self, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use runtime::metrics::prometheus::CONTENT_TYPE;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

use super::reader::Fleet;
use super::{StatusArguments, metrics};
use crate::client::{ClientError, Cluster};
use crate::command::client::CommandError;
use crate::command::complain;
use crate::command::interrupt::Interrupt;
use crate::command::time::now_ms;

/// Time between two reads of the topic, and the steps in which a signal is noticed.
const READ_INTERVAL: Duration = Duration::from_secs(5);
const SIGNAL_INTERVAL: Duration = Duration::from_millis(100);

/// Age of the last read at which the centre counts as down, also if a read still hangs.
const STALE_AFTER: Duration = Duration::from_secs(60);

/// Connections that are served at once; further ones wait in the listener's backlog.
const WORKERS: usize = 4;

/// Time for a request to arrive, and for its response to leave.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

const REQUEST_BYTES_MAX: usize = 16 << 10;

/// The metrics of the last read and its time; `None` if it failed.
type Page = Mutex<Option<(Instant, Bytes)>>;

pub(super) fn run(arguments: &StatusArguments, address: &HostPort) -> Result<(), CommandError> {
    let interrupt = Interrupt::watch()?;
    let failed = |error: io::Error| CommandError::Usage(format!("--serve {address}: {error}"));
    let page = Arc::new(Page::default());
    let bound = listen(address, &page).map_err(failed)?;
    complain(format_args!("serving http://{bound}/metrics"));
    let (mut fleet, mut cluster, mut last_fault) = (Fleet::default(), None, None);
    while !interrupt.is_raised() {
        let fault = match read(arguments, &mut cluster, &mut fleet) {
            Ok(true) => None,
            Ok(false) => Some(format!("topic {} does not exist", arguments.topic)),
            Err(error) => Some(error.to_string()),
        };
        if let Some(fault) = fault.as_ref().filter(|_| fault != last_fault) {
            complain(format_args!("{fault}; retrying"));
        }
        let read_at = Instant::now();
        let text = fault
            .is_none()
            .then(|| metrics::render(Some(&fleet), now_ms()));
        *page.lock().unwrap_or_else(PoisonError::into_inner) =
            text.map(|one| (read_at, one.into()));
        last_fault = fault;
        while read_at.elapsed() < READ_INTERVAL && !interrupt.is_raised() {
            std::thread::sleep(SIGNAL_INTERVAL);
        }
    }
    Ok(())
}

/// Reads what is new; returns whether the topic exists. After a failure the next read reconnects.
fn read(
    arguments: &StatusArguments,
    kept: &mut Option<Cluster>,
    fleet: &mut Fleet,
) -> Result<bool, ClientError> {
    let mut cluster = kept
        .take()
        .map_or_else(|| arguments.options.connect(), Ok)?;
    let exists = fleet.read(&mut cluster, &arguments.topic)?;
    *kept = Some(cluster);
    Ok(exists)
}

/// Serves the page on a thread of its own, until the process ends.
fn listen(address: &HostPort, page: &Arc<Page>) -> io::Result<SocketAddr> {
    let listener = std::net::TcpListener::bind((address.host.as_str(), address.port))?;
    listener.set_nonblocking(true)?;
    let executor = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let listener = {
        let _context = executor.enter();
        Arc::new(TcpListener::from_std(listener)?)
    };
    for _ in 0..WORKERS {
        executor.spawn(accept(Arc::clone(&listener), Arc::clone(page)));
    }
    std::thread::Builder::new().spawn(move || executor.block_on(pending::<()>()))?;
    listener.local_addr()
}

async fn accept(listener: Arc<TcpListener>, page: Arc<Page>) {
    let mut server = http1::Builder::new();
    server
        .timer(TokioTimer::new())
        .header_read_timeout(REQUEST_TIMEOUT)
        .max_buf_size(REQUEST_BYTES_MAX)
        .title_case_headers(true)
        .half_close(true)
        .keep_alive(false);
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(SIGNAL_INTERVAL).await;
            continue;
        };
        let page = Arc::clone(&page);
        let service =
            service_fn(move |request| ready(Ok::<_, Infallible>(respond(&request, &page))));
        let connection = server.serve_connection(TokioIo::new(stream), service);
        // A client that leaves or stalls harms only its own scrape.
        drop(timeout(REQUEST_TIMEOUT + RESPONSE_TIMEOUT, connection).await);
    }
}

fn respond(request: &Request<Incoming>, page: &Page) -> Response<Full<Bytes>> {
    let (status, body) = if request.method() == Method::GET && request.uri().path() == "/metrics" {
        let last = page.lock().unwrap_or_else(PoisonError::into_inner).clone();
        match last.filter(|(read_at, _)| read_at.elapsed() < STALE_AFTER) {
            Some((_, text)) => (StatusCode::OK, text),
            None => (StatusCode::OK, metrics::render(None, now_ms()).into()),
        }
    } else {
        (
            StatusCode::NOT_FOUND,
            "only GET /metrics is served\n".into(),
        )
    };
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = status;
    let format = HeaderValue::from_static(CONTENT_TYPE);
    response.headers_mut().insert(header::CONTENT_TYPE, format);
    response
}
