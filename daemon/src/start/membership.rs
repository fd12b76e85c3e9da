//! Before the shards start, a node with seeds founds a cluster, joins one or returns to its own.
//!
//! What it is not    the rules: those are in `cluster::control`.
//! Invariants        1. the marker has format 2 before the node has any link or admits anybody.
//!                   2. a refused directory is unchanged.
//!                   3. a directory that has data never waits for its seeds longer than one round.

mod rebuild;

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use cluster::control::{
    Claim, JoinRequest, NextStep, Seed, Visit, VisitResponse, next_step, preferred_node_id,
};
use config::cluster::ClusterConfig;
use config::plan::ShardPlan;
use config::{Config, HostPort, machine_name};
use kafka_lite::catalog::NodeRegistration;
use node::peers::Endpoint;
use runtime::data_directory::{
    DataDirectory, DataDirectoryError, Identity, LockedDirectory, Progress,
};
use runtime::sys::process::StopSignals;
use tracing::{debug, info};
use uuid::Uuid;

pub(super) use self::rebuild::restart_for_rebuild;
use super::advertised;
use super::not_started::{NotStarted, failure, refused, usage};
use super::prepare::{Sizes, end_if_told};
use crate::limits::START_SIGNAL_PAUSE;
use crate::service_manager;

/// Time for a seed to respond with its status. A member's start is delayed by this much when a seed
/// is silent.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Time for a seed to admit a node: longer than the controller waits for a quorum.
const JOIN_TIMEOUT: Duration = Duration::from_secs(15);

/// Pause between two rounds of a waiting node. It grows with the wait, within these bounds.
const ROUND_PAUSE_MIN: Duration = Duration::from_millis(100);
const ROUND_PAUSE_MAX: Duration = Duration::from_secs(2);

/// Interval at which a node repeats in its log what it waits for.
const REMINDER_INTERVAL: Duration = Duration::from_secs(60);

/// Interval at which the RPC listener is checked for visitors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(10);

/// Visitors that are served at once, each by a thread; the others wait in the listener's backlog.
const VISITORS_MAX: usize = 16;

/// Opens the data directory; with seeds, as a member of a cluster. Sets `node.id` to the
/// directory's.
pub(super) fn open_directory(
    config: &mut Config,
    endpoint: Option<&Arc<Endpoint>>,
    sizes: &Sizes,
    kafka: SocketAddr,
    signals: &StopSignals,
) -> Result<DataDirectory, NotStarted> {
    let unusable = |error: DataDirectoryError| refused(error.is_of_the_disk(), error);
    let (Some(cluster), Some(endpoint)) = (&config.cluster, endpoint) else {
        return DataDirectory::open(&config.data_dir, config.node_id).map_err(unusable);
    };
    let mut visitor = Visitor {
        config,
        cluster,
        endpoint,
        signals,
        started: Instant::now(),
        waiting_for: "the seeds to respond".to_owned(),
        logged_at: None,
        next_report: Instant::now(),
    };
    visitor.rebuild_if_corrupt()?;
    let locked = LockedDirectory::take(&config.data_dir, config.directory_owner());
    let locked = locked.map_err(unusable)?;
    let identity = match locked.identity() {
        Some(identity) => visitor.resume(identity, &locked)?,
        None => {
            let incarnation = locked.joining_incarnation().map_err(unusable)?;
            let request = join_request(config, endpoint, sizes, kafka, incarnation);
            visitor.found_or_join(request)?
        }
    };
    let data = locked.open(identity).map_err(unusable)?;
    config.node_id = data.identity().node_id;
    if let Some(site) = &data.identity().site {
        let adopted = config.adopt_site(site);
        adopted.map_err(|reason| refused(false, reason))?;
    }
    Ok(data)
}

