//! The tail check: what of the batches in flight stands at the target.
//!
//! What it is        DescribeProducers first, which says whether the leader would recognise a
//!                   resend. If it may not, the target's tail is read for our origin headers.
//! What it is not    a decision what follows; that is the lane's.
//! Invariants        1. the scan starts after the last acknowledged record, or at the start of the
//!                   log where that is gone. 2. it ends at the high watermark of its first answer,
//!                   or when everything is found. 3. where another process has written as this
//!                   producer, the last sequence before and behind the scan is the same: offsets
//!                   and sequences belong together. 4. only a fetch proves delivery:
//!                   DescribeProducers also shows batches that no follower has yet. 5. only records
//!                   under the lane's producer id and epoch prove it: a copy of this directory may
//!                   have other records at the same source offsets. For a centre that returns no
//!                   producer ids, see `anonymous`. 6. an empty fetch proves nothing. 7. `budget`
//!                   bounds what is read of other producers.
//! Source            KIP-664 (DescribeProducers); Fetch 4–17; ListOffsets 1–10.

use std::collections::BTreeSet;
use std::time::Duration;

use kafka_lite::api::describe_producers::{DescribeProducersResponse, ProducerState};
use kafka_lite::api::fetch::{FetchResponse, PartitionData};
use kafka_lite::api::list_offsets::ListOffsetsResponse;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::{BatchHeader, BatchView, DecompressLimits, Record};
use mirror_client::fetched::{is_withheld, withheld_pause};
use mirror_client::is_elsewhere;
use mirror_policy::limits::{
    BACKLOG_SEARCH_BYTES, DECISIVE_EMPTY_FETCHES_MAX, EMPTY_FETCHES_MAX, FETCH_WAIT,
    TAIL_FETCH_BYTES, TAIL_FIRST_FETCH_BYTES,
};
use mirror_policy::{planted, sequence};
use mirror_state::origin::Site;
use mirror_state::progress::{Intent, LaneKey, Progress, Receipt};

use crate::batching::lane_of;

mod anonymous;
mod budget;

pub(crate) use budget::ScanBudget;

/// What was found out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Landed {
    /// First source offsets of the batches that have records below the target's high watermark.
    Batches(BTreeSet<i64>),
    /// Another process writes as this producer, a copy of this gateway.
    Elsewhere {
        /// The producer's last sequence at the target.
        last_sequence: i32,
        /// Source offset after the last record of this partition at the target.
        next_offset: i64,
        /// Offset after what was scanned, at the target.
        end_offset: i64,
    },
    /// The centre does not let us look, or that would cost too much.
    Unknown,
}

/// What to ask next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Question {
    Describe,
    Earliest,
    Fetch(i64),
}

/// Why an answer is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TailFault {
    /// Ask again, perhaps elsewhere.
    Again(ErrorCode),
    /// The centre has returned no records: repeat the fetch after this pause.
    Withheld(Duration),
}

/// A tail check under way.
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent facts about one check"
)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Tail {
    pub(crate) question: Question,
    pub(crate) is_asked: bool,
    /// The producer id is of no use any more, whatever the scan says.
    pub(crate) must_renew: bool,
    /// A later batch was acknowledged before an earlier one, and the scan looks for that one.
    pub(crate) is_of_records: bool,
    /// The centre had acknowledged batches of the producer and does not know it any more.
    pub(crate) is_forgotten: bool,
    /// Records that the centre had acknowledged and does not have any more.
    pub(crate) lost_records: u64,
    /// Last sequence that the leader has appended, whether it is replicated or not.
    pub(crate) appended_sequence: Option<i32>,
    /// The target has records of this lane that this directory has not sent.
    pub(crate) has_seen_copy: bool,
    /// The batch in flight competes with an earlier one for its range; either one will do.
    has_replacement: bool,
    /// In a search for another copy of a backlog: bytes that may still be read.
    search_bytes: Option<i32>,
    /// Bytes of records that the scan has downloaded.
    fetched_bytes: i32,
    /// Those that other producers have written.
    pub(crate) others_bytes: u64,
    /// What the leader has appended cannot be confirmed by sending it again.
    must_scan: bool,
    /// Last sequence of the producer that the scan saw.
    scanned_sequence: Option<i32>,
    end_offset: Option<i64>,
    landed: BTreeSet<i64>,
    /// Last sequence that somebody else has written as this producer.
    foreign_sequence: Option<i32>,
    /// Source offset after the last own record that the scan saw.
    next_offset: Option<i64>,
    /// The last record of a batch in flight that the scan saw.
    pub(crate) receipt: Option<Receipt>,
    /// Fetches in a row whose records the centre has withheld.
    empty_fetches: u32,
    anonymous: anonymous::AnonymousRecords,
}

