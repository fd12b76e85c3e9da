//! Whether the centre still has a lane's newest acknowledged record, and if not, which is the last
//! one that it has.
//!
//! A restore or an unclean election removes the end of a log, so one record speaks for all before
//! it. The requests go from cheap to expensive: the producer's sequence, the bounds of the log, the
//! record of each receipt from the newest back, and a backward scan between two receipts.
//!
//! Invariants        1. only a log that ends before the newest receipt, or another writer's record
//!                      or a placeholder in its place, is a loss. Retention and compaction are not.
//!                   2. a search that is refused or too long reports too much as lost.
//!                   3. a fetch that fails or is empty shows no loss.

use std::ops::Range;
use std::time::Duration;

use kafka_lite::api::describe_producers::DescribeProducersResponse;
use kafka_lite::api::fetch::FetchResponse;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::Record;
use mirror_client::ConnectionId;
use mirror_client::fetched::{is_lost, is_withheld, visit_records, withheld_pause};
use mirror_policy::limits::{
    DECISIVE_EMPTY_FETCHES_MAX, EMPTY_FETCHES_MAX, LOSS_SEARCH_BYTES, RECEIPT_FETCHES_FAILED_MAX,
};
use mirror_policy::{planted, sequence};
use mirror_state::progress::{Progress, Receipt, Receipts, Target};

/// The next request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Describe,
    End,
    Start,
    Probe(Receipt),
    Scan(i64),
}

/// How a check ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Nothing shows a loss.
    Intact,
    /// The centre's retention has deleted all of the lane's records.
    Expired,
    Lost(Truncation),
}

/// What the centre has lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Truncation {
    /// The first source offset.
    pub(crate) first_offset: i64,
    /// Receipts from this target offset on are void.
    pub(crate) target_end: i64,
    /// The target offset of the last remaining record, if a scan has found it.
    pub(crate) survivor: Option<i64>,
    /// The records below `first_offset` could not be checked.
    pub(crate) is_estimate: bool,
}

impl Truncation {
    /// The loss of what the receipts from `target_end` on are for.
    pub(crate) fn at(receipts: &Receipts, target_end: i64, is_estimate: bool) -> Self {
        let kept = newest_below(receipts, target_end);
        Self {
            first_offset: kept.map_or(receipts.first_offset, |one| one.end_offset),
            target_end,
            survivor: None,
            is_estimate,
        }
    }
}

/// A check in progress.
#[derive(Debug)]
pub(crate) struct ReceiptCheck {
    pub(crate) step: Step,
    pub(crate) is_sent: bool,
    /// The result holds for as long as this connection leads to the target's leader.
    pub(crate) connection: ConnectionId,
    pub(crate) target: Target,
    pub(crate) failed_fetches: u32,
    /// Fetches in a row whose records the centre has withheld.
    empty_fetches: u32,
    /// The target is another log than the receipts', which may hold copies at any offsets.
    is_replaced: bool,
    /// The target offsets at which acknowledged records may remain.
    bounds: Range<i64>,
    /// No receipt from this target offset on was confirmed.
    probed_from: i64,
    /// The part of the bounds that is being scanned.
    window: Range<i64>,
    pub(crate) survivor: Option<Receipt>,
    scanned_bytes: usize,
}

impl ReceiptCheck {
    pub(crate) fn new(connection: ConnectionId, target: Target, is_replaced: bool) -> Self {
        Self {
            step: if is_replaced {
                Step::End
            } else {
                Step::Describe
            },
            is_sent: false,
            connection,
            target,
            failed_fetches: 0,
            empty_fetches: 0,
            is_replaced,
            bounds: 0..i64::MAX,
            probed_from: 0,
            window: 0..0,
            survivor: None,
            scanned_bytes: 0,
        }
    }

    /// Whether a loss is certain, and only its start is not.
    pub(crate) fn has_found_loss(&self, receipts: &Receipts) -> bool {
        self.first_void(receipts).is_some()
    }

    /// Whether the last response has shown that the same log ends before the newest receipt.
    pub(crate) fn has_found_shorter_log(&self, receipts: &Receipts) -> bool {
        self.step == Step::Start && !self.is_replaced && self.has_found_loss(receipts)
    }

