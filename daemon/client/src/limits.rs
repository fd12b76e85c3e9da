//! Every bound of the client: unit, reason, and what happens when it is reached.

use std::time::Duration;

/// Largest response in bytes without its length prefix; a larger one ends the connection. Kafka's
/// default for one fetch is 50 MiB plus one batch.
pub const RESPONSE_BYTES_MAX: usize = 128 * 1024 * 1024;

/// Time to open one connection; then the next address is tried.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Time that the broker may work on an administrative request; told to the broker.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Time beyond the one told to the broker before an answer counts as lost.
pub const ANSWER_GRACE: Duration = Duration::from_secs(5);

/// Time that a leader or coordinator that is missing is looked for; then the error is shown.
pub const SEARCH_TIMEOUT: Duration = Duration::from_secs(30);

/// Time that a broker of a cluster may be unreachable while the others still name it; then the
/// error is shown. Longer than Kafka takes to fence a dead broker (9 s and one heartbeat).
pub const FAILOVER_TIMEOUT: Duration = Duration::from_secs(15);

/// Time that a topic is waited for after it was last in the metadata, or after the broker was
/// allowed to create it; then it does not exist.
pub const UNKNOWN_TOPIC_TIMEOUT: Duration = Duration::from_secs(5);

/// Time that one call waits for a quota in all; then the error is shown. Hosted services count new
/// partitions over as long as five minutes.
pub const QUOTA_TIMEOUT: Duration = Duration::from_secs(360);

/// Pause before a leader or coordinator is looked for again.
pub const SEARCH_PAUSE: Duration = Duration::from_millis(200);

/// Bytes of records asked for in one fetch, and of one partition in it.
pub const FETCH_BYTES_MAX: i32 = 8 * 1024 * 1024;

/// Time that the broker may hold a fetch with nothing to give. It is also how long a stop signal
/// waits at most.
pub const FETCH_WAIT: Duration = Duration::from_millis(500);

/// As [`FETCH_WAIT`], when the partitions have several leaders and are asked in turn.
pub const FETCH_WAIT_OF_MANY: Duration = Duration::from_millis(100);

/// The longest wait of a fetch, and the longest pause before it, while a broker withholds records.
pub const WITHHELD_WAIT_MAX: Duration = Duration::from_secs(10);

/// Time for which a broker may withhold all records from a reader that is to end. Then it fails.
pub const WITHHELD_TIMEOUT: Duration = Duration::from_secs(300);

/// Time after which a reader looks whether its topics have got more partitions. Kafka's clients
/// look every five minutes; a person who watches does not wait that long.
pub const METADATA_INTERVAL: Duration = Duration::from_secs(10);

/// Time without heartbeat after which the coordinator takes a member for dead.
pub const SESSION_TIMEOUT: Duration = Duration::from_secs(45);

/// Time that members get to join again in a rebalance: as long as Kafka's consumers may work on
/// what they have read (`max.poll.interval.ms`).
pub const REBALANCE_TIMEOUT: Duration = Duration::from_secs(300);

/// Time in which a join is tried again when its connection is lost; then the error is shown. A
/// broker may restart meanwhile, or the group wait longer for a slow member than for us.
pub const JOIN_TIMEOUT: Duration = Duration::from_secs(600);

/// Time between heartbeats and between commits of a group member.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

/// Bytes of records, before compression, in one batch: below Kafka's default `max.message.bytes`
/// with room for what does not compress.
pub const BATCH_BYTES_MAX: usize = 900 * 1024;

/// Bytes that a record takes beside its key, its value and its headers, at most: its attributes and
/// six numbers of variable length.
pub const RECORD_OVERHEAD_BYTES_MAX: usize = 36;

/// Bytes of records in one round of produce requests: below the smallest `max.request` of a
/// gateway.
pub const ROUND_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Records in one round; bounds what is remembered until the answer.
pub const ROUND_RECORDS_MAX: usize = 64 * 1024;

/// Records that wait between input and sender. A full queue stops reading the input.
pub const INPUT_QUEUE_RECORDS: usize = 16 * 1024;

/// Records that the input passes to the sender at once, at most.
pub const INPUT_CHUNK_RECORDS: usize = 1024;

/// Bytes of keys, values and headers that wait there: two rounds, so that one is read while the
/// other is sent.
pub const INPUT_QUEUE_BYTES_MAX: usize = 2 * ROUND_BYTES_MAX;

/// Bytes of a key or value that is copied into its chunk's buffer. A larger one keeps its own.
pub const INPUT_COPIED_BYTES_MAX: usize = 16 * 1024;

/// Bytes of freed buffers that a producer keeps for its next round; further ones are released.
pub const ROUND_CACHE_BYTES_MAX: usize = 2 * ROUND_BYTES_MAX;

/// Time that a round waits for more input after its first record.
pub const LINGER: Duration = Duration::from_millis(5);

/// Largest record of the input in bytes; more is an error. Brokers accept far less by default.
pub const INPUT_RECORD_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Largest file of `group seek --to-file` in bytes, enough for a million partitions; a larger one
/// is an error.
pub const OFFSETS_FILE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Largest response of the admin listener in bytes; a larger one is an error.
pub const ADMIN_RESPONSE_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// Bytes of one batch after decompression; a larger one is an error. Whatever `sluice produce`
/// writes can be read.
pub const DECOMPRESSED_BATCH_BYTES_MAX: usize = 128 * 1024 * 1024;

const _: () = assert!(INPUT_RECORD_BYTES_MAX + BATCH_BYTES_MAX < DECOMPRESSED_BATCH_BYTES_MAX);
const _: () = assert!(HEARTBEAT_INTERVAL.as_secs() * 3 < SESSION_TIMEOUT.as_secs());
const _: () = assert!(BATCH_BYTES_MAX < ROUND_BYTES_MAX);
