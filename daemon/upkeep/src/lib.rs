//! The upkeep of one shard: what nobody waits for.
//!
//! What it is        tasks of low priority: `retention` (time, bytes, idle logs; with `room`),
//!                   `pack`, `compaction` and `scrub`. They say when; the rules are
//!                   `storage`'s.
//! What it is not    on the way of any request.
//! Invariants        1. an idle broker wakes every ten seconds and writes only the clock
//!                   history, hourly. 2. the log of
//!                   the controller never loses a record. 3. nothing goes by time while the wall
//!                   clock was never set, or no majority agrees on it. 4. in a cluster only a
//!                   leader moves the log start, because only it knows the retention holds;
//!                   rolling, compaction and the scrub run on every replica.
//! Source            Kafka 4.3 `LogManager`.

mod capacity;
mod compaction;
mod eviction;
mod holds;
mod leader_holds;
mod log_start_requests;
mod loss_metrics;
mod pack;
mod retention;
mod room;
mod scrub;
mod storage_metrics;

use std::rc::Rc;

use daemon_node::deletion::{is_follower, is_kept_whole, is_sound};
use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use daemon_node::shard::service::Service;
use daemon_runtime::task;
use storage_segments::retention::LogFacts;
use storage_segments::segment::SegmentFacts;

use self::room::RoomOrders;

/// The upkeep of one shard's logs.
#[derive(Default)]
pub struct UpkeepService {
    room_orders: RoomOrders,
}

impl Service for UpkeepService {
    fn start(&self, shard: &Rc<Shard>) {
        storage_metrics::register(shard);
        if !shard.config().storage_discard {
            start_tasks(shard);
        }
    }
}

fn room_orders(shard: &Shard) -> &RoomOrders {
    &shard.service::<UpkeepService>().room_orders
}

/// Starts the tasks of a shard that is open.
fn start_tasks(shard: &Rc<Shard>) {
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
            log_start_offset: partition.local_log().log_start_offset(),
            high_watermark: partition.high_watermark(),
            hold_from: daemon_node::deletion::holds::local_hold_from(shard, partition),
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
