//! The budgets of a shard's traffic, and the size of the pool.
//!
//! What it is        one table of named parts. The fixed part is for code, stacks, rings, the
//!                   allocator's own waste and the control thread; the rest belongs to the shards
//!                   in equal parts, of which each budget is a share. What stays has no share: it
//!                   reserves from the [pool](crate::pool).
//! Invariants        1. the budgets overlap the pool, and shrink when the process comes near its
//!                      limit: see `pressure`. Those that cannot shrink lie outside the pool.
//!                   2. with 130 MB on one shard every budget is large enough for one request of
//!                      the default size.

use kafka_lite::limits::DECOMPRESSED_BATCH_BYTES_MAX;
use mirror_policy::limits::{BATCH_BYTES_DEFAULT, BATCH_EXPANSION_MAX};

use crate::Config;
use crate::limits::REQUEST_ELEMENTS_PER_PARTITION;

/// Bytes for the process itself: code in use, control thread, logs, allocator waste. The kernel may
/// map more of the binary than that. It can reclaim those pages, and `pressure` counts them.
const FIXED_PROCESS_BYTES: u64 = 20 * 1024 * 1024;

/// Bytes for each shard's thread, ring, journal buffers and helper threads.
const FIXED_SHARD_BYTES: u64 = 6 * 1024 * 1024;

/// A full pool leaves a sixteenth of the memory, up to this, to the process itself and the receive
/// queues of a burst. The kernel can reclaim the rest of [`FIXED_PROCESS_BYTES`].
const OUTSIDE_POOL_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// Least bytes for the budgets of a shard. Fewer: the start is refused.
const SHARD_BUDGETS_BYTES_MIN: u64 = 16 * 1024 * 1024;

/// Share of each budget in per cent of a shard's part, with what happens when it is used up.
const REQUESTS_PERCENT: u64 = 17; // sockets are not read
const RESPONSES_PERCENT: u64 = 9; // fetches return less
const APPEND_BUFFERS_PERCENT: u64 = 12; // buffers are written back early, produce waits
const BATCH_CACHE_PERCENT: u64 = 2; // the oldest is evicted
const INDEXES_PERCENT: u64 = 2; // closed segments' indexes are read from disk
const CONNECTIONS_PERCENT: u64 = 3; // further connections keep a small read buffer
const GROUPS_PERCENT: u64 = 2; // joining is refused
const TRANSACTIONAL_IDS_PERCENT: u64 = 1; // idle ids are evicted, then new ones refused
const FETCH_SESSIONS_PERCENT: u64 = 2; // fetches name all their partitions each time
const PRODUCERS_PERCENT: u64 = 1; // the least recently used producer id is forgotten
const MQTT_PERCENT: u64 = 17; // messages for subscribers wait in the log
const COMPACTION_PERCENT: u64 = 2; // the key map slides over the log in more rounds

/// What mirrors get of a shard's part before the others share the rest, in per cent. Only where the
/// configuration has a mirror: others pay nothing for it.
const MIRROR_PERCENT: u64 = 23;

/// Share of each purpose in per cent of the mirrors' part, with what happens when it is used up.
const MIRROR_KEPT_PERCENT: u64 = 25; // lanes read no further until the centre acknowledges
const MIRROR_READS_PERCENT: u64 = 15; // reads of the source wait for one another
const MIRROR_RESPONSES_PERCENT: u64 = 36; // sockets to the centre are not read

/// What the links to other nodes get of a shard's part before the others share the rest, in per
/// cent. Only in a cluster.
const PEERS_PERCENT: u64 = 12;

/// Share of each purpose in per cent of the links' part, with what happens when it is used up.
const PEER_RECEIVE_PERCENT: u64 = 40; // data links are not read
const PEER_SEND_PERCENT: u64 = 40; // fewer batches are read for one write
const PEER_CALLS_PERCENT: u64 = 20; // request links are not read

const _: () = assert!(PEER_RECEIVE_PERCENT + PEER_SEND_PERCENT + PEER_CALLS_PERCENT == 100);

/// What tiered storage gets of a shard's part before the others share the rest, in per cent. Only
/// with `[tier]`. Objects are smaller and readers take turns when it is short.
const TIER_PERCENT: u64 = 7;

/// Where a shard has more memory than a gateway, its cache also gets this many per cent, less
/// [`MORE_CACHE_START_BYTES`].
const MORE_CACHE_PERCENT: u64 = 20;
const MORE_CACHE_START_BYTES: u64 = 64 * 1024 * 1024;

/// Bytes of a shard's part for each partition of [`ShardPlan::partition_scale`].
const BYTES_PER_PARTITION: u64 = 10 * 1024;

