//! One connection to a broker of the centre.
//!
//! What it is        a reader and a writer task around a queue of frames.
//! What it is not    knowledge of Kafka beyond the length prefix.
//! Invariants        1. frames leave in the order they were given. 2. after `close` nothing is
//!                   heard of the connection. 3. a killed process leaves nothing half sent: the
//!                   socket is reset, what it had not sent is dropped. 4. an idle connection costs
//!                   no byte: TCP asks for the peer only while it owes an answer.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::os::fd::RawFd;
use std::rc::Rc;
use std::time::Duration;

use backpressure::memory_budget::{MemoryBudget, Reservation};
use bytes::Bytes;
use daemon_config::HostPort;
use daemon_config::mirror::MirrorConfig;
use daemon_config::security::Security;
use daemon_config::tls::validity::Expiry;
use daemon_node::shard::Shard;
use daemon_outbound::shard_stream::Attempt;
use daemon_outbound::{Meter, StallMonitor, Unconfirmed};
use daemon_runtime::notify::Notify;
use daemon_runtime::stream::{Reader, Stream, Writer, tls_error};
use daemon_runtime::sys::socket;
use daemon_runtime::task;
use kafka_lite::frame::{FrameSplitter, FrameStatus, LENGTH_PREFIX_BYTES};
use kafka_lite::primitive::EncodedFrame;
use mirror_client::{CloseCause, ConnectionId};
use mirror_policy::brokers::Address;
use mirror_policy::limits::{OVERSIZED_HEAD_BYTES, RESPONSE_BYTES_MAX};
use storage_segments::disk::Clock;

use crate::base::limits::{
    MIRROR_ARRIVING_PAUSE, MIRROR_DIAL_TIMEOUT, MIRROR_HANDSHAKE_TIMEOUT, MIRROR_PROBE_PAUSES,
    MIRROR_SEGMENT_TIMEOUT, MIRROR_SMALL_RESPONSE_BYTES,
};
use crate::link::transport::{Credentials, Transport};

/// How an alert of TLS begins: what a listener with TLS says to who speaks without.
const TLS_ALERT: [u8; 2] = [0x15, 0x03];

/// Why a connection could not be opened, or has ended.
struct Closed {
    cause: CloseCause,
    error: io::Error,
}

impl From<io::Error> for Closed {
    fn from(error: io::Error) -> Self {
        let cause = match tls_error(&error) {
            Some(_) => CloseCause::Tls,
            None => CloseCause::Other,
        };
        Self { cause, error }
    }
}

/// A response without its length prefix, or only the head of one that is too large.
struct Response {
    bytes: Vec<u8>,
    reserved: Option<Reservation>,
    is_oversized: bool,
}

/// Who has connections, and hears of them.
pub(crate) trait Host: 'static {
    /// The shard that it runs on.
    fn shard(&self) -> &Rc<Shard>;
    /// What the operator wants.
    fn config(&self) -> &MirrorConfig;
    /// How connections are opened.
    fn credentials(&self) -> &Credentials;
    /// Runs once a connection is open, before anything is sent on it.
    async fn prepare(self: &Rc<Self>) {}
    /// The connection is open.
    fn handle_connected(self: &Rc<Self>, id: ConnectionId);
    /// It could not be opened, or is gone.
    fn handle_closed(self: &Rc<Self>, id: ConnectionId, cause: CloseCause, reason: &str);
    /// A frame came, with the memory that was set aside for it.
    fn handle_frame(
        self: &Rc<Self>,
        id: ConnectionId,
        frame: Vec<u8>,
        reserved: Option<Reservation>,
    );
    /// The head of a frame came that is too large. The host closes the connection.
    fn handle_oversized(self: &Rc<Self>, id: ConnectionId, head: &[u8]);
    /// Bytes of a frame have come that is not whole yet.
    fn handle_arriving(self: &Rc<Self>, id: ConnectionId, bytes: u64);
    /// Bytes went over the link beyond those of frames.
    fn handle_overhead(self: &Rc<Self>, sent: u64, received: u64);
    /// Its connections.
    fn links(&self) -> &Links;
    /// How long a broker may hold back an answer although nothing is wrong.
    fn answer_wait(&self) -> Duration;
}

/// The connections of a host.
#[derive(Default)]
pub(crate) struct Links(RefCell<BTreeMap<ConnectionId, Rc<Link>>>);

impl Links {
    /// Opens a connection; the host hears of it.
    pub(crate) fn connect<H: Host>(host: &Rc<H>, id: ConnectionId, address: Address) {
        let link = Rc::new(Link::default());
        host.links().0.borrow_mut().insert(id, Rc::clone(&link));
        task::spawn(run(Rc::clone(host), link, id, address));
    }

