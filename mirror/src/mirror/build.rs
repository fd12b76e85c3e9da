//! From reads of the source to a lane's batches.
//!
//! For each read, the caller takes the lane's [`Draft`], adds the records and returns it.
//!
//! Invariants        1. a lane keeps its read slot from the first read of a batch to its result.
//!                   2. a result is used only if the lane would still build the batch in that way.

use bytes::Bytes;
use mirror_policy::time::Now;
use mirror_policy::warnings::Kind;
use mirror_state::progress::{Intent, LaneKey};
use mirror_state::schemas::Binary;

use super::Mirror;
use crate::batching::{self, Batching, BuildFault, Built, Draft};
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
        let mut draft = None;
        if let Some(mut lane) = self.lanes.remove(&key) {
            draft = self.draft_of(now, &mut lane, pieces, binary);
            self.lanes.insert(key, lane);
            self.refresh();
        }
        if draft.is_none() {
            self.end_reading(now, key, |_, _, _| {});
        }
        draft
    }

    fn draft_of(
        &self,
        now: &Now,
        lane: &mut Lane,
        pieces: &[Bytes],
        binary: Binary,
    ) -> Option<Box<Draft>> {
        let mut draft = match lane.draft.take() {
            Some(draft) => draft,
            None => Box::new(Draft::new(self.begin_batch(now, lane, pieces)?)),
        };
        if let Some(limits) = &mut draft.batching.limits {
            *limits = self.size_limits(lane);
        }
        if let Some(translation) = &mut draft.batching.translation {
            translation.binary = binary;
        }
        Some(draft)
    }

    /// How the batch that begins with `pieces` is built, if the lane still needs it.
    fn begin_batch(&self, now: &Now, lane: &mut Lane, pieces: &[Bytes]) -> Option<Batching> {
        lane.reading.as_mut()?.generation = self.draft_generation;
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
        result: Result<Option<Built>, BuildFault>,
    ) {
        let Some(result) = result.transpose() else {
            return self.read_more(now, key, draft);
        };
        self.end_reading(now, key, |mirror, lane, reading| {
            let batching = &draft.batching;
            if !mirror.is_current(now, lane, reading, batching) {
                return;
            }
            match result {
                Err(BuildFault::Schema(unknown)) => mirror.find_out(now, lane, unknown),
                result if reading.is_rebuild => {
                    mirror.restore_batch(now, lane, batching, result.ok());
                    lane.check_if_undeliverable(now);
                }
                Err(fault) => {
                    lane.last_fault = Some(fault.to_string().into());
                    lane.retry_later(now, &mut mirror.random);
                }
                Ok(built) if matches!(lane.phase, Phase::Placing) => {
                    mirror.handle_surveyed(now, lane, reading, &built);
                }
                Ok(built) => {
                    let batch = NewBatch {
                        reading,
                        batching: draft.batching,
                        built,
                    };
                    mirror.add_batch(now, lane, batch);
                }
            }
        });
    }

    fn read_more(&mut self, now: &Now, key: LaneKey, draft: Box<Draft>) {
        let lane = self.lanes.get_mut(&key).filter(|_| !self.is_stopping);
        let Some(lane) = lane.filter(|lane| lane.reading.is_some()) else {
            return self.end_reading(now, key, |_, _, _| {});
        };
        self.outputs.push_back(Output::Read {
            lane: key,
            first_offset: draft.next_offset(),
            end_offset: draft.batching.end_offset,
            kind: match draft.batching.limits {
                Some(_) => ReadKind::MoreOfNew,
                None => ReadKind::MoreOfRebuild,
            },
        });
        lane.draft = Some(draft);
        self.drive(now);
    }

    /// Frees the read slot, and calls `then` unless the lane is gone.
    fn end_reading(
        &mut self,
        now: &Now,
        key: LaneKey,
        then: impl FnOnce(&mut Self, &mut Lane, Reading),
    ) {
        self.reads = self.reads.saturating_sub(1);
        self.with_lane(key, |mirror, lane| {
            lane.draft = None;
            if let Some(reading) = lane.reading.take() {
                then(mirror, lane, reading);
            }
        });
        self.drive(now);
    }

    /// Whether nothing has changed that decides the records of a draft, since it was begun.
    fn is_current(&self, now: &Now, lane: &Lane, reading: Reading, used: &Batching) -> bool {
        let Some(current) = self.batching_of(now, lane, reading) else {
            return false;
        };
        reading.generation == self.draft_generation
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
            built_ms: batching
                .timestamps
                .applied_to(built.max_timestamp)
                .built_ms(),
            shift_ms: batching.shift_ms,
            gap_start,
            max_timestamp: built.max_timestamp,
            compression: batching.compression,
        };
        let density = built.record_bytes.checked_div(built.batch.len());
        lane.density = density.unwrap_or(lane.density).max(1);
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
        lane.handle_looked(now, &built, reading.end_offset, self.options.linger);
    }

    /// Counts skipped copies. Between two gateways they are normal, so each lane warns once.
    pub(super) fn count_loops(&mut self, now: &Now, lane: &mut Lane, loops: u64) {
        self.counters.loops += loops;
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