fn join_request(
    config: &Config,
    endpoint: &Endpoint,
    sizes: &Sizes,
    kafka: SocketAddr,
    incarnation: Uuid,
) -> JoinRequest {
    let plan = ShardPlan::of(config, sizes.shards_memory_bytes, sizes.shards);
    let replicas_max = plan.partitions_max().saturating_mul(sizes.shards.into());
    let (kafka, rpc) = (advertised(config, kafka), endpoint.advertised());
    let named = config.cluster.as_ref().and_then(|cluster| cluster.node_id);
    JoinRequest {
        registration: NodeRegistration {
            node_id: config.node_id.cast_signed(),
            incarnation: incarnation.into_bytes(),
            shards: sizes.shards,
            kafka_host: kafka.host,
            kafka_port: kafka.port,
            rpc_host: rpc.host.clone(),
            rpc_port: rpc.port,
            rack: config.rack.clone(),
        },
        is_id_required: named.is_some(),
        replicas_max: u32::try_from(replicas_max).unwrap_or(u32::MAX),
        is_witness: config.is_witness,
    }
}

/// Asks the seeds, and meanwhile handles signals and informs the service manager.
struct Visitor<'a> {
    config: &'a Config,
    cluster: &'a ClusterConfig,
    endpoint: &'a Arc<Endpoint>,
    signals: &'a StopSignals,
    started: Instant,
    waiting_for: String,
    logged_at: Option<Instant>,
    next_report: Instant,
}

