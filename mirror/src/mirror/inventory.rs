//! The gateway's side of `sluice mirror verify`: which records the centre should have.

use std::ops::Range;

use bytes::Bytes;
use kafka_lite::record_batch::{BatchHeader, BatchReadError, BatchView, DecompressLimits, Record};
use mirror_policy::limits::{CENTRE_LOST_RANGES_MAX, VERIFY_FINGERPRINTS_MAX, VERIFY_RUNS_MAX};
use mirror_policy::time::Now;
use mirror_state::SourceKey;
use mirror_state::dead_letter::Letter;
use mirror_state::origin::{Site, origins};
use mirror_state::progress::{LaneKey, Progress};

use super::{Mirror, lanes_of};
use crate::batching::{Batching, lane_of};
use crate::lane::Lane;
use crate::selection::{Selected, select};
use crate::verify::{
    Class, Conclusion, Fingerprint, Fingerprints, LanePlan, Origins, Plan, Response,
};

impl Mirror {
    /// The lanes' part of the plan for a source.
    #[must_use]
    pub fn verification_plan(&self, key: SourceKey, topic: &str) -> Plan {
        let lanes = self.lanes.range(lanes_of(key)).map(|(_, lane)| lane);
        let plan = |lane: &Lane| {
            let target = lane
                .progress
                .target
                .as_ref()
                .filter(|one| one.topic == lane.target_topic);
            let receipts = lane.receipts.list.iter().copied();
            LanePlan {
                cursor: lane.progress.cursor.min(lane.replayable_end()),
                target_partition: target.map(|one| one.partition),
                receipts: receipts.filter(|_| !lane.is_unconfirmed()).collect(),
                lost: lane.receipts.lost.clone(),
            }
        };
        Plan {
            source: (key.topic_id.0, key.partition),
            target_topic: self.target_of(topic),
            is_checking: self.checks.is_in_round() && lanes.clone().any(Lane::is_unconfirmed),
            revision: self.revision(key),
            lanes: lanes.map(plan).collect(),
            ..Plan::default()
        }
    }

    fn revision(&self, key: SourceKey) -> (i32, u32) {
        self.lanes
            .range(lanes_of(key))
            .fold((0, 0), |(_, sum), (_, lane)| {
                (
                    lane.progress.leader_epoch,
                    sum + lane.receipt_state.revision,
                )
            })
    }

    /// A comparison is exact, so it replaces what the receipts have shown within its offsets.
    pub fn handle_conclusion(&mut self, now: &Now, key: SourceKey, conclusion: &Conclusion) {
        if conclusion.revision != self.revision(key) {
            return;
        }
        for ((key, lane), missing) in self.lanes.range_mut(lanes_of(key)).zip(&conclusion.missing) {
            let cursor = lane.progress.cursor;
            lane.change_centre_lost(|receipts| {
                receipts.remove_lost(&conclusion.offsets);
                for offsets in missing.iter().take(CENTRE_LOST_RANGES_MAX) {
                    receipts.add_lost(offsets.start.max(0)..offsets.end.min(cursor));
                }
            });
            self.queues.wake(*key);
        }
        self.drive(now);
    }

    /// Classifies the records of a read by the rules that select them for the cluster `centre`.
    ///
    /// # Errors
    /// A batch cannot be read.
    pub fn classify(
        &self,
        source: SourceKey,
        centre: &str,
        offsets: &Range<i64>,
        pieces: &[Bytes],
    ) -> Result<Response, BatchReadError> {
        let key = LaneKey { source, lane: 0 };
        let unstarted = Lane::new(key, "", String::new(), Progress::starting_at(0));
        let lane = self.lanes.get(&key).unwrap_or(&unstarted);
        let batching = Batching {
            centre: centre.to_owned(),
            lane: None,
            ..self.batching(lane, None, self.time.last_input())
        };
        let mut runs: Vec<(Range<i64>, Class)> = Vec::new();
        let next_offset = visit_stored(pieces, offsets, |batch, offsets, record| {
            let class = record.map_or(Class::Unreadable, |record| {
                match select(&batching, batch, record) {
                    Selected::Forward(_) => {
                        let number = lane_of(record.key, &source, lane.progress.lanes.max(1));
                        Class::Sent(usize::try_from(number).unwrap_or(0), record.key.is_some())
                    }
                    Selected::Skip | Selected::Loop => Class::Excluded,
                }
            });
            match runs.last_mut() {
                Some(last) if last.0.end == offsets.start && last.1 == class => {
                    last.0.end = offsets.end
                }
                Some(_) | None => runs.push((offsets, class)),
            }
            runs.len() < VERIFY_RUNS_MAX
        })?;
        Ok(Response::Source(runs, next_offset))
    }

