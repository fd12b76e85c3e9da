//! Applies `storage_policy::age` to partitions: for retention in both tiers, and for compaction.

use std::rc::Rc;

use kafka_lite::wall_clock::WALL_CLOCK_PLAUSIBLE_MS;
use storage_policy::age::{Arrivals, ClockHistory};
use storage_segments::compaction::CompactionRules;
use storage_segments::retention::WallClock;
use storage_segments::segment::SegmentFacts;

use super::is_sound;
use crate::clock::with_ages;
use crate::controller::CONTROLLER_SHARD;
use crate::partition::Partition;
use crate::shard::Shard;
use crate::site::routes;

/// A clock by which nothing expires.
const NO_CLOCK: WallClock = WallClock {
    now_ms: 0,
    is_synchronised: false,
};

/// Notes how far the shard's logs have grown.
pub fn note_arrivals(shard: &Shard) {
    let partitions = shard.state().partitions().all();
    with_ages(shard, |ages| {
        for partition in partitions
            .iter()
            .map(Rc::as_ref)
            .filter(|one| is_sound(one))
        {
            let (key, mut end) = (partition.log().key(), partition.log().log_end_offset());
            if shard.is_clustered() {
                // What has a mark was committed, though a restart lowers the high watermark.
                let marked = ages
                    .logs
                    .get(&key)
                    .map(|one| one.older_than(&ages.history, -1));
                end = end.min(partition.high_watermark().max(marked.unwrap_or(0)));
            }
            let offsets = partition.first_offset()..end;
            if offsets.is_empty() {
                ages.logs.remove(&key);
            } else {
                let arrivals = ages.logs.entry(key).or_default();
                arrivals.handle_offsets(&ages.history, offsets, shortest_limit_ms(partition));
            }
        }
        // No shard has a newer catalog.
        if shard.id() == CONTROLLER_SHARD {
            let catalog = shard.catalog();
            (ages.logs).retain(|key, _| catalog.topic_by_id(&key.topic_id).is_some());
        }
    });
}

fn shortest_limit_ms(partition: &Partition) -> i64 {
    let config = partition.config();
    let limits = [
        config.retention_ms,
        (config.tiering.local_retention_ms).and_then(|ms| i64::try_from(ms).ok()),
        Some(config.min_compaction_lag_ms).filter(|ms| *ms > 0),
    ];
    limits
        .into_iter()
        .flatten()
        .fold(config.segment_age_max_ms(), i64::min)
}

/// Calls `work` with the present time; `None` while nothing may expire by time.
fn with_arrivals<T>(
    shard: &Shard,
    partition: &Partition,
    work: impl FnOnce(&Arrivals, &ClockHistory, i64) -> T,
) -> Option<T> {
    with_ages(shard, |ages| {
        let now_ms = usable_time_ms(shard, &ages.history)?;
        let none = Arrivals::default();
        let arrivals = ages.logs.get(&partition.log().key()).unwrap_or(&none);
        Some(work(arrivals, &ages.history, now_ms))
    })?
}

fn usable_time_ms(shard: &Shard, history: &ClockHistory) -> Option<i64> {
    let now_ms = history.wall_ms();
    (shard.is_time_agreed() && now_ms >= WALL_CLOCK_PLAUSIBLE_MS).then_some(now_ms)
}

const fn usable(now_ms: i64) -> WallClock {
    WallClock {
        now_ms,
        is_synchronised: true,
    }
}

/// The segments with timestamps that show their ages, and the only clock to compare these with.
pub fn aged(
    shard: &Shard,
    partition: &Partition,
    mut segments: SegmentFacts,
) -> (SegmentFacts, WallClock) {
    let has_device_times = routes::has_device_times(shard, partition.topic());
    let clock = with_arrivals(shard, partition, |arrivals, history, now_ms| {
        if has_device_times {
            stamp_all(&mut segments, now_ms);
        }
        arrivals.date_segments(
            history,
            &mut segments,
            partition.log().log_end_offset(),
            now_ms,
        );
        usable(now_ms)
    });
    (segments, clock.unwrap_or(NO_CLOCK))
}

/// Replaces all timestamps by the present, so that only the arrival makes a segment old.
fn stamp_all(segments: &mut SegmentFacts, now_ms: i64) {
    let files = segments.closed.iter_mut().chain(&mut segments.active);
    let timestamps = files.map(|segment| &mut segment.max_timestamp);
    for timestamp in timestamps.chain([&mut segments.buffered_max_timestamp]) {
        *timestamp = timestamp.and(Some(now_ms));
    }
}

/// For how long the record at `offset` has been stored at least.
pub fn stored_ms(shard: &Shard, partition: &Partition, offset: i64) -> u64 {
    let age_ms = with_arrivals(shard, partition, |arrivals, history, _| {
        arrivals.age_ms(history, offset + 1)
    });
    age_ms
        .flatten()
        .map_or(0, |ms| u64::try_from(ms).unwrap_or(0))
}

/// The clock by which the timestamps of a partition expire, and the offset below which its records
/// have been stored for longer than `retention.ms`. Both are 0 while nothing may expire, and the
/// clock is 0 for the times of devices.
pub fn expiry_bounds(shard: &Shard, partition: &Partition) -> (i64, i64) {
    let bounds = partition.config().retention_ms.and_then(|retention_ms| {
        with_arrivals(shard, partition, |arrivals, history, _| {
            (
                history.record_clock_ms(),
                arrivals.older_than(history, retention_ms),
            )
        })
    });
    let (clock_ms, aged_end) = bounds.unwrap_or_default();
    match routes::has_device_times(shard, partition.topic()) {
        true => (0, aged_end),
        false => (clock_ms, aged_end),
    }
}

/// The clock by which delete horizons pass. It lags after a jump, so `rules` are extended by that
/// lag: new horizons are always times of the wall clock.
pub fn horizon_clock(shard: &Shard, rules: &mut CompactionRules) -> WallClock {
    let clock = with_ages(shard, |ages| {
        let now_ms = usable_time_ms(shard, &ages.history)?;
        if shard.is_clustered() {
            return Some(now_ms);
        }
        let passed_ms = ages.history.deadline_clock_ms(rules.delete_retention_ms);
        let lag_ms = now_ms.abs_diff(passed_ms);
        rules.delete_retention_ms = rules.delete_retention_ms.saturating_add(lag_ms);
        ages.history.is_trusted().then_some(passed_ms)
    });
    clock.flatten().map_or(NO_CLOCK, usable)
}
