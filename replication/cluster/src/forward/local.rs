//! Chains within a single node, where batches reach their partition without calls or retries.
//!
//! The batches that a writer has in flight to one partition share a [`Sequence`]. Once that is
//! aborted, further batches are held until all results have arrived. The writer then knows whose
//! records were refused, and can withdraw their later ones.
//!
//! On a full disk the writer may block a chain, and keep the refused batches. Further batches then
//! get the aborted sequence: they pass their transform, and are refused in their turn.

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
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Open,
    Blocked,
    /// It waits for the last refusals.
    Resuming,
}

/// The batches that are to be offered again, in order and before all others.
pub struct Released<B> {
    /// Those that the writer has kept since [`LocalChains::block`] go first.
    pub resumes: bool,
    /// Those that the chain has held.
    pub held: Vec<B>,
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
            state: State::Open,
        });
        let is_refused_in_turn = chain.state == State::Blocked && chain.held.is_empty();
        if chain.sequence.is_aborted() && !is_refused_in_turn {
            debug_assert!(chain.in_flight_count > 0, "a result will release the batch");
            chain.held.push(batch);
            return None;
        }
        chain.in_flight_count += 1;
        Some((batch, chain.sequence.clone()))
    }

    /// A batch has its result.
    ///
    /// # Panics
    /// If the partition has no batch in flight.
    pub fn handle_result(&mut self, key: &K, verdict: Verdict) -> Released<B> {
        let Some(chain) = self.chains.get_mut(key) else {
            panic!("a result without a batch in flight");
        };
        chain.sequence.handle_verdict(verdict);
        chain.in_flight_count -= 1;
        self.release(key)
    }

    /// Blocks the chain of a refused batch, before [`Self::handle_result`]. False if it is blocked.
    pub fn block(&mut self, key: &K) -> bool {
        let chain = self.chains.get_mut(key);
        chain.is_some_and(|chain| {
            std::mem::replace(&mut chain.state, State::Blocked) != State::Blocked
        })
    }

    /// Whether the writer may keep a refused batch, which no other will then overtake.
    pub fn is_keeping(&self, key: &K) -> bool {
        self.chains
            .get(key)
            .is_some_and(|chain| chain.state != State::Open)
    }

    /// The partition of a blocked chain has space again.
    pub fn resume(&mut self, key: &K) -> Released<B> {
        if let Some(chain) = self.chains.get_mut(key) {
            chain.state = State::Resuming;
        }
        self.release(key)
    }

    fn release(&mut self, key: &K) -> Released<B> {
        let Some(chain) = self
            .chains
            .get_mut(key)
            .filter(|chain| chain.in_flight_count == 0)
        else {
            return Released {
                resumes: false,
                held: Vec::new(),
            };
        };
        if !chain.sequence.is_aborted() && self.spare_sequences.len() < IDLE_CHAINS_MAX {
            self.spare_sequences.push(chain.sequence.clone());
        }
        let released = Released {
            resumes: chain.state == State::Resuming,
            held: std::mem::take(&mut chain.held),
        };
        if chain.state != State::Blocked {
            self.chains.remove(key);
        }
        released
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
                .held
                .is_empty()
        );
        assert!(in_flight.is_aborted());
        assert!(chains.handle_batch("full", 3).is_none());
        assert!(chains.handle_batch("other", 4).is_some());
        assert!(chains.handle_batch("full", 5).is_none());
        assert_eq!(chains.handle_result(&"full", Verdict::Refused).held, [3, 5]);
        let (_, next) = chains.handle_batch("full", 3).unwrap();
        assert!(!next.is_aborted());
    }

    #[test]
    fn no_batch_overtakes_those_that_wait_for_space() {
        let mut chains = LocalChains::default();
        chains.handle_batch("full", 1).unwrap();
        assert!(chains.block(&"full") && !chains.block(&"full"));
        assert!(!chains.handle_result(&"full", Verdict::Unavailable).resumes);
        assert!(chains.handle_batch("full", 2).unwrap().1.is_aborted());
        assert!(!chains.handle_batch("other", 3).unwrap().1.is_aborted());

        assert!(!chains.resume(&"full").resumes && chains.is_keeping(&"full"));
        assert!(chains.handle_batch("full", 4).is_none());
        let released = chains.handle_result(&"full", Verdict::Refused);
        assert_eq!((released.resumes, released.held), (true, vec![4]));
        assert!(!chains.handle_batch("full", 1).unwrap().1.is_aborted());
    }
}