impl Visitor<'_> {
    /// Checks a directory that has data with the seeds that respond. A single node's directory
    /// becomes the founder of its own cluster.
    fn resume(
        &mut self,
        identity: &Identity,
        locked: &LockedDirectory,
    ) -> Result<Identity, NotStarted> {
        let progress = Progress::load(locked.root()).map_err(failure("read sluice.progress"))?;
        let starts = progress.map(|progress| progress.starts);
        let cluster_id = &identity.cluster_id;
        let status = VisitResponse::Member {
            cluster_id: cluster_id.clone(),
        };
        let _responder = Responder::start(self.endpoint, &status)?;
        let claim = Claim {
            cluster_id: cluster_id.clone(),
            node_id: identity.node_id.cast_signed(),
            incarnation: identity.incarnation.into_bytes(),
            starts,
        };
        let visit = Visit::Status(Some(claim));
        for seed in self.ask(&self.cluster.seeds, &visit, STATUS_TIMEOUT) {
            if let Ok(VisitResponse::Refused(reason)) = &seed.response {
                return Err(self.refusal(reason));
            }
            // A member starts in spite of a foreign seed: its links refuse that node.
            let foreign = seed.cluster_id().filter(|other| other != cluster_id);
            if let Some(other) = foreign.filter(|_| identity.founder.is_none()) {
                return Err(self.refusal(&format!(
                    "it holds the data of cluster {cluster_id}, but the seed {} belongs to \
                     cluster {other}, and two clusters never merge; to join that cluster, start \
                     on an empty directory",
                    seed.address
                )));
            }
        }
        if identity.founder.is_some() {
            return Ok(identity.clone());
        }
        if self.config.is_witness {
            return Err(self.refusal("it holds data; start a witness on an empty directory"));
        }
        info!(
            cluster_id,
            "converting the data directory to format 2, for a cluster"
        );
        Ok(Identity {
            // So that a copy from before the conversion can never pass for this member.
            incarnation: Uuid::new_v4(),
            ..identity.clone().into_founder(&machine_name())
        })
    }

    /// Waits until an empty directory may found a cluster or is admitted to one.
    fn found_or_join(&mut self, mut request: JoinRequest) -> Result<Identity, NotStarted> {
        let incarnation = request.registration.incarnation;
        let addresses = self.cluster.seeds.iter();
        let status = VisitResponse::Empty {
            incarnation,
            seeds: addresses.map(ToString::to_string).collect(),
        };
        let _responder = Responder::start(self.endpoint, &status)?;
        loop {
            let seeds = self.ask(&self.cluster.seeds, &Visit::Status(None), STATUS_TIMEOUT);
            if !request.is_id_required {
                request.registration.node_id = preferred_node_id(incarnation, &seeds);
            }
            match next_step(incarnation, &seeds) {
                NextStep::Found if request.is_witness => {
                    return Err(usage(
                        "cluster.seeds: a witness cannot found the cluster; list a data node first"
                            .to_owned(),
                    ));
                }
                NextStep::Found => {
                    let node_id = request.registration.node_id.cast_unsigned();
                    let identity = Identity::of_founder(
                        node_id,
                        Uuid::from_bytes(incarnation),
                        &machine_name(),
                    );
                    info!(
                        cluster_id = identity.cluster_id,
                        node_id, "founding a cluster"
                    );
                    return Ok(identity);
                }
                NextStep::Join(positions) => {
                    if let Some(identity) = self.join(&positions, &request)? {
                        return Ok(identity);
                    }
                }
                NextStep::Wait(reason) => self.report(reason),
            }
            let pause = (self.started.elapsed() / 20).clamp(ROUND_PAUSE_MIN, ROUND_PAUSE_MAX);
            let until = Instant::now() + pause;
            while let Some(left) = until.checked_duration_since(Instant::now()) {
                self.stay_responsive();
                thread::sleep(left.min(START_SIGNAL_PAUSE));
            }
        }
    }

    /// Asks these seeds for admission, one after the other.
    fn join(
        &mut self,
        positions: &[usize],
        request: &JoinRequest,
    ) -> Result<Option<Identity>, NotStarted> {
        let (cluster, visit) = (self.cluster, Visit::join(request.clone()));
        let mut reasons = Vec::new();
        for address in positions.iter().filter_map(|one| cluster.seeds.get(*one)) {
            for seed in self.ask(std::slice::from_ref(address), &visit, JOIN_TIMEOUT) {
                let reason = match seed.response {
                    Ok(VisitResponse::Admitted {
                        cluster_id,
                        node_id,
                        founder,
                        site,
                    }) => {
                        info!(cluster_id, node_id, "joined the cluster");
                        return Ok(Some(Identity {
                            cluster_id,
                            node_id: node_id.cast_unsigned(),
                            incarnation: Uuid::from_bytes(request.registration.incarnation),
                            founder: Some(founder.cast_unsigned()),
                            site: Some(site),
                            configured_id: (cluster.node_id)
                                .filter(|named| *named != node_id.cast_unsigned()),
                        }));
                    }
                    Ok(VisitResponse::Refused(reason)) => return Err(self.refusal(&reason)),
                    Ok(VisitResponse::Unavailable(reason)) | Err(reason) => reason,
                    Ok(
                        VisitResponse::Member { .. }
                        | VisitResponse::Empty { .. }
                        | VisitResponse::Rebuild(_),
                    ) => "still starting".to_owned(),
                };
                reasons.push(format!("{address} ({reason})"));
            }
        }
        self.report(format!("admission by {}", reasons.join(" or ")));
        Ok(None)
    }

    /// Asks all addresses at once. Each has a thread, since a name lookup has no timeout.
    fn ask(&mut self, addresses: &[HostPort], visit: &Visit, timeout: Duration) -> Vec<Seed> {
        let (sender, responses) = mpsc::channel();
        let mut seeds = Vec::new();
        for (position, address) in addresses.iter().cloned().enumerate() {
            let (endpoint, request) = (Arc::clone(self.endpoint), visit.encode_with_versions());
            let (name, sender) = (address.to_string(), sender.clone());
            let spawned = thread::Builder::new().spawn(move || {
                let response = endpoint.visit(&address, &request, timeout);
                let response = response
                    .map_err(|error| describe(&error))
                    .and_then(|bytes| {
                        VisitResponse::decode(&bytes).ok_or_else(|| "unknown response".to_owned())
                    });
                // The receiver is gone after the timeout.
                drop(sender.send((position, response)));
            });
            let reason = spawned.map_or_else(|error| error.to_string(), |_| "timeout".to_owned());
            seeds.push(Seed {
                address: name,
                response: Err(reason),
            });
        }
        drop(sender);
        let deadline = Instant::now() + timeout;
        while Instant::now() < deadline {
            self.stay_responsive();
            match responses.recv_timeout(START_SIGNAL_PAUSE) {
                Ok((position, response)) => {
                    if let Some(seed) = seeds.get_mut(position) {
                        seed.response = response;
                    }
                }
                Err(mpsc::RecvTimeoutError::Timeout) => {}
                Err(mpsc::RecvTimeoutError::Disconnected) => break,
            }
        }
        seeds
    }

    /// Logs what the node waits for, when that changes and now and then.
    fn report(&mut self, waiting_for: String) {
        let is_due = self
            .logged_at
            .is_none_or(|at| at.elapsed() >= REMINDER_INTERVAL);
        if is_due || waiting_for != self.waiting_for {
            info!("waiting for {waiting_for}");
            self.waiting_for = waiting_for;
            self.logged_at = Some(Instant::now());
            self.next_report = Instant::now();
        }
    }

    fn stay_responsive(&mut self) {
        end_if_told(self.signals);
        if Instant::now() >= self.next_report {
            service_manager::starting(&format!("Waiting for {}", self.waiting_for));
            self.next_report = Instant::now() + service_manager::report_interval();
        }
    }

    fn refusal(&self, reason: &str) -> NotStarted {
        let directory = self.config.data_dir.display();
        usage(format!("data directory {directory}: {reason}"))
    }
}

