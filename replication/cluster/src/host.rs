//! What replicas need from the process that runs them, and what they report to it.

use std::pin::Pin;
use std::time::Duration;

use kafka_lite::catalog::Topic;
use kafka_lite::producer::ProducerFault;
use replication::NodeId;
use storage::AppendError;
use storage_journal::options::LogConfig;
use storage_segments::disk::{Clock, Disk};
use storage_segments::segment::Holding;

use crate::replica::{BatchRequest, NoResponse};

/// The runtime of one shard: the broker's, or the simulator's.
pub trait Host: 'static {
    /// Where the logs are.
    type Disk: Disk;
    /// The monotonic clock.
    type Clock: Clock;
    /// Whoever waits for the outcome of an append.
    type Waiter;

    /// Runs a task on this thread. It must not be polled before this call returns.
    fn spawn(&self, task: Pin<Box<dyn Future<Output = ()>>>);

    /// Reports the outcome of an append, exactly once. It may append again.
    fn finish(&self, waiter: Self::Waiter, outcome: Outcome);
}

/// How an append that reached the log has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It is flushed on a majority, and on as many replicas as were asked for.
    Committed,
    /// This replica cannot tell any more: another leader may still commit it.
    Unknown(Refusal),
    /// It is committed, but fewer replicas are in sync than were asked for.
    TooFewCopies,
}

/// Why a replica takes no append.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// It does not lead, hands over, or leads in another term than the one asked for.
    #[error("this node does not lead the partition")]
    NotLeader,
    /// The replica was removed from this node.
    #[error("the partition is closed")]
    Closed,
    /// `min.insync.replicas`.
    #[error("{in_sync} replicas are in sync, and min.insync.replicas requires {required}")]
    TooFewInSync {
        /// Replicas in sync, the leader included.
        in_sync: usize,
        /// Replicas required.
        required: usize,
    },
    /// The batch does not follow its producer's last one.
    #[error("{0}")]
    Producer(ProducerFault),
    /// A client's batch would move a transform's watermark.
    #[error("the producer id is reserved")]
    ReservedProducerId,
    /// The log has failed.
    #[error(transparent)]
    Log(AppendError),
}

/// Follows one replica. Handlers may append.
pub trait Observer {
    /// Something has happened to the replica.
    fn handle_event(&self, event: Event);

    /// The first offset that a service of the leader may have to read again, exactly as it is. No
    /// replica compacts from there on, so that the next leader reads the same.
    fn hold_from(&self) -> Option<i64> {
        None
    }

    /// Whether the leadership may return by itself to `node`, its preferred replica.
    fn may_return_to(&self, _node: NodeId) -> bool {
        true
    }

    /// Whether the log is compacted.
    fn is_compacted(&self) -> bool {
        false
    }

    /// Calls [`crate::Replica::handle_batch_request`] of the same partition on `node`.
    fn request_batches(
        &self,
        _node: NodeId,
        _request: BatchRequest,
    ) -> Pin<Box<dyn Future<Output = Result<Holding, NoResponse>>>> {
        Box::pin(std::future::ready(Err(NoResponse::Unavailable)))
    }
}

/// What a replica reports. Gained and lost leaderships alternate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The high watermark or the log start has moved.
    Readable,
    /// The replica leads, and knows everything that was ever committed.
    LeadershipGained(Leadership),
    /// That leadership is over.
    LeadershipLost(Leadership),
    /// The replica has another [`LeaderStatus`], or none any more.
    StatusChanged,
    /// A copy from the leader has replaced the log.
    Installed,
    /// A copy from the leader has replaced a log that had failed, and the replica works again.
    Repaired,
    /// The damaged segments of a failed log were written again, and the replica works again.
    Patched,
    /// The log accepts nothing more.
    Failed(AppendError),
    /// The replica has another [`crate::SuspectStatus`], or none any more.
    SuspicionChanged,
    /// A follower is short of disk space and asks this leader to move the log start here.
    LogStartRequested(i64),
}

/// One period in which a replica leads. Services run inside one, and their appends name its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leadership {
    /// Raft's term, Kafka's leader epoch.
    pub term: u32,
    /// Offset of the first record of this leadership.
    pub own_offset: i64,
}

/// What a leader announces to the other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderStatus {
    /// The term led.
    pub term: u32,
    /// The voters that have recently caught up, the leader included, ascending. A new voter counts
    /// once the change of the voter set is committed.
    pub in_sync: Vec<NodeId>,
}

