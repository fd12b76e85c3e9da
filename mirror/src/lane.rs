//! A lane: an idempotent producer from one local partition to one partition of the centre, whose
//! state survives a crash.
//!
//! A lane only keeps state and makes decisions; [`crate::Mirror`] acts on them. What it stores is
//! its [`Progress`]: the producer id, the *cursor*, which is the first offset that the centre has
//! not acknowledged, and an *intent* for each batch in flight. An intent has the offsets and
//! sequence numbers of its batch, so that the same batch can be built again. The centre then
//! recognises a resend, because a leader remembers a producer's last five batches (KIP-98).
//!
//! A lane goes through three [`Phase`]s. It finds its target and a producer id. It then checks
//! which of its stored intents have arrived, by reading the end of the target (`tail.rs`). Finally
//! it sends.
//!
//! This file has the state. Read these files below `lane/` next:
//!
//! | File | Decides |
//! |---|---|
//! | `due.rs` | Which writes, pauses and timers are due |
//! | `durability.rs` | How much of the progress is durable |
//! | `sending.rs` | What is read and sent next, and what a response changes |
//! | `sharing.rs` | Which reads it shares with the other lanes of its source |
//! | `refusal.rs`, `oversize.rs` | What follows an error, or a batch that the link cannot carry |
//! | `recovery.rs`, `inheritance.rs` | How to continue after a crash, a failover or a restore |
//!
//! # Invariants
//!
//! 1. `batches` and `progress.in_flight` have the same length and order.
//! 2. Batches are sent in their order, and each only when its intent is durable.
//! 3. Nothing is resent until every sent batch has a response, or its connection is lost.
//! 4. A sequence number that the centre may have stored is never used for another record.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::producer::batch_headers;
use kafka_lite::record_batch::BatchHeader;
use kafka_lite::wall_clock::CLOCK_TOLERANCE_MS;
use mirror_policy::fault::Fault;
use mirror_policy::time::Now;
use mirror_state::progress::{LaneKey, Marks, Progress, Receipts};

use crate::batching::{Batching, Built, Draft};
use crate::outcomes::Outcome;
use crate::selection::SourceKind;
use crate::tail::Tail;

mod adaptations;
mod dead_letter;
mod destination;
mod due;
mod durability;
mod inheritance;
mod invariants;
mod linger;
mod oversize;
mod receipts;
mod recovery;
mod refusal;
mod replacement;
mod replay;
mod sending;
mod sharing;

pub(crate) use destination::Switch;
pub(crate) use inheritance::Inheritance;
pub(crate) use linger::Linger;
pub(crate) use oversize::Probe;
pub(crate) use refusal::{Verdict, is_about_the_producer, names_the_record};
pub(crate) use sharing::Position;

/// Where a batch is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BatchState {
    /// To be sent.
    Waiting,
    /// Sent, not answered.
    Sent,
    /// The centre has it.
    Acknowledged,
    /// The centre said no.
    Failed(ErrorCode, String),
}

/// One batch in flight.
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent facts about one batch"
)]
#[derive(Debug)]
pub(crate) struct Batch {
    /// `None` until it is read again after a start.
    pub(crate) bytes: Option<Bytes>,
    pub(crate) state: BatchState,
    /// Offset of its last record at the target, once that is known.
    pub(crate) target_offset: Option<i64>,
    /// It may have been sent by an earlier connection or process.
    pub(crate) may_have_left: bool,
    /// A copy on a lost connection may still arrive.
    pub(crate) may_arrive_late: bool,
    /// Some copy was sent that the centre has not definitely refused.
    pub(crate) is_in_doubt: bool,
    /// Since when the leader is known to have appended it; its followers may not have.
    pub(crate) appended_at: Option<Duration>,
    /// It is counted as a possible duplicate.
    pub(crate) is_counted: bool,
    /// An earlier batch with the same first sequence has other records of its range.
    pub(crate) is_replacement: bool,
    /// An earlier build of it may have had other timestamps.
    may_have_other_times: bool,
    /// Its records that are marked as unverified.
    pub(crate) marked: u32,
    /// The intent is durable when this version of the progress is.
    pub(crate) version: u64,
}

impl Batch {
    /// The batch of a stored intent, which may have been sent.
    fn inherited(version: u64) -> Self {
        Self {
            bytes: None,
            state: BatchState::Waiting,
            target_offset: None,
            may_have_left: true,
            may_arrive_late: true,
            is_in_doubt: true,
            appended_at: None,
            is_counted: false,
            is_replacement: false,
            may_have_other_times: true,
            marked: 0,
            version,
        }
    }

    /// Whether the append time in a response shows that the target has replaced the timestamps.
    ///
    /// For a duplicate, Kafka returns the highest timestamp of its stored copy as the append time,
    /// also on a topic with `CreateTime`.
    pub(crate) fn has_lost_time(&self, append_ms: i64) -> bool {
        let Some(Ok(header)) = self.bytes.as_deref().map(BatchHeader::decode) else {
            return false;
        };
        let may_be_own_time =
            append_ms == header.max_timestamp || (self.is_in_doubt && self.may_have_other_times);
        !may_be_own_time
            && header.base_timestamp >= 0
            && header.base_timestamp.abs_diff(append_ms) > CLOCK_TOLERANCE_MS
    }
}

