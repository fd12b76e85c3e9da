//! Batches that the link cannot carry: the connection is lost whenever one is sent.
//!
//! What it is        the rule that tells such a batch from a link that is down. A broker or proxy
//!                   closes the connection on a request above its size limit, without an error.
//! Invariants        1. a batch is given up only if an empty Produce request was answered before
//!                      each of the later attempts.

use bytes::Bytes;

use super::Lane;
use crate::limits::{
    LARGE_BATCH_BYTES, LOSSES_BEFORE_DEAD_LETTER, LOSSES_BEFORE_PROBE, LOSSES_BEFORE_SPLIT,
};

/// The empty Produce request that precedes the next attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    /// None is needed, or it was lost.
    None,
    Due,
    Sent,
    Answered,
}

impl Lane {
    /// A connection was lost, and its oldest unanswered request carried this batch.
    pub(crate) fn handle_dropped(&mut self, first_offset: i64) {
        let first = self.progress.in_flight.front();
        if first.is_none_or(|intent| intent.first_offset != first_offset) || !self.is_large() {
            return;
        }
        if self.refused.losses < LOSSES_BEFORE_PROBE || self.probe == Probe::Answered {
            self.refused.losses += 1;
        }
        if self.refused.losses >= LOSSES_BEFORE_PROBE {
            self.probe = Probe::Due;
        }
    }

    /// The first batch has reached the centre, or is gone.
    pub(super) fn forget_losses(&mut self) {
        self.refused.losses = 0;
        self.probe = Probe::None;
    }

    /// The records of the first batch, if the link cannot carry it.
    pub(crate) fn undeliverable_records(&self) -> Option<i32> {
        let records = self.progress.in_flight.front()?.records;
        let losses_max = match records {
            1 => LOSSES_BEFORE_DEAD_LETTER,
            _ => LOSSES_BEFORE_SPLIT,
        };
        (self.refused.losses >= losses_max && self.is_large()).then_some(records)
    }

    fn is_large(&self) -> bool {
        let bytes = self.batches.front().and_then(|batch| batch.bytes.as_ref());
        bytes.map_or(0, Bytes::len) > LARGE_BATCH_BYTES
    }
}
