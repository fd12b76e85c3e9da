//! Batches that the link cannot carry: the connection is lost whenever one is sent.
//!
//! What it is        the rule that tells such a batch from a link that is down. A broker or proxy
//!                   closes the connection on a request above its size limit, without an error.
//! Invariants        1. a batch is given up only if an empty Produce request was answered before
//!                      each of the later attempts.
//!                   2. those attempts carry no other batch, and start on an idle connection: a
//!                      close also discards the responses to earlier requests (`mirror::send`).

use bytes::Bytes;
use mirror_policy::limits::{
    LARGE_BATCH_BYTES, LOSSES_BEFORE_DEAD_LETTER, LOSSES_BEFORE_PROBE, LOSSES_BEFORE_SPLIT,
};
use mirror_policy::planted;
use mirror_policy::time::Now;

use super::{Lane, Phase};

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
    /// A connection was lost with this batch on it.
    pub(crate) fn handle_dropped(&mut self, first_offset: i64) {
        let first = self.progress.in_flight.front();
        if first.is_none_or(|intent| intent.first_offset != first_offset) || !self.is_large() {
            return;
        }
        if !self.is_suspect() || self.probe == Probe::Answered {
            self.refused.losses += 1;
        }
        if self.is_suspect() {
            self.probe = Probe::Due;
        }
    }

    /// Whether its first batch may be the reason that connections are lost.
    pub(crate) const fn is_suspect(&self) -> bool {
        self.refused.losses >= LOSSES_BEFORE_PROBE
    }

    /// The first batch has reached the centre, or is gone.
    pub(super) fn forget_losses(&mut self) {
        self.refused.losses = 0;
        self.probe = Probe::None;
    }

    /// A batch has been rebuilt. The end of a tail check gives up an undeliverable batch, which
    /// needs its bytes. A reconnect may have discarded them before that check, so the check is
    /// repeated.
    pub(crate) fn check_if_undeliverable(&mut self, now: &Now) {
        let is_flowing = matches!(self.phase, Phase::Flowing);
        if is_flowing
            && self.outstanding() == 0
            && self.undeliverable_records().is_some()
            && !planted!(ResendsRebuiltOversize)
        {
            self.begin_check(now);
        }
    }

    /// The records of the first batch, if it is in memory and the link cannot carry it.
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
