//! Every bound of the log engine: unit, reason, and what happens at the bound.
//!
//! Invariants        relations between limits are checked at compile time at the end of the file.

use std::time::Duration;

use crate::aligned_buffer::PAIRED_BUFFER_BYTES;

// --- Segments and their indexes -------------------------------------------------------------

/// Largest segment file in bytes; Kafka's indexes hold positions as a signed 32-bit number. An
/// append beyond it is refused, the partition rolls first.
pub const SEGMENT_BYTES_MAX: u32 = i32::MAX as u32;

/// Segments are written in whole blocks of this many bytes, at multiples of it, whatever less the
/// disk would take: flash pages, physical sectors and the page cache of a virtual machine's host
/// have at least this size, and a write that begins inside one makes them read it first. Measured
/// with 1 MB appends at multiples of 512 bytes: a quarter of the throughput.
pub const SEGMENT_BLOCK_BYTES: u32 = 4096;

/// First preallocation of a segment in bytes; it doubles from here. 64 MiB for each of 1,000
/// partitions filled a disk once.
pub const PREALLOCATION_BYTES_MIN: u32 = 256 * 1024;

/// How long a backlog lasts before the timestamp of its first record is read.
pub const BACKLOG_READ_DELAY: Duration = Duration::from_secs(1);

/// Time between such reads while a reader catches up; the reported age is stale by that much.
pub const BACKLOG_READ_INTERVAL: Duration = Duration::from_secs(5);

/// Least space that is made ahead of new records on a full device; otherwise it is half a segment.
pub const DEVICE_HEADROOM_BYTES_MIN: u64 = 512 * 1024;

/// What the spare file gives up for a directory or a small file that has found no free block.
pub const SPARE_METADATA_BYTES: u64 = 16 * 1024;

/// The longest pause before records are deleted again on a device whose free space another program
/// takes faster than the spare file. The pause starts at a second, and doubles.
pub const SPARE_RETRY_PAUSE_MAX: Duration = Duration::from_secs(300);

/// After this many such deletions in a row, no undelivered record is deleted for the device.
pub const SPARE_FAILURES_MAX: u32 = 3;

/// Largest single preallocation in bytes: a reservation of 32 MiB and more was measured to take
/// half a second on some file systems.
pub const PREALLOCATION_BYTES_MAX: u32 = 16 * 1024 * 1024;

/// Window of the streaming readers (tail scan, index rebuild, scrub) in bytes; the whole memory of
/// such a reader.
pub const SCAN_WINDOW_BYTES: u32 = 128 * 1024;

/// Window of the forward search from an index entry to a batch in bytes; a few index intervals.
pub const SEARCH_WINDOW_BYTES: u32 = 16 * 1024;

/// Searches by timestamp that a shard has under way; each holds a whole batch. Further ones wait.
pub const SEARCHES_AT_ONCE: usize = 2;

/// Entries that one offset or time index may have, in memory and in its file. At the bound every
/// second entry is dropped and the interval doubles: 16,384 entries are 320 KiB for both indexes of
/// a segment.
pub const INDEX_ENTRIES_MAX: usize = 16_384;

/// Shortest record batch in bytes: the header with no record (an emptied batch after compaction).
pub const BATCH_BYTES_MIN: u32 = 61;

/// Logs whose first file is made at the same time, so that one transaction of the file system
/// serves many; each costs a task and a handle.
pub const CREATED_AT_ONCE: usize = 32;

// --- Disk budget ----------------------------------------------------------------------------

/// Free bytes on the device that data never takes, at least: Raft, cursors and checkpoints still
/// write when the disk is full.
pub const DISK_RESERVE_BYTES_MIN: u64 = 64 * 1024 * 1024;

/// Share of the device that data never takes, as a divisor: 50 is 2 %.
pub const DISK_RESERVE_DIVISOR: u64 = 50;

// --- Journal, append buffers, checkpoint -----------------------------------------------------

