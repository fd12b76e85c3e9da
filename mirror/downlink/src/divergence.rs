//! A centre that was restored or truncated, and a local log that has lost its end.
//!
//! An offset names the same record only as long as nobody rewrites the log, and a restored broker
//! repeats its leader epochs too. So on each new connection the last record that was read is
//! fetched again. If it differs or is gone, the newest local records are compared with the
//! centre's, and copying resumes after the last one that is the same.
//!
//! Invariants        1. a record that compaction or retention has removed proves nothing. 2. every
//!                      divergence counts as a gap: what the centre lost unread cannot be known.
//!                      3. only a leader that the other brokers confirm can show a shorter log.

use std::collections::VecDeque;

use kafka_lite::record_batch::{BatchView, DecompressLimits, Record};
use mirror_policy::limits::HISTORY_RECORDS_MAX;
use mirror_policy::planted;
use mirror_policy::time::Now;
use mirror_policy::warnings::Kind;
use mirror_state::origin::stable_hash;
use mirror_state::progress::Anchor;

use super::Downlink;
use super::answers::NO_BATCH;
use super::inlet::{Inlet, Locating, Phase};
use super::returned::fingerprint;
use crate::schema_aliases::without_aliases;

/// What must be cleared up before a partition copies more.
#[derive(Debug, Default)]
pub(super) enum Check {
    /// Nothing.
    #[default]
    None,
    /// The cursor's anchor is fetched again.
    Anchor,
    /// The centre has other records from `end` on, or from an earlier offset.
    Diverged {
        end: i64,
        /// Of the newest local records.
        history: Comparison,
        /// Offset at the centre that is fetched next, once the comparison has begun.
        position: Option<i64>,
    },
    /// The local log has lost `records` that the cursor counts; the last one left is searched for.
    LocalLoss { records: i64, last: Option<Anchor> },
}

fn anchor_of(record: &Record<'_>, offset: i64, timestamp: Option<i64>) -> Anchor {
    let half = |hash: u64| u32::try_from(hash >> 32 ^ hash & 0xffff_ffff).unwrap_or(0);
    let timestamp = timestamp.filter(|ms| *ms >= 0);
    Anchor {
        offset,
        content: half(without_aliases(record, fingerprint)),
        timestamp: timestamp.map_or(0, |ms| half(stable_hash(&ms.to_be_bytes())).max(1)),
    }
}

/// The anchor of the original of a local record. A local topic may have replaced its timestamp.
pub(super) fn anchor_of_copy(record: &Record<'_>, offset: i64, is_append_time: bool) -> Anchor {
    anchor_of(
        record,
        offset,
        (!is_append_time).then_some(record.timestamp),
    )
}

/// The anchor of the last record below `end` in fetched batches, if the last batch there has one.
pub(super) fn anchor_below(batches: &[u8], end: i64) -> Option<Anchor> {
    let below = views(batches).take_while(|view| view.header().base_offset < end);
    let (view, mut scratch) = (below.last()?, Vec::new());
    let records = view.records(&DecompressLimits::default(), &mut scratch);
    let records = records.ok()?.map_while(Result::ok);
    let last = records.take_while(|record| record.offset < end).last()?;
    Some(anchor_of(&last, last.offset, Some(last.timestamp)))
}

fn is_same(anchor: Anchor, record: &Record<'_>) -> bool {
    let timestamp = (anchor.timestamp != 0).then_some(record.timestamp);
    anchor == anchor_of(record, record.offset, timestamp)
}

/// The whole batches at the start of fetched bytes.
fn views(mut batches: &[u8]) -> impl Iterator<Item = BatchView<'_>> {
    std::iter::from_fn(move || {
        let (view, rest) = BatchView::split_first(batches).ok()??;
        batches = rest;
        Some(view)
    })
}

/// Records that were read earlier, against what the centre has at their offsets now.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// Those that are yet to be compared, with rising offsets.
    expected: VecDeque<Anchor>,
    /// The last one that is the same.
    matched: Option<Anchor>,
    /// Offset of the first one that differs.
    mismatch: Option<i64>,
}

impl Comparison {
    /// Compares fetched batches; returns the offset after them.
    fn take(&mut self, batches: &[u8]) -> Option<i64> {
        let (mut next_offset, mut scratch) = (None, Vec::new());
        for view in views(batches).take_while(|view| view.check_crc().is_ok()) {
            let Ok(records) = view.records(&DecompressLimits::default(), &mut scratch) else {
                break;
            };
            records
                .map_while(Result::ok)
                .for_each(|record| self.take_record(&record));
            self.drop_below(view.header().next_offset());
            next_offset = Some(view.header().next_offset());
            if self.expected.is_empty() {
                break;
            }
        }
        next_offset
    }

