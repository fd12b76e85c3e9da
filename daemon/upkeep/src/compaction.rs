//! Compaction: the dirtiest log of the shard first, one round at a time.
//!
//! What it is        one task; how far each log is clean is kept in the journal as a cursor, so
//!                   that a restart does not begin again. A log that a copy has replaced does begin
//!                   again: the leader may have compacted less.
//! Invariants        1. a round runs only under the replica's permit, and ends below its limit.
//! Source            Kafka 4.3 `LogCleaner`; `storage_segments::compaction`.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use daemon_node::cursors::{COMPACTED, Cursor, EXPIRY};
use daemon_node::deletion::ages;
use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use daemon_node_base::limits::{
    COMPACTION_BYTES_PER_SECOND, COMPACTION_CHECK_INTERVAL, COMPACTION_RETRY_PAUSE,
    COMPACTION_SHORT_SPACE_PARTS,
};
use daemon_runtime::task;
use storage::CompactionRequest;
use storage_policy::readers::ReaderKind;
use storage_segments::compaction::{
    CompactionFacts, CompactionFigures, CompactionPlan, CompactionRules, Pace, Reclaim,
    plan_reclaiming,
};
use storage_segments::disk::Clock;
use storage_segments::log_key::LogKey;
use tracing::{debug, info, warn};

use super::{holds, is_kept_whole, is_sound};

/// Runs until the broker stops.
pub(super) async fn run(shard: Rc<Shard>) {
    let (mut clean_ends, expiries) = (COMPACTED.all(&shard), EXPIRY.all(&shard));
    // 0.2 stored no expiry, and skipped large batches. Unless their keys are read now, tombstones
    // would expire before the values that they delete.
    for (key, end) in &mut clean_ends {
        if !expiries.contains_key(key) {
            *end = end.moved_to(0);
        }
    }
    let mut cleaner = Cleaner {
        clean_ends,
        expiries,
        shard,
        pauses: BTreeMap::new(),
        interrupted: BTreeSet::new(),
    };
    loop {
        task::sleep(COMPACTION_CHECK_INTERVAL).await;
        cleaner.close_segments().await;
        while let Some(partition) = cleaner.dirtiest() {
            if cleaner.shard.is_stopping() {
                return;
            }
            cleaner.compact(&partition).await;
        }
        cleaner.forget_deleted().await;
        if cleaner.shard.is_stopping() {
            return;
        }
    }
}

struct Cleaner {
    shard: Rc<Shard>,
    /// Where the last round of each log ended.
    clean_ends: BTreeMap<LogKey, Cursor>,
    /// When each log needs a round although nothing is written to it.
    expiries: BTreeMap<LogKey, Cursor>,
    /// Logs whose round failed, and until when they wait.
    pauses: BTreeMap<LogKey, Duration>,
    /// Logs whose last round gave way to a copy. The next one does not, or a copy that keeps
    /// failing would stop compaction for good.
    interrupted: BTreeSet<LogKey>,
}

impl Cleaner {
    fn candidates(&self) -> Vec<Rc<Partition>> {
        let now = self.shard.clock().now();
        let mut partitions = self.shard.state().partitions().all();
        let waits = |partition: &Partition| {
            let until = self.pauses.get(&partition.local_log().key());
            until.is_some_and(|until| *until > now)
        };
        partitions.retain(|partition| {
            let is_compact = partition.config().cleanup_policy.is_compact;
            is_compact && !is_kept_whole(partition) && is_sound(partition) && !waits(partition)
        });
        partitions
    }

    fn reclaim(&self, partition: &Partition) -> Reclaim {
        let budget = self.shard.storage().disk_budget();
        let expiry = self.expiries.get(&partition.local_log().key());
        let clean_end = self.clean_ends.get(&partition.local_log().key());
        let clean_end = clean_end.and_then(|cursor| cursor.offset_in(partition));
        let mut clock = ages::horizon_clock(&self.shard, &mut rules(partition));
        // No round is due for tombstones that it would have to keep.
        clock.is_synchronised &= holds::tombstones_from(&self.shard, partition)
            .is_none_or(|held| Some(held) >= clean_end);
        Reclaim {
            is_space_short: budget.has_at_most_left(COMPACTION_SHORT_SPACE_PARTS),
            expiry_ms: expiry.and_then(|cursor| cursor.offset_in(partition)),
            clock,
        }
    }