/// The replicas that a group should have. Its leader moves the voter set there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// The voters, the preferred leader first.
    pub voters: Vec<NodeId>,
    /// Replicas that follow without a vote.
    pub learners: Vec<NodeId>,
    /// The reassignment that leads there, until the catalog has recorded its end.
    pub moving: Option<Box<Moving>>,
}

/// What the catalog says about a reassignment in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moving {
    /// Version of the catalog at which it began.
    pub started_at: u64,
    /// Version of the catalog at which it got its present target.
    pub changed_at: u64,
    /// This node had no replica when it began.
    pub is_new_here: bool,
    /// The term in which the previous one finished.
    pub earlier_term: u32,
}

impl Members {
    /// What the catalog wants for a partition, as the node `own` needs to know it.
    pub fn of_partition(topic: &Topic, index: i32, own: i32) -> Self {
        let assigned = topic.partition(index).into_iter();
        let replicas = assigned.flat_map(|assignment| &assignment.replicas);
        let moving = topic.moving(index).map(|moving| Moving {
            started_at: moving.started_at,
            changed_at: moving.changed_at,
            is_new_here: moving.is_new(own),
            earlier_term: topic.moved_in_term(index),
        });
        Self {
            voters: replicas
                .map(|replica| NodeId(replica.node_id.unsigned_abs()))
                .collect(),
            learners: Vec::new(),
            moving: moving.map(Box::new),
        }
    }
}

/// The nodes that are no ordinary members of their groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roles {
    /// They vote and never serve.
    pub witnesses: Vec<NodeId>,
    /// It is a learner in every group that is wanted on another node too.
    pub standby: Option<NodeId>,
}

/// What a replica is opened with.
#[derive(Clone, Debug)]
pub struct GroupOptions {
    /// The voters of a log that holds no voter set: the replicas that it was created with.
    pub founders: Vec<NodeId>,
    /// The replicas that are wanted now.
    pub wanted: Members,
    /// Settings of the log. `flush_messages` is ignored while the group has other members.
    pub log_config: LogConfig,
    /// Followers learn of each commit at once, instead of with the next append or heartbeat.
    pub announces_commit: bool,
    /// A witness keeps all of this log too.
    pub is_kept_whole: bool,
}

/// Identity and timing of the replicas of one shard.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// This node.
    pub node: NodeId,
    /// False for a broker that runs alone: it has no timers and stores no replication state.
    pub is_clustered: bool,
    /// This node keeps only the records that a data node lacks, and serves none.
    pub is_witness: bool,
    /// A witness that lacks more than this many entries of those that all data nodes have is not
    /// sent them.
    pub witness_skip_entries: u64,
    /// Seed of the election timeouts; it must differ between nodes.
    pub seed: u64,
    /// Shortest time without a leader before an election, in ms, unless the leader's node is known
    /// to be down. Also how long a leader outlasts the loss of its quorum.
    pub election_timeout_ms: u32,
    /// Time between the heartbeats of a group that is awake, in ms.
    pub heartbeat_interval_ms: u32,
    /// How long a follower may stay below the commit index and still count as in sync.
    pub replica_lag_max: Duration,
    /// How long a follower that makes no progress holds back compaction. After that it may need a
    /// copy.
    pub floor_timeout: Duration,
    /// How long a leader and the preferred replica must be stable before leadership returns there.
    pub preferred_leader_delay: Duration,
    /// Time between visits to all groups, the sleeping ones too.
    pub sweep_interval: Duration,
    /// Side entries above the dense start at which a replica gives up the older ones.
    pub side_entries_max: usize,
    /// Bytes of one part of a copy.
    pub copy_chunk_bytes: usize,
    /// Bytes per second at which the shard sends copies and the backlog of new replicas, at first.
    pub copy_bytes_per_second: u64,
}

impl Settings {
    /// The defaults for a member of a cluster.
    pub fn new(node: NodeId) -> Self {
        Self {
            node,
            is_clustered: true,
            is_witness: false,
            witness_skip_entries: 10_000,
            seed: u64::from(node.0),
            election_timeout_ms: 1_500,
            heartbeat_interval_ms: 150,
            replica_lag_max: Duration::from_secs(10),
            floor_timeout: Duration::from_secs(3_600),
            preferred_leader_delay: Duration::from_secs(300),
            sweep_interval: Duration::from_secs(15),
            side_entries_max: 64,
            copy_chunk_bytes: 256 << 10,
            copy_bytes_per_second: 50_000_000,
        }
    }
}
