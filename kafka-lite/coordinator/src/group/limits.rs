//! Every bound of the group coordinator, with what happens at it.
//!
//! These are the ceilings of one [`Coordinator`](super::Coordinator), that is of one shard. An
//! owner may set smaller ones in [`Options`](super::Options).

/// Groups of one coordinator. At the bound a join that would create a group is answered
/// GROUP_MAX_SIZE_REACHED and a commit that would create one INVALID_COMMIT_OFFSET_SIZE.
pub const GROUPS_MAX: usize = 10_000;

/// Members, with those that were only given an id, of all groups of one coordinator. At the bound a
/// new member is answered GROUP_MAX_SIZE_REACHED.
pub const MEMBERS_MAX: usize = 20_000;

/// Protocols that one member may propose. Kafka's clients send one to four. More are answered
/// INCONSISTENT_GROUP_PROTOCOL.
pub const PROTOCOLS_PER_MEMBER_MAX: usize = 64;

/// Bytes of all proposed protocols of one member, names and metadata. Kafka Streams sends more than
/// 64 KiB. A larger join is answered GROUP_MAX_SIZE_REACHED.
pub const MEMBER_METADATA_BYTES_MAX: usize = 1 << 20;

/// Bytes of a group id, member id, instance id, client id, host, protocol name or topic name. A
/// longer group id is answered INVALID_GROUP_ID, a longer other name in a join
/// GROUP_MAX_SIZE_REACHED, a longer topic name INVALID_COMMIT_OFFSET_SIZE.
pub const NAME_BYTES_MAX: usize = 8_192;

/// Least time that a rebalance waits for its members, ms: a shorter one would only wake the
/// coordinator again and again while a static member is away.
pub const REBALANCE_TIMEOUT_MIN_MS: u64 = 100;

/// Time for a client whose connection was lost while its join was held, ms: a bad link is back by
/// then, and a dead client shall not keep the others for the time of its session.
pub const REJOIN_TIMEOUT_MS: u64 = 5_000;

/// Committed offsets of one group. A commit of a further partition is answered
/// INVALID_COMMIT_OFFSET_SIZE on that partition.
pub const OFFSETS_PER_GROUP_MAX: usize = 50_000;

/// Bytes of the names and metadata in the records of one commit: what a batch of the broker's own
/// may always have ([`kafka_lite::limits::INTERNAL_BATCH_BYTES_MAX`]). Each
/// record names the group anew, so that a short request can ask for large ones. A larger commit is
/// answered INVALID_COMMIT_OFFSET_SIZE before its records are built.
pub const COMMIT_BYTES_MAX: usize = 8 << 20;

/// Bytes of groups, members and offsets of one coordinator at which nothing new is let in: a new
/// member is answered GROUP_MAX_SIZE_REACHED, a commit of further partitions or of longer metadata
/// INVALID_COMMIT_OFFSET_SIZE. What is held stays, and who has a place goes on: commits of the same
/// partitions always fit; subscriptions and assignments of members may go half above the bound,
/// where a join is answered GROUP_MAX_SIZE_REACHED and an assignment COORDINATOR_NOT_AVAILABLE.
/// A group with committed offsets takes new members and partitions up to a quarter above it.
///
/// Appends in flight do not count here. They may hold as many bytes again: see
/// [`APPENDS_IN_FLIGHT_MAX`].
pub const MEMORY_BYTES_MAX: usize = 16 << 20;

/// Appends to `__consumer_offsets` in flight. At the bound, or when they hold more bytes than
/// [`Options::memory_bytes_max`](super::Options::memory_bytes_max), requests that need one are
/// answered COORDINATOR_NOT_AVAILABLE (clients retry), and what the coordinator starts by itself
/// waits.
pub const APPENDS_IN_FLIGHT_MAX: usize = 4_096;

