//! The blocking S3 client of the broker's helper threads and of commands.
//!
//! It talks only to the configured endpoint or proxy: it follows no redirect, and takes credentials
//! from the configured file alone. The file is read for each request, and the TLS and proxy files
//! for each connection, so renewing them needs no reload.

use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use runtime::http::persistent::Exchange;
use runtime::http::{self, HttpError, proxy};
use runtime::stream::blocking::BlockingStream;
use runtime::stream::refusal::{ClientKeys, explain_to_client};
use runtime::stream::tls_error;
use rustls::ClientConfig;
use tier::s3::{self, Credentials, Endpoint, Outcome, Reply, Signed};
use tier::store::{Request, Response, Store, TierError};

use super::TierConfig;
use crate::limits::{
    TIER_ATTEMPTS, TIER_EMPTY_PAGES_MAX, TIER_IDLE_TIMEOUT, TIER_RESPONSE_TIMEOUT,
    TIER_RETRY_PAUSE, TIER_SLOWEST_BYTES_PER_SECOND, TIER_TLS_HANDSHAKE_BYTES,
};
use crate::security::{client_tls, random_bytes, read_secret};
use crate::tls_files::TlsFiles;
use crate::{HostPort, text_file};

const TLS_KEYS: [&str; 3] = [
    "tier.ssl.ca.location",
    "tier.ssl.certificate.location",
    "tier.ssl.key.location",
];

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
    system_tls: OnceLock<Arc<ClientConfig>>,
    has_tls: bool,
    credentials_file: PathBuf,
    endpoint: Endpoint,
    /// Open connections, and when each was last used.
    idle: Mutex<Vec<(BlockingStream, Instant)>>,
    /// The store's time at an instant, since it refused this machine's.
    store_time: Mutex<Option<(i64, Instant)>>,
}

/// Counts what passes a stream.
struct Counted<'a>(&'a mut BlockingStream, &'a mut Traffic);

impl Client {
    /// Checks the files that `config` names; makes no connection.
    ///
    /// # Errors
    /// One line that names the key and the file.
    pub fn new(config: &TierConfig) -> Result<Self, String> {
        let client = Self::unchecked(config)?;
        drop((client.credentials()?, client.proxy()?, client.tls()?));
        Ok(client)
    }

    /// Reads no file: each request fails for as long as one cannot be used.
    ///
    /// # Errors
    /// One line that names the key.
    pub fn unchecked(config: &TierConfig) -> Result<Self, String> {
        let missing = || "[tier] needs endpoint, bucket and credentials.file".to_owned();
        let (address, has_tls) = config.endpoint.clone().ok_or_else(missing)?;
        let url = format!("{}://{address}", if has_tls { "https" } else { "http" });
        let bucket = config.bucket.as_deref().ok_or_else(missing)?;
        let endpoint = Endpoint::new(&url, bucket, &config.region);
        Ok(Self {
            endpoint: endpoint.map_err(|reason| format!("tier.endpoint: {reason}"))?,
            credentials_file: config.credentials_file.clone().ok_or_else(missing)?,
            system_tls: OnceLock::new(),
            config: config.clone(),
            address,
            has_tls,
            idle: Mutex::default(),
            store_time: Mutex::default(),
        })
    }

    fn proxy(&self) -> Result<Option<proxy::Proxy>, String> {
        self.config
            .proxy
            .load()
            .map_err(|reason| format!("tier.{reason}"))
    }

    fn tls(&self) -> Result<Option<Arc<ClientConfig>>, String> {
        if !self.has_tls || self.system_tls.get().is_some() {
            return Ok(self.system_tls.get().cloned());
        }
        let tls = Arc::new(client_tls(&self.config.tls_files, TLS_KEYS)?);
        if self.config.tls_files == TlsFiles::default() {
            drop(self.system_tls.set(Arc::clone(&tls)));
        }
        Ok(Some(tls))
    }

