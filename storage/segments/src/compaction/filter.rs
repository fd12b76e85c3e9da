//! Which records of a batch stay, and the batch that takes the place of the old one.
//!
//! What it is        the rules of one round for one batch at a time, in the order of the log.
//! Invariants        1. a batch that stays whole stays byte for byte.
//!                   2. a batch that cannot be read stays, and no tombstone after it goes: it may
//!                   hold an older value of that key.
//!                   3. a marker stays until its batches have been gone for `delete.retention.ms`:
//!                   a consumer that has read one of them still needs it.
//! Source            Kafka 4.3 `Cleaner.shouldRetainRecord`, `MemoryRecords.filterTo`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kafka_lite::producer::AbortedSet;
use kafka_lite::record_batch::{
    BatchBuilder, BatchHeader, BatchView, DecompressLimits, Record, emptied,
};

use super::expiry::Horizons;
use super::key_map::KeyMap;
use super::superseded::Superseded;
use crate::retention::WallClock;

/// What becomes of a batch.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Stays byte for byte.
    Verbatim,
    /// Is replaced by these bytes.
    Rewritten(Bytes),
    /// Leaves nothing behind.
    Dropped,
}

/// The rules of a round.
#[derive(Debug)]
pub(crate) struct Filter {
    pub(crate) map: KeyMap,
    /// What the keys that were in the map earlier have replaced.
    pub(crate) superseded: Superseded,
    /// End of the round, exclusive.
    pub(crate) end_offset: i64,
    pub(crate) clock: WallClock,
    pub(crate) delete_retention_ms: u64,
    pub(crate) active_producers: BTreeMap<i64, i64>,
    pub(crate) aborted: AbortedSet,
    /// Producers of which a transactional batch has stayed since their last marker.
    pub(crate) with_batches: BTreeSet<i64>,
    pub(super) horizons: Horizons,
    pub(crate) unreadable_seen: bool,
    pub(crate) records_read: u64,
    pub(crate) records_kept: u64,
    pub(crate) scratch: Vec<u8>,
}

/// What a walk over the records decided.
#[derive(Default)]
struct Decision {
    keep: Vec<bool>,
    kept: usize,
    tombstones: bool,
}

impl Filter {
    /// Decides about one batch.
    pub(crate) fn apply(&mut self, batch: &BatchView<'_>) -> Outcome {
        let header = *batch.header();
        if header.next_offset() > self.end_offset || header.is_placeholder() {
            return Outcome::Verbatim;
        }
        self.horizons.add(header.delete_horizon(), self.clock);
        if header.is_control() {
            return self.apply_to_marker(batch);
        }
        let outcome = match self.aborted.find(&header) {
            Some(_) => self.apply_to_aborted(batch),
            None => self.apply_to_records(batch),
        };
        if header.is_transactional() && outcome != Outcome::Dropped {
            self.with_batches.insert(header.producer_id);
        }
        outcome
    }

    fn apply_to_marker(&mut self, batch: &BatchView<'_>) -> Outcome {
        let header = batch.header();
        let is_needed = self.with_batches.remove(&header.producer_id);
        if is_needed && !planted!(MarkerDroppedEarly) || !self.clock.is_synchronised {
            return Outcome::Verbatim;
        }
        let decision = Decision {
            keep: vec![true],
            kept: 1,
            tombstones: true,
        };
        if let Some(horizon) = self.horizon_to_set(header, &decision) {
            let rewritten = self.rewrite(batch, &decision, Some(horizon));
            return rewritten.unwrap_or(Outcome::Verbatim);
        }
        let is_due = (header.delete_horizon()).is_some_and(|horizon| self.clock.now_ms >= horizon);
        match is_due && !self.must_stay(header) {
            true => Outcome::Dropped,
            false => Outcome::Verbatim,
        }
    }

    /// Its records go unread, because later rounds no longer know that they were aborted.
    fn apply_to_aborted(&mut self, batch: &BatchView<'_>) -> Outcome {
        let header = batch.header();
        self.records_read += u64::try_from(header.records_count).unwrap_or(0);
        match (self.must_stay(header), header.records_count) {
            (false, _) => Outcome::Dropped,
            (true, 0) => Outcome::Verbatim,
            (true, _) => Outcome::Rewritten(Bytes::copy_from_slice(&emptied(batch))),
        }
    }

