//! What each error code of Produce means for a batch.
//!
//! Invariants        1. only an error about a record leads to a dead letter. Every other error,
//!                      unknown ones included, makes the partition wait.
//! Source            Kafka 4.3 `Errors`; KIP-467 (record errors).

use kafka_lite::backoff::Backoff;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::Compression;
use mirror_policy::planted;
use mirror_policy::refusal::Streak;
use mirror_policy::time::Now;

use super::{BatchState, Lane};

/// The attempts of a lane since its last acknowledgement.
#[derive(Debug, Default)]
pub(crate) struct Refused {
    pub(crate) streak: Streak,
    pub(super) backoff: Backoff,
    /// Connections lost in a row while the first batch, a large one, was being sent.
    pub(crate) losses: u32,
    /// What the present attempt has cost on the link.
    pub(crate) spent_bytes: u64,
    /// That attempt has failed, and is not paid for yet.
    pub(crate) has_failed: bool,
    /// Its pause is a long one.
    pub(crate) is_resting: bool,
    /// The error that a probe looks for before the batch is sent again.
    pub(crate) code: Option<ErrorCode>,
    /// Probes in a row that did not get that error.
    pub(crate) probe_misses: u32,
}

/// What is to be done about a refused batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Nothing was stored, and the records are not the cause: the same bytes again, later.
    Retry,
    /// The leader may have it and its followers not: the same bytes again. As long as it remembers
    /// the producer it recognises them, and responds when they are replicated.
    Unreplicated,
    /// It may have been stored: the tail check decides.
    Unsure,
    /// The same, after new metadata.
    Relocate,
    /// The centre's state of the producer differs from ours.
    Check,
    /// A later batch is at the target and an earlier one is not.
    Overtaken,
    /// The same records with another codec.
    Codec,
    /// The same records, with the refused timestamps replaced.
    Untimely,
    /// Smaller batches, then the dead-letter topic.
    Narrow,
}

impl Verdict {
    /// Whether the centre may have stored the batch in spite of the error.
    pub(super) const fn may_be_stored(self) -> bool {
        matches!(self, Self::Unreplicated | Self::Unsure | Self::Relocate)
    }
}

impl Lane {
    /// What to do about refusals, once nothing is outstanding.
    pub(crate) fn poll_verdict(&self) -> Option<(Verdict, ErrorCode, String)> {
        if !self.has_failed() || (self.outstanding() > 0 && !planted!(ResendsWhileUnanswered)) {
            return None;
        }
        let has_overtaken = self.has_overtaken();
        let first = self
            .batches
            .iter()
            .find(|batch| batch.state != BatchState::Acknowledged)?;
        let BatchState::Failed(code, sentence) = &first.state else {
            // A later one failed alone: what the first one met is not known.
            let verdict = match has_overtaken {
                true => Verdict::Overtaken,
                false => Verdict::Check,
            };
            return Some((verdict, ErrorCode::None, String::new()));
        };
        let verdict = match has_overtaken {
            true => Verdict::Overtaken,
            false => verdict(*code),
        };
        Some((verdict, *code, sentence.clone()))
    }

    /// The codec of the next batch.
    pub(crate) fn compression(&self, now: &Now, configured: Compression) -> Compression {
        self.adaptations.compression(now, configured)
    }

    /// The centre refuses the first batch's codec: the batches are built again with the same
    /// records and sequences. Returns the refused codec and the next one; `None` if even an
    /// uncompressed batch is refused, so that the codec is not the cause.
    pub(crate) fn fall_back(&mut self, now: &Now) -> Option<(Compression, Compression)> {
        let refused = self.progress.in_flight.front()?.compression;
        let next = self.adaptations.replace_codec(now, refused);
        for batch in &mut self.batches {
            batch.bytes = None;
        }
        self.forgive();
        Some((refused, next?))
    }
}

/// Whether this code is about a record if the response names one, although it otherwise is about
/// the link.
pub(crate) const fn names_the_record(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::CorruptMessage | ErrorCode::PolicyViolation | ErrorCode::InvalidRequest
    )
}

/// Whether the centre refuses the producer's id or sequence.
pub(crate) fn is_about_the_producer(code: ErrorCode) -> bool {
    verdict(code) == Verdict::Check
}

/// What an error code means.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "an unlisted code says nothing: the tail check finds out what happened"
)]
pub(super) fn verdict(code: ErrorCode) -> Verdict {
    match code {
        ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge | ErrorCode::InvalidRecord => {
            Verdict::Narrow
        }
        ErrorCode::InvalidTimestamp => Verdict::Untimely,
        // Azure Event Hubs refuses a codec with the second one.
        ErrorCode::UnsupportedCompressionType | ErrorCode::UnsupportedForMessageFormat => {
            Verdict::Codec
        }
        ErrorCode::NotLeaderOrFollower
        | ErrorCode::LeaderNotAvailable
        | ErrorCode::UnknownTopicOrPartition
        | ErrorCode::UnknownTopicId
        | ErrorCode::InconsistentTopicId
        | ErrorCode::FencedLeaderEpoch
        | ErrorCode::UnknownLeaderEpoch
        | ErrorCode::ReplicaNotAvailable
        | ErrorCode::BrokerNotAvailable
        | ErrorCode::KafkaStorageError
        | ErrorCode::NetworkException
        | ErrorCode::ListenerNotFound
        | ErrorCode::RebootstrapRequired => Verdict::Relocate,
        ErrorCode::OutOfOrderSequenceNumber
        | ErrorCode::UnknownProducerId
        | ErrorCode::InvalidProducerEpoch
        | ErrorCode::ProducerFenced
        | ErrorCode::InvalidProducerIdMapping => Verdict::Check,
        ErrorCode::RequestTimedOut | ErrorCode::NotEnoughReplicasAfterAppend => {
            Verdict::Unreplicated
        }
        // Temporary, or a quota.
        ErrorCode::NotEnoughReplicas
        | ErrorCode::CorruptMessage
        | ErrorCode::ThrottlingQuotaExceeded
        | ErrorCode::PolicyViolation
        // The operator of the centre must act.
        | ErrorCode::TopicAuthorizationFailed
        | ErrorCode::ClusterAuthorizationFailed
        | ErrorCode::TransactionalIdAuthorizationFailed
        | ErrorCode::SaslAuthenticationFailed
        | ErrorCode::InvalidTopicException
        | ErrorCode::InvalidRequiredAcks
        | ErrorCode::InvalidRequest
        | ErrorCode::UnsupportedVersion => Verdict::Retry,
        _ => Verdict::Unsure,
    }
}