/// Largest commit of the journal in bytes on any device; a bigger one only delays the next.
pub const COMMIT_BYTES_MAXIMUM: u32 = 1024 * 1024;

/// Mean time of a flush from which a disk counts as slow: commits gather and background work is
/// paced. Timers have a resolution of 1 ms, so a shorter wait would cost more than it saves.
pub const SLOW_FLUSH_TIME: Duration = Duration::from_millis(1);

/// Commits in the moving average of their time. A throttled disk completes dozens of writes at once
/// and then stalls, so that only the mean over as many is meaningful.
pub const COMMIT_TIME_SAMPLES: u32 = 32;

/// Longest time that one commit counts in that average: a stall says little about the next commit.
pub const COMMIT_TIME_SAMPLE_MAX: Duration = Duration::from_millis(100);

/// Longest time that a commit gathers appends, however slow the disk is.
pub const GATHER_TIME_MAX: Duration = Duration::from_millis(20);

/// A commit waits for a piece of background work for at most this many flush times, and at most
/// [`GATHER_TIME_MAX`]. It is then queued at the disk, which may serve both at once.
pub const BACKGROUND_WAIT_FLUSHES: u32 = 4;

/// A commit that takes this long has stalled.
pub const STALL_TIME: Duration = Duration::from_millis(30);

/// A disk counts as throttled after this many stalls, each within [`STALL_MEMORY`] of the last. Its
/// commits are fast until a quota of requests is used up, so their mean time hides their cost.
pub const THROTTLED_STALLS: u32 = 3;

/// Time after the last stall for which a disk still counts as throttled.
pub const STALL_MEMORY: Duration = Duration::from_secs(1);

/// Least flush time that gathering assumes on a throttled disk.
pub const THROTTLED_FLUSH_TIME: Duration = Duration::from_millis(10);

/// Most commits that go without gathering after attempts that gained nothing.
pub const GATHER_BACKOFF_COMMITS_MAX: u32 = 32;

/// Bytes that take about as long as a flush, on a card (10 MB/s, 5 ms) as on eMMC (40 MB/s,
/// 1.5 ms). It is also the smallest piece of paced background work.
pub const FLUSH_EQUIVALENT_BYTES: usize = 64 * 1024;

/// A commit of up to one block is not compressed: it would seldom touch fewer flash pages.
pub const COMPRESSED_COMMIT_BYTES_MIN: usize = 4 * 1024;

/// Mean bytes of a commit from which producers nearly saturate a card. Throughput then counts for
/// more than the wait behind one write.
pub const SATURATED_COMMIT_BYTES: usize = 40 * 1024;

/// Bytes of a log that write-back then writes at once: a gateway's full append buffer, and what
/// arrives until its turn. Each further part would cost two random writes.
pub const SATURATED_WRITE_BYTES: usize = 320 * 1024;

/// A piece is twice a commit, but at most this many bytes more: producers that saturate the disk
/// then wait about as long with write-back as without.
pub const PACED_LEAD_BYTES_MAX: usize = 128 * 1024;

/// Pieces of paced background work are multiples of this many bytes: a large flash page.
pub const PACED_PIECE_STEP_BYTES: usize = 16 * 1024;

/// Background operations after the last commit with records that are still paced: a second or two
/// on a card. After them the producers count as idle.
pub const PACED_TURNS_AFTER_COMMIT: u32 = 256;

/// Interval at which a shard checks whether the others have left the disk to its background work.
pub const SHARED_DISK_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Flush times after which it proceeds anyway: enough for four shards to take turns. It bounds what
/// a stuck shard costs, and what many shards lose on a slow disk that serves requests in parallel.
pub const SHARED_DISK_WAIT_FLUSHES: u32 = 16;

/// Append buffers fill slowly when half of them took this long: the next quarter then takes half of
/// it, which is enough to write back.
pub const SLOW_FILL_TIME: Duration = Duration::from_secs(10);

