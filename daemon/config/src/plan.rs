//! How the memory limit of the process is split.
//!
//! What it is        one table of named parts. The fixed part is for code, stacks, rings, the
//!                   allocator's own waste and the control thread; the rest belongs to the shards
//!                   in equal parts, each split by the shares below.
//! Invariants        1. fixed part and shares together never exceed the limit. What is derived from
//!                      a share (kept buffers, first batches, long lists and polls, active indexes)
//!                      lies on top: see `pressure`.
//!                   2. with 130 MB on one shard every budget is large enough for one request of
//!                      the default size.

use kafka_lite::limits::DECOMPRESSED_BATCH_BYTES_MAX;
use mirror::limits::{BATCH_BYTES_DEFAULT, BATCH_EXPANSION_MAX};

use crate::Config;
use crate::limits::REQUEST_ELEMENTS_PER_PARTITION;

/// Bytes for the process itself: code in use, control thread, logs, allocator waste. The kernel may
/// map more of the binary than that. It can reclaim those pages, and `pressure` counts them.
const FIXED_PROCESS_BYTES: u64 = 20 * 1024 * 1024;

/// Bytes for each shard's thread, ring, journal buffers and helper threads.
const FIXED_SHARD_BYTES: u64 = 6 * 1024 * 1024;

/// Least bytes for the budgets of a shard. Fewer: the start is refused.
const SHARD_BUDGETS_BYTES_MIN: u64 = 16 * 1024 * 1024;

/// Share of each budget in per cent of a shard's part, with what happens when it is used up.
const REQUESTS_PERCENT: u64 = 17; // sockets are not read
const RESPONSES_PERCENT: u64 = 9; // fetches return less
const APPEND_BUFFERS_PERCENT: u64 = 12; // buffers are written back early, produce waits
const BATCH_CACHE_PERCENT: u64 = 2; // the oldest is evicted
const INDEXES_PERCENT: u64 = 2; // closed segments' indexes are read from disk
const PARTITIONS_PERCENT: u64 = 30; // topic creation is refused
const CONNECTIONS_PERCENT: u64 = 3; // further connections keep a small read buffer
const GROUPS_PERCENT: u64 = 2; // joining is refused
const TRANSACTIONAL_IDS_PERCENT: u64 = 1; // idle ids are evicted, then new ones refused
const FETCH_SESSIONS_PERCENT: u64 = 2; // fetches name all their partitions each time
const PRODUCERS_PERCENT: u64 = 1; // the least recently used producer id is forgotten
const MQTT_PERCENT: u64 = 17; // new MQTT connections are refused
const COMPACTION_PERCENT: u64 = 2; // the key map slides over the log in more rounds

const _: () = assert!(
    REQUESTS_PERCENT
        + RESPONSES_PERCENT
        + APPEND_BUFFERS_PERCENT
        + BATCH_CACHE_PERCENT
        + INDEXES_PERCENT
        + PARTITIONS_PERCENT
        + CONNECTIONS_PERCENT
        + GROUPS_PERCENT
        + TRANSACTIONAL_IDS_PERCENT
        + FETCH_SESSIONS_PERCENT
        + PRODUCERS_PERCENT
        + MQTT_PERCENT
        + COMPACTION_PERCENT
        == 100
);

/// What idle Kafka connections may take, in per cent of the process's limit, whatever the number of
/// shards and mirrors. It is not taken from the shares: it fits below the resident memory at which
/// backpressure starts even with all partitions and MQTT clients, and requests then wait earlier.
const IDLE_CONNECTIONS_PERCENT: u64 = 14;

/// What mirrors get of a shard's part before the others share the rest, in per cent. Only where the
/// configuration has a mirror: others pay nothing for it.
const MIRROR_PERCENT: u64 = 23;