/// The size of the pool in a process of `process_bytes`.
pub fn pool_bytes(process_bytes: u64, shards: u16) -> u64 {
    let plan = ShardPlan::new(process_bytes, shards, false);
    let more_cache_bytes =
        plan.batch_cache_bytes - percent_of(plan.shard_bytes, BATCH_CACHE_PERCENT);
    let shard_bytes = FIXED_SHARD_BYTES + plan.append_buffers_bytes + more_cache_bytes;
    let outside_bytes = (process_bytes >> 4).min(OUTSIDE_POOL_BYTES_MAX);
    process_bytes.saturating_sub(outside_bytes + u64::from(shards) * shard_bytes)
}

/// Bytes of each budget of one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardPlan {
    /// All budgets together.
    pub shard_bytes: u64,
    /// Requests from the socket until their answer is written.
    pub requests_bytes: u64,
    /// The requests of this shard and of one other: what clients still wait for fits.
    pub waiting_appends_bytes: u64,
    /// Answers that handlers build.
    pub responses_bytes: u64,
    /// What is not in a segment yet.
    pub append_buffers_bytes: u64,
    /// Recent batches for consumers at the end of the log.
    pub batch_cache_bytes: u64,
    /// Offset and time indexes.
    pub indexes_bytes: u64,
    /// Large read buffers of Kafka connections.
    pub connections_bytes: u64,
    /// Groups and their members.
    pub groups_bytes: u64,
    /// Transactional ids and their partitions.
    pub transactional_ids_bytes: u64,
    /// Partitions in fetch sessions.
    pub fetch_sessions_bytes: u64,
    /// Producer ids.
    pub producers_bytes: u64,
    /// What waits for MQTT subscribers; several budgets are fractions of it.
    pub mqtt_bytes: u64,
    /// The key map of compaction.
    pub compaction_bytes: u64,
    /// Everything of the mirrors; 0 where there is none.
    pub mirror_bytes: u64,
    /// The links to other nodes; 0 on a single node.
    pub peers_bytes: u64,
    /// Uploads and downloads of tiered storage; 0 without `[tier]`.
    pub tier_bytes: u64,
}

impl ShardPlan {
    /// The part of one of `shards` shards in a process of `process_bytes` with this configuration.
    pub fn of(config: &Config, process_bytes: u64, shards: u16) -> Self {
        let has_mirrors = !config.mirrors.is_empty();
        let parts = (
            has_mirrors,
            config.cluster.is_some(),
            config.tier.is_configured(),
        );
        Self::with_parts(process_bytes, shards, parts)
    }

    /// As [`ShardPlan::of`], for a single node with or without mirrors.
    pub fn new(process_bytes: u64, shards: u16, has_mirrors: bool) -> Self {
        Self::split(process_bytes, shards, has_mirrors, false)
    }

    /// As [`ShardPlan::of`], without a tier.
    pub fn split(process_bytes: u64, shards: u16, has_mirrors: bool, has_peers: bool) -> Self {
        Self::with_parts(process_bytes, shards, (has_mirrors, has_peers, false))
    }

    /// As [`ShardPlan::of`], from the three facts that matter.
    pub fn with_parts(
        process_bytes: u64,
        shards: u16,
        (has_mirrors, has_peers, has_tier): (bool, bool, bool),
    ) -> Self {
        let shards = u64::from(shards.max(1));
        let fixed = FIXED_PROCESS_BYTES + shards * FIXED_SHARD_BYTES;
        let shard_bytes = process_bytes.saturating_sub(fixed).div_euclid(shards);
        let mirror_bytes = match has_mirrors {
            true => percent_of(shard_bytes, MIRROR_PERCENT),
            false => 0,
        };
        let peers_bytes = match has_peers {
            true => percent_of(shard_bytes, PEERS_PERCENT),
            false => 0,
        };
        let tier_bytes = u64::from(has_tier) * percent_of(shard_bytes, TIER_PERCENT);
        let shared_bytes = shard_bytes - mirror_bytes - peers_bytes - tier_bytes;
        let share = |percent: u64| percent_of(shared_bytes, percent);
        let more_cache_bytes = share(MORE_CACHE_PERCENT).saturating_sub(MORE_CACHE_START_BYTES);
        Self {
            shard_bytes,
            requests_bytes: share(REQUESTS_PERCENT),
            waiting_appends_bytes: share(REQUESTS_PERCENT) * shards.min(2),
            responses_bytes: share(RESPONSES_PERCENT),
            append_buffers_bytes: share(APPEND_BUFFERS_PERCENT),
            batch_cache_bytes: share(BATCH_CACHE_PERCENT) + more_cache_bytes,
            indexes_bytes: share(INDEXES_PERCENT),
            connections_bytes: share(CONNECTIONS_PERCENT),
            groups_bytes: share(GROUPS_PERCENT),
            transactional_ids_bytes: share(TRANSACTIONAL_IDS_PERCENT),
            fetch_sessions_bytes: share(FETCH_SESSIONS_PERCENT),
            producers_bytes: share(PRODUCERS_PERCENT),
            mqtt_bytes: share(MQTT_PERCENT),
            compaction_bytes: share(COMPACTION_PERCENT),
            mirror_bytes,
            peers_bytes,
            tier_bytes,
        }
    }