/// What a lane does.
#[derive(Debug)]
pub(crate) enum Phase {
    /// Finds its target and its producer id.
    Placing,
    /// Finds out what of its batches has landed.
    Checking(Tail),
    /// Sends.
    Flowing,
}

/// The reads for one batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reading {
    pub(crate) first_offset: i64,
    pub(crate) end_offset: i64,
    /// The end of the records that were waiting.
    pub(crate) wanted_end: i64,
    /// An intent is rebuilt, not a new batch made.
    pub(crate) is_rebuild: bool,
    /// The mirror's `draft_generation` when the draft was begun.
    pub(crate) generation: u64,
}

/// A new batch that has no intent yet.
#[derive(Debug)]
pub(crate) struct NewBatch {
    pub(crate) reading: Reading,
    pub(crate) batching: Batching,
    pub(crate) built: Built,
}

/// A lane.
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent facts about one lane"
)]
#[derive(Debug)]
pub(crate) struct Lane {
    pub(crate) key: LaneKey,
    pub(crate) topic: String,
    pub(crate) target_topic: String,
    pub(crate) priority: u8,
    /// The number of partitions of the source topic.
    pub(crate) source_partitions: i32,
    pub(crate) kind: SourceKind,
    /// Its records come from a transform, which may not yield the same ones again.
    pub(crate) is_transformed: bool,
    /// It was logged that records are skipped as loops.
    pub(crate) has_reported_loops: bool,
    pub(crate) progress: Progress,
    pub(crate) marks: Marks,
    pub(crate) receipts: Receipts,
    pub(crate) receipt_state: receipts::ReceiptState,
    pub(crate) phase: Phase,
    pub(crate) log_start_offset: i64,
    /// Only a replay sends the records below it.
    pub(crate) omitted_end: i64,
    /// What the mirror has not passed on to the loss list yet.
    pub(crate) outcomes: Vec<(Outcome, Range<i64>)>,
    /// Marked records that the centre has stored, and that the mirror has not counted yet.
    pub(crate) marked_count: u64,
    /// The latest offsets that a read has found lost to damage. They are a gap like deleted ones.
    lost: Range<i64>,
    /// Records from here on were appended by this process: its clock corrects them.
    pub(crate) own_offset: i64,
    pub(crate) high_watermark: i64,
    /// Records below it were committed before the local schemas were last listed.
    pub(crate) schemas_listed_below: i64,
    pub(crate) batches: VecDeque<Batch>,
    /// First offset that was not looked at; ahead of the last intent where records were passed
    /// over.
    pub(crate) read_offset: i64,
    pub(crate) reading: Option<Reading>,
    /// The batch of `reading`, between two of its reads.
    pub(crate) draft: Option<Box<Draft>>,
    pub(crate) sharing: sharing::Sharing,
    /// The successor of a transformed batch. It gets its intent when that one is acknowledged.
    pub(crate) prepared: Option<Box<NewBatch>>,
    /// How many more batches like the last one were waiting with it.
    pub(crate) backlog_batches: i64,
    pub(crate) linger: Linger,
    pub(crate) linger_until: Option<Duration>,
    pub(crate) retry_at: Option<Duration>,
    pub(crate) refused: refusal::Refused,
    /// The centre may be one that the lane has left, and then lacks records.
    pub(crate) must_identify_centre: bool,
    /// The present bootstrap addresses have led to the cluster of its progress.
    pub(crate) has_reached_centre: bool,
    /// An acknowledgement has come since the tail check.
    pub(crate) is_proven: bool,
    pub(crate) adaptations: adaptations::Adaptations,
    /// Bytes of records for each byte of a batch, as the last one was compressed.
    pub(crate) density: usize,
    pub(crate) probe: Probe,
    dead_letter: Option<dead_letter::PendingDeadLetter>,
    pub(crate) inheritance: Inheritance,
    replaying: Option<Box<replay::Replaying>>,
    /// What is left after a tail check is cut anew.
    pub(crate) must_recut: bool,
    /// Only [`Lane::check_invariants`] reads this.
    abandoned_sequences: Option<invariants::AbandonedSequences>,
    /// Tail checks since the last acknowledgement that came of a refusal.
    pub(crate) checks: u32,
    /// An InitProducerId is under way.
    pub(crate) is_asking: bool,
    pub(crate) durability: durability::Durability,
    pub(crate) last_fault: Option<Fault>,
    /// Until then an election may explain `last_fault`.
    election_until: Option<Duration>,
    pub(crate) acknowledged_at: Option<Now>,
}

