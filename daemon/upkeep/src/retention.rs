//! Retention, room on the disk, and logs that fell silent.
//!
//! What it is        one task that rolls what has grown and settles silent logs every ten seconds,
//!                   makes room then and whenever it is wanted, and removes what is too old or too
//!                   much every `log.retention.check.interval.ms`. It also sees when another disk
//!                   takes the place of the data directory.
//! Invariants        1. a byte budget makes room by removing the oldest records. Without one, a
//!                      full disk costs only what a mirror has sent; then appends are refused.
//!                   2. as with Kafka, a record older than the retention lives until the next
//!                      check: a client that writes old timestamps reads back what it wrote.
//! Source            Kafka 4.3 `LogManager.cleanupLogs`; `storage_segments::retention`.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use daemon_node::controller::CONTROLLER_SHARD;
use daemon_node::deletion::{ages, check_interval};
use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use daemon_node::site::routes;
use daemon_node_base::limits::{
    FIRST_BATCH_BYTES, HOUSEKEEPING_INTERVAL, HOUSEKEEPING_INTERVAL_FULL,
    RETENTION_FIRST_CHECK_DELAY, SETTLE_AFTER,
};
use daemon_runtime::task;
use storage::ChangeError;
use storage_policy::losses::Cause;
use storage_segments::disk::{Clock, DiskError};
use storage_segments::log_key::LogKey;
use storage_segments::retention::{
    LogFacts, RetentionRules, RollRules, WallClock, is_retained, is_roll_due, plan_retention,
    segment_age_ms,
};
use storage_segments::segment::{ClosedSegment, FileKind, SegmentFacts, file_path};
use tracing::{error, info, warn};

use super::{Bounds, is_follower, is_kept_whole, is_sound, log_facts};
use super::{capacity, holds};

/// Runs until the broker stops.
pub(super) async fn run(shard: Rc<Shard>) {
    let mut keeper = Keeper {
        check_interval: check_interval(&shard),
        shard,
        memos: BTreeMap::new(),
        full_round_at: Duration::ZERO,
        is_device_short: false,
        needs_space: false,
        arrival_count: 0,
    };
    let now = keeper.shard.clock().now();
    keeper.full_round_at = now + keeper.check_interval;
    // So that the first look knows which logs have grown since the start.
    for partition in keeper.shard.state().partitions().all() {
        let log = partition.local_log();
        let memo = Memo::new(log.log_end_offset(), now);
        keeper.memos.insert(log.key(), memo);
        if log.size_bytes() > 0 && !is_kept_whole(&partition) {
            keeper.full_round_at = keeper.full_round_at.min(now + RETENTION_FIRST_CHECK_DELAY);
        }
    }
    capacity::update_budget(&keeper.shard).await;
    loop {
        keeper.pause().await;
        if keeper.shard.is_stopping() {
            return;
        }
        keeper.round().await;
    }
}

/// What was seen of a log at the last look.
struct Memo {
    end_offset: i64,
    changed_at: Duration,
    is_settled: bool,
    segment: Option<ActiveSegment>,
}

impl Memo {
    const fn new(end_offset: i64, now: Duration) -> Self {
        Self {
            end_offset,
            changed_at: now,
            is_settled: false,
            segment: None,
        }
    }
}

/// The segment that is written.
#[derive(Clone, Copy)]
struct ActiveSegment {
    base_offset: i64,
    seen_at: Duration,
    /// For how long its first record had been stored by then.
    earlier_ms: u64,
    /// Of its first batch, ms since 1970; `None` until the log grows.
    first_timestamp: Option<i64>,
}

struct Keeper {
    shard: Rc<Shard>,
    check_interval: Duration,
    memos: BTreeMap<LogKey, Memo>,
    full_round_at: Duration,
    /// The device was short of room at the last look.
    is_device_short: bool,
    /// [`holds::needs_space`] after the last round, and its count.
    needs_space: bool,
    arrival_count: u64,
}

impl Keeper {
    /// Waits for the next round.
    async fn pause(&self) {
        let is_full = self.shard.storage().stats().disk_full;
        let interval = match is_full {
            true => HOUSEKEEPING_INTERVAL_FULL,
            false => HOUSEKEEPING_INTERVAL.min(self.check_interval),
        };
        task::sleep(interval).await;
    }