    fn take_record(&mut self, record: &Record<'_>) {
        self.drop_below(record.offset);
        let Some(anchor) = self
            .expected
            .front()
            .filter(|one| one.offset == record.offset)
        else {
            return;
        };
        if !is_same(*anchor, record) {
            self.mismatch.get_or_insert(record.offset);
        } else if self.mismatch.is_none() || anchor.timestamp != 0 {
            // The record that differed may be left over from an earlier divergence. Equal content
            // alone does not outweigh it, since commands repeat.
            self.matched = Some(*anchor);
        }
    }

    fn drop_below(&mut self, offset: i64) {
        let count = self.expected.partition_point(|one| one.offset < offset);
        self.expected.drain(..count);
    }

    fn drop_from(&mut self, offset: i64) {
        let count = self.expected.partition_point(|one| one.offset < offset);
        self.expected.truncate(count);
    }
}

impl Inlet {
    /// The centre may no longer have the log that was read.
    pub(super) fn doubt_centre(&mut self) {
        self.empty_tail = None;
        self.is_check_due = true;
        if matches!(self.check, Check::None) && !planted!(DownlinkTrustsOffset) {
            self.check = Check::Anchor;
        }
    }

    /// The offset that the next fetch reads again, if it is for a check.
    pub(super) fn check_offset(&self) -> Option<i64> {
        match &self.check {
            Check::None | Check::LocalLoss { .. } => None,
            Check::Anchor => self.cursor.anchor.map(|anchor| anchor.offset),
            Check::Diverged { position, .. } => *position,
        }
    }

    /// The first local offset of a scan.
    pub(super) fn scan_start(&self) -> i64 {
        let known = self.cursor.local_offset;
        match self.check {
            Check::None | Check::Anchor => known,
            Check::Diverged { .. } | Check::LocalLoss { .. } => known - HISTORY_RECORDS_MAX,
        }
    }

    /// The centre does not have what was read at `end`.
    pub(super) fn handle_diverged(&mut self, end: i64) {
        self.check = Check::Diverged {
            end,
            history: Comparison::default(),
            position: None,
        };
        self.is_check_due = true;
        self.scan();
    }

    /// A scan has found the copy of this record in the local log.
    pub(super) fn handle_found(&mut self, anchor: Anchor) {
        match &mut self.check {
            Check::Diverged { history, .. } => {
                // Offsets go back where the centre has diverged before.
                history.drop_from(anchor.offset);
                history.expected.push_back(anchor);
            }
            Check::LocalLoss { last, .. } => *last = Some(anchor),
            Check::None | Check::Anchor if anchor.offset >= self.cursor.next_offset => {
                self.cursor.next_offset = anchor.offset.saturating_add(1);
                self.cursor.anchor = Some(anchor);
                // That of an earlier batch would look like a divergence to the centre.
                self.cursor.centre_epoch = None;
                self.cursor.gap = None;
            }
            Check::None | Check::Anchor => {}
        }
    }

    /// Copying goes back to `offset`, which follows the record `anchor`.
    fn rewind(&mut self, now: &Now, offset: i64, anchor: Option<Anchor>) {
        self.cursor.anchor = anchor;
        self.cursor.centre_epoch = None;
        self.cursor.gap = None;
        self.check = Check::None;
        self.doubt_centre();
        self.start_at(now, offset);
    }
}

impl Downlink {
    /// Whether to believe a broker that lacks records which were read. It may be cut off from its
    /// cluster, so the partition waits until the other brokers have been asked.
    pub(super) fn confirm_leader(&mut self, now: &Now, inlet: &mut Inlet) -> bool {
        let since = *inlet.found_shorter_at.get_or_insert(now.monotonic);
        let is_confirmed = (self.link.metadata).confirm_leaders(now, &inlet.topic, since);
        if !is_confirmed {
            inlet.phase = Phase::Confirming;
        }
        is_confirmed
    }

