//! From source batches to one target batch.
//!
//! What it is        reads whole source batches, takes the records of a range, adds the origin
//!                   header and builds one batch for the centre.
//! What it is not    a choice of when: the lane says which range.
//! Invariants        1. with a fixed end the result depends on the source and the [`Batching`]
//!                   alone: a resend has the same records. 2. a timestamp changes only as
//!                   [`Corrections`], [`Timestamps`] or [`RefusedTimes`] says, and the original one
//!                   is kept in a header.

use kafka_lite::record_batch::{
    BatchBuilder, BatchHeader, BatchOptions, BatchProducer, BatchReadError, BatchView, BuildError,
    Compression, DecompressLimits, Record, RecordHeader,
};
use kafka_lite::wall_clock::{CLOCK_SET_MS, ClockTag, Correction, Corrections};
use thiserror::Error;

use crate::limits::{CLOCK_SLOW_MAX_MS, FUTURE_MAX_MS};
use crate::origin::{
    GAP_HEADER, ORIGIN_HEADER, OriginWriter, Site, TIMESTAMP_HEADER, UNVERIFIED_HEADER,
};
use crate::output::SourceKey;
use crate::progress::{Intent, Producer};
use crate::refused_times::RefusedTimes;
use crate::schemas::{Translation, Unknown, with_id};
use crate::selection::{Selected, SourceKind, select};
use crate::slow_clock::SlowPeriod;

/// Stands for the wall clock in the intent of a batch without timestamps.
const OMITTED_MS: i64 = -2;

/// How a batch is built.
#[derive(Clone, Copy, Debug)]
pub struct Batching<'a> {
    /// This gateway.
    pub site: &'a Site,
    /// Cluster id of the centre: what went through it is not sent to it.
    pub centre: &'a str,
    /// Name of the source topic.
    pub topic: &'a str,
    /// The source partition.
    pub source: SourceKey,
    /// Who writes it.
    pub kind: SourceKind,
    /// Name of the mirror.
    pub mirror: &'a str,
    /// Whether the mirror is configured to partition by key.
    pub is_by_key: bool,
    /// First offset wanted, inclusive.
    pub first_offset: i64,
    /// Exclusive end: the fixed one of an intent, or as far as may be read.
    pub end_offset: i64,
    /// Bytes of records before compression, the first record whatever its size; `None` for a fixed
    /// end.
    pub bytes_max: Option<usize>,
    /// Most records.
    pub records_max: usize,
    /// Own lane and number of lanes when records go by key.
    pub lane: Option<(i32, i32)>,
    /// The errors of the timestamps that the broker has set.
    pub corrections: &'a Corrections,
    /// What becomes of the timestamps that have no known error.
    pub timestamps: Timestamps,
    /// The timestamps that the centre does not take.
    pub refused_times: &'a RefusedTimes,
    /// The batch ends before a record that would make it wait for evidence.
    pub ends_before_pending: bool,
    /// What is added to timestamps of before the clock was set, ms; 0 sets them to `built_ms`.
    pub shift_ms: i64,
    /// First offset of a gap that ends at `first_offset`.
    pub gap_start: Option<i64>,
    /// Codec.
    pub compression: Compression,
    /// `None` leaves schema ids as they are.
    pub translation: Option<Translation<'a>>,
}

/// What becomes of the timestamps of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timestamps {
    /// They stay: the wall clock is not set, nothing is known.
    Keep,
    /// Those of a clock that was never set are corrected, those ahead of this wall clock, ms, are
    /// set to it.
    Clamp(i64),
    /// Like `Clamp`, but this wall clock may be slow: those ahead of it stay if they are plausible.
    KeepAhead(i64),
    /// Only from release 0.3.0: those in this period are shifted. For the others it is `KeepAhead`
    /// at the shifted end.
    Shift(SlowPeriod),
    /// Only from releases up to 0.4.0: they are all left out, Kafka's -1.
    Omit,
}

