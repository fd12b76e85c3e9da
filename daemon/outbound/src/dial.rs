//! The dialer: looks up a name, races its addresses (RFC 8305) and opens the proxy's tunnel.
//!
//! It blocks. Asynchronous callers give each attempt a thread, so that none delays another.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, LazyLock, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use daemon_config::HostPort;
use daemon_config::proxy::Proxy;
use daemon_config::route::Route;
use daemon_runtime::limits::HELPER_STACK_BYTES;
use daemon_runtime::lock::lock;
use daemon_runtime::lookups::Lookups;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::{self, AddressFamily, SocketFlags, SocketType};

use crate::http::proxy;
use crate::limits::{ATTEMPT_DELAY, HTTP_HEAD_BYTES_MAX, LOOKUP_WAIT, PACKET_BYTES};
use crate::meter::Meter;
use crate::order::{Unconfirmed, order};
use crate::packet_size::{self, StallMonitor};

static LOOKUPS: LazyLock<Lookups> = LazyLock::new(Lookups::default);

/// A non-blocking socket, and the address that it leads to.
type Candidate = (TcpStream, Unconfirmed);

/// The candidate that has connected, with its monitor.
pub(crate) type Dialed = (TcpStream, Unconfirmed, StallMonitor);

/// One attempt to connect.
pub(crate) struct Dialer {
    /// Applies once to the lookup, and once to the rest.
    timeout: Duration,
    /// Becomes readable when the caller has given up.
    caller: Option<UnixStream>,
}

/// The result of an attempt on another thread.
pub(crate) struct Outcome(Arc<Mutex<Option<io::Result<Dialed>>>>);

impl Outcome {
    pub(crate) fn take(self) -> io::Result<Dialed> {
        lock(&self.0)
            .take()
            .unwrap_or_else(|| Err(ErrorKind::ConnectionAborted.into()))
    }
}

/// Dials on a new thread. The returned stream ends when the outcome is there, and closing it
/// cancels the attempt.
pub(crate) fn spawn(
    target: &HostPort,
    route: &Route,
    meter: &Meter,
    timeout: Duration,
) -> io::Result<(UnixStream, Outcome)> {
    let (signal, caller) = UnixStream::pair()?;
    let (target, route, meter) = (target.clone(), route.clone(), meter.clone());
    let outcome = Outcome(Arc::default());
    let slot = Arc::clone(&outcome.0);
    let builder = thread::Builder::new().name("dial".to_owned());
    drop(builder.stack_size(HELPER_STACK_BYTES).spawn(move || {
        let dialer = Dialer {
            timeout,
            caller: Some(caller),
        };
        let result = dialer.dial(&target, &route, &meter);
        *lock(&slot) = Some(result);
    })?);
    Ok((signal, outcome))
}

/// A blocking socket to the first address of a name that accepts, for commands.
///
/// # Errors
/// That of an address.
pub fn connect_directly(addresses: Vec<SocketAddr>, timeout: Duration) -> io::Result<TcpStream> {
    let (socket, mut address) = Dialer::new(timeout).race(addresses, PACKET_BYTES)?;
    address.confirm();
    socket.set_nonblocking(false).map(|()| socket)
}

