//! Before the shards start, a node with seeds founds a cluster, joins one or returns to its own.
//!
//! What it is not    the rules: those are in `cluster::control`.
//! Invariants        1. the marker is a member's before the node has any link or admits anybody.
//!                   2. a refused directory is unchanged, but for the note that it is a copy.
//!                   3. a member waits for other nodes only as long as they take to call it.

mod rebuild;
mod responder;
mod visitor;

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use cluster::control::{
    Candidate, Claim, ConversionStep, JoinRequest, NextStep, Rejection, RejectionAction, Visit,
    VisitResponse, conversion_step, next_step, preferred_node_id,
};
use daemon_config::plan::pool_bytes;
use daemon_config::pool::{Ledger, prices};
use daemon_config::{Config, HostPort, machine_name};
use daemon_node::peers::Endpoint;
use daemon_runtime::data_directory::{
    DataDirectory, DataDirectoryError, Identity, LockedDirectory, complete_discard,
    discard_if_unused, require_intact_marker, require_known_features,
};
use daemon_runtime::sys::process::StopSignals;
use kafka_lite::catalog::NodeRegistration;
use tracing::{info, warn};
use uuid::Uuid;

use self::rebuild::store_rejection;
pub(super) use self::rebuild::{record_rejection, restart_for_rebuild, restart_if_outdated};
use self::visitor::{JOIN_TIMEOUT, Round, STATUS_TIMEOUT, Visitor};
use super::advertised;
use super::not_started::{NotStarted, refused, usage};
use super::prepare::Sizes;

/// Opens the data directory; with seeds, as a member of a cluster. Sets `node.id` to the
/// directory's.
pub(super) fn open_directory(
    config: &mut Config,
    endpoint: Option<&Arc<Endpoint>>,
    sizes: &Sizes,
    kafka: SocketAddr,
    admin: Option<&TcpListener>,
    signals: &StopSignals,
) -> Result<DataDirectory, NotStarted> {
    require_known_features(&config.data_dir).map_err(unusable)?;
    if config.storage_on_corruption == storage_journal::options::OnCorruption::Halt {
        require_intact_marker(&config.data_dir).map_err(unusable)?;
    } else if config.cluster.is_some() {
        daemon_runtime::data_directory::correct_flipped_bits(&config.data_dir);
    }
    discard_unused(config).map_err(unusable)?;
    let (Some(cluster), Some(endpoint)) = (&config.cluster, endpoint) else {
        return DataDirectory::open(&config.data_dir, config.node_id).map_err(unusable);
    };
    let mut visitor = Visitor::new(config, cluster, endpoint, signals, admin);
    let mut outdated = None;
    let data = loop {
        visitor.rebuild_if_corrupt(outdated.take().as_deref())?;
        let locked = LockedDirectory::take(&config.data_dir, config.directory_owner());
        let locked = locked.map_err(unusable)?;
        let identity = match locked.identity() {
            Some(identity) if identity.founder.is_some() => {
                outdated = visitor.resume(identity, &locked)?;
                outdated.is_none().then(|| identity.clone())
            }
            Some(identity) => Some(visitor.convert(identity)?),
            None => {
                let incarnation = locked.joining_incarnation(&endpoint.advertised().to_string());
                let request = join_request(
                    config,
                    endpoint,
                    sizes,
                    kafka,
                    incarnation.map_err(unusable)?,
                );
                visitor.found_or_join(request, &locked)?
            }
        };
        if let Some(identity) = identity {
            let progress = locked.doubt().is_none().then(Default::default);
            endpoint.set_progress(locked.progress().or(progress));
            break locked.open(identity).map_err(unusable)?;
        }
    };
    drop(visitor);
    if let Some(reason) = data.doubt() {
        warn!(
            reason,
            "this node may have lost votes or records; it checks with all other nodes"
        );
    }
    config.node_id = data.identity().node_id;
    if let Some(site) = &data.identity().site {
        config.adopt_site(site);
    }
    Ok(data)
}

/// With seeds, a single node's directory that no client has written to counts as empty.
fn discard_unused(config: &Config) -> Result<(), DataDirectoryError> {
    complete_discard(&config.data_dir)?;
    if let Some(own) = config.disposable_data()
        && discard_if_unused(&config.data_dir, own)?
    {
        info!("no client has written to this single node; it joins the cluster as an empty node");
    }
    Ok(())
}

fn unusable(error: DataDirectoryError) -> NotStarted {
    refused(error.is_of_the_disk(), error)
}