impl Timestamps {
    /// As an intent says it; see `docs/formats/mirror-state.md`.
    #[must_use]
    pub const fn from_built_ms(built_ms: i64) -> Self {
        match built_ms {
            0.. => Self::Clamp(built_ms),
            OMITTED_MS => Self::Omit,
            -1 => Self::Keep,
            _ if built_ms < SlowPeriod::ENCODED_END => Self::Shift(SlowPeriod::decode(built_ms)),
            _ => Self::KeepAhead(built_ms.saturating_neg()),
        }
    }

    /// For an intent: the wall clock of the building, or what stands for it.
    #[must_use]
    pub const fn built_ms(self) -> i64 {
        match self {
            Self::Keep => -1,
            Self::Clamp(built_ms) => built_ms,
            Self::KeepAhead(built_ms) => built_ms.saturating_neg(),
            Self::Shift(period) => period.encode(),
            Self::Omit => OMITTED_MS,
        }
    }

    /// The rule for a batch that is built at this corrected time.
    pub(crate) const fn at(now: &crate::Now) -> Self {
        if now.is_synchronised {
            Self::KeepAhead(now.wall_ms)
        } else {
            Self::Keep
        }
    }

    /// The time of the building, if the rule has one.
    pub(crate) const fn present_ms(self) -> Option<i64> {
        match self {
            Self::Clamp(built_ms) | Self::KeepAhead(built_ms) => Some(built_ms),
            Self::Keep | Self::Shift(_) | Self::Omit => None,
        }
    }

    /// The rule to store for `built`: `Clamp` if that builds the same batch, because every release
    /// knows it.
    pub(crate) const fn applied_to(self, built: &Built) -> Self {
        if let Self::KeepAhead(built_ms) = self
            && built.max_timestamp <= built_ms.saturating_add(FUTURE_MAX_MS)
        {
            return Self::Clamp(built_ms);
        }
        self
    }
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
    /// The limit ended it: there is more to read.
    pub is_full: bool,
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

/// Builds a batch from `pieces`, whole source batches one after the other.
///
/// # Errors
/// [`BuildFault`]: damage in the source, or a record that no batch can hold.
pub fn build(pieces: &[impl AsRef<[u8]>], batching: &Batching<'_>) -> Result<Built, BuildFault> {
    let mut building = Building::new(batching);
    let mut scratch = Vec::new();
    for piece in pieces {
        let mut rest = piece.as_ref();
        while let Some((view, after)) =
            BatchView::split_first(rest).map_err(BatchReadError::from)?
        {
            rest = after;
            if !building.take_batch(&view, &mut scratch)? {
                return building.finish();
            }
        }
    }
    building.finish()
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

struct Building<'a> {
    batching: &'a Batching<'a>,
    builder: BatchBuilder,
    built: Built,
    bytes: usize,
    /// Records of the range that were taken or skipped.
    visited: i64,
    origin: OriginWriter,
    /// The key and the value with the centre's schema ids.
    translated: [Vec<u8>; 2],
}

impl<'a> Building<'a> {
    fn new(batching: &'a Batching<'a>) -> Self {
        Self {
            batching,
            builder: BatchBuilder::new(BatchOptions {
                compression: batching.compression,
                ..BatchOptions::default()
            }),
            built: Built {
                end_offset: batching.first_offset,
                max_timestamp: -1,
                ..Built::default()
            },
            bytes: 0,
            visited: 0,
            origin: batching.site.origin_writer(batching.topic, batching.source),
            translated: Default::default(),
        }
    }

