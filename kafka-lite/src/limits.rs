//! Bounds of this crate: every count or length that bad input could otherwise choose.
//!
//! What it is        constants with unit, reason and what happens at the bound.
//! What it is not    settings of an operator: those have defaults in `daemon` and are checked
//!                   there.
//! Source            our measurements.

/// Bytes one batch may have after decompression, unless the caller says otherwise.
///
/// Only compacted topics, topics that refuse old timestamps, timestamp searches and readers of
/// records decompress. There is no bound on how much smaller the compressed batch is: Java
/// producers fill a batch by its estimated compressed size, so that 16 KiB may honestly hold many
/// megabytes of equal records. At the bound: refused with MESSAGE_TOO_LARGE, upon which producers
/// send smaller batches; what is stored already counts as one piece for searches and is kept by
/// compaction.
pub const DECOMPRESSED_BATCH_BYTES_MAX: usize = 32 << 20;

/// Record errors that one refused batch carries back to the client; further ones are not collected.
pub const RECORD_ERRORS_MAX: usize = 64;

/// Largest frame, in bytes after the length prefix, accepted before the first valid request of a
/// connection, unless it begins as a request that is served: what speaks another protocol cannot
/// make us reserve more. Beyond it: error, the connection closes.
pub const FRAME_BYTES_MAX_BEFORE_FIRST_REQUEST: usize = 64 * 1024;

/// Default of the largest frame, in bytes after the length prefix, on an accepted connection.
/// Beyond the configured value: error, the connection closes.
pub const FRAME_BYTES_MAX_DEFAULT: usize = 8 * 1024 * 1024;

/// Smallest request frame: key, version, correlation id, and the length of the client id.
pub const REQUEST_FRAME_BYTES_MIN: usize = 10;

/// Smallest response frame: the correlation id.
pub const RESPONSE_FRAME_BYTES_MIN: usize = 4;

/// Heap that one decoded message may ask for, in bytes, over all of its arrays together.
/// An element of one or two bytes on the wire can be a hundred in memory; this caps the sum.
/// Beyond it: error. Room for metadata of about 100,000 partitions.
pub const DECODED_HEAP_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Largest string of the 2-byte length form, in bytes. Longer: refused when encoding.
pub const SHORT_STRING_BYTES_MAX: usize = 32_767;

/// Record data of at least this many bytes goes into a reply by reference; less is copied,
/// because a piece of its own costs more in `writev` than the copy.
pub const SPLICE_BYTES_MIN: usize = 512;

const _: () = assert!(FRAME_BYTES_MAX_BEFORE_FIRST_REQUEST <= FRAME_BYTES_MAX_DEFAULT);
const _: () = assert!(REQUEST_FRAME_BYTES_MIN <= FRAME_BYTES_MAX_BEFORE_FIRST_REQUEST);

/// Batches remembered per producer and partition for duplicates; as many as a client keeps in
/// flight.
///
/// Part of the protocol: Kafka clients set `max.in.flight.requests.per.connection` to at most 5.
pub const PRODUCER_BATCHES: usize = 5;

/// Producers remembered per partition, unless the owner gives less.
///
/// An entry takes about 200 bytes. At the bound: the least recently used producer is forgotten; if
/// it writes again, any sequence is accepted.
pub const PRODUCERS_PER_PARTITION_MAX: usize = 1_000;

/// Aborted transactions remembered per partition; 32 bytes each, and part of every checkpoint.
///
/// At the bound: the oldest is dropped, and readers of that part of the log search for its marker.
pub const ABORTED_PER_PARTITION_MAX: usize = 256;

/// Time after its last append at which a producer is forgotten: Kafka's
/// `producer.id.expiration.ms`.
pub const PRODUCER_EXPIRATION_MS: i64 = 86_400_000;

/// Producer ids in one durable block, as in Kafka.
pub const PRODUCER_ID_BLOCK_COUNT: i64 = 1_000;

/// Ids left in the block at hand below which the next block is asked for.
pub const PRODUCER_IDS_LOW_COUNT: i64 = 100;

/// Fetch sessions per shard: Kafka's `max.incremental.fetch.session.cache.slots` is 1,000 per
/// broker.
///
/// At the bound: an idle or smaller session gives way, else the client gets no session.
pub const FETCH_SESSIONS_MAX: usize = 1_000;

