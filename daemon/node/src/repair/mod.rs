//! Reports corruption and its repair, and announces a failing disk to the other nodes.
//!
//! What it is not    the repair: a replica does that for its log (`cluster::Replica`), the engine
//!                   for the journal, and the start for a whole data directory.

mod batches;
mod examine;
mod spares;

use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use cluster::control::{RebuildRequest, VisitResponse, plan_rebuild};
use cluster::disk_health::DiskHealth;
use daemon_runtime::data_directory::{SetAside, Spares, set_aside_directories};
use daemon_runtime::lock::lock;
use daemon_runtime::metrics::{Collector, Family, Kind};
use daemon_runtime::task;
use kafka_lite::catalog::Topic;
use replication::NodeId;
use serde::{Deserialize, Serialize};
use storage::{AppendError, ChangeError};
use storage_segments::disk::Clock;
use storage_segments::log_key::LogKey;
use tracing::{error, info, warn};

pub(crate) use self::batches::request_batches;
pub use self::examine::examine;
pub(crate) use self::examine::look_at_known_damage;
use crate::controller::{self, CONTROLLER_SHARD};
use crate::partition::Partition;
use crate::peers::{self, Call};
use crate::route;
use crate::shard::Shard;
use crate::suspects::{self, SuspectReplica, Suspects};

/// Interval at which a node repeats that its disk is failing.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(5);

/// How long an announcement holds; it outlasts two lost ones.
const ANNOUNCEMENT_LIFETIME: Duration = Duration::from_secs(20);

/// Corrupt replicas that a report lists.
const LISTED_MAX: usize = 20;

/// What all shards have found and repaired since the start.
#[derive(Debug)]
pub struct Repairs {
    set_aside: Vec<SetAside>,
    spares: Spares,
    state: Mutex<State>,
    pub(crate) suspects: Suspects,
}

#[derive(Debug, Default)]
struct State {
    corrupt: BTreeMap<LogKey, CorruptReplica>,
    logs: u64,
    indexes: u64,
    journals: u64,
    disk: DiskHealth,
    is_announcing: bool,
}

/// The field `repair` of `/cluster`. Field names are part of the admin interface.
#[derive(Clone, Debug, Serialize)]
pub struct RepairReport {
    /// Replicas on this node that wait for a copy.
    pub corrupt: usize,
    /// The first of them.
    pub corrupt_replicas: Vec<CorruptReplica>,
    /// Replicas on this node that may have lost something they had acknowledged.
    pub suspect: usize,
    /// The first of them.
    pub suspect_replicas: Vec<SuspectReplica>,
    /// What ends their wait for nodes that are down.
    pub suspect_advice: Option<String>,
    /// Logs that a copy has repaired since the start.
    pub repaired_logs: u64,
    /// Segment indexes that were rewritten since the start.
    pub repaired_indexes: u64,
    /// Corrupt journals and checkpoints that were superseded since the start.
    pub repaired_journals: u64,
    /// The node hands its leaderships over, because corruption is frequent.
    pub disk_failing: bool,
    /// Data directories of this node that were rebuilt from the other nodes.
    pub rebuilds: Vec<RebuildReport>,
}

/// A replica that waits for a copy.
#[derive(Clone, Debug, Serialize)]
pub struct CorruptReplica {
    /// As `topic-index`.
    pub partition: String,
    /// The file, the position and what is wrong there.
    pub reason: String,
}

/// A data directory that was rebuilt.
#[derive(Clone, Debug, Serialize)]
pub struct RebuildReport {
    /// Where its remains are, relative to the data directory.
    pub directory: String,
    /// What was wrong with it.
    pub reason: String,
    /// The remains include records that other nodes may not have.
    pub has_logs: bool,
}

impl Repairs {
    /// Starts with the rebuilds that the data directory at `root` has seen.
    pub fn new(root: &Path) -> Self {
        Self {
            set_aside: set_aside_directories(root),
            spares: Spares::find(root),
            state: Mutex::default(),
            suspects: Suspects::default(),
        }
    }

    /// Whether a replica waits for a copy.
    pub fn has_corrupt_replica(&self) -> bool {
        let state = lock(&self.state);
        !state.corrupt.is_empty()
    }
}

impl RepairReport {
    /// The sentences for the cluster's health while a replica is corrupt or suspect.
    pub(crate) fn problems(&self) -> impl Iterator<Item = String> {
        let corrupt = self.corrupt_replicas.first().map(|first| {
            let (count, first) = (self.corrupt, &first.partition);
            format!("corrupt replicas on this node that wait for a repair: {count}, first {first}")
        });
        let suspect = suspects::problem(self.suspect, &self.suspect_replicas);
        corrupt.into_iter().chain(suspect)
    }
}