    /// Takes what is wanted of a source batch; returns whether more may follow.
    fn take_batch(
        &mut self,
        view: &BatchView<'_>,
        scratch: &mut Vec<u8>,
    ) -> Result<bool, BuildFault> {
        let header = view.header();
        let next_offset = header.next_offset();
        if next_offset <= self.batching.first_offset {
            return Ok(true);
        }
        if header.base_offset >= self.batching.end_offset {
            return Ok(false);
        }
        view.check_crc().map_err(BatchReadError::from)?;
        if header.is_placeholder() {
            self.built.end_offset = self.built.end_offset.max(header.base_offset);
            self.built.ends_at_loss = true;
            return Ok(false);
        }
        if !header.is_control() {
            for record in view.records(&DecompressLimits::default(), scratch)? {
                let record = record.map_err(BatchReadError::from)?;
                if record.offset < self.batching.first_offset {
                    continue;
                }
                if record.offset >= self.batching.end_offset {
                    break;
                }
                if !self.take_record(header, &record)? {
                    return Ok(false);
                }
                self.visited += 1;
            }
        }
        // Offsets behind the last record that compaction took away are covered too.
        self.built.end_offset = next_offset.min(self.batching.end_offset);
        Ok(self.built.end_offset < self.batching.end_offset)
    }

    /// Takes one record; returns whether it had room.
    fn take_record(
        &mut self,
        batch: &BatchHeader,
        record: &Record<'_>,
    ) -> Result<bool, BuildFault> {
        let selected = select(self.batching, batch, record);
        let Selected::Forward(headers) = selected else {
            self.built.loops += u64::from(matches!(selected, Selected::Loop));
            self.built.end_offset = record.offset.saturating_add(1);
            return Ok(true);
        };
        let size = record_bytes(record) + self.origin.record_overhead_bytes();
        let count = usize::try_from(self.built.records).unwrap_or(usize::MAX);
        let is_over = self
            .batching
            .bytes_max
            .is_some_and(|most| self.bytes.saturating_add(size) > most);
        let correction = correction_of(
            self.batching.corrections,
            batch.clock_tag(),
            record.timestamp,
        );
        let would_wait = self.batching.ends_before_pending
            && self.built.pending_ms.is_none()
            && matches!(correction, Correction::Pending(_));
        if count >= self.batching.records_max || ((is_over || would_wait) && count > 0) {
            self.built.is_full = true;
            return Ok(false);
        }
        let ids = match self
            .batching
            .translation
            .map(|one| one.translate(record))
            .transpose()
        {
            Ok(ids) => ids.unwrap_or_default(),
            // The records before it need not wait for its schema.
            Err(Unknown::Mapping(..)) if count > 0 && self.batching.bytes_max.is_some() => {
                self.built.is_full = true;
                return Ok(false);
            }
            Err(unknown) => return Err(BuildFault::Schema(unknown)),
        };
        self.append(record, correction, headers, ids)?;
        self.bytes = self.bytes.saturating_add(size);
        self.built.end_offset = record.offset.saturating_add(1);
        Ok(true)
    }

    fn append(
        &mut self,
        record: &Record<'_>,
        correction: Correction,
        headers: Vec<RecordHeader<'_>>,
        [key_id, value_id]: [Option<i32>; 2],
    ) -> Result<(), BuildFault> {
        let (timestamp, is_marked) = self.outgoing_time(record.timestamp, correction);
        let format = self.batching.site.header_format();
        let gap = self.gap();
        let mut headers: Vec<RecordHeader<'_>> = headers;
        let converted = format.convert(&headers);
        converted.apply(&mut headers);
        let original;
        if timestamp != record.timestamp {
            original = format.timestamp(record.timestamp);
            headers.push(header(TIMESTAMP_HEADER, &original));
        }
        if is_marked {
            self.built.marked += 1;
            headers.push(header(UNVERIFIED_HEADER.0, UNVERIFIED_HEADER.1));
        }
        if let Some(gap) = &gap {
            headers.push(header(GAP_HEADER, gap));
        }
        headers.push(header(ORIGIN_HEADER, self.origin.value(record.offset)));
        let [key, value] = &mut self.translated;
        let (key, value) = (
            with_id(record.key, key_id, key),
            with_id(record.value, value_id, value),
        );
        self.builder.append(timestamp, key, value, &headers)?;
        self.built.records += 1;
        self.built.max_timestamp = self.built.max_timestamp.max(timestamp);
        Ok(())
    }

