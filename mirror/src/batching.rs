//! From source batches to target batches.
//!
//! What it is        reads whole source batches, takes the records of a range, adds the origin
//!                   header and builds one batch for each lane that shares the read.
//! What it is not    a choice of when: the lane says which range.
//! Invariants        1. with a fixed end the result depends on the source and the [`Batching`]
//!                   alone: a resend has the same records. 2. a timestamp changes only as
//!                   [`Corrections`], [`Timestamps`], [`RefusedTimes`] or a device's
//!                   [arrival](crate::CorrectedArrival) says, and the original one is kept in a
//!                   header.

use kafka_lite::record_batch::{BatchProducer, BatchReadError, BuildError, Compression};
use kafka_lite::wall_clock::{CLOCK_SET_MS, ClockTag, Correction, Corrections};
use mirror_policy::refused_times::RefusedTimes;
use mirror_state::origin::Site;
use mirror_state::progress::{Intent, LaneKey, Producer};
use mirror_state::{SourceKey, Timestamps};
use thiserror::Error;

use crate::selection::SourceKind;
use crate::translation::{Translation, Unknown};

mod builder;
mod draft;
mod lane_draft;

pub(crate) use draft::SharedLimit;
pub use draft::{Draft, Drafted};

/// How a batch is built.
#[derive(Clone, Debug)]
pub struct Batching {
    /// This gateway.
    pub site: Site,
    /// Cluster id of the centre: what went through it is not sent to it.
    pub centre: String,
    /// Name of the source topic.
    pub topic: String,
    /// The source partition.
    pub source: SourceKey,
    /// Who writes it.
    pub kind: SourceKind,
    /// The mirror's name in its dead letters.
    pub mirror: String,
    /// Whether the mirror is configured to partition by key.
    pub is_by_key: bool,
    /// First offset wanted, inclusive.
    pub first_offset: i64,
    /// Exclusive end: the fixed one of an intent, or as far as may be read.
    pub end_offset: i64,
    /// `None` for a fixed end.
    pub limits: Option<SizeLimits>,
    /// Most records.
    pub records_max: usize,
    /// Own lane and number of lanes when records go by key.
    pub lane: Option<(i32, i32)>,
    /// The errors of the timestamps that the broker has set.
    pub corrections: Corrections,
    /// The true present time, ms, if the clock is confirmed.
    pub confirmed_now_ms: Option<i64>,
    /// What becomes of the timestamps that have no known error.
    pub timestamps: Timestamps,
    /// The timestamps that the centre does not take.
    pub refused_times: RefusedTimes,
    /// The batch ends before a record that would make it wait for evidence.
    pub ends_before_pending: bool,
    /// What is added to timestamps of before the clock was set, ms; 0 sets them to `built_ms`.
    pub shift_ms: i64,
    /// First offset of a gap that ends at `first_offset`.
    pub gap_start: Option<i64>,
    /// Codec.
    pub compression: Compression,
    /// `None` leaves schema ids as they are.
    pub translation: Option<Translation>,
}

impl Batching {
    /// The lane that it is for.
    pub(crate) fn lane_key(&self) -> LaneKey {
        LaneKey {
            source: self.source,
            lane: self.lane.map_or(0, |(number, _)| number),
        }
    }
}

/// The size of a new batch. Its first record may exceed it.
#[derive(Clone, Copy, Debug)]
pub struct SizeLimits {
    /// Bytes of records before compression.
    pub(crate) record_bytes: usize,
    /// Bytes of the compressed batch.
    pub(crate) batch_bytes: usize,
    /// Bytes of records from which it asks for no further read.
    pub(crate) enough_bytes: usize,
    /// It asks for a further read only if all of that is likely to fit.
    pub(crate) takes_whole_reads: bool,
}

/// A batch and what it covers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Built {
    /// The batch, without producer fields; empty when no record was taken.
    pub batch: Vec<u8>,
    /// Exclusive end of the source offsets that it covers.
    pub end_offset: i64,
    /// Records in it.
    pub records: i32,
    /// Records that were here or at the centre before and were passed over.
    pub loops: u64,
    /// Offsets in its range that have no record: compaction or a transform has removed them.
    pub holes: i64,
    /// Largest timestamp, ms; -1 for none.
    pub max_timestamp: i64,
    /// Records in it that are marked as unverified.
    pub marked: u32,
    /// The time of the first record whose evidence may still arrive, ms.
    pub pending_ms: Option<i64>,
    /// Bytes of records before compression.
    pub record_bytes: usize,
    /// Lost offsets ended it.
    pub ends_at_loss: bool,
}

/// Why no batch can be built.
#[derive(Debug, Error)]
pub enum BuildFault {
    /// The source batches cannot be read.
    #[error("failed to read source records: {0}")]
    Source(#[from] BatchReadError),
    /// The target batch cannot be built.
    #[error("failed to build a batch: {0}")]
    Target(#[from] BuildError),
    /// A record names a schema whose id at the centre is not known yet.
    #[error("a schema id is not translated yet")]
    Schema(Unknown),
}

/// [`Corrections::find`], but a producer's time from before 2001 shares the doubt about the
/// gateway's own unset clock, by whose error the caller shifts it.
#[must_use]
pub fn correction_of(corrections: &Corrections, tag: ClockTag, timestamp_ms: i64) -> Correction {
    if tag != ClockTag::NONE || !(0..CLOCK_SET_MS).contains(&timestamp_ms) {
        return corrections.find(tag, timestamp_ms);
    }
    let pending = Correction::Pending(corrections.unset_shift_ms);
    let mut periods = corrections.periods.iter();
    if periods
        .any(|period| *period.stored_ms.start() < CLOCK_SET_MS && period.correction == pending)
    {
        return Correction::Pending(0);
    }
    Correction::None
}

/// Writes producer id, epoch and sequence into a built batch; its CRC follows.
pub(crate) fn stamp(batch: &mut [u8], producer: Producer, intent: &Intent) {
    let fields = BatchProducer {
        id: producer.id,
        epoch: producer.epoch,
        base_sequence: intent.first_sequence,
    };
    // Built by us a moment ago: it has a header.
    let _has_header: Result<(), _> = kafka_lite::record_batch::set_producer(batch, fields);
}

/// Which of the lanes of a source partition takes a record with this key.
pub(crate) fn lane_of(key: Option<&[u8]>, source: &SourceKey, lanes: i32) -> i32 {
    match key {
        Some(key) => kafka_lite::partitioner::partition_of(key, lanes),
        // Without a key all records of a source partition stay together.
        None => source.partition.checked_rem(lanes).unwrap_or(0),
    }
}
