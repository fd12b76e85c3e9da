//! The checks of the cluster and of its other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::text::count;
use crate::{AdvisedCommand, Finding, SiteFacts, Status};

/// A problem of the cluster. `GET /cluster` lists its `Display` form.
#[derive(Clone, Debug)]
pub enum Problem {
    /// These members are unreachable.
    NodesDown(Vec<i32>),
    /// This many partitions have no leader.
    Leaderless(usize),
    /// This many partitions have a replica that is out of sync.
    UnderReplicated(usize),
    /// This many partitions are moving.
    Moving(usize),
    /// These members are being removed.
    Removing(Vec<i32>),
    /// The node reaches no majority. The sentence is also that of the check `broker`.
    NoQuorum(String),
    /// Clocks differ, as a sentence.
    Clocks(String),
    /// Any other problem, as a sentence.
    Other(String),
}

impl Problem {
    fn sentence(&self) -> String {
        match self {
            Self::NodesDown(nodes) => format!("the cluster is missing {}", list_nodes(nodes)),
            Self::Leaderless(count) => format!("there is no leader for {count} of the partitions"),
            Self::UnderReplicated(count) => {
                format!("a replica is out of sync in {count} of the partitions")
            }
            Self::Moving(count) => format!("the cluster is moving {count} of the partitions"),
            Self::Removing(nodes) => format!("the cluster is removing {}", list_nodes(nodes)),
            Self::NoQuorum(_) => "this node has no quorum".to_owned(),
            Self::Clocks(sentence) | Self::Other(sentence) => sentence.clone(),
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NodesDown(nodes) => write!(formatter, "down: {}", list_nodes(nodes)),
            Self::Leaderless(count) => write!(formatter, "partitions without a leader: {count}"),
            Self::UnderReplicated(count) => {
                write!(formatter, "under-replicated partitions: {count}")
            }
            Self::Moving(count) => write!(formatter, "partitions that are moving: {count}"),
            Self::Removing(nodes) => write!(formatter, "being removed: {}", list_nodes(nodes)),
            Self::NoQuorum(sentence) | Self::Clocks(sentence) | Self::Other(sentence) => {
                formatter.write_str(sentence)
            }
        }
    }
}