/// Smallest setting for the largest commit in bytes: side entries and cursors fit several times.
pub const COMMIT_BYTES_MINIMUM: u32 = 16 * 1024;

/// Commits that may wait behind the ones in flight; beyond it appends are refused
/// (`storage::AppendError::NoRoom`) and the caller stops reading its sockets.
pub const COMMITS_SEALED_MAXIMUM: usize = 4;

/// Commits in flight at once; more gains nothing measurable and costs buffers.
pub const COMMITS_IN_FLIGHT_MAXIMUM: usize = 2;

/// Buffers that the journal keeps for reuse; the rest is given back to the allocator.
pub const COMMIT_BUFFERS_KEPT: usize = 3;

/// Time after a small append in which large ones are written one at a time: a disk does one thing
/// after the other, and a commit of the journal then waits for one of them instead of all.
/// Measured with 200 small producers: 14 ms at the median before, 5 ms with it.
pub const SMALL_APPENDS_LATELY: Duration = Duration::from_millis(100);

/// Longest time that records of a topic with `flush.messages` above 1 stay unflushed, whatever
/// `flush.ms` says: one write per second costs little, and the process's memory is no page cache
/// that outlives it.
pub const UNFLUSHED_TIME_MAX: Duration = Duration::from_secs(1);

/// Bytes of one shared block of append buffers: large enough that one allocation serves hundreds of
/// small batches, small enough that a block pinned by one batch costs little.
pub const APPEND_BLOCK_BYTES: usize = 64 * 1024;

/// Bytes that a batch counts at least in the budget of append buffers. Its place in the queue takes
/// 88 and up to twice that: batches of 70 bytes would hold three times the budget.
pub const BUFFERED_BATCH_BYTES_MIN: usize = 256;

/// Bytes of a log's append buffer that lie in shared blocks; the rest has blocks of its own. That
/// much of each full buffer, a thirty-second, may stay in memory until the quiet logs are written.
pub const SHARED_BLOCKS_BYTES_PER_LOG: usize = 8 * 1024;

/// Pieces shorter than this are copied out of the append buffer on a read, so that a slow reader
/// does not pin a whole block.
pub const READ_COPY_BYTES: usize = 4 * 1024;

/// Pieces shorter than this are copied out of the buffer that a segment was read into: the buffer
/// is up to 20 KiB longer than the piece.
pub const READ_OWNED_BYTES_MAX: usize = 64 * 1024;

/// Bytes of one write while a ring file is filled with zeros; bounds the delay of a commit behind
/// it.
pub const ZERO_CHUNK_BYTES: u32 = 1024 * 1024;

/// Logs whose segments are looked at together at start; each has one scan window.
pub const RECOVERY_WIDTH: usize = 16;

/// Bytes of one read while the journal is scanned at start.
pub const SCAN_CHUNK_BYTES: u32 = 1024 * 1024;

/// Longest payload of a side entry in bytes (a voter set of dozens of nodes).
pub const SIDE_PAYLOAD_BYTES_MAXIMUM: usize = 4 * 1024;

/// Longest key or value of a cursor in bytes.
pub const CURSOR_BYTES_MAXIMUM: usize = 4 * 1024;

/// Time after its last transaction from which a producer is the first to be evicted, in ms.
pub const ENDED_PRODUCER_KEPT_MS: i64 = 15 * 60 * 1000;

/// Entries in one node's loss list. Beyond that, the nearest ranges are merged, or else the oldest
/// entry goes into a summary.
pub const LOSS_ENTRIES_MAX: usize = 1024;

/// The same for MQTT sessions. They have their own limit, so that they displace no other reader.
pub const LOSS_SESSION_ENTRIES_MAX: usize = 256;

/// Deletions whose cause is kept for MQTT sessions. Beyond that, the oldest is dropped.
pub const LOSS_CAUSES_MAX: usize = 256;

