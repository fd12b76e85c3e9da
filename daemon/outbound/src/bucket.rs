//! The blocking S3 client of the broker's helper threads and of commands.
//!
//! It talks only to the configured endpoint or proxy: it follows no redirect, and takes credentials
//! from the configured file alone. The file is read for each request, and the TLS and proxy files
//! for each connection, so renewing them needs no reload.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use std::{fmt, io};

use daemon_config::HostPort;
use daemon_config::route::Tls;
use daemon_config::tier::TierConfig;
use daemon_runtime::lock::lock;
use kafka_lite::backoff::Backoff;
use tier::s3::{self, Endpoint, Outcome, Reply, Signed};
use tier::store::{Request, Response, Store, TierError};

use crate::blocking::BlockingStream;
use crate::http::persistent::{EXPECT, Exchange};
use crate::http::{self, HttpError};
use crate::limits::{
    TIER_ATTEMPTS, TIER_COMMAND_THREADS, TIER_EMPTY_PAGES_MAX, TIER_IDLE_TIMEOUT,
    TIER_RESPONSE_TIMEOUT, TIER_RETRY_PAUSE, TIER_SLOWEST_BYTES_PER_SECOND, TIER_SMALL_BODY_BYTES,
};
use crate::{Meter, explain, jitter};

/// Bytes that went over the link.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    /// To the store.
    pub sent: u64,
    /// From the store.
    pub received: u64,
    /// Requests, with their retries.
    pub requests: u64,
}

/// A client of one bucket. Several threads may use it at once.
#[derive(Debug)]
pub struct Client {
    config: TierConfig,
    address: HostPort,
    /// With the system's authorities, which are slow to load and are loaded once.
    system_tls: OnceLock<Tls>,
    endpoint: Endpoint,
    /// Open connections, and when each was last used.
    idle: Mutex<Vec<(BlockingStream, Instant)>>,
    /// The store's time at an instant, since it refused this machine's.
    store_time: Mutex<Option<(i64, Instant)>>,
    /// The last large upload was refused, so the next one asks before it sends its body.
    asks_first: AtomicBool,
}

impl Traffic {
    fn take_from(&mut self, meter: &Meter) {
        let (sent, received) = meter.take();
        self.sent += sent;
        self.received += received;
    }
}

impl Client {
    /// Checks the files that `config` names; makes no connection.
    ///
    /// # Errors
    /// One line that names the key and the file.
    pub fn new(config: &TierConfig) -> Result<Self, String> {
        config.check_files()?;
        Self::unchecked(config)
    }

    /// Reads no file: each request fails for as long as one cannot be used.
    ///
    /// # Errors
    /// One line that names the key.
    pub fn unchecked(config: &TierConfig) -> Result<Self, String> {
        let (address, endpoint) = config.locate()?;
        Ok(Self {
            endpoint,
            system_tls: OnceLock::new(),
            config: config.clone(),
            address,
            idle: Mutex::default(),
            store_time: Mutex::default(),
            asks_first: AtomicBool::new(false),
        })
    }

    /// Performs a request, with a few retries, and adds to `traffic`.
    ///
    /// # Errors
    /// Those of [`Store::send`].
    pub fn perform(&self, request: &Request, traffic: &mut Traffic) -> Result<Response, TierError> {
        let mut token = None;
        for _ in 0..TIER_EMPTY_PAGES_MAX {
            match self.perform_page(request, token.as_deref(), traffic)? {
                Outcome::Done(response) => return Ok(response),
                Outcome::Continue(next) if token.as_ref() == Some(&next) => break,
                Outcome::Continue(next) => token = Some(next),
            }
        }
        let reason = "a listing returns only empty pages; remove the bucket's delete markers";
        Err(TierError::Refused(reason.to_owned()))
    }

    fn perform_page(
        &self,
        request: &Request,
        token: Option<&str>,
        traffic: &mut Traffic,
    ) -> Result<Outcome, TierError> {
        let credentials = self.config.credentials().map_err(TierError::Refused)?;
        let (mut attempt, mut backoff) = (0, Backoff::default());
        loop {
            attempt += 1;
            let mut stream = self.connection(traffic)?;
            let signed_ms = self.signing_time_ms();
            let signed = self.endpoint.sign(request, token, &credentials, signed_ms);
            let result = match send(&mut stream, &signed, &self.asks_first, traffic) {
                Ok(Exchange {
                    response,
                    date,
                    content_range,
                    bucket_region,
                    is_reusable,
                }) => {
                    let corrected = s3::corrected_time(response.status, date.as_deref(), signed_ms);
                    if let Some(time_ms) = corrected.filter(|_| attempt < TIER_ATTEMPTS) {
                        *lock(&self.store_time) = Some((time_ms, Instant::now()));
                        continue;
                    }
                    if is_reusable {
                        lock(&self.idle).push((stream, Instant::now()));
                    }
                    let reply = Reply {
                        status: response.status,
                        content_range,
                        bucket_region,
                        body: response.body,
                    };
                    s3::interpret(request, reply, &self.config.region)
                }
                Err(error) => {
                    // The store or a NAT may have forgotten the other connections too.
                    lock(&self.idle).clear();
                    if matches!(&error, HttpError::Io(error) if is_timeout(error)) {
                        return Err(self.unavailable(&"timed out"));
                    }
                    Err(self.unavailable(&error))
                }
            };
            if attempt >= TIER_ATTEMPTS || !matches!(result, Err(TierError::Unavailable(_))) {
                return result;
            }
            std::thread::sleep(backoff.fail(&mut jitter(), TIER_RETRY_PAUSE, Duration::MAX));
        }
    }

