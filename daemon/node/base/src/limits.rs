//! Bounds of shards, partitions and housekeeping: unit, reason, and what happens at each.

use std::time::Duration;

/// Resident memory in per cent of the limit from which on the budgets of requests and answers are
/// tight. The rest is for what was let in already.
pub const PRESSURE_PERCENT: u64 = 70;

/// The same for resident memory and the kernel's memory for sockets together.
pub const PRESSURE_WITH_SOCKETS_PERCENT: u64 = 85;

/// Above this, with the sockets but without the pages of the binary, tight memory is critical. The
/// rest is for a burst, which adds about 25 MB to a gateway even then.
pub const CRITICAL_PERCENT: u64 = 80;

/// Bytes below which a tight budget does not shrink, summed over all shards: a batch of the default
/// size. As much per shard would keep the small budgets of many shards from shrinking.
pub const TIGHT_BUDGET_BYTES_MIN: u64 = 1024 * 1024;

/// Least bytes for the reads of MQTT subscribers: twice what is kept for others, which does not
/// come back by itself.
pub const MQTT_READS_BYTES_MIN: u64 = (2 * MQTT_SHARED_READS_MAX * MQTT_FETCH_BYTES) as u64;

/// Time after which long work lets its shard serve the clients. Each pause costs a system call.
pub const TIME_SLICE: Duration = Duration::from_millis(2);

/// Partitions that long work examines between two checks of its time slice.
pub const PARTITIONS_PER_STEP: usize = 64;

/// Bytes of one batch of MQTT or HTTP readings; a larger reading is alone. The batch stays in the
/// journal, and a subscriber that lags reads no more than this for one message.
pub const JOINED_BATCH_BYTES: usize = 32 * 1024;

/// The same for `__mqtt_retained`: a retained message that is not cached costs a read of its batch.
pub const JOINED_STATE_BATCH_BYTES: usize = 8 * 1024;

/// Partitions whose readers' positions one call loads; more take further calls.
pub const POSITIONS_PER_CALL: usize = 256;

/// Time for a state topic's leader to list or forget positions; the call then fails.
pub const POSITIONS_CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Time between attempts to load positions.
pub const POSITIONS_RETRY_PAUSE: Duration = Duration::from_millis(500);

/// After failed loads for this long, the verdict warns and records may go for space again.
pub const POSITIONS_LOAD_OVERDUE: Duration = Duration::from_secs(10);

/// Time between loads in a cluster with an orphaned reader, which another node may have forgotten.
pub const POSITIONS_REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// Time for a node to report its readers; it is then listed as missing.
pub const READERS_REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Time for the bucket to give the timestamp of a waiting record; a later round tries again.
pub const BACKLOG_READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Freed large blocks that the shards cache, in per cent of the memory limit. They count as
/// resident memory, and are freed when the budgets become tight.
pub const CACHED_BLOCKS_PERCENT: u64 = 6;

/// The same in bytes for one shard, however much memory there is.
pub const CACHED_BLOCKS_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// Time between two looks of a busy shard at the resident memory.
pub const PRESSURE_LOOK_INTERVAL: Duration = Duration::from_millis(2);

/// Least time after which a busy shard with tight budgets gives free memory back again.
pub const PRESSURE_RELIEF_INTERVAL: Duration = Duration::from_millis(250);

/// How often idle connections are looked for.
pub const IDLE_SWEEP_INTERVAL: Duration = Duration::from_secs(15);

/// Time a shard has to answer the control thread before the broker counts as not healthy.
pub const SHARD_ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Bytes of larger answers without records that a shard builds before its other work has a turn.
pub const ANSWER_BYTES_PER_TURN: u64 = 64 * 1024;

/// Bytes that the first batch of a read is taken to have until it is known: the default of
/// `max.message.bytes`. A fetch that has no memory to keep what it finds reads it again later.
pub const FIRST_BATCH_BYTES: u64 = 1_048_588;

/// Requests of a shard that search logs or delete records at the same time. Further ones wait.
pub const REQUESTS_AT_DISK_MAX: u64 = 8;

/// Time that a change of the catalog waits for a controller with a quorum: enough for an election.
/// Then it fails with a retriable error.
pub const CONTROLLER_QUORUM_TIMEOUT: Duration = cluster::controller::QUORUM_TIMEOUT;