    /// Sends a frame on a connection, if it is still there.
    pub(crate) fn send(&self, id: ConnectionId, frame: EncodedFrame) {
        if let Some(link) = self.0.borrow().get(&id) {
            link.send(frame);
        }
    }

    /// Turns TCP's timeout off for a throttle time, because it also counts a closed window. The
    /// host's own timeout finds a link that dies meanwhile.
    pub(crate) fn throttle<H: Host>(host: &H, id: ConnectionId, time: Duration) {
        if let Some(link) = host.links().0.borrow().get(&id) {
            let end = host.shard().clock().now() + time;
            link.throttled_until.update(|until| until.max(Some(end)));
            link.set_timeout(Duration::ZERO);
        }
    }

    /// Ends the open connections as their brokers might, so that the host connects again.
    pub(crate) fn interrupt(&self) {
        for descriptor in self
            .0
            .borrow()
            .values()
            .filter_map(|link| link.descriptor.get())
        {
            socket::shut_down(descriptor);
        }
    }

    /// The earliest among the certificates of the open connections; `None` without TLS.
    pub(crate) fn expiry(&self) -> Option<Expiry> {
        self.0
            .borrow()
            .values()
            .filter_map(|link| link.expiry.get())
            .min()
    }

    /// Ends all connections.
    pub(crate) fn close_all(&self) {
        for link in self.0.take().into_values() {
            link.close();
        }
    }

    /// Ends a connection; the host hears nothing more of it.
    pub(crate) fn close(&self, id: ConnectionId) {
        let link = self.0.borrow_mut().remove(&id);
        if let Some(link) = link {
            link.is_abandoned.set(link.owed.get() > 0);
            link.close();
        }
    }
}

/// The end that the host keeps.
#[derive(Default)]
struct Link {
    frames: RefCell<VecDeque<Bytes>>,
    added: Notify,
    is_closed: Cell<bool>,
    /// The host has closed it while a response was due.
    is_abandoned: Cell<bool>,
    /// The reader has ended.
    is_ended: Cell<bool>,
    descriptor: Cell<Option<RawFd>>,
    /// Answers that are to come: one for each frame.
    owed: Cell<usize>,
    /// The end of the throttle time for which TCP's timeout is off.
    throttled_until: Cell<Option<Duration>>,
    arriving: Arriving,
    /// Of the broker's certificate, once the connection is open.
    expiry: Cell<Option<Expiry>>,
}

/// What has come of a frame that is not whole yet.
#[derive(Default)]
struct Arriving {
    /// Bytes that the host has not heard of.
    bytes: Cell<u64>,
    /// When the first of them came.
    since: Cell<Duration>,
}

impl Arriving {
    /// Bytes have come; returns how many the host should hear of, once in a while.
    fn add(&self, now: Duration, count: usize) -> Option<u64> {
        let before = self.bytes.get();
        if before == 0 {
            self.since.set(now);
        }
        self.bytes
            .set(before.saturating_add(u64::try_from(count).unwrap_or(0)));
        let is_due = now >= self.since.get() + MIRROR_ARRIVING_PAUSE;
        is_due.then(|| self.bytes.take())
    }
}

impl Link {
    /// A gateway with a slow clock learns that only after the handshake.
    fn has_expired(&self) -> bool {
        self.expiry.get().is_some_and(Expiry::has_passed)
    }

    fn check_open(&self) -> io::Result<()> {
        match self.is_closed.get() {
            true => Err(io::Error::other("closed")),
            false => Ok(()),
        }
    }

    /// Queues a frame.
    fn send(&self, frame: EncodedFrame) {
        self.frames.borrow_mut().extend(frame.pieces);
        self.added.notify();
        self.set_owed(self.owed.get() + 1);
    }

    /// An answer that was lost on the way leaves nothing to send that would show a dead link.
    fn set_owed(&self, owed: usize) {
        let before = self.owed.replace(owed);
        if let Some(descriptor) = self.descriptor.get()
            && (before == 0) != (owed == 0)
        {
            socket::probe(descriptor, owed > 0);
        }
    }

    /// Zero leaves it to the system. An error means that the connection has ended already.
    fn set_timeout(&self, time: Duration) {
        if let Some(descriptor) = self.descriptor.get() {
            let _ignored: io::Result<()> = socket::give_up_after(descriptor, time);
        }
    }

    /// A response has come. TCP's timeout applies again once nothing waits for a throttle time.
    fn handle_response(&self, shard: &Shard) {
        self.arriving.bytes.set(0);
        self.set_owed(self.owed.get().saturating_sub(1));
        if let Some(until) = self.throttled_until.get()
            && (self.owed.get() == 0 || shard.clock().now() >= until)
        {
            self.throttled_until.set(None);
            self.set_timeout(MIRROR_SEGMENT_TIMEOUT / shard.config().timeout_divisor());
        }
    }

