//! The members and the health of the cluster as this node sees them, for `/cluster` and `/readyz`.

use std::collections::BTreeMap;

use daemon_config::HostPort;
use health::cluster::{Problem, list_nodes as list};
use kafka_lite::catalog::{Availability, CatalogSnapshot, NodeRole};
use kafka_lite::order::CollectByInsert;
use serde::Serialize;
use storage_segments::disk::Clock;

use super::limits::LISTED_PARTITIONS_MAX;
pub use super::survival::Survival;
use super::{beats, is_up, offered_version, session, survival};
use crate::route::{self, CONTROLLER_KEY};
use crate::shard::Shard;

/// The response of `/cluster`. Field names are part of the admin interface.
#[derive(Clone, Debug, Serialize)]
pub struct ClusterReport {
    /// As Kafka clients see it.
    pub cluster_id: String,
    /// The node that reports.
    pub node_id: i32,
    /// False for a single node.
    pub clustered: bool,
    /// The node that leads the controller's log.
    pub controller: Option<i32>,
    /// The protocol version that all members read.
    pub protocol_version: u16,
    /// All nodes of the catalog.
    pub members: Vec<Member>,
    /// What is wrong.
    pub health: Health,
    /// Corruption on the reporting node, and its repairs.
    pub repair: crate::repair::RepairReport,
}

/// One node.
#[derive(Clone, Debug, Serialize)]
pub struct Member {
    /// Its id.
    pub node_id: i32,
    /// The name of its machine; `None` for a node of an older release.
    pub host: Option<String>,
    /// Its address for Kafka clients.
    pub kafka: String,
    /// Its address for other nodes.
    pub rpc: Option<String>,
    /// Its rack.
    pub rack: Option<String>,
    /// The reporting node reaches it.
    pub up: bool,
    /// It is shutting down.
    pub draining: bool,
    /// `active`, `drained` or `removing`.
    pub state: &'static str,
    /// It votes for the controller.
    pub voter: bool,
    /// `data`, `witness`, `standby` or `partner`.
    pub role: &'static str,
    /// The newest protocol version that it offers; `None` while it is down.
    pub protocol_version: Option<u16>,
    /// How far its clock is ahead of the cluster time; `None` if that is unknown.
    pub clock_skew_ms: Option<i64>,
    /// Partitions that are assigned to it.
    pub replicas: usize,
    /// Partitions that it leads.
    pub leaders: usize,
}

/// The state of all nodes and partitions.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Health {
    /// There are no `problems`.
    pub healthy: bool,
    /// Those of the `problems` that must end before a rolling restart goes on. Settings and clocks
    /// that differ are not among them: the restart of the next node may be their remedy.
    pub restart_blockers: Vec<Problem>,
    /// The reporting node reaches a majority of the controller's voters.
    pub has_quorum: bool,
    /// Members that it does not reach.
    pub nodes_down: Vec<i32>,
    /// Seeds of the reporting node that have never joined. They are not among the `problems`.
    pub seeds_missing: Vec<String>,
    /// A majority of the clocks agrees. Nothing expires on the reporting node otherwise.
    pub time_agreed: bool,
    /// Members whose clocks differ from the cluster time.
    pub clocks_skewed: Vec<i32>,
    /// Always empty; scripts may read the field.
    pub clocks_unreported: Vec<i32>,
    /// All partitions, those of internal topics included.
    pub partitions: usize,
    /// Partitions without a known leader.
    pub leaderless: usize,
    /// Partitions with a leader and an assigned replica that is not in sync.
    pub under_replicated: usize,
    /// The first of the leaderless partitions, as `topic-index`.
    pub leaderless_partitions: Vec<String>,
    /// The first of the under-replicated partitions.
    pub under_replicated_partitions: Vec<String>,
    /// One sentence for each kind of problem.
    pub problems: Vec<Problem>,
    /// Which further failures the cluster survives.
    #[serde(flatten)]
    pub survival: Survival,
}