    /// The origins of this mirror's dead letters in a read.
    ///
    /// # Errors
    /// A batch cannot be read.
    pub fn dead_letter_origins(
        &self,
        offsets: &Range<i64>,
        pieces: &[Bytes],
    ) -> Result<Response, BatchReadError> {
        let is_own = |record: &&Record<'_>| {
            let letter = Letter::of(record.headers);
            letter.is_some_and(|one| {
                one.target
                    .is_none_or(|(name, _)| name == self.options.stored_name)
            })
        };
        let mut found = Origins::default();
        found.next_offset = visit_stored(pieces, offsets, |_, _, record| {
            if let Some(record) = record.filter(is_own) {
                found.add(&self.options.site, record);
            }
            found.runs.len() < VERIFY_RUNS_MAX
        })?;
        Ok(Response::Origins(found))
    }
}

impl Fingerprints {
    /// The fingerprints of the first records of `offsets` in a read.
    ///
    /// # Errors
    /// A batch cannot be read.
    pub fn read(offsets: &Range<i64>, pieces: &[Bytes]) -> Result<Self, BatchReadError> {
        let mut records = Vec::new();
        let next_offset = visit_stored(pieces, offsets, |_, _, record| {
            records.extend(record.map(|record| (record.offset, Fingerprint::of_original(record))));
            records.len() < VERIFY_RUNS_MAX
        })?;
        Ok(Self {
            records,
            next_offset,
        })
    }
}

impl Origins {
    /// Notes a record of the centre; returns whether more records fit.
    pub(super) fn add_copy(
        &mut self,
        site: &Site,
        batch: &BatchHeader,
        record: &Record<'_>,
    ) -> bool {
        if self.add(site, record) {
            let producer_id = batch.producer().map_or(-1, |producer| producer.id);
            let fingerprint = Fingerprint::of_copy(batch, record);
            match self.fingerprints.last_mut() {
                Some((last_id, group)) if *last_id == producer_id => group.push(fingerprint),
                Some(_) | None => self.fingerprints.push((producer_id, vec![fingerprint])),
            }
            self.fingerprint_count += 1;
        }
        self.runs.len().max(self.fingerprints.len()) < VERIFY_RUNS_MAX
            && self.fingerprint_count < VERIFY_FINGERPRINTS_MAX
    }

    /// Notes a record if this gateway was its last hop; returns whether it was.
    fn add(&mut self, site: &Site, record: &Record<'_>) -> bool {
        self.record_count += 1;
        let (mut origin, mut is_retry) = (None, false);
        for hop in origins(record.headers) {
            is_retry = hop.source.is_retry() && site.has_written(&hop);
            if !is_retry {
                origin = Some(hop).filter(|hop| site.has_written(hop));
            }
        }
        if let Some(origin) = origin {
            let id = (origin.source.topic_id.0, origin.source.partition);
            let end = origin.offset.saturating_add(1);
            match self.runs.last_mut() {
                Some(last) if (last.0, last.1.end, last.2) == (id, origin.offset, is_retry) => {
                    last.1.end = end
                }
                Some(_) | None => self.runs.push((id, origin.offset..end, is_retry)),
            }
        }
        origin.is_some()
    }
}

/// Calls `visit` with each record and each lost range until it returns false; returns the offset
/// at which the next read starts.
fn visit_stored(
    pieces: &[Bytes],
    wanted: &Range<i64>,
    mut visit: impl FnMut(&BatchHeader, Range<i64>, Option<&Record<'_>>) -> bool,
) -> Result<i64, BatchReadError> {
    let (mut next, mut scratch) = (wanted.end, Vec::new());
    for piece in pieces {
        let mut rest = piece.as_ref();
        while let Some((view, after)) = BatchView::split_first(rest)? {
            let batch = view.header();
            (next, rest) = (batch.next_offset().min(wanted.end), after);
            if batch.is_placeholder() {
                visit(batch, batch.base_offset.max(wanted.start)..next, None);
            } else if !batch.is_control() {
                for record in view.records(&DecompressLimits::default(), &mut scratch)? {
                    let record = record?;
                    let end = record.offset.saturating_add(1);
                    if wanted.contains(&record.offset)
                        && !visit(batch, record.offset..end, Some(&record))
                    {
                        return Ok(end);
                    }
                }
            }
        }
    }
    Ok(next)
}
