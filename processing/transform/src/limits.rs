//! The limits of transforms, each with its reason and what happens when it is reached.

use std::time::Duration;

/// Size of a module, as in Redpanda. A larger one is refused.
pub const MODULE_BYTES_MAX: usize = 10 << 20;

/// Memory of a compiled module for each byte of its file. It is charged while it is deployed.
pub const COMPILED_BYTES_PER_BYTE: usize = 4;

/// Linear memory of an instance unless the deployment says otherwise. A Rust module starts with
/// 1.1 MiB and needs several copies of a record, which may have 1 MiB. Only its use is charged.
pub const MEMORY_BYTES_DEFAULT: usize = 8 << 20;

/// Least memory limit: one WebAssembly page.
pub const MEMORY_BYTES_MIN: usize = 64 << 10;

/// Largest memory limit. Growing memory is one step, which must not hold up a shard for long.
pub const MEMORY_BYTES_MAX: usize = 256 << 20;

/// Memory charged for an instance besides its linear memory and table: its stack and state.
pub const INSTANCE_BYTES: usize = 128 << 10;

/// Size of the interpreter's value stack. A deeper recursion traps.
pub const STACK_BYTES_MAX: usize = 256 << 10;

/// Nested calls. A deeper recursion traps.
pub const CALL_DEPTH_MAX: usize = 2_000;

/// Elements of the function table; Go needs one for each function. Growth beyond it fails.
pub const TABLE_ELEMENTS_MAX: usize = 1 << 16;

/// Memory of a table element.
pub const TABLE_ELEMENT_BYTES: usize = 8;

/// The most that an instance is charged besides its linear memory.
pub const INSTANCE_BYTES_MAX: usize = INSTANCE_BYTES + TABLE_ELEMENTS_MAX * TABLE_ELEMENT_BYTES;

/// Time that a module may compute on one record unless the deployment says otherwise.
pub const TIMEOUT_DEFAULT: Duration = Duration::from_secs(1);

/// Longest time for one record that a deployment may ask for.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// Least time for a module to start: runtimes such as Go's initialise a lot, on slow processors.
pub const START_TIMEOUT: Duration = Duration::from_secs(5);

/// Guest time after which the shard serves its other work. A produce request needs several turns of
/// the shard, and each may wait this long.
pub const TURN: Duration = Duration::from_micros(100);

/// Fuel between two readings of the clock: 5 to 40 µs on a server, ten times that on a gateway.
pub const SLICE_FUEL: u64 = 100_000;

/// Fuel for a call of the host, plus one for each byte that it handles.
pub const HOST_CALL_FUEL: u64 = 200;

/// Attempts at one record, each after the first in a new instance. Then it is rejected.
pub const ATTEMPTS_MAX: u32 = 3;

/// What a module may write for one record on top of the record's own size. More is a failure.
pub const RECORD_OUTPUT_BYTES_MAX: usize = 1 << 20;

/// Outputs after which a pass ends at the next record, so that they are delivered and freed.
pub const PASS_OUTPUT_BYTES: usize = 1 << 20;

/// Guest time after which a pass ends at the next record, so that a slow module shows progress.
pub const PASS_TIME: Duration = Duration::from_millis(250);

/// Size at which a batch of outputs is closed. It stays below the default `max.message.bytes`.
pub const BATCH_BYTES: usize = 512 << 10;

/// Output topics of a transform, as in Redpanda.
pub const OUTPUT_TOPICS_MAX: usize = 8;

/// Deployed transforms. Each has a log and tasks on every shard.
pub const TRANSFORMS_MAX: usize = 64;

/// Length of a transform's name, which is also part of a topic name and of metric labels.
pub const NAME_BYTES_MAX: usize = 64;

/// Variables of a transform, as in Redpanda.
pub const VARIABLES_MAX: usize = 128;

/// Names and values of all variables together. They are stored in the catalog.
pub const VARIABLES_BYTES_MAX: usize = 8 << 10;

/// Log that is kept for a transform on each shard. Older lines are dropped.
pub const LOG_BYTES_MAX: usize = 32 << 10;

/// Length of a log line. The rest of the line is dropped and counted.
pub const LOG_LINE_BYTES_MAX: usize = 1 << 10;

/// Bytes that one write to standard output or error may log. The rest is dropped and counted.
pub const LOG_WRITE_BYTES_MAX: usize = 16 << 10;

/// Text from standard error that a failure keeps: enough for a panic message.
pub const FAILURE_TEXT_BYTES_MAX: usize = 512;

