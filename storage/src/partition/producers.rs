//! The idempotent producers of a log: part of the log, so that a resend after a restart is known.
//!
//! What it is        the live table beside each log, its way into the checkpoint and back, and the
//!                   bound over all logs of a shard.
//! What it is not    the rules (`kafka_lite::producer`).
//! Invariants        1. a live table knows every batch below the log end offset, durable or not.
//!                   2. a recovered table knows every batch of the recovered log that its live
//!                   table knew, and none that is not in the log. 3. time does not jump: it is the
//!                   time that the broker has run, so a clock that is set right expires nobody.
//! Source            KIP-98; docs/formats/producer-snapshot.md.

use std::cell::Cell;
use std::cmp::Reverse;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use kafka_lite::producer::{
    ProducerCheck, ProducerDescription, ProducerSnapshot, ProducerTable, ProducerTableOptions,
    SnapshotError,
};
use kafka_lite::record_batch::{BatchHeader, ControlRecord, TimestampType};
use storage_journal::options::Options;
use storage_segments::disk::{Clock, Disk};
use storage_segments::limits::FORGOTTEN_TOLD_INTERVAL;

use crate::engine::EngineState;
use crate::partition::PartitionLog;
use crate::partition::state::{Log, LogState};

/// Count and clock of all producers of a shard.
#[derive(Debug)]
pub(crate) struct ProducerBudget {
    count: Cell<usize>,
    maximum: usize,
    /// Forgotten since the start because there were too many.
    forgotten: Cell<u64>,
    told_at: Cell<Option<Duration>>,
    opened_at: Duration,
    base_ms: Cell<i64>,
}

impl ProducerBudget {
    pub(crate) fn new(options: &Options, now: Duration) -> Self {
        Self {
            count: Cell::new(0),
            maximum: options.producers_maximum,
            forgotten: Cell::new(0),
            told_at: Cell::new(None),
            opened_at: now,
            base_ms: Cell::new(0),
        }
    }

    /// Goes on from the time of the checkpoint, ms.
    pub(crate) fn set_base_ms(&self, base_ms: i64) {
        self.base_ms.set(base_ms);
    }

    /// Time that the broker has run, over all its lives, ms.
    pub(crate) fn now_ms(&self, now: Duration) -> i64 {
        let elapsed = now.saturating_sub(self.opened_at).as_millis();
        let elapsed = i64::try_from(elapsed).unwrap_or(i64::MAX);
        self.base_ms.get().saturating_add(elapsed)
    }

    pub(crate) fn add(&self, count: usize) {
        self.count.set(self.count.get() + count);
    }

    pub(crate) fn remove(&self, count: usize) {
        self.count.set(self.count.get().saturating_sub(count));
    }

    /// Producers remembered now.
    pub(crate) fn count(&self) -> usize {
        self.count.get()
    }

    /// Producers that were forgotten since the start because there were too many.
    pub(crate) fn forgotten(&self) -> u64 {
        self.forgotten.get()
    }

    /// Counts forgotten producers, and says it, though not each time.
    fn note_forgotten(&self, count: usize, now: Duration) {
        self.forgotten.set(self.forgotten.get() + count as u64);
        let told_at = self.told_at.get();
        if told_at.is_none_or(|at| now.saturating_sub(at) >= FORGOTTEN_TOLD_INTERVAL) {
            self.told_at.set(Some(now));
            tracing::warn!(
                remembered = self.maximum,
                forgotten = self.forgotten.get(),
                "too many idempotent producers (counted once per partition): evicting the least \
                 recently used, whose retries may be stored twice; raise `memory`"
            );
        }
    }

    /// How many must be forgotten now: an eighth at once, so that the search for them is rare.
    fn surplus(&self) -> usize {
        if self.count() <= self.maximum {
            return 0;
        }
        self.count() - (self.maximum - (self.maximum >> 3))
    }
}

/// The bytes that a checkpoint keeps; none for no producer.
pub(crate) fn encode_producers(table: &ProducerTable, log_end_offset: i64) -> Vec<u8> {
    if table.is_empty() {
        return Vec::new();
    }
    ProducerSnapshot::encode(table, log_end_offset)
}

/// The producers of one log while it is recovered.
pub(crate) struct ProducerReplay {
    table: ProducerTable,
    /// The table knows every batch below.
    next_offset: i64,
    now_ms: i64,
    /// Producers that truncations removed and that may have earlier batches.
    lost: Vec<i64>,
    /// What the table starts again with when batches are missing; `None` keeps its watermarks.
    after_gap: Option<ProducerTableOptions>,
    /// The offsets of placeholders, and of the transactions that these have aborted.
    pub(crate) lost_offsets: Vec<Range<i64>>,
}

