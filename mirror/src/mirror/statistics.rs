//! What a mirror records for its status. No decision of the mirror depends on it.

use std::collections::BTreeMap;

use mirror_client::Link;

use crate::purpose::Purpose;
use crate::status::Counters;

/// Events since the start of the process.
#[derive(Debug, Default)]
pub(super) struct Statistics {
    /// Without those that the link counts itself.
    counters: Counters,
    /// The records of `counters`, by the priority of their topic.
    records_by_priority: BTreeMap<u8, u64>,
    /// Missing records of topics that were deleted.
    deleted_records: u64,
    /// A source partition goes on as an earlier setting said.
    keeps_mappings: bool,
}

impl Statistics {
    /// The centre has these records, by its acknowledgement or by a check of the tail.
    pub(super) fn count_forwarded(&mut self, priority: u8, records: u64) {
        self.counters.records += records;
        *self.records_by_priority.entry(priority).or_default() += records;
    }

    /// The centre has acknowledged a batch.
    pub(super) fn count_batch(&mut self, priority: u8, records: u64, bytes: u64) {
        self.count_forwarded(priority, records);
        self.counters.batches += 1;
        self.counters.batch_bytes += bytes;
    }

    pub(super) fn count_retry(&mut self) {
        self.counters.retries += 1;
    }

    pub(super) fn count_tail_check(&mut self) {
        self.counters.tail_checks += 1;
    }

    pub(super) fn count_conflict(&mut self) {
        self.counters.conflicts += 1;
    }

    pub(super) fn count_watchdog_reset(&mut self) {
        self.counters.watchdog_resets += 1;
    }

    pub(super) fn count_loops(&mut self, records: u64) {
        self.counters.loops += records;
    }

    pub(super) fn count_deleted(&mut self, records: u64) {
        self.deleted_records += records;
    }

    pub(super) fn note_kept_mapping(&mut self) {
        self.keeps_mappings = true;
    }

    /// All counters, with those of the link.
    pub(super) fn counters(&self, link: &Link<Purpose>) -> Counters {
        Counters {
            sent_bytes: link.sent_bytes,
            received_bytes: link.received_bytes,
            connects: link.connects,
            ..self.counters
        }
    }

    pub(super) fn forwarded_records(&self, priority: u8) -> u64 {
        let records = self.records_by_priority.get(&priority);
        records.copied().unwrap_or(0)
    }

    pub(super) const fn deleted_records(&self) -> u64 {
        self.deleted_records
    }

    pub(super) const fn keeps_mappings(&self) -> bool {
        self.keeps_mappings
    }
}
