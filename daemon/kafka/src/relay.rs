//! Lets the clients of a loopback `kafka.listen` and of the local socket reach all nodes.
//!
//! In a secured cluster that listener is on the loopback interface of every machine, so no other
//! machine can connect to it. Each node therefore gives its local clients a loopback port for each
//! other node, and carries their connections there through a tunnel. A client of the local
//! socket names the node instead, and keeps its proof in the tunnel.
//!
//! Invariants        1. a port is opened only for a local client of `kafka.listen`, and gives the
//!                      same rights to the same users.
//!                   2. every address in a response is one that works on the client's machine,
//!                      whichever node responds.
//!                   3. the client's node decides whether it gets in, so a node whose own
//!                      `kafka.listen` is off still serves the clients of the other members.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::rc::{Rc, Weak};
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use daemon_access::ticket::{ConnectionTicket, Transport};
use daemon_access::{Client, Listener, Session};
use daemon_config::HostPort;
use daemon_config::local_socket::{ACCEPTED, CLIENT_ADDRESS};
use daemon_node::peers::{self, Tunnel, TunnelKind};
use daemon_node::shard::{ConnectionId, Protocol, Shard};
use daemon_runtime::lock::lock;
use daemon_runtime::net::{TcpListener, TcpStream};
use daemon_runtime::stream::{Reader, Stream, Writer};
use daemon_runtime::sys::socket;
use daemon_runtime::task;
use kafka_lite::order::CollectByInsert;
use serde::{Deserialize, Serialize};
use tracing::{debug, warn};

use crate::KafkaService;
use crate::connection::{self, Connection};

/// Bytes that a relay holds in each direction.
const BUFFER_BYTES: usize = 16 << 10;

/// Pause after a failed accept, which usually means that no descriptor is left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The port that leads to each node. It stays open until the process ends.
static PORTS: Mutex<BTreeMap<i32, u16>> = Mutex::new(BTreeMap::new());

/// Host and port of each node, for the clients of one machine.
type Addresses = BTreeMap<i32, (String, u16)>;

/// What the serving node receives about a client. Layout: docs/formats/cluster-links.md.
#[derive(Serialize, Deserialize)]
struct RelayedClient {
    /// Its address, as text.
    address: String,
    nodes: Addresses,
    /// It has opened the owner's socket.
    is_owner: bool,
}

/// The relay's state on one shard.
#[derive(Default)]
pub(crate) struct Relay {
    shard: OnceCell<Weak<Shard>>,
    /// The connections that other nodes relay to this shard.
    relayed: RefCell<BTreeMap<ConnectionId, Addresses>>,
}

impl Relay {
    /// Serves the clients that other nodes relay to this shard.
    pub(crate) fn start(&self, shard: &Rc<Shard>) {
        self.shard.get_or_init(|| Rc::downgrade(shard));
        peers::serve_tunnels(shard, TunnelKind::Kafka, serve_relayed);
    }
}

/// The address of a node for a client of `kafka.listen`.
pub(crate) fn address_for(shard: &Shard, client: &Connection, node_id: i32) -> Option<HostPort> {
    let relayed = shard.service::<KafkaService>().relay.relayed.borrow();
    if let Some(nodes) = relayed.get(&client.id()) {
        let Some((host, port)) = nodes.get(&node_id).cloned() else {
            // The node has joined since. The client's next connection brings an address for it.
            client.stop_reading();
            return None;
        };
        return Some(HostPort { host, port });
    }
    unrelayed_address(shard, client.session(), node_id)
}

/// The owner's commands reach each node through the local socket, so no port is opened for them.
fn unrelayed_address(shard: &Shard, client: &Client, node_id: i32) -> Option<HostPort> {
    match client.peer.ip().to_canonical().is_loopback() && !client.is_owner() {
        true => local_address(shard, node_id),
        false => advertised(shard, node_id),
    }
}

fn keyed_client(peer: SocketAddr, is_owner: bool) -> Client {
    Client::new(Listener::keyed("kafka.listen"), peer).with_owner_proof(is_owner)
}

