//! `sluice fleet status --serve`: follows the topic, and serves `/metrics`.
//!
//! Invariants        1. a scrape never waits for the centre. 2. threads, the size of a request and
//!                      the time of a connection are bounded.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use config::HostPort;
use runtime::metrics::prometheus::CONTENT_TYPE;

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
type Page = Mutex<Option<(Instant, Arc<str>)>>;

pub(super) fn run(arguments: &StatusArguments, address: &HostPort) -> Result<(), CommandError> {
    let interrupt = Interrupt::watch()?;
    let failed = |error: io::Error| CommandError::Usage(format!("--serve {address}: {error}"));
    let listener = TcpListener::bind((address.host.as_str(), address.port)).map_err(failed)?;
    let page = Arc::new(Page::default());
    for _ in 0..WORKERS {
        let (listener, page) = (listener.try_clone().map_err(failed)?, Arc::clone(&page));
        let worker = std::thread::Builder::new().spawn(move || accept(&listener, &page));
        drop(worker.map_err(failed)?);
    }
    let bound = listener.local_addr().map_err(failed)?;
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

fn accept(listener: &TcpListener, page: &Page) {
    for stream in listener.incoming() {
        match stream {
            // A client that leaves or stalls harms only its own scrape.
            Ok(stream) => drop(respond(stream, page)),
            Err(_) => std::thread::sleep(SIGNAL_INTERVAL),
        }
    }
}

fn respond(mut stream: TcpStream, page: &Page) -> io::Result<()> {
    let (status, body): (&str, Arc<str>) = match read_request(&mut stream)? {
        Some(true) => {
            let last = page.lock().unwrap_or_else(PoisonError::into_inner).clone();
            match last.filter(|(read_at, _)| read_at.elapsed() < STALE_AFTER) {
                Some((_, text)) => ("200 OK", text),
                None => ("200 OK", metrics::render(None, now_ms()).into()),
            }
        }
        Some(false) => ("404 Not Found", "only GET /metrics is served\n".into()),
        None => ("400 Bad Request", "not an HTTP request\n".into()),
    };
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {CONTENT_TYPE}\r\nContent-Length: {}\r\n\
         Connection: close\r\n\r\n",
        body.len()
    );
    let deadline = Instant::now() + RESPONSE_TIMEOUT;
    for mut rest in [head.as_bytes(), body.as_bytes()] {
        while !rest.is_empty() {
            stream.set_write_timeout(Some(time_left(deadline)?))?;
            rest = rest.get(stream.write(rest)?..).unwrap_or_default();
        }
    }
    Ok(())
}

/// Whether the request asks for the metrics; `None` if it is malformed or too large.
fn read_request(stream: &mut TcpStream) -> io::Result<Option<bool>> {
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    let (mut bytes, mut piece) = (Vec::<u8>::new(), [0_u8; 2048]);
    while bytes.len() < REQUEST_BYTES_MAX {
        stream.set_read_timeout(Some(time_left(deadline)?))?;
        let count = stream.read(&mut piece)?;
        bytes.extend(piece.iter().take(count));
        let mut headers = [httparse::EMPTY_HEADER; 64];
        let mut request = httparse::Request::new(&mut headers);
        match request.parse(&bytes) {
            Ok(httparse::Status::Complete(_)) => {
                let path = request.path.and_then(|path| path.split('?').next());
                return Ok(Some(
                    request.method == Some("GET") && path == Some("/metrics"),
                ));
            }
            Ok(httparse::Status::Partial) if count > 0 => {}
            Ok(httparse::Status::Partial) | Err(_) => break,
        }
    }
    Ok(None)
}

fn time_left(deadline: Instant) -> io::Result<Duration> {
    let left = deadline.checked_duration_since(Instant::now());
    left.ok_or_else(|| io::ErrorKind::TimedOut.into())
}
