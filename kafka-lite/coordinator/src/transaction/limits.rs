//! Bounds of the transaction coordinator.

/// Partitions of `__transaction_state`.
pub const PARTITION_COUNT: i32 = kafka_lite::limits::TRANSACTION_PARTITION_COUNT;

/// Longest transactional id in bytes. A longer one gets `INVALID_REQUEST`.
pub const ID_BYTES_MAX: usize = 4096;

/// Requests of one coordinator that wait for a commit or for markers. Further ones get
/// `COORDINATOR_NOT_AVAILABLE`, which clients retry.
pub const WAITING_REQUESTS_MAX: usize = 4096;

/// Records of one id that are not committed yet. Each holds the whole state, so further changes
/// share the next one.
pub const APPENDS_IN_FLIGHT_MAX: u8 = 8;

/// How long a request waits for the markers of the previous transaction, in ms. Then it gets
/// `CONCURRENT_TRANSACTIONS`, which clients retry.
pub const MARKER_WAIT_MS: u64 = 1_000;

/// Time after which the completion of a transaction gets a record of its own, in ms. A busy
/// producer's next record comes earlier. Without either, the next coordinator resends the markers.
pub const COMPLETION_DELAY_MS: u64 = 1_000;

/// Longest time for which markers wait to share the flush of the next transaction's first batches,
/// in ms. They wait no longer than their decision took to be committed.
pub const MARKER_LINGER_MAX_MS: u64 = 20;

/// Pause before a failed append is repeated, in ms.
pub const APPEND_RETRY_MS: u64 = 200;

/// The memory for idle ids, as a multiple of that for the ids in use. It is taken as they come.
pub const IDLE_MEMORY_FACTOR: usize = 7;

/// Ids that expire or are evicted at once, each with a tombstone.
pub const REMOVALS_MAX: usize = 512;

/// Least time between two searches for such ids, in ms.
pub const REMOVAL_PAUSE_MS: u64 = 1_000;

/// How long an id must have been idle to be evicted when the memory is full, in ms.
pub const EVICTION_IDLE_MS: u64 = 15 * 60 * 1_000;

/// Time between checks for expired ids, and from the load to the first, in ms. The delay gives a
/// wrong clock time to be set.
pub const EXPIRY_INTERVAL_MS: u64 = 60 * 60 * 1_000;

/// Longest pattern of ListTransactions in bytes. A longer one gets `INVALID_REGULAR_EXPRESSION`.
pub const PATTERN_BYTES_MAX: usize = 1024;
