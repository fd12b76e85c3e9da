//! Accepts the connections of other nodes, and checks who they are.
//!
//! Shard 0 reads the preamble and passes the socket to the shard that matches the sender's.
//!
//! Invariant         nothing changes before the other end has proved the secret and its greeting
//!                   is accepted.

use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};
use std::rc::Rc;
use std::sync::Arc;

use cluster::control::{
    Claim, Claimant, GreetingAppendix, MemberRelease, MembershipRefusal, Rejection, Verdict,
    check_claim,
};
use cluster::link::{
    FrameLimits, Greeting, GreetingResponse, Lane, NodeCard, PREAMBLE_BYTES, Preamble, Refusal,
    WireError,
};
use daemon_node_base::admission::{Admission, Applicant};
use daemon_runtime::net::{AsyncReadRent, SliceMut, TcpListener, TcpStream};
use daemon_runtime::stream::Stream;
use daemon_runtime::sys::socket;
use daemon_runtime::task;
use kafka_lite::primitive::Uuid;
use tracing::warn;

use super::limits::{
    HANDSHAKE_TIMEOUT, HANDSHAKES_MAX, HANDSHAKES_PER_ORIGIN_MAX, LINK_SETUP_WAIT, REDIAL_PAUSE_MAX,
};
use super::link::Link;
use super::rejections::{self, invalid};
use super::session::Session;
use super::{Endpoint, beats, claimants, inbound, poll_until, tls, tunnel, within};
use crate::route::CONTROLLER_KEY;
use crate::shard::Shard;

/// The connections of a shard that have not proved the secret.
#[derive(Debug)]
pub(super) struct Handshakes(pub(super) Arc<Admission>);

impl Default for Handshakes {
    fn default() -> Self {
        let limit = &rejections::HANDSHAKES;
        Self(Admission::new(
            limit,
            HANDSHAKES_MAX,
            HANDSHAKES_PER_ORIGIN_MAX,
        ))
    }
}

/// A new connection on its shard, with its place until it has proved the secret.
struct Handshake(Rc<Shard>, Cell<Option<Applicant>>);

/// Registers the RPC port with this shard's runtime.
pub(super) fn open(endpoint: &Endpoint) -> io::Result<TcpListener> {
    let listener = endpoint.listener().try_clone()?;
    listener.set_nonblocking(daemon_runtime::net::uses_epoll())?;
    TcpListener::from_std(listener)
}

/// Accepts connections until the shard leaves the cluster.
pub(super) async fn run(shard: Rc<Shard>, endpoint: Arc<Endpoint>, listener: TcpListener) {
    let mut is_logged = false;
    loop {
        let accepted = listener.accept().await;
        if shard.peers().stopped.is_taken() {
            return;
        }
        match accepted {
            Ok((socket, other)) => {
                is_logged = false;
                let endpoint = Arc::clone(&endpoint);
                spawn_connection(&shard, other, socket.as_raw_fd(), move |handshake| {
                    identify(handshake, endpoint, socket, other)
                });
            }
            Err(error) => {
                if !std::mem::replace(&mut is_logged, true) {
                    warn!(%error, "failed to accept an RPC connection");
                }
                task::sleep(REDIAL_PAUSE_MAX).await;
            }
        }
    }
}

fn spawn_connection<F: Future<Output = io::Result<()>> + 'static>(
    shard: &Rc<Shard>,
    other: SocketAddr,
    descriptor: RawFd,
    serve: impl FnOnce(Handshake) -> F,
) {
    let applicant = (shard.peers().handshakes.0).accept(HANDSHAKES_MAX, other, descriptor);
    let served = serve(Handshake(Rc::clone(shard), Cell::new(Some(applicant))));
    task::spawn(async move {
        if let Err(error) = served.await {
            rejections::report(other, &error);
        }
    });
}