    /// The active segments of many partitions could otherwise take all space.
    async fn close_segments(&self) {
        for partition in self.candidates() {
            let segments = partition.local_log().segments();
            let active_bytes = segments.active.map_or(0, |one| one.size_bytes);
            if self
                .reclaim(&partition)
                .closes_segment(active_bytes, &segments.closed)
                && let Err(error) = partition.local_log().close_segment().await
            {
                debug!(?partition, %error, "failed to close a segment for compaction");
            }
        }
    }

    fn dirtiest(&self) -> Option<Rc<Partition>> {
        self.candidates()
            .into_iter()
            .filter_map(|partition| {
                let plan = self.plan(&partition, partition.local_log().compactable_end())?;
                Some((partition, plan.dirty_ratio))
            })
            .max_by(|(_, one), (_, other)| one.total_cmp(other))
            .map(|(partition, _)| partition)
    }

    fn plan(&self, partition: &Partition, end_offset: i64) -> Option<CompactionPlan> {
        // The centre may archive every change, and every replica must be able to rebuild the
        // batches that a leader has sent there.
        let held = daemon_node::deletion::holds::compaction_end(&self.shard, partition);
        let end_offset = end_offset.min(held.unwrap_or(i64::MAX));
        let segments = partition.local_log().segments();
        if segments.closed.is_empty() {
            return None;
        }
        let (segments, clock) = ages::aged(&self.shard, partition, segments);
        let clean_end = self.clean_ends.get(&partition.local_log().key());
        let facts = CompactionFacts {
            closed: &segments.closed,
            first_dirty_offset: clean_end
                .and_then(|cursor| cursor.offset_in(partition))
                .unwrap_or(0)
                .max(partition.local_log().log_start_offset()),
            end_offset,
            earliest_dirty_timestamp: None,
        };
        plan_reclaiming(&facts, &rules(partition), clock, self.reclaim(partition))
    }

    async fn compact(&mut self, partition: &Partition) {
        let key = partition.local_log().key();
        for kind in [ReaderKind::Mirror, ReaderKind::Transform] {
            daemon_node::readers::refresh(&self.shard, partition, kind).await;
        }
        let permit = partition.local_log().begin_compaction().await;
        let planned = permit.and_then(|permit| {
            // First the part that all readers have, so that a steady lag keeps no old tombstones.
            let (end, held) = (
                permit.end_offset(),
                holds::tombstones_from(&self.shard, partition),
            );
            let delivered = held.and_then(|held| self.plan(partition, end.min(held)));
            let plan = delivered.or_else(|| self.plan(partition, end))?;
            Some((Rc::new(permit), plan))
        });
        let Some((permit, mut plan)) = planned else {
            // A copy reads or replaces the log.
            return self.pause(key, COMPACTION_CHECK_INTERVAL);
        };
        let aborted = match partition
            .local_log()
            .aborted_for_compaction(&mut plan)
            .await
        {
            Ok(aborted) => aborted,
            Err(error) => {
                warn!(?partition, %error, "compaction failed to read aborted transactions");
                return self.pause(key, COMPACTION_RETRY_PAUSE);
            }
        };
        let map_bytes = self.shard.budgets().plan.compaction_bytes;
        let mut rules = rules(partition);
        let mut clock = ages::horizon_clock(&self.shard, &mut rules);
        // A round without a clock keeps all tombstones.
        clock.is_synchronised &= holds::tombstones_from(&self.shard, partition)
            .is_none_or(|held| held >= plan.end_offset);
        let request = CompactionRequest {
            plan,
            rules,
            clock,
            map_bytes: usize::try_from(map_bytes).unwrap_or(usize::MAX),
            aborted: &aborted,
        };
        let mut pace = Pace::new(self.shard.clock(), COMPACTION_BYTES_PER_SECOND);
        if !self.interrupted.remove(&key) {
            let permit = Rc::clone(&permit);
            pace.stop_when(move || permit.is_contended());
        }
        let before = plan.first_dirty_offset;
        let cursor = Cursor::new(partition, before);
        let compacted = partition.local_log().compact(request, &mut pace).await;
        let gave_way = pace.is_stopped();
        drop((permit, pace));
        match compacted {
            Ok(figures) if figures.first_dirty_offset > before => {
                self.finish(partition, cursor, figures).await;
            }
            Ok(figures) if !figures.was_stopped => {
                self.finish(partition, cursor, figures).await;
                self.pause(key, COMPACTION_RETRY_PAUSE);
            }
            Ok(_) if gave_way => {
                self.interrupted.insert(key);
                self.pause(key, COMPACTION_CHECK_INTERVAL);
            }
            Ok(_) => self.pause(key, COMPACTION_RETRY_PAUSE),
            Err(error) => {
                warn!(?partition, %error, "compaction failed");
                self.pause(key, COMPACTION_RETRY_PAUSE);
            }
        }
    }