/// Share of each purpose in per cent of the mirrors' part, with what happens when it is used up.
const MIRROR_KEPT_PERCENT: u64 = 25; // lanes read no further until the centre acknowledges
const MIRROR_READS_PERCENT: u64 = 15; // reads of the source wait for one another
const MIRROR_RESPONSES_PERCENT: u64 = 36; // sockets to the centre are not read
const MIRROR_LANES_PERCENT: u64 = 24; // see `mirror_lanes_max`

const _: () = assert!(
    MIRROR_KEPT_PERCENT + MIRROR_READS_PERCENT + MIRROR_RESPONSES_PERCENT + MIRROR_LANES_PERCENT
        == 100
);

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

/// Where a shard has more memory than a gateway, partitions get this much and
/// [`MORE_PARTITIONS_PERCENT`] of the shard's part; the rest of their share goes to the cache.
const PARTITIONS_BYTES: u64 = 64 * 1024 * 1024;
const MORE_PARTITIONS_PERCENT: u64 = 10;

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
    /// State of partitions that are open.
    pub partitions_bytes: u64,
    /// Large read buffers of Kafka connections.
    pub connections_bytes: u64,
    /// Kafka connections themselves; see `IDLE_CONNECTIONS_PERCENT`.
    idle_connections_bytes: u64,
    /// Groups and their members.
    pub groups_bytes: u64,
    /// Transactional ids and their partitions.
    pub transactional_ids_bytes: u64,
    /// Partitions in fetch sessions.
    pub fetch_sessions_bytes: u64,
    /// Producer ids.
    pub producers_bytes: u64,
    /// MQTT connections and their sessions.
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
        let partitions_share = share(PARTITIONS_PERCENT);
        let partitions_bytes =
            partitions_share.min(PARTITIONS_BYTES + share(MORE_PARTITIONS_PERCENT));
        Self {
            shard_bytes,
            requests_bytes: share(REQUESTS_PERCENT),
            waiting_appends_bytes: share(REQUESTS_PERCENT) * shards.min(2),
            responses_bytes: share(RESPONSES_PERCENT),
            append_buffers_bytes: share(APPEND_BUFFERS_PERCENT),
            batch_cache_bytes: share(BATCH_CACHE_PERCENT) + partitions_share - partitions_bytes,
            indexes_bytes: share(INDEXES_PERCENT),
            partitions_bytes,
            connections_bytes: share(CONNECTIONS_PERCENT),
            idle_connections_bytes: percent_of(
                process_bytes.div_euclid(shards),
                IDLE_CONNECTIONS_PERCENT,
            ),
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

    /// What mirrors take while there are any. If the plan has no part for them, they borrow it.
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

    /// Lanes of all mirrors: one for each partition that fits beside them. Those beyond the
    /// mirrors' part, at [`LANE_BYTES`] each, come on top of the budgets.
    pub fn mirror_lanes_max(&self) -> u64 {
        let planned = percent_of(self.mirrors_need_bytes(), MIRROR_LANES_PERCENT);
        planned.div_euclid(LANE_BYTES).max(self.partitions_max())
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

    /// Connections that fit their budget: [`CONNECTION_BYTES`] each.
    pub fn connections_max(&self) -> u64 {
        self.idle_connections_bytes.div_euclid(CONNECTION_BYTES)
    }

    /// Partitions that fit their budget: [`PARTITION_BYTES`] each, or [`REPLICA_BYTES`].
    pub fn partitions_max(&self) -> u64 {
        let each = match self.peers_bytes {
            0 => PARTITION_BYTES,
            _ => REPLICA_BYTES,
        };
        self.partitions_bytes.div_euclid(each)
    }

    /// Elements that all arrays of one request may have together, on a node of `shards` shards.
    pub fn request_elements_max(&self, shards: u16) -> usize {
        let elements = self.partitions_max() * u64::from(shards) * REQUEST_ELEMENTS_PER_PARTITION;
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
            ("partitions", self.partitions_bytes),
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

    /// MQTT connections that fit their budget: [`MQTT_CONNECTION_BYTES`] each.
    pub fn mqtt_connections_max(&self) -> u64 {
        self.mqtt_bytes.div_euclid(MQTT_CONNECTION_BYTES)
    }

    /// HTTP connections that fit three quarters of MQTT's budget: [`HTTP_CONNECTION_BYTES`] each.
    pub fn http_connections_max(&self) -> u64 {
        percent_of(self.mqtt_bytes, 75).div_euclid(HTTP_CONNECTION_BYTES)
    }
}

/// Memory of one Kafka connection in bytes while nothing is in flight, with the small read buffer.
pub const CONNECTION_BYTES: u64 = 8 * 1024;

/// Memory of one HTTP connection in bytes: its buffers, its task and a small body.
pub const HTTP_CONNECTION_BYTES: u64 = 32 * 1024;

/// Memory of one partition of a fetch session in bytes.
pub const FETCH_SESSION_PARTITION_BYTES: u64 = 200;

/// Memory of one partition in bytes: 1,930 were measured for one without records (its Raft group,
/// log, places in tables, catalog), the rest is for its active segment and the copy of its state
/// that a checkpoint makes.
pub const PARTITION_BYTES: u64 = 3 * 1024;

/// Memory of one partition in a cluster, in bytes: a leader also tracks its followers, and every
/// node knows the leader. Followers count the same, since one node may have to lead everything.
pub const REPLICA_BYTES: u64 = 4 * 1024;

/// Memory of one lane of a mirror in bytes while nothing is in flight: its state, the watch on its
/// partition, and its progress and marks in the table of the state topic.
pub const LANE_BYTES: u64 = 3 * 1024;

fn percent_of(bytes: u64, percent: u64) -> u64 {
    (bytes * percent).div_euclid(100)
}

/// Memory of one MQTT connection in bytes while nothing is in flight. Measured with 4,500 of them:
/// 2,060 after CONNECT, 2,690 after a publish, 2,510 with a subscription, 3,250 with a subscription
/// and a session that outlives the connection.
pub const MQTT_CONNECTION_BYTES: u64 = 3_300;

/// Memory of a partition that is read for an MQTT subscriber and has nothing new, in bytes.
/// Measured with 20,000 of them: 2,000 on one shard, 2,800 on two.
pub const MQTT_SOURCE_BYTES: u64 = 2_500;

#[cfg(test)]
mod tests {
    use crate::plan::ShardPlan;

    #[test]
    fn a_gateway_has_room_for_a_default_frame_and_two_thousand_connections() {
        let plan = ShardPlan::new(130 * 1000 * 1000, 1, false);
        assert!(plan.requests_bytes >= 2 * 8 * 1024 * 1024, "{plan:?}");
        assert!(plan.responses_bytes >= 8 * 1024 * 1024, "{plan:?}");
        assert!(
            plan.connections_max() >= 2_000,
            "{}",
            plan.connections_max()
        );
        let mqtt = plan.mqtt_connections_max();
        assert!(mqtt >= 5_000, "{mqtt}");
        let partitions = plan.partitions_max();
        assert!(partitions >= 10_000, "{partitions}");
        // One consumer of all of them has a session.
        assert!(plan.fetch_session_partitions_max() >= 10_000, "{plan:?}");
    }

    #[test]
    fn a_gateway_with_a_mirror_gives_it_24_megabytes_and_still_has_room() {
        let plan = ShardPlan::new(130 * 1000 * 1000, 1, true);
        assert!(plan.mirror_bytes <= 24_000_000, "{plan:?}");
        assert!(plan.mirror_kept_bytes() >= 5 << 20, "{plan:?}");
        assert!(plan.mirror_lanes_max() >= 7_700, "{plan:?}");
        assert!(plan.connections_max() >= 2_000, "{plan:?}");
        assert!(plan.partitions_max() >= 7_500, "{plan:?}");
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
        assert!(plan.partitions_max() >= 6_000, "{plan:?}");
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
                + plan.partitions_bytes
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