async fn identify(
    handshake: Handshake,
    endpoint: Arc<Endpoint>,
    mut socket: TcpStream,
    other: SocketAddr,
) -> io::Result<()> {
    let shard = Rc::clone(&handshake.0);
    socket.set_nodelay(true)?;
    let descriptor = socket.as_raw_fd();
    let preamble = or_shut_down(descriptor, read_preamble(&mut socket)).await?;
    if !matches!(preamble, Preamble::Tunnel { .. }) {
        // A tunnel gets the receive queue of its client instead.
        daemon_runtime::sys::receive_queue::end_small_start(descriptor);
    }
    let (Preamble::Link { shard: sender } | Preamble::Tunnel { shard: sender }) = preamble else {
        return answer_visit(&shard, secure(&handshake, &endpoint, socket).await?).await;
    };
    drop(handshake);
    let socket = socket::release(socket);
    let target = sender.checked_rem(shard.shard_count()).unwrap_or(0);
    shard.send(target, move |there| {
        spawn_connection(
            there,
            other,
            socket.as_raw_fd(),
            move |handshake| async move {
                let socket = TcpStream::from_std(socket)?;
                if matches!(preamble, Preamble::Tunnel { .. }) {
                    let stream = accept_tls(&handshake, &endpoint, socket).await?;
                    return tunnel::receive(&handshake.0, stream).await;
                }
                serve_link(handshake, &endpoint, socket, other).await
            },
        );
    });
    Ok(())
}

/// A read that was given up would keep its socket open.
async fn or_shut_down<T>(
    descriptor: RawFd,
    read: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let result = within(HANDSHAKE_TIMEOUT, read).await;
    result.inspect_err(|_| socket::shut_down(descriptor))
}

async fn read_preamble(socket: &mut TcpStream) -> io::Result<Preamble> {
    let mut bytes = Vec::with_capacity(PREAMBLE_BYTES);
    while bytes.len() < PREAMBLE_BYTES {
        let filled = bytes.len();
        let (result, part) = socket
            .read(SliceMut::new(bytes, filled, PREAMBLE_BYTES))
            .await;
        bytes = part.into_inner();
        match result? {
            // A check whether the port is open.
            0 if filled == 0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            0 => return Err(invalid(WireError::NotSluice(bytes))),
            _ => {}
        }
    }
    Preamble::decode(bytes.as_slice().try_into().map_err(invalid)?).map_err(invalid)
}

async fn secure(handshake: &Handshake, endpoint: &Endpoint, socket: TcpStream) -> io::Result<Link> {
    let stream = accept_tls(handshake, endpoint, socket).await?;
    Ok(Link::new(stream, &handshake.0.peers().traffic))
}

async fn accept_tls(
    handshake: &Handshake,
    endpoint: &Endpoint,
    socket: TcpStream,
) -> io::Result<Stream> {
    let applicant = handshake.1.take().ok_or(io::ErrorKind::AlreadyExists)?;
    if !applicant.wait_for_slot(HANDSHAKE_TIMEOUT).await {
        return Err(io::ErrorKind::ConnectionAborted.into());
    }
    let mut stream = Stream::new(socket);
    let config = endpoint.tls().server;
    let result = stream.accept_tls(config, HANDSHAKE_TIMEOUT).await;
    if result.as_ref().is_err_and(tls::is_wrong_secret) {
        Arc::new(applicant).penalize();
    }
    result.map(|()| stream)
}

/// Without a handler the connection is closed, and the visitor tries again.
async fn answer_visit(shard: &Rc<Shard>, mut link: Link) -> io::Result<()> {
    let read = async {
        let size = link.reader.size(FrameLimits::VISIT).await?;
        link.reader.bytes(size.payload_bytes).await
    };
    let request = within(HANDSHAKE_TIMEOUT, read).await?;
    let Some(handler) = shard.peers().calls.visits.borrow().clone() else {
        return Ok(());
    };
    let response = handler(Rc::clone(shard), request.into()).await;
    link.writer.push(&(), vec![response.into()])?;
    within(HANDSHAKE_TIMEOUT, link.writer.flush())
        .await
        .map(drop)
}