impl Dialer {
    pub(crate) const fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            caller: None,
        }
    }

    pub(crate) fn dial(
        &self,
        target: &HostPort,
        route: &Route,
        meter: &Meter,
    ) -> io::Result<Dialed> {
        let Some(proxy) = &route.proxy else {
            return self.connect(target, self.look_up(target)?);
        };
        let opened = self.tunnel(proxy, target, meter);
        opened.map_err(|error| io::Error::other(format!("proxy {}: {error}", proxy.address)))
    }

    fn connect(&self, server: &HostPort, addresses: Vec<SocketAddr>) -> io::Result<Dialed> {
        let (socket, address) = self
            .race(addresses, packet_size::packet_bytes(server))
            .inspect_err(|_| packet_size::handle_unreachable(server))?;
        let monitor = StallMonitor::new(server, &socket)?;
        Ok((socket, address, monitor))
    }

    pub(crate) fn look_up(&self, name: &HostPort) -> io::Result<Vec<SocketAddr>> {
        let (lookup, started) = (LOOKUPS.start(&name.host), Instant::now());
        let has_previous = lookup.addresses(name.port).is_ok();
        let timeout = if has_previous {
            LOOKUP_WAIT
        } else {
            self.timeout
        };
        while !lookup.is_complete() && started.elapsed() < timeout {
            self.wait(Vec::new(), Instant::now() + lookup.poll_interval())?;
        }
        lookup
            .addresses(name.port)
            .inspect_err(|_| packet_size::handle_unreachable(name))
    }

    /// Starts one address after the other, without giving up the earlier ones.
    pub(crate) fn race(
        &self,
        addresses: Vec<SocketAddr>,
        packet_bytes: u32,
    ) -> io::Result<Candidate> {
        let mut untried = order(addresses).into_iter();
        // The last address gets at least half of the time.
        let count = u32::try_from(untried.len()).unwrap_or(1).max(1);
        let delay = ATTEMPT_DELAY.min(self.timeout / (2 * count));
        let (mut next_at, deadline) = (Instant::now(), Instant::now() + self.timeout);
        let (mut pending, mut failure) = (Vec::<Candidate>::new(), None);
        loop {
            if Instant::now() >= next_at {
                match untried.next().map(|address| start(address, packet_bytes)) {
                    Some(Ok(dialed)) => {
                        pending.push(dialed);
                        next_at = deadline.min(Instant::now() + delay);
                    }
                    // A family without a route says less than what another address responds.
                    Some(Err(error)) => failure = failure.or(Some(error)),
                    None if pending.is_empty() => break,
                    None => next_at = deadline,
                }
            }
            let sockets = pending
                .iter()
                .map(|(socket, _)| PollFd::new(socket, PollFlags::OUT));
            if let Some(index) = self.wait(sockets.collect(), next_at)? {
                let (socket, address) = pending.remove(index);
                match socket.take_error()? {
                    None => return Ok((socket, address)),
                    error => (failure, next_at) = (error, Instant::now()),
                }
            } else if Instant::now() >= deadline {
                return Err(io::Error::new(ErrorKind::TimedOut, "connection timed out"));
            }
        }
        let reason = "the host name resolves to no address";
        Err(failure.unwrap_or_else(|| io::Error::new(ErrorKind::NotFound, reason)))
    }

    fn tunnel(&self, proxy: &Proxy, target: &HostPort, meter: &Meter) -> io::Result<Dialed> {
        let request = proxy::request(proxy, target)?;
        let addresses = self.look_up(&proxy.address)?;
        let deadline = Instant::now() + self.timeout;
        let (socket, address, monitor) = self.connect(&proxy.address, addresses)?;
        let mut stream = meter.wrap(&socket);
        let mut unsent = request.as_bytes();
        while !unsent.is_empty() {
            self.wait_for(&socket, PollFlags::OUT, deadline)?;
            unsent = unsent.get(stream.write(unsent)?..).unwrap_or_default();
        }
        let (mut head, mut byte) = (Vec::new(), [0]);
        loop {
            // Byte by byte, so that nothing after the response is taken.
            self.wait_for(&socket, PollFlags::IN, deadline)?;
            if stream.read(&mut byte)? == 0 {
                return Err(io::Error::other("it closed the connection"));
            }
            head.extend(byte);
            match proxy::is_open(&head) {
                Ok(false) => {}
                Ok(true) => return Ok((socket, address, monitor)),
                Err(refusal) => {
                    // The error page has crossed the link too.
                    drop(stream.read(&mut vec![0; HTTP_HEAD_BYTES_MAX]));
                    return Err(refusal);
                }
            }
        }
    }

    fn wait_for(&self, socket: &TcpStream, event: PollFlags, deadline: Instant) -> io::Result<()> {
        let ready = self.wait(vec![PollFd::new(socket, event)], deadline)?;
        ready.map(drop).ok_or_else(|| ErrorKind::TimedOut.into())
    }

    /// The index of the first socket that is ready in time; an error if the caller has given up.
    fn wait<'a>(
        &'a self,
        mut sockets: Vec<PollFd<'a>>,
        until: Instant,
    ) -> io::Result<Option<usize>> {
        let count = sockets.len();
        sockets.extend(
            self.caller
                .iter()
                .map(|one| PollFd::new(one, PollFlags::IN)),
        );
        rustix::io::retry_on_intr(|| {
            let left = Timespec::try_from(until.saturating_duration_since(Instant::now()));
            poll(&mut sockets, left.ok().as_ref())
        })?;
        match sockets.iter().position(|one| !one.revents().is_empty()) {
            Some(index) if index == count => Err(ErrorKind::ConnectionAborted.into()),
            ready => Ok(ready),
        }
    }
}