    fn signing_time_ms(&self) -> i64 {
        let ms = |time: Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
        let store_time = *lock(&self.store_time);
        match store_time {
            Some((time_ms, at)) => time_ms.saturating_add(ms(at.elapsed())),
            None => ms(SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .unwrap_or_default()),
        }
    }

    fn connection(&self, traffic: &mut Traffic) -> Result<BlockingStream, TierError> {
        let mut idle = lock(&self.idle);
        idle.retain(|(_, since)| since.elapsed() < TIER_IDLE_TIMEOUT);
        if let Some((stream, _)) = idle.pop() {
            return Ok(stream);
        }
        drop(idle);
        let route = self
            .config
            .route(&self.system_tls)
            .map_err(TierError::Refused)?;
        let meter = Meter::default();
        let connected = BlockingStream::connect(&self.address, &route, &meter);
        traffic.take_from(&meter);
        connected.map_err(|error| self.unavailable(&explain(error, &self.address, &route)))
    }

    fn unavailable(&self, reason: &dyn fmt::Display) -> TierError {
        TierError::Unavailable(format!("{}: {reason}", self.address))
    }
}

/// Its futures block, and are ready at the first poll.
impl Store for Client {
    async fn send(&self, request: Request) -> Result<Response, TierError> {
        self.perform(&request, &mut Traffic::default())
    }
}

/// Does the work for several items at once, so that their round trips overlap. The results are in
/// the order of the items.
///
/// # Errors
/// The first one in that order.
pub fn map_concurrently<T: Sync, R: Send>(
    items: &[T],
    work: impl Fn(&T) -> Result<R, TierError> + Sync,
) -> Result<Vec<R>, TierError> {
    let work = &work;
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for part in items.chunks(items.len().div_ceil(TIER_COMMAND_THREADS).max(1)) {
            let run = move || part.iter().map(work).collect::<Result<Vec<R>, _>>();
            let thread = std::thread::Builder::new().spawn_scoped(scope, run);
            let failed = |error| TierError::Local(format!("failed to start a thread: {error}"));
            threads.push(thread.map_err(failed)?);
        }
        let mut results = Vec::with_capacity(items.len());
        for thread in threads {
            match thread.join() {
                Ok(part) => results.extend(part?),
                Err(panic) => std::panic::resume_unwind(panic),
            }
        }
        Ok(results)
    })
}

fn send(
    stream: &mut BlockingStream,
    signed: &Signed,
    asks_first: &AtomicBool,
    traffic: &mut Traffic,
) -> Result<Exchange, HttpError> {
    // On a slow link most of the body is still in the socket's buffer when the wait begins.
    let draining = (signed.body.len() as u64).div_euclid(TIER_SLOWEST_BYTES_PER_SECOND);
    let timeout = TIER_RESPONSE_TIMEOUT + Duration::from_secs(draining);
    stream.socket().set_read_timeout(Some(timeout))?;
    stream
        .socket()
        .set_write_timeout(Some(TIER_RESPONSE_TIMEOUT))?;
    let header = signed
        .header
        .as_ref()
        .map(|(name, value)| (*name, value.as_str()));
    let is_large = signed.body.len() > TIER_SMALL_BODY_BYTES;
    let expect = (is_large && asks_first.load(Ordering::Relaxed)).then_some(EXPECT);
    let headers = Vec::from_iter(header.into_iter().chain(expect));
    let request = http::Request {
        method: signed.method,
        path: &signed.target,
        host: &signed.host,
        headers: &headers,
        body: &signed.body,
    };
    traffic.requests += 1;
    let result = request.exchange(&mut *stream, signed.response_bytes_max);
    traffic.take_from(stream.meter());
    if is_large && let Ok(Exchange { response, .. }) = &result {
        // 417 refuses the question itself.
        asks_first.store(
            response.status >= 300 && response.status != 417,
            Ordering::Relaxed,
        );
    }
    result
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut
    )
}