/// Buffers in one `fd_write`, and subscriptions in one `poll_oneoff`: Linux's `IOV_MAX`.
pub const VECTOR_ELEMENTS_MAX: u32 = 1024;

/// Random bytes in one call, which cannot be interrupted. A larger request fails with `EINVAL`.
pub const RANDOM_BYTES_MAX: u32 = 64 << 10;

/// Transformed batches that a transform keeps for its mirror on each shard. Beyond it the oldest
/// are dropped, and are transformed again by a new instance if the mirror asks for them.
pub const MIRROR_CACHE_BYTES: usize = 2 << 20;

/// A larger result of a pass is compressed in that cache.
pub const MIRROR_CACHE_PLAIN_BYTES_MAX: usize = 64 << 10;

/// Results for which optional reads leave space in that cache, because each batch needs one read.
pub const MIRROR_CACHE_SPARE_RESULTS: usize = 4;

/// Part of a module in one record of the state topic, well below `max.message.bytes`.
pub const CHUNK_BYTES: usize = 256 << 10;

/// Output partitions that a checkpoint remembers. Each recreated output topic adds one; beyond the
/// limit the oldest is forgotten.
pub const TARGETS_MAX: usize = 64;

/// Bytes of records that a built-in processes between two readings of the clock.
pub const BUILTIN_SLICE_BYTES: usize = 16 << 10;

/// What each record adds to those bytes, so that empty records end a slice too.
pub const BUILTIN_RECORD_COST_BYTES: usize = 64;

/// Memory charged for a key that a built-in remembers: 64 bytes in a B-tree node that is half full.
pub const KEY_ENTRY_BYTES: usize = 128;

/// Memory charged for an open summary besides its key and figures: its entry, its place in a B-tree
/// node that is half full, and the rounding of its allocations.
pub const SUMMARY_ENTRY_BYTES: usize = 112;

/// Keys of a partition that an alarm remembers. A checkpoint has 26 to 66 bytes for each. Beyond
/// it, a normal key is forgotten, or else the oldest that is raised or waiting.
pub const ALARM_KEYS_MAX: usize = 10_000;

/// Memory charged for such a key: 128 bytes in two B-trees whose nodes are half full.
pub const ALARM_KEY_BYTES: usize = 256;

/// By how much a reading with a sensor's own time may take longer to arrive than the previous one.
/// Beyond it, the reading is late, and causes no command.
pub const ALARM_LATE_MS: i64 = 5000;

/// The time between the two readings, divided by this, is added for the drift of that clock.
pub const ALARM_DRIFT_DIVISOR: i64 = 100;

/// For how long a sensor must send only old times, until an alarm concludes that its clock is
/// wrong. A backlog that is sent at over twice the usual rate gains more than [`ALARM_LATE_MS`].
pub const ALARM_CLOCK_WAIT_MS: i64 = 10_000;

/// With more keys than this, an alarm's checkpoints follow [`ALARM_MANY_KEYS_CHECKPOINT`].
pub const ALARM_KEYS_MANY: usize = 100;

/// Time between large checkpoints of an alarm, which would otherwise wear a flash card.
pub const ALARM_MANY_KEYS_CHECKPOINT: Duration = Duration::from_mins(1);

/// Time between the checkpoints of an alarm that has written a change. It is short because a repeat
/// finds that change again only with the same variables.
pub const ALARM_CHANGE_CHECKPOINT: Duration = Duration::from_secs(1);

/// Records on a shard after which a member that none of them had is reported.
pub const UNSEEN_MEMBER_RECORDS: u64 = 100;

/// A word that `redact` passes by default although it is not JSON, such as the state of a switch.
/// A longer one is treated like other text.
pub const PASSED_WORD_BYTES_MAX: usize = 32;

/// Records without a member after which a key that has always had it has lost it.
pub(crate) const LOST_MEMBER_MISSES: u32 = 1000;

/// Sparkplug nodes and devices that are counted for having sent an unknown alias. Others are not.
pub const UNRESOLVED_SOURCES_MAX: usize = 100;

/// Deleted transforms whose position a declared one can still continue. Beyond it the oldest is
/// dropped, and a transform of that name begins at the start of its input.
pub const ENDED_IDS_MAX: usize = 64;

/// Earlier names that are remembered of a renamed transform. Beyond it the oldest is dropped, and
/// the transform is then recognised only by its input and output.
pub const NAMES_PER_ID_MAX: usize = 8;