/// Why this node is not ready, as far as the cluster is concerned. Only shard 0 knows.
pub(crate) fn trouble(shard: &Shard) -> Option<String> {
    if !shard.is_clustered() || shard.id() != beats::SHARD {
        return None;
    }
    let watch = &shard.peers().watch;
    if watch.is_draining() {
        return Some("the node is shutting down".to_owned());
    }
    let stalled = || watch.stalled_shard(shard.clock().now());
    let line =
        |id| format!("shard {id} makes no progress, so the other nodes count this one as down");
    let cause = missing_quorum(shard).or_else(|| stalled().map(line));
    match (crate::controller::secured_listeners_wait(shard), cause) {
        (Some(waiting), Some(cause)) => Some(format!("{waiting}; {cause}")),
        (waiting, cause) => cause.or_else(|| waiting.map(str::to_owned)),
    }
}

pub(crate) fn missing_quorum(shard: &Shard) -> Option<String> {
    let voters = controller_voters(shard);
    let down: Vec<i32> = voters
        .iter()
        .copied()
        .filter(|id| !is_up(shard, *id))
        .collect();
    (2 * down.len() >= voters.len()).then(|| {
        let catalog = shard.catalog();
        let addresses = down
            .iter()
            .filter_map(|id| session::registered_address(&catalog, *id));
        let addresses = Vec::from_iter(addresses.map(|address| address.to_string()));
        let place = match addresses.is_empty() {
            true => String::new(),
            false => format!(", at {}", addresses.join(" and ")),
        };
        format!(
            "no quorum: this node is in a minority and takes no replicated writes; it reaches {} \
             of {} voters (unreachable: {}{place})",
            voters.len() - down.len(),
            voters.len(),
            list(&down)
        )
    })
}

pub(super) fn controller_voters(shard: &Shard) -> Vec<i32> {
    let Some(replica) = shard.state().groups().get(CONTROLLER_KEY) else {
        return Vec::new();
    };
    replica.with_raft(|raft| {
        let voters = raft.voters().set.voters().iter();
        voters
            .filter_map(|node| i32::try_from(node.0).ok())
            .collect()
    })
}

/// Describes the cluster; to be called on shard 0.
pub fn report(shard: &Shard) -> ClusterReport {
    let catalog = shard.catalog();
    let mut members = members(shard, &catalog);
    let mut health = count_partitions(shard, &catalog, &mut members);
    let controller = route::controller(shard);
    let down = members.values().filter(|member| !member.up);
    health.nodes_down = down.map(|member| member.node_id).collect();
    health.seeds_missing = missing_seeds(shard, &catalog, &members);
    let missing_quorum = missing_quorum(shard);
    health.has_quorum = missing_quorum.is_none();
    let (leaderless, under_replicated) = (health.leaderless, health.under_replicated);
    let problems = [
        missing_quorum.map(Problem::NoQuorum),
        controller
            .is_none()
            .then(|| Problem::Other("the controller has no leader".to_owned())),
        (!health.nodes_down.is_empty()).then(|| Problem::NodesDown(health.nodes_down.clone())),
        (leaderless > 0).then_some(Problem::Leaderless(leaderless)),
        (under_replicated > 0).then_some(Problem::UnderReplicated(under_replicated)),
    ];
    health.problems = problems.into_iter().flatten().collect();
    health.problems.extend(unfinished_changes(&catalog));
    let repair = crate::repair::report(shard);
    health.problems.extend(sentences(repair.problems()));
    let lacks_records = (repair.suspect_replicas.iter()).any(|one| one.waits_for.is_empty());
    let standby = catalog.standby().filter(|node| *node != shard.node_id());
    if let Some(standby) = standby.filter(|_| lacks_records) {
        health.problems.insert(0, Problem::Other(format!(
            "the standby, node {standby}, has records that this node has lost: stop this node and \
             promote the standby"
        )));
    }
    health
        .problems
        .extend(sentences(survival::problems(&catalog)));
    health.restart_blockers = health.problems.clone();
    health
        .problems
        .extend(sentences(crate::shared_settings::differences(&catalog)));
    let clocks = shard.peers().watch.clocks.agreement();
    for (node, member) in &mut members {
        member.clock_skew_ms = clocks.skews_ms.get(node).copied();
    }
    health
        .problems
        .extend(clocks.problem().map(Problem::Clocks));
    health.time_agreed = shard.is_time_agreed();
    health.clocks_skewed = clocks.skewed;
    health.survival = survival::survival(shard, &catalog);
    health.healthy = health.problems.is_empty();
    ClusterReport {
        cluster_id: shard.process().identity.cluster_id.clone(),
        node_id: shard.node_id(),
        clustered: shard.is_clustered(),
        controller,
        protocol_version: catalog.protocol_version(),
        members: members.into_values().collect(),
        health,
        repair,
    }
}

