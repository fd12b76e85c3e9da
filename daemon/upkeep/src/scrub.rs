//! Scrub: everything that is stored is read once in an interval, in small steps far apart.
//!
//! Invariants        1. a pass takes about the interval, as long as steps of 256 KiB and 20 ms
//!                   suffice. 2. damage halts its log and is told, again by each start while it is
//!                   there. 3. a start begins at a random byte of what is stored: a broker that
//!                   never runs for a whole pass comes everywhere in time, and writes nothing.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use daemon_node::partition::Partition;
use daemon_node::repair::examine;
use daemon_node::shard::Shard;
use daemon_node_base::limits::{
    SCRUB_FIRST_PAUSE, SCRUB_PAUSE_MAX, SCRUB_PAUSE_MIN, SCRUB_STEP_BYTES,
};
use daemon_runtime::task;
use storage_journal::options::OnCorruption;
use storage_policy::scrub_order::round_from;
use storage_segments::disk::Clock;
use tracing::{info, warn};

use super::is_sound;

/// Offsets of a partition that are to be read.
type Stretch = (Rc<Partition>, Range<i64>);

/// Runs until the broker stops.
pub(super) async fn run(shard: Rc<Shard>, interval: Duration) {
    let mut scrub = Scrub {
        shard,
        interval,
        lot: uuid::Uuid::new_v4().as_fields().0,
        segment_count: 0,
        silent_until: Duration::ZERO,
    };
    task::sleep(SCRUB_FIRST_PAUSE.min(interval / 10)).await;
    let mut journal_due = Duration::ZERO;
    while !scrub.shard.is_stopping() {
        let now = scrub.shard.clock().now();
        let continues = scrub.shard.config().storage_on_corruption == OnCorruption::Continue;
        if (scrub.shard.is_clustered() || continues) && now >= journal_due {
            journal_due = now.saturating_add(interval / 2);
            daemon_node::repair::scrub_journal(&scrub.shard).await;
        }
        scrub.pass().await;
        scrub.pause().await;
    }
}

struct Scrub {
    shard: Rc<Shard>,
    interval: Duration,
    /// Where passes begin, in 2^-32 of what is stored.
    lot: u32,
    /// Of the last pass that began; each takes a step, however small it is.
    segment_count: usize,
    /// That all is well is told once in an interval.
    silent_until: Duration,
}

impl Scrub {
    /// Reads what is in the segments of every partition once.
    async fn pass(&mut self) {
        let stretches = self.stretches();
        let partitions = self.shard.state().partitions().all();
        self.segment_count = partitions
            .iter()
            .map(|one| one.local_log().segment_count())
            .sum();
        let (mut bytes, mut is_whole) = (0, true);
        for (partition, offsets) in stretches {
            let read = self.read(&partition, offsets).await;
            bytes += read.unwrap_or(0);
            is_whole &= read.is_some() && is_sound(&partition) || partition.is_deleted();
            if self.shard.is_stopping() {
                return;
            }
        }
        let now = self.shard.clock().now();
        if !is_whole {
            warn!(
                bytes,
                "scrub incomplete: failed to read some partitions; no corruption found in the \
                 others"
            );
        } else if bytes > 0 && now >= self.silent_until {
            self.silent_until = now.saturating_add(self.interval);
            match self.shard.storage().losses().len() {
                0 => info!(bytes, "scrub complete: no corruption found"),
                logs => info!(bytes, logs, "scrub complete: some logs have lost records"),
            }
        }
    }

    /// All that is stored now, once round from the lot.
    fn stretches(&self) -> Vec<Stretch> {
        let whole = |partition: Rc<Partition>| {
            let offsets =
                partition.local_log().log_start_offset()..partition.local_log().log_end_offset();
            (partition, offsets)
        };
        let partitions = self.shard.state().partitions().all();
        let stretches = partitions.into_iter().map(whole).collect();
        round_from(self.lot, stretches, |one| one.local_log().size_bytes())
    }

    /// Bytes that were found sound; `None` when something was not.
    async fn read(&self, partition: &Rc<Partition>, mut offsets: Range<i64>) -> Option<u64> {
        let mut bytes = 0;
        while !offsets.is_empty() && !self.shard.is_stopping() && is_sound(partition) {
            let mut step = examine(&self.shard, partition, offsets.start).await;
            if step.is_err() && !partition.is_deleted() && partition.local_log().steps_over_damage()
            {
                task::sleep(storage_segments::limits::LARGE_UNREADABLE_WAIT).await;
                step = examine(&self.shard, partition, offsets.start).await;
            }
            let Some(step) = step.ok()? else {
                break;
            };
            bytes += u64::from(step.bytes);
            offsets.start = step.next_offset;
            self.pause().await;
        }
        Some(bytes)
    }

    /// Waits so that the steps of one pass fill the interval.
    async fn pause(&self) {
        let stored = self.shard.storage().stats().segment_bytes;
        let steps = stored.div_euclid(u64::from(SCRUB_STEP_BYTES)) + self.segment_count as u64 + 1;
        let steps = u32::try_from(steps).unwrap_or(u32::MAX);
        let pause = self.interval.checked_div(steps).unwrap_or(SCRUB_PAUSE_MAX);
        task::sleep(pause.clamp(SCRUB_PAUSE_MIN, SCRUB_PAUSE_MAX)).await;
    }
}
