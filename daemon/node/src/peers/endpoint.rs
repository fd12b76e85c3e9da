//! The RPC port of a node, and what the links of all its shards share.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs, UdpSocket};
use std::ops::Deref;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use cluster::control::{Claimant, Credentials, Rejection, offered_versions};
use cluster::leaders::LeaderTable;
use cluster::link::{NodeCard, VERSIONS, Versions};
use config::cluster::{ClusterConfig, ClusterSecrets, is_unspecified};
use config::{HostPort, machine_name};
use runtime::data_directory::{Identity, Origin, Progress};
use runtime::lock::lock;

use super::listener::Handshakes;
use super::time::SharedTime;
use super::tls::Tls;
use crate::admission::Admission;
use crate::shard::Shard;

/// A bound RPC port with the keys of the cluster. It exists before the node has an identity.
#[derive(Debug)]
pub struct Endpoint {
    listener: TcpListener,
    advertised: HostPort,
    process_id: u64,
    pub(super) tls: Tls,
    /// The connections that are served before the shards are open.
    pub(super) visitors: Arc<Admission>,
    leaders: Mutex<LeaderTable>,
    /// Counts the changes of `leaders`, so that shards can keep what they have read.
    leaders_version: AtomicU64,
    credentials: Mutex<Credentials>,
    pub(super) rejection: OnceLock<Rejection>,
    /// Of fenced appends; the lower half of their fence.
    pub(super) unknown_outcomes: AtomicU32,
    pub(crate) time: SharedTime,
}

impl Endpoint {
    /// Derives the keys and chooses the advertised address; this may look up the seeds' names.
    ///
    /// # Errors
    /// The listener has no address, or no address of this machine leads to a seed.
    pub fn new(
        config: &ClusterConfig,
        secrets: &ClusterSecrets,
        listener: TcpListener,
    ) -> io::Result<Self> {
        let bound = listener.local_addr()?;
        Ok(Self {
            advertised: advertised(config, bound)?,
            listener,
            process_id: uuid::Uuid::new_v4().as_u64_pair().1,
            tls: Tls::from_secrets(secrets).map_err(io::Error::other)?,
            visitors: Handshakes::default().0,
            leaders: Mutex::default(),
            leaders_version: AtomicU64::new(0),
            credentials: Mutex::default(),
            rejection: OnceLock::new(),
            unknown_outcomes: AtomicU32::new(0),
            time: SharedTime::default(),
        })
    }

    /// The listening socket. Shard 0 accepts on it once the shards are open.
    pub fn listener(&self) -> &TcpListener {
        &self.listener
    }

    /// The address that other nodes connect to.
    pub fn advertised(&self) -> &HostPort {
        &self.advertised
    }

    /// Random, and new with every start.
    pub fn process_id(&self) -> u64 {
        self.process_id
    }

    /// Why this process must not be a member, once it has learned that.
    pub fn rejection(&self) -> Option<&Rejection> {
        self.rejection.get()
    }

    /// Takes the node's credentials from its stored progress.
    pub fn set_progress(&self, progress: Option<Progress>) {
        let mut credentials = self.credentials();
        credentials.starts = progress.map(|progress| progress.starts);
        credentials.is_copy = progress.is_some_and(|one| one.origin != Origin::Original);
    }

    /// The part of the credentials that does not depend on the links.
    pub(crate) fn credentials(&self) -> MutexGuard<'_, Credentials> {
        lock(&self.credentials)
    }

    /// What a member says about itself before it has shards.
    pub fn claimant(&self, identity: &Identity) -> Claimant {
        Claimant {
            card: self.card_of(identity, VERSIONS),
            credentials: *self.credentials(),
        }
    }

    /// What this node says about itself in a greeting.
    pub(super) fn card(&self, shard: &Shard) -> NodeCard {
        self.card_of(&shard.process().identity, own_versions(shard))
    }

    fn card_of(&self, identity: &Identity, versions: Versions) -> NodeCard {
        NodeCard {
            versions,
            cluster_id: identity.cluster_id.clone(),
            node: identity.node_id.cast_signed(),
            process_id: self.process_id,
            host: self.advertised.host.clone(),
            port: self.advertised.port,
            incarnation: identity.incarnation.into_bytes(),
        }
    }

    /// The leaders of all partitions, under a lock. The guard must not be held across an await.
    pub(crate) fn leaders(&self) -> impl Deref<Target = LeaderTable> {
        lock(&self.leaders)
    }

    pub(super) fn change_leaders(&self, change: impl FnOnce(&mut LeaderTable)) {
        let mut leaders = lock(&self.leaders);
        change(&mut leaders);
        self.leaders_version.fetch_add(1, Ordering::Release);
    }

    pub(super) fn leaders_version(&self) -> u64 {
        self.leaders_version.load(Ordering::Acquire)
    }
}

/// The protocol versions that this node offers.
pub(super) fn own_versions(shard: &Shard) -> Versions {
    let catalog = shard.state().try_catalog();
    let agreed = catalog.map_or(1, |catalog| catalog.protocol_version());
    offered_versions(agreed, shard.config().protocol_version_max)
}

fn advertised(config: &ClusterConfig, bound: SocketAddr) -> io::Result<HostPort> {
    if let Some(advertise) = &config.advertise {
        return Ok(advertise.clone());
    }
    let port = bound.port();
    // Debian resolves the machine's own name to 127.0.1.1.
    if bound.ip().is_loopback() && !config.is_local() {
        return Err(io::Error::other(format!(
            "{} resolves to the loopback address {bound}, which other machines cannot reach; give \
             an address of this machine, or 0.0.0.0:{port}",
            config.listen
        )));
    }
    if !is_unspecified(&config.listen) {
        let host = config.listen.host.clone();
        return Ok(HostPort { host, port });
    }
    let seeds = config.seeds.iter();
    let sources: Vec<(IpAddr, IpAddr)> = seeds
        .filter_map(|seed| (seed.host.as_str(), seed.port).to_socket_addrs().ok())
        .flatten()
        .filter(|seed| seed.is_ipv4() || bound.is_ipv6())
        .filter_map(|seed| Some((seed.ip(), source_towards(seed).ok()?)))
        .filter(|(_, source)| config.is_local() || !source.is_loopback())
        .collect();
    let own_seed = sources.iter().find(|(seed, source)| seed == source);
    let host = match own_seed.or_else(|| sources.first()) {
        Some((_, source)) => source.to_string(),
        None if config.seeds.iter().any(|seed| seed.host == machine_name()) => machine_name(),
        None => {
            return Err(io::Error::other(
                "no network interface leads to a seed, so this node's address is unknown; check \
                 the network, or set rpc.advertise",
            ));
        }
    };
    Ok(HostPort { host, port })
}

/// The local address that the routing table chooses for `target`. No packet is sent.
fn source_towards(target: SocketAddr) -> io::Result<IpAddr> {
    let any: IpAddr = match target {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(target)?;
    Ok(socket.local_addr()?.ip())
}