impl Tail {
    /// A check that begins with DescribeProducers.
    pub(crate) fn new(must_scan: bool, has_replacement: bool) -> Self {
        Self {
            question: Question::Describe,
            is_asked: false,
            must_renew: false,
            is_of_records: false,
            is_forgotten: false,
            lost_records: 0,
            appended_sequence: None,
            has_seen_copy: false,
            has_replacement,
            search_bytes: None,
            fetched_bytes: 0,
            others_bytes: 0,
            must_scan,
            scanned_sequence: None,
            end_offset: None,
            landed: BTreeSet::new(),
            foreign_sequence: None,
            next_offset: None,
            receipt: None,
            empty_fetches: 0,
            anonymous: anonymous::AnonymousRecords::default(),
        }
    }

    /// A check that does not ask for the last sequence: it says nothing of batches before it.
    pub(crate) fn of_records(progress: &Progress) -> Self {
        let mut tail = Self::new(true, false);
        tail.must_renew = true;
        tail.is_of_records = true;
        tail.begin_scan(progress);
        tail
    }

    /// A bounded search for records of the backlog that another copy of this directory has sent.
    pub(crate) fn of_backlog(progress: &Progress) -> Self {
        let mut tail = Self::new(true, false);
        tail.search_bytes = Some(BACKLOG_SEARCH_BYTES);
        tail.begin_scan(progress);
        tail
    }

    /// Whether [`Tail::of_backlog`] made it.
    pub(crate) const fn is_search(&self) -> bool {
        self.search_bytes.is_some()
    }

    /// Whether another process has written as this producer.
    pub(crate) const fn is_foreign(&self) -> bool {
        self.foreign_sequence.is_some()
    }

    /// Bytes to ask for in the next fetch. Batches in flight are mostly near the start of the scan,
    /// so its fetches begin small. Without them, the scan only looks for another copy's records.
    pub(crate) fn fetch_bytes(&self, has_batches: bool) -> i32 {
        let bytes_min = if has_batches {
            TAIL_FIRST_FETCH_BYTES
        } else {
            BACKLOG_SEARCH_BYTES
        };
        let doubled = self.fetched_bytes.clamp(bytes_min, TAIL_FETCH_BYTES);
        self.search_bytes.unwrap_or(doubled)
    }

    /// Counts a response of `bytes`, which ends with an incomplete batch of `cut_bytes`. That one
    /// counts as another producer's if some whole batch does.
    fn count_fetched(&mut self, bytes: usize, own_bytes: usize, cut_bytes: usize) {
        if own_bytes + cut_bytes < bytes {
            self.others_bytes += (bytes - own_bytes) as u64;
        }
        let bytes = i32::try_from(bytes).unwrap_or(i32::MAX);
        self.fetched_bytes = self.fetched_bytes.saturating_add(bytes);
        self.search_bytes = self.search_bytes.map(|left| left.saturating_sub(bytes));
    }

    /// How long the centre may hold the next fetch. The first one does not wait: at the end of the
    /// log, that would delay every resend.
    pub(crate) fn fetch_wait(&self) -> Duration {
        match self.empty_fetches > 0 || self.end_offset.is_some() {
            true => FETCH_WAIT,
            false => Duration::ZERO,
        }
    }

