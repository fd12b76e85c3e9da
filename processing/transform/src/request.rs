//! Selects the records of a past interval from stored batches, for `sluice mirror request`.
//!
//! The copies are written like the outputs of a transform, under a producer id that is derived from
//! the request. A repeated request therefore continues at the watermark of the earlier one.

use std::ops::Range;

use bytes::Bytes;
use kafka_lite::producer::{Watermark, batch_headers};
use kafka_lite::record_batch::{BatchError, DecompressLimits, decode_payload};
use kafka_lite::wall_clock::{ClockTag, Corrections};

use crate::input::{Input, Next};
use crate::module::ModuleHash;
use crate::output::Output;

/// Bytes of records that one call of [`Scan::run`] examines, so that the caller can yield.
const STEP_BYTES: usize = 64 << 10;

/// How far out of order the broker's own timestamps may be, as after a failover.
const DISORDER_MAX_MS: i64 = 60_000;

/// Which records a request wants.
#[derive(Clone, Debug)]
pub struct Selection {
    /// Their corrected times, ms since 1970.
    pub times_ms: Range<i64>,
    /// A key or a filter; `None` selects all records.
    pub key: Option<String>,
    /// Whether that text selects a record's key.
    pub selects_key: fn(&str, &[u8]) -> bool,
}

impl Selection {
    /// The producer id of the copies from one partition. It is stored, so this must never change.
    #[must_use]
    pub fn producer_id(&self, topic_id: [u8; 16], partition: i32) -> i64 {
        let parts: [&[u8]; 7] = [
            b"request",
            &topic_id,
            &partition.to_be_bytes(),
            &self.times_ms.start.to_be_bytes(),
            &self.times_ms.end.to_be_bytes(),
            &[u8::from(self.key.is_some())],
            self.key.as_deref().unwrap_or_default().as_bytes(),
        ];
        Watermark::producer_id(ModuleHash::of(&parts.concat()).prefix())
    }

    /// Whether a search can end before these batches: the broker has set all their timestamps, and
    /// has done so after the interval. A device's or a producer's times may come in any order.
    #[must_use]
    pub fn ends_before(&self, batches: &[Bytes], corrections: &Corrections) -> bool {
        let end_ms = self.times_ms.end.saturating_add(DISORDER_MAX_MS);
        batch_headers(batches).all(|header| {
            let tag = header.clock_tag();
            // After a compaction, the base timestamp may be a delete horizon.
            let first_ms = header.base_timestamp.min(header.max_timestamp);
            tag != ClockTag::NONE && corrections.true_time_ms(tag, first_ms) >= end_ms
        })
    }

    fn has_key(&self, payload: &[u8]) -> bool {
        self.key.as_ref().is_none_or(|wanted| {
            let key = decode_payload(payload).ok().and_then(|record| record.key);
            key.is_some_and(|key| (self.selects_key)(wanted, key))
        })
    }
}

/// What a scan has selected so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// From the first selected record to the offset after the last.
    pub offsets: Option<Range<i64>>,
    /// Their number.
    pub records: u64,
    /// The size of their keys, values and headers.
    pub bytes: u64,
    /// The scan has seen a record from before the interval.
    pub has_earlier_record: bool,
}

/// Reads a range of one partition, as the caller supplies its batches.
#[derive(Debug)]
pub struct Scan<'a> {
    selection: &'a Selection,
    input: Input,
    end_offset: i64,
    limits: DecompressLimits,
    found: Found,
    output: Output,
}

impl<'a> Scan<'a> {
    /// A scan of these offsets that has no batches yet.
    #[must_use]
    pub fn new(selection: &'a Selection, offsets: Range<i64>, limits: DecompressLimits) -> Self {
        Self {
            selection,
            end_offset: offsets.end,
            input: Input::new(Vec::new(), offsets, limits),
            limits,
            found: Found::default(),
            output: Output::default(),
        }
    }

    /// The offsets that it has not examined.
    #[must_use]
    pub fn remaining(&self) -> Range<i64> {
        self.input.next_offset()..self.end_offset
    }