/// While an early commit has not become durable for this long, further commits wait for the log. On
/// flash it may wait a second for a flush.
pub const EARLY_COMMIT_AGE_MS_MAX: u64 = 2_000;

/// Tombstones in one append. More are split over several appends, so that a batch stays below the
/// smallest `max.message.bytes` of a gateway.
pub const TOMBSTONES_PER_APPEND_MAX: usize = 1_000;

/// Bytes counted for a group besides its names, members and offsets.
pub const GROUP_OVERHEAD_BYTES: usize = 512;

/// Bytes counted for a member besides its names, metadata and assignment.
pub const MEMBER_OVERHEAD_BYTES: usize = 512;

/// Bytes counted for an offset besides its metadata.
pub const OFFSET_OVERHEAD_BYTES: usize = 128;

/// Bytes counted for an offset in an open transaction besides its topic name and metadata. These
/// may go half above [`MEMORY_BYTES_MAX`], where a commit is answered COORDINATOR_NOT_AVAILABLE.
pub const UNDECIDED_OFFSET_OVERHEAD_BYTES: usize = 192;

/// Bytes counted for a member of a consumer group besides its names and partitions.
pub const CONSUMER_MEMBER_OVERHEAD_BYTES: usize = 1_536;

/// Bytes counted for each topic name of such a member besides its text.
pub const TOPIC_NAME_OVERHEAD_BYTES: usize = 64;

/// Bytes of the unused slots in the maps of any group. No limit counts these or the next two.
pub const GROUP_MAPS_BYTES: usize = 900;

/// The same for the maps of its members, if it has any.
pub const MEMBER_MAPS_BYTES: usize = 2_700;

/// The same for the offsets of each topic in a group.
pub const OFFSET_MAP_BYTES: usize = 400;

/// Bytes counted for each partition that a consumer group subscribes to: its places in the target
/// and current assignments. A heartbeat that would exceed the memory is answered
/// GROUP_MAX_SIZE_REACHED.
pub const CONSUMER_PARTITION_BYTES: usize = 160;

/// Bytes counted for a record or a reply of a consumer group that waits for an append.
pub const PENDING_WRITE_BYTES: usize = 96;

/// Milliseconds after which a consumer group repeats a failed append.
pub const APPEND_RETRY_MS: u64 = 1_000;

/// Bytes of a compiled subscription, which is held only during one heartbeat. A larger one is
/// answered INVALID_REGULAR_EXPRESSION.
pub const REGEX_BYTES_MAX: usize = 256 << 10;

const _: () = assert!(MEMBER_METADATA_BYTES_MAX < MEMORY_BYTES_MAX);
const _: () = assert!(GROUPS_MAX * GROUP_OVERHEAD_BYTES < MEMORY_BYTES_MAX);
// A length in Kafka's non-flexible formats is an i16.
const _: () = assert!(NAME_BYTES_MAX < 32_767);
const _: () = assert!(TOMBSTONES_PER_APPEND_MAX < OFFSETS_PER_GROUP_MAX);

/// The limit that made the coordinator refuse a request. Responses carry only an error code, which
/// several limits share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupLimit {
    /// [`MEMORY_BYTES_MAX`], or the smaller bound of the options.
    Memory,
    /// [`GROUPS_MAX`], [`MEMBERS_MAX`] or [`OFFSETS_PER_GROUP_MAX`].
    Count,
    /// [`MEMBER_METADATA_BYTES_MAX`], [`NAME_BYTES_MAX`], [`PROTOCOLS_PER_MEMBER_MAX`] or
    /// [`COMMIT_BYTES_MAX`].
    RequestSize,
    /// `offset.metadata.max.bytes`.
    OffsetMetadata,
    /// `group.min.session.timeout.ms` or `group.max.session.timeout.ms`.
    SessionTimeout,
    /// [`APPENDS_IN_FLIGHT_MAX`].
    AppendsInFlight,
    /// Nothing was refused, but unused groups were deleted for a new one of their series.
    Evicted,
}
