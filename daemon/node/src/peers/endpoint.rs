//! The RPC port of a node, and what the links of all its shards share.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Deref;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use cluster::addresses::{AddressBook, Subject};
use cluster::control::{Claimant, Credentials, Rejection, offered_versions};
use cluster::leaders::LeaderTable;
use cluster::link::{NodeCard, VERSIONS, Versions};
use cluster::reported_epochs::ReportedEpochs;
use daemon_config::cluster::{ClusterConfig, ClusterSecrets, is_unspecified};
use daemon_config::{HostPort, machine_name};
use daemon_node_base::admission::Admission;
use daemon_runtime::data_directory::{Identity, Origin, Progress};
use daemon_runtime::lock::lock;

use super::listener::Handshakes;
use super::resolver::{Resolver, is_own, lookup_wait, needs_name_server};
use super::time::SharedTime;
use super::tls::Tls;
use crate::shard::Shard;

/// A bound RPC port with the keys of the cluster. It exists before the node has an identity.
#[derive(Debug)]
pub struct Endpoint {
    listener: TcpListener,
    advertised: HostPort,
    process_id: u64,
    pub(super) tls: Mutex<Tls>,
    /// The host of a stolen node, once for each change of the secret that has left it out.
    revoked_hosts: Mutex<Vec<String>>,
    pub(super) resolver: Arc<Resolver>,
    /// The connections that are served before the shards are open.
    pub(super) visitors: Arc<Admission>,
    leaders: Mutex<LeaderTable>,
    /// Counts the changes of `leaders`, so that shards can keep what they have read.
    leaders_version: AtomicU64,
    /// Locked before `leaders`.
    pub(super) reported_epochs: Mutex<ReportedEpochs>,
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
        resolver: Arc<Resolver>,
    ) -> io::Result<Self> {
        let bound = listener.local_addr()?;
        Ok(Self {
            advertised: advertised(config, bound, &resolver)?,
            resolver,
            listener,
            process_id: uuid::Uuid::new_v4().as_u64_pair().1,
            tls: Mutex::new(Tls::from_secrets(secrets).map_err(io::Error::other)?),
            revoked_hosts: Mutex::default(),
            visitors: Handshakes::default().0,
            leaders: Mutex::default(),
            leaders_version: AtomicU64::new(0),
            reported_epochs: Mutex::default(),
            credentials: Mutex::default(),
            rejection: OnceLock::new(),
            unknown_outcomes: AtomicU32::new(0),
            time: SharedTime::default(),
        })
    }

    /// Uses these secrets for new connections.
    ///
    /// # Errors
    /// What the TLS library says.
    pub fn replace_secrets(&self, secrets: &ClusterSecrets) -> io::Result<()> {
        *lock(&self.tls) = Tls::from_secrets(secrets).map_err(io::Error::other)?;
        Ok(())
    }

    /// Ends the open links of these hosts, so that they have to prove the present secret.
    pub fn revoke_links(&self, hosts: &[String]) {
        lock(&self.revoked_hosts).extend_from_slice(hosts);
    }

    pub(super) fn revocation_count(&self, host: &str) -> usize {
        let hosts = lock(&self.revoked_hosts);
        hosts.iter().filter(|revoked| *revoked == host).count()
    }

    pub(super) fn tls(&self) -> Tls {
        lock(&self.tls).clone()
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
        if credentials.is_copy {
            self.resolver.update(AddressBook::handle_copied);
        }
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

fn advertised(
    config: &ClusterConfig,
    bound: SocketAddr,
    resolver: &Arc<Resolver>,
) -> io::Result<HostPort> {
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
    let host = match own_address(config, bound, resolver) {
        Some(address) => address.to_string(),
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

/// This machine's address in the network of the seeds. Unless a seed is this machine, the address
/// of the last start counts more than a route to wherever the names resolve.
fn own_address(
    config: &ClusterConfig,
    bound: SocketAddr,
    resolver: &Arc<Resolver>,
) -> Option<IpAddr> {
    let named = config.seeds.iter().find(|seed| needs_name_server(seed));
    let subject = named.map(|seed| Subject::Advertised(seed.to_string()));
    let route = |target: SocketAddr| {
        let source = source_towards(target).ok()?;
        let is_usable =
            (target.is_ipv4() || bound.is_ipv6()) && (config.is_local() || !source.is_loopback());
        is_usable.then_some((target.ip(), source))
    };
    let previous = subject
        .as_ref()
        .and_then(|subject| resolver.worked(subject));
    let kept = previous
        .filter(is_own)
        .and_then(route)
        .map(|(address, _)| address);
    let lookups = Vec::from_iter(
        config
            .seeds
            .iter()
            .map(|seed| (resolver.lookups.start(&seed.host), seed.port)),
    );
    let seeds = lookups.iter().flat_map(|(lookup, port)| {
        lookup.wait_blocking(lookup_wait(kept.is_some()));
        lookup.addresses(*port).unwrap_or_default()
    });
    let routes = Vec::from_iter(seeds.filter_map(route));
    let own_seed = routes
        .iter()
        .find_map(|(seed, source)| (seed == source).then_some(*source));
    let first = routes.first().copied().or_else(|| route(previous?));
    let address = own_seed.or(kept).or_else(|| Some(first?.1))?;
    // A guess must not displace the remembered address, whose interface may only be late.
    if let Some(subject) = subject.filter(|_| own_seed.is_some() || previous.is_none()) {
        resolver.update(|book| book.handle_success(subject, (address, bound.port()).into()));
    }
    Some(address)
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