/// Summaries that name their reader. Further ones name only its kind.
pub const LOSS_SUMMARIES_MAX: usize = 64;

/// Counts of refusals that name their sender, in one node's list. Further senders are summed.
pub const LOSS_REFUSALS_MAX: usize = 256;

/// Loss lists of present and former nodes. Beyond that, the one with the oldest losses is dropped.
pub const LOSS_LISTS_MAX: usize = 32;

/// Bytes of a name in the loss list. A longer client id is cut.
pub const LOSS_NAME_BYTES_MAX: usize = 255;

/// Uptime for which a loss is a warning: long enough for a weekly check of a fleet to see it.
pub const LOSS_WARNING_MS: i64 = 7 * 24 * 60 * 60 * 1000;

/// Ranges of lost offsets for each log, which fit a cursor. Beyond that, the nearest are merged.
pub const LOST_RANGES_MAX: usize = 250;

/// Damaged parts of one segment that readers step over: each block of 32 MiB. The last one extends
/// to the end of the segment.
pub const HOLES_MAX: usize = 8192;

/// Holes that a shard remembers, in 1 MiB. A segment that is evicted is surveyed again.
pub const REMEMBERED_HOLES_MAX: u64 = 32 * 1024;

/// Holes that the open file of a surveyed segment counts as, which allows 64 such files.
pub const HOLES_PER_OPEN_FILE: u64 = 512;

/// Damaged segments that one operation surveys. Then it fails, and a retry continues from there.
pub const SURVEYS_PER_READ_MAX: u8 = 32;

/// How long readers skip a hole without trying its bytes again, which costs another survey.
pub const SURVEY_AGE_MAX: Duration = Duration::from_secs(30);

/// Pauses between the surveys that must all meet a read error before it counts as damage.
pub const SURVEY_PAUSES: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(2)];

/// A further pause if all blocks of a segment fail, as during a reset of the device. Clients wait
/// longer for a response.
pub const WHOLE_FILE_PAUSE: Duration = Duration::from_millis(7500);

/// Unreadable bytes of a segment above which the whole device may be at fault, not some blocks.
pub const LARGE_UNREADABLE_BYTES: usize = 1024 * 1024;

/// How long reads of such a segment fail before it is skipped; enough for a reset of the device.
pub const LARGE_UNREADABLE_WAIT: Duration = Duration::from_secs(60);

/// Bytes that are kept of one damaged part: the largest commit, and the usual largest batch.
pub const KEPT_FILE_BYTES_MAX: u32 = 1024 * 1024;

/// Damaged bytes that are kept in all, well within the disk's reserve. Later ones are not kept.
pub const KEPT_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Files of damaged bytes, each of which takes a block. Later ones are not kept.
pub const KEPT_FILES_MAX: usize = 1024;

/// Longest name of a topic in bytes (Kafka's own limit).
pub const TOPIC_NAME_BYTES_MAXIMUM: usize = 249;

/// Bytes that may go to segments before a checkpoint is written although the journal has room: a
/// start reads all that was appended since the last one, a slow card 40 MB in a second.
pub const CHECKPOINT_AFTER_BYTES: u64 = 64 * 1024 * 1024;

/// The same as a multiple of the last checkpoint: ten thousand partitions have one of more than a
/// megabyte.
pub const CHECKPOINT_AFTER_SIZES: u64 = 32;

/// Largest checkpoint that is read, in bytes; one that claims more is damaged.
pub const CHECKPOINT_BYTES_MAXIMUM: u64 = 256 * 1024 * 1024;

/// Idempotent producers that a gateway's shard remembers; about 220 bytes each. Beyond it the least
/// recently used are forgotten; what they send next is taken with any sequence.
pub const PRODUCERS_GATEWAY: usize = 1_000;

/// HTTP devices of a shard that are remembered like other producers. At the bound on all producers,
/// those above this count are evicted first, so that one-time keys displace no Kafka producer.
pub const DEVICES_KEPT: usize = 2_000;