    /// The timestamp for the centre, and whether it is marked.
    fn outgoing_time(&mut self, stored_ms: i64, correction: Correction) -> (i64, bool) {
        let rule = self.batching.timestamps;
        let corrected_ms = correction.apply(stored_ms);
        if matches!(correction, Correction::Pending(_)) {
            self.built.pending_ms.get_or_insert(corrected_ms);
        }
        let is_corrected = corrected_ms != stored_ms && rule != Timestamps::Omit;
        let wanted_ms = if is_corrected {
            corrected_ms
        } else {
            self.timestamp(stored_ms)
        };
        if let Some(replacement_ms) = self
            .batching
            .refused_times
            .replacement(wanted_ms, rule.present_ms())
        {
            return (replacement_ms, true);
        }
        let is_time_of_forwarding =
            wanted_ms != corrected_ms && rule.present_ms() == Some(wanted_ms);
        (wanted_ms, correction.is_marked() || is_time_of_forwarding)
    }

    /// The gap marker, for the first record.
    fn gap(&self) -> Option<Vec<u8>> {
        let start = self
            .batching
            .gap_start
            .filter(|_| self.built.records == 0)?;
        let format = self.batching.site.header_format();
        Some(format.gap(start, self.batching.first_offset))
    }

    fn timestamp(&self, timestamp: i64) -> i64 {
        let shift_ms = self.batching.shift_ms;
        let (built_ms, unset_shift_ms, kept_ms) = match self.batching.timestamps {
            Timestamps::Keep => return timestamp,
            Timestamps::Omit => return -1,
            Timestamps::Clamp(built_ms) => (built_ms, shift_ms, FUTURE_MAX_MS),
            Timestamps::KeepAhead(built_ms) => (built_ms, shift_ms, CLOCK_SLOW_MAX_MS),
            Timestamps::Shift(period) if period.contains(timestamp) => {
                return timestamp.saturating_add(shift_ms);
            }
            Timestamps::Shift(period) => (
                period.end_ms().saturating_add(shift_ms),
                0,
                CLOCK_SLOW_MAX_MS,
            ),
        };
        let (corrected, ahead_max_ms) = match timestamp {
            // None at all, or a clock that was set.
            -1 | CLOCK_SET_MS.. => (timestamp, kept_ms),
            _ if unset_shift_ms == 0 => return built_ms,
            _ => (timestamp.saturating_add(unset_shift_ms), FUTURE_MAX_MS),
        };
        if corrected > built_ms.saturating_add(ahead_max_ms) {
            return built_ms;
        }
        corrected
    }

    fn finish(self) -> Result<Built, BuildFault> {
        let mut built = self.built;
        built.holes = built.end_offset - self.batching.first_offset - self.visited;
        if built.records > 0 {
            built.batch = self.builder.finish()?;
            built.record_bytes = self.bytes;
        }
        Ok(built)
    }
}

/// Which of the lanes of a source partition takes a record with this key.
pub(crate) fn lane_of(key: Option<&[u8]>, source: &SourceKey, lanes: i32) -> i32 {
    match key {
        Some(key) => kafka_lite::partitioner::partition_of(key, lanes),
        // Without a key all records of a source partition stay together.
        None => source.partition.checked_rem(lanes).unwrap_or(0),
    }
}

fn header<'a>(key: &'a [u8], value: &'a [u8]) -> RecordHeader<'a> {
    RecordHeader {
        key,
        value: Some(value),
    }
}

fn record_bytes(record: &Record<'_>) -> usize {
    let length = |slice: Option<&[u8]>| slice.map_or(0, <[u8]>::len);
    let headers: usize = record
        .headers
        .map(|header| header.key.len() + length(header.value))
        .sum();
    length(record.key) + length(record.value) + headers
}
