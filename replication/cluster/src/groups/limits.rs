//! Bounds and intervals of replication that are not settings, each with its reason.

use std::time::Duration;

/// Time between timer checks of the groups that are awake; a third of the heartbeat interval.
pub(crate) const TICK: Duration = Duration::from_millis(50);

/// Time between checks of the disk while all groups sleep.
pub(crate) const IDLE_TICK: Duration = Duration::from_secs(1);

/// Append requests that a follower has not acknowledged. They are positions, so many cost little,
/// and a follower's flush must not pause the stream. On flash, so many readings fill a commit.
pub(crate) const IN_FLIGHT_MAX: u16 = 256;

/// Queued control messages for one peer, per replica of the shard. More are dropped, as a network
/// would drop them; a group sends one per heartbeat interval.
pub(crate) const CONTROL_MESSAGES_PER_REPLICA: usize = 4;

/// Queued control messages for one peer beside those, for the responses of a few busy groups.
pub(crate) const CONTROL_MESSAGES_BASE: usize = 1_024;

/// Messages that a link takes at once, so that one write stays small.
pub(crate) const MESSAGES_PER_PULL_MAX: usize = 256;

/// Side entries in one append request, so that its header stays below 16 KiB.
pub(crate) const SIDES_PER_REQUEST_MAX: usize = 32;

/// Time between the voters' first pre-votes when the leader is down. The first one's request
/// arrives before the second one starts, so the vote is rarely split.
pub(crate) const FAILOVER_STAGGER: Duration = Duration::from_millis(150);

/// The same for a group that has no leader yet. It is longer so that the preferred replica wins
/// even if it opens last.
pub(crate) const STARTUP_STAGGER: Duration = Duration::from_millis(600);

/// How long a replica that had a leader before waits to hear from it when a node comes up.
pub(crate) const REJOIN_DELAY: Duration = Duration::from_millis(300);

/// A follower under steady load is in sync again when it reaches a commit index this recent.
pub(crate) const CATCH_UP_LAG_MAX: Duration = Duration::from_secs(1);

/// Time after a retriable refusal in which a gap in a producer's sequence is retriable too. The
/// batches that the producer had in flight arrive within it.
pub(crate) const SEQUENCE_GAP_WINDOW: Duration = Duration::from_secs(1);

/// How long the disk is full before leaderships move. Retention usually frees space sooner.
pub(crate) const FULL_DISK_TIMEOUT: Duration = Duration::from_secs(5);

/// How long one write may wait for space before the replica counts as full.
pub(crate) const WRITE_BLOCKED_TIMEOUT: Duration = Duration::from_secs(2);

/// Time between a witness's checks of its disk. While that is full, writes may wait for it.
pub(crate) const WITNESS_SPACE_INTERVAL: Duration = Duration::from_millis(500);

/// Largest segment on a witness in bytes. Only whole segments are removed, so each busy partition
/// keeps up to this much that no node needs.
pub(crate) const WITNESS_SEGMENT_BYTES: u32 = 4 << 20;

/// Copies that one shard sends at once. Each holds one chunk in memory.
pub(crate) const COPIES_MAX: usize = 3;

/// Time after which a part of a copy is sent again; it covers a flush on a slow card.
pub(crate) const COPY_RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// Time without progress after which either side gives a copy up. Until then it resumes, and the
/// sender's compaction stays paused.
pub(crate) const COPY_TIMEOUT: Duration = Duration::from_secs(60);

/// Pause after a copy that failed, so that a full disk or a corrupt batch is not retried in a loop.
pub(crate) const COPY_FAILURE_PAUSE: Duration = Duration::from_secs(5);

/// How long a halted replica waits for a copy before it fetches single batches. An election and the
/// first part of a copy fit into it.
pub(crate) const PATCH_DELAY: Duration = Duration::from_secs(3);

/// Time between its requests while no replica has a batch.
pub(crate) const PATCH_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// How long it waits for a node that is down before it gives damaged records up. The partition
/// takes no writes meanwhile, so this covers a restart and no more.
pub(crate) const ABSENT_HOLDER_TIMEOUT: Duration = Duration::from_secs(20);

/// Shortest time between warnings of one shard about replication.
pub(crate) const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Unused time that the throttle makes up for, so that late timers do not lower its rate.
pub(crate) const THROTTLE_CREDIT_MAX: Duration = Duration::from_millis(50);

/// Shortest sleep of the throttle, in which a follower uses its turn before the next one gets one.
pub(crate) const THROTTLE_PAUSE_MIN: Duration = Duration::from_millis(1);

/// Longest sleep of the throttle, after which a new rate takes effect.
pub(crate) const THROTTLE_PAUSE_MAX: Duration = Duration::from_millis(250);

/// Interval at which a suspect replica repeats its requests for reports: a peer may not have opened
/// its replica yet.
pub(crate) const SURVEY_INTERVAL: Duration = Duration::from_millis(300);

/// Time for which a suspect replica waits for a voter that is down and is being removed, for a
/// standby, and for any voter after an unfinished write. That node may only be starting too.
pub(crate) const LEAVING_NODE_TIMEOUT: Duration = Duration::from_secs(10);

/// Time after a start for which a shard keeps contacts that are not up yet. Removing and adding
/// them would delay their links by four flushes.
pub(crate) const CONTACTS_STARTUP_DELAY: Duration = Duration::from_secs(1);

/// Pause after the contacts could not be stored, as on a full disk.
pub(crate) const CONTACTS_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Grants that a leader keeps for one partition. At the bound, those without an open transaction
/// are dropped, and their producers are verified again.
pub(crate) const GRANTS_MAX: usize = 4_096;