/// Serves a client of the owner's socket, here or at the node that it has asked for.
pub fn serve_owner(shard: &Rc<Shard>, socket: UnixStream, node_id: Option<i32>) {
    let shard = Rc::clone(shard);
    task::spawn(async move {
        if let Err(error) = Box::pin(connect_owner(shard, socket, node_id)).await {
            debug!(node_id, %error, "failed to serve a Kafka client of the local socket");
        }
    });
}

async fn connect_owner(
    shard: Rc<Shard>,
    socket: UnixStream,
    node_id: Option<i32>,
) -> io::Result<()> {
    let way = (Protocol::Kafka, Transport::LocalSocket);
    let ticket = ConnectionTicket::for_relayed(&shard, CLIENT_ADDRESS.ip(), way).await;
    let _ticket = ticket.ok_or(io::ErrorKind::QuotaExceeded)?;
    socket.set_nonblocking(daemon_runtime::net::uses_epoll())?;
    // A connection only reads, writes and shuts down, which all stream sockets do alike.
    let mut stream = Stream::new(TcpStream::from_std(OwnedFd::from(socket).into())?);
    let client = keyed_client(CLIENT_ADDRESS, true);
    let tunnel = match node_id.filter(|node_id| *node_id != shard.node_id()) {
        Some(node_id) => Some(open_tunnel(&shard, &client, node_id).await?),
        None => None,
    };
    stream.writer.write_all(Bytes::from(ACCEPTED)).await?;
    match tunnel {
        Some(tunnel) => copy_both_ways(stream, tunnel).await,
        None => {
            let id = shard.next_connection_id();
            Box::pin(connection::serve(shard, stream, Session::new(client), id)).await;
        }
    }
    Ok(())
}

/// The address of a node's `kafka.listen`. This node's configuration counts more than its
/// registration, which may not be committed yet.
pub(crate) fn advertised(shard: &Shard, node_id: i32) -> Option<HostPort> {
    if node_id == shard.node_id() {
        return Some(shard.process().advertised.clone());
    }
    let catalog = shard.catalog();
    catalog.nodes().get(&node_id).map(|node| HostPort {
        host: node.kafka_host.clone(),
        port: node.kafka_port,
    })
}

/// The address at which a client on this machine reaches a node. A loopback listener relays to all
/// nodes, because one without `kafka.listen` registers the address of a listener with a login.
fn local_address(shard: &Shard, node_id: i32) -> Option<HostPort> {
    let advertised = advertised(shard, node_id)?;
    let cluster = shard.config().cluster.as_ref();
    let needs_relay = node_id != shard.node_id()
        && (advertised.is_loopback() || shard.process().advertised.is_loopback())
        && cluster.is_some_and(|cluster| !cluster.is_local())
        && !shard.catalog().is_witness(node_id);
    if !needs_relay {
        return Some(advertised);
    }
    let port = port_for(shard, node_id);
    let port = port.inspect_err(|error| warn!(node_id, %error, "failed to open a relay port"));
    Some(HostPort {
        host: Ipv4Addr::LOCALHOST.to_string(),
        port: port.ok()?,
    })
}

fn port_for(shard: &Shard, node_id: i32) -> io::Result<u16> {
    let mut ports = lock(&PORTS);
    if let Some(port) = ports.get(&node_id) {
        return Ok(*port);
    }
    let shard = shard.service::<KafkaService>().relay.shard.get();
    let shard = shard.and_then(Weak::upgrade);
    let shard = shard.ok_or(io::ErrorKind::NotConnected)?;
    let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let port = listener.local_addr()?.port();
    listener.set_nonblocking(daemon_runtime::net::uses_epoll())?;
    let listener = TcpListener::from_std(listener)?;
    task::spawn(accept_all(shard, listener, node_id));
    ports.insert(node_id, port);
    Ok(port)
}