    fn credentials(&self) -> Result<Credentials, String> {
        let text = read_secret(&self.credentials_file).and_then(|bytes| text_file::decode(&bytes));
        let parsed =
            text.and_then(|text| Credentials::parse(&text, &self.config.credentials_profile));
        let file = crate::security::secret_path(&self.credentials_file);
        parsed.map_err(|reason| format!("tier.credentials.file {file}: {reason}"))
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
        let credentials = self.credentials().map_err(TierError::Refused)?;
        let mut attempt = 0;
        loop {
            attempt += 1;
            let mut stream = self.connection(traffic)?;
            let signed_ms = self.signing_time_ms();
            let signed = self.endpoint.sign(request, token, &credentials, signed_ms);
            let result = match send(&mut stream, &signed, traffic) {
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
                Err(HttpError::Io(error)) if is_timeout(&error) => return Err(self.failed(&error)),
                Err(error) => {
                    // The store may have restarted, which ends the other connections too.
                    lock(&self.idle).clear();
                    Err(TierError::Unavailable(format!("{}: {error}", self.address)))
                }
            };
            if attempt >= TIER_ATTEMPTS || !matches!(result, Err(TierError::Unavailable(_))) {
                return result;
            }
            let jitter = random_bytes().map_or(0, |[byte, ..]| u32::from(byte));
            std::thread::sleep(TIER_RETRY_PAUSE * (attempt * attempt * (256 + jitter)) / 512);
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
        let proxy = self.proxy().map_err(TierError::Refused)?;
        let tls = self.tls().map_err(TierError::Refused)?;
        let HostPort { host, port } = &self.address;
        let connected = proxy::connect(host, *port, proxy.as_ref()).and_then(|socket| {
            socket.set_nodelay(true)?;
            socket.set_write_timeout(Some(TIER_RESPONSE_TIMEOUT))?;
            traffic.received += u64::from(self.has_tls) * TIER_TLS_HANDSHAKE_BYTES;
            BlockingStream::new(socket, tls, host)
        });
        connected.map_err(|error| self.failed(&error))
    }

    fn failed(&self, error: &io::Error) -> TierError {
        let [authorities, certificate, _] = TLS_KEYS;
        let keys = ClientKeys {
            authorities,
            certificate,
        };
        let reason = match tls_error(error) {
            Some(cause) => format!(
                "TLS: {}",
                explain_to_client(cause, Some(&self.address.host), keys)
            ),
            None if is_timeout(error) => "timed out".to_owned(),
            None => error.to_string(),
        };
        TierError::Unavailable(format!("{}: {reason}", self.address))
    }
}

/// Its futures block, and are ready at the first poll.
impl Store for Client {
    async fn send(&self, request: Request) -> Result<Response, TierError> {
        self.perform(&request, &mut Traffic::default())
    }
}

fn send(
    stream: &mut BlockingStream,
    signed: &Signed,
    traffic: &mut Traffic,
) -> Result<Exchange, HttpError> {
    // On a slow link most of the body is still in the socket's buffer when the wait begins.
    let draining = (signed.body.len() as u64).div_euclid(TIER_SLOWEST_BYTES_PER_SECOND);
    let timeout = TIER_RESPONSE_TIMEOUT + Duration::from_secs(draining);
    stream.socket().set_read_timeout(Some(timeout))?;
    let header = signed
        .header
        .as_ref()
        .map(|(name, value)| (*name, value.as_str()));
    let request = http::Request {
        method: signed.method,
        path: &signed.target,
        host: &signed.host,
        headers: header.as_slice(),
        body: &signed.body,
    };
    traffic.requests += 1;
    request.exchange(Counted(stream, traffic), signed.response_bytes_max)
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut
    )
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Read for Counted<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0
            .read(buffer)
            .inspect(|count| self.1.received += *count as u64)
    }
}

impl Write for Counted<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0
            .write(bytes)
            .inspect(|count| self.1.sent += *count as u64)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}