fn state(shard: &Shard) -> MutexGuard<'_, State> {
    lock(&shard.process().repairs.state)
}

/// Describes the repairs of the whole node.
pub(crate) fn report(shard: &Shard) -> RepairReport {
    let (suspect, suspect_replicas) = suspects::report(shard);
    let state = state(shard);
    let rebuilds = shard.process().repairs.set_aside.iter();
    let rebuilds = rebuilds.cloned().map(|one| RebuildReport {
        directory: one.directory,
        reason: one.reason,
        has_logs: one.has_logs,
    });
    RepairReport {
        corrupt: state.corrupt.len(),
        corrupt_replicas: state.corrupt.values().take(LISTED_MAX).cloned().collect(),
        suspect,
        suspect_replicas,
        suspect_advice: health::node::suspect_advice(&suspects::awaited_down_nodes(shard)),
        repaired_logs: state.logs,
        repaired_indexes: state.indexes,
        repaired_journals: state.journals,
        disk_failing: state.disk.is_failing(shard.clock().now()),
        rebuilds: rebuilds.collect(),
    }
}

/// Records a replica whose log has halted, if it has peers.
pub(crate) fn handle_failed(shard: &Rc<Shard>, partition: &Partition) {
    let replica = partition.replica();
    let failure = replica.failure().filter(|_| replica.awaits_repair());
    let Some(AppendError::Halted(damage)) = failure else {
        return;
    };
    let corrupt = CorruptReplica {
        partition: format!("{partition:?}"),
        reason: damage.to_string(),
    };
    let earlier = state(shard).corrupt.insert(replica.log().key(), corrupt);
    if earlier.is_none() {
        warn!(
            ?partition, %damage,
            "replica is corrupt; it does not lead until it is repaired from the other replicas"
        );
        handle_fault(shard);
    }
}

/// Records that a failed log works again.
pub(crate) fn handle_repaired(shard: &Shard, partition: &Partition, is_copy: bool) {
    state(shard).corrupt.remove(&partition.log().key());
    state(shard).logs += 1;
    let bytes = partition.log().size_bytes();
    match is_copy {
        true => info!(?partition, bytes, "repaired the replica from its leader"),
        false => info!(?partition, "repaired the damaged segments of the replica"),
    }
}

/// Records indexes that the scrub has rebuilt.
pub(crate) fn count_indexes(shard: &Shard, count: u16) {
    if count > 0 {
        state(shard).indexes += u64::from(count);
    }
}

/// A replica is closed.
pub(crate) fn forget(shard: &Shard, partition: &Partition) {
    suspects::forget(shard, partition);
    state(shard).corrupt.remove(&partition.log().key());
}

/// Verifies the shard's journal and checkpoint, and repairs them from memory.
#[inline(never)]
pub fn scrub_journal(shard: &Rc<Shard>) -> impl Future<Output = ()> {
    task::boxed(async move {
        match shard.state().engine().scrub_journal().await {
            Ok(None) | Err(ChangeError::Closed) => {}
            Ok(Some(damage)) => {
                warn!(%damage, "scrub found a corrupt journal or checkpoint; repaired it");
                state(shard).journals += 1;
                handle_fault(shard);
            }
            Err(ChangeError::Corrupt(damage)) => {
                error!(%damage, "scrub failed to repair a corrupt journal or checkpoint");
                handle_fault(shard);
            }
            Err(ChangeError::Disk(error)) => warn!(%error, "failed to scrub the journal"),
        }
    })
}

fn handle_fault(shard: &Rc<Shard>) {
    if !shard.is_clustered() {
        return;
    }
    let (now, mut state) = (shard.clock().now(), state(shard));
    state.disk.handle_fault(now);
    if state.disk.is_failing(now) && !std::mem::replace(&mut state.is_announcing, true) {
        task::spawn(announce_failing_disk(Rc::clone(shard)));
    }
}

/// The caller's disk is failing or full.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct FailingDisk;

impl Call for FailingDisk {
    const ID: u16 = 120;
    type Response = ();
}

async fn announce_failing_disk(shard: Rc<Shard>) {
    error!("the disk keeps corrupting data; handing over all leaderships, replace the disk");
    let is_failing = || {
        let mut state = state(&shard);
        state.is_announcing = state.disk.is_failing(shard.clock().now());
        state.is_announcing
    };
    while is_failing() {
        give_up_leaderships(Rc::clone(&shard)).await;
        task::sleep(ANNOUNCE_INTERVAL).await;
    }
    info!("the disk has had no frequent corruption for an hour; the node takes leaderships again");
}