impl ProducerReplay {
    /// Starts from a checkpoint's snapshot; `cut` is the lowest offset at which the log was cut
    /// since.
    ///
    /// # Errors
    /// The snapshot does not decode.
    pub(crate) fn new(
        snapshot: &[u8],
        cut: Option<i64>,
        options: ProducerTableOptions,
        now_ms: i64,
    ) -> Result<Self, SnapshotError> {
        let mut replay = Self {
            table: ProducerTable::new(options),
            next_offset: 0,
            now_ms,
            lost: Vec::new(),
            after_gap: None,
            lost_offsets: Vec::new(),
        };
        if !snapshot.is_empty() {
            let known = ProducerSnapshot::decode(snapshot, options)?;
            replay.table = known.table;
            replay.next_offset = known.next_offset;
        }
        if let Some(cut) = cut {
            replay.truncate(cut);
        }
        Ok(replay)
    }

    /// Forgets the producers when batches after the snapshot are gone: on a full disk the log start
    /// moves without a checkpoint, and the journal takes only a small snapshot. A stale sequence
    /// would refuse a producer's next batch for good.
    pub(crate) fn forget_at_gaps(&mut self, options: ProducerTableOptions) {
        self.after_gap = Some(options);
    }

    fn skip_to(&mut self, offset: i64) {
        if offset <= self.next_offset {
            return;
        }
        match self.after_gap {
            Some(options) => self.table = ProducerTable::new(options),
            None => {
                // Their markers may have been in the gap, and their batches are deleted.
                self.table.forget_transactions();
                self.table.forget_sequences();
            }
        }
    }

    /// Takes a batch of the log; batches come in offset order, some of them known already.
    /// `control` is the record of a marker.
    pub(crate) fn handle_batch(&mut self, header: &BatchHeader, control: Option<ControlRecord>) {
        if header.is_placeholder() {
            self.handle_loss(header.base_offset..header.next_offset());
        } else if header.base_offset >= self.next_offset {
            self.skip_to(header.base_offset);
            (self.table).record_transactional(header, header.base_offset, control, self.now_ms);
            self.table.record_stored(header, self.now_ms);
            self.next_offset = header.next_offset();
        }
    }

    /// Takes lost offsets. Unless the table knows them, they may have held any producer's batches,
    /// and the abort marker of any open transaction.
    pub(crate) fn handle_loss(&mut self, mut offsets: Range<i64>) {
        if offsets.end > self.next_offset {
            self.skip_to(offsets.start);
            if !planted!(LostAbortIgnored) {
                let open = self.table.open_transactions(self.now_ms);
                offsets.start = open.fold(offsets.start, |start, one| start.min(one.first_offset));
                self.table.abort_open_transactions(offsets.end - 1);
            }
            self.table.forget_sequences();
            self.next_offset = offsets.end;
        }
        self.lost_offsets.push(offsets);
    }

    /// Offset below which the table knows every batch (exclusive): above the log's end when the
    /// checkpoint knew of batches that a crash has taken.
    pub(crate) fn known_end(&self) -> i64 {
        self.next_offset
    }

    /// The table of a log that ends at `log_end_offset`, and the producers to rebuild from it.
    pub(crate) fn finish(mut self, log_end_offset: i64) -> (ProducerTable, Vec<i64>) {
        self.skip_to(log_end_offset);
        self.truncate(log_end_offset);
        self.table.expire(self.now_ms);
        self.lost.retain(|id| !self.table.contains(*id));
        (self.table, self.lost)
    }

    fn truncate(&mut self, end_offset: i64) {
        self.lost.extend(self.table.lost_by_truncation(end_offset));
        self.table.handle_truncated(end_offset);
        self.next_offset = self.next_offset.min(end_offset);
    }
}

impl<D: Disk, C: Clock> EngineState<D, C> {
    pub(crate) fn producer_now_ms(&self) -> i64 {
        self.producers.now_ms(self.clock.now())
    }

