//! Keeps the order of a producer that a partition does not know yet, or has forgotten.
//!
//! Such a producer may start at any sequence. If its first batch is refused for the moment and its
//! second one is stored, the retry of the first can never succeed. librdkafka even reports it as
//! delivered. So the refused sequence is remembered, and later ones are out of order.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::BatchProducer;
use storage_segments::log_key::LogKey;

/// A refusal counts for this long. Every retry renews it.
const KEPT: Duration = Duration::from_secs(600);

/// Refusals in each of two generations, at about 100 bytes. Then the older generation is dropped.
const GENERATION_MAX: usize = 8_192;

/// By partition, producer id and epoch: the lowest refused sequence, and when it was last refused.
type Refusals = BTreeMap<(LogKey, i64, i16), (i32, Duration)>;

/// The first batches that producers have yet to retry, for all partitions of a shard.
#[derive(Debug, Default)]
pub struct FirstBatches {
    newer: Refusals,
    older: Refusals,
}

impl FirstBatches {
    /// Whether a batch of an unknown producer would overtake one that was refused.
    #[must_use]
    pub fn overtakes(&self, now: Duration, log: LogKey, batch: BatchProducer) -> bool {
        let key = (log, batch.id, batch.epoch);
        let refused = self.newer.get(&key).or_else(|| self.older.get(&key));
        refused.is_some_and(|&(sequence, at)| sequence < batch.base_sequence && now < at + KEPT)
    }

    /// Takes the outcome of a batch whose producer was unknown when it arrived.
    pub fn handle_outcome(
        &mut self,
        now: Duration,
        log: LogKey,
        batch: BatchProducer,
        outcome: ErrorCode,
    ) {
        if self.overtakes(now, log, batch) {
            return;
        }
        let key = (log, batch.id, batch.epoch);
        self.newer.remove(&key);
        self.older.remove(&key);
        let is_retried = matches!(
            outcome,
            ErrorCode::NotEnoughReplicas
                | ErrorCode::NotLeaderOrFollower
                | ErrorCode::RequestTimedOut
                | ErrorCode::KafkaStorageError
        );
        if is_retried {
            if self.newer.len() >= GENERATION_MAX {
                self.older = std::mem::take(&mut self.newer);
            }
            self.newer.insert(key, (batch.base_sequence, now));
        }
    }
}
