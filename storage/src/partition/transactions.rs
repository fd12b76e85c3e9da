//! The transactions of a log: stable reads, and the bounds over all logs of a shard.
//!
//! What it is        the newest aborted transactions are in the producer table. For older ones the
//!                   log is its own index: each transaction of a read is followed to its marker. So
//!                   no file can be missing or disagree with the log.
//! What it is not    the rules (`kafka_lite::producer`).
//! Source            KIP-98; docs/formats/producer-snapshot.md.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use kafka_lite::producer::{
    AbortSearch, AbortedTransaction, OpenTransaction, ProducerTable, aborted_among, batch_headers,
};
use kafka_lite::record_batch::{BatchHeader, BatchView, ControlRecord};
use storage_segments::disk::{Clock, Disk};
use storage_segments::limits::{ABORT_SEARCH_READ_BYTES, TRANSACTION_OUTCOMES_CACHED};

use crate::engine::EngineState;
use crate::errors::ReadError;
use crate::partition::state::LogState;
use crate::partition::{PartitionLog, join_parts};

/// What a shard knows about the transactions of all its logs.
#[derive(Debug, Default)]
pub(crate) struct TransactionBudget {
    /// Upper bounds of the open and of the remembered aborted transactions. They only rise, and are
    /// counted again when they reach their limit.
    open_bound: Cell<usize>,
    aborted_bound: Cell<usize>,
    /// Without these, each read within a long transaction would search for the same marker.
    outcomes: RefCell<VecDeque<CachedOutcome>>,
}

#[derive(Debug)]
struct CachedOutcome {
    /// Slot and generation.
    log: (u32, u32),
    transaction: AbortedTransaction,
    is_aborted: bool,
}

impl<D: Disk, C: Clock> EngineState<D, C> {
    /// Counts the transactions of all logs, and drops the oldest aborted ones if there are many.
    pub(crate) fn limit_transactions(&self) {
        let logs = self.logs.borrow();
        let tables = || logs.values().map(|log| log.state.borrow_mut());
        let counts = || tables().map(|state| state.producers.aborted_count());
        let wanted = self.options.producers_maximum >> 1;
        if counts().sum::<usize>() > wanted {
            let share = wanted.checked_div(counts().filter(|count| *count > 0).count());
            tables().for_each(|mut state| state.producers.limit_aborted(share.unwrap_or(0)));
        }
        self.transactions.aborted_bound.set(counts().sum());
        let open = tables().map(|state| state.producers.open_count());
        self.transactions.open_bound.set(open.sum());
    }
}

impl<D: Disk, C: Clock> PartitionLog<D, C> {
    /// Notes an appended transactional batch; true when the shard's limits must be applied.
    pub(super) fn note_transactional(
        &self,
        state: &mut LogState<D>,
        (header, bytes): (&BatchHeader, &[u8]),
        base_offset: i64,
    ) -> bool {
        if header.is_control() && self.is_older_than_shortage(state, header.producer_id) {
            state.reserve_end_offset = base_offset;
        }
        let (table, budget) = (&mut state.producers, &self.shared.transactions);
        let (open, aborted) = (table.open_count(), table.aborted_count());
        let (control, now_ms) = (ControlRecord::decode(bytes), self.shared.producer_now_ms());
        table.record_transactional(header, base_offset, control, now_ms);
        let opened = table.open_count().saturating_sub(open);
        budget.open_bound.update(|count| count + opened);
        let aborted = table.aborted_count().saturating_sub(aborted);
        budget.aborted_bound.update(|count| count + aborted);
        aborted > 0 && budget.aborted_bound.get() > self.shared.options.producers_maximum
    }

    /// Whether a producer's open transaction began before the disk became full. Its marker must not
    /// wait for space that only the marker can free. Later ones wait, or they could use up the
    /// reserve one after the other.
    fn is_older_than_shortage(&self, state: &LogState<D>, producer_id: i64) -> bool {
        let now_ms = self.shared.producer_now_ms();
        let full_since = self.shared.shortages.since();
        let full_ms = full_since.map_or(0, |since| now_ms - self.shared.producers.now_ms(since));
        let open = state.producers.open_transaction(producer_id, now_ms);
        open.is_some_and(|open| open.age_ms >= full_ms)
    }

    /// If `is_expected`, lets appends use the reserve for as long as a transaction is open that is
    /// older than the shortage. The caller knows that few batches come before its marker.
    pub fn expect_marker(&self, is_expected: bool) {
        let mut state = self.log.state.borrow_mut();
        let is_old = |open: OpenTransaction| self.is_older_than_shortage(&state, open.producer_id);
        let awaits_marker = is_expected
            && self.shared.shortages.is_any()
            && state.producers.open_transactions(0).any(is_old);
        state.is_reserve_open = awaits_marker;
    }