    /// Takes whole batches that begin at or before [`Self::remaining`].
    pub fn handle_batches(&mut self, batches: Vec<Bytes>) {
        self.input = Input::new(batches, self.remaining(), self.limits);
    }

    /// Examines some records. Returns whether the batches may have more.
    ///
    /// # Errors
    /// A batch is corrupt.
    pub fn run(&mut self, corrections: &Corrections) -> Result<bool, BatchError> {
        let (mut payload, mut examined_bytes) = (Vec::new(), 0);
        while examined_bytes < STEP_BYTES {
            match self.input.next(&mut payload) {
                Next::Record { offset, timestamp } => {
                    examined_bytes += payload.len();
                    self.examine(offset, timestamp, &payload, corrections);
                }
                // No consumer gets records from it either.
                Next::Unreadable(unreadable) => examined_bytes += unreadable.batch.len(),
                Next::Corrupt(error) => return Err(error),
                Next::End => return Ok(false),
            }
        }
        Ok(true)
    }

    fn examine(&mut self, offset: i64, timestamp: i64, payload: &[u8], corrections: &Corrections) {
        let tag = self.input.clock_tag();
        let time_ms = corrections.true_time_ms(tag, timestamp);
        self.found.has_earlier_record |= time_ms < self.selection.times_ms.start;
        if !self.selection.times_ms.contains(&time_ms) || !self.selection.has_key(payload) {
            return;
        }
        self.output.set_clock_tag(offset, tag);
        self.output.push(offset, timestamp, 0, payload);
        self.found.offsets.get_or_insert(offset..offset).end = offset + 1;
        self.found.records += 1;
        self.found.bytes += u64::try_from(payload.len()).unwrap_or(u64::MAX);
    }

    /// The memory of the records that [`Self::take_output`] would return.
    #[must_use]
    pub fn output_bytes(&self) -> usize {
        self.output.size_bytes()
    }

    /// The records that it has selected since the last call, for the topic with index 0.
    pub fn take_output(&mut self) -> Output {
        std::mem::take(&mut self.output)
    }

