//! Housekeeping of one shard: what nobody waits for.
//!
//! What it is        tasks of low priority: [`retention`] (time, bytes, idle logs; with [`room`]),
//!                   [`pack`], [`compaction`] and [`scrub`]. They say when; the rules are
//!                   `storage`'s.
//! What it is not    on the way of any request.
//! Invariants        1. an idle broker wakes every ten seconds and writes only the clock
//!                   history, hourly. 2. the log of
//!                   the controller never loses a record. 3. nothing goes by time while the wall
//!                   clock was never set, or no majority agrees on it. 4. in a cluster only a
//!                   leader moves the log start, because only it knows the retention holds;
//!                   rolling, compaction and the scrub run on every replica.
//! Source            Kafka 4.3 `LogManager`.

pub(crate) mod ages;
mod capacity;
mod compaction;
mod cursors;
pub(crate) mod eviction;
pub(crate) mod holds;
mod leader_holds;
mod log_start_requests;
mod pack;
mod permanent;
mod retention;
mod room;
mod scrub;

pub use ages::expiry_bounds;
pub use eviction::evictable_end;
pub use holds::keep_from;
pub(crate) use log_start_requests::handle_log_start_request;
pub use retention::check_interval;
pub(crate) use room::RoomOrders;
pub use scrub::examine;
pub(crate) use scrub::look_at_known_damage;

use std::rc::Rc;

use kafka_lite::catalog::METADATA_TOPIC;
use runtime::task;
use storage::SegmentFacts;
use storage::retention::LogFacts;

use crate::partition::Partition;
use crate::shard::Shard;

/// Starts the tasks of a shard that is open.
pub fn start(shard: &Rc<Shard>) {
    task::spawn(retention::run(Rc::clone(shard)));
    // A witness's replicas drop records by themselves.
    if !shard.config().is_witness {
        task::spawn(compaction::run(Rc::clone(shard)));
        task::spawn(pack::run(Rc::clone(shard)));
        task::spawn(room::run(Rc::clone(shard)));
    }
    if shard.is_clustered() {
        leader_holds::serve(shard);
        task::spawn(log_start_requests::run(Rc::clone(shard)));
    }
    if let Some(interval) = shard.config().storage_scrub_interval {
        task::spawn(scrub::run(Rc::clone(shard), interval));
    }
}

/// Whether records of this partition may be removed at all.
fn is_kept_whole(partition: &Partition) -> bool {
    partition.topic().as_ref() == METADATA_TOPIC
}

/// Whether another node decides where this partition's log starts.
fn is_follower(partition: &Partition) -> bool {
    partition.replica().has_peers() && partition.leadership().is_none()
}

/// Whether the partition's log can be worked on.
fn is_sound(partition: &Partition) -> bool {
    partition.failure().is_none() && !partition.is_deleted()
}

/// Offsets between which records may go.
#[derive(Clone, Copy)]
struct Bounds {
    log_start_offset: i64,
    high_watermark: i64,
    hold_from: Option<i64>,
}

impl Bounds {
    fn of(shard: &Shard, partition: &Partition) -> Self {
        Self {
            log_start_offset: partition.log().log_start_offset(),
            high_watermark: partition.high_watermark(),
            hold_from: holds::local_hold_from(shard, partition),
        }
    }

    /// For retention, which waits for open transactions. Only a lack of space passes them.
    fn stable(shard: &Shard, partition: &Partition) -> Self {
        Self {
            high_watermark: partition.last_stable_offset(),
            ..Self::of(shard, partition)
        }
    }
}

/// What `storage`'s rules want to know of a partition.
fn log_facts(bounds: Bounds, segments: &SegmentFacts) -> LogFacts<'_> {
    let active = segments.active;
    let closed_end = segments.closed.last().map(|last| last.next_offset);
    let active_timestamp = active.and_then(|active| active.max_timestamp);
    LogFacts {
        closed: &segments.closed,
        active_base_offset: active
            .map(|active| active.base_offset)
            .or(closed_end)
            .unwrap_or(bounds.log_start_offset),
        active_size_bytes: segments.buffered_bytes
            + active.map_or(0, |active| u64::from(active.size_bytes)),
        active,
        active_max_timestamp: active_timestamp.max(segments.buffered_max_timestamp),
        log_start_offset: bounds.log_start_offset,
        high_watermark: bounds.high_watermark,
        hold_from: bounds.hold_from,
    }
}