/// While `is_needed` holds, this node leads only where no other voter can.
pub fn avoid_leaderships(shard: &Rc<Shard>, is_needed: Box<dyn Fn() -> bool>) {
    let shard = Rc::clone(shard);
    task::spawn(async move {
        while is_needed() {
            give_up_leaderships(Rc::clone(&shard)).await;
            task::sleep(ANNOUNCE_INTERVAL).await;
        }
    });
}

/// For [`ANNOUNCEMENT_LIFETIME`], this node leads only where no other voter can.
#[inline(never)]
pub fn give_up_leaderships(shard: Rc<Shard>) -> impl Future<Output = ()> {
    task::boxed(async move {
        // The others first, so that they hand nothing back.
        if shard.state().try_catalog().is_some() {
            drop(peers::call_others(&shard, FailingDisk, ANNOUNCE_INTERVAL).await);
        }
        handle_failing_disk(&shard, shard.node_id());
    })
}

fn handle_failing_disk(shard: &Rc<Shard>, node: i32) {
    let node = NodeId(node.cast_unsigned());
    for target in 0..shard.shard_count() {
        shard.send(target, move |there| {
            let groups = there.state().groups();
            groups.handle_failing_disk(node, ANNOUNCEMENT_LIFETIME);
        });
    }
}

/// Responds to a node whose data directory is corrupt.
pub(crate) async fn handle_rebuild(shard: &Rc<Shard>, request: RebuildRequest) -> VisitResponse {
    let own = &shard.process().identity.cluster_id;
    if request.cluster_id.as_ref().is_some_and(|id| id != own) {
        return VisitResponse::Unavailable("it belongs to another cluster".to_owned());
    }
    suspects::handle_lost_directory(shard, &request.rpc_host, request.rpc_port);
    if controller::catch_up(shard).await.is_err() {
        return VisitResponse::Unavailable("it reaches no majority".to_owned());
    }
    let in_sync = |topic: &Topic, index| {
        route::leader(shard, topic, index).map_or_else(Vec::new, |leader| leader.in_sync)
    };
    let is_up = |node| peers::offered_version(shard, node).is_some();
    match plan_rebuild(&shard.catalog(), &request, in_sync, is_up) {
        Ok(rebuild) => {
            let (host, port) = (request.rpc_host, request.rpc_port);
            warn!(
                host,
                port, "a node has a corrupt data directory and rebuilds it"
            );
            VisitResponse::Rebuild(rebuild)
        }
        Err(reason) => VisitResponse::Unavailable(reason),
    }
}

/// Serves the announcements of other nodes and shows the metrics. Only in a cluster.
pub(crate) fn start(shard: &Rc<Shard>) {
    if !shard.is_clustered() {
        return;
    }
    batches::serve(shard);
    spares::start(shard);
    let handler = |shard: Rc<Shard>, from: i32, _: FailingDisk, _: Bytes| async move {
        handle_failing_disk(&shard, from);
        ((), Bytes::new())
    };
    peers::serve::<FailingDisk, _, _>(shard, handler);
    let weak = Rc::downgrade(shard);
    shard.register_collector(move |collector: &mut Collector| {
        let Some(shard) = weak.upgrade().filter(|one| one.id() == CONTROLLER_SHARD) else {
            return;
        };
        let report = report(&shard);
        collector.number(&CORRUPT, &[], report.corrupt as u64);
        collector.number(&SUSPECT, &[], report.suspect as u64);
        collector.number(&REPAIRS, &[("kind", "log")], report.repaired_logs);
        collector.number(&REPAIRS, &[("kind", "index")], report.repaired_indexes);
        collector.number(&REPAIRS, &[("kind", "journal")], report.repaired_journals);
        collector.number(&DISK_FAILING, &[], u64::from(report.disk_failing));
        collector.number(&REBUILDS, &[], report.rebuilds.len() as u64);
    });
}

static CORRUPT: Family = Family {
    name: "sluice_cluster_replicas_corrupt",
    help: "Replicas on this node that wait for a copy from a healthy one.",
    kind: Kind::Gauge,
};
static SUSPECT: Family = Family {
    name: "sluice_cluster_replicas_suspect",
    help: "Replicas on this node that may have lost acknowledged records, and do not vote freely.",
    kind: Kind::Gauge,
};
static REPAIRS: Family = Family {
    name: "sluice_cluster_repairs_total",
    help: "Corrupt logs, indexes and journals that this node has repaired.",
    kind: Kind::Counter,
};
static DISK_FAILING: Family = Family {
    name: "sluice_cluster_disk_failing",
    help: "1 while this node gives up its leaderships because corruption is frequent.",
    kind: Kind::Gauge,
};
static REBUILDS: Family = Family {
    name: "sluice_cluster_rebuilds",
    help: "Corrupt data directories that this node has set aside and rebuilt from the others.",
    kind: Kind::Gauge,
};
