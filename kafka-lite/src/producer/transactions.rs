//! The transactions of one partition, derived from its batches alone.
//!
//! What it is        open transactions, ended ones whose marker may still be truncated, and the
//!                   newest aborted ones.
//! Invariants        1. `ended` and `aborted` are in the order of their markers.
//!                   2. every aborted transaction with a marker from `indexed_from` on is in
//!                   `aborted`. Older ones are found in the log, by [`super::AbortSearch`].
//! Source            KIP-98; Kafka 4.3 `ProducerStateManager`, `TransactionIndex`.

use std::collections::{BTreeMap, VecDeque};

use super::aborted::AbortedTransaction;
use super::table::ProducerTable;
use crate::limits;
use crate::record_batch::{BatchHeader, ControlRecord};

/// A transaction without a marker in this partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenTransaction {
    /// Who writes it.
    pub producer_id: i64,
    /// Epoch of its batches.
    pub epoch: i16,
    /// Offset of its first record, which may be deleted by now.
    pub first_offset: i64,
    /// How long the broker has run since that record, ms.
    pub age_ms: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Open {
    pub(super) epoch: i16,
    pub(super) first_offset: i64,
    pub(super) began_ms: i64,
}

/// A transaction whose marker is not known to be committed and flushed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ended {
    pub(super) producer_id: i64,
    pub(super) open: Open,
    pub(super) marker_offset: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Transactions {
    pub(super) open: BTreeMap<i64, Open>,
    pub(super) ended: VecDeque<Ended>,
    pub(super) aborted: VecDeque<AbortedTransaction>,
    pub(super) indexed_from: i64,
    /// The highest in each producer's markers. A truncation does not lower it: the older
    /// coordinator stays deposed.
    pub(super) coordinator_epochs: BTreeMap<i64, i32>,
}

impl Transactions {
    fn end(&mut self, producer_id: i64, marker_offset: i64, control: Option<ControlRecord>) {
        if let Some(control) = control {
            let epoch = self.coordinator_epochs.entry(producer_id).or_insert(-1);
            *epoch = control.coordinator_epoch.max(*epoch);
        }
        let Some(open) = self.open.remove(&producer_id) else {
            return;
        };
        self.ended.push_back(Ended {
            producer_id,
            open,
            marker_offset,
        });
        if !control.is_some_and(|control| control.is_commit) {
            self.aborted.push_back(AbortedTransaction {
                producer_id,
                epoch: open.epoch,
                first_offset: open.first_offset,
                last_offset: marker_offset,
            });
        }
    }

    /// Undoes the batches at and above `end_offset`.
    pub(super) fn truncate(&mut self, end_offset: i64) {
        self.open.retain(|_, open| open.first_offset < end_offset);
        // A copy, or a damaged log, may end below released markers. A transaction that is not
        // opened again then counts as committed, which is right unless it is in `aborted`.
        let kept = (self.aborted).partition_point(|one| one.last_offset < end_offset);
        for aborted in self.aborted.split_off(kept) {
            let open = Open {
                epoch: aborted.epoch,
                first_offset: aborted.first_offset,
                began_ms: 0,
            };
            self.reopen(aborted.producer_id, open, end_offset);
        }
        let kept = (self.ended).partition_point(|one| one.marker_offset < end_offset);
        for ended in self.ended.split_off(kept) {
            self.reopen(ended.producer_id, ended.open, end_offset);
        }
        self.indexed_from = self.indexed_from.min(end_offset);
    }

    fn reopen(&mut self, producer_id: i64, open: Open, end_offset: i64) {
        if open.first_offset < end_offset {
            self.open.insert(producer_id, open);
        }
    }

    pub(super) fn shift_times(&mut self, delta_ms: i64) {
        let ended = self.ended.iter_mut().map(|ended| &mut ended.open);
        for open in self.open.values_mut().chain(ended) {
            open.began_ms = open.began_ms.saturating_add(delta_ms);
        }
    }

    fn is_empty(&self) -> bool {
        self.open.is_empty()
            && self.ended.is_empty()
            && self.aborted.is_empty()
            && self.indexed_from == 0
            && self.coordinator_epochs.is_empty()
    }
}

impl ProducerTable {
    /// Notes what a batch at `base_offset` does to its transaction; call it before
    /// [`ProducerTable::record`]. `control` is the record of a marker; a marker without one aborts.
    pub fn record_transactional(
        &mut self,
        header: &BatchHeader,
        base_offset: i64,
        control: Option<ControlRecord>,
        now_ms: i64,
    ) {
        let Some(producer) = header.producer().filter(|_| header.is_transactional()) else {
            return;
        };
        let transactions = self.transactions.get_or_insert_default();
        if header.is_control() {
            return transactions.end(producer.id, base_offset, control);
        }
        transactions.open.entry(producer.id).or_insert(Open {
            epoch: producer.epoch,
            first_offset: base_offset,
            began_ms: now_ms,
        });
    }

    /// Aborts all open transactions, as if each had a marker at `offset`, where records are lost.
    pub fn abort_open_transactions(&mut self, offset: i64) {
        if let Some(transactions) = &mut self.transactions {
            while let Some(producer_id) = transactions.open.keys().next().copied() {
                transactions.end(producer_id, offset, None);
            }
        }
    }