async fn serve_link(
    handshake: Handshake,
    endpoint: &Arc<Endpoint>,
    socket: TcpStream,
    other: SocketAddr,
) -> io::Result<()> {
    let shard = &Rc::clone(&handshake.0);
    let mut link = secure(&handshake, endpoint, socket).await?;
    let greeted = within(HANDSHAKE_TIMEOUT, link.reader.extended_message()).await?;
    let (greeting, appendix): (Greeting, Option<GreetingAppendix>) = greeted;
    let credentials = appendix.map(|appendix| appendix.credentials);
    let appendix = appendix.unwrap_or_default();
    if greeting.lane == Lane::Beats && shard.id() != beats::SHARD {
        return Err(invalid("beats from a shard other than the first"));
    }
    let own = claimants::own(shard, endpoint, None);
    let card = own.card.clone();
    let verdict = admit(shard, endpoint, &card, &greeting, appendix).await;
    let (refusal, rejection) = verdict.as_ref().err().cloned().unzip();
    if let Some(refusal) = refusal.filter(|_| !card.is_same_process(&greeting.card)) {
        rejections::report_refusal(refusal, &card, &greeting.card, other);
        if let Some(credentials) = credentials.filter(|_| greeting.lane == Lane::Beats) {
            let card = greeting.card.clone();
            claimants::handle_conflict(shard, &own, &Claimant { card, credentials });
        }
    }
    let response = GreetingResponse { card, refusal };
    let response = (response, own.credentials, rejection.flatten());
    link.writer.send(&response).await?;
    match verdict {
        Err(_refused) => Ok(()),
        Ok(None) => {
            // A copy on another machine may advertise the address of its original.
            if credentials.is_none_or(|one| !one.is_copy) {
                endpoint
                    .resolver
                    .handle_caller(&super::session::address(&greeting.card), other);
            }
            beats::receive(shard, endpoint, link, &greeting.card, appendix).await
        }
        Ok(Some(session)) => inbound::receive(shard, endpoint, &session, link, &greeting).await,
    }
}

/// Decides about a greeting. Every lane but that of beats belongs to a session.
async fn admit(
    shard: &Shard,
    endpoint: &Endpoint,
    own: &NodeCard,
    greeting: &Greeting,
    appendix: GreetingAppendix,
) -> Result<Option<Rc<Session>>, (Refusal, Option<Rejection>)> {
    let (peers, card) = (shard.peers(), &greeting.card);
    own.negotiate(card).map_err(|refusal| (refusal, None))?;
    let has_catalog = || shard.state().try_catalog().is_some();
    poll_until(LINK_SETUP_WAIT, has_catalog).await;
    let catalog = shard.state().try_catalog();
    if MemberRelease::of(catalog.as_deref(), card, appendix) == MemberRelease::TooOld {
        return Err((Refusal::Version, None));
    }
    let checked = catalog.map(|catalog| check_claim(&catalog, &Claim::of(card, None)));
    if let Some(Err(MembershipRefusal::Removed(_))) = checked {
        return Err((Refusal::Removed, None));
    }
    if greeting.lane != Lane::Beats {
        let session = || {
            let session = peers.session(card.node);
            session.filter(|one| one.card.is_same_process(card))
        };
        poll_until(LINK_SETUP_WAIT, || session().is_some()).await;
        return session().map(Some).ok_or((Refusal::Down, None));
    }
    // Only the catalog can tell an older copy. A node whose controller log is corrupt gets its
    // catalog through a link, so it cannot wait for it.
    if checked.is_none() && !is_controller_log_corrupt(shard) {
        return Err((Refusal::Down, None));
    }
    let claimant = Claimant {
        card: card.clone(),
        credentials: appendix.credentials,
    };
    let verdict = claimants::judge_other(shard, endpoint, &claimant).await;
    let is_taken = peers.watch.is_taken(card);
    match verdict {
        Verdict::Accept => Ok(None),
        Verdict::Wait if is_taken => Err((Refusal::DuplicateNode, None)),
        Verdict::Wait => Err((Refusal::Down, None)),
        Verdict::Reject(rejection) if is_taken => Err((Refusal::DuplicateNode, Some(rejection))),
        Verdict::Reject(rejection) => Err((Refusal::OtherDirectory, Some(rejection))),
    }
}

fn is_controller_log_corrupt(shard: &Shard) -> bool {
    let partitions = shard.state().partitions();
    let log = partitions.get(Uuid(CONTROLLER_KEY.topic_id), CONTROLLER_KEY.partition);
    log.is_some_and(|partition| partition.failure().is_some())
}