    async fn round(&mut self) {
        let now = self.shard.clock().now();
        let is_full_round = now >= self.full_round_at;
        if is_full_round {
            self.full_round_at = now + self.check_interval;
            self.shard.storage().expire_producers();
        }
        ages::note_arrivals(&self.shard);
        let partitions = self.shard.state().partitions().all();
        for partition in &partitions {
            self.shard.yield_if_due().await;
            if self.shard.is_stopping() {
                return;
            }
            if !is_sound(partition) {
                continue;
            }
            match self.look_at(partition, now, is_full_round).await {
                // The log engine tells of a shortage that lasts; the next round does what is left.
                Ok(()) | Err(ChangeError::Disk(DiskError::Full { .. })) => {}
                Err(error) => warn!(?partition, %error, "log housekeeping failed"),
            }
        }
        if self.memos.len() > partitions.len() {
            let here = |key: &LogKey| partitions.iter().any(|one| one.local_log().key() == *key);
            self.memos.retain(|key, _| here(key));
        }
        capacity::update_budget(&self.shard).await;
        self.needs_space = holds::needs_space(&self.shard, &mut self.arrival_count);
        if self.needs_space {
            super::leader_holds::report_nearly_full(&self.shard);
        }
        if self.shard.id() == CONTROLLER_SHARD {
            self.tell_short_device().await;
            // A replica does not see the appends that wait for space in front of it.
            let usable_bytes = self.shard.storage().disk_budget().device_bytes();
            if self.shard.is_clustered() && usable_bytes < FIRST_BATCH_BYTES {
                task::spawn(daemon_node::repair::give_up_leaderships(Rc::clone(
                    &self.shard,
                )));
            }
            self.end_if_replaced().await;
            daemon_node::clock::save_if_due(&self.shard).await;
        }
    }

    async fn look_at(
        &mut self,
        partition: &Rc<Partition>,
        now: Duration,
        is_full_round: bool,
    ) -> Result<(), ChangeError> {
        let end_offset = partition.local_log().log_end_offset();
        let memo = self
            .memos
            .entry(partition.local_log().key())
            .or_insert_with(|| Memo::new(-1, now));
        let has_grown = memo.end_offset != end_offset;
        if has_grown {
            (memo.end_offset, memo.changed_at, memo.is_settled) = (end_offset, now, false);
        }
        daemon_node::readers::sample(&self.shard, partition, has_grown);
        let is_idle = now.saturating_sub(memo.changed_at) >= SETTLE_AFTER;
        if is_idle && !memo.is_settled {
            memo.is_settled = true;
            partition.local_log().settle().await?;
        }
        partition.local_log().remove_abandoned_install().await;
        if is_kept_whole(partition) {
            return Ok(());
        }
        if has_grown || is_full_round {
            self.roll_if_due(partition, now, has_grown).await?;
        }
        let yielded_end = holds::orphans_yield_below(&self.shard, partition, self.needs_space);
        if (is_full_round || yielded_end.is_some()) && !is_follower(partition) {
            self.remove_expired(partition, yielded_end.unwrap_or(0))
                .await?;
        }
        let is_disk_full = self.shard.storage().full_since().is_some();
        if (is_full_round || is_disk_full || self.is_short()) && !is_follower(partition) {
            self.evict(partition, is_disk_full).await?;
        }
        Ok(())
    }

    /// Closes the active segment when it is full or old.
    async fn roll_if_due(
        &mut self,
        partition: &Partition,
        now: Duration,
        has_grown: bool,
    ) -> Result<(), ChangeError> {
        let segments = partition.local_log().segments();
        let facts = log_facts(Bounds::of(&self.shard, partition), &segments);
        if facts.active_size_bytes == 0 {
            return Ok(());
        }
        let base_offset = facts.active_base_offset;
        let segment = self.see_segment(partition, base_offset, now, has_grown);
        let segment = segment.await;
        let config = partition.config();
        let rules = RollRules {
            segment_bytes: config.segment_bytes,
            segment_ms: u64::try_from(config.segment_age_max_ms()).unwrap_or(u64::MAX),
        };
        let seen_ms = now.saturating_sub(segment.seen_at).as_millis();
        let has_device_times = routes::has_device_times(&self.shard, partition.topic());
        let age_ms = segment_age_ms(
            u64::try_from(seen_ms).map_or(u64::MAX, |ms| ms.saturating_add(segment.earlier_ms)),
            segment.first_timestamp.filter(|_| !has_device_times),
            facts.active_max_timestamp,
        );
        let size_bytes = u32::try_from(facts.active_size_bytes).unwrap_or(u32::MAX);
        if size_bytes >= rules.segment_bytes {
            // Too much only with the append buffer; segments roll while it is written.
            return partition.local_log().write_back().await;
        }
        let is_overdue = !has_grown && self.is_compaction_overdue(partition, &facts);
        if is_overdue || is_roll_due(&rules, size_bytes, age_ms, 0) {
            partition.local_log().roll().await?;
        }
        Ok(())
    }