    fn first_void(&self, receipts: &Receipts) -> Option<Receipt> {
        let mut all = receipts.list.iter().copied();
        match self.is_replaced {
            true => all.next_back(),
            false => all.find(|one| one.target_offset >= self.bounds.end),
        }
    }

    /// A leader derives its producers' sequences from its log.
    pub(crate) fn handle_described(
        &mut self,
        progress: &Progress,
        response: &DescribeProducersResponse<'_>,
    ) -> Option<Outcome> {
        self.step = Step::End;
        let (own, open) = (progress.producer?, progress.first_open_sequence());
        let partitions = response.topics.iter().flat_map(|one| &one.partitions);
        let mut states = partitions.flat_map(|one| &one.active_producers);
        let state = states.find(|one| one.producer_id == own.id)?;
        let is_behind = sequence::is_before(sequence::advance(state.last_sequence?, 1), open);
        let is_intact = open > 0 && state.producer_epoch == i32::from(own.epoch) && !is_behind;
        is_intact.then_some(Outcome::Intact)
    }

    /// A new leader reports no end below that of its predecessor (KIP-207).
    pub(crate) fn handle_offset(&mut self, receipts: &Receipts, offset: i64) -> Option<Outcome> {
        if self.step == Step::End {
            self.bounds.end = offset;
            self.probed_from = if self.is_replaced { 0 } else { offset };
            self.step = Step::Start;
            return None;
        }
        self.bounds.start = offset;
        self.probe_next(receipts)
    }

    fn probe_next(&mut self, receipts: &Receipts) -> Option<Outcome> {
        let next = newest_below(receipts, self.probed_from);
        match next.filter(|one| one.target_offset >= self.bounds.start) {
            Some(receipt) => self.step = Step::Probe(receipt),
            None if self.has_found_loss(receipts) => {
                return self.scan_below(receipts, self.bounds.end);
            }
            None => return Some(Outcome::Expired),
        }
        None
    }

    /// Moves the window to just below `end`, and widens it.
    fn scan_below(&mut self, receipts: &Receipts, end: i64) -> Option<Outcome> {
        let confirmed = newest_below(receipts, self.probed_from);
        let floor = confirmed.map_or(0, |one| one.target_offset.saturating_add(1));
        let width = (self.window.end - self.window.start)
            .saturating_mul(8)
            .max(1);
        self.window = end.saturating_sub(width).max(floor).max(self.bounds.start)..end;
        self.step = Step::Scan(self.window.start);
        self.window.is_empty().then(|| self.conclude(receipts))
    }

    /// The offset that the present step fetches, if it is a fetch.
    pub(crate) const fn fetch_offset(&self) -> Option<i64> {
        match self.step {
            Step::Probe(receipt) => Some(receipt.target_offset),
            Step::Scan(offset) => Some(offset),
            Step::Describe | Step::End | Step::Start => None,
        }
    }

    /// The pause before the step is repeated, if the response to its fetch proves nothing.
    pub(crate) fn count_withheld(&mut self, response: &FetchResponse<'_>) -> Option<Duration> {
        if !is_withheld(response, self.fetch_offset()?) {
            self.empty_fetches = 0;
            return None;
        }
        self.empty_fetches += 1;
        Some(withheld_pause(response, self.empty_fetches))
    }

