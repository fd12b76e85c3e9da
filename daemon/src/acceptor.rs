//! Accepts connections on shard 0 and gives each to the shard that has the fewest.
//!
//! What it is        one task. A socket moves before its first byte is read.
//! What it is not    SO_REUSEPORT: the kernel would spread few connections unevenly.
//! Invariants        1. `accept` is never cancelled; at the end the listening socket is shut down
//!                      and accept returns.
//!                   2. a connection beyond a limit is closed at once, counted and logged.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, TcpListener};
use std::os::fd::AsRawFd;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, PoisonError};

use monoio::net::TcpStream;
use node::limit_events::Limit;
use node::shard::{AddressCounts, Process, Protocol, Shard, ShardId};
use runtime::sys::socket;
use tracing::warn;

use crate::access::{Listener, entrance};
use crate::kafka_server::connection;
use crate::limits::ACCEPT_PAUSE;
use crate::mqtt_server::{self, Framing};

static MAX_CONNECTIONS: Limit = Limit::new(
    "max_connections",
    "connection refused: too many Kafka connections",
    "raise max.connections or `memory`",
);
static MQTT_CONNECTIONS_MAX: Limit = Limit::new(
    "mqtt_connections_max",
    "connection refused: too many MQTT connections",
    "raise mqtt.connections.max or `memory`",
);
static MAX_CONNECTIONS_PER_IP: Limit = Limit::new(
    "max_connections_per_ip",
    "connection refused: too many connections from one address",
    "raise max.connections.per.ip",
);
static OPEN_FILES: Limit = Limit::new(
    "open_files",
    "connection refused: connections may use only half of the open file limit",
    "raise ulimit -n (LimitNOFILE with systemd)",
);

/// The place of one connection in all counts; gives it back when dropped.
#[derive(Debug)]
pub(crate) struct ConnectionTicket {
    process: Arc<Process>,
    protocol: Protocol,
    shard: ShardId,
    counted_address: Option<IpAddr>,
}

/// Accepts connections until the broker stops.
///
/// # Errors
/// What the system says when the listener cannot be given to the runtime.
pub(crate) fn start(
    shard: &Rc<Shard>,
    socket: TcpListener,
    protocol: Protocol,
    listener: Arc<Listener>,
) -> io::Result<()> {
    socket.set_nonblocking(monoio::utils::is_legacy())?;
    let descriptor = socket.as_raw_fd();
    let socket = monoio::net::TcpListener::from_std(socket)?;
    shard.add_listener(descriptor);
    let limits = [
        total_limit(shard.process(), protocol).0,
        &MAX_CONNECTIONS_PER_IP,
        &OPEN_FILES,
    ];
    limits.into_iter().for_each(Limit::register);
    monoio::spawn(accept_all(Rc::clone(shard), socket, protocol, listener));
    Ok(())
}

/// Serves a connection that was accepted on shard 0.
fn serve(shard: &Rc<Shard>, socket: TcpStream, ticket: ConnectionTicket, listener: Arc<Listener>) {
    let id = shard.next_connection_id();
    let shard = Rc::clone(shard);
    let framing = match ticket.protocol {
        Protocol::Kafka => None,
        Protocol::Mqtt => Some(Framing::Plain),
        Protocol::MqttWebSocket => Some(Framing::WebSocket),
    };
    // A task for the entrance, then one of two kinds: in one task the smaller kind would take the
    // memory of the larger.
    drop(monoio::spawn(async move {
        let Some((stream, session)) = entrance::admit(&shard, socket, listener).await else {
            return;
        };
        match framing {
            None => drop(monoio::spawn(async move {
                connection::serve(shard, stream, session, id).await;
                drop(ticket);
            })),
            Some(framing) if shard.is_clustered() => drop(monoio::spawn(async move {
                mqtt_server::relay::serve(shard, stream, session, id, framing).await;
                drop(ticket);
            })),
            Some(framing) => drop(monoio::spawn(async move {
                mqtt_server::serve(shard, stream, session, id, framing).await;
                drop(ticket);
            })),
        }
    }));
}

