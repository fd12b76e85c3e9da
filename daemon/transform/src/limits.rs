//! The limits and intervals of the transform service.

use std::time::Duration;

/// Bytes of input for one pass. Each pass waits for a commit, so smaller ones cost throughput.
pub(super) const READ_BYTES: usize = 512 << 10;

/// Outputs of one transform on one shard that wait for their commit. Beyond it the next pass waits.
pub(super) const UNCOMMITTED_BYTES: u64 = 2 << 20;

/// Time between the checkpoints of a partition. That much is replayed after a crash; a shorter one
/// would only add writes.
pub(super) const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);

/// First and longest pause before something that failed is tried again.
pub(super) const BACKOFF: (Duration, Duration) =
    (Duration::from_millis(20), Duration::from_secs(2));

/// Time for a call to another node, which may include a commit.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Time that a produced batch or a mirror's read waits for its transform. Then it is refused with
/// an error that is retried, so that a slow module cannot hold the memory of requests.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(10);

/// Time that an MQTT client's CONNECT waits for the transform of its will. Then the will is not
/// stored.
pub(super) const PREVIEW_WAIT_MAX: Duration = Duration::from_secs(3);

/// Time that each step of a deployment waits for leaders and nodes. Admin connections last 20 s.
pub(super) const DEPLOY_STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// Age at which a module or checkpoint that no deployment refers to is deleted. A deployment in
/// progress writes them first.
pub(super) const UNUSED_RECORD_AGE: Duration = Duration::from_secs(600);

/// Partitions of one transform that a shard lists in its status; those with a fault come first.
pub(super) const STATUS_PARTITIONS_MAX: usize = 100;

/// Time after the deletion of a transform on ingest for which MQTT still retains what the log holds
/// instead of what was published. A batch is under way for much less.
pub(super) const UNDER_WAY_MAX: Duration = Duration::from_secs(600);

/// Time for another replica to tell a new leader its transforms. The links declare a silent node
/// down within it.
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// On flash, the checkpoint of fewer records waits longer, to save a flush.
pub(super) const SPARSE_RECORDS: i64 = 64;

/// The protocol version from which all nodes know the state in checkpoints, and the causes of a
/// flow's misses that came with it.
pub(super) const STORED_STATE_VERSION: u16 = 4;

/// How often a lane with open summaries checks whether their readings were deleted for space.
pub(super) const LOG_START_CHECK: Duration = Duration::from_secs(1);

/// How long a stop waits for the last checkpoints of alarms.
pub(super) const LAST_CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(1);