/// How often housekeeping looks for logs that have changed, and measures the disk.
pub const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(10);

/// Time from a start with records to the first check of retention, at most: Kafka's
/// `log.initial.task.delay.ms`. A device may never run for a whole interval.
pub const RETENTION_FIRST_CHECK_DELAY: Duration = Duration::from_secs(30);

/// [`HOUSEKEEPING_INTERVAL`] while the disk is full: what waits shall go on soon.
pub const HOUSEKEEPING_INTERVAL_FULL: Duration = Duration::from_secs(1);

/// `storage.bytes.max = "auto"` is at least this fraction of the disk, so that a program that takes
/// all free space does not cost all records.
pub const AUTO_DISK_LIMIT_PARTS: u64 = 10;

/// How long a small node counts on a larger one that is absent, so that a reboot costs no backlog.
pub const PEER_CAPACITY_TIME: Duration = Duration::from_secs(300);

/// A node that was at `storage.bytes.max` counts as short of space for some rounds of compaction.
pub const PEER_SHORTAGE_TIME: Duration = Duration::from_secs(60);

/// A smaller backlog may be in flight, and is not worth compacting for space.
pub const COMPACTED_BACKLOG_BYTES_MIN: u64 = 1024 * 1024;

/// Least time between two plans for a full device, where each append asks for one.
pub const DEVICE_PLAN_PAUSE: Duration = Duration::from_millis(250);

/// Pause after an attempt to make room in which nothing could go.
pub const ROOM_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Time that a follower which is short of space waits for leaders to move their log starts: a round
/// trip and a flush, with a wide margin. Then it deletes from other partitions.
pub const LOG_START_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Least time between two lines that say that records went for lack of room.
pub const ROOM_TOLD_INTERVAL: Duration = Duration::from_secs(60);

/// A log to which nothing was appended for so long gives its preallocated space back.
pub const SETTLE_AFTER: Duration = Duration::from_secs(600);

/// How often housekeeping asks whether a compacted log is due for a round.
pub const COMPACTION_CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// Space is short for compaction when at most one part in this many is left.
pub const COMPACTION_SHORT_SPACE_PARTS: u64 = 4;

/// Pause of a log after a failed round of compaction.
pub const COMPACTION_RETRY_PAUSE: Duration = Duration::from_secs(600);

/// Bytes per second that compaction reads and writes: a fraction of what an SD card does.
pub const COMPACTION_BYTES_PER_SECOND: u64 = 8 * 1024 * 1024;

/// Least time between two rounds of packing, each of which visits every partition of the shard.
pub const PACK_PAUSE: Duration = Duration::from_millis(100);

/// Bytes below which an active segment is not closed for packing: its file would be mostly padding.
pub const PACK_ACTIVE_BYTES_MIN: u64 = 64 * 1024;

/// Bytes that one step of the scrub reads.
pub const SCRUB_STEP_BYTES: u32 = 256 * 1024;

/// Uptime for which a loss is a warning: long enough for a weekly check of a fleet to see it.
pub const RECENT_LOSS_AGE_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// Time for which a deletion waits until its losses are stored and copied. Then it proceeds.
pub const LOSS_FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// Least time between two writes of the counts of refusals, which a faulty device raises for years.
pub const LOSS_REFUSALS_INTERVAL: Duration = Duration::from_secs(60);

/// Time for another node to store a loss list. It is offered again later.
pub const LOSS_COPY_TIMEOUT: Duration = Duration::from_secs(1);

/// How often a node with losses looks for a peer that lacks them.
pub const LOSS_COPY_INTERVAL: Duration = Duration::from_secs(2);

/// Least time between two background copies, so that a burst of losses is sent once.
pub const LOSS_COPY_PAUSE: Duration = Duration::from_millis(50);

/// Time for which a deletion waits for the readers' positions. Then it records possible losses.
pub const LOSS_POSITIONS_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause between two checks for those positions.
pub const LOSS_POSITIONS_PAUSE: Duration = Duration::from_millis(20);

/// Time in which a node that was cut off gets the lists of the others.
pub const LOSS_ESTIMATE_DELAY: Duration = Duration::from_secs(10);