impl serde::Serialize for Problem {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Lists nodes as in "node 2, node 3".
pub fn list_nodes(nodes: &[i32]) -> String {
    let nodes: Vec<String> = nodes.iter().map(|node| format!("node {node}")).collect();
    nodes.join(", ")
}

/// The cluster as one node sees it.
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
#[derive(Debug, Default)]
pub struct Cluster {
    /// That node.
    pub node_id: i32,
    /// It is a standby.
    pub is_standby: bool,
    /// Each member, with the name of its machine if that is known.
    pub hosts: BTreeMap<i32, Option<String>>,
    /// The addresses, with their ports, of the members that the node does not reach.
    pub unreachable_addresses: Vec<String>,
    /// The node reaches a majority of the controller's voters.
    pub has_quorum: bool,
    /// All partitions.
    pub partitions: u64,
    /// Those without a leader.
    pub leaderless: u64,
    /// The problems of `sluice cluster health`.
    pub problems: Vec<Problem>,
    /// Seeds that have never joined.
    pub seeds_missing: Vec<String>,
    /// A majority of the clocks agrees.
    pub is_time_agreed: bool,
    /// The node has the true time from the centre, so a minority of wrong clocks is usual.
    pub is_timed_by_centre: bool,
    /// Members whose clocks differ from the cluster time.
    pub clocks_skewed: Vec<i32>,
}

pub(crate) fn examine(cluster: &Cluster) -> Finding {
    name_hosts(cluster, judge(cluster))
}

/// What needs attention on the other nodes. Here it is only a warning: this node works.
///
/// Their views of the cluster count only if this node's is well, as when the link between two
/// others is down. Otherwise every node would repeat the same problem.
pub(crate) fn other_nodes(cluster: &Cluster, site: &SiteFacts) -> Vec<Finding> {
    let is_well = !judge(cluster).needs_attention();
    let is_shown = |one: &&Finding| one.needs_attention() && (is_well || one.name != "cluster");
    let mut findings = Vec::new();
    for (node, report) in &site.nodes {
        findings.extend(report.checks.iter().filter(is_shown).map(|one| Finding {
            name: format!("node {node}"),
            status: Status::Warning,
            ..one.clone()
        }));
    }
    let mut silent = BTreeSet::from_iter(&site.silent_nodes);
    silent.extend(site.mqtt.iter().flat_map(|one| &one.silent_home_node));
    silent.extend(site.transforms.iter().flat_map(|one| &one.silent_nodes));
    for node in silent {
        let name = format!("node {node}");
        let detail = format!("{name} did not respond, so its state is unknown");
        let finding = Finding::warning(&name, detail).advise("run `sluice status` there");
        findings.push(name_hosts(cluster, finding));
    }
    findings
}

fn judge(cluster: &Cluster) -> Finding {
    // Seeds are not among the problems, on which a rolling upgrade waits.
    let seeds = cluster.seeds_missing.iter();
    let seeds = seeds.map(|seed| format!("the seed {seed} has not joined the cluster"));
    // Without a quorum, the state of the partitions is only a consequence.
    let is_cause = |problem: &&Problem| match problem {
        Problem::Leaderless(_) | Problem::UnderReplicated(_) => cluster.has_quorum,
        Problem::Clocks(_) => !(cluster.is_time_agreed && cluster.is_timed_by_centre),
        Problem::NodesDown(_)
        | Problem::Moving(_)
        | Problem::Removing(_)
        | Problem::NoQuorum(_)
        | Problem::Other(_) => true,
    };
    let problems = cluster
        .problems
        .iter()
        .filter(is_cause)
        .map(Problem::sentence);
    let mut problems = Vec::from_iter(problems.chain(seeds)).join("; ");
    if problems.is_empty() {
        let (node, nodes) = (cluster.node_id, count(cluster.hosts.len() as u64, "node"));
        let partitions = count(cluster.partitions, "partition");
        let detail = format!("node {node}; {nodes} up, {partitions} in sync");
        return Finding::ok("cluster", detail);
    }
    if cluster.has_quorum && !cluster.is_time_agreed && cluster.clocks_skewed.is_empty() {
        problems += "; nothing expires by time";
    }
    let finding = match cluster.has_quorum && cluster.leaderless == 0 {
        true => Finding::warning("cluster", problems),
        false => Finding::failed("cluster", problems),
    };
    let unreachable = format!(
        "nothing responds at {}: start Sluice there, or open that TCP port in the firewalls of all \
         nodes; `sluice cluster health` has the details",
        cluster.unreachable_addresses.join(", ")
    );
    let command = AdvisedCommand::ClusterHealth.to_string();
    finding.advise(if cluster.is_standby && !cluster.has_quorum {
        "bring the first node back, or stop it and promote the standby: `sluice cluster promote`"
    } else if cluster.problems.is_empty() {
        "start that node, open its port in the firewall, or correct cluster.seeds"
    } else if !cluster.unreachable_addresses.is_empty() {
        &unreachable
    } else {
        &command
    })
}

/// Turns each "node 3" of a warning into "gw3 (node 3)".
fn name_hosts(cluster: &Cluster, finding: Finding) -> Finding {
    finding.reword_problem(|detail| {
        let mut parts = detail.split("node ");
        let first = parts.next().unwrap_or_default().to_owned();
        parts.fold(first, |named, part| {
            let digits = part.bytes().take_while(u8::is_ascii_digit).count();
            let (id, rest) = part.split_at(digits);
            let member = id.parse().ok().and_then(|id: i32| cluster.hosts.get(&id));
            match member.and_then(Option::as_ref) {
                Some(host) => format!("{named}{host} (node {id}){rest}"),
                None => format!("{named}node {part}"),
            }
        })
    })
}

#[cfg(test)]
mod tests {
    use super::{Cluster, Problem, Status, examine};

    #[test]
    fn a_cluster_has_failed_only_when_it_cannot_take_records() {
        let verdict = |problems: &[Problem], has_quorum: bool, leaderless: u64| {
            let problems = problems.to_vec();
            examine(&Cluster {
                has_quorum,
                leaderless,
                problems,
                ..Cluster::default()
            })
            .status
        };
        assert_eq!(verdict(&[], true, 0), Status::Ok);
        assert_eq!(
            verdict(&[Problem::NodesDown(vec![3])], true, 0),
            Status::Warning
        );
        assert_eq!(
            verdict(&[Problem::NodesDown(vec![3])], true, 1),
            Status::Failed
        );
        assert_eq!(
            verdict(&[Problem::Other("no quorum".to_owned())], false, 0),
            Status::Failed
        );
    }

    #[test]
    fn a_node_is_named_by_its_host_where_that_is_known() {
        let cluster = Cluster {
            hosts: [(3, Some("gw3".to_owned()))].into(),
            problems: vec![Problem::NodesDown(vec![3, 31])],
            ..Cluster::default()
        };
        let detail = examine(&cluster).detail;
        assert_eq!(detail, "the cluster is missing gw3 (node 3), node 31");
    }
}
