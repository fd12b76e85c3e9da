//! `sluice fleet status --serve`: follows the topics, and serves the page and `/metrics`.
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
use fleet_status::{Gateway, Invocation, Observation};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};
use web::pages::fleet::Listing;

use super::order_follower::{self, OrderFollower};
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

/// Connections that are served at once; further ones wait in the listener's backlog. A browser
/// opens up to six, and may leave some idle.
const WORKERS: usize = 32;

/// Time for a request to arrive, and for its response to leave.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

const REQUEST_BYTES_MAX: usize = 32 << 10;

/// The result of the last read that has succeeded.
#[derive(Default)]
struct Snapshot {
    /// `None` while the topic does not exist.
    metrics: Option<Bytes>,
    gateways: Vec<Arc<Gateway>>,
}

/// What the reader leaves for the clients.
#[derive(Clone, Default)]
struct Latest {
    snapshot: Arc<Snapshot>,
    observation: Observation,
    /// Why the last read has failed.
    fault: Option<String>,
    invocation: Arc<Invocation>,
}

/// The connection to the centre, and what has been read there.
struct Reader {
    cluster: Option<Cluster>,
    fleet: Fleet,
    orders: OrderFollower,
}

pub(super) fn run(arguments: &StatusArguments, address: &HostPort) -> Result<(), CommandError> {
    let interrupt = Interrupt::watch()?;
    let failed = |error: io::Error| CommandError::Usage(format!("--serve {address}: {error}"));
    let mut last = Latest {
        invocation: Arc::new(arguments.invocation()),
        ..Latest::default()
    };
    let latest = Arc::new(Mutex::new(last.clone()));
    let bound = listen(address, &latest).map_err(failed)?;
    complain(format_args!(
        "serving http://{bound}/ and http://{bound}/metrics"
    ));
    let mut reader = Reader {
        cluster: None,
        fleet: Fleet::default(),
        orders: OrderFollower::start(arguments.options.clone()).map_err(failed)?,
    };
    let mut logged = None;
    while !interrupt.is_raised() {
        let read = reader.read(arguments);
        let read_at = Instant::now();
        last.fault = read.as_ref().err().map(ClientError::to_string);
        let problem = match read {
            Ok(exists) => {
                last.observation.handle_read(now_ms());
                last.snapshot = Arc::new(reader.snapshot(exists, &last.observation));
                (!exists).then(|| format!("topic {} does not exist", arguments.topic))
            }
            Err(_) => {
                last.observation.handle_failure(now_ms());
                last.fault.clone()
            }
        };
        if let Some(problem) = problem.as_ref().filter(|_| problem != logged) {
            complain(format_args!("{problem}; retrying"));
        }
        logged = problem;
        lock(&latest).clone_from(&last);
        while read_at.elapsed() < READ_INTERVAL && !interrupt.is_raised() {
            std::thread::sleep(SIGNAL_INTERVAL);
        }
    }
    Ok(())
}

impl Reader {
    /// Reads what is new; returns whether the topic exists. A kept connection may have been closed,
    /// which is no outage, so only the failure of a new one counts.
    fn read(&mut self, arguments: &StatusArguments) -> Result<bool, ClientError> {
        if let Some(kept) = self.cluster.take()
            && let Ok(exists) = self.read_at(kept, &arguments.topic)
        {
            return Ok(exists);
        }
        self.read_at(arguments.options.connect()?, &arguments.topic)
    }

    /// Keeps the connection if it succeeds.
    fn read_at(&mut self, mut cluster: Cluster, topic: &str) -> Result<bool, ClientError> {
        let mut exists = self.fleet.read(&mut cluster, topic)?;
        let started = Instant::now();
        let orders = self.orders.read(self.fleet.fleet_sites());
        // The wait for a slow read of the orders must make no gateway silent.
        if started.elapsed() >= order_follower::WAIT_MAX {
            exists = self.fleet.read(&mut cluster, topic)?;
        }
        self.fleet.judge_orders(orders);
        self.cluster = Some(cluster);
        Ok(exists)
    }

    fn snapshot(&self, has_topic: bool, observation: &Observation) -> Snapshot {
        let (gateways, skipped_records) = (self.fleet.by_name(), self.fleet.skipped_records);
        let render = || metrics::render(&gateways, skipped_records, observation).into();
        Snapshot {
            metrics: has_topic.then(render),
            gateways,
        }
    }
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
            let mut last = lock(&latest).clone();
            last.observation.handle_time(now_ms());
            ready(Ok::<_, Infallible>(respond(&request, &guard, &last)))
        });
        let connection = server.serve_connection(TokioIo::new(stream), service);
        // A client that leaves or stalls harms only its own request.
        drop(timeout(REQUEST_TIMEOUT + RESPONSE_TIMEOUT, connection).await);
    }
}

fn respond(request: &Request<Incoming>, guard: &Guard, last: &Latest) -> Response<Full<Bytes>> {
    let found = match (request.method() == Method::GET, request.uri().path()) {
        (false, _) => None,
        (true, "/metrics") => {
            let text = match &last.snapshot.metrics {
                Some(text) if last.observation.is_current() => text.clone(),
                Some(_) | None => metrics::render_outage().into(),
            };
            Some(page::response(StatusCode::OK, CONTENT_TYPE, text))
        }
        (true, _) => {
            let listing = Listing {
                gateways: &last.snapshot.gateways,
                observation: &last.observation,
                fault: last.fault.as_deref(),
                invocation: &last.invocation,
            };
            page::respond(request, guard, &listing)
        }
    };
    found.unwrap_or_else(|| {
        let text = "only GET /, /site and /metrics are served\n";
        page::response(StatusCode::NOT_FOUND, PLAIN_TEXT, text.into())
    })
}
