//! From reads of the source to a lane's batches.
//!
//! For each read, the caller takes the lane's [`Draft`], adds the records and returns it. Lanes
//! that share the read are in the same draft, and each checks its own result.
//!
//! Invariants        1. a lane keeps its read slot from the first read of a batch to its result.
//!                   2. a result is used only if the lane would still build the batch in that way.

use std::collections::BTreeMap;

use bytes::Bytes;
use kafka_lite::order::CollectByInsert;
use mirror_policy::limits::READ_BYTES_MAX;
use mirror_policy::time::Now;
use mirror_policy::warnings::Kind;
use mirror_state::progress::{Intent, LaneKey};
use mirror_state::schemas::Binary;

use super::Mirror;
use crate::batching::{self, Batching, BuildFault, Built, Draft, Drafted};
use crate::lane::{Lane, NewBatch, Phase, Reading};
use crate::output::{Output, ReadKind};

impl Mirror {
    /// A read has failed.
    pub fn handle_read_failed(&mut self, now: &Now, key: LaneKey, reason: &str) {
        self.end_reading(now, key, |mirror, lane, _| {
            lane.last_fault = Some(format!("failed to read the local partition: {reason}").into());
            lane.retry_later(now, &mut mirror.random);
        });
    }

    /// A read has given `pieces`: whole batches, the first of which holds the requested offset.
    /// `binary` names the keys and values in them whose schema ids are not to be translated.
    ///
    /// Returns the draft to add them to, for [`Self::handle_drafted`], unless they are not needed.
    #[must_use]
    pub fn take_draft(
        &mut self,
        now: &Now,
        key: LaneKey,
        pieces: &[Bytes],
        binary: Binary,
    ) -> Option<Box<Draft>> {
        let continued = self.lanes.get_mut(&key).and_then(|lane| lane.draft.take());
        let Some(mut draft) = continued.or_else(|| self.begin_draft(now, key, pieces)) else {
            self.end_reading(now, key, |_, _, _| {});
            return None;
        };
        draft.binary = binary;
        let is_transformed = self.lanes.get(&key).is_some_and(|lane| lane.is_transformed);
        for batching in draft.batchings_mut() {
            let reader = batching.lane_key();
            if let Some(lane) = self.lanes.get_mut(&reader) {
                lane.is_transformed |= is_transformed;
            }
            if let Some((limits, lane)) = batching.limits.as_mut().zip(self.lanes.get(&reader)) {
                *limits = self.size_limits(lane);
            }
        }
        self.refresh();
        Some(draft)
    }

    /// A draft for the lanes that still need the read of `key`.
    fn begin_draft(&mut self, now: &Now, key: LaneKey, pieces: &[Bytes]) -> Option<Box<Draft>> {
        let mut batchings = Vec::new();
        for reader in self.readers_of(key) {
            if let Some(mut lane) = self.lanes.remove(&reader) {
                let batching = self.begin_batch(now, &mut lane, pieces);
                batchings.extend(batching.map(|batching| (lane.sharing.record_bytes, batching)));
                self.lanes.insert(reader, lane);
            }
        }
        // Only the first batch is compressed while it grows, so that must be the largest.
        let sizes = batchings.iter().map(|(bytes, _)| *bytes).enumerate();
        let (largest, _) = sizes.max_by_key(|(_, bytes)| *bytes)?;
        let mut draft = Box::new(Draft::new(batchings.remove(largest).1));
        if !batchings.is_empty() {
            let limit = self.reserve_shared(key);
            for (_, batching) in batchings {
                draft.join(batching, limit);
            }
        }
        Some(draft)
    }

    /// How the batch that begins with `pieces` is built, if the lane still needs it.
    fn begin_batch(&self, now: &Now, lane: &mut Lane, pieces: &[Bytes]) -> Option<Batching> {
        lane.reading.as_mut()?.generation = self.reads.generation();
        let reading = lane.reading?;
        if !reading.is_rebuild {
            lane.skip_lost(pieces);
        }
        self.batching_of(now, lane, reading)
    }

    fn batching_of(&self, now: &Now, lane: &Lane, reading: Reading) -> Option<Batching> {
        if reading.is_rebuild {
            let (_, intent) = intent_at(lane, reading.first_offset)?;
            return Some(self.batching(lane, Some(&intent), now));
        }
        let mut batching = self.batching(lane, None, now);
        batching.end_offset = batching.end_offset.min(reading.end_offset);
        if matches!(lane.phase, Phase::Placing) {
            // A survey only asks whether there is a record.
            batching.records_max = 1;
            batching.translation = None;
        }
        (batching.first_offset == reading.first_offset).then_some(batching)
    }