    /// `source_offset` recognises the lane's records.
    pub(crate) fn handle_fetched(
        &mut self,
        receipts: &Receipts,
        (response, bytes): (&FetchResponse<'_>, usize),
        source_offset: impl Fn(&Record<'_>) -> Option<i64>,
    ) -> Result<Option<Outcome>, ErrorCode> {
        match self.step {
            Step::Probe(receipt) => {
                let mut is_own = None;
                visit_records(response, receipt.target_offset, |_, record| {
                    let is_there = record.offset == receipt.target_offset;
                    is_own = is_there.then(|| source_offset(record).is_some());
                    false
                })?;
                if is_lost(response, receipt.target_offset) {
                    is_own = Some(false);
                }
                Ok(self.handle_probed(receipts, receipt, is_own))
            }
            Step::Scan(offset) => {
                // A batch in flight may have arrived after the loss.
                let acknowledged_end = receipts.newest().map_or(0, |one| one.end_offset);
                let next = visit_records(response, offset, |_, record| {
                    let is_within = record.offset < self.window.end;
                    let own = source_offset(record).filter(|own| *own < acknowledged_end);
                    if let Some(own) = own.filter(|_| is_within) {
                        self.survivor = Some(Receipt::new(own + 1, record.offset));
                    }
                    is_within
                })?;
                self.scanned_bytes += bytes;
                Ok(self.handle_scanned(receipts, next))
            }
            Step::Describe | Step::End | Step::Start => Ok(None),
        }
    }

    /// `is_own` is `None` if compaction has removed the record.
    fn handle_probed(
        &mut self,
        receipts: &Receipts,
        receipt: Receipt,
        is_own: Option<bool>,
    ) -> Option<Outcome> {
        if is_own == Some(false) && !receipt.is_inferred && !planted!(TrustsTargetEnd) {
            self.bounds.end = receipt.target_offset;
        }
        if !self.has_found_loss(receipts) {
            return Some(Outcome::Intact);
        }
        if is_own == Some(true) {
            return self.scan_below(receipts, self.bounds.end);
        }
        self.probed_from = receipt.target_offset;
        self.probe_next(receipts)
    }

    fn handle_scanned(&mut self, receipts: &Receipts, next: i64) -> Option<Outcome> {
        let is_complete = next >= self.window.end;
        if self.scanned_bytes >= LOSS_SEARCH_BYTES || (is_complete && self.survivor.is_some()) {
            return Some(self.conclude(receipts));
        }
        if is_complete {
            return self.scan_below(receipts, self.window.start);
        }
        self.step = Step::Scan(next);
        None
    }

    /// The request may succeed later.
    pub(crate) fn handle_failed(&mut self) {
        self.is_sent = false;
        self.failed_fetches += u32::from(self.fetch_offset().is_some());
    }

    /// The batch is too large to be downloaded, so further attempts would fail too.
    pub(crate) fn handle_oversized(&mut self) {
        self.failed_fetches = RECEIPT_FETCHES_FAILED_MAX;
    }

    /// Whether new records have waited long enough for a batch that cannot be downloaded.
    pub(crate) fn is_exhausted(&self, receipts: &Receipts) -> bool {
        let empty_fetches_max = match self.has_found_loss(receipts) {
            true => DECISIVE_EMPTY_FETCHES_MAX,
            false => EMPTY_FETCHES_MAX,
        };
        self.failed_fetches >= RECEIPT_FETCHES_FAILED_MAX || self.empty_fetches >= empty_fetches_max
    }

    /// The outcome of an exhausted check. Only receipts that the target's end or another writer's
    /// record has refuted are void, also in a cluster that may be a copy of the earlier one.
    pub(crate) fn give_up(&self, receipts: &Receipts) -> Outcome {
        match receipts.newest() {
            _ if self.survivor.is_some() => self.conclude(receipts),
            Some(newest) if newest.target_offset >= self.bounds.end => {
                Outcome::Lost(Truncation::at(receipts, self.bounds.end, false))
            }
            Some(_) | None => Outcome::Intact,
        }
    }

    /// The centre does not support or allow the request.
    pub(crate) fn handle_refused(&mut self, receipts: &Receipts) -> Option<Outcome> {
        if self.step == Step::Describe {
            self.step = Step::End;
            return None;
        }
        Some(self.conclude(receipts))
    }

    /// The outcome by what is known so far.
    pub(crate) fn conclude(&self, receipts: &Receipts) -> Outcome {
        let Some(void) = self.first_void(receipts) else {
            return Outcome::Intact;
        };
        let is_estimate = !matches!(self.step, Step::Scan(_));
        let mut lost = Truncation::at(receipts, self.probed_from, is_estimate);
        if let Some(survivor) = self.survivor {
            // A record from before a replay, or from before the gateway was restored, may have a
            // higher source offset than the receipt that follows it.
            let mut all = receipts.list.iter().filter(|_| !self.is_replaced);
            let next = all.find(|receipt| receipt.target_offset >= survivor.target_offset);
            lost.first_offset = survivor.end_offset.min(next.unwrap_or(&void).end_offset);
            lost.survivor = Some(survivor.target_offset);
        }
        Outcome::Lost(lost)
    }
}

fn newest_below(receipts: &Receipts, target_end: i64) -> Option<Receipt> {
    let mut all = receipts.list.iter().copied();
    all.rfind(|one| one.target_offset < target_end)
}