/// Idempotent producers that a server's shard remembers: 22 MB at most.
pub const PRODUCERS_SERVER: usize = 100_000;

/// Bytes of a log that are searched backwards for the producers that a truncation removed. The
/// search delays the follower and checkpoints; a producer whose last batch is older is forgotten.
pub const PRODUCER_SEARCH_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Offsets in the first step of that search; each further step is twice as long.
pub const PRODUCER_SEARCH_FIRST_OFFSETS: i64 = 256;

/// Bytes of one read of the search for the markers of old transactions.
pub const ABORT_SEARCH_READ_BYTES: usize = 128 * 1024;

/// Results of that search that a shard keeps, 48 bytes each. The oldest is dropped.
pub const TRANSACTION_OUTCOMES_CACHED: usize = 256;

/// Aborted transactions that one round of compaction holds, 64 bytes each. The round ends there.
pub const COMPACTION_ABORTED_MAX: usize = 4_096;

/// Times that one round of compaction fills its key map. The round ends there, so that other logs
/// get their turn and an interruption loses little.
pub const COMPACTION_MAP_FILLS_MAX: usize = 16;

/// Time between two lines in the log about producers that are forgotten for want of memory.
pub const FORGOTTEN_TOLD_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// Kafka's default of `producer.id.expiration.ms`.
pub const PRODUCER_EXPIRATION: Duration = Duration::from_secs(24 * 60 * 60);

/// Largest single append to a segment in bytes: the acknowledgement of its first batch waits for
/// it.
pub const WRITE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The same while small appends are about: a commit of the journal waits for one large append.
pub const WRITE_BYTES_BESIDE_SMALL: usize = 1024 * 1024;

/// Bytes of one write then, and only one is under way: the disk finishes a small commit in
/// between. Measured with 200 small producers beside a large one: half the latency for them, a
/// quarter less for the large one.
pub const PART_BYTES_BESIDE_SMALL: usize = 256 * 1024;

/// Writes of one append that are under way at once otherwise. Measured with one partition and a
/// busy processor: a disk flushes four writes of a MiB at 2.3 times the rate of one after the
/// other.
pub const PARTS_AT_ONCE: usize = 4;

/// Bytes of one write to a segment: a MiB and the kept start of its first block. Four writes of a
/// quarter cost 60 % more time and CPU than one.
pub const STAGING_BUFFER_BYTES: u32 = 1024 * 1024 + 4096;

/// Largest single read of a segment for one fetch in bytes; the fetch goes on with the next.
pub const READ_BYTES_MAX: u32 = 4 * 1024 * 1024;

/// Reads of at least this many bytes look the batch up first and then read exactly from it; a
/// shorter one reads from the index entry and skips.
pub const READ_EXACT_BYTES_MIN: u32 = 64 * 1024;

/// Positions that are remembered for readers that go on, over all logs of a shard; 100 bytes each.
/// The least recently used is forgotten, then the index is asked.
pub const READ_POINTS_MAX: u64 = 1024;

/// Smallest buffer of a read or write that is kept for reuse, in bytes; smaller ones are cheap to
/// make.
pub const TRANSFER_POOL_BYTES_MIN: usize = 512 * 1024;

/// Bytes of such buffers that a thread keeps for reuse; more are freed.
pub const TRANSFER_POOL_BYTES_MAX: usize = 8 * PAIRED_BUFFER_BYTES;

/// Time that a stop spends on writing append buffers to segments; what is left stays in the
/// journal, and the next start replays it. Ten thousand partitions on a slow card take minutes.
pub const FINISH_TIME_MAX: Duration = Duration::from_secs(2);

/// Time that a stop spends on giving preallocated space back and writing the indexes of active
/// segments; what is left is done by the next stop.
pub const SETTLE_TIME_MAX: Duration = Duration::from_millis(1500);