    /// Takes a draft back, with the result of [`Draft::add`].
    pub fn handle_drafted(
        &mut self,
        now: &Now,
        key: LaneKey,
        draft: Box<Draft>,
        drafted: Option<Drafted>,
    ) {
        let Some(drafted) = drafted else {
            return self.read_more(now, key, draft);
        };
        let batches = || drafted.iter().flatten();
        let record_bytes: usize = batches().map(|built| built.record_bytes).sum();
        let batch_bytes: usize = batches().map(|built| built.batch.len()).sum();
        let mut results: BTreeMap<_, _> = (draft.into_batchings().zip(drafted))
            .map(|(batching, result)| (batching.lane_key(), (batching, result)))
            .collect_by_insert();
        self.end_reading(now, key, |mirror, lane, reading| {
            lane.sharing.is_compressible = record_bytes > 2 * batch_bytes;
            if let Some((batching, result)) = results.remove(&lane.key) {
                mirror.handle_built(now, lane, reading, batching, result);
            }
        });
    }

    fn handle_built(
        &mut self,
        now: &Now,
        lane: &mut Lane,
        reading: Reading,
        batching: Batching,
        result: Result<Built, BuildFault>,
    ) {
        if !self.is_current(now, lane, reading, &batching) {
            return;
        }
        match result {
            Err(BuildFault::Schema(unknown)) => self.find_out(now, lane, unknown),
            result if reading.is_rebuild => {
                self.restore_batch(now, lane, &batching, result.ok());
                lane.check_if_undeliverable(now);
            }
            Err(fault) => {
                lane.last_fault = Some(fault.to_string().into());
                lane.retry_later(now, &mut self.random);
            }
            Ok(built) if matches!(lane.phase, Phase::Placing) => {
                self.handle_surveyed(now, lane, reading, &built);
            }
            Ok(built) => {
                let batch = NewBatch {
                    reading,
                    batching,
                    built,
                };
                self.add_batch(now, lane, batch);
            }
        }
    }

    fn read_more(&mut self, now: &Now, key: LaneKey, draft: Box<Draft>) {
        let lane = self.lanes.get(&key).filter(|_| !self.traffic.is_stopping());
        let Some(lane) = lane.filter(|lane| lane.reading.is_some()) else {
            return self.end_reading(now, key, |_, _, _| {});
        };
        let bytes_max = match draft.is_rebuild() || self.needs_large_reads(lane) {
            true => READ_BYTES_MAX,
            false => draft.missing_source_bytes(),
        };
        self.outbox.push(Output::Read {
            lane: key,
            first_offset: draft.next_offset,
            end_offset: draft.end_offset,
            bytes_max,
            kind: match draft.is_rebuild() {
                true => ReadKind::MoreOfRebuild,
                false => ReadKind::MoreOfNew,
            },
        });
        if let Some(lane) = self.lanes.get_mut(&key) {
            lane.draft = Some(draft);
        }
        self.drive(now);
    }

    /// Frees the read slot, and calls `then` for each lane of the read that is not gone.
    fn end_reading(
        &mut self,
        now: &Now,
        key: LaneKey,
        then: impl FnMut(&mut Self, &mut Lane, Reading),
    ) {
        self.reads.release(key);
        self.release_readers(key, then);
        self.drive(now);
    }

    pub(super) fn release_readers(
        &mut self,
        key: LaneKey,
        mut then: impl FnMut(&mut Self, &mut Lane, Reading),
    ) {
        for reader in self.readers_of(key) {
            self.with_lane(reader, |mirror, lane| {
                lane.draft = None;
                lane.sharing.followers = Vec::new();
                if let Some(reading) = lane.reading.take() {
                    then(mirror, lane, reading);
                }
            });
        }
    }

    /// Whether nothing has changed that decides the records of a draft, since it was begun.
    fn is_current(&self, now: &Now, lane: &Lane, reading: Reading, used: &Batching) -> bool {
        let Some(current) = self.batching_of(now, lane, reading) else {
            return false;
        };
        reading.generation == self.reads.generation()
            && used.first_offset == current.first_offset
            && used.end_offset == current.end_offset
            && used.gap_start == current.gap_start
            && used.centre == current.centre
            && used.lane == current.lane
            && used.records_max == current.records_max
            && used.translation.is_some() == current.translation.is_some()
    }

    /// Adds the prepared batch once it is the next. It is freed with the bytes of its predecessor.
    pub(super) fn add_prepared(&mut self, now: &Now, lane: &mut Lane) {
        if lane.next_rebuild().is_some() {
            lane.prepared = None;
        }
        if lane.batches.is_empty()
            && let Some(batch) = lane.prepared.take()
            && self.is_current(now, lane, batch.reading, &batch.batching)
        {
            self.add_batch(now, lane, *batch);
        }
    }