    /// Whether all of the active segment is older than `max.compaction.lag.ms`.
    fn is_compaction_overdue(&self, partition: &Partition, facts: &LogFacts<'_>) -> bool {
        let (config, clock) = (partition.config(), self.shard.expiry_clock());
        let age_ms = || clock.age_ms(facts.active_max_timestamp?);
        config.cleanup_policy.is_compact && age_ms() > Some(config.max_compaction_lag_ms)
    }

    /// What is known of the active segment, which begins at `base_offset`.
    async fn see_segment(
        &mut self,
        partition: &Partition,
        base_offset: i64,
        now: Duration,
        has_grown: bool,
    ) -> ActiveSegment {
        let key = partition.local_log().key();
        let known = self.memos.get(&key).and_then(|memo| memo.segment);
        let known = known.filter(|known| known.base_offset == base_offset);
        let mut segment = known.unwrap_or_else(|| ActiveSegment {
            base_offset,
            seen_at: now,
            earlier_ms: ages::stored_ms(&self.shard, partition, base_offset),
            first_timestamp: None,
        });
        // An idle log is not read, so that a start with many of them costs nothing.
        if has_grown && segment.first_timestamp.is_none() {
            segment.first_timestamp = partition.local_log().first_timestamp(base_offset).await;
        }
        if let Some(memo) = self.memos.get_mut(&key) {
            memo.segment = Some(segment);
        }
        segment
    }

    /// Time and bytes, by the topic's configuration. Orphans hold nothing below `yielded_end`.
    async fn remove_expired(
        &self,
        partition: &Partition,
        yielded_end: i64,
    ) -> Result<(), ChangeError> {
        let config = partition.config();
        let rules = RetentionRules {
            delete: config.cleanup_policy.is_delete,
            retention_ms: config.retention_ms.and_then(|ms| u64::try_from(ms).ok()),
            retention_bytes: config.retention_bytes,
        };
        // A segment that was active is looked at again once it is closed.
        let mut rolled = None;
        for _ in 0..2 {
            let segments = self.dated_segments(partition, &rules, rolled).await;
            rolled = segments.active;
            let (segments, clock) = ages::aged(&self.shard, partition, segments);
            let mut held = partition.holds(&self.shard);
            held.release_orphans_below(yielded_end);
            let facts = LogFacts {
                hold_from: held.keep_from(),
                ..log_facts(Bounds::stable(&self.shard, partition), &segments)
            };
            let plan = plan_retention(&facts, &rules, clock);
            if plan.log_start_offset > facts.log_start_offset || !plan.remove.is_empty() {
                let removed = plan.remove.len();
                let start = plan.log_start_offset;
                partition
                    .record_local_deletion(start, Cause::Retention)
                    .await;
                partition.set_log_start_offset(start).await?;
                self.shard.storage().handle_space_freed();
                info!(
                    ?partition,
                    segments = removed,
                    log_start_offset = start,
                    "retention"
                );
            }
            if !plan.roll_active {
                break;
            }
            partition.local_log().roll().await?;
        }
        Ok(())
    }

    /// Eviction needs the bucket, so it begins while space is left for an outage.
    fn is_short(&self) -> bool {
        self.shard.storage().disk_budget().has_at_most_left(4)
    }

