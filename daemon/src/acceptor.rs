//! Accepts connections on shard 0 and gives each to the shard that has the least work.
//!
//! What it is        one task. A socket moves before its first byte is read.
//! What it is not    SO_REUSEPORT: the kernel would spread few connections unevenly.
//! Invariants        1. `accept` is never cancelled; at the end the listening socket is shut down
//!                      and accept returns.
//!                   2. a connection beyond a limit is closed, counted and logged, unless one that
//!                      has not logged in gives way.

use std::io;
use std::net::{IpAddr, TcpListener};
use std::os::fd::AsRawFd;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use daemon_access::limits::{CATCH_UP_GRACE, NOT_CAUGHT_UP};
use daemon_access::ticket::{self, ConnectionTicket, Transport};
use daemon_access::{Listener, admission, entrance, loopback};
use daemon_kafka::connection;
use daemon_mqtt::Framing;
use daemon_node::controller::secured_listeners_wait;
use daemon_node::shard::{Protocol, Shard};
use daemon_runtime::net::TcpStream;
use daemon_runtime::sys::{receive_queue, socket};
use daemon_runtime::task;
use tracing::warn;

use crate::limits::ACCEPT_PAUSE;

/// To be called as soon as a listener is bound: the kernel completes handshakes during the start.
pub(crate) fn prepare(socket: &TcpListener) {
    receive_queue::start_small(socket.as_raw_fd());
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
    ticket::register_limits(protocol);
    let other_loopback = loopback::bind_other(socket.local_addr()?).inspect(prepare);
    for socket in std::iter::once(socket).chain(other_loopback) {
        socket.set_nonblocking(daemon_runtime::net::uses_epoll())?;
        let descriptor = socket.as_raw_fd();
        let socket = daemon_runtime::net::TcpListener::from_std(socket)?;
        shard.add_listener(descriptor);
        let listener = Arc::clone(&listener);
        task::spawn(accept_all(Rc::clone(shard), socket, protocol, listener));
    }
    Ok(())
}

/// Serves a connection that was accepted on shard 0.
fn serve(shard: &Rc<Shard>, socket: TcpStream, ticket: ConnectionTicket, listener: Arc<Listener>) {
    let id = shard.next_connection_id();
    let shard = Rc::clone(shard);
    // A task for the entrance, then one for the protocol: in one task the smaller kinds would take
    // the memory of the largest.
    task::spawn(async move {
        let admitted = entrance::admit(&shard, socket, listener, ticket.protocol);
        let Some((stream, session)) = admitted.await else {
            return;
        };
        let framing = match ticket.protocol {
            Protocol::Kafka => None,
            Protocol::Mqtt => Some(Framing::Plain),
            Protocol::MqttWebSocket => Some(Framing::WebSocket),
            Protocol::Http | Protocol::Schemas => {
                return daemon_http::spawn(shard, stream, session, id, ticket);
            }
        };
        if let Some(framing) = framing {
            framing.split_tls_records(&stream);
        }
        match framing {
            None => task::spawn(async move {
                connection::serve(shard, stream, session, id).await;
                drop(ticket);
            }),
            Some(framing) if shard.is_clustered() => task::spawn(async move {
                daemon_mqtt::relay::serve(shard, stream, session, id, framing).await;
                drop(ticket);
            }),
            Some(framing) => {
                let served = daemon_mqtt::serve(shard, stream, session, id, framing);
                task::spawn(async move {
                    served.await;
                    drop(ticket);
                });
            }
        }
    });
}

async fn accept_all(
    shard: Rc<Shard>,
    socket: daemon_runtime::net::TcpListener,
    protocol: Protocol,
    listener: Arc<Listener>,
) {
    let descriptor = socket.as_raw_fd();
    let mut is_told = false;
    let waits = || secured_listeners_wait(&shard).filter(|_| listener.config.authenticates());
    let start = Instant::now();
    while waits().is_some() && start.elapsed() < CATCH_UP_GRACE && !shard.is_stopping() {
        task::sleep(ACCEPT_PAUSE).await;
    }
    while !shard.is_stopping() {
        match socket.accept().await {
            Ok((_closed, peer)) if waits().is_some() => {
                NOT_CAUGHT_UP.reached(format_args!("client {peer} on {}", listener.config.name));
            }
            Ok((stream, peer)) => {
                is_told = false;
                daemon_node::site::wait_until_current(&shard).await;
                place(&shard, stream, peer.ip(), protocol, Arc::clone(&listener)).await;
            }
            Err(_shut_down) if shard.is_stopping() => break,
            Err(error) => {
                // Usually no descriptor is left; one becomes free when a connection ends.
                if !is_told {
                    warn!(%error, "failed to accept a connection");
                }
                is_told = true;
                task::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    shard.remove_listener(descriptor);
    drop(socket);
}

/// Gives an accepted socket to a shard, or closes it.
async fn place(
    shard: &Rc<Shard>,
    stream: TcpStream,
    address: IpAddr,
    protocol: Protocol,
    listener: Arc<Listener>,
) {
    let target = match protocol {
        Protocol::Mqtt | Protocol::MqttWebSocket => daemon_mqtt::shard_for_connection(shard),
        Protocol::Kafka | Protocol::Http | Protocol::Schemas => {
            shard.process().least_connected_shard(protocol)
        }
    };
    let transport = match listener.config.has_tls() {
        true => Transport::Tls,
        false => Transport::Plain,
    };
    let ticket = match admission::issue_ticket(shard, address, (protocol, transport), target).await
    {
        Ok(ticket) => ticket,
        Err(refusal) => {
            let client = format_args!("client {address}");
            return ticket::report_refusal(shard, client, protocol, refusal);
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