    fn apply_to_records(&mut self, batch: &BatchView<'_>) -> Outcome {
        let header = *batch.header();
        let Some(decision) = self.decide(batch) else {
            self.unreadable_seen = true;
            return Outcome::Verbatim;
        };
        self.records_read += decision.keep.len() as u64;
        let horizon = self.horizon_to_set(&header, &decision);
        let outcome =
            if decision.kept == decision.keep.len() && decision.kept > 0 && horizon.is_none() {
                Outcome::Verbatim
            } else if decision.kept == 0 && !self.must_stay(&header) {
                Outcome::Dropped
            } else if decision.keep.is_empty() {
                Outcome::Verbatim
            } else {
                self.rewrite(batch, &decision, horizon)
                    .unwrap_or(Outcome::Verbatim)
            };
        self.records_kept += match outcome {
            Outcome::Dropped => 0,
            Outcome::Rewritten(_) => decision.kept as u64,
            Outcome::Verbatim => decision.keep.len() as u64,
        };
        outcome
    }

    /// Marks the records that stay; `None` when the batch cannot be read.
    fn decide(&mut self, batch: &BatchView<'_>) -> Option<Decision> {
        let header = batch.header();
        let count = usize::try_from(header.records_count).ok()?;
        if count > self.map.batch_records_max() {
            return None;
        }
        let may_drop_tombstones = !self.unreadable_seen
            && self.clock.is_synchronised
            && header
                .delete_horizon()
                .is_some_and(|horizon| self.clock.now_ms >= horizon);
        let mut decision = Decision::default();
        let mut scratch = std::mem::take(&mut self.scratch);
        if count > 0 {
            for record in batch
                .records(&DecompressLimits::default(), &mut scratch)
                .ok()?
            {
                let record = record.ok()?;
                let stays = self.stays(&record, may_drop_tombstones);
                decision.tombstones |= stays && record.value.is_none();
                decision.kept += usize::from(stays);
                decision.keep.push(stays);
            }
        }
        self.scratch = scratch;
        Some(decision)
    }

    /// A record stays if it is the latest of its key; without a key it goes, as in Kafka.
    fn stays(&self, record: &Record<'_>, may_drop_tombstones: bool) -> bool {
        let Some(key) = record.key else {
            return false;
        };
        let is_latest =
            !self.superseded.contains(record.offset) && !self.map.has_later(key, record.offset);
        is_latest && (record.value.is_some() || !may_drop_tombstones)
    }

    /// The delete horizon that a batch with tombstones gets in the first round that keeps them.
    fn horizon_to_set(&self, header: &BatchHeader, decision: &Decision) -> Option<i64> {
        let is_due =
            decision.tombstones && header.delete_horizon().is_none() && self.clock.is_synchronised;
        let retention = i64::try_from(self.delete_retention_ms).unwrap_or(i64::MAX);
        is_due.then(|| self.clock.now_ms.saturating_add(retention))
    }

    /// An emptied batch stays if it is the last of a live producer (its sequence) or of the round
    /// (its offset).
    fn must_stay(&self, header: &BatchHeader) -> bool {
        let is_last_of_producer = header.producer().is_some_and(|producer| {
            self.active_producers.get(&producer.id) == Some(&header.last_offset())
        });
        is_last_of_producer || header.next_offset() == self.end_offset
    }

    fn rewrite(
        &mut self,
        batch: &BatchView<'_>,
        decision: &Decision,
        horizon: Option<i64>,
    ) -> Option<Outcome> {
        let mut builder = BatchBuilder::rewrite(batch.header()).ok()?;
        if let Some(horizon) = horizon {
            builder.set_delete_horizon(horizon);
            // With a retention of 0 too, it takes another round.
            self.horizons
                .add(Some(horizon.saturating_add(1)), self.clock);
        }
        let mut scratch = std::mem::take(&mut self.scratch);
        let records = batch
            .records(&DecompressLimits::default(), &mut scratch)
            .ok()?;
        for (record, keep) in records.zip(&decision.keep) {
            if *keep {
                builder.append_copy(&record.ok()?).ok()?;
            }
        }
        self.scratch = scratch;
        builder
            .finish()
            .ok()
            .map(|bytes| Outcome::Rewritten(Bytes::from(bytes)))
    }
}
