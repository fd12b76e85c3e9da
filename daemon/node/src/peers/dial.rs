//! Opens a link to another node: connection, preamble, TLS and greeting.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::os::fd::AsRawFd;
use std::sync::Arc;

use bytes::Bytes;
use cluster::control::{Claimant, Credentials, MembershipRefusal, Rejection};
use cluster::link::{Greeting, GreetingResponse, Lane, NodeCard, Preamble, Refusal};
use config::HostPort;
use monoio::net::TcpStream;
use runtime::stream::Stream;
use runtime::sys::socket;
use thiserror::Error;

use super::limits::{
    BEAT_UNACKNOWLEDGED_MAX, CONNECT_TIMEOUT, HANDSHAKE_TIMEOUT, LANE_UNACKNOWLEDGED_MAX,
    LOOKUP_THREADS,
};
use super::link::Link;
use super::{Endpoint, claimants, rejections, tls, within};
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

/// Opens a link to whichever member is at `address`, and returns who that is.
pub(super) async fn dial(
    shard: &Shard,
    endpoint: &Endpoint,
    address: &HostPort,
    lane: Lane,
) -> Result<(Link, NodeCard), DialError> {
    let socket = connect(shard, address).await?;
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
    let (config, name) = (Arc::clone(&endpoint.tls.client), tls::server_name());
    stream.connect_tls(config, name, HANDSHAKE_TIMEOUT).await?;
    let mut link = Link::new(stream, &shard.peers().traffic);
    link.writer.send(&(greeting, credentials)).await?;
    let (response, appended) = within(HANDSHAKE_TIMEOUT, link.reader.extended_message()).await?;
    Ok((link, response, appended))
}

pub(super) async fn connect(shard: &Shard, address: &HostPort) -> io::Result<TcpStream> {
    let mut failure = io::ErrorKind::AddrNotAvailable.into();
    for resolved in resolve(shard, address).await? {
        match within(CONNECT_TIMEOUT, TcpStream::connect_addr(resolved)).await {
            Ok(socket) => return Ok(socket),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

async fn resolve(shard: &Shard, address: &HostPort) -> io::Result<Vec<SocketAddr>> {
    let HostPort { host, port } = address.clone();
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![(address, port).into()]);
    }
    let new_helper = || shard.new_helper("peers", LOOKUP_THREADS);
    let helper = shard.peers().lookups.get_or_init(new_helper).as_ref();
    let helper = helper.map_err(|error| io::Error::other(error.to_string()))?;
    let lookup = move || (host, port).to_socket_addrs().map(Iterator::collect);
    helper.run(lookup).await
}
