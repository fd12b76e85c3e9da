//! Tests of forwarding to a leader.

use super::Verdict::{Final, Refused, Unavailable, Unknown};
use super::*;

const LEADER: Option<i32> = Some(1);
const DEADLINE: Duration = Duration::from_secs(5);

/// A number, a size and a sequence.
struct Batch(usize, usize, Sequence);

impl Forwarded for Batch {
    type Result = Verdict;

    fn verdict(result: &Verdict) -> Verdict {
        *result
    }

    fn size_bytes(&self) -> usize {
        self.1
    }

    fn may_retry(&self, now: Duration) -> bool {
        now < DEADLINE
    }

    fn prepare(&mut self) -> bool {
        !self.2.is_aborted()
    }
}

#[derive(Default)]
struct Sender {
    pipeline: Pipeline<Batch>,
    sequence: Sequence,
    now: Duration,
    calls: Vec<(ChainPosition, Vec<usize>)>,
    results: Vec<(usize, Verdict)>,
}

impl Sender {
    fn run(&mut self, leader: Option<i32>) {
        loop {
            match self
                .pipeline
                .poll(self.now, leader, || self.calls.len() as u64)
            {
                Step::Finish(batch, verdict) => {
                    batch.2.handle_verdict(verdict);
                    self.results.push((batch.0, verdict));
                }
                Step::Withdraw(batch) => self.results.push((batch.0, Refused)),
                Step::Send(position) => {
                    let numbers = self.pipeline.last_call().iter().map(|one| one.0);
                    self.calls.push((position, numbers.collect()));
                }
                Step::Wait(Some(pause)) => self.now += pause,
                Step::Wait(None) | Step::Idle => return,
            }
        }
    }

    fn send(&mut self, numbers: std::ops::Range<usize>, bytes: usize, leader: Option<i32>) {
        for number in numbers {
            self.pipeline
                .push(Batch(number, bytes, self.sequence.clone()));
            self.run(leader);
        }
    }

    fn end(&mut self, call: usize, verdict: Verdict) {
        let (position, batches) = &self.calls[call];
        self.pipeline
            .handle_results(*position, vec![verdict; batches.len()]);
        self.run(LEADER);
    }
}

#[test]
fn calls_in_flight_are_bounded_and_only_one_waits_for_a_leader() {
    for (bytes, leader, count) in [(2048, LEADER, 512), (300_000, LEADER, 4), (1, None, 1)] {
        let mut sender = Sender::default();
        sender.send(0..1000, bytes, leader);
        assert_eq!(sender.calls.len(), count);
    }
}

#[test]
fn a_new_leader_gets_the_refused_batches_first_and_only_after_all_results() {
    let mut sender = Sender::default();
    sender.send(0..3, 1, Some(2));
    sender.send(3..4, 1, LEADER);
    sender.end(2, Refused);
    sender.end(1, Refused);
    assert_eq!((sender.calls.len(), sender.results.len()), (3, 0));
    sender.end(0, Final);
    assert_eq!(
        sender.calls[3],
        (
            ChainPosition {
                chain: 3,
                number: 0
            },
            vec![1, 2, 3]
        )
    );
    sender.end(3, Final);
    assert_eq!(sender.results, [0, 1, 2, 3].map(|number| (number, Final)));
}

#[test]
fn nothing_of_a_sequence_is_sent_after_a_batch_that_has_failed() {
    for (now, first, second) in [
        (Duration::ZERO, Unknown, Refused),
        (Duration::ZERO, Refused, Unknown),
        (Duration::ZERO, Unavailable, Refused),
        (DEADLINE, Refused, Refused),
    ] {
        let mut sender = Sender {
            now,
            ..Sender::default()
        };
        sender.send(0..2, 1, LEADER);
        sender.end(0, first);
        sender.send(2..3, 1, LEADER);
        sender.end(1, second);
        assert_eq!(sender.calls.len(), 2);
        assert_eq!(sender.results, [(0, first), (1, second), (2, Refused)]);
    }
}

#[test]
fn a_leader_refuses_what_follows_a_gap_or_a_failure_and_forgets_only_idle_chains() {
    let mut chains = Chains::default();
    let at = |chain, number| ChainPosition { chain, number };
    assert!(chains.admit(0, at(7, 1)).is_none());
    let busy = chains.admit(0, at(7, 0)).unwrap();
    assert!(chains.admit(0, at(7, 2)).is_none() && chains.admit(0, at(8, 1)).is_none());
    for key in 1..5 * IDLE_CHAINS_MAX {
        chains.admit(key, at(1, 0));
    }
    assert!(chains.expected.len() <= IDLE_CHAINS_MAX + 1);
    assert!(chains.admit(0, at(7, 1)).is_some());
    busy.handle_verdict(Refused);
    assert!(chains.admit(0, at(7, 2)).is_none());
}
