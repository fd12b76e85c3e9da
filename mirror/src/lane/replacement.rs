//! A batch that the centre may still get, and whose range now yields other records: a transform was
//! replaced or has lost its state, or the source was compacted.
//!
//! Invariants        1. the centre stores at most one batch for the range: both have the same
//!                      producer and first sequence. 2. a transformed batch is alone in flight,
//!                      because the sequences of later ones would depend on which is stored.

use kafka_lite::random::Random;
use mirror_policy::sequence;
use mirror_policy::time::Now;
use mirror_state::progress::Producer;

use super::Lane;
use crate::batching::{self, Built};

impl Lane {
    /// Notes whether the read that has just ended went through a transform.
    pub(crate) fn set_transformed(&mut self, is_transformed: bool) {
        let has_records = !self.batches.is_empty() || self.draft.is_some();
        self.is_transformed = is_transformed || (self.is_transformed && has_records);
    }

    /// Whether the batch in flight competes with an earlier one for its sequence.
    pub(crate) fn has_replacement(&self) -> bool {
        self.batches.iter().any(|batch| batch.is_replacement)
    }

    /// Puts `built` in the place of the only batch in flight; `false` if that is not possible.
    pub(crate) fn replace_batch(
        &mut self,
        now: &Now,
        mut built: Built,
        random: &mut Random,
    ) -> bool {
        let is_alone = self.batches.len() == 1;
        let (Some(batch), Some(intent), Some(producer)) = (
            self.batches.front_mut(),
            self.progress.in_flight.front_mut(),
            self.progress.producer,
        ) else {
            return false;
        };
        // A tail check finds what the leader has appended, and deleted records need a gap.
        if !is_alone || batch.appended_at.is_some() || intent.first_offset < self.log_start_offset {
            return false;
        }
        if built.records == 0 {
            return self.skip_batch(now, producer, random);
        }
        intent.records = built.records;
        intent.max_timestamp = built.max_timestamp;
        batching::stamp(&mut built.batch, producer, intent);
        self.progress.next_sequence = sequence::advance(intent.first_sequence, intent.records);
        batch.version = self.durability.touch();
        batch.bytes = Some(built.batch.into());
        batch.marked = built.marked;
        batch.is_replacement = true;
        batch.may_have_other_times = true;
        self.handle_skipping();
        true
    }

    /// Nothing is left of the range. The next batch has a new epoch, so the centre takes the
    /// earlier one either before it or never (KIP-360). The epoch is random, because a copy of this
    /// directory may take the same step and then send other records.
    fn skip_batch(&mut self, now: &Now, producer: Producer, random: &mut Random) -> bool {
        let left = i16::MAX.saturating_sub(producer.epoch).unsigned_abs();
        let step = i16::try_from(random.below(u64::from(left >> 1)) + 1).unwrap_or(1);
        let Some(epoch) = producer.epoch.checked_add(step) else {
            return false;
        };
        let end_offset = self.progress.next_offset();
        self.progress.producer = Some(Producer { epoch, ..producer });
        self.handle_skipping();
        self.own_producer();
        self.progress.next_sequence = 0;
        self.progress.in_flight.clear();
        self.batches.clear();
        self.is_proven = false;
        self.advance_cursor(now, end_offset);
        true
    }
}
