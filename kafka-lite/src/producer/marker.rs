//! Which markers a partition writes.
//!
//! A marker may be delayed, repeated, or come from a deposed coordinator. It must end the
//! transaction that it was meant for, and never a later one of the same producer.
//!
//! Source            KIP-98, KIP-890; Kafka 4.3 `ProducerAppendInfo.appendEndTxnMarker`.

use super::table::{ProducerFault, ProducerTable};
use crate::record_batch::ControlRecord;

/// The request to end a transaction in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marker {
    /// Whose transaction.
    pub producer_id: i64,
    /// The producer epoch to write.
    pub epoch: i16,
    /// Commit, not abort.
    pub is_commit: bool,
    /// Epoch of the coordinator; -1 if none is involved.
    pub coordinator_epoch: i32,
    /// Offset of the decision in the coordinator's log; `None` for an operator or an orphan.
    pub decision_offset: Option<i64>,
    /// `epoch` is one above that of the transaction's batches, and the next transaction may use it.
    pub is_v2: bool,
    /// Refuse it unless the partition is led in this term. Grants do not outlive a term, so a
    /// marker that was delayed across a failover could not be recognised as stale.
    pub term: Option<u32>,
}

/// The coordinator's permission to write a transaction to one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// An offset in the coordinator's log: at or above the producer's earlier decisions, and below
    /// that of this transaction.
    pub offset: i64,
    /// The transaction has an epoch of its own, whose sequence starts at 0.
    pub is_v2: bool,
}

impl Marker {
    /// Returns whether the marker ends the transaction of `grant`, rather than an earlier one.
    #[must_use]
    pub fn revokes(&self, grant: Grant) -> bool {
        (self.decision_offset).is_none_or(|decision| decision > grant.offset)
    }
}

impl ProducerTable {
    /// Returns the record to write for `marker`, or `None` if its transaction has ended here
    /// already. `grant` is the producer's current one.
    ///
    /// # Errors
    /// The coordinator is deposed, or an operator names an old producer epoch.
    pub fn check_marker(
        &self,
        marker: &Marker,
        grant: Option<Grant>,
    ) -> Result<Option<ControlRecord>, ProducerFault> {
        let (producer_id, is_decided) = (marker.producer_id, marker.decision_offset.is_some());
        let known = self.coordinator_epoch(producer_id);
        if marker.coordinator_epoch < known && (is_decided || marker.coordinator_epoch >= 0) {
            return Err(ProducerFault::CoordinatorFenced {
                producer_id,
                got: marker.coordinator_epoch,
                current: known,
            });
        }
        // The entry's epoch may be that of a marker which was truncated.
        let open = self.open(producer_id).map(|open| open.epoch);
        let current = open.or_else(|| Some(self.entries.get(&producer_id)?.epoch));
        if let Some(current) = current.filter(|current| !is_decided && marker.epoch < *current) {
            return Err(ProducerFault::InvalidProducerEpoch {
                producer_id,
                got: marker.epoch,
                current,
            });
        }
        let data_epoch = marker.epoch.saturating_sub(i16::from(marker.is_v2));
        let is_stale = current.is_some_and(|current| current > data_epoch)
            || grant.is_some_and(|grant| !marker.revokes(grant))
                && open.is_none_or(|open| open == marker.epoch);
        Ok((!is_stale).then_some(ControlRecord {
            // An open transaction of an older epoch is an orphan, which nobody has committed.
            is_commit: marker.is_commit && open.is_none_or(|open| open == data_epoch),
            coordinator_epoch: match is_decided {
                true => marker.coordinator_epoch,
                false => known,
            },
        }))
    }
}
