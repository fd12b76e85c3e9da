//! The bytes of an admin connection, in clear text or through TLS.
//!
//! The handshake happens within the first read, so that a slow client does not delay `accept`.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use daemon_access::{Client, ClientChain, Listener};
use daemon_node::shard::control::Control;
use security::certificate::common_name;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::{Accept, TlsAcceptor};

use super::access::on_shard;
use super::listener::Peer;

/// A stream of either kind.
pub(super) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// The state of a connection.
pub(super) enum Transport {
    /// For its first byte and a login slot.
    Waiting(Pin<Box<dyn Future<Output = Self> + Send>>),
    Handshaking(Box<Handshake>),
    Open(Box<dyn Duplex>),
    /// Open until the listener revokes the client's certificate.
    Certified(Box<dyn Duplex>, ClientChain, Arc<Listener>),
    Failed,
}

pub(super) struct Handshake {
    accept: Accept<TcpStream>,
    peer: Peer,
    listener: Arc<Listener>,
    control: Arc<Control>,
}

impl Transport {
    /// `served` is `None` for a broker without shards, which has no TLS listener.
    pub(super) fn new(
        socket: TcpStream,
        peer: &Peer,
        served: Option<&(Arc<Listener>, Arc<Control>)>,
    ) -> Self {
        let tls = served.and_then(|(listener, _)| listener.tls());
        let Some(((listener, control), tls)) = served.zip(tls) else {
            return Self::Open(Box::new(socket));
        };
        Self::Handshaking(Box::new(Handshake {
            accept: TlsAcceptor::from(tls).accept(socket),
            peer: peer.clone(),
            listener: Arc::clone(listener),
            control: Arc::clone(control),
        }))
    }

    /// Completes the handshake, then polls `step` on the stream.
    pub(super) fn poll<T>(
        &mut self,
        context: &mut Context<'_>,
        step: impl FnOnce(Pin<&mut Box<dyn Duplex>>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if let Self::Waiting(admitted) = self {
            *self = ready!(admitted.as_mut().poll(context));
        }
        if let Self::Handshaking(handshake) = self {
            let accepted = ready!(Pin::new(&mut handshake.accept).poll(context));
            *self = match accepted {
                Ok(stream) => {
                    let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
                    if let Some(name) = certificates.first().and_then(|one| common_name(one)) {
                        handshake.peer.common_name.get_or_init(|| name.to_owned());
                    }
                    let (chain, stream) = (ClientChain::new(certificates), Box::new(stream));
                    match chain {
                        Some(chain) => {
                            Self::Certified(stream, chain, Arc::clone(&handshake.listener))
                        }
                        None => Self::Open(stream),
                    }
                }
                Err(error) => {
                    let client =
                        Client::new(Arc::clone(&handshake.listener), handshake.peer.address);
                    on_shard(&handshake.control, move |shard| {
                        client.report_handshake(shard, &error)
                    });
                    Self::Failed
                }
            };
        }
        if matches!(self, Self::Certified(_, chain, listener) if chain.is_revoked(listener)) {
            *self = Self::Failed;
        }
        match self {
            Self::Open(stream) | Self::Certified(stream, ..) => step(Pin::new(stream), context),
            Self::Waiting(_) | Self::Handshaking(_) | Self::Failed => {
                Poll::Ready(Err(io::ErrorKind::NotConnected.into()))
            }
        }
    }
}