    /// A scan of the local log has ended; returns whether it was for a check.
    pub(super) fn handle_history(&mut self, now: &Now, inlet: &mut Inlet) -> bool {
        match &mut inlet.check {
            Check::None | Check::Anchor => return false,
            Check::Diverged {
                end,
                history,
                position,
                ..
            } => {
                history.drop_from(*end);
                *position = history.expected.front().map(|first| first.offset);
                inlet.phase = Phase::Flowing;
                if position.is_none() {
                    self.resume(now, inlet);
                }
            }
            Check::LocalLoss { records, last } => {
                let (records, last) = (*records, *last);
                // Without a record to go by, the lost ones are taken to have had no holes.
                let guess = (inlet.cursor.next_offset - records).max(0);
                if last.is_none() {
                    inlet.cursor.gaps += 1;
                    self.counters.gaps += 1;
                }
                inlet.cursor.local_offset = inlet.local_end;
                inlet.rewind(now, last.map_or(guess, |last| last.offset + 1), last);
                let local = &inlet.local;
                let text =
                    format!("topic {local} has lost its newest records; fetching them again");
                self.link.warnings.warn(now, Kind::Diverged, &text);
            }
        }
        true
    }

    /// The response to a fetch at [`Inlet::check_offset`]. Its records are not taken: which of them
    /// are aborted is known only to a reader that starts at the cursor.
    pub(super) fn handle_checked(&mut self, now: &Now, inlet: &mut Inlet, batches: &[u8]) {
        let mut single = Comparison::default();
        single.expected.extend(inlet.cursor.anchor);
        let comparison = match &mut inlet.check {
            Check::Diverged { history, .. } => history,
            Check::None | Check::Anchor | Check::LocalLoss { .. } => &mut single,
        };
        let next_offset = comparison.take(batches);
        let is_over = comparison.expected.is_empty();
        if next_offset.is_none() && !batches.is_empty() {
            inlet.retry_later(now, &mut self.random, NO_BATCH.to_owned());
        } else if let Check::Diverged { position, .. } = &mut inlet.check {
            *position = next_offset.or(*position);
            if is_over || *position >= inlet.centre_end {
                self.resume(now, inlet);
            }
        } else if let Some(offset) = single.mismatch {
            inlet.handle_diverged(offset);
        } else if is_over {
            inlet.check = Check::None;
        } else if inlet.check_offset() >= inlet.centre_end {
            // A new leader's high watermark may lag in a fetch, but not in ListOffsets (KIP-207).
            inlet.phase = Phase::Locating(Locating::LostEnd);
        }
    }

    /// The offset of a check is out of range, and the centre's log begins at `start`. Returns
    /// whether that was the reason.
    pub(super) fn handle_trimmed(&mut self, now: &Now, inlet: &mut Inlet, start: i64) -> bool {
        if inlet.check_offset().is_none_or(|offset| offset >= start) {
            return false;
        }
        inlet.phase = Phase::Flowing;
        if let Check::Diverged {
            history, position, ..
        } = &mut inlet.check
        {
            history.drop_below(start);
            *position = Some(start);
            if history.expected.is_empty() {
                self.resume(now, inlet);
            }
        } else {
            inlet.cursor.anchor = None;
        }
        true
    }

    /// The centre's log ends at `centre_end`, below the offset that was fetched.
    pub(super) fn handle_truncated(&mut self, now: &Now, inlet: &mut Inlet, centre_end: i64) {
        let Check::Diverged { end, .. } = &mut inlet.check else {
            return inlet.handle_diverged(centre_end);
        };
        *end = centre_end.min(*end);
        self.resume(now, inlet);
    }

    /// The comparison is over: copying continues after the last record that both sides have.
    fn resume(&mut self, now: &Now, inlet: &mut Inlet) {
        let Check::Diverged { end, history, .. } = &inlet.check else {
            return;
        };
        let unmatched = history.expected.front().map(|first| first.offset);
        let (matched, end) = (
            history.matched,
            history.mismatch.or(unmatched).unwrap_or(*end).min(*end),
        );
        let offset = matched.map_or(end, |anchor| anchor.offset + 1);
        let text = format!(
            "partition {} of topic {} was restored or truncated at the centre; copying continues \
             at offset {offset} instead of {}, and records may be missing",
            inlet.key.partition, inlet.topic, inlet.cursor.next_offset
        );
        self.link.warnings.warn(now, Kind::Diverged, &text);
        self.counters.gaps += 1;
        inlet.cursor.gaps += 1;
        let (lane, offsets) = (inlet.key, offset..offset);
        self.outputs.push_back(super::DownlinkOutput::Missed {
            lane,
            topic_id: inlet.cursor.identity.topic_id,
            offsets,
        });
        inlet.rewind(now, offset, matched);
    }
}