/// Pause before a write that met a full disk is tried again.
pub const DISK_FULL_PAUSE: Duration = Duration::from_millis(500);

/// Repeated tries of a compaction's switch before the log is stopped, [`DISK_FULL_PAUSE`] apart:
/// checkpoints wait meanwhile.
pub const SWITCH_TRIES_MAX: u32 = 60;

/// Least time between two lines that say that there is no room.
pub const SHORTAGE_TOLD_INTERVAL: Duration = Duration::from_secs(60);

/// Time in which whoever makes room in the byte budget has made it; a shortage that lasts longer is
/// told.
pub const ROOM_IS_MADE_WITHIN: Duration = Duration::from_secs(2);

/// Least time between two writes of the journal head. They go to the page cache, so this bounds
/// only their CPU time, and what a killed process leaves unrecorded.
pub const HEAD_INTERVAL: Duration = Duration::from_millis(10);

/// Logs whose end the journal head records: as many large batches fit between two checkpoints.
/// The loss of a further log's last batches shows only if it leaves a corrupt one.
pub const HEAD_LOGS_MAX: usize = 1024;

/// Bytes of the head's summary that add one [`HEAD_INTERVAL`] between its writes, so that its cost
/// does not grow with the number of logs. They describe about 500 logs.
pub const HEAD_BYTES_PER_INTERVAL: usize = 4096;

/// Offsets that an active log skips when the journal has lost its end. The head may lag by 30
/// seconds, which this covers at 2,000 records per second.
pub const UNRECORDED_OFFSETS: i64 = 65_536;

/// The unit in which flash is written and lost, in bytes.
pub const FLASH_PAGE_BYTES: u64 = 16 * 1024;

/// Offsets that a log skips at most for damage of unknown content: one for each byte of the largest
/// ring, and well within what one segment can span.
pub const UNCERTAIN_OFFSETS_MAX: i64 = 1 << 28;

/// Most padding after a commit: one block of the disk.
pub const COMMIT_PADDING_BYTES_MAX: u64 = 4096;

const _: () = assert!(PREALLOCATION_BYTES_MIN <= PREALLOCATION_BYTES_MAX);
const _: () = assert!(PREALLOCATION_BYTES_MAX <= SEGMENT_BYTES_MAX);
const _: () = assert!(SEARCH_WINDOW_BYTES <= SCAN_WINDOW_BYTES);
const _: () = assert!(SCAN_WINDOW_BYTES.is_multiple_of(4096));
const _: () = assert!(SEARCH_WINDOW_BYTES.is_multiple_of(4096));
const _: () = assert!(SIDE_PAYLOAD_BYTES_MAXIMUM * 2 < COMMIT_BYTES_MINIMUM as usize);
const _: () = assert!(CURSOR_BYTES_MAXIMUM * 3 < COMMIT_BYTES_MINIMUM as usize);
const _: () = assert!(COMMIT_BYTES_MINIMUM <= COMMIT_BYTES_MAXIMUM);
const _: () = assert!(APPEND_BLOCK_BYTES >= 4 * READ_COPY_BYTES);

/// Largest batch of a packed segment in bytes. Reading any part of a block unpacks all of it, so a
/// segment with a larger batch stays as it is.
pub const PACKED_BATCH_BYTES_MAX: u32 = 2 * 1024 * 1024;

/// Largest footer of a packed segment in bytes; that of the largest segment takes less than 1 MiB.
pub const PACKED_FOOTER_BYTES_MAX: u32 = 2 * 1024 * 1024;

/// Bytes of batches between two entries of a packed segment's index. They are walked in memory.
pub const PACKED_INDEX_INTERVAL_BYTES: u32 = 64 * 1024;

/// Least memory of a shard for unpacked blocks in bytes: one block each for eight readers.
pub const BLOCK_CACHE_BYTES_MIN: u64 = 2 * 1024 * 1024;