/// Why a seed gave no response, for the log.
fn describe(error: &std::io::Error) -> String {
    if error.kind() == ErrorKind::UnexpectedEof {
        return "it closed the connection, as it does while it starts".to_owned();
    }
    error.to_string()
}

/// Responds to every visit with this node's status until it is dropped.
struct Responder {
    is_done: Arc<AtomicBool>,
    thread: Option<thread::JoinHandle<()>>,
}

impl Responder {
    fn start(endpoint: &Arc<Endpoint>, status: &VisitResponse) -> Result<Self, NotStarted> {
        let listener = endpoint.listener();
        listener
            .set_nonblocking(true)
            .map_err(failure("rpc.listen"))?;
        let is_done = Arc::new(AtomicBool::new(false));
        let (endpoint, done) = (Arc::clone(endpoint), Arc::clone(&is_done));
        let status = Arc::new(status.encode());
        let thread = thread::Builder::new()
            .name("visits".to_owned())
            .spawn(move || {
                while !done.load(Ordering::Relaxed) {
                    // Each visitor's thread holds one reference to the status.
                    if Arc::strong_count(&status) > VISITORS_MAX || !accept_one(&endpoint, &status)
                    {
                        thread::sleep(ACCEPT_PAUSE);
                    }
                }
                if let Err(error) = endpoint.listener().set_nonblocking(false) {
                    debug!(%error, "failed to restore the RPC listener");
                }
            });
        let thread = Some(thread.map_err(failure("rpc.listen"))?);
        Ok(Self { is_done, thread })
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        self.is_done.store(true, Ordering::Relaxed);
        drop(self.thread.take().map(thread::JoinHandle::join));
    }
}

/// Serves one waiting visitor on a thread; `false` if there was none.
fn accept_one(endpoint: &Arc<Endpoint>, status: &Arc<Vec<u8>>) -> bool {
    let stream = match endpoint.listener().accept() {
        Ok((stream, _address)) => stream,
        Err(error) => return error.kind() == ErrorKind::ConnectionAborted,
    };
    let (endpoint, status) = (Arc::clone(endpoint), Arc::clone(status));
    let spawned = thread::Builder::new().spawn(move || {
        if let Err(error) = endpoint.answer_visit(stream, STATUS_TIMEOUT, |_| status.to_vec()) {
            debug!(%error, "a visit failed");
        }
    });
    spawned.is_ok()
}