    /// Shards that a process of `process_bytes` has room for; 0 if not even one.
    pub fn shards_max(process_bytes: u64) -> u64 {
        process_bytes
            .saturating_sub(FIXED_PROCESS_BYTES)
            .div_euclid(FIXED_SHARD_BYTES + SHARD_BUDGETS_BYTES_MIN)
    }

    /// Largest request that a shard may let in, in bytes: one that exceeds its budget is served
    /// alone, and then the shard's other budgets leave it half of the whole.
    pub fn request_bytes_max(&self) -> u64 {
        (self.shard_bytes - self.mirror_bytes - self.peers_bytes - self.tier_bytes).div_euclid(2)
    }

    /// Bytes that a produced batch may have after decompression, where its records are looked at.
    /// They are no budget's: they are there for less than one turn of the shard.
    pub fn decompressed_bytes_max(&self) -> usize {
        let share = usize::try_from(self.shard_bytes.div_euclid(8)).unwrap_or(usize::MAX);
        share.min(DECOMPRESSED_BATCH_BYTES_MAX)
    }

    /// The same for a stored batch, which can no longer be refused. Even a small shard reads the
    /// largest that a gateway's mirror sends, with a margin for its last record.
    pub fn stored_decompressed_bytes_max(&self) -> usize {
        let of_mirror = (BATCH_EXPANSION_MAX + 1) * BATCH_BYTES_DEFAULT;
        self.decompressed_bytes_max().max(of_mirror)
    }

    /// Bytes of freed buffers that the shard keeps for reuse, of frames and of transfers each.
    pub fn kept_buffer_bytes(&self) -> usize {
        usize::try_from(self.requests_bytes >> 1).unwrap_or(usize::MAX)
    }

    /// What mirrors take while there are any, even if the plan has no part for them.
    pub fn mirrors_need_bytes(&self) -> u64 {
        percent_of(self.shard_bytes, MIRROR_PERCENT)
    }

    /// Bytes of batches that all mirrors of the shard keep until the centre acknowledges them.
    pub fn mirror_kept_bytes(&self) -> u64 {
        percent_of(self.mirrors_need_bytes(), MIRROR_KEPT_PERCENT)
    }

    /// Bytes of source batches that the mirrors of the shard may be reading at once.
    pub fn mirror_reads_bytes(&self) -> u64 {
        percent_of(self.mirrors_need_bytes(), MIRROR_READS_PERCENT)
    }

    /// Bytes of large responses from remote clusters that the shard may hold at once.
    pub fn mirror_responses_bytes(&self) -> u64 {
        percent_of(self.mirrors_need_bytes(), MIRROR_RESPONSES_PERCENT)
    }

    /// Bytes of replicated batches that the shard has received and not yet stored.
    pub fn peer_receive_bytes(&self) -> u64 {
        percent_of(self.peers_bytes, PEER_RECEIVE_PERCENT)
    }

    /// Bytes of replicated batches that the shard is writing to all its peers together.
    pub fn peer_send_bytes(&self) -> u64 {
        percent_of(self.peers_bytes, PEER_SEND_PERCENT)
    }

    /// Bytes of calls from other nodes that the shard works on at once.
    pub fn peer_calls_bytes(&self) -> u64 {
        percent_of(self.peers_bytes, PEER_CALLS_PERCENT)
    }

    /// The partitions of a large site, about 10,000 at 130 MB. It sizes the tables and requests
    /// that grow with partitions, and limits no partitions itself.
    pub fn partition_scale(&self) -> u64 {
        self.shard_bytes.div_euclid(BYTES_PER_PARTITION)
    }

    /// Elements that all arrays of one request may have together, on a node of `shards` shards.
    pub fn request_elements_max(&self, shards: u16) -> usize {
        let elements = self.partition_scale() * u64::from(shards) * REQUEST_ELEMENTS_PER_PARTITION;
        usize::try_from(elements).unwrap_or(usize::MAX)
    }

    /// Partitions of all fetch sessions that fit their budget: [`FETCH_SESSION_PARTITION_BYTES`]
    /// each.
    pub fn fetch_session_partitions_max(&self) -> usize {
        let fitting = self
            .fetch_sessions_bytes
            .div_euclid(FETCH_SESSION_PARTITION_BYTES);
        usize::try_from(fitting).unwrap_or(usize::MAX)
    }