    /// Ends the connection; both tasks return.
    fn close(&self) {
        self.is_closed.set(true);
        if let Some(descriptor) = self.descriptor.get() {
            socket::shut_down(descriptor);
        }
        self.added.notify();
    }
}

/// Opens a connection and serves it until it ends.
async fn run<H: Host>(host: Rc<H>, link: Rc<Link>, id: ConnectionId, address: Address) {
    let Address { host: name, port } = address;
    let (target, meter) = (HostPort { host: name, port }, Meter::default());
    let opened = open(&*host, &link, &target, &meter).await;
    count_overhead(&host, meter.take());
    let Closed { cause, error } = match opened {
        Err(closed) => closed,
        Ok(opened) => {
            let closed = serve(&host, &link, id, opened).await;
            if link.has_expired() {
                refuse_certificate(&*host).await
            } else {
                closed
            }
        }
    };
    let route = host
        .credentials()
        .transport()
        .map(|one| one.route)
        .unwrap_or_default();
    let reason = daemon_outbound::explain(error, &target, &route).to_string();
    if !link.is_closed.replace(true) {
        host.handle_closed(id, cause, &reason);
    }
    host.links().0.borrow_mut().remove(&id);
}

fn count_overhead<H: Host>(host: &Rc<H>, (sent, received): (u64, u64)) {
    if (sent, received) != (0, 0) {
        host.handle_overhead(sent, received);
    }
}

/// A resumed TLS session would keep the expired certificate, so the sessions are dropped too.
async fn refuse_certificate<H: Host>(host: &H) -> Closed {
    let expired = io::Error::other("the broker's certificate has expired, by the centre's clock");
    Closed {
        cause: CloseCause::Tls,
        error: load_security(host).await.err().unwrap_or(expired),
    }
}

async fn load_security<H: Host>(host: &H) -> io::Result<()> {
    let config = Box::new(host.config().clone());
    let loading = host
        .credentials()
        .lookups
        .helper()
        .run(move || Security::load(&config));
    let security = loading.await.map_err(io::Error::other)?;
    host.credentials().replace(&security);
    Ok(())
}

/// Reads the files of a mirror that has started without them. Nothing is sent before that.
async fn load_transport<H: Host>(host: &H) -> io::Result<Transport> {
    if host.credentials().transport().is_none() {
        load_security(host).await?;
    }
    host.credentials()
        .transport()
        .ok_or_else(|| io::Error::other("the mirror is starting"))
}

/// Gets a token, connects, and passes the proxy and the TLS handshake, as far as there are any.
async fn open<H: Host>(
    host: &H,
    link: &Link,
    target: &HostPort,
    meter: &Meter,
) -> Result<(Stream, Unconfirmed, StallMonitor), Closed> {
    let Transport { route, token } = &load_transport(host).await?;
    if let Some(token) = token {
        let refreshed = token.refresh(host.shard()).await;
        meter.add(token.meter.take());
        refreshed.map_err(io::Error::other)?;
    }
    let attempt = Attempt {
        target,
        route,
        meter,
        waiting_on: &link.descriptor,
    };
    link.check_open()?;
    let connected = attempt.connect(MIRROR_DIAL_TIMEOUT).await;
    let (mut stream, address, monitor) = connected.map_err(|error| Closed {
        cause: match route.proxy {
            Some(_) => CloseCause::Proxy,
            None => CloseCause::Other,
        },
        error,
    })?;
    let divisor = host.shard().config().timeout_divisor();
    socket::give_up_after(stream.descriptor(), MIRROR_SEGMENT_TIMEOUT / divisor)?;
    let (first, next) = MIRROR_PROBE_PAUSES;
    let first = first / divisor + host.answer_wait();
    socket::set_probe_pauses(stream.descriptor(), first, next / divisor)?;
    link.check_open()?;
    let secured = attempt.secure(&mut stream, MIRROR_HANDSHAKE_TIMEOUT).await;
    secured.map_err(|error| Closed {
        cause: match error.kind() == io::ErrorKind::UnexpectedEof {
            true => CloseCause::HandshakeClosed,
            false => CloseCause::Tls,
        },
        error,
    })?;
    Ok((stream, address, monitor))
}