    /// What it has selected.
    #[must_use]
    pub fn finish(self) -> Found {
        self.found
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kafka_lite::random::Random;
    use kafka_lite::record_batch::{
        BatchBuilder, BatchHeader, BatchOptions, BatchView, DecompressLimits,
    };
    use kafka_lite::wall_clock::{ClockTag, Correction, Corrections, PeriodCorrection};

    use super::{Scan, Selection};
    use crate::delivery::Delivery;

    /// The clock of this period was an hour slow.
    const SLOW: ClockTag = ClockTag(1);
    const HOUR_MS: i64 = 3_600_000;

    /// The clock tag, the stored timestamp and the key.
    type Reading = (ClockTag, i64, Vec<u8>);

    fn corrections() -> Corrections {
        let period = PeriodCorrection {
            tag: SLOW,
            stored_ms: 0..=i64::MAX,
            correction: Correction::Shift(HOUR_MS),
        };
        Corrections {
            periods: vec![period],
            unset_shift_ms: 0,
        }
    }

    fn selection(key: Option<&str>) -> Selection {
        Selection {
            times_ms: HOUR_MS + 10..HOUR_MS + 20,
            key: key.map(str::to_owned),
            selects_key: |wanted, key| wanted.as_bytes() == key,
        }
    }

    fn batch(base_offset: i64, readings: &[Reading]) -> Bytes {
        let mut builder = BatchBuilder::new(BatchOptions {
            base_offset,
            ..BatchOptions::default()
        });
        builder.set_clock_tag(readings[0].0);
        for (_, timestamp, key) in readings {
            let value = [0; 3000];
            let appended = builder.append(*timestamp, Some(key), Some(&value), &[]);
            appended.unwrap();
        }
        builder.finish().unwrap().into()
    }

    /// Batches of either clock, with times in any order.
    fn random_log(random: &mut Random) -> (Vec<Bytes>, Vec<Reading>) {
        let (mut batches, mut readings) = (Vec::new(), Vec::new());
        for _ in 0..12 {
            let (tag, base_ms) = match random.below(2) {
                0 => (SLOW, 0),
                _ => (ClockTag::NONE, HOUR_MS),
            };
            let first = readings.len();
            for _ in 0..=random.below(40) {
                let key = if random.below(2) == 0 { b"a" } else { b"b" };
                readings.push((tag, base_ms + random.below(30).cast_signed(), key.to_vec()));
            }
            batches.push(batch(first.try_into().unwrap(), &readings[first..]));
        }
        (batches, readings)
    }

    /// Plays the leader of the target: appends each offer that the watermark does not cover.
    fn deliver(scan: &mut Scan<'_>, watermark: &mut i64, copies: &mut Vec<Reading>) {
        let output = scan.take_output();
        let mut delivery = Delivery::new(&output, 0, 1 << 62);
        while let Some(offer) = delivery.poll_offer().unwrap() {
            if offer.first_offset < *watermark {
                delivery.handle_covered(*watermark);
                continue;
            }
            let header = BatchHeader::decode(&offer.batch).unwrap();
            *watermark = i64::from(header.base_sequence + header.records_count - 1);
            let (view, mut scratch) = (BatchView::new(&offer.batch).unwrap(), Vec::new());
            let limits = DecompressLimits::default();
            for record in view.records(&limits, &mut scratch).unwrap() {
                let record = record.unwrap();
                let key = record.key.unwrap().to_vec();
                copies.push((header.clock_tag(), record.timestamp, key));
            }
            delivery.handle_committed();
        }
    }

    #[test]
    fn interrupted_and_repeated_requests_copy_each_selected_record_once() {
        for seed in 0..100 {
            let mut random = Random::new(seed);
            let (batches, mut wanted) = random_log(&mut random);
            let offsets = 0..i64::try_from(wanted.len()).unwrap();
            wanted
                .retain(|(_, time_ms, key)| (10..20).contains(&(time_ms % HOUR_MS)) && key == b"a");
            let (selection, mut watermark, mut copies) = (selection(Some("a")), 0, Vec::new());
            for is_interrupted in [true, true, false, false] {
                let mut scan = Scan::new(&selection, offsets.clone(), DecompressLimits::default());
                for batch in &batches {
                    if is_interrupted && random.below(8) == 0 {
                        break;
                    }
                    scan.handle_batches(vec![batch.clone()]);
                    while scan.run(&corrections()).unwrap() {
                        if random.below(2) == 0 {
                            deliver(&mut scan, &mut watermark, &mut copies);
                        }
                    }
                }
                if !is_interrupted {
                    deliver(&mut scan, &mut watermark, &mut copies);
                    assert!(scan.remaining().is_empty(), "seed {seed}");
                    assert_eq!(scan.finish().records, wanted.len() as u64, "seed {seed}");
                    assert_eq!(copies, wanted, "seed {seed}");
                }
            }
        }
    }

    #[test]
    fn only_the_brokers_own_later_timestamps_end_a_search() {
        let ends = |times: &[(ClockTag, i64)]| {
            let batches = times
                .iter()
                .map(|(tag, ms)| batch(0, &[(*tag, *ms, Vec::new())]));
            selection(None).ends_before(&Vec::from_iter(batches), &corrections())
        };
        assert!(ends(&[(SLOW, 60_020), (SLOW, 90_000)]));
        assert!(!ends(&[(SLOW, 60_019), (SLOW, 90_000)]));
        assert!(!ends(&[(SLOW, 60_020), (ClockTag::NONE, 9 * HOUR_MS)]));
    }

    #[test]
    fn different_requests_have_different_producers() {
        let mut later = selection(None);
        later.times_ms.end += 1;
        let ids = [
            selection(None).producer_id([1; 16], 0),
            selection(None).producer_id([1; 16], 1),
            selection(None).producer_id([2; 16], 0),
            selection(Some("")).producer_id([1; 16], 0),
            selection(Some("a")).producer_id([1; 16], 0),
            later.producer_id([1; 16], 0),
        ];
        assert_eq!(std::collections::BTreeSet::from(ids).len(), ids.len());
    }
}