async fn accept_all(
    shard: Rc<Shard>,
    socket: monoio::net::TcpListener,
    protocol: Protocol,
    listener: Arc<Listener>,
) {
    let descriptor = socket.as_raw_fd();
    let mut is_told = false;
    while !shard.is_stopping() {
        match socket.accept().await {
            Ok((stream, peer)) => {
                is_told = false;
                place(&shard, stream, peer.ip(), protocol, Arc::clone(&listener));
            }
            Err(_shut_down) if shard.is_stopping() => break,
            Err(error) => {
                // Usually no descriptor is left; one becomes free when a connection ends.
                if !is_told {
                    warn!(%error, "failed to accept a connection");
                }
                is_told = true;
                monoio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    shard.remove_listener(descriptor);
    drop(socket);
}

/// Gives an accepted socket to a shard, or closes it.
fn place(
    shard: &Rc<Shard>,
    stream: TcpStream,
    address: IpAddr,
    protocol: Protocol,
    listener: Arc<Listener>,
) {
    let target = shard.process().least_connected_shard(protocol);
    let ticket = match ConnectionTicket::issue(shard.process(), address, protocol, target) {
        Ok(ticket) => ticket,
        Err((limit, value)) => {
            limit.reached(format_args!("client {address}, limit {value}"));
            return shard.metrics().count_connection_refused();
        }
    };
    // Answers are small and waited for; a failure only makes them slower.
    let _slower: io::Result<()> = stream.set_nodelay(true);
    if ticket.shard == shard.id() {
        serve(shard, stream, ticket, listener);
        return;
    }
    let stream = socket::release(stream);
    shard.send(ticket.shard, move |target| {
        match TcpStream::from_std(stream) {
            Ok(stream) => serve(target, stream, ticket, listener),
            Err(error) => warn!(%error, "failed to hand a connection to another shard"),
        }
    });
}

/// The limit on all connections of a protocol, with its value.
fn total_limit(process: &Process, protocol: Protocol) -> (&'static Limit, u64) {
    match protocol {
        Protocol::Kafka => (&MAX_CONNECTIONS, process.connections_max),
        Protocol::Mqtt | Protocol::MqttWebSocket => {
            let planned = process.mqtt_connections_max;
            let left = process.transform_share.get().rest_of(planned);
            let configured = process.config.mqtt_connections_max;
            (&MQTT_CONNECTIONS_MAX, configured.unwrap_or(left))
        }
    }
}

impl ConnectionTicket {
    /// Counts an MQTT client that another node relays to this shard; `None` at a limit.
    pub(crate) fn for_relayed(shard: &Shard, address: IpAddr) -> Option<Self> {
        let issued = Self::issue(shard.process(), address, Protocol::Mqtt, shard.id());
        let reported = issued.inspect_err(|(limit, value)| {
            limit.reached(format_args!("relayed client {address}, limit {value}"));
            shard.metrics().count_connection_refused();
        });
        reported.ok()
    }

    /// Counts a connection to a shard, or returns the limit that refuses it, with its value.
    fn issue(
        process: &Arc<Process>,
        address: IpAddr,
        protocol: Protocol,
        shard: ShardId,
    ) -> Result<Self, (&'static Limit, u64)> {
        let (limit, total_max) = total_limit(process, protocol);
        if process.connection_count(protocol) >= total_max {
            return Err((limit, total_max));
        }
        // The other half of the descriptors is for the logs.
        let [kafka, mqtt] =
            [Protocol::Kafka, Protocol::Mqtt].map(|one| process.connection_count(one));
        // In a cluster an MQTT client may need a second socket, to the home node.
        let relayed = mqtt * u64::from(process.endpoint.is_some());
        if kafka + mqtt + relayed >= process.open_files >> 1 {
            return Err((&OPEN_FILES, process.open_files));
        }
        let per_address_max = process.config.max_connections_per_ip;
        let counted_address = (per_address_max > 0).then_some(address);
        if counted_address.is_some() {
            let mut counts = lock(&process.address_counts);
            let count = counts.entry(address).or_insert(0);
            if *count >= per_address_max {
                return Err((&MAX_CONNECTIONS_PER_IP, u64::from(per_address_max)));
            }
            *count += 1;
        }
        let counts = process.connections_of(protocol);
        if let Some(count) = counts.get(usize::from(shard)) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        Ok(Self {
            process: Arc::clone(process),
            protocol,
            shard,
            counted_address,
        })
    }
}

impl Drop for ConnectionTicket {
    fn drop(&mut self) {
        let counts = self.process.connections_of(self.protocol);
        if let Some(count) = counts.get(usize::from(self.shard)) {
            count.fetch_sub(1, Ordering::Relaxed);
        }
        let Some(address) = self.counted_address else {
            return;
        };
        let mut counts = lock(&self.process.address_counts);
        match counts.get_mut(&address) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.remove(&address)),
        }
    }
}

fn lock(counts: &AddressCounts) -> MutexGuard<'_, BTreeMap<IpAddr, u32>> {
    counts.lock().unwrap_or_else(PoisonError::into_inner)
}