    /// Lets appends use the reserve of a full disk until the next [`Self::expect_marker`]. The
    /// caller knows that few batches come before the first entry of a new leader.
    pub fn expect_term_start(&self) {
        self.log.state.borrow_mut().is_reserve_open = self.shared.shortages.is_any();
    }

    /// Whether the shard may open another transaction. Its producer cannot be evicted, so open
    /// transactions get at most half of the producers' budget.
    pub fn has_room_for_transaction(&self) -> bool {
        let limit = self.shared.options.producers_maximum >> 1;
        let has_room = || self.shared.transactions.open_bound.get() < limit;
        if !has_room() {
            self.shared.limit_transactions();
        }
        has_room()
    }

    /// Whether the log may hold a transaction that is open or aborted.
    pub fn has_transactions(&self) -> bool {
        self.with_producers(ProducerTable::has_transactions)
    }

    /// Notes that the markers below `end_offset` are committed and flushed.
    pub fn release_markers(&self, end_offset: i64) {
        let mut state = self.log.state.borrow_mut();
        state.producers.release_markers(end_offset);
    }

    /// First offset of the oldest transaction without a marker below `high_watermark`, or else
    /// that; never below the log start.
    pub fn last_stable_offset(&self, high_watermark: i64) -> i64 {
        let state = self.log.state.borrow();
        let offset = state.producers.last_stable_offset(high_watermark);
        offset.max(state.log_start_offset)
    }

    /// The open transaction of a producer.
    pub fn open_transaction(&self, producer_id: i64) -> Option<OpenTransaction> {
        let now_ms = self.shared.producer_now_ms();
        self.with_producers(|table| table.open_transaction(producer_id, now_ms))
    }

    /// The open transactions, oldest first.
    pub fn open_transactions(&self) -> Vec<OpenTransaction> {
        if !self.has_transactions() {
            return Vec::new();
        }
        let now_ms = self.shared.producer_now_ms();
        let mut open: Vec<_> = self.with_producers(|one| one.open_transactions(now_ms).collect());
        open.sort_unstable_by_key(|one| one.first_offset);
        open
    }

    /// The aborted transactions with a data batch in `pieces`, which were just read from this log.
    ///
    /// # Errors
    /// Those of [`PartitionLog::read`].
    pub async fn aborted_in(&self, pieces: &[Bytes]) -> Result<Vec<AbortedTransaction>, ReadError> {
        let Some(start) = batch_headers(pieces).next().map(|first| first.base_offset) else {
            return Ok(Vec::new());
        };
        // The table knows nothing of records that were deleted since the read.
        let is_deleted = start < self.log_start_offset();
        if !is_deleted && start >= self.with_producers(ProducerTable::indexed_from) {
            let known: Vec<_> = self.with_producers(|table| table.aborted_from(start).collect());
            return Ok(aborted_among(pieces, &known));
        }
        if !batch_headers(pieces).any(|header| header.is_transactional()) {
            return Ok(Vec::new());
        }
        let mut search = AbortSearch::default();
        let end = self.visit(join_parts(pieces.to_vec()), |batch| {
            self.search_in(&mut search, batch)
        })?;
        Box::pin(self.follow_to_markers(search, end.unwrap_or(start))).await
    }

    /// The aborted transactions with a batch between the start of `offsets` and the offset that is
    /// returned, and perhaps some that only span it. That offset is the end of `offsets`, which
    /// must be stable, or an earlier one once about `count_max` are found.
    ///
    /// # Errors
    /// Those of [`PartitionLog::read`].
    pub async fn aborted_transactions(
        &self,
        offsets: Range<i64>,
        count_max: usize,
    ) -> Result<(Vec<AbortedTransaction>, i64), ReadError> {
        let Range { start, end } = offsets;
        if start >= self.with_producers(ProducerTable::indexed_from) {
            let overlaps = |one: &AbortedTransaction| one.first_offset < end;
            let known =
                |table: &ProducerTable| table.aborted_from(start).filter(overlaps).collect();
            return Ok((self.with_producers(known), end));
        }
        let (mut search, mut offset) = (AbortSearch::default(), start);
        while offset < end && search.count() < count_max.max(1) {
            offset = self
                .read_next(offset..end, |one| self.search_in(&mut search, one))
                .await?;
        }
        let aborted = self.follow_to_markers(search, offset).await?;
        Ok((aborted, offset.min(end)))
    }

    fn search_in(&self, search: &mut AbortSearch, batch: &BatchView<'_>) {
        self.abort_at_placeholder(search, batch.header());
        search.visit(batch);
    }