async fn accept_all(shard: Rc<Shard>, listener: TcpListener, node_id: i32) {
    shard.add_listener(listener.as_raw_fd());
    while !shard.is_stopping() {
        match listener.accept().await {
            Ok((socket, peer)) => {
                task::spawn(relay(Rc::clone(&shard), socket, peer, node_id));
            }
            Err(_) => task::sleep(ACCEPT_PAUSE).await,
        }
    }
    shard.remove_listener(listener.as_raw_fd());
}

async fn relay(shard: Rc<Shard>, socket: TcpStream, peer: SocketAddr, node_id: i32) {
    let way = (Protocol::Kafka, Transport::Tls);
    let Some(_ticket) = ConnectionTicket::for_relayed(&shard, peer.ip(), way).await else {
        return;
    };
    let _slower: io::Result<()> = socket.set_nodelay(true);
    match open_tunnel(&shard, &keyed_client(peer, false), node_id).await {
        Ok(tunnel) => copy_both_ways(Stream::new(socket), tunnel).await,
        Err(error) => debug!(node_id, %error, "failed to relay a Kafka client"),
    }
}

async fn open_tunnel(shard: &Shard, client: &Client, node_id: i32) -> io::Result<Tunnel> {
    let client = RelayedClient::new(shard, client);
    Box::pin(peers::open_tunnel(
        shard,
        node_id,
        TunnelKind::Kafka,
        &client,
    ))
    .await
}

/// Ends when either end closes or the node goes down.
async fn copy_both_ways(client: Stream, tunnel: Tunnel) {
    let descriptors = [client.descriptor(), tunnel.stream.descriptor()];
    let (mut client_reader, mut client_writer) = client.split();
    let (mut node_reader, mut node_writer) = tunnel.stream.split();
    let requests = async {
        copy(&mut client_reader, &mut node_writer).await;
        // The node responds to what it has received, then closes.
        drop(node_writer);
    };
    let responses = async {
        copy(&mut node_reader, &mut client_writer).await;
        descriptors.into_iter().for_each(socket::shut_down);
    };
    task::join!(requests, responses);
    drop(tunnel.guard);
}

async fn copy(reader: &mut Reader, writer: &mut Writer) {
    loop {
        let (result, buffer) = reader.read(Vec::with_capacity(BUFFER_BYTES)).await;
        if !matches!(result, Ok(1..)) || writer.write_all(Bytes::from(buffer)).await.is_err() {
            return;
        }
    }
}

async fn serve_relayed(shard: Rc<Shard>, client: RelayedClient, mut tunnel: Tunnel) {
    let Ok(peer) = client.address.parse::<SocketAddr>() else {
        return;
    };
    let way = (Protocol::Kafka, Transport::Tls);
    let Some(_ticket) = ConnectionTicket::for_relayed(&shard, peer.ip(), way).await else {
        return;
    };
    let is_local = client.is_owner || peer.ip().to_canonical().is_loopback();
    let config = shard.config();
    let is_served = !config.is_witness && (is_local || config.kafka_listen.is_some());
    if shard.is_stopping() || !is_served || tunnel.accept().await.is_err() {
        return;
    }
    let (id, service) = (shard.next_connection_id(), shard.service::<KafkaService>());
    service.relay.relayed.borrow_mut().insert(id, client.nodes);
    let session = Session::new(keyed_client(peer, client.is_owner));
    let serving = connection::serve(Rc::clone(&shard), tunnel.stream, session, id);
    Box::pin(serving).await;
    drop(tunnel.guard);
    service.relay.relayed.borrow_mut().remove(&id);
}

impl RelayedClient {
    fn new(shard: &Shard, client: &Client) -> Self {
        let catalog = shard.catalog();
        let ids = catalog.nodes().keys().copied().chain([shard.node_id()]);
        let entry = |id| {
            let HostPort { host, port } = unrelayed_address(shard, client, id)?;
            Some((id, (host, port)))
        };
        Self {
            address: client.peer.to_string(),
            is_owner: client.is_owner(),
            nodes: ids.filter_map(entry).collect_by_insert(),
        }
    }
}