fn sentences(problems: impl IntoIterator<Item = String>) -> impl Iterator<Item = Problem> {
    problems.into_iter().map(Problem::Other)
}

/// A seed may be another name of a member, or a node that was removed, so the numbers decide.
fn missing_seeds(
    shard: &Shard,
    catalog: &CatalogSnapshot,
    members: &BTreeMap<i32, Member>,
) -> Vec<String> {
    let seeds = shard.config().cluster.as_ref().map(|one| &one.seeds);
    let seeds = seeds.filter(|seeds| seeds.len() > catalog.nodes_ever_count());
    let is_missing = |seed: &String| members.values().all(|one| one.rpc.as_ref() != Some(seed));
    let seeds = seeds.into_iter().flatten().map(ToString::to_string);
    seeds.filter(is_missing).collect()
}

/// A node must not be stopped while replicas or votes are on their way.
fn unfinished_changes(catalog: &CatalogSnapshot) -> impl Iterator<Item = Problem> {
    let (moves, nodes) = (catalog.moves_count(), catalog.nodes().keys().copied());
    let is_removing = |node: &i32| catalog.availability(*node) == Availability::Removing;
    let removing: Vec<i32> = nodes.filter(is_removing).collect();
    let lines = [
        (moves > 0).then_some(Problem::Moving(moves)),
        (!removing.is_empty()).then_some(Problem::Removing(removing)),
    ];
    lines.into_iter().flatten()
}

fn members(shard: &Shard, catalog: &CatalogSnapshot) -> BTreeMap<i32, Member> {
    let voters = controller_voters(shard);
    let peers = shard.peers();
    let nodes = catalog.nodes().iter();
    let nodes = nodes.filter(|(id, _)| !catalog.is_removed(**id));
    let members = nodes.map(|(id, node)| {
        let kafka = HostPort {
            host: node.kafka_host.clone(),
            port: node.kafka_port,
        };
        let member = Member {
            node_id: *id,
            host: crate::shared_settings::host(shard, catalog, *id),
            kafka: match kafka.port == 0 && !catalog.is_witness(*id) {
                true => "off".to_owned(),
                false => kafka.to_string(),
            },
            rpc: session::registered_address(catalog, *id).map(|rpc| rpc.to_string()),
            rack: node.rack.clone(),
            up: is_up(shard, *id),
            draining: match peers.session(*id) {
                Some(session) => session.is_draining.get(),
                None => *id == shard.node_id() && peers.watch.is_draining(),
            },
            state: match catalog.availability(*id) {
                Availability::Active => "active",
                Availability::Drained => "drained",
                Availability::Removing => "removing",
            },
            voter: voters.contains(id),
            role: catalog.role(*id).map_or("data", NodeRole::name),
            protocol_version: offered_version(shard, *id),
            clock_skew_ms: None,
            replicas: 0,
            leaders: 0,
        };
        (*id, member)
    });
    members.collect_by_insert()
}

/// Counts the partitions by their state, and those of each member.
fn count_partitions(
    shard: &Shard,
    catalog: &CatalogSnapshot,
    members: &mut BTreeMap<i32, Member>,
) -> Health {
    let mut health = Health::default();
    for topic in catalog.topics_by_name() {
        for (index, assignment) in (0..).zip(topic.partitions.iter()) {
            health.partitions += 1;
            let leader = route::leader(shard, topic, index);
            let mut is_complete = true;
            for node in assignment.replicas.iter().map(|replica| replica.node_id) {
                is_complete &= leader
                    .as_ref()
                    .is_some_and(|one| one.in_sync.contains(&node));
                members.entry(node).and_modify(|one| one.replicas += 1);
            }
            if let Some(leader) = &leader {
                members
                    .entry(leader.node)
                    .and_modify(|one| one.leaders += 1);
            }
            let (count, names) = match leader {
                Some(_) if is_complete => continue,
                Some(_) => (
                    &mut health.under_replicated,
                    &mut health.under_replicated_partitions,
                ),
                None => (&mut health.leaderless, &mut health.leaderless_partitions),
            };
            *count += 1;
            if names.len() < LISTED_PARTITIONS_MAX {
                names.push(format!("{}-{index}", topic.name));
            }
        }
    }
    health
}
