//! `sluice fleet status --serve`: follows the topic, and serves the page and `/metrics`.
//!
//! Invariants        1. a client never waits for the centre. 2. threads, the size of a request and
//!                      the time of a connection are bounded.

use std::convert::Infallible;
use std::future::{pending, ready};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use daemon_config::HostPort;
use daemon_console::terminal::complain;
use daemon_runtime::lock::lock;
use daemon_runtime::metrics::prometheus::CONTENT_TYPE;
use fleet_status::Gateway;
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};
use web::pages::fleet::Listing;

use super::page::{self, Guard, PLAIN_TEXT};
use super::reader::Fleet;
use super::{StatusArguments, metrics};
use daemon_cli::command::client::CommandError;
use daemon_cli::command::time::now_ms;
use daemon_client::{ClientError, Cluster};
use daemon_console::interrupt::Interrupt;

/// Time between two reads of the topic, and the steps in which a signal is noticed.
const READ_INTERVAL: Duration = Duration::from_secs(5);
const SIGNAL_INTERVAL: Duration = Duration::from_millis(100);

/// Age of the last read at which the centre counts as down, also if a read still hangs.
const STALE_AFTER: Duration = Duration::from_secs(60);

/// Connections that are served at once; further ones wait in the listener's backlog. A browser
/// opens up to six, and may leave some idle.
const WORKERS: usize = 32;

/// Time for a request to arrive, and for its response to leave.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

const REQUEST_BYTES_MAX: usize = 32 << 10;

/// The result of the last read that has succeeded.
struct Snapshot {
    read_at: Instant,
    read_at_ms: i64,
    metrics: Bytes,
    gateways: Vec<Arc<Gateway>>,
}

/// What the reader leaves for the clients.
#[derive(Clone, Default)]
struct Latest {
    snapshot: Option<Arc<Snapshot>>,
    /// Why the last read has failed.
    fault: Option<String>,
}

pub(super) fn run(arguments: &StatusArguments, address: &HostPort) -> Result<(), CommandError> {
    let interrupt = Interrupt::watch()?;
    let failed = |error: io::Error| CommandError::Usage(format!("--serve {address}: {error}"));
    let latest = Arc::new(Mutex::new(Latest::default()));
    let bound = listen(address, &latest).map_err(failed)?;
    complain(format_args!(
        "serving http://{bound}/ and http://{bound}/metrics"
    ));
    let (mut fleet, mut cluster, mut last) = (Fleet::default(), None, Latest::default());
    while !interrupt.is_raised() {
        let fault = match read(arguments, &mut cluster, &mut fleet) {
            Ok(true) => None,
            Ok(false) => Some(format!("topic {} does not exist", arguments.topic)),
            Err(error) => Some(error.to_string()),
        };
        if let Some(fault) = fault.as_ref().filter(|_| fault != last.fault) {
            complain(format_args!("{fault}; retrying"));
        }
        let (read_at, read_at_ms) = (Instant::now(), now_ms());
        if fault.is_none() {
            let gateways = fleet.by_name();
            last.snapshot = Some(Arc::new(Snapshot {
                read_at,
                read_at_ms,
                metrics: metrics::render(&gateways, fleet.skipped_records, read_at_ms).into(),
                gateways,
            }));
        }
        last.fault = fault;
        lock(&latest).clone_from(&last);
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

/// Serves clients on a thread of its own, until the process ends.
fn listen(address: &HostPort, latest: &Arc<Mutex<Latest>>) -> io::Result<SocketAddr> {
    let listener = std::net::TcpListener::bind((address.host.as_str(), address.port))?;
    listener.set_nonblocking(true)?;
    let executor = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let listener = {
        let _context = executor.enter();
        Arc::new(TcpListener::from_std(listener)?)
    };
    let guard = Arc::new(Guard::new(address, listener.local_addr()?));
    for _ in 0..WORKERS {
        let (guard, latest) = (Arc::clone(&guard), Arc::clone(latest));
        executor.spawn(accept(Arc::clone(&listener), guard, latest));
    }
    std::thread::Builder::new().spawn(move || executor.block_on(pending::<()>()))?;
    listener.local_addr()
}

async fn accept(listener: Arc<TcpListener>, guard: Arc<Guard>, latest: Arc<Mutex<Latest>>) {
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
        let (guard, latest) = (Arc::clone(&guard), Arc::clone(&latest));
        let service = service_fn(move |request| {
            let last = lock(&latest).clone();
            ready(Ok::<_, Infallible>(respond(&request, &guard, &last)))
        });
        let connection = server.serve_connection(TokioIo::new(stream), service);
        // A client that leaves or stalls harms only its own request.
        drop(timeout(REQUEST_TIMEOUT + RESPONSE_TIMEOUT, connection).await);
    }
}

fn respond(request: &Request<Incoming>, guard: &Guard, last: &Latest) -> Response<Full<Bytes>> {
    let snapshot = last.snapshot.as_deref();
    let is_fresh = snapshot.is_some_and(|snapshot| snapshot.read_at.elapsed() < STALE_AFTER);
    let unanswered = (!is_fresh).then_some("it has not responded yet");
    let fault = last.fault.as_deref().or(unanswered);
    let found = match (request.method() == Method::GET, request.uri().path()) {
        (false, _) => None,
        (true, "/metrics") => {
            let text = match snapshot.filter(|_| fault.is_none()) {
                Some(snapshot) => snapshot.metrics.clone(),
                None => metrics::render_outage().into(),
            };
            Some(page::response(StatusCode::OK, CONTENT_TYPE, text))
        }
        (true, _) => {
            let read = snapshot.map(|snapshot| (snapshot.read_at_ms, snapshot.gateways.as_slice()));
            page::respond(request, guard, &Listing { read, fault })
        }
    };
    found.unwrap_or_else(|| {
        let text = "only GET /, /site and /metrics are served\n";
        page::response(StatusCode::NOT_FOUND, PLAIN_TEXT, text.into())
    })
}
