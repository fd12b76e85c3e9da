//! Which source records go into a batch, and how.
//!
//! Invariants        1. a batch that has an intent is built as the intent says, whatever is
//!                   configured or known now. Only its codec, the corrections of the timestamps
//!                   that the broker has set, and timestamps that the centre refuses may change.

use mirror_policy::limits::{BATCH_BYTES_DEFAULT, BATCH_RECORDS_MAX};
use mirror_policy::time::Now;
use mirror_state::Timestamps;
use mirror_state::progress::Intent;

use super::Mirror;
use crate::batching::{Batching, SizeLimits};
use crate::lane::Lane;
use crate::options::PartitionMapping;

impl Mirror {
    /// Bytes of a compressed batch. A size above the default must leave memory for the next ones.
    pub(super) fn batch_bytes_max(&self) -> usize {
        let by_memory = self.options.kept_bytes_max.div_euclid(3);
        (self.options.batch_bytes).min(by_memory.max(BATCH_BYTES_DEFAULT))
    }

    /// A batch of so many bytes of records fits the centre even without compression.
    fn base_bytes(&self) -> usize {
        self.options.batch_bytes.min(BATCH_BYTES_DEFAULT)
    }

    /// Whether other lanes wait for a read slot. Their batches fill the link too. Lanes that share
    /// a transform must advance together instead, so its cache ends their batches.
    fn must_yield_slot(&self, lane: &Lane) -> bool {
        let shares_transform = lane.is_transformed && lane.progress.lanes > 1;
        self.reads.is_contended() && !shares_transform
    }

    /// The bytes of records that suit the link, up to `expansion` times the base.
    fn record_bytes(&self, lane: &Lane, expansion: usize) -> usize {
        let wanted = self.base_bytes()..=self.base_bytes() * expansion;
        self.traffic.record_bytes(lane, wanted)
    }

    /// Whether batches would exceed the base if the target allowed that.
    pub(super) fn wants_large_batches(&self, lane: &Lane) -> bool {
        let would_fit = self.batch_bytes_max() * lane.density > self.base_bytes();
        // Of the lanes that share a read, only one with most of the records can get that far.
        let is_small = lane.shares_reads() && lane.sharing.record_bytes < self.base_bytes() >> 1;
        would_fit
            && !is_small
            && !self.must_yield_slot(lane)
            && self.record_bytes(lane, 2) > self.base_bytes()
    }

    /// The size of a new batch.
    pub(super) fn size_limits(&self, lane: &Lane) -> SizeLimits {
        let record_bytes = self.record_bytes(lane, lane.adaptations.expansion_max());
        let enough_bytes = match self.must_yield_slot(lane) {
            true => self.base_bytes() >> 1,
            false => record_bytes,
        };
        SizeLimits {
            record_bytes,
            batch_bytes: self.batch_bytes_max().min(self.centre_bytes_max(lane)),
            enough_bytes,
            // The rest of a read could leave that cache, and would be transformed twice.
            takes_whole_reads: lane.is_transformed,
        }
    }

    /// How a range of this lane is read and built.
    pub(super) fn batching(&self, lane: &Lane, intent: Option<&Intent>, now: &Now) -> Batching {
        let lanes = lane.progress.lanes;
        let own = (lanes > 1).then_some((lane.key.lane, lanes));
        let first_offset = lane.first_unread();
        // What an earlier process wrote knows another clock: a batch holds one or the other.
        let corrections = &self.time.own_clock().corrections;
        let is_own = corrections.unset_shift_ms == 0 || first_offset >= lane.own_offset;
        let records_max = lane.adaptations.records_max().unwrap_or(usize::MAX);
        let base = Batching {
            site: self.options.site.clone(),
            centre: self.link.metadata.cluster_id().to_owned(),
            topic: lane.topic.clone(),
            source: lane.key.source,
            kind: lane.kind,
            mirror: self.options.stored_name.clone(),
            is_by_key: self.options.mapping == PartitionMapping::Key,
            first_offset,
            end_offset: match is_own {
                true => lane.batch_end(),
                false => lane.batch_end().min(lane.own_offset),
            },
            limits: Some(self.size_limits(lane)),
            records_max: records_max.min(BATCH_RECORDS_MAX),
            lane: own,
            timestamps: Timestamps::at(&self.time.corrected(now)),
            refused_times: lane.adaptations.refused_times.clone(),
            ends_before_pending: intent.is_none() && self.time.may_await_evidence(),
            corrections: corrections.clone(),
            confirmed_now_ms: self
                .time
                .own_clock()
                .is_confirmed
                .then(|| self.time.corrected(now).wall_ms),
            shift_ms: if is_own {
                corrections.unset_shift_ms
            } else {
                0
            },
            gap_start: lane.gap_start(),
            translation: self.translation(lane),
            compression: lane.compression(now, self.options.compression),
        };
        match intent {
            None => base,
            Some(intent) => Batching {
                first_offset: intent.first_offset,
                end_offset: intent.end_offset,
                limits: None,
                records_max: usize::MAX,
                timestamps: Timestamps::from_built_ms(intent.built_ms),
                shift_ms: intent.shift_ms,
                gap_start: intent.gap_start,
                ..base
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use kafka_lite::primitive::Uuid;
    use mirror_state::SourceKey;
    use mirror_state::origin::Site;
    use mirror_state::progress::{LaneKey, Usage};

    use super::{Lane, Mirror, Now};
    use crate::mirror::SourceStart;
    use crate::options::Options;

    #[test]
    fn the_shift_of_the_clock_corrects_only_what_this_process_wrote() {
        let now = Now::default();
        let options = Options::new("m", Site::new("s", [0; 8]).unwrap(), Vec::new());
        let mut mirror = Mirror::new(&now, options, Usage::default(), 1);
        let source = SourceKey {
            topic_id: Uuid([1; 16]),
            partition: 0,
        };
        let start = SourceStart {
            topic: "t".to_owned(),
            partitions: 1,
            high_watermark: 10,
            own_offset: 10,
            ..SourceStart::default()
        };
        mirror.handle_source(&now, source, start);
        mirror.handle_source_moved(&now, source, 0, 20);
        let mut lane = mirror.lanes.remove(&LaneKey { source, lane: 0 }).unwrap();
        let range = |mirror: &Mirror, lane: &Lane| {
            let batching = mirror.batching(lane, None, &now);
            (
                batching.first_offset,
                batching.end_offset,
                batching.shift_ms,
            )
        };
        assert_eq!(range(&mirror, &lane), (0, 20, 0));
        let mut status = kafka_lite::wall_clock::ClockStatus::default();
        status.corrections.unset_shift_ms = 5000;
        mirror.set_clock_status(status.into(), false);
        assert_eq!(range(&mirror, &lane), (0, 10, 0));
        lane.read_offset = 10;
        assert_eq!(range(&mirror, &lane), (10, 20, 5000));
    }
}