    /// Takes a new batch, and makes its intent if the lane may have another.
    fn add_batch(&mut self, now: &Now, lane: &mut Lane, batch: NewBatch) {
        if !lane.may_read_new(now) {
            return;
        }
        if !lane.may_add_intent(now) {
            lane.prepared = Some(Box::new(batch));
            return;
        }
        let NewBatch {
            reading,
            batching,
            mut built,
        } = batch;
        let gap_start = batching.gap_start;
        let intent = Intent {
            first_offset: match gap_start {
                Some(_) => batching.first_offset,
                None => lane.progress.next_offset(),
            },
            end_offset: built.end_offset,
            records: built.records,
            first_sequence: lane.progress.next_sequence,
            built_ms: batching.timestamps.built_ms(),
            shift_ms: batching.shift_ms,
            gap_start,
            max_timestamp: built.max_timestamp,
            compression: batching.compression,
        };
        let density = built.record_bytes.checked_div(built.batch.len());
        lane.density = density.unwrap_or(lane.density).max(1);
        lane.sharing.record_bytes = built.record_bytes;
        if self.holds(now, lane.key, &built) || !lane.admits(&built, gap_start.is_some()) {
            return;
        }
        self.count_loops(now, lane, built.loops);
        if built.records > 0
            && let Some(producer) = lane.progress.producer
        {
            batching::stamp(&mut built.batch, producer, &intent);
            let batch = std::mem::take(&mut built.batch);
            lane.push(intent, batch.into(), built.marked);
        } else if let Some(start) = gap_start {
            lane.count_gap(start, batching.first_offset);
        }
        lane.handle_looked(now, &built, reading.wanted_end, self.options.linger);
    }

    /// Counts skipped copies. Between two gateways they are normal, so each lane warns once.
    pub(super) fn count_loops(&mut self, now: &Now, lane: &mut Lane, loops: u64) {
        self.statistics.count_loops(loops);
        if loops > 0 && !std::mem::replace(&mut lane.has_reported_loops, true) {
            let text = format!(
                "skipping records of topic {} to prevent a loop: their _o header names the centre \
                 or this gateway; a program that writes new records must not copy that header",
                lane.topic
            );
            self.link.warnings.warn(now, Kind::Loop, &text);
        }
    }

    /// Takes the batch of an intent that was built again; `None` if that has failed.
    fn restore_batch(
        &mut self,
        now: &Now,
        lane: &mut Lane,
        batching: &Batching,
        built: Option<Built>,
    ) {
        let Some((place, intent)) = intent_at(lane, batching.first_offset) else {
            return;
        };
        let Some(producer) = lane.progress.producer else {
            // It is read again when the new producer id is there.
            return;
        };
        let compression = batching.compression;
        let may_be_cut =
            compression != intent.compression && intent.records > 1 && !lane.is_in_doubt();
        // A range with lost offsets is cut anew, so that they are announced. So is a batch that
        // another codec has made too large.
        let built = built.filter(|built| {
            let is_too_large = may_be_cut && built.batch.len() > self.batch_bytes_max();
            !built.ends_at_loss && !is_too_large
        });
        if built
            .as_ref()
            .is_some_and(|built| self.holds(now, lane.key, built))
        {
            return;
        }
        match built {
            Some(mut built) if built.records == intent.records => {
                batching::stamp(&mut built.batch, producer, &intent);
                if let Some(batch) = lane.batches.get_mut(place) {
                    batch.bytes = Some(built.batch.into());
                    batch.marked = built.marked;
                }
                lane.handle_rebuilt(place, built.max_timestamp);
                if let Some(intent) = lane.progress.in_flight.get_mut(place) {
                    intent.compression = compression;
                }
            }
            // Retention, compaction or a transform has changed the source.
            Some(_) | None if !lane.is_in_doubt() => {
                // A copy of this directory may still send the intent as it was.
                lane.retire_producer();
                lane.recut(now);
            }
            other => {
                if !other.is_some_and(|built| lane.replace_batch(now, built, &mut self.random)) {
                    lane.recut_after_check();
                }
            }
        }
    }
}

/// The intent that begins at this offset, and its index.
fn intent_at(lane: &Lane, first_offset: i64) -> Option<(usize, Intent)> {
    let mut intents = lane.progress.in_flight.iter().copied().enumerate();
    intents.find(|(_, intent)| intent.first_offset == first_offset)
}