    /// The shares that their users account for themselves, with their names.
    pub fn self_accounted(&self) -> [(&'static str, u64); 13] {
        [
            ("append_buffers", self.append_buffers_bytes),
            ("batch_cache", self.batch_cache_bytes),
            ("indexes", self.indexes_bytes),
            // They have no share of their own.
            ("partitions", self.shard_bytes),
            ("connections", self.connections_bytes),
            ("groups", self.groups_bytes),
            ("transactional_ids", self.transactional_ids_bytes),
            ("fetch_sessions", self.fetch_sessions_bytes),
            ("producers", self.producers_bytes),
            ("mqtt", self.mqtt_bytes),
            ("compaction", self.compaction_bytes),
            ("mirrors", self.mirror_bytes),
            ("tier", self.tier_bytes),
        ]
    }
}

/// Memory of one partition of a fetch session in bytes.
pub const FETCH_SESSION_PARTITION_BYTES: u64 = 200;

fn percent_of(bytes: u64, percent: u64) -> u64 {
    (bytes * percent).div_euclid(100)
}

#[cfg(test)]
mod tests {
    use crate::plan::ShardPlan;

    #[test]
    fn a_gateway_has_budgets_for_a_default_frame_and_ten_thousand_partitions() {
        let plan = ShardPlan::new(130 * 1000 * 1000, 1, false);
        assert!(plan.requests_bytes >= 2 * 8 * 1024 * 1024, "{plan:?}");
        assert!(plan.responses_bytes >= 8 * 1024 * 1024, "{plan:?}");
        assert!(plan.request_elements_max(1) >= 80_000, "{plan:?}");
        // One consumer of all of them has a session.
        assert!(plan.fetch_session_partitions_max() >= 10_000, "{plan:?}");
    }

    #[test]
    fn a_gateway_with_a_mirror_gives_it_24_megabytes_and_still_has_room() {
        let plan = ShardPlan::new(130 * 1000 * 1000, 1, true);
        assert!(plan.mirror_bytes <= 24_000_000, "{plan:?}");
        assert!(plan.mirror_kept_bytes() >= 5 << 20, "{plan:?}");
        // One answer of the largest size that the mirror takes.
        assert!(plan.mirror_responses_bytes() >= 8 << 20);
        let none = ShardPlan::new(130 * 1000 * 1000, 1, false);
        assert_eq!(none.mirror_bytes, 0);
        assert_eq!(none.mirrors_need_bytes(), plan.mirror_bytes);
    }

    #[test]
    fn a_gateway_in_a_cluster_takes_12_megabytes_for_its_links_from_the_other_shares() {
        let alone = ShardPlan::new(130_000_000, 1, false);
        let plan = ShardPlan::split(130_000_000, 1, false, true);
        assert_eq!(alone.peers_bytes, 0);
        assert!((12_000_000..13_000_000).contains(&plan.peers_bytes));
        assert!(plan.requests_bytes < alone.requests_bytes);
        assert!(plan.peer_calls_bytes() >= 2 << 20, "{plan:?}");
        let smallest = ShardPlan::split(crate::limits::MEMORY_BYTES_MIN, 1, false, true);
        assert!(smallest.request_bytes_max() >= 8 << 20, "{smallest:?}");
    }

    #[test]
    fn shards_and_requests_that_do_not_fit_are_known_beforehand() {
        assert_eq!(ShardPlan::shards_max(crate::limits::MEMORY_BYTES_MIN), 1);
        assert_eq!(ShardPlan::shards_max(130_000_000), 4);
        assert_eq!(ShardPlan::shards_max(0), 0);
        for (memory, shards) in [(crate::limits::MEMORY_BYTES_MIN, 1), (130_000_000, 4)] {
            let plan = ShardPlan::new(memory, shards, false);
            assert!(plan.request_bytes_max() >= 8 << 20, "{plan:?}");
        }
    }

    #[test]
    fn the_parts_of_all_shards_stay_inside_the_limit() {
        for (shards, has_mirrors) in [(1, false), (2, true), (16, false), (64, true)] {
            let limit = 4 << 30;
            let plan = ShardPlan::new(limit, shards, has_mirrors);
            let sum = plan.requests_bytes
                + plan.responses_bytes
                + plan.append_buffers_bytes
                + plan.batch_cache_bytes
                + plan.indexes_bytes
                + plan.connections_bytes
                + plan.groups_bytes
                + plan.transactional_ids_bytes
                + plan.fetch_sessions_bytes
                + plan.producers_bytes
                + plan.mqtt_bytes
                + plan.compaction_bytes
                + plan.mirror_bytes;
            assert!(sum * u64::from(shards) <= limit, "{shards}");
        }
    }
}