    async fn finish(&mut self, partition: &Partition, start: Cursor, figures: CompactionFigures) {
        let (key, end) = (
            partition.local_log().key(),
            start.moved_to(figures.first_dirty_offset),
        );
        self.keep_expiry(key, figures.expiry_ms.map(|ms| start.moved_to(ms)))
            .await;
        self.clean_ends.insert(key, end);
        self.keep_end(key, Some(end)).await;
        if figures.bytes_after < figures.bytes_before {
            self.shard.storage().handle_space_freed();
        }
        info!(
            ?partition,
            bytes_before = figures.bytes_before,
            bytes_after = figures.bytes_after,
            clean_end = figures.first_dirty_offset,
            "compacted"
        );
    }

    async fn keep_expiry(&mut self, key: LogKey, expiry: Option<Cursor>) {
        let before = self.expiries.remove(&key);
        self.expiries.extend(expiry.map(|cursor| (key, cursor)));
        if before != expiry
            && let Err(error) = EXPIRY.set(&self.shard, key, expiry).await
        {
            warn!(%error, "failed to save when the tombstones of a log expire");
        }
    }

    fn pause(&mut self, key: LogKey, pause: Duration) {
        let until = self.shard.clock().now() + pause;
        self.pauses.insert(key, until);
    }

    async fn keep_end(&self, key: LogKey, end: Option<Cursor>) {
        if let Err(error) = COMPACTED.set(&self.shard, key, end).await {
            warn!(
                %error,
                "failed to save compaction progress; the next start compacts from the beginning"
            );
        }
    }

    async fn forget_deleted(&mut self) {
        let engine = self.shard.storage();
        let is_gone = |key: &&LogKey| !engine.has_log(**key);
        let gone: Vec<LogKey> = self.clean_ends.keys().filter(is_gone).copied().collect();
        for key in gone {
            self.keep_expiry(key, None).await;
            self.keep_end(key, None).await;
            self.clean_ends.remove(&key);
            self.pauses.remove(&key);
            self.interrupted.remove(&key);
        }
    }
}

fn rules(partition: &Partition) -> CompactionRules {
    let config = partition.config();
    let time = |ms: i64| u64::try_from(ms).unwrap_or(u64::MAX);
    CompactionRules {
        min_cleanable_dirty_ratio: config.min_cleanable_dirty_ratio,
        min_compaction_lag_ms: time(config.min_compaction_lag_ms),
        max_compaction_lag_ms: time(config.max_compaction_lag_ms),
        delete_retention_ms: time(config.delete_retention_ms),
        segment_bytes: config.segment_bytes,
    }
}