/// Uptime after a loss in which a start aborts the open transactions. It covers a slow recovery,
/// and a crash before the aborts are stored.
pub const UNHANDLED_LOSS_AGE_MAX: Duration = Duration::from_secs(15 * 60);

/// Partitions with recent losses that a shard names in the verdict. The others are only counted.
pub const RECENT_LOSSES_MAX: usize = 32;

/// Ranges of lost offsets that the verdict names for one partition. The log has them all.
pub const REPORTED_RANGES_MAX: usize = 4;

/// Time from a start to the first step of the scrub, at most.
pub const SCRUB_FIRST_PAUSE: Duration = Duration::from_secs(60);

/// Shortest pause between two steps of the scrub, however much there is to read.
pub const SCRUB_PAUSE_MIN: Duration = Duration::from_millis(20);

/// Longest pause between two steps of the scrub: what is stored later is found in time.
pub const SCRUB_PAUSE_MAX: Duration = Duration::from_secs(600);

/// Time over which a shard compares its CPU time with that of the others.
pub const BOTTLENECK_INTERVAL: Duration = Duration::from_secs(2);

/// Time for which `sluice doctor` reports a shard that was the limit.
pub const BOTTLENECK_AGE_MAX: Duration = Duration::from_secs(600);

/// The bytes that cost about as much CPU time as one more batch.
pub const BOTTLENECK_BATCH_BYTES: u64 = 4096;

/// Time that messages of MQTT clients wait for room on a full disk: more than it takes to remove
/// the oldest records for them. Then they are refused.
pub const MQTT_ROOM_PATIENCE: Duration = Duration::from_secs(5);

/// Records that the subscribers of a shard go through before its other work has a turn: about a
/// millisecond. What one of them has read is not divided.
pub const MQTT_RECORDS_PER_TURN: u64 = 256;

/// Bytes read at once for an MQTT subscriber from one partition; the first batch comes whole. The
/// rest is read when these are sent.
pub const MQTT_FETCH_BYTES: usize = 64 * 1024;

/// Reads of one shard that are kept as messages for other subscribers which stand at the same
/// offset, each [`MQTT_FETCH_BYTES`] of the budget `mqtt_reads`. The oldest one is dropped.
pub const MQTT_SHARED_READS_MAX: usize = 4;

/// Attempts to append a marker while the log has no room. After them the coordinator retries.
pub const MARKER_ATTEMPTS: u32 = 200;

/// Time between those attempts: about one commit of the journal.
pub const MARKER_RETRY_PAUSE: Duration = Duration::from_millis(5);

/// Bounds of the pause before a reader asks again for records that are being downloaded. The
/// longest is well below the time for which the cache keeps them for that reader.
pub const DOWNLOAD_PAUSE: (Duration, Duration) =
    (Duration::from_millis(1), Duration::from_millis(500));

/// How long a service waits for a download before its read fails and is tried again.
pub const TIER_READ_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a node looks whether another lacks the present period of its clock. Until the two have
/// exchanged their timelines, the other does not correct the records that this one has stamped.
pub const TIMELINE_EXCHANGE_INTERVAL: Duration = Duration::from_secs(1);

/// Time between two saves of the timeline before the cluster agrees on the time. After a power cut,
/// its last period covers two hours beyond the last save.
pub const TIMELINE_SAVE_INTERVAL: Duration = Duration::from_secs(3600);

/// How often nodes exchange unchanged timelines, so that each knows the latest confirmation.
pub const TIMELINE_REFRESH_INTERVAL: Duration = Duration::from_secs(3600);

/// How often a node with many earlier boots checks whether their records have been forwarded. The
/// first check leaves the readers this long to load their positions.
pub const DELIVERY_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// How long the verdict warns after a marked record has left, unless the clock is confirmed.
pub const MARKED_WARNING_TIME: Duration = Duration::from_secs(86_400);

/// Time for one exchange of timelines. After it, the exchange is repeated.
pub const TIMELINE_EXCHANGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Bytes that a search by corrected time reads after the first candidate. At the limit it ends
/// there, which is too early and so omits no record.
pub const TRUE_TIME_SCAN_BYTES_MAX: usize = 64 << 20;

/// Bytes of one read of that search; a larger batch is read whole.
pub const TRUE_TIME_READ_BYTES: usize = 256 << 10;
