//! Forwarding batches to a partition's leader: many calls in flight, stored in order.
//!
//! Calls that overlap form a *chain*, and are numbered from 0. The leader ([`Chains`]) appends a
//! call only if it has seen all earlier ones of its chain, and none of their batches has to be sent
//! again. After a failure or a change of leader, the sender ([`Pipeline`]) waits for all results,
//! and then starts a new chain with the batches that were refused.
//!
//! Invariants:
//! 1. Batches that were sent get their results in the order in which they were added.
//! 2. A batch whose outcome is unknown is never sent again.
//! 3. A refused batch is sent again only if all later ones were refused too.
//! 4. All calls in flight go to one node, and are bounded in bytes.

mod local;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use replication::planted;
use serde::{Deserialize, Serialize};

pub use self::local::{LocalChains, Released};

/// No batch is added to those in flight above this size. It bounds the leader's memory. The number
/// of calls has no limit of its own, because a slow disk takes hundreds in one flush.
const WINDOW_BYTES: usize = 1024 * 1024;
/// Pause before refused batches are sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// Idle chains that a leader remembers. One that it forgets too early costs a retry.
const IDLE_CHAINS_MAX: usize = 1024;

/// The fence of a writer's batches: its term, and below it the unknown outcomes of its process.
#[must_use]
pub fn fence(term: u32, unknown_outcomes: u32) -> u64 {
    (u64::from(term) << u32::BITS) | u64::from(unknown_outcomes)
}

/// Batches that must be stored in their order, such as those of one connection or one chain. After
/// the first one whose verdict is not final, the others are refused.
#[derive(Clone, Debug, Default)]
pub struct Sequence(Arc<AtomicBool>);

impl Sequence {
    /// Refuses all batches that still wait, and all later ones.
    pub fn abort(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Whether it takes no more batches.
    #[must_use]
    pub fn is_aborted(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// One of its batches has this result.
    pub fn handle_verdict(&self, verdict: Verdict) {
        if verdict != Verdict::Final {
            self.abort();
        }
    }
}

/// What a result means for the order of batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The leader has committed the batch, or has rejected it for good.
    Final,
    /// The leader cannot store it now, as on a full disk. Its client will send it again.
    Unavailable,
    /// It has not reached a leader, and may be sent again.
    Refused,
    /// It may be committed, now or later.
    Unknown,
}

/// A batch in a [`Pipeline`].
pub trait Forwarded {
    /// The result of an append.
    type Result;

    /// Classifies a result.
    fn verdict(result: &Self::Result) -> Verdict;
    /// The memory that it takes at the leader, with that of a call.
    fn size_bytes(&self) -> usize;
    /// Whether it still waits for a leader at `now`.
    fn may_retry(&self, now: Duration) -> bool;
    /// Called before each attempt. False if its [`Sequence`] is aborted.
    fn prepare(&mut self) -> bool;
}

/// The position of a call in its chain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainPosition {
    /// Differs from the sender's other chains for the partition, also after a restart.
    pub chain: u64,
    /// From 0.
    pub number: u64,
}

/// What the owner of a [`Pipeline`] does next.
pub enum Step<B: Forwarded> {
    /// Gives the result to the batch's sequence and writer, before the next poll.
    Finish(B, B::Result),
    /// The same with a refusal, for a batch whose sequence is aborted.
    Withdraw(B),
    /// Sends [`Pipeline::last_call`], and reports with [`Pipeline::handle_results`].
    Send(ChainPosition),
    /// Waits for a batch, for results, or at most for this time.
    Wait(Option<Duration>),
    /// The pipeline is empty.
    Idle,
}

struct Call<B: Forwarded> {
    number: u64,
    bytes: usize,
    batches: Vec<B>,
    results: Option<Vec<B::Result>>,
}

/// The batches that one sender has for one partition. Its owner bounds those that wait.
pub struct Pipeline<B: Forwarded> {
    waiting: VecDeque<B>,
    calls: VecDeque<Call<B>>,
    bytes_in_flight: usize,
    next: ChainPosition,
    /// The node to which the chain goes, while it may continue.
    leader: Option<i32>,
    /// The refused batches after the last one with another result.
    refused: Vec<(B, B::Result)>,
    finished: VecDeque<Step<B>>,
    retry_at: Duration,
}

impl<B: Forwarded> Default for Pipeline<B> {
    fn default() -> Self {
        Self {
            waiting: VecDeque::new(),
            calls: VecDeque::new(),
            bytes_in_flight: 0,
            next: ChainPosition::default(),
            leader: None,
            refused: Vec::new(),
            finished: VecDeque::new(),
            retry_at: Duration::ZERO,
        }
    }
}

impl<B: Forwarded> Pipeline<B> {
    /// Adds a batch after all others.
    pub fn push(&mut self, batch: B) {
        self.waiting.push_back(batch);
    }