impl Lane {
    /// A lane with its progress as it was written down; everything in flight may have left.
    pub(crate) fn new(key: LaneKey, topic: &str, target_topic: String, progress: Progress) -> Self {
        Self {
            key,
            topic: topic.to_owned(),
            target_topic,
            priority: 0,
            source_partitions: 1,
            kind: SourceKind::Clients,
            is_transformed: false,
            has_reported_loops: false,
            marks: Marks::default(),
            receipts: Receipts::default(),
            receipt_state: receipts::ReceiptState::default(),
            phase: Phase::Placing,
            log_start_offset: 0,
            omitted_end: 0,
            outcomes: Vec::new(),
            marked_count: 0,
            lost: 0..0,
            own_offset: 0,
            high_watermark: 0,
            schemas_listed_below: 0,
            batches: progress
                .in_flight
                .iter()
                .map(|_| Batch::inherited(0))
                .collect(),
            read_offset: progress.next_offset(),
            reading: None,
            draft: None,
            sharing: sharing::Sharing::default(),
            prepared: None,
            backlog_batches: 0,
            linger: Linger::Full,
            linger_until: None,
            retry_at: None,
            refused: refusal::Refused::default(),
            must_identify_centre: false,
            has_reached_centre: false,
            is_proven: false,
            adaptations: adaptations::Adaptations::default(),
            density: 1,
            probe: Probe::None,
            dead_letter: None,
            inheritance: Inheritance::default(),
            replaying: None,
            must_recut: false,
            abandoned_sequences: None,
            checks: 0,
            is_asking: false,
            durability: durability::Durability::new(progress.cursor),
            last_fault: None,
            election_until: None,
            acknowledged_at: None,
            progress,
        }
    }

    /// The source has grown or lost its beginning.
    pub(crate) fn handle_source(&mut self, now: &Now, start: i64, end: i64, linger: Duration) {
        self.log_start_offset = self.log_start_offset.max(start);
        if end > self.high_watermark {
            self.high_watermark = end;
        }
        self.settle_start(now);
        if self.has_unread() && self.linger_until.is_none() {
            self.linger_until = Some(self.linger.plan_batch(now.monotonic, linger));
        }
    }

    /// The first offset from `offset` on that is not known to be deleted or lost.
    fn first_present(&self, offset: i64) -> i64 {
        let offset = offset.max(self.log_start_offset);
        match self.lost.contains(&offset) {
            true => self.lost.end,
            false => offset,
        }
    }

    /// The first offset that a new destination is to get.
    fn first_wanted(&self) -> i64 {
        self.log_start_offset.max(self.omitted_end)
    }

    /// Where the next new batch begins.
    pub(crate) fn first_unread(&self) -> i64 {
        self.first_present(self.read_offset)
    }

    /// Steps over the lost offsets at which a read begins, so that it is repeated after them.
    pub(crate) fn skip_lost(&mut self, pieces: &[Bytes]) {
        for header in batch_headers(pieces).filter(|header| header.is_placeholder()) {
            if (header.base_offset..header.next_offset()).contains(&self.first_unread()) {
                self.lost = self.read_offset..header.next_offset();
                self.outcomes.push((Outcome::Skipped, self.lost.clone()));
            }
        }
    }

    /// There are records above what was read. What was removed does not: the gap is announced with
    /// the next record, whenever that comes.
    pub(crate) fn has_unread(&self) -> bool {
        self.first_unread() < self.high_watermark
    }

    /// The centre does not have everything that is there, or was not told of what it has.
    pub(crate) fn is_lagging(&self) -> bool {
        !self.batches.is_empty() || self.waits_from() < self.high_watermark
    }

    /// First offset that is there and not acknowledged.
    pub(crate) fn waits_from(&self) -> i64 {
        self.first_present(self.progress.cursor)
    }

    /// Records that were removed before they were read, and are to be announced.
    pub(crate) fn unannounced(&self) -> u64 {
        let removed = match self.gap_start() {
            Some(start) => self.first_unread().saturating_sub(start),
            None => 0,
        };
        u64::try_from(removed).unwrap_or(0)
    }

    /// Records that will never reach the centre, or that it has lost.
    pub(crate) fn missing_records(&self) -> u64 {
        self.progress
            .missing_records
            .saturating_add(self.unannounced())
    }

    /// Changes the progress; the change is written down before anything that depends on it leaves.
    pub(crate) fn touch(&mut self) -> u64 {
        self.durability.touch()
    }

    pub(super) fn has_failed(&self) -> bool {
        let mut states = self.batches.iter().map(|batch| &batch.state);
        states.any(|state| matches!(state, BatchState::Failed(..)))
    }

    /// Bytes of the batches that are kept.
    pub(crate) fn kept_bytes(&self) -> usize {
        let bytes = self.batches.iter().filter_map(|batch| batch.bytes.as_ref());
        let prepared = self.prepared.iter().map(|batch| batch.built.batch.len());
        bytes.map(Bytes::len).chain(prepared).sum()
    }

    /// Whether there is something that needs the centre.
    pub(crate) fn wants_link(&self) -> bool {
        self.is_lagging() && self.dead_letter.is_none()
    }
}
