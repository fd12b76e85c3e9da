//! What a reader gets of transactions (KIP-98).

use std::collections::{BTreeSet, VecDeque};

use clap::ValueEnum;
use kafka_lite::api::fetch::AbortedTransaction;
use kafka_lite::record_batch::BatchHeader;

use super::offsets::Wanted;

/// Kafka's `isolation.level`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Isolation {
    /// Skip aborted records, and stop before an open transaction
    #[value(alias = "read_committed")]
    Committed,
    /// Every record, also of aborted and open transactions
    #[default]
    #[value(alias = "read_uncommitted")]
    Uncommitted,
}

impl Isolation {
    /// Where a partition ends for such a reader.
    #[must_use]
    pub const fn end(self) -> Wanted {
        match self {
            Self::Committed => Wanted::StableEnd,
            Self::Uncommitted => Wanted::End,
        }
    }
}

/// Tells the aborted batches of one partition in a Fetch response.
#[derive(Debug, Default)]
pub(super) struct AbortedBatches {
    /// First offset and producer of the transactions that begin later, in order.
    later: VecDeque<(i64, i64)>,
    /// Producers between the first batch and the marker of an aborted transaction.
    aborting: BTreeSet<i64>,
}

impl AbortedBatches {
    pub(super) fn new(aborted: &[AbortedTransaction]) -> Self {
        let starts = aborted
            .iter()
            .map(|one| (one.first_offset, one.producer_id));
        Self {
            later: BTreeSet::from_iter(starts).into_iter().collect(),
            aborting: BTreeSet::new(),
        }
    }

    /// Whether a batch is a marker or was aborted. It must see all batches, in order.
    pub(super) fn skips(&mut self, header: &BatchHeader) -> bool {
        while let Some(&(first_offset, producer_id)) = self.later.front()
            && first_offset < header.next_offset()
        {
            self.aborting.insert(producer_id);
            self.later.pop_front();
        }
        let producer_id = header.producer().map_or(-1, |producer| producer.id);
        if header.is_control() {
            self.aborting.remove(&producer_id);
            return true;
        }
        header.is_transactional() && self.aborting.contains(&producer_id)
    }
}