    /// Evicts the uploaded segments of a tiered partition that exceed its local retention. When
    /// space is short, a quarter of its local bytes do.
    async fn evict(&self, partition: &Partition, is_disk_full: bool) -> Result<(), ChangeError> {
        let Some(state) = partition.tier_state() else {
            return Ok(());
        };
        let (log, tiering) = (partition.local_log(), partition.config().tiering);
        let when_full =
            (is_disk_full || self.is_short()).then(|| log.size_bytes() - (log.size_bytes() >> 2));
        let rules = RetentionRules {
            delete: true,
            retention_ms: tiering.local_retention_ms,
            retention_bytes: tiering
                .local_retention_bytes
                .into_iter()
                .chain(when_full)
                .min(),
        };
        let segments = self.dated_segments(partition, &rules, None).await;
        let (segments, clock) = ages::aged(&self.shard, partition, segments);
        let mut facts = log_facts(Bounds::of(&self.shard, partition), &segments);
        let mut start = plan_retention(&facts, &rules, clock).log_start_offset;
        let oldest_end = segments.closed.first().map(|oldest| oldest.next_offset);
        if let Some(end) = oldest_end.filter(|end| is_disk_full && Some(*end) <= facts.hold_from) {
            start = start.max(end);
        }
        start = start.max(state.log_start);
        if start > facts.log_start_offset {
            daemon_node::deletion::eviction::request(&self.shard, partition, start).await?;
        }
        // Closing a segment is what makes the uploader commit it.
        facts.hold_from = None;
        let is_last = is_disk_full && segments.closed.is_empty() && facts.active_size_bytes > 0;
        if plan_retention(&facts, &rules, clock).roll_active || is_last && state.has_records() {
            log.roll().await?;
        }
        Ok(())
    }

    /// The segments of a log; as with Kafka, one whose records have no timestamps is as old as its
    /// file. Files are asked up to the first segment that stays. The one that was `rolled` just now
    /// keeps the date of before that.
    async fn dated_segments(
        &self,
        partition: &Partition,
        rules: &RetentionRules,
        rolled: Option<ClosedSegment>,
    ) -> SegmentFacts {
        let clock = WallClock {
            now_ms: self.shard.expiry_clock().now_ms(),
            is_synchronised: true,
        };
        let mut segments = partition.local_log().segments();
        let active = segments
            .active
            .as_mut()
            .filter(|_| segments.buffered_bytes == 0);
        for segment in segments.closed.iter_mut().chain(active) {
            let offsets = |one: &ClosedSegment| one.base_offset..one.next_offset;
            if let Some(rolled) = rolled.filter(|one| offsets(one) == offsets(segment)) {
                segment.max_timestamp = rolled.max_timestamp;
            }
            if segment.max_timestamp.is_none() && segment.size_bytes > 0 {
                let directory = partition.local_log().directory();
                let kind = match segment.is_packed() {
                    true => FileKind::Packed,
                    false => FileKind::Log,
                };
                let path = file_path(&directory, segment.base_offset, kind);
                let modified_ms = self.shard.disk().modified_ms(&path).await.ok();
                segment.max_timestamp = modified_ms.map(|at| self.shard.file_time_ms(at));
            }
            if is_retained(segment, rules, clock) {
                break;
            }
        }
        segments
    }

    /// Ends the process when a disk was mounted over the data directory: what the operator means is
    /// there, and the next start serves it.
    async fn end_if_replaced(&self) {
        let path = &self.shard.config().data_dir;
        // What cannot be told now may be later.
        if self.shard.disk().is_at(path.clone()).await.unwrap_or(true) {
            return;
        }
        let reason = format!(
            "data directory {}: replaced or removed while in use; was a disk mounted over it?",
            path.display()
        );
        if self.shard.process().failure.note(reason.clone()) {
            error!(
                %reason,
                "stopping the broker; the next start uses the directory now at this path"
            );
        }
    }

    /// Says once that the device is nearly full.
    async fn tell_short_device(&mut self) {
        let Ok(space) = capacity::device_share(&self.shard).await else {
            return;
        };
        let ahead_bytes = space.reserve_bytes() + (space.reserve_bytes() >> 2);
        let is_short = space.free_bytes < ahead_bytes;
        if is_short && !self.is_device_short {
            warn!(
                reserve_bytes = space.reserve_bytes(),
                "the disk is nearly full; appends will be refused when only the reserved space is \
                 left"
            );
        }
        self.is_device_short = is_short;
    }
}