    /// Forgets the least recently used producers of all logs while there are too many.
    pub(crate) fn limit_producers(&self) {
        let surplus = self.producers.surplus();
        if surplus == 0 {
            return;
        }
        let logs: Vec<Rc<Log<D>>> = self.logs.borrow().values().map(Rc::clone).collect();
        // Flink leaves a producer behind at every checkpoint. Those must not displace devices.
        let before_ms = self.producer_now_ms() - storage_segments::limits::ENDED_PRODUCER_KEPT_MS;
        let ended = logs
            .iter()
            .map(|log| log.state.borrow_mut().producers.evict_ended(before_ms));
        let ended: usize = ended.sum();
        self.producers.remove(ended);
        let surplus = surplus.saturating_sub(ended);
        let devices = super::devices::evict(&logs, surplus);
        self.producers.remove(devices);
        let surplus = surplus - devices;
        if surplus == 0 {
            return;
        }
        let mut ages = Vec::with_capacity(self.producers.count());
        for (place, log) in logs.iter().enumerate() {
            let state = log.state.borrow();
            let idle = (state.producers.describe()).filter(|one| one.transaction_start.is_none());
            let times = idle.map(|one| one.last_timestamp);
            let mut times: Vec<_> = times.collect();
            times.sort_unstable();
            // A recovery gives many the same time: then the last ones of each log stay.
            let ranked = times.into_iter().rev().enumerate();
            ages.extend(ranked.map(|(later_count, at_ms)| (at_ms, Reverse(later_count), place)));
        }
        ages.sort_unstable();
        let surplus = surplus.min(ages.len());
        self.producers.note_forgotten(surplus, self.clock.now());
        let oldest = ages.into_iter().take(surplus);
        for log in oldest.filter_map(|(.., place)| logs.get(place)) {
            let table = &mut log.state.borrow_mut().producers;
            if planted!(OpenProducerEvicted) {
                let oldest = table.describe().min_by_key(|one| one.last_timestamp);
                table.evict_device(oldest.map_or(-1, |one| one.producer_id));
            } else {
                table.evict_oldest();
            }
            self.producers.remove(1);
        }
    }

    /// Forgets the producers of all logs that have expired; returns how many.
    pub(crate) fn expire_producers(&self) -> usize {
        let now_ms = self.producer_now_ms();
        let logs = self.logs.borrow();
        let expire = |log: &Rc<Log<D>>| {
            let state = &mut *log.state.borrow_mut();
            let count = state.producers.expire(now_ms);
            (state.producers).prune_transactions(state.durable_start_offset);
            count
        };
        let expired = logs.values().map(expire).sum();
        self.producers.remove(expired);
        expired
    }
}

impl<D: Disk, C: Clock> PartitionLog<D, C> {
    /// Decides about a produced batch by its producer id and sequence; changes nothing. The append
    /// that follows notes the batch.
    pub fn check_producer(&self, header: &BatchHeader) -> ProducerCheck {
        let now_ms = self.shared.producer_now_ms();
        self.log.state.borrow().producers.check(now_ms, header)
    }

    /// Calls `read` with the table; its times count from the broker's first start.
    pub fn with_producers<T>(&self, read: impl FnOnce(&ProducerTable) -> T) -> T {
        read(&self.log.state.borrow().producers)
    }

    /// What DescribeProducers answers, with times on the wall clock that shows `wall_now_ms`.
    pub fn describe_producers(&self, wall_now_ms: i64) -> Vec<ProducerDescription> {
        let ahead = wall_now_ms.saturating_sub(self.shared.producer_now_ms());
        let state = self.log.state.borrow();
        let on_wall = |mut one: ProducerDescription| {
            one.last_timestamp = one.last_timestamp.saturating_add(ahead);
            one
        };
        state.producers.describe().map(on_wall).collect()
    }

    /// Notes an appended batch; true when there is one more producer than before.
    pub(crate) fn note_producer(
        &self,
        state: &mut LogState<D>,
        header: &BatchHeader,
        base_offset: i64,
    ) -> bool {
        if header.producer().is_none() {
            return false;
        }
        let log_append_time = (header.timestamp_type() == TimestampType::LogAppendTime)
            .then_some(header.max_timestamp);
        let now_ms = self.shared.producer_now_ms();
        let before = state.producers.len();
        state
            .producers
            .record(header, base_offset, log_append_time, now_ms);
        let after = state.producers.len();
        self.shared.producers.add(after.saturating_sub(before));
        self.shared.producers.remove(before.saturating_sub(after));
        after > before
    }

    /// Forgets the batches of a cut; returns the producers to rebuild from the log.
    pub(crate) fn truncate_producers(&self, state: &mut LogState<D>, end_offset: i64) -> Vec<i64> {
        let before = state.producers.len();
        let lost = state.producers.lost_by_truncation(end_offset);
        state.producers.handle_truncated(end_offset);
        self.shared.producers.remove(before - state.producers.len());
        lost
    }
}