fn join_request(
    config: &Config,
    endpoint: &Endpoint,
    sizes: &Sizes,
    kafka: SocketAddr,
    incarnation: Uuid,
) -> JoinRequest {
    let pool = Ledger::new(pool_bytes(sizes.memory_bytes, sizes.shards));
    let replicas_max = (pool.unclaimed_bytes()).div_euclid(prices::new_partition_bytes(config));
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

/// What came of a request for admission.
enum Admission {
    Admitted(Identity),
    /// A node with this incarnation has run, so the directory is an older copy of that one.
    Outdated,
    /// The text completes "waiting for".
    Pending(String),
}

impl Visitor<'_> {
    /// Checks a member's directory with the nodes that respond. Returns the reason if it is an
    /// older copy that is to be rebuilt.
    fn resume(
        &mut self,
        identity: &Identity,
        locked: &LockedDirectory,
    ) -> Result<Option<String>, NotStarted> {
        let cluster_id = identity.cluster_id.clone();
        let _responder = self.respond_with(&VisitResponse::Member { cluster_id })?;
        self.endpoint.set_progress(locked.progress());
        let claimant = self.endpoint.claimant(identity);
        let visit = Visit::Status(Some(claimant.claim()));
        self.claimant = Some(claimant);
        // In these cases the seeds are least likely to be enough.
        let awaits_callers = locked.doubt().is_some() || self.cluster.seeds.len() == 1;
        let is_upgrading = locked
            .progress()
            .is_some_and(|progress| progress.is_upgrading);
        let (rejection, round) = loop {
            let round = self.round(&visit);
            let all = || round.seeds.iter().chain(&round.callers);
            let rejection = all().find_map(|seed| rejection_in(seed.response.as_ref().ok()?));
            // A member starts in spite of a foreign seed: its links refuse that node.
            let is_checked = all().any(|seed| seed.cluster_id() == Some(&identity.cluster_id));
            let must_hear_all = is_upgrading || (awaits_callers && !is_checked);
            if rejection.is_some() || !must_hear_all || round.has_heard_all {
                break (rejection, round);
            }
            self.wait_for_callers();
        };
        self.claimant = None;
        let Some(rejection) = rejection else {
            if is_upgrading {
                self.refuse_old_members(identity, &round)?;
            }
            return Ok(None);
        };
        store_rejection(locked.root(), &rejection);
        match rejection.action {
            RejectionAction::Rebuild => Ok(Some(rejection.reason)),
            RejectionAction::Exit | RejectionAction::Bar => Err(self.refusal(&rejection.reason)),
        }
    }

    /// Ends the first start after a release before 0.8.0 unless the running members were upgraded
    /// together with this one. One that does not respond now is checked when it asks for links.
    fn refuse_old_members(&mut self, identity: &Identity, round: &Round) -> Result<(), NotStarted> {
        let responses = round.seeds.iter().chain(&round.callers);
        for (address, seed) in round.addresses.iter().zip(responses) {
            if seed.cluster_id() != Some(&identity.cluster_id) {
                continue;
            }
            self.stay_responsive();
            let request = Visit::Status(None).encode_from(None);
            let response = self.endpoint.visit(address, &request, STATUS_TIMEOUT);
            if response.is_ok_and(|bytes| VisitResponse::is_member_up_to_0_8(&bytes)) {
                return Err(self.refusal(&format!(
                    "this node last ran a release before 0.8.0, and the member at {address} is \
                     not upgraded; upgrade the cluster through 0.8 first, or stop all its nodes \
                     and upgrade them together. Nothing was changed"
                )));
            }
        }
        Ok(())
    }

    /// Waits until a single node's directory may become the founder of its own cluster.
    fn convert(&mut self, identity: &Identity) -> Result<Identity, NotStarted> {
        if self.config.is_witness {
            return Err(self.refusal("it holds data; start a witness on an empty directory"));
        }
        let (seeds, cluster_id) = (self.cluster.seeds.iter(), &identity.cluster_id);
        let earlier = seeds.take_while(|seed| *seed != self.endpoint.advertised());
        let own = Candidate {
            seed_position: u16::try_from(earlier.count()).unwrap_or(u16::MAX),
            process_id: self.endpoint.process_id(),
            cluster_id: cluster_id.clone(),
        };
        let _responder = self.respond_with(&VisitResponse::Single(own.clone()))?;
        let visit = Visit::Status(Some(Claim {
            cluster_id: cluster_id.clone(),
            node_id: identity.node_id.cast_signed(),
            incarnation: identity.incarnation.into_bytes(),
            starts: None,
        }));
        loop {
            let round = self.round(&visit);
            match conversion_step(&own, &round.seeds, &round.callers) {
                ConversionStep::Convert if round.has_heard_all => break,
                ConversionStep::Convert => self.wait_for_callers(),
                ConversionStep::Wait(reason) => self.wait_for(reason),
                ConversionStep::Refuse(reason) => return Err(self.refusal(&reason)),
            }
        }
        info!(cluster_id, "converting the data directory for a cluster");
        Ok(Identity {
            // So that a copy from before the conversion can never pass for this member.
            incarnation: Uuid::new_v4(),
            ..identity.clone().into_founder(&machine_name())
        })
    }

    /// Waits until an empty directory may found a cluster or is admitted to one. `None` if it has
    /// to ask again with a new incarnation.
    fn found_or_join(
        &mut self,
        mut request: JoinRequest,
        locked: &LockedDirectory,
    ) -> Result<Option<Identity>, NotStarted> {
        let token = Uuid::new_v4().into_bytes();
        let seeds = self.cluster.seeds.iter().map(ToString::to_string).collect();
        let _responder = self.respond_with(&VisitResponse::Empty { token, seeds })?;
        loop {
            let round = self.round(&Visit::Status(None));
            if !request.is_id_required {
                request.registration.node_id = preferred_node_id(token, &round.seeds);
            }
            match next_step(token, &round.seeds, &round.callers) {
                NextStep::Found if !round.has_heard_all => self.wait_for_callers(),
                NextStep::Found => return found(&request).map(Some),
                NextStep::Join(positions) => {
                    let members = positions.iter().filter_map(|one| round.addresses.get(*one));
                    match self.join(members, &request)? {
                        Admission::Admitted(identity) => return Ok(Some(identity)),
                        Admission::Outdated => break,
                        Admission::Pending(reason) => self.wait_for(reason),
                    }
                }
                NextStep::Wait(reason) => self.wait_for(reason),
            }
        }
        warn!("this directory is a copy from before a node joined; asking again as a new node");
        locked.forget_joining().map_err(unusable)?;
        Ok(None)
    }

    /// Asks these members for admission, one after the other.
    fn join<'m>(
        &mut self,
        members: impl Iterator<Item = &'m HostPort>,
        request: &JoinRequest,
    ) -> Result<Admission, NotStarted> {
        let visit = Visit::join(request.clone());
        let mut reasons = Vec::new();
        for address in members {
            for seed in self.ask(std::slice::from_ref(address), &visit, JOIN_TIMEOUT) {
                if let Some(rejection) = seed.response.as_ref().ok().and_then(rejection_in) {
                    return match rejection.action == RejectionAction::Rebuild {
                        true => Ok(Admission::Outdated),
                        false => Err(self.refusal(&rejection.reason)),
                    };
                }
                reasons.push(seed.to_string());
                if let Ok(VisitResponse::Admitted {
                    cluster_id,
                    node_id,
                    founder,
                    site,
                }) = seed.response
                {
                    info!(cluster_id, node_id, "joined the cluster");
                    let node_id = node_id.cast_unsigned();
                    return Ok(Admission::Admitted(Identity {
                        cluster_id,
                        node_id,
                        incarnation: Uuid::from_bytes(request.registration.incarnation),
                        founder: Some(founder.cast_unsigned()),
                        site: Some(site),
                        configured_id: self.cluster.node_id.filter(|named| *named != node_id),
                        required_features: Vec::new(),
                        keeps_local_ports: Some(false),
                    }));
                }
            }
        }
        Ok(Admission::Pending(format!(
            "admission by {}",
            reasons.join(" or ")
        )))
    }
}

/// The identity of the first node of a new cluster.
fn found(request: &JoinRequest) -> Result<Identity, NotStarted> {
    if request.is_witness {
        return Err(usage(
            "cluster.seeds: a witness cannot found the cluster; list a data node first",
        ));
    }
    let node_id = request.registration.node_id.cast_unsigned();
    let incarnation = Uuid::from_bytes(request.registration.incarnation);
    let identity = Identity::of_founder(node_id, incarnation, &machine_name());
    info!(
        cluster_id = identity.cluster_id,
        node_id, "founding a cluster"
    );
    Ok(identity)
}

/// A plain refusal asks for no more than an exit.
fn rejection_in(response: &VisitResponse) -> Option<Rejection> {
    if let VisitResponse::Rejected(rejection) = response {
        return Some(rejection.clone());
    }
    let VisitResponse::Refused(reason) = response else {
        return None;
    };
    Some(Rejection {
        reason: reason.clone(),
        action: RejectionAction::Exit,
    })
}
