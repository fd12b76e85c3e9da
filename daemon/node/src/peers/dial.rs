//! Opens a link to another node: connection, preamble, TLS and greeting.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::time::Duration;

use bytes::Bytes;
use cluster::control::{Claimant, Credentials, GreetingAppendix, MembershipRefusal, Rejection};
use cluster::link::{Greeting, GreetingResponse, Lane, NodeCard, Preamble, Refusal};
use daemon_config::HostPort;
use daemon_runtime::net::TcpStream;
use daemon_runtime::stream::Stream;
use daemon_runtime::sys::socket;
use thiserror::Error;
use tracing::warn;

use super::limits::{
    BEAT_UNACKNOWLEDGED_MAX, CONNECT_TIMEOUT, HANDSHAKE_TIMEOUT, LANE_UNACKNOWLEDGED_MAX,
    LINK_SETUP_WAIT,
};
use super::link::Link;
use super::resolver::peer;
use super::{Endpoint, claimants, rejections, session, tls, within};
use crate::shard::Shard;

/// Why there is no link. What the operator has to know of it is already logged.
#[derive(Debug, Error)]
pub(super) enum DialError {
    #[error(transparent)]
    Connection(#[from] io::Error),
    #[error(transparent)]
    Refused(Refusal),
    #[error("the address is this node's own")]
    OwnAddress,
}

impl DialError {
    /// Whether another attempt soon is pointless.
    pub(super) fn is_lasting(&self) -> bool {
        match self {
            Self::Connection(error) => error.kind() == io::ErrorKind::InvalidData,
            // A foreign node at a member's address may be wiped, and then waits briefly for a call.
            Self::Refused(refusal) => ![Refusal::Down, Refusal::ForeignCluster].contains(refusal),
            Self::OwnAddress => true,
        }
    }
}

type Dialed = Result<(Link, NodeCard), DialError>;

/// Opens a link to the member that advertises `address`, or else to whichever member that address
/// leads to, and returns who that is.
pub(super) async fn dial(
    shard: &Shard,
    endpoint: &Endpoint,
    address: &HostPort,
    lane: Lane,
) -> Dialed {
    let (resolver, subject) = (&endpoint.resolver, peer(address));
    let candidates = resolver.candidates(address).await?;
    let timeout = candidates.share_of(CONNECT_TIMEOUT);
    let mut best = Err(io::Error::from(io::ErrorKind::AddrNotAvailable).into());
    for &target in &candidates.addresses {
        let dialed = Box::pin(dial_at(shard, endpoint, address, (target, timeout), lane)).await;
        match dialed.as_ref().map(|(_, card)| session::address(card)) {
            Ok(advertised) if advertised == *address => {
                if !candidates.expected.contains(&target) {
                    warn!(%address, found_at = %target, "a node's advertised address does not lead to it");
                }
                resolver.update(|book| book.handle_success(subject, target));
                return dialed;
            }
            Ok(advertised) => resolver.update(|book| book.handle_hint(peer(&advertised), target)),
            // The node is starting, which says nothing against the address.
            Err(DialError::Refused(Refusal::Down)) => return dialed,
            Err(_) => {}
        }
        resolver.update(|book| book.handle_failure(&subject, target));
        best = std::cmp::max_by_key(best, dialed, progress);
    }
    best
}

/// How far an attempt got. The caller learns of the one that got furthest.
fn progress(dialed: &Dialed) -> u8 {
    match dialed {
        Err(error @ DialError::Connection(_)) => u8::from(error.is_lasting()),
        Err(DialError::Refused(_) | DialError::OwnAddress) => 2,
        Ok(_) => 3,
    }
}

async fn dial_at(
    shard: &Shard,
    endpoint: &Endpoint,
    address: &HostPort,
    (target, timeout): (SocketAddr, Duration),
    lane: Lane,
) -> Dialed {
    let socket = within(timeout, TcpStream::connect_addr(target)).await?;
    socket.set_nodelay(true)?;
    let unacknowledged_max = match lane == Lane::Beats {
        true => BEAT_UNACKNOWLEDGED_MAX,
        false => LANE_UNACKNOWLEDGED_MAX,
    };
    socket::give_up_after(socket.as_raw_fd(), unacknowledged_max)?;
    let own = claimants::own(shard, endpoint, Some(address));
    let greeting = Greeting {
        card: own.card.clone(),
        lane,
        shard: shard.id(),
    };
    let greeted = greet(
        shard,
        endpoint,
        Stream::new(socket),
        &greeting,
        own.credentials,
    );
    let greeted = greeted.await;
    let (link, response, appended) =
        greeted.inspect_err(|error| rejections::report(address, error))?;
    let GreetingResponse { card, refusal } = response;
    if card.is_same_process(&greeting.card) {
        return Err(DialError::OwnAddress);
    }
    if let Some(refusal) = refusal.or_else(|| greeting.card.negotiate(&card).err()) {
        // The other node may have known of a start that this one counted after its greeting.
        if endpoint.credentials().starts != own.credentials.starts {
            return Err(DialError::Refused(Refusal::Down));
        }
        rejections::report_refusal(refusal, &greeting.card, &card, address);
        if refusal == Refusal::Removed {
            stop_if_barred(shard, card.node);
        } else if let Some((credentials, rejection)) = appended.filter(|_| lane == Lane::Beats) {
            let other = Claimant { card, credentials };
            match rejection {
                Some(rejection) => claimants::handle_rejection(shard, &own, &other, rejection),
                None => claimants::handle_conflict(shard, &own, &other),
            }
        }
        return Err(DialError::Refused(refusal));
    }
    Ok((link, card))
}

/// Ends a node that was removed while it ran: after a recovery elsewhere it may still lead, and
/// acknowledge records that the cluster never gets. A node that this one has removed has no say.
fn stop_if_barred(shard: &Shard, by: i32) {
    let catalog = shard.state().try_catalog();
    if catalog.is_some_and(|catalog| !catalog.is_removed(by))
        && !shard.controller().is_some_and(|one| one.is_recovering())
    {
        let refusal = MembershipRefusal::Removed(shard.node_id());
        let directory = shard.config().data_dir.display();
        let line = format!("data directory {directory}: {refusal}");
        shard.process().failure.note(line);
    }
}

/// What follows a [`GreetingResponse`], unless it is from an older release.
type Appended = Option<(Credentials, Option<Rejection>)>;

async fn greet(
    shard: &Shard,
    endpoint: &Endpoint,
    mut stream: Stream,
    greeting: &Greeting,
    credentials: Credentials,
) -> io::Result<(Link, GreetingResponse, Appended)> {
    let preamble = Preamble::Link { shard: shard.id() }.encode();
    let preamble = Bytes::copy_from_slice(&preamble);
    stream.writer.write_all(preamble).await?;
    let (config, name) = (endpoint.tls().client, tls::server_name());
    stream.connect_tls(config, name, HANDSHAKE_TIMEOUT).await?;
    let mut link = Link::new(stream, &shard.peers().traffic);
    let appendix = GreetingAppendix {
        credentials,
        is_after_0_8: true,
    };
    link.writer.send(&(greeting, appendix)).await?;
    let (response, appended) = within(HANDSHAKE_TIMEOUT, link.reader.extended_message()).await?;
    Ok((link, response, appended))
}

/// Connects to where the links have found a node, for a connection without a greeting of its own.
pub(super) async fn connect(endpoint: &Endpoint, address: &HostPort) -> io::Result<TcpStream> {
    let found = || endpoint.resolver.worked(&peer(address));
    // A node is up from its first beat, which may precede the first link to it.
    super::poll_until(LINK_SETUP_WAIT, || found().is_some()).await;
    let target = found().ok_or(io::ErrorKind::NotConnected)?;
    within(CONNECT_TIMEOUT, TcpStream::connect_addr(target)).await
}