    /// DescribeProducers was answered.
    pub(crate) fn handle_described(
        &mut self,
        progress: &Progress,
        response: &DescribeProducersResponse<'_>,
    ) -> Result<Option<Landed>, TailFault> {
        self.is_asked = false;
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        let partition = only(partitions, |one| one.error_code)?;
        let own = own_state(progress, &partition.active_producers);
        let Some(state) = own.filter(|_| partition.error_code.is_none()) else {
            self.is_forgotten = partition.error_code.is_none() && has_acknowledged(progress);
            self.begin_scan(progress);
            return Ok(None);
        };
        let last = state.last_sequence.unwrap_or(-1);
        let epoch = progress.producer.map_or(-1, |producer| producer.epoch);
        let is_epoch = state.producer_epoch == i32::from(epoch);
        if state.producer_epoch < i32::from(epoch) && !has_acknowledged(progress) {
            // The lane has begun a new epoch, of which the leader has nothing yet.
            return Ok(Some(Landed::Batches(BTreeSet::new())));
        }
        if is_epoch && let Some(foreign) = self.foreign_sequence {
            if foreign == last && self.scanned_sequence.is_some_and(|seen| seen != last) {
                // The other process's last batch is above the high watermark.
                return Err(TailFault::Again(ErrorCode::OffsetNotAvailable));
            }
            return Ok(self.settle_foreign(foreign, last));
        }
        if is_epoch && is_boundary(progress, last) {
            self.appended_sequence = Some(last);
            if self.must_scan && is_ahead(progress, last) {
                self.begin_scan(progress);
                return Ok(None);
            }
            return Ok(Some(Landed::Batches(BTreeSet::new())));
        }
        if is_epoch && is_ahead(progress, last) {
            self.foreign_sequence = Some(last);
        } else {
            // It lost what it had acknowledged, or has given the id to another producer too.
            self.must_renew = true;
            self.is_forgotten = true;
            if is_epoch {
                // Nor does it have what came behind that.
                self.lost_records = count_lost(progress, last);
                return Ok(Some(Landed::Batches(BTreeSet::new())));
            }
        }
        self.begin_scan(progress);
        Ok(None)
    }

    /// The last sequence behind the scan: if it is that of before, nobody wrote meanwhile.
    fn settle_foreign(&mut self, foreign: i32, last: i32) -> Option<Landed> {
        let (Some(next_offset), Some(end_offset)) = (self.next_offset, self.end_offset) else {
            // Of what was written nothing is there any more.
            self.must_renew = true;
            return Some(Landed::Unknown);
        };
        if foreign == last {
            return Some(Landed::Elsewhere {
                last_sequence: last,
                next_offset,
                end_offset,
            });
        }
        self.foreign_sequence = Some(last);
        self.end_offset = None;
        self.question = Question::Fetch(end_offset);
        None
    }

    /// First source offsets of the batches found since the last call, and where the scan goes on.
    /// `None` where they may be those of another process, or nothing is scanned yet.
    pub(crate) fn take_found(&mut self) -> Option<(BTreeSet<i64>, i64)> {
        match self.question {
            // A later scan must see these records again.
            _ if self.anonymous.has_unproven() => None,
            Question::Fetch(next_offset) if !self.is_foreign() && !self.is_search() => {
                Some((std::mem::take(&mut self.landed), next_offset))
            }
            Question::Fetch(_) | Question::Describe | Question::Earliest => None,
        }
    }

    /// DescribeProducers cannot be asked.
    pub(crate) fn begin_scan(&mut self, progress: &Progress) {
        self.is_asked = false;
        self.question = match progress.acknowledged_offset {
            Some(offset) => Question::Fetch(offset.saturating_add(1)),
            None => Question::Earliest,
        };
    }

    /// ListOffsets was answered.
    pub(crate) fn handle_earliest(
        &mut self,
        response: &ListOffsetsResponse<'_>,
    ) -> Result<Option<Landed>, TailFault> {
        self.is_asked = false;
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        let partition = only(partitions, |one| one.error_code)?;
        match partition.offset.filter(|_| partition.error_code.is_none()) {
            Some(offset) => {
                self.question = Question::Fetch(offset);
                Ok(None)
            }
            None => Ok(Some(Landed::Unknown)),
        }
    }

    /// Fetch was answered.
    pub(crate) fn handle_fetched(
        &mut self,
        site: &Site,
        lane: &LaneKey,
        progress: &Progress,
        response: &FetchResponse<'_>,
    ) -> Result<Option<Landed>, TailFault> {
        self.is_asked = false;
        let Question::Fetch(offset) = self.question else {
            return Ok(None);
        };
        if is_forbidden(response.error_code) {
            return Ok(Some(Landed::Unknown));
        }
        if !response.error_code.is_none() {
            return Err(TailFault::Again(response.error_code));
        }
        if is_withheld(response, offset) {
            return self.handle_withheld(response);
        }
        self.empty_fetches = 0;
        let partitions = response.responses.iter();
        let partition = only(partitions.flat_map(|topic| &topic.partitions), |one| {
            one.error_code
        })?;
        if partition.error_code == ErrorCode::OffsetOutOfRange {
            // What we knew of this log is not there any more.
            self.question = Question::Earliest;
            return Ok(None);
        }
        if !partition.error_code.is_none() {
            return Ok(Some(Landed::Unknown));
        }
        let end = *self.end_offset.get_or_insert(partition.high_watermark);
        let next = self.take_records((site, lane), progress, partition, offset);
        let Some(next) = next else {
            return Ok(Some(Landed::Unknown));
        };
        if next >= end && self.foreign_sequence.is_some() {
            self.end_offset = Some(next);
            self.question = Question::Describe;
            return Ok(None);
        }
        if self.anonymous.is_undecidable() || (next >= end && self.anonymous.has_unproven()) {
            return Ok(Some(Landed::Unknown));
        }
        let is_search_over = self
            .search_bytes
            .is_some_and(|left| left <= 0 || self.has_seen_copy);
        if next >= end || is_search_over {
            return Ok(Some(Landed::Batches(std::mem::take(&mut self.landed))));
        }
        self.question = Question::Fetch(next);
        Ok(None)
    }

