//! What a replicated log needs from its [`ProducerTable`]: truncation and copies between nodes.

use super::Watermark;
use super::table::{Entry, ProducerTable};

impl ProducerTable {
    /// Returns the producers that a truncation at `log_end_offset` removes from the table although
    /// the log may hold earlier batches of theirs. The owner finds those in the log.
    #[must_use]
    pub fn lost_by_truncation(&self, log_end_offset: i64) -> Vec<i64> {
        let is_lost = |producer_id: i64, entry: &Entry| {
            entry.batches().first().is_some_and(|oldest| {
                // A watermark is no sequence: any batch may seem to begin at 0.
                let is_first = entry.epoch == 0
                    && oldest.last_sequence == oldest.last_offset_delta
                    && !Watermark::is_producer(producer_id);
                oldest.base_offset >= log_end_offset && !is_first
            })
        };
        let lost = self
            .entries
            .iter()
            .filter(|(id, entry)| is_lost(**id, entry));
        lost.map(|(producer_id, _)| *producer_id).collect()
    }

    /// Returns whether the table has this producer.
    #[must_use]
    pub fn contains(&self, producer_id: i64) -> bool {
        self.entries.contains_key(&producer_id)
    }

    /// Adds `delta_ms` to each producer's last append time, to convert between two nodes' clocks.
    pub fn shift_times(&mut self, delta_ms: i64) {
        for entry in self.entries.values_mut() {
            entry.last_append_ms = entry.last_append_ms.saturating_add(delta_ms);
        }
        if let Some(transactions) = &mut self.transactions {
            transactions.shift_times(delta_ms);
        }
    }
}