    /// Lost records that the table no longer covers may have been abort markers. So the
    /// transactions that were open there count as aborted, and their records as lost.
    fn abort_at_placeholder(&self, search: &mut AbortSearch, header: &BatchHeader) {
        if !header.is_placeholder() {
            return;
        }
        let is_covered = header.base_offset >= self.resolve_from_memory(search);
        let last_offset = header.last_offset();
        let pending = search.pending().map(|one| AbortedTransaction {
            last_offset,
            ..*one
        });
        for ended in pending.collect::<Vec<_>>() {
            // If the table covers the marker and lists no abort, it was a commit.
            search.resolve(&ended, !is_covered);
            if !is_covered {
                let damage = storage_segments::error::Corrupt {
                    file: self.log.directory().to_string(),
                    position: 0,
                    expected: format!("the transaction marker of producer {}", ended.producer_id),
                    got: "lost records, so the transaction counts as aborted".to_owned(),
                };
                self.record_loss(ended.first_offset..header.base_offset, &damage);
            }
        }
    }

    /// Reads on from `offset` until the outcome of all pending transactions is known.
    async fn follow_to_markers(
        &self,
        mut search: AbortSearch,
        mut offset: i64,
    ) -> Result<Vec<AbortedTransaction>, ReadError> {
        let first_offset = offset;
        loop {
            let (start, end) = (self.log_start_offset(), self.log_end_offset());
            let indexed_from = self.resolve_from_memory(&mut search);
            if search.pending().len() > 0 && offset < start {
                return Err(ReadError::OutOfRange { offset, start, end });
            }
            if search.pending().len() == 0 || offset >= indexed_from {
                break;
            }
            let visit = |batch: &BatchView<'_>| {
                self.abort_at_placeholder(&mut search, batch.header());
                if let Some((transaction, is_commit)) = search.visit_later(batch) {
                    self.cache_outcome(transaction, !is_commit);
                }
            };
            offset = self.read_next(offset..indexed_from, visit).await?;
        }
        // Their markers are in the part that the table covers, so these were committed.
        for pending in search.pending().filter(|_| offset > first_offset) {
            let last_offset = offset - 1;
            let known = AbortedTransaction {
                last_offset,
                ..*pending
            };
            self.cache_outcome(known, false);
        }
        Ok(search.finish())
    }

    /// Resolves what the table and the cache know; returns from where on the table is complete.
    fn resolve_from_memory(&self, search: &mut AbortSearch) -> i64 {
        let log = (self.log.slot, self.log.generation());
        let outcomes = self.shared.transactions.outcomes.borrow();
        for cached in outcomes.iter().filter(|cached| cached.log == log) {
            search.resolve(&cached.transaction, cached.is_aborted);
        }
        self.with_producers(|table| {
            (table.aborted_from(0)).for_each(|aborted| search.resolve(&aborted, true));
            for open in table.open_transactions(0) {
                let undecided = AbortedTransaction {
                    producer_id: open.producer_id,
                    epoch: open.epoch,
                    first_offset: open.first_offset,
                    last_offset: i64::MAX,
                };
                search.resolve(&undecided, false);
            }
            table.indexed_from()
        })
    }

    fn cache_outcome(&self, transaction: AbortedTransaction, is_aborted: bool) {
        let mut outcomes = self.shared.transactions.outcomes.borrow_mut();
        if outcomes.len() >= TRANSACTION_OUTCOMES_CACHED {
            outcomes.pop_front();
        }
        outcomes.push_back(CachedOutcome {
            log: (self.log.slot, self.log.generation()),
            transaction,
            is_aborted,
        });
    }

    /// Visits the first batches of `offsets`; returns the offset after them.
    async fn read_next(
        &self,
        offsets: Range<i64>,
        visit: impl FnMut(&BatchView<'_>),
    ) -> Result<i64, ReadError> {
        let read = self.read(offsets.start, offsets.end, ABORT_SEARCH_READ_BYTES, true);
        let end = self.visit(join_parts(read.await?), visit)?;
        Ok(end.unwrap_or(offsets.end))
    }

    /// Visits whole batches; returns the offset after the last. A corrupt marker is an error,
    /// because it could turn an abort into a commit.
    fn visit(
        &self,
        pieces: Vec<Bytes>,
        mut visit: impl FnMut(&BatchView<'_>),
    ) -> Result<Option<i64>, ReadError> {
        let mut end = None;
        for piece in pieces {
            let mut rest = piece.as_ref();
            while let Ok(Some((batch, later))) = BatchView::split_first(rest) {
                if batch.header().is_control() {
                    self.check_marker_crc(&batch)?;
                }
                visit(&batch);
                (end, rest) = (Some(batch.header().next_offset()), later);
            }
        }
        Ok(end)
    }

    fn check_marker_crc(&self, marker: &BatchView<'_>) -> Result<(), ReadError> {
        marker.check_crc().map_err(|error| {
            let offset = marker.header().base_offset;
            let damage = storage_segments::error::Corrupt {
                file: self.log.directory().to_string(),
                position: 0,
                expected: format!("a valid transaction marker at offset {offset}"),
                got: error.to_string(),
            };
            self.shared.halt_log(&self.log, damage.clone());
            damage.into()
        })
    }
}