    /// The batches of the last [`Step::Send`].
    #[must_use]
    pub fn last_call(&self) -> &[B] {
        self.calls.back().map_or(&[], |call| &call.batches)
    }

    /// Whether further batches have to wait for a result.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.bytes_in_flight >= WINDOW_BYTES
    }

    /// A call has ended. Calls may end in any order.
    ///
    /// # Panics
    /// Unless the call is in flight and has one result for each batch.
    pub fn handle_results(&mut self, position: ChainPosition, results: Vec<B::Result>) {
        if results.iter().any(|one| B::verdict(one) != Verdict::Final) {
            self.leader = None;
        }
        let call = self
            .calls
            .iter_mut()
            .find(|one| one.number == position.number);
        let call = call.filter(|call| call.batches.len() == results.len());
        let is_first = call.is_some_and(|call| call.results.replace(results).is_none());
        assert!(
            is_first && position.chain == self.next.chain,
            "each call ends once"
        );
    }

    /// The next step. `new_chain` returns a value for [`ChainPosition::chain`].
    pub fn poll(
        &mut self,
        now: Duration,
        leader: Option<i32>,
        new_chain: impl FnOnce() -> u64,
    ) -> Step<B> {
        self.collect_results(now);
        if let Some(step) = self.finished.pop_front() {
            return step;
        }
        if self.calls.is_empty() {
            if self.waiting.is_empty() {
                return Step::Idle;
            }
            if now < self.retry_at {
                return Step::Wait(self.retry_at.checked_sub(now));
            }
            self.next = ChainPosition {
                chain: new_chain(),
                number: 0,
            };
            self.leader = leader;
        } else if leader.is_none() || self.leader != leader {
            return Step::Wait(None);
        }
        self.start_call()
    }

    fn collect_results(&mut self, now: Duration) {
        while let Some(results) = self.calls.front_mut().and_then(|call| call.results.take())
            && let Some(call) = self.calls.pop_front()
        {
            self.bytes_in_flight -= call.bytes;
            for (batch, result) in call.batches.into_iter().zip(results) {
                if B::verdict(&result) == Verdict::Refused {
                    self.refused.push((batch, result));
                    continue;
                }
                let ended = self.refused.drain(..).chain([(batch, result)]);
                self.finished
                    .extend(ended.map(|(batch, result)| Step::Finish(batch, result)));
            }
        }
        if !self.calls.is_empty() {
            return;
        }
        while let Some((batch, _)) = self.refused.pop_if(|(batch, _)| batch.may_retry(now)) {
            self.waiting.push_front(batch);
            self.retry_at = now + RETRY_PAUSE;
        }
        let expired = self.refused.drain(..);
        self.finished
            .extend(expired.map(|(batch, result)| Step::Finish(batch, result)));
    }

    fn start_call(&mut self) -> Step<B> {
        let (mut batches, mut bytes) = (Vec::new(), 0);
        while self.bytes_in_flight + bytes < WINDOW_BYTES
            && let Some(mut batch) = self.waiting.pop_front()
        {
            if batch.prepare() {
                bytes += batch.size_bytes();
                batches.push(batch);
            } else {
                self.finished.push_back(Step::Withdraw(batch));
            }
        }
        if batches.is_empty() {
            return self.finished.pop_front().unwrap_or(Step::Wait(None));
        }
        let position = self.next;
        self.next.number += 1;
        self.bytes_in_flight += bytes;
        self.calls.push_back(Call {
            number: position.number,
            bytes,
            batches,
            results: None,
        });
        Step::Send(position)
    }
}

/// The chains that a leader receives. `K` names a sender and a partition.
pub struct Chains<K> {
    /// The next call of each.
    expected: BTreeMap<K, (ChainPosition, Sequence)>,
    /// The number that had batches in progress at the last cleanup.
    busy_count: usize,
}

impl<K> Default for Chains<K> {
    fn default() -> Self {
        Self {
            expected: BTreeMap::new(),
            busy_count: 0,
        }
    }
}

impl<K: Ord> Chains<K> {
    /// A call has arrived; `None` if it is refused. Otherwise the caller reports each result to the
    /// sequence as soon as it is known, and checks the sequence right before each append.
    pub fn admit(&mut self, key: K, position: ChainPosition) -> Option<Sequence> {
        let next = ChainPosition {
            number: position.number.checked_add(1)?,
            ..position
        };
        if position.number > 0 && !planted!(ChainIsNotChecked) {
            let known = self.expected.get_mut(&key);
            let (expected, sequence) = known.filter(|(expected, _)| *expected == position)?;
            *expected = next;
            return (!sequence.is_aborted()).then(|| sequence.clone());
        }
        if self.expected.len() >= self.busy_count + IDLE_CHAINS_MAX {
            self.expected
                .retain(|_, (_, one)| Arc::strong_count(&one.0) > 1);
            self.busy_count = self.expected.len();
        }
        let sequence = Sequence::default();
        self.expected.insert(key, (next, sequence.clone()));
        Some(sequence)
    }
}