fn start(address: SocketAddr, packet_bytes: u32) -> io::Result<Candidate> {
    let unconfirmed = Unconfirmed::new(address);
    let family = match address {
        SocketAddr::V4(_) => AddressFamily::INET,
        SocketAddr::V6(_) => AddressFamily::INET6,
    };
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let socket = TcpStream::from(net::socket_with(family, SocketType::STREAM, flags, None)?);
    socket.set_nodelay(true)?;
    packet_size::limit(&socket, address, packet_bytes)?;
    match net::connect(&socket, &address) {
        Ok(()) | Err(Errno::INPROGRESS) => Ok((socket, unconfirmed)),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{ErrorKind, Read};
    use std::net::{TcpListener, TcpStream};
    use std::time::Duration;

    use super::{Dialer, Meter, PACKET_BYTES, Proxy, Route, spawn};

    const HOUR: Duration = Duration::from_secs(3600);

    /// A listener with a full queue, which drops further attempts.
    fn silent() -> (TcpListener, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        rustix::net::listen(&listener, 0).unwrap();
        let queued = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        (listener, queued)
    }

    #[test]
    fn silent_addresses_time_out_only_if_no_other_accepts() {
        let (dead, alive) = (
            [silent(), silent()],
            TcpListener::bind("127.0.0.1:0").unwrap(),
        );
        let all = [&dead[0].0, &dead[1].0, &alive].map(|one| one.local_addr().unwrap());
        let (socket, _) = Dialer::new(Duration::from_secs(60))
            .race(all.to_vec(), PACKET_BYTES)
            .unwrap();
        assert_eq!(socket.peer_addr().unwrap(), all[2]);
        let failure = |count| {
            Dialer::new(Duration::from_millis(50))
                .race(all[..count].to_vec(), PACKET_BYTES)
                .unwrap_err()
                .kind()
        };
        assert_eq!(
            [failure(2), failure(0)],
            [ErrorKind::TimedOut, ErrorKind::NotFound]
        );
    }

    #[test]
    fn a_cancelled_attempt_closes_its_socket_and_is_counted() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string().parse().unwrap();
        let route = Route {
            proxy: Some(Proxy {
                address,
                login: None,
            }),
            tls: None,
        };
        let meter = Meter::default();
        let attempt = spawn(&"centre.test:1".parse().unwrap(), &route, &meter, HOUR).unwrap();
        let (mut socket, _) = listener.accept().unwrap();
        socket
            .set_read_timeout(Some(Duration::from_secs(60)))
            .unwrap();
        socket.peek(&mut [0]).unwrap();
        drop(attempt);
        let count = socket.read_to_end(&mut Vec::new()).unwrap();
        assert_eq!(meter.totals(), (count as u64, 0));
    }
}