    /// Notes that the markers below `end_offset` are committed and flushed.
    pub fn release_markers(&mut self, end_offset: i64) {
        let Some(transactions) = &mut self.transactions else {
            return;
        };
        let ended = &mut transactions.ended;
        ended.drain(..ended.partition_point(|one| one.marker_offset < end_offset));
        if ended.capacity() > 4 * ended.len().max(2) {
            ended.shrink_to_fit();
        }
        self.limit_aborted(limits::ABORTED_PER_PARTITION_MAX);
    }

    /// Keeps the newest `count_max` aborted transactions, and those that are not released.
    pub fn limit_aborted(&mut self, count_max: usize) {
        let Some(transactions) = &mut self.transactions else {
            return;
        };
        let unreleased = transactions.ended.front();
        let unreleased = unreleased.map_or(i64::MAX, |ended| ended.marker_offset);
        let aborted = &mut transactions.aborted;
        let released = aborted.partition_point(|one| one.last_offset < unreleased);
        let surplus = aborted.len().saturating_sub(count_max).min(released);
        if let Some(newest_dropped) = aborted.drain(..surplus).next_back() {
            transactions.indexed_from = newest_dropped.last_offset + 1;
        }
        if aborted.capacity() > 2 * aborted.len().max(2) {
            aborted.shrink_to_fit();
        }
    }

    /// Forgets the aborted transactions below the log start, and frees a state that is empty.
    pub fn prune_transactions(&mut self, log_start_offset: i64) {
        let Some(transactions) = &mut self.transactions else {
            return;
        };
        let aborted = &mut transactions.aborted;
        aborted.drain(..aborted.partition_point(|one| one.last_offset < log_start_offset));
        if transactions.indexed_from <= log_start_offset {
            transactions.indexed_from = 0;
        }
        let (entries, open) = (&self.entries, &transactions.open);
        let is_known = |id: &i64| entries.contains_key(id) || open.contains_key(id);
        transactions.coordinator_epochs.retain(|id, _| is_known(id));
        self.transactions.take_if(|one| one.is_empty());
    }

    /// Forgets all transactions, because all batches that the table knows are deleted. One that is
    /// still open begins again with its next batch.
    pub fn forget_transactions(&mut self) {
        self.transactions = None;
    }

    /// Returns whether the table holds anything about transactions.
    #[must_use]
    pub fn has_transactions(&self) -> bool {
        self.transactions.is_some()
    }

    /// Returns the first offset of the oldest transaction that has no marker below
    /// `high_watermark`, or else the high watermark.
    #[must_use]
    pub fn last_stable_offset(&self, high_watermark: i64) -> i64 {
        let Some(transactions) = &self.transactions else {
            return high_watermark;
        };
        let ended = transactions.ended.iter().rev();
        let uncommitted = ended.take_while(|ended| ended.marker_offset >= high_watermark);
        let unstable = (uncommitted.map(|ended| &ended.open)).chain(transactions.open.values());
        unstable.fold(high_watermark, |offset, open| offset.min(open.first_offset))
    }

    /// Returns the open transaction of a producer.
    #[must_use]
    pub fn open_transaction(&self, producer_id: i64, now_ms: i64) -> Option<OpenTransaction> {
        let open = self.open(producer_id)?;
        Some(OpenTransaction {
            producer_id,
            epoch: open.epoch,
            first_offset: open.first_offset,
            age_ms: now_ms.saturating_sub(open.began_ms).max(0),
        })
    }

    /// Iterates over the open transactions in the order of their producer ids.
    pub fn open_transactions(&self, now_ms: i64) -> impl Iterator<Item = OpenTransaction> {
        let ids = self.transactions.iter().flat_map(|one| one.open.keys());
        ids.filter_map(move |id| self.open_transaction(*id, now_ms))
    }

    /// Returns how many transactions are open.
    #[must_use]
    pub fn open_count(&self) -> usize {
        self.transactions.as_ref().map_or(0, |one| one.open.len())
    }

    /// Returns how many aborted transactions are remembered.
    #[must_use]
    pub fn aborted_count(&self) -> usize {
        (self.transactions.as_ref()).map_or(0, |one| one.aborted.len())
    }

    /// Iterates over the remembered aborted transactions whose marker is at or above `offset`.
    pub fn aborted_from(&self, offset: i64) -> impl Iterator<Item = AbortedTransaction> {
        self.transactions.iter().flat_map(move |transactions| {
            let aborted = &transactions.aborted;
            let first = aborted.partition_point(|one| one.last_offset < offset);
            aborted.range(first..).copied()
        })
    }

    /// Returns the offset from which on [`ProducerTable::aborted_from`] is complete.
    #[must_use]
    pub fn indexed_from(&self) -> i64 {
        (self.transactions.as_ref()).map_or(0, |one| one.indexed_from)
    }

    pub(super) fn open(&self, producer_id: i64) -> Option<&Open> {
        self.transactions.as_ref()?.open.get(&producer_id)
    }

    /// The highest coordinator epoch in a producer's markers; -1 for none.
    pub(super) fn coordinator_epoch(&self, producer_id: i64) -> i32 {
        let transactions = self.transactions.as_ref();
        let epoch = transactions.and_then(|one| one.coordinator_epochs.get(&producer_id));
        epoch.copied().unwrap_or(-1)
    }
}