    fn handle_withheld(
        &mut self,
        response: &FetchResponse<'_>,
    ) -> Result<Option<Landed>, TailFault> {
        self.empty_fetches += 1;
        let limit = match self.is_search() {
            true => EMPTY_FETCHES_MAX,
            false => DECISIVE_EMPTY_FETCHES_MAX,
        };
        match self.empty_fetches < limit {
            true => Err(TailFault::Withheld(withheld_pause(
                response,
                self.empty_fetches,
            ))),
            false => Ok(Some(Landed::Unknown)),
        }
    }

    /// Looks through fetched batches; returns the next offset, or `None` if they cannot be read.
    fn take_records(
        &mut self,
        (site, lane): (&Site, &LaneKey),
        progress: &Progress,
        partition: &PartitionData<'_>,
        offset: i64,
    ) -> Option<i64> {
        let Some(records) = &partition.records else {
            return Some(offset);
        };
        let bytes = records.contiguous();
        let mut rest = bytes.as_ref();
        let mut own_bytes = 0;
        let mut next = offset;
        let mut scratch = Vec::new();
        // The last batch of a fetch may be cut; it comes again.
        while let Ok(Some((view, after))) = BatchView::split_first(rest) {
            if self.take_batch((site, lane), progress, &view, &mut scratch)? {
                own_bytes += rest.len() - after.len();
            }
            rest = after;
            next = view.header().next_offset();
        }
        self.count_fetched(bytes.len(), own_bytes, rest.len());
        if next == offset {
            // Nothing whole came: at the end, or a batch larger than what was asked for.
            let is_at_end = offset >= partition.high_watermark;
            return is_at_end.then_some(offset);
        }
        Some(next)
    }

    /// Returns whether the batch is of this lane's producer, or `None` if it cannot be read.
    fn take_batch(
        &mut self,
        (site, lane): (&Site, &LaneKey),
        progress: &Progress,
        view: &BatchView<'_>,
        scratch: &mut Vec<u8>,
    ) -> Option<bool> {
        if view.header().is_control() {
            return Some(false);
        }
        let writers = view.header().producer().zip(progress.producer);
        let is_own = writers.is_some_and(|(writer, own)| {
            writer.id == own.id && (writer.epoch == own.epoch || planted!(TrustsOtherEpochs))
        });
        let is_anonymous = view.header().producer().is_none();
        if is_own {
            self.scanned_sequence = Some(view.header().last_sequence());
        } else if lane.source.is_retry() && !is_anonymous {
            // The key does not say which lane of a retry a record belongs to.
            return Some(false);
        }
        let mut has_anonymous = false;
        for record in view.records(&DecompressLimits::default(), scratch).ok()? {
            let record = record.ok()?;
            if is_anonymous && self.take_anonymous((site, lane), progress, &record) {
                has_anonymous = true;
                continue;
            }
            if is_anonymous && lane.source.is_retry() {
                continue;
            }
            // Another lane of the source may write into the same partition. Under our own
            // producer id the key is not asked, since its schema id may have been translated.
            let lanes = progress.lanes;
            let is_by_key = lanes > 1 && !is_own;
            if is_by_key && lane_of(record.key, &lane.source, lanes) != lane.lane {
                continue;
            }
            // A batch in flight may have left under an earlier name of the site.
            let in_flight = || {
                let origin = mirror_state::origin::origins(record.headers).last()?;
                let is_sent =
                    is_own && !self.is_foreign() && origin.offset < progress.next_offset();
                (is_sent && site.has_written(&origin) && origin.source == lane.source)
                    .then_some(origin.offset)
            };
            if let Some(offset) = site
                .own_offset(&lane.source, record.headers)
                .or_else(in_flight)
            {
                if is_own && offset < progress.next_offset() {
                    self.receipt = Some(Receipt::new(offset + 1, record.offset));
                }
                self.take_record(progress, is_own.then_some(view.header()), offset);
            }
        }
        Some(is_own || has_anonymous)
    }

