//! Reports the replicas that may have lost something they had acknowledged, and tells them which
//! nodes they need not wait for.
//!
//! What it is not    the rule: that is `cluster::Replica`'s.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::{Mutex, MutexGuard};

use daemon_runtime::lock::lock;
use daemon_runtime::task;
use kafka_lite::order::CollectByInsert;
use replication::NodeId;
use serde::Serialize;
use storage_segments::log_key::LogKey;
use tracing::{info, warn};

use crate::partition::Partition;
use crate::peers;
use crate::shard::{Process, Shard};

/// Suspect replicas that a report lists.
const LISTED_MAX: usize = 20;

/// The suspect replicas of all shards.
#[derive(Debug, Default)]
pub(crate) struct Suspects(Mutex<BTreeMap<LogKey, SuspectReplica>>);

impl Suspects {
    fn awaited_nodes(&self) -> BTreeSet<u32> {
        let suspects = lock(&self.0);
        suspects
            .values()
            .flat_map(|one| &one.waits_for)
            .copied()
            .collect_by_insert()
    }
}

/// A replica that does not vote freely. Field names are part of the admin interface.
#[derive(Clone, Debug, Serialize)]
pub struct SuspectReplica {
    /// As `topic-index`.
    pub partition: String,
    /// What was found.
    pub reason: String,
    /// The nodes that it has to hear from. Without any, it waits for records from a leader.
    pub waits_for: Vec<u32>,
}

fn suspects(shard: &Shard) -> MutexGuard<'_, BTreeMap<LogKey, SuspectReplica>> {
    lock(&shard.process().repairs.suspects.0)
}

/// How many replicas are suspect, and the first of them.
pub(crate) fn report(shard: &Shard) -> (usize, Vec<SuspectReplica>) {
    let suspects = suspects(shard);
    let listed = suspects.values().take(LISTED_MAX).cloned();
    (suspects.len(), listed.collect())
}

/// The sentence for the cluster's health while a replica is suspect.
pub(crate) fn problem(count: usize, listed: &[SuspectReplica]) -> Option<String> {
    let SuspectReplica {
        partition, reason, ..
    } = listed.first()?;
    let nodes: BTreeSet<_> = listed
        .iter()
        .flat_map(|one| &one.waits_for)
        .collect_by_insert();
    let nodes: Vec<String> = nodes.iter().map(|id| format!("node {id}")).collect();
    let awaited = match nodes.is_empty() {
        true => "a leader".to_owned(),
        false => nodes.join(" and "),
    };
    Some(format!(
        "replicas on this node that may have lost records and wait for {awaited}: {count}, first \
         {partition} ({reason})"
    ))
}

/// Records what a replica now says of itself. A whole shard may be suspect, so only the first
/// replica and the last are logged.
pub(crate) fn handle_changed(shard: &Shard, partition: &Partition) {
    let Some(status) = partition.replica().suspect_status() else {
        return forget(shard, partition);
    };
    let replica = SuspectReplica {
        partition: format!("{partition:?}"),
        reason: status.cause.to_string(),
        waits_for: status.waits_for.iter().map(|node| node.0).collect(),
    };
    let mut suspects = suspects(shard);
    if suspects.is_empty() {
        warn!(
            ?partition,
            reason = replica.reason,
            "a replica may have lost acknowledged records; it does not vote until it has compared \
             its log with the other voters"
        );
    }
    suspects.insert(partition.log().key(), replica);
}

/// A replica is not suspect any more, or is closed.
pub(crate) fn forget(shard: &Shard, partition: &Partition) {
    let mut suspects = suspects(shard);
    if suspects.remove(&partition.log().key()).is_some() && suspects.is_empty() {
        info!("all replicas that were suspect have caught up, and vote again");
    }
}

/// The catalog has caught up, so every log exists again that a shard may have lost whole.
pub(crate) fn confirm_logs(shard: &Rc<Shard>) {
    for target in 0..shard.shard_count() {
        shard.send(target, |there| {
            let there = Rc::clone(there);
            task::spawn(async move {
                there.state().wait_until_open().await;
                there.state().engine().confirm_logs();
            });
        });
    }
}

/// The machine at this RPC address has an empty or a corrupt data directory. A member that was
/// there will never report its logs.
pub(crate) fn handle_lost_directory(shard: &Rc<Shard>, host: &str, port: u16) {
    for (id, node) in shard.catalog().nodes() {
        let is_there = node.rpc_port == port && node.rpc_host.eq_ignore_ascii_case(host);
        if is_there && !peers::is_up(shard, *id) {
            stop_waiting_for(shard, *id);
        }
    }
}

/// Checks that the operator may give up a node, and does that unless `is_dry_run`. The suspect
/// replicas of other nodes learn of it from this node's reports.
///
/// # Errors
/// The node is up, or is no member.
pub fn abandon_node(shard: &Rc<Shard>, id: i32, is_dry_run: bool) -> Result<(), String> {
    if id == shard.node_id() || peers::is_up(shard, id) {
        return Err(format!(
            "node {id} is up; only a node that is down can be abandoned"
        ));
    }
    // The catalog of a suspect node may be older than its voter sets.
    let awaited = shard.process().repairs.suspects.awaited_nodes();
    if !shard.catalog().nodes().contains_key(&id) && !awaited.contains(&id.cast_unsigned()) {
        return Err(format!("node {id} is not a member of the cluster"));
    }
    if !is_dry_run {
        warn!(
            node = id,
            "abandoned a node; records that only it holds are lost"
        );
        stop_waiting_for(shard, id);
    }
    Ok(())
}

fn stop_waiting_for(shard: &Rc<Shard>, id: i32) {
    let node = NodeId(id.cast_unsigned());
    for target in 0..shard.shard_count() {
        shard.send(target, move |there| {
            there.state().groups().handle_peer_lost(node);
        });
    }
}

/// The nodes that are down and that suspect replicas wait for.
pub(crate) fn awaited_down_nodes(shard: &Shard) -> BTreeSet<u32> {
    let mut nodes = shard.process().repairs.suspects.awaited_nodes();
    nodes.retain(|id| !peers::is_up(shard, id.cast_signed()));
    nodes
}

/// Why a node does not open whose suspect controller log has left it without a catalog.
pub fn startup_obstacle(process: &Process) -> Option<String> {
    let advice = health::node::suspect_advice(&process.repairs.suspects.awaited_nodes())?;
    Some(format!(
        "the node may have lost records; {advice} on another node"
    ))
}