/// Reads frames until the end; returns why it ended.
async fn serve<H: Host>(
    host: &Rc<H>,
    link: &Rc<Link>,
    id: ConnectionId,
    (stream, mut address, mut monitor): (Stream, Unconfirmed, StallMonitor),
) -> Closed {
    Box::pin(host.prepare()).await;
    if let Err(error) = link.check_open() {
        return error.into();
    }
    link.descriptor.set(Some(stream.descriptor()));
    link.expiry
        .set(Expiry::of_chain(&stream.peer_certificates()));
    let (mut reader, writer) = stream.split();
    let token = host
        .credentials()
        .transport()
        .and_then(|transport| transport.token);
    let writing = task::spawn_joinable(write(Rc::clone(link), writer));
    host.handle_connected(id);
    let mut splitter = FrameSplitter::for_responses(RESPONSE_BYTES_MAX);
    let budget = &host.shard().budgets().mirror_responses;
    let arrived = |count| {
        if let Some(bytes) = link.arriving.add(host.shard().clock().now(), count) {
            host.handle_arriving(id, bytes);
        }
    };
    let reason = loop {
        match read_frame(&mut reader, &splitter, budget, arrived).await {
            Ok(head) if head.is_oversized && !link.is_closed.get() => {
                link.set_owed(0);
                host.handle_oversized(id, &head.bytes);
                break io::Error::other("a response is too large").into();
            }
            Ok(response) if !link.is_closed.get() => {
                // The peer speaks Kafka's protocol, so a large length now means a large response.
                splitter = FrameSplitter::for_responses(usize::MAX);
                count_overhead(host, reader.take_overhead());
                address.confirm();
                monitor.handle_response();
                link.handle_response(host.shard());
                host.handle_frame(id, response.bytes, response.reserved);
                if let Some(token) = &token {
                    count_overhead(host, token.meter.take());
                    token.refresh_soon(host.shard());
                }
            }
            Ok(_) => break io::Error::other("closed").into(),
            Err(closed) if closed.error.kind() == io::ErrorKind::UnexpectedEof => {
                break io::Error::other("the broker closed the connection").into();
            }
            Err(closed) => break closed,
        }
    };
    if link.is_abandoned.get() {
        monitor.handle_timeout();
    }
    // The next connection needs its result.
    drop(monitor);
    // What came of a last answer has passed the link as well.
    count_overhead(host, reader.take_overhead());
    match link.arriving.bytes.take() {
        0 => {}
        bytes => host.handle_arriving(id, bytes),
    }
    if let Some(descriptor) = link.descriptor.get() {
        socket::shut_down(descriptor);
    }
    link.is_ended.set(true);
    link.added.notify();
    writing.await;
    // Both halves are let go behind this line: nobody may shut the descriptor down any more.
    link.descriptor.set(None);
    reason
}

async fn read_frame(
    reader: &mut Reader,
    splitter: &FrameSplitter,
    budget: &Rc<MemoryBudget>,
    arrived: impl Fn(usize),
) -> Result<Response, Closed> {
    let prefix = vec![0; LENGTH_PREFIX_BYTES];
    let prefix = reader.read_exact(prefix, &arrived).await?;
    if prefix.starts_with(&TLS_ALERT) {
        let reason = "the broker speaks TLS; set security.protocol to SSL or SASL_SSL";
        return Err(Closed {
            cause: CloseCause::Tls,
            error: io::Error::other(reason),
        });
    }
    let status = splitter.poll_frame(&prefix);
    let frame_end = match status.map_err(|error| io::Error::other(error.to_string()))? {
        FrameStatus::BodyMissing { frame_end, .. } | FrameStatus::Complete { frame_end } => {
            frame_end
        }
        FrameStatus::LengthMissing(_) | FrameStatus::HeadMissing(_) => {
            return Err(io::Error::from(io::ErrorKind::InvalidData).into());
        }
    };
    let length = frame_end.saturating_sub(LENGTH_PREFIX_BYTES);
    let is_oversized = length > RESPONSE_BYTES_MAX;
    let body_bytes = match is_oversized {
        true => OVERSIZED_HEAD_BYTES,
        false => length,
    };
    let reserved = match body_bytes > MIRROR_SMALL_RESPONSE_BYTES {
        true => Some(
            budget
                .reserve(u64::try_from(body_bytes).unwrap_or(u64::MAX))
                .await,
        ),
        false => None,
    };
    let bytes = reader.read_exact(vec![0; body_bytes], &arrived).await?;
    Ok(Response {
        bytes,
        reserved,
        is_oversized,
    })
}

/// Writes frames until the connection ends.
async fn write(link: Rc<Link>, mut writer: Writer) {
    while !link.is_closed.get() && !link.is_ended.get() {
        let next = link.frames.borrow_mut().pop_front();
        let Some(piece) = next else {
            link.added.wait().await;
            continue;
        };
        if link.has_expired() || writer.write_all(piece).await.is_err() {
            // The reader hears of the end as well and tells it.
            if let Some(descriptor) = link.descriptor.get() {
                socket::shut_down(descriptor);
            }
            break;
        }
    }
}
