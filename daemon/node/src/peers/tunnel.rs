//! Tunnels: a TLS connection between two members that carries the bytes of one client.
//!
//! A connection for each client leaves flow control to TCP, so a slow client delays no other.
//!
//! Invariant         both ends are shut down when their node counts the other one as down.
//! Layout            docs/formats/cluster-links.md

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::os::fd::RawFd;
use std::pin::Pin;
use std::rc::Rc;

use bytes::Bytes;
use cluster::link::{
    FrameLimits, FrameSize, NodeCard, PREFIX_BYTES, Preamble, decode, encode_frame,
};
use daemon_runtime::stream::Stream;
use daemon_runtime::sys::socket;
use daemon_runtime::task;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::limits::HANDSHAKE_TIMEOUT;
use super::rejections::invalid;
use super::session::{self, Session};
use super::{dial, tls, within};
use crate::shard::Shard;

/// The byte with which the accepting node agrees to serve the client.
const ACCEPTED: u8 = 1;

/// What the client in a tunnel speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TunnelKind {
    /// MQTT, for the home node.
    Mqtt,
    /// Kafka, with the rights of `kafka.listen`.
    Kafka,
}

type Handler = dyn Fn(Rc<Shard>, &[u8], Tunnel) -> io::Result<Pin<Box<dyn Future<Output = ()>>>>;

/// What serves the tunnels that other nodes open to a shard.
#[derive(Default)]
pub(super) struct TunnelHandler(RefCell<BTreeMap<TunnelKind, Rc<Handler>>>);

/// One end of a tunnel.
pub struct Tunnel {
    /// The connection.
    pub stream: Stream,
    /// To be dropped together with the stream's last half, with no wait in between.
    pub guard: TunnelGuard,
}

/// Has a socket shut down when the node at its other end goes down.
pub struct TunnelGuard {
    session: Rc<Session>,
    descriptor: RawFd,
}

impl Drop for TunnelGuard {
    fn drop(&mut self) {
        self.session.tunnels.borrow_mut().remove(&self.descriptor);
    }
}

impl Tunnel {
    fn new(session: Rc<Session>, stream: Stream) -> io::Result<Self> {
        if session.closed.is_taken() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        let descriptor = stream.descriptor();
        session.tunnels.borrow_mut().insert(descriptor);
        let guard = TunnelGuard {
            session,
            descriptor,
        };
        Ok(Self { stream, guard })
    }

    /// Tells the other node that the client is served. Dropping the tunnel instead refuses it.
    ///
    /// # Errors
    /// An error of the socket.
    pub async fn accept(&mut self) -> io::Result<()> {
        let accepted = Bytes::from_static(&[ACCEPTED]);
        self.stream.writer.write_all(accepted).await
    }
}

/// Opens a tunnel to `node`, whose handler gets `request`.
///
/// # Errors
/// The node is down or has refused. Nothing of the client was sent.
pub async fn open_tunnel(
    shard: &Shard,
    node: i32,
    kind: TunnelKind,
    request: &impl Serialize,
) -> io::Result<Tunnel> {
    let endpoint = shard.process().endpoint.as_ref();
    let Some((endpoint, session)) = endpoint.zip(shard.peers().session(node)) else {
        return Err(io::ErrorKind::NotConnected.into());
    };
    let socket = dial::connect(endpoint, &session::address(&session.card)).await?;
    socket.set_nodelay(true)?;
    let mut tunnel = Tunnel::new(session, Stream::new(socket))?;
    let stream = &mut tunnel.stream;
    let preamble = Preamble::Tunnel { shard: shard.id() }.encode();
    let preamble = Bytes::copy_from_slice(&preamble);
    stream.writer.write_all(preamble).await?;
    let (config, name) = (endpoint.tls().client, tls::server_name());
    stream.connect_tls(config, name, HANDSHAKE_TIMEOUT).await?;
    let mut frames = Vec::new();
    encode_frame(&mut frames, &(endpoint.card(shard), kind), 0).map_err(io::Error::other)?;
    encode_frame(&mut frames, request, 0).map_err(io::Error::other)?;
    stream.writer.write_all(frames.into()).await?;
    match read(stream, 1).await?.as_slice() {
        [ACCEPTED] => Ok(tunnel),
        _ => Err(invalid("an unknown response to the opening of a tunnel")),
    }
}

/// Serves the tunnels of other nodes; to be called on every shard.
pub fn serve_tunnels<R, H, F>(shard: &Shard, kind: TunnelKind, handler: H)
where
    R: DeserializeOwned,
    H: Fn(Rc<Shard>, R, Tunnel) -> F + 'static,
    F: Future<Output = ()> + 'static,
{
    let erased: Rc<Handler> = Rc::new(move |shard, request: &[u8], tunnel| {
        let request = decode(request).map_err(invalid)?;
        let task: Pin<Box<dyn Future<Output = ()>>> = Box::pin(handler(shard, request, tunnel));
        Ok(task)
    });
    let handlers = &shard.peers().tunnel_handler.0;
    handlers.borrow_mut().insert(kind, erased);
}

/// Passes a connection that has proved the secret to the handler, if its node is a member that is
/// up. Otherwise it is closed, and that node tries again.
pub(super) async fn receive(shard: &Rc<Shard>, mut stream: Stream) -> io::Result<()> {
    let header = read_header(&mut stream).await?;
    let (card, kind): (NodeCard, TunnelKind) = decode(&header).map_err(invalid)?;
    let request = read_header(&mut stream).await?;
    let session = shard.peers().session(card.node);
    let session = session.filter(|one| one.card.is_same_process(&card));
    let handler = shard.peers().tunnel_handler.0.borrow().get(&kind).cloned();
    if let Some((session, handler)) = session.zip(handler) {
        let task = handler(Rc::clone(shard), &request, Tunnel::new(session, stream)?)?;
        task::spawn(task);
    }
    Ok(())
}

async fn read_header(stream: &mut Stream) -> io::Result<Vec<u8>> {
    let prefix = read(stream, PREFIX_BYTES).await?;
    let prefix = prefix.as_slice().try_into().map_err(invalid)?;
    let size = FrameSize::decode(prefix, FrameLimits::GREETING).map_err(invalid)?;
    read(stream, size.header_bytes).await
}

/// Reads no further than `length` bytes, because the client's follow.
async fn read(stream: &mut Stream, length: usize) -> io::Result<Vec<u8>> {
    let descriptor = stream.descriptor();
    let reading = stream.reader.read_exact(vec![0; length], |_count| {});
    let result = within(HANDSHAKE_TIMEOUT, reading).await;
    result.inspect_err(|_| socket::shut_down(descriptor))
}
