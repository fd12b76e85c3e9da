//! The invariants of a lane, as assertions. The simulators check them after each input.

use kafka_lite::record_batch::BatchHeader;
use mirror_policy::limits::IN_FLIGHT_MAX;
use mirror_policy::sequence;
use mirror_state::progress::Producer;

use super::{BatchState, Lane};

/// Sequences whose batches were given up although the centre may have stored them.
#[derive(Clone, Copy, Debug)]
pub(super) struct AbandonedSequences {
    producer: Producer,
    /// The fingerprint of the target partition.
    target: u64,
    /// The first sequence after them.
    end: i32,
}

impl Lane {
    /// Asserts the invariants in the header of `lane.rs`. `unanswered` has the first offsets of the
    /// lane's batches in Produce requests that await their response, in ascending order.
    pub(crate) fn check_invariants(&self, unanswered: &[i64]) {
        self.check_batches();
        self.check_order();
        let batches = self.batches.iter().zip(&self.progress.in_flight);
        let sent = batches.filter(|(batch, _)| batch.state == BatchState::Sent);
        assert!(
            (sent.map(|(_, intent)| &intent.first_offset)).eq(unanswered),
            "[lane resend] the requests on the link carry {unanswered:?}: {self:?}"
        );
        self.check_sequences();
    }

    /// Notes the sequences of the batches in flight, which are about to be given up.
    pub(super) fn note_abandoned_sequences(&mut self) {
        if let Some(producer) = self.progress.producer.filter(|_| self.is_in_doubt()) {
            self.abandoned_sequences = Some(AbandonedSequences {
                producer,
                target: self.receipts.target,
                end: self.progress.next_sequence,
            });
        }
    }

    fn check_batches(&self) {
        let intents = &self.progress.in_flight;
        assert!(
            self.batches.len() == intents.len() && intents.len() <= IN_FLIGHT_MAX,
            "[lane batches] not one batch for each intent: {self:?}"
        );
        let mut next_offset = self.progress.cursor;
        for (batch, intent) in self.batches.iter().zip(intents) {
            assert!(
                intent.gap_start.unwrap_or(intent.first_offset) == next_offset
                    || intent.first_offset == next_offset,
                "[lane batches] no intent starts at offset {next_offset}: {self:?}"
            );
            next_offset = intent.end_offset;
            let is_open = batch.state != BatchState::Acknowledged;
            let Some(bytes) = batch.bytes.as_ref().filter(|_| is_open) else {
                continue;
            };
            let is_of_intent = BatchHeader::decode(bytes).is_ok_and(|header| {
                let stamp = header.producer();
                header.records_count == intent.records
                    && stamp.map(|stamp| stamp.base_sequence) == Some(intent.first_sequence)
                    && stamp.map(|stamp| stamp.id) == self.progress.producer.map(|own| own.id)
            });
            assert!(
                is_of_intent,
                "[lane batches] the batch of {intent:?} has another header: {self:?}"
            );
        }
    }

    fn check_order(&self) {
        let mut has_unsent = false;
        for batch in &self.batches {
            if batch.state == BatchState::Sent {
                assert!(
                    self.durability.is_durable(batch.version),
                    "[lane intent] a batch was sent before its intent was durable: {self:?}"
                );
                assert!(
                    !has_unsent,
                    "[lane order] a batch was sent before an earlier one: {self:?}"
                );
            }
            has_unsent |= batch.state == BatchState::Waiting && !batch.may_have_left;
        }
    }

    fn check_sequences(&self) {
        let Some(abandoned) = self.abandoned_sequences else {
            return;
        };
        let is_same_producer = self.progress.producer == Some(abandoned.producer)
            && self.receipts.target == abandoned.target;
        let mut intents = self.progress.in_flight.iter();
        assert!(
            !is_same_producer
                || !intents.any(|intent| sequence::is_before(intent.first_sequence, abandoned.end)),
            "[lane sequence] a sequence that the centre may have stored is used again: {self:?}"
        );
    }

    /// Whether a batch waits for a write of its intent that has not been started.
    pub(crate) fn has_unstarted_write(&self, now: &mirror_policy::time::Now) -> bool {
        let mut versions = self.batches.iter().map(|batch| batch.version);
        versions.any(|version| !self.durability.is_durable(version))
            && !self.is_writing()
            && !self.durability.is_paused(now)
    }
}