    /// Takes a record without a producer id. Returns whether an intent covers its origin.
    fn take_anonymous(
        &mut self,
        (site, lane): (&Site, &LaneKey),
        progress: &Progress,
        record: &Record<'_>,
    ) -> bool {
        let origin = mirror_state::origin::origins(record.headers).last();
        let Some(offset) = origin
            .filter(|origin| site.has_written(origin) && origin.source == lane.source)
            .map(|origin| origin.offset)
        else {
            return false;
        };
        let mut intents = progress.in_flight.iter();
        let covers = |intent: &&Intent| (intent.first_offset..intent.end_offset).contains(&offset);
        let Some(intent) = intents.find(covers) else {
            return false;
        };
        let is_of_lane = progress.lanes <= 1
            || (!lane.source.is_retry()
                && lane_of(record.key, &lane.source, progress.lanes) == lane.lane);
        if !is_of_lane {
            self.anonymous.add_doubtful(intent);
        } else if self.anonymous.add(intent, offset, record.timestamp) {
            self.landed.insert(intent.first_offset);
            self.receipt = Some(Receipt::new(offset + 1, record.offset));
        }
        true
    }

    /// Notes a record with this source offset; `batch` is given if the lane's producer wrote it.
    fn take_record(&mut self, progress: &Progress, batch: Option<&BatchHeader>, offset: i64) {
        let mut intents = progress.in_flight.iter();
        let intent = intents.find(|one| (one.first_offset..one.end_offset).contains(&offset));
        let Some(batch) = batch else {
            self.has_seen_copy |= offset >= progress.cursor;
            if planted!(TrustsOtherProducers) {
                self.landed.extend(intent.map(|intent| intent.first_offset));
            }
            return;
        };
        self.has_seen_copy |= offset >= progress.next_offset();
        self.next_offset = self.next_offset.max(Some(offset.saturating_add(1)));
        // Another copy may have cut the same records into other batches.
        let is_whole = |intent: &&Intent| {
            let is_short = sequence::is_before(batch.last_sequence(), intent.last_sequence());
            self.has_replacement || !is_short
        };
        let landed = intent.filter(is_whole).map(|intent| intent.first_offset);
        self.landed.extend(landed);
    }
}

/// The one partition that was asked for, unless it lives elsewhere or is not in the answer.
fn only<'a, T: 'a>(
    mut partitions: impl Iterator<Item = &'a T>,
    code: impl Fn(&T) -> ErrorCode,
) -> Result<&'a T, TailFault> {
    let one = partitions
        .next()
        .ok_or(TailFault::Again(ErrorCode::UnknownServerError))?;
    match code(one) {
        code if is_elsewhere(code) => Err(TailFault::Again(code)),
        _ => Ok(one),
    }
}

fn own_state<'a>(progress: &Progress, states: &'a [ProducerState]) -> Option<&'a ProducerState> {
    let own = progress.producer?;
    states.iter().find(|state| state.producer_id == own.id)
}

/// Whether the centre has acknowledged something of this producer.
fn has_acknowledged(progress: &Progress) -> bool {
    let first = progress.in_flight.front();
    first.is_some_and(|intent| intent.first_sequence > 0)
}

/// Whether the centre's last sequence is the end of a batch in flight or what stands before them.
fn is_boundary(progress: &Progress, last: i32) -> bool {
    let before = sequence::advance(progress.first_open_sequence(), -1);
    let mut ends = progress.in_flight.iter().map(Intent::last_sequence);
    last == before || ends.any(|end| end == last)
}

/// Whether the centre's last sequence is above what it has acknowledged.
fn is_ahead(progress: &Progress, last: i32) -> bool {
    !sequence::is_before(last, progress.first_open_sequence())
}

/// Records between the centre's last sequence and what it has acknowledged.
fn count_lost(progress: &Progress, last: i32) -> u64 {
    sequence::distance(sequence::advance(last, 1), progress.first_open_sequence())
}

/// Whether the gateway's account lacks a right.
pub(crate) fn is_forbidden(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::TopicAuthorizationFailed | ErrorCode::ClusterAuthorizationFailed
    )
}