/// Partitions in all fetch sessions of a shard together; one takes about 200 bytes.
///
/// At the bound: no session for a new fetch; a growing session is closed.
pub const FETCH_SESSION_PARTITIONS_MAX: usize = 50_000;

/// Time after which an unused session gives way to any new one, and an old one to a larger one.
pub const FETCH_SESSION_EVICTION_MS: i64 = 120_000;

const _: () = assert!(PRODUCER_IDS_LOW_COUNT < PRODUCER_ID_BLOCK_COUNT);
const _: () = assert!(FETCH_SESSIONS_MAX <= FETCH_SESSION_PARTITIONS_MAX);

/// Bytes of one config value; longer ones are refused with INVALID_CONFIG.
pub const CONFIG_VALUE_BYTES_MAX: usize = 4_096;

/// Bytes that the configs of all topics may have together, for each partition that the cluster may
/// have: five ordinary configs. At the bound, a new topic with configs and an alteration that makes
/// them larger are refused with POLICY_VIOLATION.
pub const CONFIG_BYTES_PER_PARTITION: usize = 512;

/// Bytes counted for a config besides its name and value. The first node of a topic's map is not
/// counted: the number of partitions bounds those.
pub const CONFIG_OVERHEAD_BYTES: usize = 64;

/// Bytes that a batch of the broker's own may always have, as in Kafka's metadata log; a larger one
/// is refused unless `max.message.bytes` allows it. A small `message.max.bytes` does not count.
pub const INTERNAL_BATCH_BYTES_MAX: u32 = 8 << 20;

/// Partitions of one topic; more are refused with INVALID_PARTITIONS.
pub const PARTITIONS_PER_TOPIC_MAX: usize = 10_000;

/// Partitions of all topics; more are refused with INVALID_PARTITIONS. The owner may set less.
pub const PARTITIONS_MAX: usize = 200_000;

/// Replicas of one partition; more are refused with INVALID_REPLICATION_FACTOR.
pub const REPLICAS_PER_PARTITION_MAX: usize = 9;

/// The default replication factor of a cluster that has at least this many nodes: the smallest
/// that keeps a majority when one node fails.
pub const CLUSTER_REPLICATION_FACTOR: usize = 3;

/// Bytes of one entry of the catalog, with its key; a larger one is refused with POLICY_VIOLATION.
pub const ENTRY_BYTES_MAX: usize = 64 << 10;

/// Bytes of the broker's own entries of the catalog, which every node keeps in memory. At the
/// bound, a change that adds bytes is refused with POLICY_VIOLATION.
pub const ENTRIES_BYTES_MAX: usize = 2 << 20;

/// Bytes of users, ACLs and quotas for each partition that the smallest node may have, so that they
/// follow its memory. At the bound, a change that adds bytes is refused with POLICY_VIOLATION.
pub const ACCESS_BYTES_PER_PARTITION: usize = 256;

/// Bytes that users, ACLs and quotas may have with any memory: about 10,000 ACLs.
pub const ACCESS_BYTES_MIN: usize = 2 << 20;

/// Bytes counted for an entry besides its key and value: two allocations and a slot in a map.
pub const ENTRY_OVERHEAD_BYTES: usize = 96;

const _: () = assert!(PARTITIONS_PER_TOPIC_MAX <= PARTITIONS_MAX);

/// `retention.bytes` of a new audit topic, about 300,000 records. A lower value is refused, so that
/// nobody can erase recent records through the topic's configs.
pub const AUDIT_RETENTION_BYTES_MIN: i64 = 64 << 20;

/// Iterations of SCRAM that a server may ask for: RFC 7677 asks for 4,096 at least, Kafka allows
/// 16,384 at most. Outside: the exchange fails. More would keep a slow core busy for seconds.
pub const SCRAM_ITERATIONS: std::ops::RangeInclusive<u32> = 4096..=65_536;

/// Bytes of a SCRAM token of a server. A longer one: the exchange fails.
pub const SCRAM_TOKEN_BYTES_MAX: usize = 4096;

/// Partitions of `__transaction_state`.
pub const TRANSACTION_PARTITION_COUNT: i32 = 4;
