//! Chains within a single node, where batches reach their partition without calls or retries.
//!
//! The batches that a writer has in flight to one partition share a [`Sequence`]. Once that is
//! aborted, further batches are held until all results have arrived. The writer then knows whose
//! records were refused, and can withdraw their later ones.

use std::collections::BTreeMap;

use super::{IDLE_CHAINS_MAX, Sequence, Verdict};

/// The chains of one writer, by partition `K`. The writer bounds the memory of its batches `B`.
pub struct LocalChains<K, B> {
    chains: BTreeMap<K, Chain<B>>,
    /// Reused, so that a batch allocates nothing.
    spare_sequences: Vec<Sequence>,
}

struct Chain<B> {
    sequence: Sequence,
    in_flight_count: usize,
    held: Vec<B>,
}

impl<K, B> Default for LocalChains<K, B> {
    fn default() -> Self {
        Self {
            chains: BTreeMap::new(),
            spare_sequences: Vec::new(),
        }
    }
}

impl<K: Ord, B> LocalChains<K, B> {
    /// Returns the batch with the sequence in which to append it, or holds it.
    pub fn handle_batch(&mut self, key: K, batch: B) -> Option<(B, Sequence)> {
        let chain = self.chains.entry(key).or_insert_with(|| Chain {
            sequence: self.spare_sequences.pop().unwrap_or_default(),
            in_flight_count: 0,
            held: Vec::new(),
        });
        if chain.sequence.is_aborted() {
            debug_assert!(chain.in_flight_count > 0, "a result will release the batch");
            chain.held.push(batch);
            return None;
        }
        chain.in_flight_count += 1;
        Some((batch, chain.sequence.clone()))
    }

    /// A batch has its result. Returns the held batches that are to be offered again, in order and
    /// before all others.
    ///
    /// # Panics
    /// If the partition has no batch in flight.
    pub fn handle_result(&mut self, key: &K, verdict: Verdict) -> Vec<B> {
        let Some(chain) = self.chains.get_mut(key) else {
            panic!("a result without a batch in flight");
        };
        chain.sequence.handle_verdict(verdict);
        chain.in_flight_count -= 1;
        if chain.in_flight_count > 0 {
            return Vec::new();
        }
        if !chain.sequence.is_aborted() && self.spare_sequences.len() < IDLE_CHAINS_MAX {
            self.spare_sequences.push(chain.sequence.clone());
        }
        let held = std::mem::take(&mut chain.held);
        self.chains.remove(key);
        held
    }
}

#[cfg(test)]
mod tests {
    use super::{LocalChains, Verdict};

    #[test]
    fn a_failure_holds_the_batches_of_its_partition_until_all_results_have_arrived() {
        let mut chains = LocalChains::default();
        chains.handle_batch("full", 1).unwrap();
        let (_, in_flight) = chains.handle_batch("full", 2).unwrap();
        assert!(
            chains
                .handle_result(&"full", Verdict::Unavailable)
                .is_empty()
        );
        assert!(in_flight.is_aborted());
        assert!(chains.handle_batch("full", 3).is_none());
        assert!(chains.handle_batch("other", 4).is_some());
        assert!(chains.handle_batch("full", 5).is_none());
        assert_eq!(chains.handle_result(&"full", Verdict::Refused), [3, 5]);
        let (_, next) = chains.handle_batch("full", 3).unwrap();
        assert!(!next.is_aborted());
    }
}
